"""`Change`: what a record of a topic means for a table, whatever its format."""

from typing import Any

import msgspec

from statemachines.topics.links.envelope import CONNECTOR, Row
from statemachines.topics.links.messages import Message

_decode = msgspec.json.Decoder().decode


class Unfit(Exception):
    """The record cannot be stored. The message gives the reason."""


class _Hints(msgspec.Struct, frozen=True):
    """The fields of `Origin` that help to keep a copy equal to its source."""

    unique: list[dict[str, str]] = []
    next_key: list[str] = msgspec.field(name="nextKey", default_factory=list)


class Change(msgspec.Struct, gc=False):
    """A parsed record."""

    op: str
    """Debezium's `c`, `r`, `u` or `d`. Empty for a plain row or a tombstone."""
    row: Row | None
    """None for a deletion."""
    old: Row | None
    """The row before a deletion."""
    key: bytes | None
    key_fields: Row | None
    """None unless the key is a JSON object."""
    is_own: bool = False
    """A link has written the record, so a snapshot follows each change of the primary key."""
    hints: _Hints = _Hints()

    @property
    def key_names(self) -> list[str]:
        """The names of the key's fields. A key that was replaced by its hash has none."""
        names = list(self.key_fields or ())
        return [] if names == ["sha256"] and "sha256" not in (self.row or self.old or ()) else names


def parse_record(message: Message) -> Change:
    """Parse a JSON object, a change in Debezium's format, or a tombstone.

    Raises:
        Unfit: the record is none of these.
    """
    change = Change("", None, None, message.key, _key_fields(message.key))
    if message.value is None:
        return change
    try:
        found = _payload(_decode(message.value))
    except (ValueError, RecursionError) as error:
        raise Unfit(f"its value is no JSON: {error}") from None
    match found:
        case {"op": "c" | "r" | "u" as op, "after": dict(row), "source": dict(source)}:
            change.op, change.row = op, row
        case {"op": "d", "source": dict(source)}:
            change.op, change.old = "d", old if isinstance(old := found.get("before"), dict) else None
        case {"op": str(op), "source": dict(), "ts_ms": _}:
            raise Unfit(f"it is a change of the kind {op[:20]!r} without a row; c, r, u and d are known")
        case dict():
            change.row, source = found, {}
        case _:
            raise Unfit("its value is no JSON object")
    if source.get("connector") == CONNECTOR:
        try:
            change.is_own, change.hints = True, msgspec.convert(source, _Hints)
        except msgspec.ValidationError as error:
            raise Unfit(f"its source is malformed: {error}") from None
    return change


def _payload(found: Any) -> Any:
    """Remove the schema that Kafka Connect may have put around a value."""
    return found["payload"] if isinstance(found, dict) and found.keys() == {"schema", "payload"} else found


def _key_fields(key: bytes | None) -> Row | None:
    try:
        found = _payload(_decode(key)) if key and key.startswith(b"{") else None
    except (ValueError, RecursionError):
        return None
    return found if isinstance(found, dict) else None
