"""`Machine`: a state machine as an ordinary class, with typed methods as commands and annotated attributes as state.

Defining a subclass validates its methods and attributes, and builds its dispatch tables and its snapshot
serializer. The module also guards against deeply nested arguments, which could overflow the stack on some replicas
only.
"""

import copy
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from functools import cache, wraps
from typing import Any, ClassVar, Final, get_args, get_origin

import msgspec

from raftlog.core.entry import Command
from raftlog.core.versions import KEEPS_VALUES, LEVEL, LIMITS_RESULTS
from raftlog.machine import inheritance
from raftlog.machine.errors import MachineError, encode_error, is_declared
from raftlog.machine.event import AnyEvent
from raftlog.machine.method import Call, CommandMethod, Method, as_transaction, calls_decoder
from raftlog.machine.result import MAX_RESULT_BYTES, Kind, Result, check_result_size, refusal
from raftlog.machine.saving.attributes import ClassState, StoredAttribute
from raftlog.machine.saving.marks import ByKey, Copied, marks_of, without_marks
from raftlog.machine.saving.strategy import SNAPSHOT_METHODS, choose_state, detect_tables
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.tracking.plan import Plan, plan_for
from raftlog.machine.tracking.rollback import rolls_back
from raftlog.machine.tracking.state import SLOT, idle_state, tracked_state
from raftlog.machine.values.ordered_sets import order_attributes
from raftlog.machine.values.renames import InvalidRename, RenamedFrom, StoredKeys, renames_in
from raftlog.machine.values.serialization import MachineRefused, encode_result, split_call
from raftlog.machine.values.type_tree import UnknownZone, fits_msgspec, is_table, without_table_alias
from raftlog.machine.values.validation import InvalidValue
from raftlog.machine.values.value_encoders import max_result_level
from raftlog.past.contested_names import resolve_contested_names
from raftlog.past.declared_errors import collide_as_at_level_11, encode_early_error
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_4
from raftlog.util.annotations import hints_of

NO_MATCHING_METHOD = refusal(Kind.BAD_COMMAND, "no such method, or arguments that do not fit it")
"""The result of a command that matches no method.

The text is replicated and hashed, so it must never change or include details that depend on a library's version.
`Machine.check` gives the detailed reason.
"""

INVALID_ARGUMENT: Final = "invalid argument "
"""The prefix of the reason for which a call breaks a rule of pydantic. The path of the value follows."""

_READY_MADE = "raftlog.", "statemachines."
_OK = Kind.OK
_RETURNED_NONE = Result(_OK, encode_result(None))
_MIN_DEEP_BYTES = 256
"""Bodies below this many bytes cannot nest deep enough to overflow a stack."""
_MAX_LENIENT_DEPTH = 50
_MAX_DEPTH = 500
"""The max nesting depth of arguments. Decoding has its own limit, which varies with the stack."""


class _DispatchTable:
    """The dispatch table for the commands, or the queries, of one class. A single decoder handles all of them."""

    def __init__(self, calls: Sequence[Call], max_level: int = LEVEL) -> None:
        self.max_level = max_level
        """The highest feature level for which results are encoded."""
        self.rows: dict[type, Call] = {shape: call for call in calls for shape in call.shapes}
        self.decode = calls_decoder(calls)
        self.needs_check = any(call.has_rules or not call.is_native for call in calls)
        """Whether the validity of a call may depend on the node or the time, so that replicas must not decide it."""
        self.calls = {wire_id: call for call in self.rows.values() for wire_id in call.ids}
        self.skips_unknown = any(call.skips_unknown for call in self.rows.values())
        self.has_forbidden_defaults = any(call.forbidden_defaults for call in self.rows.values())

    def decode_with_defaults(self, body: bytes) -> Any:
        """Decode a call that `decode` rejects only because of forbidden defaults. Return None for any other call."""
        call = self.calls.get(_wire_id(body) or "") if self.has_forbidden_defaults else None
        # The limit is fixed and far below any stack's, so all replicas accept the same calls.
        if call is None or not call.forbidden_defaults or is_nested_deeper(body, _MAX_LENIENT_DEPTH):
            return None
        try:
            return call.forbidden_defaults.decode(body)
        except ValueError:
            return None


class _Deferred:
    """Stands in for a dispatch table of a ready-made class until its first use."""

    is_enabled = False

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type[Machine]) -> object:
        _build_tables(owner)
        return getattr(owner, self._name)


def defer_ready_made_tables() -> None:
    """Let the ready-made classes that are imported from now on build the codec of a method when it is first used.

    Building all codecs validates a class, but takes a third of the run time of `raftlog kv get`.
    """
    _Deferred.is_enabled = True


class Machine(StateMachine):
    """A state machine whose commands and queries are typed methods of an ordinary class.

    The attributes annotated in the class body are the state, and snapshots save them automatically. If the class is
    importable, a separate process takes the snapshots and no call waits. Otherwise commands pause for 20 to 120 ms
    per million small values. To serialize the state yourself, override `capture`, `write` and `restore` together.

    Every command is a transaction: if it raises, it changes no attribute, row, event or timer. The same holds for a
    timer's command, `session_ended` and `begin_history`. A query's changes are undone when it returns. A state that a
    class saves with its own `capture`, `write` and `restore` is neither rolled back nor checked.

    Commands, hooks and migrations run in a sandbox. Clocks give the log's time in UTC, and random values are equal on
    all replicas. Using the network, starting a process or thread, or changing a file fails the command. Constructors
    run outside the sandbox (`raftlog docs state-machines#time-and-randomness`).

    Defining a class whose types would not behave the same on all replicas raises `MachineRefused`.

    Rules for the state:

    - Attributes are subclasses of `dict`, `list`, `set` and so on, and hold live objects. A new value is copied into
      the state when its command ends. A `Table` may be larger than memory (`raftlog docs tables`).
    - The cost of a transaction follows the change, but undoing a removal from a dict rebuilds that dict.
    - A write that bypasses an object's class is not rolled back: `object.__setattr__(item, name, value)`,
      `list.append(items, item)`. `check_machine` reports such a write.
    - A command whose result exceeds 11 MiB fails, and is rolled back. A plain instance raises `ValueError`.
    - Constants are annotated with `ClassVar`, or with `Final` and a value.
    - A stored `datetime` keeps its `ZoneInfo`. An argument or a result keeps its UTC offset.
    - A method that a command calls is part of that command. To undo only that part, use `Context.savepoint`.
    - Each command finds the caches of `cached_property`, `cache` and `lru_cache` empty, on the class and on the
      values in its state; queries share them until the next command. A class with its own `capture` manages its
      caches.

    A command fails with `MachineFault` and changes nothing if it leaves one of these in the state, and so does a
    migration. The node's log names the place. A plain instance in a unit test raises `TypeError` instead.

    - A value that cannot be converted to its annotation, such as `None` under `int`, or an integer of over 64 bits.
      A tuple under `list[int]` is converted, and so is a dict for a dataclass or model.
    - One mutable object in two places. Store its key, or a `copy.deepcopy`: `dataclasses.replace` and `model_copy`
      share inner lists with the original.
    - An attribute that is not annotated, or that is no field of its object.
    - An object that its `__post_init__` or its attrs validators would change or reject in a restart.
    - A `defaultdict`, `Counter`, `deque` or `SortedDict`, except as an attribute for which `__init__` creates that
      container, or as the values of such a `defaultdict`.
    - A time zone that is neither a fixed offset nor a `ZoneInfo`.

    Nodes, `check_machine`, `simulate` and `check_upgrade` reject a class that:

    - sets an unannotated attribute, or has an annotated attribute that cannot be saved;
    - changes a mutable object of the class body, or a global that it also reads. For a memo, use `functools.cache`;
    - has an initial value that varies, or lets two attributes share a mutable object in `__init__`;
    - stores a `bytearray`, or a container class other than `dict`, `defaultdict`, `Counter`, `OrderedDict`,
      `SortedDict`, `list`, `deque`, `set`, and a `SortedList` of immutable items;
    - has objects that can change as the keys of a dict, or as the members of a set;
    - says `atomic=False`. The option `atomic=True` has no effect.

    Rules for inheritance:

    - A class may have several state machines as bases. If two bases have a method or an attribute of the same name,
      rename one, or declare it again in the class.
    - A command fails if one base replaces or cancels a pending timer that runs a command of an unrelated base. The
      class that combines them may change any timer. A plain instance has no pending timers, so test with `simulate`.
    - The rules above also hold for subclasses of `KeyValue`, `Queue`, `Locks`, `Lists` and `GrowSet`.
    - A class cannot have a table if a base has its own snapshot methods, as `KeyValue`, `Queue`, `Lists`, `GrowSet`,
      `Sql` and `Topics` do.
    - `Sql` and `Topics` keep their state in files, so they reject annotated attributes and other state machines as
      bases.
    - raftlog calls `check`, `apply`, `query` and a few other methods, and sets attributes such as `name`, `version` and
      `_state`. A helper method or a state attribute with such a name is rejected. To override a method of raftlog on
      purpose, give it the same parameters, or decorate it with `@typing.override`.

    Example:
        class Counter(Machine):
            value: int = 0

            @command
            def add(self, amount: int) -> int:
                self.value += amount
                return self.value
    """

    __slots__ = (SLOT,)

    http_front_end: ClassVar[str] = ""
    """The `module:name` of routes for the HTTP port (`raftlog.server.http.front_end`). Inherited."""
    tcp_front_end: ClassVar[str] = ""
    """The `module:Class` that serves a custom protocol on another port (`raftlog.server.front_end`). Inherited."""
    console_view: ClassVar[str] = ""
    """The `module:function` that fills the state machine's page in the console (`raftlog.ConsolePage`). Inherited."""
    part_roles: ClassVar[str] = ""
    """The `module:function` that says which parts of the state, such as keys or topics, a call touches.

    `raftlog docs security` has an example. Access control uses the function for roles that are limited to such parts
    (`raftlog.server.access.access_control`). Inherited.
    """
    consistency_check: ClassVar[str] = ""
    """The `module:function` that checks a restore of a state machine which exchanges data with others.

    The function gets the state machine's name and the `Past` of every state machine by name. It yields each pair in
    which the first has received data that the second has not sent yet
    (`raftlog.recovery.archive.reading.consistent_cut`).
    """
    after_undo: ClassVar[str] = ""
    """`module:function` for a state machine that keeps positions in others. `restore --without` calls it with the
    state machine's name, its instance, and the names of those that lost commands. It may change the instance."""

    _commands: ClassVar[_DispatchTable] = _DispatchTable(())
    _queries: ClassVar[_DispatchTable] = _DispatchTable(())
    _attributes: ClassVar[ClassState] = ClassState("Machine", {})
    """The serializer of the annotated attributes, from the nearest class that does not serialize its state itself."""
    _saving_bases: ClassVar[tuple[type, ...]] = ()
    """The base classes whose own `capture`, `write` and `restore` this class inherits."""
    _raftlog_atomic: ClassVar[bool] = False
    """Whether the class has a `Store`: for its tables, or for the logs of earlier releases with `atomic=True`."""
    _raftlog_plan: ClassVar[Plan | None] = None
    """What the write barrier tracks. None if the class answers for its whole state itself."""
    _raftlog_contested: ClassVar[Mapping[str, tuple[type, type]]] = {}
    """The names that a ready-made base and another base both define. Such a class loads only for old logs."""
    _wants_partial_changes: ClassVar[bool] = False
    """Whether the class says `atomic=False`. It must still load for old logs, but no node serves it."""
    _composed: ClassVar[bool]
    """Set on a class whose snapshot methods were generated from those of its base classes."""

    def __init_subclass__(
        cls,
        *,
        emits: Sequence[type[AnyEvent]] | None = None,
        predecessor: type[StateMachine] | None = None,
        drops: Sequence[str] = (),
        atomic: bool | None = None,
    ) -> None:
        super().__init_subclass__(emits=emits, predecessor=predecessor, drops=drops)
        cls.name = cls.__dict__.get("name", cls.__name__)
        cls._raftlog_contested = resolve_contested_names(cls)
        methods = machine_methods(cls)
        # Another hook, such as that of `SqlMachine`, may change the methods after their codecs are built.
        hooks = [base for base in cls.__mro__[1:] if "__init_subclass__" in vars(base)]
        is_deferred = _Deferred.is_enabled and cls.__module__.startswith(_READY_MADE) and hooks[0] is Machine
        for method in methods.values():
            method._owner = method._owner or cls
            method._classes.add(cls.name)
            if not is_deferred:
                _ = method.call  # validates the signature
        _check_method_names(cls, methods)
        inheritance.join_bases(cls, Machine)

        def has_native_calls() -> bool:
            calls = (method.call for method in methods.values())
            return all(fits_msgspec(call.shapes[0]) and fits_msgspec(call.result_type) for call in calls)

        cls._wants_partial_changes = atomic is False
        ignored: tuple[str, ...] = ()
        saves_itself = bool(inheritance.saving_classes(cls, Machine, SNAPSHOT_METHODS))
        indexes = _indexes(cls)
        if (atomic and not saves_itself) or cls._raftlog_atomic or indexes or _has_tables(cls):
            from raftlog.machine.atomic.store import STORE
            from raftlog.machine.atomic.wiring import make_atomic

            cls._raftlog_atomic = True
            cls._state = cls._attributes = make_atomic(
                cls,
                Machine,
                _state_hints(cls),
                _stored_keys(cls),
                methods.values(),
                _marked(cls, ByKey),
                _marked(cls, Copied),
                indexes,
            )
            ignored = (STORE, *cls._attributes.table_names)
        else:
            cls._state = choose_state(cls, Machine, _state_hints, _stored_keys, has_native_calls)
        cls._raftlog_plan = plan_for(cls, Machine, SNAPSHOT_METHODS, ignored)
        if (plan := cls._raftlog_plan) is not None:
            plan.keyed = [
                *plan.keyed,
                *filter(plan.hints.__contains__, _marked(cls, ByKey) if plan.hints else ()),
            ]
            _wrap_overrides(cls)
        if is_deferred:
            for name in ("_commands", "_queries", "checked_from"):
                setattr(cls, name, _Deferred(name))
        else:
            _build_tables(cls)

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        # To reject a class, `ABCMeta` would ask every subclass in the process, and again in each fork.
        return cls in other.__mro__ if cls is Machine else super().__subclasshook__(other)

    def apply(self, command: bytes, context: Context) -> Result:
        """Decode a command, run its method as a transaction, and encode the return value or the declared error."""
        if self._raftlog_plan is not None and (state := idle_state(self, context.level)) is not None:
            return state.apply(self, Machine._raftlog_apply, command, context)
        return self._raftlog_apply(command, context)

    def _raftlog_apply(self, command: bytes, context: Context) -> Result:
        """Do the work of `apply`, without beginning a transaction."""
        table = self._commands
        try:
            call = table.decode(command)
        except ValueError:
            if context.level < RELEASE_0_3 or (call := table.decode_with_defaults(command)) is None:
                return NO_MATCHING_METHOD
        row = table.rows[type(call)]
        try:
            if row.takes_context:
                value = row.run(self, context, *msgspec.structs.astuple(call))
            else:
                value = row.run(self, *msgspec.structs.astuple(call))
        except MachineError as error:
            return _declared_error(row, error, context.level, self._commands.max_level)
        if value is None:
            return _RETURNED_NONE
        body = row.encode_result(value, min(context.level, self._commands.max_level))
        # Without a rollback, a failure would keep the command's changes and drop its events.
        if len(body) > MAX_RESULT_BYTES and context.level >= LIMITS_RESULTS and rolls_back(type(self)):
            check_result_size(row.where, len(body))
        return Result(_OK, body)

    def apply_run(
        self, commands: Sequence[Command], context: Context, results: list[Result], end: int
    ) -> None:
        """Apply a batch of commands. This inlines `apply`, as a call per command would cost a fifth of the time."""
        if self._raftlog_plan is not None and (state := idle_state(self, context.level)) is not None:
            apply = type(self).apply
            apply = Machine._raftlog_apply if apply is Machine.apply else apply
            state.apply_run(self, apply, commands, context, results, end)
            return
        if type(self).apply is not Machine.apply:
            super().apply_run(commands, context, results, end)
            return
        decode, rows, fields, append = (
            self._commands.decode, self._commands.rows, msgspec.structs.astuple, results.append,
        )  # fmt: skip
        for ordinal in range(len(results), end):
            context.ordinal = ordinal
            try:
                call = decode(commands[ordinal].body)
            except ValueError:
                body = commands[ordinal].body
                if context.level < RELEASE_0_3 or (call := self._commands.decode_with_defaults(body)) is None:
                    append(NO_MATCHING_METHOD)
                    continue
            row = rows[type(call)]
            try:
                if row.takes_context:
                    value = row.run(self, context, *fields(call))
                else:
                    match fields(call):  # a call with a star takes twice as long, 170 ns instead of 80
                        case (first,):
                            value = row.run(self, first)
                        case first, second:
                            value = row.run(self, first, second)
                        case first, second, third:
                            value = row.run(self, first, second, third)
                        case arguments:
                            value = row.run(self, *arguments)
            except MachineError as error:
                append(_declared_error(row, error, context.level, self._commands.max_level))
                continue
            if value is None:
                append(_RETURNED_NONE)
                continue
            if (shortcut := row.result_shortcut) is not None:
                try:
                    append(Result(_OK, shortcut(value)))
                    continue
                except TypeError:
                    pass
            append(Result(_OK, row.encode_result(value, min(context.level, self._commands.max_level))))

    def query(self, query: bytes) -> Result:
        if self._raftlog_plan is not None and (state := idle_state(self)) is not None:
            return state.query(self, Machine._raftlog_query, query)
        return self._raftlog_query(query)

    def _raftlog_query(self, query: bytes) -> Result:
        """Do the work of `query`, without beginning a transaction."""
        table = self._queries
        try:
            call = table.decode(query)
        except ValueError:
            if (call := table.decode_with_defaults(query)) is None:
                return NO_MATCHING_METHOD
        row = table.rows[type(call)]
        if row.has_rules and _broken_rule(table, query) is not None:
            return NO_MATCHING_METHOD
        try:
            value = row.run(self, *msgspec.structs.astuple(call))
        except MachineError as error:
            return _declared_error(row, error, LEVEL, LEVEL)  # only this node answers
        return Result(_OK, row.encode_result(value))

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        """Return why a call matches no method, naming the method and the argument, or None if the call is valid."""
        table = self._queries if query else self._commands
        try:
            if table.skips_unknown and len(body) >= _MIN_DEEP_BYTES and is_nested_deeper(body, _MAX_DEPTH):
                raise RecursionError
            table.decode(body)
        except UnknownZone as error:
            return f"{INVALID_ARGUMENT}ZoneInfo: {error}"
        except RecursionError:
            return f"{self.name}: the arguments are nested too deep"
        except ValueError as error:
            if table.decode_with_defaults(body) is None:
                return _explain(self.name, "query" if query else "command", table, body, error)
        return _broken_rule(table, body) if table.needs_check else None

    def method_of(self, body: bytes) -> str:
        """Return `Class.method` for an encoded call, whether or not the class has that method."""
        wire_id = _wire_id(body)
        return f"{self.name}.{wire_id}" if wire_id is not None else self.name

    @classmethod
    def method_in(cls, body: bytes) -> Method[..., ..., Any] | None:
        """Return the command or query that `body` calls, or None if this class has no such method."""
        wire_id = _wire_id(body)
        return None if wire_id is None else _methods_by_wire_id(cls).get(wire_id)

    def capture(self) -> object:
        """Return an immutable view of the annotated attributes.

        This takes 20 ms per million items for dicts and lists of immutable items, such as `dict[str, int]`, and 120
        ms per million mutable items (see `saving.plain_data`). To shorten that pause, override this method together
        with `write` and `restore`. Equal states must produce equal bytes, so sort a dict unless results depend on its
        order.

        raftlog cannot roll back a state that you save yourself. A command must then raise before it changes that
        state, a query must not change it, and there are no savepoints. A failed command's events and timer changes
        are still discarded. Nor can raftlog know whether your `restore` keeps the order of dicts and the offsets of
        datetimes, so the results, errors and events of commands are sorted and in UTC. Those of queries are not.

        `raftlog serve` excludes long-lived objects from cyclic garbage collection. If your own state has reference
        cycles, break them before you discard its objects.

        Raises:
            MachineRefused: an attribute is set but not annotated, or annotated but not set.

        Example:
            def capture(self):
                return self.scores.copy()

            def write(self, view):
                rows = sorted(view.items())
                for start in range(0, len(rows), 4096):
                    yield msgspec.msgpack.encode(rows[start : start + 4096])

            def restore(self, chunks, version):
                for chunk in chunks:
                    self.scores.update(msgspec.msgpack.decode(chunk, type=list[tuple[str, int]]))
        """
        return self._attributes.view(self, has_more=self._attributes is not self._state)

    def _raftlog_savepoint(self, context: Context) -> AbstractContextManager[None]:
        state = tracked_state(self)
        assert state is not None, "only a transaction lends its instance to the context"
        return state.savepoint(self, context)

    def _succeed(self, old: StateMachine) -> None:
        """Copy the attributes that the predecessor annotates with the same type, then call `migrate` if it exists."""
        if self._state is not None and old._state is not None:
            self._state.copy_from(self, old._state, old)
            if not hasattr(self, "migrate"):
                return
        if self._state is None or not hasattr(self, "migrate"):
            super()._succeed(old)
        else:
            self._state.change(self, super()._succeed, old, old=old)

    def write(self, view: Any) -> Iterator[bytes]:
        return self._attributes.pieces(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        """Restore the annotated attributes. Attributes that the snapshot lacks keep their initial values."""
        has_tables, chunks = detect_tables(chunks)
        if has_tables and not self._raftlog_atomic:
            from raftlog.machine.atomic.table_stream import with_tables_as_dicts

            chunks = with_tables_as_dicts(chunks, self._attributes.keys.by_key(self._attributes.saved_types))
        self._attributes.restore(self, chunks)


def _wrap_overrides(cls: Any) -> None:
    """Let a transaction cover a class's own `apply`, `query` and hooks, and not only the methods of `Machine`."""

    def in_command(apply: Callable[..., Result]) -> Callable[..., Result]:
        def call(self: Machine, command: bytes, context: Context) -> Result:
            state = idle_state(self, context.level)
            return (
                apply(self, command, context) if state is None else state.apply(self, apply, command, context)
            )

        return call

    def in_query(query: Callable[..., Result]) -> Callable[..., Result]:
        def call(self: Machine, body: bytes) -> Result:
            state = idle_state(self)
            return query(self, body) if state is None else state.query(self, query, body)

        return call

    # An inherited hook stays unwrapped, because a wrapper would make this class its owner in `join_bases`.
    hooks = {name: as_transaction for name in inheritance.HOOKS if name in vars(cls)}
    for name, wrap in ({"apply": in_command, "query": in_query} | hooks).items():
        function = getattr(cls, name)
        is_wrapped = getattr(function, "_begins_transaction", None) is function
        if inspect.isfunction(function) and function is not getattr(Machine, name, None) and not is_wrapped:
            wrapper: Any = wraps(function)(wrap(function))
            wrapper._as_written, wrapper._begins_transaction = inheritance.as_written(function), wrapper
            setattr(cls, name, wrapper)


def _build_tables(cls: type[Machine]) -> None:
    calls = [method.call for method in machine_methods(cls).values()]
    if cls._state is not None and cls._state.with_sets:
        calls = [_ordering_sets(call, cls._state.with_sets) for call in calls]
    cls._commands = _DispatchTable([call for call in calls if not call.is_query], max_result_level(cls))
    cls._queries = _DispatchTable([call for call in calls if call.is_query])
    cls.checked_from = _checked_from(cls)


def machine_methods(machine: type[Machine]) -> Mapping[str, Method[..., ..., Any]]:
    """Return a class's commands and queries by name, in order of declaration and including inherited ones."""
    methods: dict[str, Method[..., ..., Any]] = {}
    for cls in reversed(machine.__mro__):
        for name, attribute in vars(cls).items():
            if isinstance(attribute, Method):
                methods[name] = attribute
            else:
                methods.pop(name, None)
    return methods


def public_methods(machine: type[Machine]) -> Mapping[str, Method[..., ..., Any]]:
    """Return the methods that clients may call: `machine_methods` without the internal commands."""

    def is_internal(name: str) -> bool:
        declared = (vars(cls).get(name) for cls in machine.__mro__)
        options = (each.internal for each in declared if isinstance(each, CommandMethod))
        return next((option for option in options if option is not None), name.startswith("_"))

    return {
        name: method
        for name, method in machine_methods(machine).items()
        if not (isinstance(method, CommandMethod) and is_internal(method.name))
    }


@cache
def _methods_by_wire_id(machine: type[Machine]) -> Mapping[str, Method[..., ..., Any]]:
    return {wire_id: method for method in machine_methods(machine).values() for wire_id in method.call.ids}


def has_front_end(machine: type[StateMachine]) -> bool:
    """Return whether a state machine class declares a `tcp_front_end`."""
    return issubclass(machine, Machine) and bool(machine.tcp_front_end)


def method_name_in(body: bytes) -> str:
    """Return the method name in an encoded call, or an empty string if `body` is not a typed call."""
    return _wire_id(body) or ""


def _checked_from(cls: type[Machine]) -> int:
    """Return the body size from which a class's commands must be checked before they enter the log.

    Malformed arguments are harmless, as every replica rejects them. Only unknown fields, which decoding skips, can
    nest deep enough to overflow the stack.
    """
    apply = inheritance.as_written(cls.apply)
    if cls.check is not Machine.check or apply is not Machine.apply or cls._commands.needs_check:
        return 0
    return _MIN_DEEP_BYTES if cls._commands.skips_unknown else sys.maxsize


def _broken_rule(table: _DispatchTable, body: bytes) -> str | None:
    """Return which limit or validator of pydantic a well-formed call breaks, or None."""
    call = table.decode_with_defaults(body) or table.decode(body)
    try:
        table.rows[type(call)].rules.check(call)
    except InvalidValue as error:
        return f"{INVALID_ARGUMENT}{error}"
    return None


def _ordering_sets(call: Call, attributes: Sequence[str]) -> Call:
    """Return a copy of a call whose method finds ordered sets in these attributes, whatever was assigned earlier."""

    def run(machine: Machine, *arguments: Any) -> Any:
        order_attributes(machine, attributes)
        return call.run(machine, *arguments)

    ordering = copy.copy(call)
    ordering.run = run
    return ordering


def _declared_error(row: Call, error: MachineError, level: int, max_level: int) -> Result:
    if not is_declared(error, row.errors, level):
        raise error
    if level < KEEPS_VALUES:
        collide_as_at_level_11(error)
    if level < RELEASE_0_4:
        return Result(Kind.ERROR, encode_early_error(error, level, is_subclass=type(error) not in row.errors))
    return Result(Kind.ERROR, encode_error(error, min(level, max_level)))


def _split_or_empty(body: bytes) -> list[object]:
    """Split a call into its name and untyped arguments. Return an empty list if the call is malformed."""
    try:
        return split_call(body)
    except ValueError, RecursionError:
        return []


class _CallName(msgspec.Struct, array_like=True):
    """The start of an encoded call. Decoding skips the arguments, which may be large."""

    wire_id: str


_decode_call_name = msgspec.msgpack.Decoder(_CallName).decode


def _wire_id(body: bytes) -> str | None:
    try:
        return _decode_call_name(body).wire_id
    except ValueError, RecursionError:
        return None


def _explain(machine: str, call_kind: str, table: _DispatchTable, body: bytes, error: ValueError) -> str:
    wire_id = _wire_id(body)
    call = table.calls.get(wire_id) if wire_id is not None else None
    if call is None:
        known = ", ".join(table.calls) or "none"
        return f"{machine} has no {call_kind} {wire_id!r}; it has: {known}"
    return call.explain_mismatch(_split_or_empty(body), error)


def _check_method_names(cls: type[Machine], methods: Mapping[str, Method[..., ..., Any]]) -> None:
    taken: dict[str, str] = {}
    for name, method in methods.items():
        if conflicts := inheritance.conflicting_owners(cls, name, Method):
            owners = " and ".join(owner.__name__ for owner in conflicts)
            raise MachineRefused(
                f"{owners} have a method '{name}' each, and calls do not say whose: "
                f"define one in {cls.__name__}, which may call either"
            )
        if any(name in vars(base) for base in Machine.__mro__) or name in StateMachine.__annotations__:
            raise MachineRefused(
                f"{cls.__name__}.{method.name} is part of every state machine: give the method another name"
            )
        if method.name != name:
            raise MachineRefused(
                f"{cls.__name__}.{name} is bound under another name than its own, '{method.name}'"
            )
        for wire_id in (method.name, *method.aliases):
            if wire_id in taken:
                raise MachineRefused(
                    f"'{wire_id}' names both {cls.__name__}.{taken[wire_id]} and {cls.__name__}.{name}: "
                    "a name or alias means one method"
                )
            taken[wire_id] = name


def state_annotations(cls: type[Machine]) -> dict[str, Any]:
    """Return the annotation of each state attribute, with its marks. Raises MachineRefused for a bad annotation."""
    names = {
        name: member for name, member in vars(cls).items() if not issubclass(type(member), StoredAttribute)
    }
    try:
        hints = hints_of(cls, names, include_extras=True)
    except (NameError, TypeError) as error:
        raise MachineRefused(
            f"{cls.__name__} has an annotation that cannot be resolved: {error}. "
            "Define or import its types above the state machine"
        ) from None
    return {
        name: without_table_alias(
            get_args(hint)[0] if get_origin(hint) is Final else hint
        )  # set in `__init__`
        for name, hint in hints.items()
        if not _is_constant(cls, name, hint)
    }


def _marked(cls: type[Machine], mark: type) -> list[str]:
    try:
        return [name for name, hint in state_annotations(cls).items() if mark in marks_of(hint)]
    except MachineRefused:  # a class that saves itself may have any annotations
        return []


def _indexes(cls: type[Machine]) -> dict[str, Any]:
    """Return each `Index` of a class by name, including inherited ones. Raises MachineRefused for a name in use."""
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    indexes = {name: member for name, member in members.items() if hasattr(type(member), "_is_raftlog_index")}
    for name in indexes:
        if any(name in vars(base) for base in Machine.__mro__) or name in StateMachine.__annotations__:
            raise MachineRefused(
                f"{cls.__name__}.{name} is part of every state machine: give the index another name"
            )
        owners = [base for base in cls.__mro__ if name in vars(base)]
        if len(rivals := inheritance.most_derived(owners)) > 1:
            raise MachineRefused(
                f"{rivals[0].__name__} and {rivals[1].__name__} both have '{name}', and one would lose it: rename "
                "the index"
            )
    return indexes


def _has_tables(cls: type[Machine]) -> bool:
    # A class that saves itself may have annotations that must not be evaluated.
    if cls.write is not Machine.write and "raftlog.machine.atomic.table" not in sys.modules:
        return False
    try:
        return any(is_table(without_marks(hint)) for hint in state_annotations(cls).values())
    except Exception:  # noqa: BLE001 - `choose_state` reports the annotation, if it matters
        return False


def _state_hints(cls: type[Machine]) -> dict[str, Any]:
    """Return the type of each state attribute. Raises MachineRefused for a bad annotation or a mutable default."""
    state = {name: without_marks(hint) for name, hint in state_annotations(cls).items()}
    for name in state:
        if getattr(type(getattr(cls, name, None)), "__hash__", None) is None:
            raise MachineRefused(
                f"attribute '{name}' of {cls.__name__} has a mutable default, which all instances share: "
                "set it in __init__"
            )
    return state


def _stored_keys(cls: type[Machine]) -> StoredKeys:
    try:
        return StoredKeys(renames_in(state_annotations(cls)) if RenamedFrom.is_used else None)
    except InvalidRename as error:
        raise MachineRefused(f"{cls.__name__} has a wrong rename: the attribute {error}") from None


def _is_constant(cls: type[Machine], name: str, hint: Any) -> bool:
    """Return whether an annotation declares a class variable, which includes `Final` with a value (PEP 591)."""
    kind = get_origin(hint) or hint
    return kind is ClassVar or (kind is Final and hasattr(cls, name))


_CONTAINERS = bytes([*range(0x80, 0xA0), *range(0xDC, 0xE0)])
_FIXED = (
    {0xCA: 4, 0xCB: 8} | {0xCC + n: 1 << n % 4 for n in range(8)} | {0xD4 + n: 1 + (1 << n) for n in range(5)}
)
"""The number of bytes after the MessagePack type byte of a float, an integer or a fixed-size extension."""
_LENGTHS = {first + n: 1 << n for first in (0xC4, 0xC7, 0xD9) for n in range(3)} | {
    0xDC: 2,
    0xDD: 4,
    0xDE: 2,
    0xDF: 4,
}
"""The size of the length field after the MessagePack type byte of a binary, extension, string, array or map."""


_decode_items = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def is_nested_deeper(data: bytes, max_depth: int, *, splits: int = 4) -> bool:
    """Return whether MessagePack data nests non-empty arrays and maps more than `max_depth` deep.

    msgspec splits up to `splits` levels of arrays, since each level costs a pass over the data. Only the large items
    are then scanned, without recursion and without decoding. For malformed data the result is arbitrary.
    """
    if splits and max_depth:
        with suppress(ValueError, RecursionError):  # the data is no array, or too deep for msgspec
            large = (bytes(item) for item in _decode_items(data) if len(item) >= max_depth)
            return any(is_nested_deeper(item, max_depth - 1, splits=splits - 1) for item in large)
    # Fast path: the depth cannot exceed the number of bytes that look like the start of a container.
    if len(data) - len(data.translate(None, _CONTAINERS)) <= max_depth:
        return False
    # `left` counts the items that remain in the current container, and `outer` stacks those of the enclosing ones.
    at, end, left, outer = 0, len(data), 1, list[int]()
    while at < end:
        first, items = data[at], 0
        at += 1
        left -= 1
        if 0x80 <= first < 0xA0:
            items = (first & 0x0F) * (2 if first < 0x90 else 1)
        elif 0xA0 <= first < 0xC0:
            at += first & 0x1F
        elif first in _FIXED:
            at += _FIXED[first]
        elif size := _LENGTHS.get(first):
            length = int.from_bytes(data[at : at + size])
            at += size
            if first >= 0xDC:
                items = length * (2 if first >= 0xDE else 1)
            else:
                at += length + (0xC7 <= first <= 0xC9)  # an extension also has its type
        if items:
            outer.append(left)
            left = items
            if len(outer) > max_depth:
                return True
        while not left and outer:
            left = outer.pop()
    return False
