"""Idempotency keys: a replicated cache of results by a key that the caller chooses, for callers without a session.

A command with a key has the shape of a command in a session, so the log format, forwarding and retries need nothing
new. Its `client_id` and `sequence` hold a 127-bit hash of the key, and `answered_below` holds a hash of the call. The
top bit of `client_id` is set, which no session id has. A group below feature level 7 finds no such session, and so
rejects the command.
"""

import hashlib
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, TypeAlias

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.core.versions import KNOWS_CALLERS
from raftlog.machine.result import Kind, Result, refusal

FIRST_KEY_ID: Final = 1 << 63
"""The lowest `client_id` that stands for an idempotency key instead of a session."""
RETENTION: Final[Micros] = 24 * 3_600_000_000
"""How long a key is kept while the table has room."""
MIN_RETENTION: Final[Micros] = 120_000_000
"""How long a key is kept in any case. A full table rejects new keys rather than forget a key that is this recent."""

NO_KEYS_YET: Final = refusal(
    Kind.FAILED,
    f"idempotency keys need feature level {KNOWS_CALLERS}, so nothing was changed: upgrade every node first",
)

# These results are replicated and hashed, so their texts must never change.
KEY_REUSED: Final = refusal(
    Kind.BAD_COMMAND,
    "this idempotency key was already used for a different command, so nothing was changed: use a new key",
)
TABLE_FULL: Final = refusal(
    Kind.BAD_COMMAND,
    "too many idempotency keys were used in the last two minutes, so nothing was changed: retry later",
    retry_after=1_000_000,
)
_RESULT_GONE: Final = Result(Kind.ANSWER_GONE)

_Key: TypeAlias = tuple[int, int, int]
"""The caller, and the two halves of the key's hash."""


def key_fields(key: str, body: bytes) -> tuple[int, int, int]:
    """Return the `client_id`, `sequence` and `answered_below` of the command `body` with an idempotency key."""
    digest = hashlib.sha256(key.encode(errors="surrogatepass")).digest()
    call = hashlib.sha256(body).digest()
    return (
        int.from_bytes(digest[:8]) | FIRST_KEY_ID,
        int.from_bytes(digest[8:16]) or 1,
        int.from_bytes(call[:8]),
    )


class _Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    call: int
    """The hash of the call that first used the key."""
    stored_at: Micros
    result: Result


class IdempotencyKeys:
    """The results of recent commands by caller and key. Times are on the session table's clock.

    Invariants:

    - `_records` is ordered by `stored_at`, and has at most `max_keys` items.
    - `_with_result` lists, in the same order, the keys whose results were not evicted. `_bytes` is the size of those
      results, and at most `max_bytes`.
    """

    def __init__(self, max_keys: int, max_bytes: int) -> None:
        self._max_keys = max_keys
        self._max_bytes = max_bytes
        self._records: OrderedDict[_Key, _Record] = OrderedDict()
        self._with_result: deque[_Key] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._records)

    def admit(self, command: Command, now: Micros) -> Result | None:
        """Return None if the command must be applied, or else the result to respond with."""
        records = self._records
        while records and self._oldest_age(now) >= RETENTION:
            self._remove_oldest()
        if (record := records.get(_key_of(command))) is not None:
            return record.result if record.call == command.answered_below else KEY_REUSED
        if len(records) >= self._max_keys:
            if self._oldest_age(now) < MIN_RETENTION:
                return TABLE_FULL
            self._remove_oldest()
        return None

    def store(self, command: Command, result: Result, now: Micros) -> None:
        """Store the result of an admitted command."""
        self._add(_key_of(command), _Record(command.answered_below, now, result))
        # Evict only results. The keys stay, so that a retry is still not applied again.
        while self._bytes > self._max_bytes:
            key = self._with_result.popleft()
            record = self._records[key]
            self._bytes -= len(record.result.body)
            self._records[key] = _Record(record.call, record.stored_at, _RESULT_GONE)

    def _add(self, key: _Key, record: _Record) -> None:
        self._records[key] = record
        if record.result.kind != Kind.ANSWER_GONE:
            self._with_result.append(key)
            self._bytes += len(record.result.body)

    def _oldest_age(self, now: Micros) -> Micros:
        return now - next(iter(self._records.values())).stored_at

    def _remove_oldest(self) -> None:
        _, record = self._records.popitem(last=False)
        if record.result.kind != Kind.ANSWER_GONE:
            self._with_result.popleft()
            self._bytes -= len(record.result.body)

    def capture(self, now: Micros) -> Callable[[], Iterator[bytes]]:
        """Copy the table, and return a function that serializes the copy. An empty table has no chunks."""
        return partial(_chunks, list(self._records), list(self._records.values()), now)

    def restore(self, chunk: bytes, now: Micros) -> None:
        """Add the keys of one chunk of a snapshot."""
        for key, call, age, result in _decode_chunk(chunk).rows:
            self._add(key, _Record(call, now - age, result))


def _key_of(command: Command) -> _Key:
    return command.caller, command.client_id, command.sequence


class _Chunk(msgspec.Struct, frozen=True, array_like=True, tag="keys"):
    """Idempotency keys in a snapshot, each with the hash of its call, its age and its result."""

    rows: list[tuple[tuple[int, int, int], int, Micros, Result]]


_decode_chunk = msgspec.msgpack.Decoder(_Chunk).decode
_CHUNK_PREFIX: Final = b"\x92" + msgspec.msgpack.encode("keys")
_CHUNK_BYTES: Final = 1 << 18


def is_chunk_of_keys(chunk: bytes) -> bool:
    """Return whether a chunk of the session table holds idempotency keys."""
    return chunk.startswith(_CHUNK_PREFIX)


def _chunks(keys: list[_Key], records: list[_Record], now: Micros) -> Iterator[bytes]:
    chunk, size = _Chunk([]), 0
    for key, record in zip(keys, records, strict=True):
        chunk.rows.append((key, record.call, now - record.stored_at, record.result))
        size += 48 + len(record.result.body)
        if size >= _CHUNK_BYTES:
            yield msgspec.msgpack.encode(chunk)
            chunk, size = _Chunk([]), 0
    if chunk.rows:
        yield msgspec.msgpack.encode(chunk)
