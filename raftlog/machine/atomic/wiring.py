"""Gives a class a `Store`, and makes each way into the class a transaction on its tables.

The attributes become descriptors. They reach live objects, or bytes in the store at feature levels 10 and 11.
"""

import dataclasses
import inspect
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cached_property, partial, wraps
from pathlib import Path
from typing import Any, Final

from raftlog.core.versions import LIMITS_RESULTS
from raftlog.machine import inheritance
from raftlog.machine.atomic.limits import TableLimitExceeded
from raftlog.machine.atomic.paging import answer_page_query
from raftlog.machine.atomic.savepoints import Savepoint
from raftlog.machine.atomic.state import AtomicState
from raftlog.machine.atomic.store import STORE, Store, store_of
from raftlog.machine.atomic.table import Table
from raftlog.machine.atomic.transaction import ABSENT, Mode
from raftlog.machine.errors import UniqueViolation, encode_error
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.method import Method, QueryMethod
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.saving.attributes import StoredAttribute
from raftlog.machine.saving.strategy import SNAPSHOT_METHODS
from raftlog.machine.state_machine import Context
from raftlog.machine.tracking.rollback import mark_rolled_back
from raftlog.machine.tracking.state import idle_state, tracked_state
from raftlog.machine.tracking.value_tree import copy_tree
from raftlog.machine.values.renames import StoredKeys
from raftlog.machine.values.serialization import MachineRefused

_HOOKS: Final = (*inheritance.HOOKS, "release_session_bindings", "adopt_shard_numbers")
_REBUILD_RETRY: Final = 200_000
"""Microseconds after which a client may repeat a query that has met a damaged file."""
_OK: Final = Kind.OK
_BAD_COMMAND: Final = Kind.BAD_COMMAND
_COMMAND: Final = Mode.COMMAND


def make_atomic(
    cls: Any,
    root: type,
    hints: Mapping[str, Any],
    keys: StoredKeys,
    methods: Iterable[Method[..., ..., Any]],
    by_key: Collection[str],
    copied: Collection[str],
    indexes: Mapping[str, Any],
) -> AtomicState:
    """Change a subclass of `root`, which is `Machine`, and return its serializer. Raises MachineRefused."""
    if saving := inheritance.saving_classes(cls, root, SNAPSHOT_METHODS):
        raise MachineRefused(
            f"{cls.__name__} cannot have a Table, because {saving[0].__name__} saves its own state: keep all state in "
            "annotated attributes of a plain Machine"
        )
    # A subclass may give the table other types than an inherited index names.
    declared = {name: index._declaration(with_types=name in vars(cls)) for name, index in indexes.items()}
    state = AtomicState(cls.__name__, hints, keys, declared)
    for name, table in state.tables.items():
        table.is_by_key = name in by_key
    for index in state.indexes.values():
        has_shard_key = index.table.is_by_key and 0 in index.declared.fields
        index.fits_shards |= has_shard_key or index.declared.table in copied
    if any(isinstance(vars(cls).get(name), dataclasses.Field) for name in state.names):
        _add_descriptors_later(cls, state)
    else:
        _add_descriptors(cls, state)
    setattr(cls, STORE, creator := _StoreCreator(_create_store))
    creator.__set_name__(cls, STORE)
    for method in methods:
        is_query = isinstance(method, QueryMethod)
        method.direct = _as_call(
            method.function, Mode.QUERY if is_query else Mode.COMMAND, None if is_query else method
        )
        if state.tables and not is_query:
            method.add_error(TableLimitExceeded)
        if not is_query and any(index.is_unique for index in declared.values()):
            method.add_error(UniqueViolation)
    _wrap(cls, "apply", _as_apply)
    _wrap(cls, "query", partial(_as_query, root))
    for name in _HOOKS:
        if inspect.isfunction(hook := getattr(cls, name, None)) and hook is not getattr(root, name, None):
            _wrap(cls, name, lambda hook: _as_call(hook, Mode.COMMAND))
    cls.migrate_in_transaction, cls.__reduce__ = _migrate_in_transaction, _reduce
    cls._detached_copy, cls._raftlog_savepoint = _detached_copy, _savepoint
    if state.tables:
        cls.use_scratch_folder, cls.remove_scratch_files = _use_scratch_folder, _remove_scratch_files
    return state


class _StoreCreator(cached_property[Store]):
    """Creates an instance's store on first use. `StateCaches` would limit a plain `cached_property` to one command."""


def _create_store(machine: Any) -> Store:
    state: AtomicState = machine._state
    store = Store(state.codecs, state.tables, state.indexes.values())
    vars(machine).update({name: Table._of(store, name) for name in state.tables})
    for name in state.codecs:
        if (default := getattr(type(machine), name, ABSENT)) is not ABSENT:
            vars(machine).setdefault(name, default)
    return store


class _Attribute(StoredAttribute):
    def __init__(self, name: str, default: object) -> None:
        self._name = name
        self._default = default

    def __get__(self, machine: Any, owner: type) -> Any:
        name = self._name
        if machine is None:
            if self._default is ABSENT:
                raise AttributeError(f"{owner.__name__}.{name} has no default")
            return self._default
        if (store := machine._raftlog_store).has_attributes:
            return store.get_attribute(name)
        if store.read_attributes is not None:
            store.read_attributes[name] = store.versions.get(name)
        try:
            return machine.__dict__[name]
        except KeyError:
            raise AttributeError(f"{owner.__name__}.{name} is not set yet: set it in __init__") from None

    def __set__(self, machine: Any, value: object) -> None:
        if (store := machine._raftlog_store).has_attributes:
            store.set_attribute(self._name, value)
        else:
            machine.__dict__[self._name] = value


class _TableAttribute(_Attribute):
    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return super().__get__(None, owner)
        return machine._raftlog_store and machine.__dict__[self._name]

    def __set__(self, machine: Any, value: object) -> None:
        vars(machine)[self._name] = self.__get__(machine, type(machine))._replace(value)


def _add_descriptors(cls: type, state: AtomicState) -> None:
    for name in state.names:
        default = getattr(cls, name, ABSENT)
        if isinstance(default, dataclasses.Field) or inspect.ismemberdescriptor(default):
            default = ABSENT
        setattr(cls, name, (_TableAttribute if name in state.tables else _Attribute)(name, default))


def _add_descriptors_later(cls: Any, state: AtomicState) -> None:
    """Wait for the first instance, because `@dataclass` has yet to replace the `field(...)` defaults."""
    new = cls.__new__

    def add_and_create(kind: type, *args: object, **kwargs: object) -> object:
        if not isinstance(vars(cls).get(state.names[0]), _Attribute):
            _add_descriptors(cls, state)
        return new(kind)

    cls.__new__ = staticmethod(add_and_create)


def _wrap(cls: type, name: str, wrap: Callable[[Any], Any]) -> None:
    if not hasattr(getattr(cls, name), "_uses_store"):
        function = inheritance.as_written(getattr(cls, name))
        wrapper: Any = wraps(function)(wrap(function))
        wrapper._as_written, wrapper._uses_store = function, True
        setattr(cls, name, wrapper)


def _as_apply(apply: Callable[..., Result]) -> Callable[..., Result]:
    def attempt(self: Any, command: bytes, context: Context) -> Result:
        if context._shard is not None:
            self._raftlog_store.transaction.shard = context._shard
        result = apply(self, command, context)
        if result.kind is not _OK:
            self._raftlog_store.roll_back()
            context.begin_again()
        return result

    def atomic_apply(self: Any, command: bytes, context: Context) -> Result:
        if (state := idle_state(self, context.level)) is not None:
            return state.apply(self, atomic_apply, command, context)
        store: Store = self._raftlog_store
        outer, context._atomic_machine = context._atomic_machine, self
        try:
            if store.transaction.mode is _COMMAND:  # a subclass has overridden `apply`
                return apply(self, command, context)
            store.limit = context.table_limit
            return store.run(self, _COMMAND, attempt, self, command, context)
        except (TableLimitExceeded, UniqueViolation) as error:
            context.begin_again()
            return Result(Kind.ERROR, encode_error(error, context.level))
        except BaseException as error:
            context.begin_again()
            mark_rolled_back(error)
            raise
        finally:
            context._atomic_machine = outer

    atomic_apply._begins_transaction = atomic_apply  # type: ignore[attr-defined]
    return atomic_apply


def _as_query(root: Any, query: Callable[..., Result]) -> Callable[..., Result]:
    if query is root.query:  # it would only find the transaction that has begun here
        query = root._raftlog_query

    def atomic_query(self: Any, body: bytes) -> Result:
        if (state := idle_state(self)) is not None:
            return state.query(self, query_store, body)
        return query_store(self, body)

    def query_store(self: Any, body: bytes) -> Result:
        store: Store = self._raftlog_store
        try:
            result = (
                query(self, body) if store.is_in_call() else store.run(self, Mode.QUERY, query, self, body)
            )
            return (answer_page_query(self, body) or result) if result.kind is _BAD_COMMAND else result
        except LocalFailure as failure:
            return refusal(
                Kind.FAILED, f"{failure}: try again, or ask another node", retry_after=_REBUILD_RETRY
            )

    atomic_query._begins_transaction = atomic_query  # type: ignore[attr-defined]
    return atomic_query


def _as_call(
    function: Callable[..., Any], mode: Mode, command: Method[..., ..., Any] | None = None
) -> Callable[..., Any]:
    """Wrap a hook, or a method for direct calls. The method may also belong to a base class that is not atomic."""

    @wraps(function)
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if (store := store_of(self)) is None:
            return function(self, *args, **kwargs)
        contexts = [
            (each, each._atomic_machine) for each in (*args, *kwargs.values()) if isinstance(each, Context)
        ]
        for context, _ in contexts:
            context._atomic_machine = self
        rollbacks = []

        def work() -> Any:
            store.transaction.shard = contexts[0][0]._shard if contexts else None
            result = function(self, *args, **kwargs)
            if command is not None and store.level >= LIMITS_RESULTS:
                command.check_direct_result(result)  # now, because stored rows cannot be rolled back
            return result

        try:
            if store.is_in_call():
                return function(self, *args, **kwargs)
            # Several sessions may end in one command, and a unit test may reuse its context.
            rollbacks = [context._savepoint() for context, _ in contexts]
            return store.run(self, mode, work)
        except BaseException:
            for roll_back in rollbacks:
                roll_back()
            raise
        finally:
            for context, outer in contexts:
                context._atomic_machine = outer

    for name in ("cache_clear", "cache_info"):
        with suppress(AttributeError):
            setattr(call, name, getattr(function, name))
    return call


def _savepoint(self: Any, context: Context) -> AbstractContextManager[None]:
    state = tracked_state(self)
    if state is None or not state.is_in_call():
        return Savepoint(self, context)
    return _nested(Savepoint(self, context), state.savepoint(self, context))


@contextmanager
def _nested(outer: AbstractContextManager[None], inner: AbstractContextManager[None]) -> Iterator[None]:
    with outer, inner:
        yield


def _migrate_in_transaction(self: Any, migrate: Callable[[], None]) -> None:
    # The new state may take objects from the old one, which must stay as they are if the migration fails.
    members = vars(self)
    live = {name: members[name] for name in self._state.codecs if name in members}
    members.update(copy_tree(live))
    try:
        self._raftlog_store.run(self, Mode.PREDECESSOR, migrate)
    finally:
        members.update(live)


def _use_scratch_folder(self: Any, folder: Path) -> None:
    self._raftlog_store.use_folder(folder)


def _remove_scratch_files(self: Any) -> None:
    self._raftlog_store.close()


def _detached_copy(self: Any) -> object:
    detached, store = object.__new__(type(self)), self._raftlog_store.detached_copy()
    state = tracked_state(self)
    assert state is not None, "a class with a store has a plan"
    committed = state.committed_members(self)
    vars(detached).update({name: committed[name] for name in self._state.codecs if name in committed})
    vars(detached).update({STORE: store, **{name: Table._of(store, name) for name in store.tables}})
    vars(detached)["_raftlog_plan"] = None  # the live attributes belong to the original's transactions
    return detached


def _reduce(self: Any) -> tuple[Any, ...]:
    return _restored, (type(self), list(self.write(self.capture())))


def _restored(cls: Any, chunks: list[bytes]) -> object:
    machine = cls()
    machine.restore(chunks, cls.version)
    return machine
