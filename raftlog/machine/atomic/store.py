"""`Store`: the tables of one instance, and the transaction that is running on them."""

import copy
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import FrameType, SimpleNamespace
from typing import Any, Final, NoReturn, TypeVar, cast

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.atomic.indexes.index_type import IndexType
from raftlog.machine.atomic.indexes.stored_index import IndexRejected, StoredIndex
from raftlog.machine.atomic.indexes.upkeep import TableIndexes
from raftlog.machine.atomic.records.key_codec import KeyCodec
from raftlog.machine.atomic.records.record_file import TableFiles
from raftlog.machine.atomic.records.rows import Rows, RowsView, Totals
from raftlog.machine.atomic.sweeping import LosslessTransaction, SweepingTransaction
from raftlog.machine.atomic.transaction import ABSENT, Mode, StoredTable, TableType, Transaction
from raftlog.machine.atomic.value_codec import ValueCodec
from raftlog.machine.local_failure import LocalFailure, Shortage
from raftlog.machine.saving.attributes import as_plain_container, fill_container, is_cached
from raftlog.machine.tracking.state import tracked_state
from raftlog.machine.tracking.undo_log import running
from raftlog.machine.values.object_fields import SCALAR_TYPES
from raftlog.machine.values.ordered_sets import order_attributes
from raftlog.machine.values.serialization import MachineRefused
from raftlog.past.level10 import Level10Transaction
from raftlog.past.levels import RELEASE_0_6

R = TypeVar("R")
_QUERY: Final = Mode.QUERY
STORE: Final = "_raftlog_store"
"""The attribute of a state machine that holds its store."""


class Store:
    """Tables as bytes. Below the feature level `COMMANDS_ARE_ATOMIC`, also the attributes of an atomic class.

    Code outside any call, such as `__init__` or a unit test, uses a standing transaction, which is stored before the
    next call or capture. Other threads may read only `attributes`, the totals of the tables and `files.failure`.

    Invariant: no object that the store has decoded for a call outlives that call, so a replica that has restored a
    snapshot has exactly the same rows.
    """

    def __init__(
        self,
        codecs: Mapping[str, ValueCodec],
        tables: Mapping[str, TableType],
        indexes: Iterable[IndexType] = (),
    ) -> None:
        self.files = TableFiles()
        self.tables = {name: StoredTable(kind, Rows(self.files)) for name, kind in tables.items()}
        self.indexes = {
            kind.name: StoredIndex(kind, self.tables[kind.declared.table].rows, self.files)
            for kind in indexes
        }
        for name, table in self.tables.items():
            if own := self.indexes_of(name):
                table.indexes = TableIndexes(own)
        self.all_rows = {name: table.rows for name, table in self.tables.items()}
        """The rows of each table, and the entries of each index."""
        self.all_rows |= {name: index.rows for name, index in self.indexes.items()}
        self.has_attributes = False
        """Whether the attributes are bytes in this store, as below `COMMANDS_ARE_ATOMIC`, and not live objects."""
        self.attributes: dict[str, bytes] = {}
        self.versions: dict[str, int] = {}
        """The `TrackedState.versions` of the live attributes."""
        self.level = LEVEL
        self.limit = 0
        """The `Context.table_limit` for the next `run`. Hooks and migrations have none."""
        self._kind: type[Transaction] = LosslessTransaction
        # `__init__` runs before the feature level is known, and must build the same state in every release.
        self._standing: Transaction = Level10Transaction(Mode.BULK)
        self.transaction: Transaction = self._standing
        self.row_filters: dict[str, Callable[[Store, Callable[[Rows], None]], RowsView]] = {}
        """For a split: selects the rows that the next restore puts into a table, given a function that loads all."""
        self.filtered: dict[str, tuple[object, Totals]] = {}
        """The rule by which a table's rows were last selected, and the totals that it has left."""
        self.restores_own_rows = False
        """Whether the next restore gets a snapshot that this very code has written."""
        self.read_attributes: dict[str, object] | None = None
        """While a watched query runs, the attributes that it has read."""
        self._codecs = codecs
        self._containers: dict[str, Any] = {}
        """An empty copy of each special container that `__init__` has assigned, such as a `defaultdict`."""

    def set_level(self, machine: object, level: int) -> None:
        """Run the following calls at this feature level, and move the attributes to where that level keeps them."""
        self.level, members = level, vars(machine)
        if level >= COMMANDS_ARE_ATOMIC:
            self._kind = LosslessTransaction
        else:
            self._kind = SweepingTransaction if level >= RELEASE_0_6 else Level10Transaction
        if level < COMMANDS_ARE_ATOMIC and not self.has_attributes:
            self.has_attributes = True
            for name in filter(members.__contains__, self._codecs):
                self.set_attribute(name, members.pop(name))
        elif level >= COMMANDS_ARE_ATOMIC and self.has_attributes:
            self.store_standing()
            members.update(
                {name: self.decode_attribute(name, data) for name, data in self.attributes.items()}
            )
            self.has_attributes, self.attributes = False, {}

    def attribute_versions(self) -> Mapping[str, object]:
        """Return a value for each attribute that differs once the attribute has changed."""
        return self.attributes if self.has_attributes else self.versions

    def use_folder(self, folder: Path) -> None:
        """Keep the records in `folder` instead of in memory, also those that `__init__` has written."""
        self.files.folder = folder
        for table in self.tables.values():
            table.rows.adopt(table.rows.view())
        for index in self.indexes.values():
            index.follow_folder()

    def indexes_of(self, table: str) -> list[StoredIndex]:
        return [index for index in self.indexes.values() if index.type.declared.table == table]

    def offer_index(self, stored_name: str, signature: int, fill: Callable[[Rows], None]) -> None:
        """Load a saved index, if the class declares that index and it was made from exactly the present rows."""
        for index in self.indexes.values():
            if (
                index.type.stored_name == stored_name
                and index.type.signature(index.source.totals) == signature
            ):
                index.load(fill)

    def rebuild_indexes(self) -> None:
        """Build the indexes whose tables have been replaced. Raises IndexRejected."""
        for index in self.indexes.values():
            if not index.is_current:
                index.rebuild()

    def check_unique(self) -> None:
        """Raise IndexRejected if a rebuild or a bulk change has left duplicates."""
        for index in self.indexes.values():
            index.check_unique()

    def close(self) -> None:
        """Remove the files of the tables, as soon as no view needs them."""
        self.files.failure = self.files.failure or "the tables have been replaced"
        for rows in self.all_rows.values():
            rows.release()

    def keys_of(self, table: StoredTable) -> KeyCodec:
        """Return the codec with which a loop decodes keys."""
        is_initial = self.transaction is self._standing and self._kind.is_strict
        return table.type.keys if is_initial else self.transaction.keys_of(table.type)

    def run(self, machine: object, mode: Mode, work: Callable[..., R], *args: Any) -> R:
        """Run `work` as one transaction, which is stored if `work` returns and the mode allows that.

        Raises:
            TypeError, TableLimitExceeded, UniqueViolation: a value cannot be stored, so nothing was.
            LocalFailure: a file has failed, now or earlier, or a query cannot open a file now.
        """
        limit, self.limit = self.limit, 0
        if self._standing or type(self._standing) is not self._kind:
            self.store_standing()
        attributes = vars(machine)
        # The write barrier answers for live attributes.
        known = len(attributes) if self.has_attributes else sys.maxsize
        files = self.files
        files.in_query, files.shortage = mode is _QUERY, ""
        self.transaction = transaction = (SweepingTransaction if mode is _QUERY else self._kind)(mode)
        try:
            result = work(*args)
            if transaction.mode is Mode.COMMAND or transaction.mode is Mode.BULK:
                if len(attributes) > known:
                    _reject_new_attributes(machine, known)
                if (
                    mode is Mode.COMMAND
                    and (state := tracked_state(machine)) is not None
                    and running.state is state
                ):
                    state.prepare(machine)  # stored rows cannot be rolled back
                self._store(transaction, limit)
            return result
        finally:
            if (
                self.transaction is transaction
            ):  # otherwise this query was abandoned, and another call may be running
                self.transaction, files.in_query = self._standing, False
                while len(attributes) > known:
                    attributes.popitem()
            if files.failure:  # the user's code may have caught the exception
                raise LocalFailure(files.failure)
            if files.shortage and mode is _QUERY:
                raise Shortage(files.shortage)

    def detached_copy(self) -> Store:
        """Return a store with the last command's encoded attributes and only the tables' sizes. For any thread."""
        detached = Store(self._codecs, {})
        detached.has_attributes = self.has_attributes
        initial = self._standing.attributes.copy()  # a new instance has stored nothing yet
        detached.attributes, detached._containers = self.attributes.copy(), self._containers.copy()
        for name in initial.keys() - detached.attributes.keys():
            detached.attributes[name] = detached.encode_attribute(name, initial[name])
        for name, table in self.tables.items():
            detached.tables[name] = StoredTable(table.type, cast(Rows, _RowCount(table)))
        return detached

    def roll_back(self) -> None:
        """Let the running call store nothing."""
        self.transaction.mode = Mode.QUERY

    def is_in_call(self) -> bool:
        """Return whether the caller runs within a call, and so belongs to that call's transaction."""
        if self.transaction.mode is not Mode.QUERY:
            return self.transaction is not self._standing
        # An interrupted or abandoned query may have left its transaction behind.
        frame: FrameType | None = sys._getframe()
        while frame is not None:
            if frame.f_code is Store.run.__code__ and frame.f_locals["self"] is self:
                return True
            frame = frame.f_back
        return False

    def store_standing(self) -> None:
        """Store what was changed outside any call. Raises MachineRefused if a value cannot be stored."""
        if not (standing := self._standing) and type(standing) is self._kind:
            return
        self._standing = self._kind(Mode.BULK)
        if self.transaction is standing:
            self.transaction = self._standing
        owners: dict[int, str] = {}
        for name, value in standing.attributes.items():
            if type(value).__hash__ is None and (first := owners.setdefault(id(value), name)) != name:
                raise MachineRefused(
                    f"{self._codecs[name].place} is the same object as {first}, but an atomic class stores each "
                    "attribute by itself: keep one of them, and make the other a property"
                )
        try:
            self._store(standing)
            self.check_unique()
        except IndexRejected as error:
            outcome = (
                "Some of those edits were already stored, so start with a new instance"
                if standing.has_stored_early
                else "All of those edits were undone in the tables"
            )
            raise MachineRefused(
                f"{error}. The cause is not this call, but earlier direct edits, in `__init__` or outside any "
                f"command. {outcome}"
            ) from None
        except TypeError as error:
            raise MachineRefused(str(error)) from None

    def get_attribute(self, name: str) -> Any:
        values = self.transaction.attributes
        if (value := values.get(name, ABSENT)) is not ABSENT:
            return value
        if self.read_attributes is not None:
            self.read_attributes[name] = self.attributes.get(name)
        if (data := self.attributes.get(name)) is None:
            raise AttributeError(f"{self._codecs[name].place} is not set yet: set it in __init__")
        value = self.decode_attribute(name, data)
        codec = self._codecs[name]
        is_constant = codec.is_constant if self.transaction.is_strict else codec.is_immutable
        if is_constant:
            return value
        if (savepoints := self.transaction.savepoints) is not None:
            savepoints.note_attribute(name, value)
        return values.setdefault(name, value)

    def set_attribute(self, name: str, value: Any) -> None:
        if self.transaction is self._standing and as_plain_container(value) is not value:
            (empty := copy.copy(value)).clear()
            order_attributes(SimpleNamespace(empty=empty), ["empty"])
            self._containers[name] = empty
        self.transaction.attributes[name] = value

    def decode_attribute(self, name: str, data: bytes) -> Any:
        value = self._codecs[name].decode(data)
        return fill_container(copy.copy(self._containers[name]), value) if name in self._containers else value

    def encode_attribute(self, name: str, value: Any, is_strict: bool = False) -> bytes:
        """Return the bytes to store for an attribute. Raises TypeError."""
        codec, stored = self._codecs[name], self.attributes.get(name)
        if type(value) in SCALAR_TYPES:
            return codec.to_store(value, stored)
        plain, container = as_plain_container(value), self._containers.get(name)
        if (plain is not value and container is None and hasattr(value, "__missing__")) or (
            getattr(value, "maxlen", None) != getattr(container, "maxlen", None)
        ):
            raise TypeError(
                f"{codec.place} would come back as the container that __init__ has created, and not as this "
                f"{type(value).__name__}: create the right container there, and change it in place"
            )
        data = codec.to_store(plain, stored, is_strict)
        if container is None or data is stored:
            return data
        return codec.encode(as_plain_container(self.decode_attribute(name, data)))  # the container may sort

    def _store(self, transaction: Transaction, limit: int = 0) -> None:
        values = transaction.attributes
        encoded = (
            {name: self.encode_attribute(name, values[name], transaction.is_strict) for name in tuple(values)}
            if values
            else values
        )
        size = sum(rows.size for rows in self.all_rows.values()) if limit else 0
        transaction.store_rows(size, limit)
        self.attributes.update(encoded)


class _RowCount:
    """Stands in for `Rows` that belong to another thread."""

    def __init__(self, table: StoredTable) -> None:
        self.count = table.rows.count
        self._place = table.type.place

    def read_count(self) -> int:
        return self.count

    def __getattr__(self, name: str) -> NoReturn:
        raise TypeError(
            f"only commands and queries can read the rows of {self._place}: use len(), or a query"
        )


def store_of(machine: object) -> Store | None:
    """Return the store of a state machine, or None if its class is not atomic."""
    return getattr(machine, STORE, None)


def _reject_new_attributes(machine: object, known: int) -> None:
    for name in list(vars(machine))[known:]:
        if not is_cached(machine, name):
            raise TypeError(
                f"{type(machine).__name__}.{name} is set but not annotated in the class body, so it cannot be stored: "
                "annotate it there, and give it an initial value"
            )
