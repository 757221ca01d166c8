"""`Savepoint`: the block of `Context.savepoint`, which rolls back the rows that a part of a call has changed.

The write barrier rolls back live attributes. At feature level 11, this block rolls back the decoded attributes too.

Objects are restored in place, so that a command's variables stay part of the state.

A change in place leaves no trace, so a block needs an image of each object that the call could change. An image of all
open rows at each start would make a loop of blocks quadratic. So rows are of two kinds:

    exposed   the call's code may refer to a part of the row    imaged when a block starts
    sealed    only the transaction refers to the row            imaged when the call fetches the row again

Garbage may keep a row exposed on one replica only. No result depends on that, because both images are equal, and
restoring an image touches nothing but the objects that have changed.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, compress
from operator import attrgetter
from types import TracebackType
from typing import Any, Final

from raftlog.machine.atomic.store import STORE, Store
from raftlog.machine.atomic.sweeping import RowState, SweepingTransaction
from raftlog.machine.atomic.transaction import Mode, Row, Slot
from raftlog.machine.saving.attributes import is_cached
from raftlog.machine.state_machine import Context
from raftlog.machine.tracking.object_image import ObjectImage
from raftlog.machine.values.references import find_unreachable
from raftlog.past.levels import RELEASE_0_6

MIN_EXPOSED = 16
"""The number of exposed rows below which none is sealed. No result depends on this number."""
_value: Final = attrgetter("value")


class Savepoint:
    """A `with` block that restores the state, the events and the timer changes if it raises."""

    def __init__(self, machine: object, context: Context) -> None:
        self._machine = machine
        self._store: Store = getattr(machine, STORE)
        self._context = context
        self._entered: list[tuple[Savepoints, _Block]] = []

    def __enter__(self) -> None:
        store, transaction = self._store, self._store.transaction
        if (level := min(store.level, self._context.level)) < RELEASE_0_6:
            raise RuntimeError(
                f"savepoints need feature level {RELEASE_0_6}, and the cluster is at {level}: "
                "upgrade all its members"
            )
        if transaction.mode is Mode.BULK:
            raise RuntimeError(
                "a migration stores rows as it goes, so it cannot have a savepoint: check before you change"
            )
        assert isinstance(transaction, SweepingTransaction), "the level selects the transaction"
        savepoints = transaction.savepoints = transaction.savepoints or Savepoints(transaction)
        assert isinstance(savepoints, Savepoints), "there is no other undo log"
        # Live attributes log their own writes.
        members = (
            value
            for name, value in vars(self._machine).items()
            if store.has_attributes or is_cached(self._machine, name)
        )
        self._entered.append((savepoints, savepoints.begin(members)))
        savepoints.on_rollback(self._context._savepoint())
        savepoints.on_rollback(partial(_restore_members, vars(self._machine), vars(self._machine).copy()))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        savepoints, block = self._entered.pop()
        # An abandoned generator may leave its block during a later call.
        if self._store.transaction.savepoints is savepoints:
            savepoints.end(block, rolls_back=kind is not None)


class _Block:
    """What one open block needs for its rollback."""

    __slots__ = ("assigned", "attributes", "checks", "first_image", "images", "undos")

    def __init__(
        self, transaction: SweepingTransaction, exposed: dict[Row, Slot], members: Iterable[Any]
    ) -> None:
        self.attributes = transaction.attributes.copy()
        self.checks = transaction.checks
        self.first_image = ObjectImage(
            chain(self.attributes.values(), map(_value, exposed.values()), members)
        )
        self.images: dict[Row | str, ObjectImage | None] = dict.fromkeys(exposed)
        """The images of rows and attributes, the oldest first. None for a row in `first_image`."""
        self.assigned: dict[Row, RowState] = {}
        self.undos: list[Callable[[], object]] = []


class Savepoints:
    """The open blocks of a transaction, and the exposed rows. Implements `UndoLog`.

    Invariants:

    - The call's code can reach a sealed row only through `before_use`.
    - A block has an image of each row that the code can reach, unless that block or one within it has assigned the row.
    """

    def __init__(self, transaction: SweepingTransaction) -> None:
        self._transaction = transaction
        self._blocks: list[_Block] = []
        self._exposed: dict[Row, None] = dict.fromkeys(transaction.rows_in_memory())
        self._max_exposed = MIN_EXPOSED
        self.fetched: dict[Row, int] = {}

    def begin(self, members: Iterable[Any]) -> _Block:
        """Open a block. The state machine's `members` include the values of its cached properties."""
        self._seal_if_due()
        self._blocks.append(block := _Block(self._transaction, self._exposed_slots(), members))
        return block

    def end(self, block: _Block, *, rolls_back: bool) -> None:
        if block not in self._blocks:
            raise RuntimeError(
                "a savepoint has outlived the savepoint around it: do not yield within such a block"
            )
        while self._blocks[-1] is not block:
            self._release()
        if rolls_back:
            self._roll_back()
        else:
            self._release()
        if not self._blocks:
            self.fetched.clear()

    def on_rollback(self, undo: Callable[[], object]) -> None:
        if self._blocks:
            self._blocks[-1].undos.append(undo)

    def note_attribute(self, name: str, value: Any) -> None:
        image = ObjectImage([value]) if self._blocks else None
        for block in self._blocks:
            block.attributes[name], block.images[name] = value, image

    def note_fetch(self, row: Row, size: int, *, is_decoded: bool) -> None:
        if self._blocks:
            self.fetched[row] = size
        for block in self._blocks if is_decoded else ():
            block.images.pop(row, None)

    def before_use(self, row: Row, value: Any) -> None:
        self._expose(row)
        image = None
        for block in reversed(self._blocks):
            if row in block.assigned:  # this block and the outer ones return to another value
                break
            if row not in block.images:
                block.images[row] = image = image or ObjectImage([value])

    def before_assignment(self, row: Row) -> None:
        self._expose(row)
        if self._blocks and row not in (assigned := self._blocks[-1].assigned):
            assigned[row] = self._transaction.row_state(*row)

    def _release(self) -> None:
        """End the innermost block, whose changes now belong to the block around it."""
        block = self._blocks.pop()
        if self._blocks:
            outer = self._blocks[-1]
            outer.undos += block.undos
            for row, before in block.assigned.items():
                outer.assigned.setdefault(row, before)

    def _roll_back(self) -> None:
        block, transaction = self._blocks.pop(), self._transaction
        # An object that has moved between rows is in several images, and the oldest must win.
        for image in (*filter(None, reversed(block.images.values())), block.first_image):
            image.restore()
        for row, before in block.assigned.items():
            transaction.undo_assignments(*row, before)
        transaction.attributes, transaction.checks = block.attributes, block.checks
        for undo in reversed(block.undos):
            undo()
        # The code may refer to the parts that have just returned to these rows.
        self._exposed |= {
            row: None for row in chain(block.images, block.assigned) if not isinstance(row, str)
        }

    def _expose(self, row: Row) -> None:
        if row not in self._exposed:
            self._seal_if_due()
            self._exposed[row] = None

    def _exposed_slots(self) -> dict[Row, Slot]:
        slot_of = self._transaction.slot_of
        return {row: slot for row in self._exposed if (slot := slot_of(*row)) is not None}

    def _seal_if_due(self) -> None:
        """Seal the rows that the code cannot reach, each time that the number of exposed rows has doubled."""
        if len(self._exposed) <= self._max_exposed:
            return
        slots = self._exposed_slots()
        flags = find_unreachable(list(slots.values()), may_share=False, ignored_ids=self._references(slots))
        for row in compress(list(slots), flags):
            del slots[row]
            # An image that could be made again must not keep a long loop from forgetting the row.
            for block in () if any(row in each.assigned for each in self._blocks) else self._blocks:
                if (image := block.images.get(row)) is not None and image.is_current():
                    del block.images[row]
        self._exposed = dict.fromkeys(slots)
        self._max_exposed = MIN_EXPOSED + 2 * len(slots)

    def _references(self, rows: dict[Row, Slot]) -> Iterator[int]:
        """Yield an object's id for each reference to it that the blocks keep for these rows."""
        for image in {block.images.get(row) for block in self._blocks for row in rows}:
            yield from () if image is None else image.references()
        for before in filter(None, (block.assigned.get(row) for block in self._blocks for row in rows)):
            yield from (id(slot.value) for slot in (before.open, before.held) if slot is not None)


def _restore_members(members: dict[str, Any], before: dict[str, Any]) -> None:
    """Restore the tables and cached properties of a state machine, whose dict other threads may be reading."""
    for name in members.keys() - before.keys():
        del members[name]
    members.update(before)
