"""Encodes row changes as Debezium change events: JSON records with `before`, `after`, `op` and `source`.

A link (a built-in connector) writes these events when it copies a table to a topic.

- `Envelope` is the value of an event, and `Origin` is its `source` field.
- `Layout` converts a row's captured values into a record key and a JSON row.
- `encode_change` builds the records for one change, and omits the largest values if the records are too large.
- `decode_envelope`, `key_names` and `from_json` read back what a link has written.
"""

import base64
import hashlib
import math
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from statemachines.sql.link_commands import UNAVAILABLE
from statemachines.sql.links.sources import KEY, ROW_ID, VALUE
from statemachines.sql.values import Blob, Value
from statemachines.topics.links.connect_schemas import TableSchemas, has_schema, without_schema
from statemachines.topics.links.messages import Message

CONNECTOR = "raftlog"
EPOCH = 10**13
"""The amount by which positions in records jump after a restore, because the database then reuses positions."""
_MAX_KEY_BYTES = 10_000
"""The maximum key size in bytes. A longer key is replaced by its hash, since a change may need three copies."""
Row = dict[str, Any]
_SCHEMA_GROWTH = len('{"base64":}') + 1
"""With schemas, leaving out a blob saves this many bytes less than without."""
_WRAPPED = b'{"schema":'
_encode = msgspec.json.Encoder().encode


class Origin(msgspec.Struct, omit_defaults=True, gc=False):
    """The `source` field of a change event: the table and the position that the change comes from."""

    connector: str
    db: str
    table: str
    ts_ms: int
    """The time at which the change was committed, or the snapshot row was copied."""
    snapshot: str
    position: int
    """The position of the change in the database. For a snapshot row, the position where the snapshot began."""
    tx_id: int = msgspec.field(name="txId")
    """The position of the last change of the same transaction."""
    row: int = 0
    """The number of the row within a snapshot, increasing from row to row. 0 outside snapshots."""
    reason: str = ""
    """For a correction that the link generated itself, the cause: `restore` or `missing`."""
    unavailable: list[str] = []
    """The values that were omitted for being too large, such as `after.photo`."""
    unique: list[dict[str, str]] = []
    """The table's unique indexes, as columns with their collations."""
    unique_fingerprints: list[str] = msgspec.field(name="uniqueFingerprints", default_factory=list)
    """The table's other unique indexes: see `statemachines.sql.links.unique_indexes`."""
    next_key: list[str] = msgspec.field(name="nextKey", default_factory=list)
    """In a deletion that precedes a snapshot with another primary key: the fields of that key."""
    is_keyless: bool = msgspec.field(name="keyless", default=False)
    """Whether the table has no primary key, and the key's `rowid` is not the row's column of that name."""
    hashed_key: list[str] = msgspec.field(name="hashedKey", default_factory=list)
    """If the key of the new row was replaced by its hash: the columns of the primary key."""


class Envelope(msgspec.Struct, gc=False):
    """The value of a Debezium change event."""

    before: Row | None
    after: Row | None
    source: Origin
    op: str
    ts_ms: int


_decode = msgspec.json.Decoder(Envelope).decode


class Layout:
    """The column layout of a table's captured changes. Converts captured values into JSON keys and rows."""

    def __init__(self, names: Sequence[str], schemas: TableSchemas | None = None) -> None:
        self._schemas = schemas
        self.width = len(names)
        self._names = [name.partition(":")[2] for name in names if name.startswith((KEY, VALUE))]
        self._keys = [(at, name[len(KEY) :]) for at, name in enumerate(names) if name.startswith(KEY)]
        self._keys += [(at, "rowid") for at, name in enumerate(names) if name.startswith(ROW_ID)]
        self.key_names = [name for _, name in self._keys]
        self.hides_row_id = "rowid" in self._names and any(name.startswith(ROW_ID) for name in names)
        """Whether a column named `rowid` collides with the key field that holds SQLite's row id."""

    def has_null_key(self, values: Sequence[Value]) -> bool:
        """Return whether a row has a null in its primary key, which SQLite allows in any number of rows."""
        return any(values[at] is None for at, _ in self._keys)

    def key_and_row(self, values: Sequence[Value]) -> tuple[bytes, Row]:
        """Return the encoded record key and the JSON row for a row's captured values."""
        plain = [_for_json(value) if type(value) in (Blob, float) else value for value in values]
        fields: Row = {name: plain[at] for at, name in self._keys}
        if len(key := _encode(fields)) > _MAX_KEY_BYTES:
            key = _encode(fields := {"sha256": hashlib.sha256(key).hexdigest()})
        if self._schemas is not None:
            key = self._schemas.key(fields)
        return key, dict(zip(self._names, plain, strict=False))


def encode_change(
    key: bytes,
    before: Row | None,
    after: Row | None,
    origin: Origin,
    now: int,
    max_bytes: int,
    schemas: TableSchemas | None = None,
    *,
    is_whole: bool = False,
) -> list[Message]:
    """Build the record for a row change, followed by a tombstone if the change is a deletion.

    The largest values are omitted until the records fit in `max_bytes` bytes, and are listed in `origin.unavailable`.
    `is_whole` says that the rows lack no value yet, so that a text equal to the placeholder is real data.
    """
    op = "r" if origin.row else "c" if before is None else "d" if after is None else "u"
    envelope = Envelope(before, after, origin, op, now)
    tombstone = [Message(key, None, origin.ts_ms)] if after is None else []
    message = Message(key, _encode(envelope), origin.ts_ms)
    max_bytes -= sum(record.size for record in tombstone)
    wrapped = None if schemas is None else schemas.value(msgspec.structs.asdict(envelope))
    if wrapped is not None:
        max_bytes -= (
            len(wrapped) - len(message.value or b"") + _SCHEMA_GROWTH * wrapped.count(b'"type":"bytes"')
        )
    if message.size > max_bytes or (not is_whole and UNAVAILABLE.encode() in (message.value or b"")):
        message = _shorten(message, envelope, max_bytes)
        wrapped = None if schemas is None else schemas.value(msgspec.structs.asdict(envelope))
    if wrapped is not None:
        message = message._replace(value=wrapped)
    return [message, *tombstone]


def decode_envelope(message: Message) -> Envelope | None:
    """Return the value of a record that a link has written, or None for any other record."""
    if CONNECTOR.encode() not in (value := message.value or b""):
        return None
    try:
        if value.startswith(_WRAPPED):
            envelope = msgspec.convert(without_schema(msgspec.json.decode(value)), Envelope)
        else:
            envelope = _decode(value)
    except ValueError, LookupError, TypeError, RecursionError:
        return None
    return envelope if envelope.source.connector == CONNECTOR else None


def key_names(key: bytes) -> list[str]:
    """Return the field names of a key that `Layout` has made. A hashed key has none."""
    fields = msgspec.json.decode(key)
    names = list(fields["payload"] if has_schema(fields) else fields)
    return [] if names == ["sha256"] else names


def from_json(value: object) -> object:
    """Decode the JSON objects in which `Layout` wraps blobs and infinities. Return other values unchanged.

    Raises:
        ValueError: a blob is not valid base64.
    """
    match value:
        case {"base64": str(text), **rest} if not rest:
            return Blob(base64.b64decode(text, validate=True))
        case {"real": "Infinity" | "-Infinity" as text, **rest} if not rest:
            return float(text)
        case _:
            return value


def _for_json(value: Value) -> object:
    if isinstance(value, Blob):
        return {"base64": value.data}
    if isinstance(value, float) and math.isinf(value):
        return {"real": "Infinity" if value > 0 else "-Infinity"}
    return value


def _shorten(message: Message, envelope: Envelope, max_bytes: int) -> Message:
    """Omit values until the record fits in `max_bytes` bytes: first from the old row, then from the new row."""
    sides = [(side, row) for side, row in (("before", envelope.before), ("after", envelope.after)) if row]
    missing = envelope.source.unavailable
    missing += (
        f"{side}.{name}" for side, row in sides for name, value in row.items() if value == UNAVAILABLE
    )
    size = message._replace(value=_encode(envelope)).size + len('"unavailable":[],')
    for side, row in sides:
        for length, name in _longest_first(row):
            saved = length - len(_encode([UNAVAILABLE, f"{side}.{name}"]))
            if size > max_bytes and saved > 0:
                row[name], size = UNAVAILABLE, size - saved
                missing.append(f"{side}.{name}")
    return message._replace(value=_encode(envelope))


def _longest_first(row: Row) -> Iterable[tuple[int, str]]:
    return sorted(((len(_encode(value)), name) for name, value in row.items()), reverse=True)
