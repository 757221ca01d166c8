"""Idempotency keys: a replicated cache of results by a key that the caller chooses, for callers without a session.

A command with a key has the shape of a command in a session, so the log format, forwarding and retries need nothing
new. Its `client_id` and `sequence` hold a 127-bit hash of the key, and `answered_below` holds a hash of the call. The
top bit of `client_id` is set, which no session id has. A group below feature level 7 finds no such session, and so
rejects the command.

A node's HTTP port sends all its callers' commands as one caller, and hashes each key together with its owner. Such a
command also has a `key_alias`, by which the key is recognized if its owner uses it at another entrance, in either
order. Another hash rejects the command there too: it may be the same call, as another release encodes it.

A handler of events (`HANDLER`) derives its key from the call, so its `answered_below` holds a round instead, which
rises whenever the handler has seen the command rejected. A later round runs a rejected command again; a delayed
duplicate does not. `raftlog.server.handlers.calls` chooses the rounds. The `key_alias` of such a command names its
event (`raftlog.machine.builtin.handler_commands`).
"""

import hashlib
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

import msgspec

from raftlog.core.entry import HANDLER, Command, KeyId
from raftlog.core.ids import Micros
from raftlog.core.versions import COMPARES_LAYOUTS, LEVEL, SHARES_KEYS
from raftlog.machine.builtin.handler_commands import CHUNK_PREFIX, CannotCompare, HandlerCommands
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import without_unset_fields
from raftlog.past.levels import RELEASE_0_4

FIRST_KEY_ID: Final = 1 << 63
"""The lowest `client_id` that stands for an idempotency key instead of a session."""
RETENTION: Final[Micros] = 24 * 3_600_000_000
"""How long a key is kept while the table has room."""
MIN_RETENTION: Final[Micros] = 120_000_000
"""How long a key is kept in any case. A full table rejects new keys rather than forget a key that is this recent."""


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
_MAY_HAVE_RUN: Final = refusal(
    Kind.BAD_COMMAND,
    "an attempt under another release has run this command for the same event, with arguments that this release "
    "cannot read, so nothing was changed: deploy that release again, or skip the event with `raftlog handlers skip`",
)
_RESULT_GONE: Final = Result(Kind.ANSWER_GONE)
REJECTED: Final = frozenset((Kind.ERROR, Kind.BAD_COMMAND, Kind.SKIPPED))
"""The kinds of stored results whose commands had no effect."""


def key_fields(key: str, body: bytes, method: Call | None = None) -> tuple[int, int, int]:
    """Return the `client_id`, `sequence` and `answered_below` of the command `body` with an idempotency key."""
    digest = hashlib.sha256(key.encode(errors="surrogatepass")).digest()
    # A repeated request gets other values from a default such as `uuid4`, and may list a dict in another order.
    call = hashlib.sha256(without_unset_fields(body if method is None else method.normalized(body))).digest()
    return (
        int.from_bytes(digest[:8]) | FIRST_KEY_ID,
        int.from_bytes(digest[8:16]) or 1,
        int.from_bytes(call[:8]),
    )


def key_alias(key: str, caller: int) -> KeyId:
    """Return the id that an idempotency key has in a command whose `Command.caller` is `caller`."""
    return (caller, *key_fields(key, b"")[:2])


class MarkedResult(Result, frozen=True):
    """A stored result that says which outline it has (`raftlog.machine.releases.remembered_results`)."""

    mark: int = 0


class _Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    call: int
    """The hash of the call that first used the key, or the round of a handler's command."""
    stored_at: Micros
    result: Result
    alias: KeyId | None = None


class IdempotencyKeys:
    """The results of recent commands by caller and key. Times are on the session table's clock.

    Invariants:

    - `_records` is ordered by `stored_at`, and has at most `max_keys` items.
    - `_with_result` lists, in the same order, the keys whose results were not evicted. `_bytes` is the size of those
      results, and at most `max_bytes`.
    - `_aliases` leads from each record's alias and call to that record's key. No two records have both in common.
    - `_alias_counts` has the number of records with each alias, and no zeros.
    """

    def __init__(self, max_keys: int, max_bytes: int) -> None:
        self._max_keys = max_keys
        self._max_bytes = max_bytes
        self._records: OrderedDict[KeyId, _Record] = OrderedDict()
        self._with_result: deque[KeyId] = deque()
        self._bytes = 0
        self._aliases: dict[tuple[KeyId, int], KeyId] = {}
        self._alias_counts = Counter[KeyId]()
        self._handled = HandlerCommands()

    def __len__(self) -> int:
        return len(self._records)

    def admit(
        self, command: Command, now: Micros, level: int = LEVEL, machine: object = None
    ) -> Result | None:
        """Return None if the command must be applied by `machine`, or else the result to respond with."""
        records = self._records
        self.remove_expired(now)
        record = records.get(key := _key_of(command))
        if (typed := _target_of_handler(command, level, machine)) is not None:
            if record is not None and record.result.kind not in REJECTED:
                self._handled.add(key, command, typed)  # the record may be from a lower feature level
            else:
                try:
                    if (earlier := self._handled.find_earlier(command, typed)) is not None:
                        return self._renew(earlier, now)
                except CannotCompare:
                    return _MAY_HAVE_RUN
        if record is not None:
            if command.caller == HANDLER and level >= RELEASE_0_4:
                return self._readmit(command, record, now)
            return record.result if record.call == command.answered_below else KEY_REUSED
        if level >= RELEASE_0_4 and (record := self._at_other_entrance(command)) is not None:
            return record.result
        if level >= SHARES_KEYS and (command.key_alias in records or key in self._alias_counts):
            return KEY_REUSED
        if len(records) >= self._max_keys:
            if self._oldest_age(now) < MIN_RETENTION:
                return TABLE_FULL
            self._remove_oldest()
        return None

    def remove_expired(self, now: Micros) -> None:
        """Remove the keys that are older than `RETENTION`, with their results."""
        while self._records and self._oldest_age(now) >= RETENTION:
            self._remove_oldest()

    def _readmit(self, command: Command, record: _Record, now: Micros) -> Result | None:
        """Admit a handler's command whose key has a record."""
        if record.result.kind not in REJECTED:
            return self._renew(_key_of(command), now)
        if command.answered_below <= record.call:
            return record.result
        self._remove(_key_of(command))
        return None

    def _renew(self, key: KeyId, now: Micros) -> Result:
        """Return a record's result, and keep the record anew: a handler may fail for days after its command."""
        record = self._records[key]
        self._remove(key)
        self._add(key, msgspec.structs.replace(record, stored_at=now))
        return record.result

    def _at_other_entrance(self, command: Command) -> _Record | None:
        """Return the record of the same call with the same caller and key, if only one of the two came over HTTP."""
        key = command.key_alias or self._aliases.get((_key_of(command), command.answered_below))
        record = None if key is None else self._records.get(key)
        return record if record is not None and record.call == command.answered_below else None

    def store(
        self, command: Command, result: Result, now: Micros, level: int = LEVEL, machine: object = None
    ) -> None:
        """Store the result of a command that `machine` has applied."""
        alias, call = command.key_alias, command.answered_below
        if (typed := _target_of_handler(command, level, machine)) is not None:
            alias = None
            if result.kind not in REJECTED:
                self._handled.add(_key_of(command), command, typed)
        # Without an access list, HTTP tells callers apart that other entrances do not. The first gets the alias.
        if level < RELEASE_0_4 or (alias, call) in self._aliases:
            alias = None
        self._add(_key_of(command), _Record(call, now, result, alias))
        # Evict only results. The keys stay, so that a retry is still not applied again.
        while self._bytes > self._max_bytes:
            key = self._with_result.popleft()
            record = self._records[key]
            self._bytes -= len(record.result.body)
            self._records[key] = msgspec.structs.replace(record, result=_RESULT_GONE)

    def _add(self, key: KeyId, record: _Record) -> None:
        self._records[key] = record
        if record.alias is not None:
            self._aliases[record.alias, record.call] = key
            self._alias_counts[record.alias] += 1
        if record.result.kind != Kind.ANSWER_GONE:
            self._with_result.append(key)
            self._bytes += len(record.result.body)

    def _oldest_age(self, now: Micros) -> Micros:
        return now - next(iter(self._records.values())).stored_at

    def _remove_oldest(self) -> None:
        self._remove(key := next(iter(self._records)))
        if key[0] == HANDLER:
            self._handled.forget(key)

    def _remove(self, key: KeyId) -> None:
        """Remove a record, in a time that grows with the number of older records."""
        record = self._records.pop(key)
        if record.alias is not None:
            del self._aliases[record.alias, record.call]
            if others := self._alias_counts.pop(record.alias) - 1:
                self._alias_counts[record.alias] = others
        if record.result.kind != Kind.ANSWER_GONE:
            self._with_result.remove(key)
            self._bytes -= len(record.result.body)

    def capture(self, now: Micros) -> Callable[[], Iterator[bytes]]:
        """Copy the table, and return a function that serializes the copy. An empty table has no chunks."""
        keys, records, handled = list(self._records), list(self._records.values()), [*self._handled.chunks()]
        return lambda: chain(_chunks(keys, records, now), handled)

    def restore(self, chunk: bytes, now: Micros) -> None:
        """Add the keys of one chunk of a snapshot."""
        if chunk.startswith(CHUNK_PREFIX):
            self._handled.restore(chunk)
            return
        decoded = _decode_chunk(chunk)
        for number, (key, call, age, row) in enumerate(decoded.rows):
            result = row if row.mark else Result(row.kind, row.body)
            self._add(key, _Record(call, now - age, result, decoded.aliases.get(number)))


def _target_of_handler(command: Command, level: int, machine: object) -> Machine | None:
    """Return the state machine that compares a handler's calls across releases; None for any other command."""
    if command.caller == HANDLER and level >= COMPARES_LAYOUTS and isinstance(machine, Machine):
        return machine
    return None


def _key_of(command: Command) -> KeyId:
    return command.caller, command.client_id, command.sequence


class _Chunk[R: Result](msgspec.Struct, frozen=True, array_like=True, tag="keys"):
    """Idempotency keys in a snapshot, each with the hash of its call, its age and its result."""

    rows: list[tuple[tuple[int, int, int], int, Micros, R]]
    aliases: dict[int, KeyId] = {}
    """The aliases by row number."""


_decode_chunk = msgspec.msgpack.Decoder(_Chunk[MarkedResult]).decode
_CHUNK_PREFIXES: Final = tuple(length + msgspec.msgpack.encode("keys") for length in (b"\x92", b"\x93"))
_CHUNK_BYTES: Final = 1 << 18


def is_chunk_of_keys(chunk: bytes) -> bool:
    """Return whether a chunk of the session table holds idempotency keys."""
    return chunk.startswith((*_CHUNK_PREFIXES, CHUNK_PREFIX))


def _encode_chunk(chunk: _Chunk[Result]) -> bytes:
    # Without aliases, as below `RELEASE_0_4`, the bytes must never change: replicas compare them.
    return msgspec.msgpack.encode(chunk if chunk.aliases else ("keys", chunk.rows))


def _chunks(keys: list[KeyId], records: list[_Record], now: Micros) -> Iterator[bytes]:
    chunk, size = _Chunk[Result]([]), 0
    for key, record in zip(keys, records, strict=True):
        if record.alias is not None:
            chunk.aliases[len(chunk.rows)] = record.alias
        chunk.rows.append((key, record.call, now - record.stored_at, record.result))
        size += 48 + len(record.result.body)
        if size >= _CHUNK_BYTES:
            yield _encode_chunk(chunk)
            chunk, size = _Chunk([]), 0
    if chunk.rows:
        yield _encode_chunk(chunk)
