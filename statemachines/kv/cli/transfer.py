"""Export and import of keys: `Export` reads one instant of a live store, and `Import` writes a validated file.

Both keep the keys in a temporary file, so their memory does not grow with the store. `export_file` has the formats.
"""

import asyncio
import heapq
import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from itertools import batched, groupby
from operator import attrgetter
from typing import BinaryIO, cast

import msgspec

from raftlog import (
    BlockingClient,
    CallFailed,
    Client,
    Compacted,
    Ok,
    Position,
    SubscriptionRefused,
    encode_call,
    shard_of_key,
)
from raftlog.extend import Portable, has_shard_tag
from statemachines.kv import MAX_KEY, BulkDeleted, Entry, Item, KeyValue, Put
from statemachines.kv.cli.export_file import BadFile, Record
from statemachines.kv.follower import Follower, KeyEvent, ScanAgain, is_deleted_by

MAX_IMPORT_KEYS = 20_000_000
MAX_IMPORT_BYTES = 8 << 30
"""The max size of the keys and values of one import. This is etcd's largest recommended quota."""
BATCH_KEYS = 1000
"""The max keys in one request. A node serves no other client while it works on a batch, for a few milliseconds."""
_BATCH_BYTES = 256 << 10
_COMMAND_BYTES = 1 << 20
_EXPORT_ATTEMPTS = 3
_EXPIRY_ROUNDS = 30
"""How often an export moves to a later instant, in search of an instant at which it knows every key's expiry."""
_CONCURRENT_READS = 100
_SILENT = "no node sends the changes that were made during the export: export again"
_REPLACED = "the store was restored or replaced during the export: export again"


class ExportFailed(Portable, Exception):
    """The state of one instant could not be read. The message names the cause."""


class _Spool[T]:
    """A sequence of batches in a temporary file, which other spools may share."""

    def __init__(self, file: BinaryIO, kind: type[T]) -> None:
        self._file = file
        self._decode = msgspec.msgpack.Decoder(list[kind]).decode  # type: ignore[valid-type]
        self._extents: list[tuple[int, int]] = []

    def append(self, batch: Sequence[T]) -> None:
        if batch:
            self._extents.append(
                (self._file.seek(0, os.SEEK_END), self._file.write(msgspec.msgpack.encode(batch)))
            )

    def batches(self) -> Iterator[list[T]]:
        for offset, size in self._extents:
            self._file.seek(offset)
            yield self._decode(self._file.read(size))

    def __iter__(self) -> Iterator[T]:
        return (item for batch in self.batches() for item in batch)


class StoreExport:
    """An `Export` of each shard of a store, or of a store without shards. Each shard is read at its own instant."""

    def __init__(self, prefix: str, scratch: BinaryIO) -> None:
        self._prefix = prefix
        self._scratch = scratch
        self._parts: list[Export] = []
        self.position = Position(0)

    async def read(self, client: Client, report: Callable[[int], None]) -> None:
        """Read one shard after the other. Raises like `Export.read`."""
        shards = [client] if has_shard_tag(self._prefix) else await client.shards(KeyValue)
        start = self._scratch.seek(0, os.SEEK_END)

        if shards[0] is client:
            await self._read_shards(client, shards, report)
            return
        _, before = await client.call_with_position(KeyValue.store_version, self._prefix)

        async def is_split() -> bool:
            _, now = await client.call_with_position(KeyValue.store_version, self._prefix)
            if not client.continues(before, now):
                raise ExportFailed(_REPLACED)
            return len(await client.call_all_shards(KeyValue.store_version)) > len(shards)

        try:
            if not await is_split():
                await self._read_shards(client, shards, report)
                if not await is_split():
                    return
        except ExportFailed, SubscriptionRefused, CallFailed:
            if not await is_split():
                raise
        # The events of a named shard end at its split. Those of the whole store continue, so read all shards at once.
        self._scratch.truncate(start)
        self._parts = []
        await self._read_shards(client, [client], report)

    async def _read_shards(
        self, client: Client, shards: Sequence[Client], report: Callable[[int], None]
    ) -> None:
        for shard in shards:
            self._parts.append(part := Export(self._prefix, self._scratch))
            await part.read(shard, lambda _: report(sum(each.keys for each in self._parts)))
        positions = [part.position for part in self._parts]
        self.position = positions[0] if shards[0] is client else Position.of_shards(positions)
        if shards[0] is not client:  # the later shards' names may have passed to a new store
            _, now = await client.call_with_position(KeyValue.store_version, self._prefix)
            if now.history != self.position.history:
                raise ExportFailed(_REPLACED)

    def records(self) -> Iterator[Record]:
        """Yield the keys in order."""
        return iter(heapq.merge(*(part.records() for part in self._parts), key=attrgetter("key")))


class Export:
    """The keys with a prefix as they were at one position of the log, although other clients write meanwhile.

    Events do not carry expiries, so the expiry of a key that was written during the scan is read afterwards, and
    counts only if the key still has that version. Otherwise the export moves on to a later position. If keys keep
    changing faster than they can be read, their records say that the expiry is unknown.
    """

    def __init__(self, prefix: str, scratch: BinaryIO) -> None:
        self._prefix = prefix
        self._scratch = scratch
        self._start = scratch.seek(0, os.SEEK_END)
        self._reset()

    def _reset(self) -> None:
        self.position = Position(0)
        """The position that the export shows, once `read` has returned."""
        self.keys = 0
        """The number of keys that were scanned so far."""
        self._scratch.truncate(self._start)
        self._pages = _Spool(self._scratch, Entry)
        self._changed: dict[str, Entry] = {}
        """The last change of each key before `position`. A removed key has the value None."""
        self._deletions: dict[str, BulkDeleted] = {}
        """The last bulk deletion of each prefix."""
        self._expiries: dict[tuple[str, int], Entry] = {}
        """The entries that were read after the scan, without their values, by key and version."""

    async def read(self, client: Client, report: Callable[[int], None] = lambda keys: None) -> None:
        """Read the keys from the cluster, and call `report` with their number so far.

        Raises:
            ExportFailed: changes that were made during the scan are unavailable.
            CallError: a request failed.
        """
        for _ in range(_EXPORT_ATTEMPTS):
            try:
                await self._scan(client, report)
            except ScanAgain as error:
                if error.cause != "deletion":
                    raise ExportFailed(_REPLACED if error.cause == "restore" else _SILENT) from None
                self._reset()
            except Compacted as error:
                raise ExportFailed(
                    "the nodes no longer have the changes that were made during the export: "
                    "export again, or raise `raftlog serve --event-bytes`"
                ) from error
            else:
                return
        raise ExportFailed("leases with many keys kept ending during the export: export again")

    def records(self) -> Iterator[Record]:
        """Yield the keys in order."""
        by_key = attrgetter("key")
        changed = sorted(self._changed.values(), key=by_key)
        for key, entries in groupby(heapq.merge(self._pages, changed, key=by_key), by_key):
            entry = max(entries, key=attrgetter("version"))  # in a tie, the page wins with its exact TTL
            if entry.value is None or self._is_deleted(entry):
                continue
            expiry = self._expiries.get((key, entry.version)) if entry is self._changed.get(key) else entry
            if expiry is None:
                yield Record(key, entry.value, expiry_unknown=True)
            else:
                leased = expiry.lease is not None or expiry.session
                yield Record(key, entry.value, None if leased else expiry.ttl, leased)

    async def _scan(self, client: Client, report: Callable[[int], None]) -> None:
        def add_page(page: Sequence[Item | Entry]) -> None:
            self._pages.append(cast("Sequence[Entry]", page))
            self.keys += len(page)
            report(self.keys)

        async with Follower(client, self._prefix, page_keys=BATCH_KEYS, with_ttls=True) as follower:
            await follower.read_instant(add_page, self._apply)
            self.position = follower.changes.position
            await self._find_expiries(client, follower)

    def _apply(self, event: KeyEvent) -> None:
        if isinstance(event, BulkDeleted):
            self._deletions[event.prefix] = event
        else:
            self._changed[event.key] = Entry(event.key, event.value, event.version, len(event.value or b""))

    def _is_deleted(self, entry: Entry) -> bool:
        return any(is_deleted_by(deletion, entry) for deletion in self._deletions.values())

    async def _find_expiries(self, client: Client, follower: Follower) -> None:
        """Read the expiries of the changed keys, and advance `position` until none of those reads came too late."""
        busy = set[str]()
        await self._read_expiries(client, self._keys_without_expiry())
        for _ in range(_EXPIRY_ROUNDS):
            if not (missed := self._keys_without_expiry()):
                return
            # A key that is written all the time is known only at the position of its read, so move exactly there.
            # Keys that were missed in earlier rounds come along, or two such keys would be missed in turn.
            busy = {key for key in busy if self._changed[key].value is not None}.union(missed)
            positions = await self._read_expiries(client, sorted(busy))
            if self.position.shards or any(each.history != self.position.history for each in positions):
                return  # a split has begun, and the keys are no longer in one stream
            self.position = max(self.position, *positions)
            await follower.read_until(self.position, self._apply)
            await self._read_expiries(client, self._keys_without_expiry())

    def _keys_without_expiry(self) -> list[str]:
        return [
            key
            for key, entry in self._changed.items()
            if entry.value is not None
            and (key, entry.version) not in self._expiries
            and not self._is_deleted(entry)
        ]

    async def _read_expiries(self, client: Client, keys: Sequence[str]) -> list[Position]:
        """Record the present expiries of keys, and return the position of each read."""
        positions = []
        for batch in batched(keys, _CONCURRENT_READS, strict=False):
            reads = (client.call_with_position(KeyValue.get_entry, key) for key in batch)
            for entry, position in await asyncio.gather(*reads):
                positions.append(position)
                if entry is not None:
                    self._expiries[entry.key, entry.version] = msgspec.structs.replace(entry, value=None)
        return positions


class Import:
    """The validated keys of a file, ready to be written. Writing them again gives the same keys and values."""

    def __init__(
        self, records: Iterable[Record], scratch: BinaryIO, *, lease_ttl: float | None = None
    ) -> None:
        """Read and validate all records.

        Args:
            lease_ttl: the TTL in milliseconds for keys that had a lease or an unknown expiry. `inf` makes them
                permanent, and None skips and counts them.

        Raises:
            BadFile: the file is invalid, or over a limit.
        """
        self.keys = self.bytes = 0
        self.written = 0
        """The number of keys that the cluster has acknowledged."""
        self.counts = Counter[str]()
        """The number of keys of each kind in `INVALID`, `LEASED`, `FLAGS` and `WARNINGS`."""
        self.examples: dict[str, str] = {}
        """The first key of each kind, quoted."""
        self._puts = _Spool(scratch, Record)
        batch, batch_bytes, previous, is_sorted, total_bytes = list[Record](), 0, None, True, 0
        for number, record in enumerate(records, 1):
            size = len(record.key.encode(errors="replace")) + len(record.value)
            if (total_bytes := total_bytes + size) > MAX_IMPORT_BYTES or number > MAX_IMPORT_KEYS:
                limits = f"{MAX_IMPORT_KEYS:,} keys and {MAX_IMPORT_BYTES >> 30} GiB"
                raise BadFile(f"it is over the limit of {limits}: export and import one prefix at a time")
            if not self._accept(record, size, lease_ttl):
                continue
            if len(batch) == BATCH_KEYS or batch_bytes + size > _BATCH_BYTES:
                self._puts.append(batch)
                batch, batch_bytes = [], 0
            batch.append(record)
            batch_bytes += size
            self.keys, self.bytes = self.keys + 1, self.bytes + size
            is_sorted, previous = is_sorted and (previous is None or previous < record.key), record.key
        self._puts.append(batch)
        if not is_sorted:
            self._check_duplicates()

    def write(self, client: BlockingClient, report: Callable[[int], None] = lambda keys: None) -> None:
        """Write one batch after the other, so that other clients wait for one batch at most."""
        shards = len(client.shards(KeyValue))
        for batch in self._puts.batches():
            if len(batch) > 1:
                puts: dict[int, list[Put]] = {}
                for record in batch:
                    puts.setdefault(shard_of_key(record.key, shards), []).append(
                        Put(
                            record.key,
                            record.value,
                            None if record.ttl is None else timedelta(milliseconds=record.ttl),
                        )
                    )
                if rejected := _write_parts(client, list(puts.values())):
                    # A split may have spread a part over several shards. A single key fits every layout.
                    _write_parts(client, [[put] for put in rejected])
                    shards = len(client.shards(KeyValue))
            elif (record := batch[0]).ttl is None:  # the largest values fit only into these shorter commands
                client.call(KeyValue.put, record.key, record.value)
            else:
                client.call(
                    KeyValue.put_with_ttl, record.key, record.value, timedelta(milliseconds=record.ttl)
                )
            self.written += len(batch)
            report(self.written)

    def describe(self, kinds: dict[str, str]) -> list[str]:
        """Return a phrase for each of these kinds of keys that the file has."""
        return [
            f"{text}: {self.counts[kind]:,}, such as {self.examples[kind]}"
            for kind, text in kinds.items()
            if self.counts[kind]
        ]

    def _accept(self, record: Record, size: int, lease_ttl: float | None) -> bool:
        """Return whether to write a record, and count what cannot be carried over."""
        if record.leased or record.expiry_unknown:
            if lease_ttl is None:
                return self._count("leased" if record.leased else "expiry_unknown", record)
            record.ttl = None if lease_ttl == float("inf") else int(lease_ttl)
        try:
            key_bytes = len(record.key.encode())
        except UnicodeEncodeError:
            return self._count("key_not_utf8", record)
        if key_bytes > MAX_KEY:
            return self._count("key_too_long", record)
        if size > _BATCH_BYTES and _command_bytes(record) > _COMMAND_BYTES:
            return self._count("value_too_large", record)
        if record.flags:
            self._count("flags", record)
        if "\ufffd" in record.key:
            self._count("key_replaced", record)
        return True

    def _count(self, kind: str, record: Record) -> bool:
        self.counts[kind] += 1
        self.examples.setdefault(kind, repr(record.key[:100]))
        return False

    def _check_duplicates(self) -> None:
        """Raise `BadFile` if a key has two values. Only files that people have joined or edited are unsorted."""
        hashes: dict[str, int] = {}
        for record in self._puts:
            if hashes.setdefault(record.key, hash(record.value)) != hash(record.value):
                raise BadFile(f"it has the key {record.key[:100]!r} twice, with different values: remove one")


INVALID = {
    "key_not_utf8": "keys that are not UTF-8",
    "key_too_long": f"keys of more than {MAX_KEY:,} bytes",
    "value_too_large": "keys whose value does not fit into a command of 1 MiB",
}
"""The kinds of keys that the store cannot hold."""
LEASED = {
    "leased": "keys that had a lease or session",
    "expiry_unknown": "keys that changed too fast for the export to read their expiry",
}
"""The kinds of keys whose lifetime the file does not state."""
FLAGS = {"flags": "keys with Consul's flags"}
WARNINGS = {
    "key_replaced": "keys with U+FFFD, which the exporting program may have put in the place of other bytes",
}


def _write_parts(client: BlockingClient, parts: Sequence[list[Put]]) -> list[Put]:
    """Write each part with one command. Return the keys of the parts that may succeed if they are divided."""
    rejected: list[Put] = []
    for part, outcome in zip(
        parts, client.outcomes(KeyValue.put_many, [(part,) for part in parts]), strict=True
    ):
        if (
            isinstance(outcome, CallFailed)
            and len(part) > 1
            and "in different shards" in outcome.refusal.reason
        ):
            rejected += part
        elif not isinstance(outcome, Ok):
            raise outcome
    return rejected


def _command_bytes(record: Record) -> int:
    if record.ttl is None:
        return len(encode_call(KeyValue.put, record.key, record.value))
    return len(
        encode_call(KeyValue.put_with_ttl, record.key, record.value, timedelta(milliseconds=record.ttl))
    )
