"""`SweepingTransaction`: keeps a long call's memory bounded, without changing what the call sees.

Every few megabytes, a sweep compares the open rows with their stored bytes:

    changed      has other bytes                               stays, and counts towards the limit for changes
    altered      differs in a way that will not be stored      stays, up to the same limit; then it is lost
    referenced   is unchanged, but the call could change it    is held, and compared again at later sweeps
    any other                                                  is forgotten

Only fetching a lost row fails, so a single pass over a table of any size succeeds. A row that its transaction would
reject counts as changed, because the call may still correct the row.

Lists and dicts have no weak references, so reference counts decide whether a row is referenced. A count that is too
high only costs memory, because no limit counts the rows that are merely referenced.

A long loop decodes its rows in runs, and takes an `Outline` of each run, so that intact runs are forgotten without a
second decoding. Runs follow the records, which differ between replicas. So only a query opens a whole run at once, and
forgets it right behind the loop. Any other call opens the same rows as without runs, and has the same sweeps.
"""

import copy
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import compress, repeat
from operator import attrgetter
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias

from xxhash import xxh3_64_intdigest, xxh3_128_digest

from raftlog.machine.atomic import limits, transaction
from raftlog.machine.atomic.comparison import compare
from raftlog.machine.atomic.limits import ROW_OVERHEAD, TableLimitExceeded
from raftlog.machine.atomic.outline import Outline
from raftlog.machine.atomic.records.rows import Record
from raftlog.machine.atomic.transaction import (
    ABSENT,
    Found,
    Mode,
    OpenTable,
    Row,
    Run,
    Slot,
    StoredTable,
    Transaction,
)
from raftlog.machine.atomic.value_codec import ValueCodec
from raftlog.machine.values.references import find_unreachable
from raftlog.machine.values.unstored import large_attributes

_MAX_UNMEASURED: Final = 4
"""The number of rows that a command may use before they are measured. Most commands end sooner."""
_BATCH_BYTES: Final = 64 << 10
_RUNS_PER_SWEEP: Final = 32
_QUERY: Final = Mode.QUERY
_stored: Final = attrgetter("stored")
_value: Final = attrgetter("value")
_Slots: TypeAlias = dict[bytes, Slot]


class RowState(NamedTuple):
    """What a transaction knew of a row before an assignment."""

    open: Slot | None
    held: Slot | None
    is_lost: bool


class SweepingTransaction(Transaction):
    """A transaction from the feature level `RELEASE_0_6` on, and that of every query.

    Invariant: the times of sweeps, the limits and the lost rows do not depend on unchanged `held` rows, because garbage
    may hold a row on one replica only. A held row that changes was really reachable, so all replicas have held it.
    """

    __slots__ = ("_lost", "_measured", "_sweeps", "_unmeasured")
    is_strict = True
    is_lossless: ClassVar[bool] = False

    def __init__(self, mode: Mode) -> None:
        Transaction.__init__(self, mode)
        self._unmeasured: dict[Slot, ValueCodec] = {}
        self._measured: list[tuple[Slot, ValueCodec]] = []
        self._sweeps = 0
        self._lost: _LostRows | None = None
        """None until the altered rows exceed the limit."""

    def get(self, table: StoredTable, key: bytes, found: Found = None) -> Any:
        opened, codec = self._tables.get(table) or self._open(table), table.type.values
        if (slot := opened.slots.get(key)) is None and codec.is_constant and self._lost is None:
            stored = found if type(found) is bytes else table.rows.get(key)
            return ABSENT if stored is None else codec.decode(stored)
        if (
            len(self._unmeasured) >= _MAX_UNMEASURED or (slot is None and self._room < 0)
        ) and self._make_room():
            slot, found = opened.slots.get(key), None
        if slot is not None:
            self._note_use(slot, codec)
            if opened.pending is not None:
                opened.pending.expose(key)
            if self.savepoints is not None:
                self.savepoints.before_use((table, key), slot.value)
            return slot.value
        if found is None and (found := table.rows.get(key)) is None:
            return ABSENT
        if self._lost is not None:
            self._lost.check(table, key)
        if is_held := key in opened.held:
            stored = table.rows.get(key) or b""
            slot = Slot(opened.held.pop(key).value, stored, False, len(stored))
        else:
            slot = found if isinstance(found, Slot) else Slot(codec.decode(found), found, False, len(found))
        opened.slots[key] = slot
        if opened.pending is not None:
            opened.pending.expose(key)
        if self.savepoints is not None:
            self.savepoints.note_fetch((table, key), slot.size, is_decoded=not is_held)
            self.savepoints.before_use((table, key), slot.value)
        self._room -= ROW_OVERHEAD + len(key) + slot.size
        if self.mode is not _QUERY:
            self._unmeasured[slot] = codec
        return slot.value

    def read_ahead(
        self, table: StoredTable, records: Iterator[Record]
    ) -> Iterator[Iterable[tuple[bytes, Found]]]:
        codec, opened = table.type.values, self._open(table)
        # A hook would notice that it runs early, or for a row that the loop never reaches.
        if codec.is_constant or codec.has_hooks:
            yield from Transaction.read_ahead(self, table, records)
            return
        passed, usual_size = 0, transaction.SWEEP_BYTES // _RUNS_PER_SWEEP
        # Longer runs are faster, unless each sweep must compare the runs that it interrupts.
        max_size = usual_size * (2 if self.mode is _QUERY else 1)
        while batch := _join(records, min(passed // 4, max_size)):
            keys, stored, size = batch
            if is_free := self.mode is _QUERY and opened.pending is None and self.savepoints is None:
                # The loop's variable still refers to the last run.
                self._room += _forget_intact_runs(opened, keep=1)
                if self._room < 0:
                    self._make_room()
            # Most loops end early, and long before a sweep.
            is_long, passed = passed > usual_size, passed + size
            is_new = is_long and all(
                rows.keys().isdisjoint(keys) for rows in (opened.slots, opened.held) if rows
            )
            if not (is_new and (decoded := _try_decoding(codec, stored))):
                yield zip(keys, stored, strict=False)
                continue
            slots, run = decoded[0], Run(keys, stored, size, decoded[1])
            if is_free and self._lost is None:
                opened.slots.update(zip(keys, slots, strict=True))
                self._room -= size
                slots.clear()
                yield zip(keys, stored, strict=False)
            else:
                # The list must not keep a row alive, which may grow before a sweep forgets it.
                slots.reverse()
                yield zip(keys, map(list.pop, repeat(slots)), strict=False)
            opened.runs.append(run)

    def store_rows(self, total: int = 0, limit: int = 0) -> None:
        if self._sweeps:
            for table, opened in self._tables.items():
                opened.held = _compare(table, opened.held)[0]
        Transaction.store_rows(self, total, limit)

    def check_no_lost_changes(self, place: str) -> None:
        # Only a call that stores nothing loses changes of fields.
        if self._lost is not None and self.mode in (_QUERY, Mode.PREDECESSOR):
            raise TypeError(
                f"this call cannot search {place}, because it has changed more than {limits.MAX_CHANGED_BYTES:,} bytes "
                "of rows in ways that are not stored: keep temporary values in a local dict"
            )

    def rows_in_memory(self) -> Iterator[Row]:
        return ((table, key) for table, each in self._tables.items() for key in (*each.slots, *each.held))

    def slot_of(self, table: StoredTable, key: bytes) -> Slot | None:
        """Return an open or held row, without using it."""
        opened = self._tables[table]
        return opened.slots.get(key) or opened.held.get(key)

    def row_state(self, table: StoredTable, key: bytes) -> RowState:
        opened, is_lost = self._tables[table], self._lost is not None and self._lost.has(table, key)
        return RowState(copy.copy(opened.slots.get(key)), opened.held.get(key), is_lost)

    def undo_assignments(self, table: StoredTable, key: bytes, before: RowState) -> None:
        """Return an assigned row to an earlier `row_state`. Never sweeps, so no limit can interrupt a rollback."""
        opened = self._tables[table]
        if (slot := opened.slots.pop(key, None)) is None:  # a local failure has interrupted the assignment
            return
        self._unmeasured.pop(slot, None)
        if opened.pending is not None:
            opened.pending.expose(key)
        if before.open is not None:
            opened.slots[key] = before.open
        if before.held is not None:
            self._hold(opened, {key: before.held})
        if before.is_lost and self._lost is not None:
            self._lost.add(table, key)
        exists = slot.stored is not None if before.open is None else before.open.value is not ABSENT
        if exists != (existed := slot.value is not ABSENT):
            self._note_existence(table, key, slot, existed)

    def _slot_to_assign(self, table: StoredTable, opened: OpenTable, key: bytes) -> Slot:
        if len(self._unmeasured) >= _MAX_UNMEASURED or (self._room < 0 and key not in opened.slots):
            self._make_room()
        if self.savepoints is not None:
            self.savepoints.before_assignment((table, key))
        if (slot := opened.slots.get(key)) is None:
            slot = self._add_slot(table, opened, key)
            if self._lost is not None:
                self._lost.discard(table, key)
        self._note_use(slot, table.type.values)
        return slot

    def _note_use(self, slot: Slot, codec: ValueCodec) -> None:
        """Measure a row again soon, but ever more rarely, because a loop may use one large row in every round."""
        slot.uses = uses = slot.uses + 1
        if (uses < 8 or not uses & (uses - 1)) and self.mode is not _QUERY:
            self._unmeasured[slot] = codec

    def _make_room(self) -> bool:
        """Charge what the latest rows have grown by. Sweep if that is due, and return whether it was."""
        if measured := self._measured:
            # A row may grow long after its use, so one earlier row stands for the others.
            sample = measured[xxh3_64_intdigest(b"", len(measured)) % len(measured)]
            self._room -= _MAX_UNMEASURED * _growth(*sample, self.is_lossless)
        for slot, codec in self._unmeasured.items():
            self._room -= _growth(slot, codec, self.is_lossless)
        measured += self._unmeasured.items()
        self._unmeasured.clear()
        if is_due := self._room < 0:
            self._sweep()
        return is_due

    def _sweep(self) -> None:
        self._sweeps += 1
        self._measured.clear()
        size, altered = 0, dict[StoredTable, _Slots]()
        for table, opened in self._tables.items():
            _forget_intact_runs(opened)
            rows = opened.slots | {key: slot for key, slot in opened.held.items() if slot.due == self._sweeps}
            changed = {key: slot for key, slot in rows.items() if not slot.stored}
            if changed:
                rows = {key: slot for key, slot in rows.items() if slot.stored}
            changed |= self._forget_unchanged(table, rows)
            if self.mode is Mode.BULK:
                altered[table] = self._forget_unchanged(table, self._store_early(table, changed))
            else:
                altered[table] = {
                    key: slot for key, slot in changed.items() if self._is_altered(table, key, slot)
                }
            size += _size({key: slot for key, slot in opened.slots.items() if not slot.stored})
            self._check_size(table, size)
        if self.savepoints is not None:
            self._limit_old_values(self.savepoints.fetched)
        size += self._limit_altered(altered)
        if self.mode is Mode.BULK or self.mode is _QUERY:
            self._limit_held()
        if self.mode is _QUERY:  # no other replica has to agree
            size += sum(_size(opened.held) for opened in self._tables.values()) // 4
        self._plan_sweep(size)

    def _limit_old_values(self, fetched: dict[Row, int]) -> None:
        """Apply the limit for changes to what the changed rows were before, which savepoints keep in memory."""
        size = 0
        for table, key in list(fetched):
            if (slot := self._tables[table].slots.get(key)) is None:
                del fetched[table, key]
            elif not slot.stored:
                self._check_size(table, size := size + fetched[table, key])

    def _forget_unchanged(self, table: StoredTable, rows: _Slots) -> _Slots:
        """Forget or hold the rows that equal their stored bytes in every way. Return the others, which are open."""
        opened, (different, referenced) = self._tables[table], _compare(table, rows)
        for key in opened.held.keys() & rows.keys():
            del opened.held[key]
        opened.slots = {key: slot for key, slot in opened.slots.items() if key not in rows} | different
        self._hold(opened, referenced)
        return different

    def _hold(self, opened: OpenTable, rows: _Slots) -> None:
        for slot in rows.values():
            slot.pause = 8 * slot.pause or 1
            slot.due = self._sweeps + slot.pause
        opened.held |= rows

    def _is_altered(self, table: StoredTable, key: bytes, slot: Slot) -> bool:
        """Measure a row that may differ from its stored bytes, and return whether none of its changes need storing."""
        codec = table.type.values
        data = _try(codec.encode, slot.value)
        slot.size = slot.size if data is None else len(data)
        if slot.is_assigned or self.mode is _QUERY:
            return not slot.is_assigned
        # A command may shrink more bytes than would fit into memory, so a changed row keeps only their digest.
        slot.digest = slot.digest or xxh3_128_digest(slot.stored or b"")
        is_same = data is not None and xxh3_128_digest(data) == slot.digest
        slot.stored = (is_same and _try(partial(self._to_store, table, key, stored=data), slot.value)) or b""
        if self.is_lossless and is_same and not slot.stored and codec.find_unstored is not None:
            # The row is rejected for its unstored attributes, which only the limit for changes can now bound.
            slot.size += sum(large_attributes(codec.find_unstored(slot.value)).values())
        return bool(slot.stored)

    def _store_early(self, table: StoredTable, rows: _Slots) -> _Slots:
        """Store the valid rows, and return those that exist. The call may still correct the invalid rows."""
        opened, stored, excess = self._tables[table], _Slots(), 0
        for key, slot in sorted(rows.items()):
            data = _try(partial(self._to_store, table, key, stored=None), slot.value)
            if data is None or len(data) > limits.MAX_ROW_BYTES:
                slot.stored = slot.stored and b""
                if data and (excess := excess + len(data)) > limits.MAX_CHANGED_BYTES:
                    raise TableLimitExceeded(table.type.place, "row", len(data), limits.MAX_ROW_BYTES)
                continue
            if data != slot.stored or not data:
                self._put_early(table, key, slot, data or None)
            if data:
                slot.stored, slot.size, slot.is_assigned, stored[key] = data, len(data), False, slot
            else:
                del opened.slots[key]
        return stored

    def _limit_altered(self, altered: dict[StoredTable, _Slots]) -> int:
        """Give up the altered rows once they have exceeded the limit. Return the size of those that stay."""
        if self._lost is None:
            size, attributes = 0, dict[int, int]()
            for table, rows in altered.items():
                find = table.type.values.find_unstored
                for key, slot in rows.items():
                    size += ROW_OVERHEAD + len(key) + max(slot.size, len(slot.stored or b""))
                    attributes |= large_attributes(find(slot.value) if find else ())
            if (size := size + sum(attributes.values())) <= limits.MAX_CHANGED_BYTES:
                return size
            self._lost = _LostRows()
        for table, rows in altered.items():
            # A command must not see whether garbage has kept a row with 1 for 1.0. A row with a cache is held on
            # every replica, because `StateCaches` refers to it.
            for key in _compare(table, rows, is_exact=self.mode is Mode.COMMAND, with_caches=False)[0]:
                self._lost.add(table, key)
            opened = self._tables[table]
            for key in rows:
                del opened.slots[key]
            if self.mode is not _QUERY:  # a later change of a field must still be stored
                for key in compress(list(rows), find_unreachable(list(rows.values()), may_share=False)):
                    del rows[key]
                self._hold(opened, rows)
        return 0

    def _limit_held(self) -> None:
        """Beyond the limit, end the aliases that keep the unchanged rows of a query or a migration in memory.

        A query may collect a small part of each large row, and a migration's new rows share parts with the old rows.
        """
        tables = self._tables | (self.predecessor._tables if self.predecessor is not None else {})
        if sum(_size(each.held) for each in tables.values()) <= (self._max_held or limits.MAX_CHANGED_BYTES):
            return
        rows = list[tuple[_Slots, bytes]]()
        for table, opened in tables.items():
            different = _compare(
                table, opened.held, is_exact=self._lost is None, with_caches=self._lost is None
            )[0]
            rows += [
                (opened.held, key)
                for key, slot in opened.held.items()
                if (key not in different or (self._lost is not None and self._lost.has(table, key)))
                and _try(table.type.values.encode, slot.value) == slot.stored
            ]
        slots = [held[key] for held, key in rows]
        if self.mode is _QUERY:
            alone, *counts = (sys.getrefcount(slot.value) for slot in (Slot([], None), *slots))
            unreachable = [count == alone for count in counts]
        else:
            unreachable = find_unreachable(slots, may_share=True, is_transitive=True)
        for held, key in compress(rows, unreachable):
            del held[key]
        self._max_held = transaction.SWEEP_BYTES + 2 * sum(_size(each.held) for each in tables.values())


class LosslessTransaction(SweepingTransaction):
    """A transaction from the feature level `COMMANDS_ARE_ATOMIC` on, which rejects a row that would lose a change.

    Between sweeps, it only estimates the sizes of rows.
    """

    __slots__ = ()
    is_lossless = True

    def _to_store(self, table: StoredTable, key: bytes, value: Any, stored: bytes | None) -> bytes:
        # The slot drops the old bytes in an assignment or a sweep, and the outcome must depend on neither.
        return table.type.values.to_store(
            value, stored, True, is_lossless=True, read_old=lambda: table.rows.get(key)
        )


class _LostRows:
    """A set of rows, in 14 bytes of a hash for each."""

    def __init__(self) -> None:
        self._buckets: dict[tuple[StoredTable, bytes], bytes] = {}

    def has(self, table: StoredTable, key: bytes) -> bool:
        digest = xxh3_128_digest(key)
        return digest[2:] in self._buckets.get((table, digest[:2]), b"")

    def add(self, table: StoredTable, key: bytes) -> None:
        digest = xxh3_128_digest(key)
        self._buckets[table, digest[:2]] = self._buckets.get((table, digest[:2]), b"") + digest[2:]

    def discard(self, table: StoredTable, key: bytes) -> None:
        digest = xxh3_128_digest(key)
        if bucket := self._buckets.get((table, digest[:2])):
            self._buckets[table, digest[:2]] = bucket.replace(digest[2:], b"")

    def check(self, table: StoredTable, key: bytes) -> None:
        if self.has(table, key):
            raise TypeError(
                f"this call cannot fetch a row of {table.type.place} again, because it has changed more than "
                f"{limits.MAX_CHANGED_BYTES:,} bytes of rows in ways that are not stored: keep temporary values in "
                "a local dict, or use each row only once"
            )


def _join(records: Iterator[Record], min_size: int) -> tuple[list[bytes], list[bytes], int] | None:
    """Return the keys, values and size of the next records that exceed a size together. None if no rows are left."""
    keys, stored, size = list[bytes](), list[bytes](), 0
    for record in records:
        keys += record.keys
        stored += record.values
        size += record.size + ROW_OVERHEAD * len(record.keys)
        if size > min_size and keys:
            break
    return (keys, stored, size) if keys else None


def _try_decoding(codec: ValueCodec, stored: list[bytes]) -> tuple[list[Slot], Outline] | None:
    try:
        outline = Outline(values := list(map(codec.decode, stored)))
    except Exception:  # noqa: BLE001 - `get` raises an error of decoding again, if the loop comes that far
        return None
    return list(map(Slot, values, stored, repeat(False), map(len, stored))), outline


def _forget_intact_runs(opened: OpenTable, *, keep: int = 0) -> int:
    """End all runs except the latest to `keep`. Forget the rows of the intact runs, and return their size."""
    size = 0
    while len(opened.runs) > keep:
        run = opened.runs.pop(0)
        slots = list(filter(None, map(opened.slots.get, run.keys)))
        # An assignment drops the stored bytes.
        if list(map(_stored, slots)) == run.stored and run.outline.matches(map(_value, slots)):
            size += run.size
            for key in run.keys:
                del opened.slots[key]
    return size


def _compare(
    table: StoredTable, rows: _Slots, *, is_exact: bool = True, with_caches: bool = True
) -> tuple[_Slots, _Slots]:
    """Return the rows that differ from their stored bytes, and the referenced rows among the others."""
    keys, slots = list(rows), list(rows.values())
    stored = [slot.stored or b"" for slot in slots]
    step = 1 + _BATCH_BYTES * len(rows) // (1 + ROW_OVERHEAD * len(rows) + sum(map(len, stored)))
    results = _Slots(), _Slots()
    for start in range(0, len(rows), step):
        copies = list(map(table.type.values.decode, stored[start : start + step]))
        findings = compare(slots[start : start + step], copies, is_exact=is_exact, with_caches=with_caches)
        for result, positions in zip(results, findings, strict=True):
            result |= {keys[start + at]: slots[start + at] for at in sorted(positions)}
    return results


def _growth(slot: Slot, codec: ValueCodec, is_rough: bool) -> int:
    """Measure a row, and return the bytes that it has gained since the last time. Old logs need the exact size."""
    size = len(_try(codec.encode_roughly if is_rough else codec.encode, slot.value) or b"")
    if codec.find_unstored is not None and (objects := codec.find_unstored(slot.value)):
        size += sum(large_attributes(objects).values())
    if (growth := size - slot.size) <= 0:
        return 0
    slot.size = size
    return growth


def _size(rows: _Slots) -> int:
    return ROW_OVERHEAD * len(rows) + sum(map(len, rows)) + sum([slot.size for slot in rows.values()])


def _try(encode: Callable[[Any], bytes], value: Any) -> bytes | None:
    """Return a row's bytes, which are empty for a removed row, or None for an invalid value."""
    try:
        return b"" if value is ABSENT else encode(value)
    except MemoryError, RecursionError:
        raise
    except Exception:  # noqa: BLE001 - a codec runs the hooks of the user's classes
        return None
