"""Checks the updates by which commands change the objects of a state without regard to their types.

`model_copy`, `model_construct`, `dataclasses.replace`, `setattr` and their like take any value for any field. A dict
in place of a nested model would leave a state that no snapshot can hold, or that has other types after a restart.
Searching the state after each command would take too long, so `PartialUpdates` wraps these operations instead. A
wrapper converts each new value to the type of its field. If that fails, the commit judges the value. In old logs, the
wrapper reports the field to `MistypedFields` instead, or raises TypeError in the command's own line at levels before
`JUDGES_FINAL_STATE`. Outside `PartialUpdates.run`, the wrappers change nothing.
"""

import dis
import os
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from datetime import date
from enum import Enum
from functools import cache, wraps
from operator import attrgetter
from types import FrameType, ModuleType
from typing import Any, Final, TypeVar
from uuid import UUID

import msgspec

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.applying.error_handlers import ErrorHandlers
from raftlog.machine.applying.mistyped_fields import MistypedFields, Update
from raftlog.machine.applying.state_classes import MISSING, ClassFields, state_classes
from raftlog.machine.code.fingerprint import always_imported
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.tracking import objects
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.models import is_model
from raftlog.machine.values.nodes import OBJECT_TYPES, has_node
from raftlog.machine.values.object_fields import set_field

R = TypeVar("R")

_REPLACE_FUNCTIONS: Final = (
    ("dataclasses", "replace"), ("msgspec.structs", "replace"), ("copy", "replace"), ("attr", "evolve"),
    ("attrs", "evolve"),
)  # fmt: skip
_OPERATIONS: Final = re.compile(r"\b(model_copy|model_construct|_?replace|evolve|setattr)\b")
_STORE_ATTR: Final = dis.opmap["STORE_ATTR"]
_LIBRARIES: Final = ("raftlog.", "pydantic.", "copy.")
"""The modules whose frames may lie between a wrapper and the user's line."""


class _Running(threading.local):
    updates: PartialUpdates | None = None
    mistyped = MistypedFields()
    level: Callable[[], int] = staticmethod(lambda: LEVEL)
    """Returns the feature level, which may rise in the same entry as a migration runs."""

    @property
    def has_commit(self) -> bool:
        """Whether a commit judges the values that cannot be converted at once."""
        return self.level() >= COMMANDS_ARE_ATOMIC


_running = _Running()


class PartialUpdates:
    """The checks for one state machine class.

    Invariant: which updates are checked depends on the class's code alone, and not on the wrappers that other state
    machines of the process have installed. Replicas would disagree otherwise.
    """

    def __init__(self, machine: type) -> None:
        """Install the wrappers that the class needs. A class that names no such operation is not slowed down."""
        classes = sorted(
            state_classes(machine), key=attrgetter("is_in_model")
        )  # the last use of a class counts
        modules = always_imported(machine) if classes else {}
        named = {name for text in modules.values() for name in _OPERATIONS.findall(text)}
        uses_replace = not named.isdisjoint(("replace", "_replace", "evolve"))
        self._modules = {module.__name__: text for module, text in modules.items()}
        self._handlers = ErrorHandlers(self._modules)
        self.copied: dict[type, ClassFields] = {}
        """The classes whose changed copies are checked."""
        self.assigned: dict[type, ClassFields] = {}
        """The classes whose instances are checked when they change."""
        for each in classes:
            cls: Any = each.cls
            fields = ClassFields(each)
            is_generic = bool(getattr(cls, "__parameters__", ()))
            if is_generic and any(other.cls is cls and other.fields != each.fields for other in classes):
                continue  # a generic class with several type arguments, which its instances do not tell apart
            if is_model(cls) and not named.isdisjoint(("model_copy", "model_construct", "replace")):
                self.copied[cls] = fields
                _wrap_model(cls)
            elif uses_replace and Machine not in cls.__mro__:
                self.copied[cls] = fields
                _wrap_named_tuple(cls)
            # pydantic's constructors take a dict for a nested object, so people expect that of assignments too.
            takes_dicts = is_model(cls) and any(has_node(field.type, OBJECT_TYPES) for field in each.fields)
            if takes_dicts or ("setattr" in named and not _is_frozen(cls)):
                self.assigned[cls] = fields
                _wrap_setattr(cls)
        if uses_replace and not all(map(is_model, self.copied)):
            _wrap_replace_functions(modules)

    def __bool__(self) -> bool:
        return bool(self.copied or self.assigned)

    def covers_call(self, caller: FrameType) -> bool:
        """Return whether a frame of the class's own modules is calling a function, such as `setattr`.

        A statement such as `self.id = id` in `__init__` is no call: it may store a value that the next line converts.
        Other modules may have imported a replace function before it was wrapped, on some replicas only.
        """
        while caller.f_globals.get("__name__") == objects.__name__ and caller.f_back is not None:
            caller = caller.f_back  # the write barrier
        is_statement = caller.f_code.co_code[caller.f_lasti] == _STORE_ATTR
        return not is_statement and caller.f_globals.get("__name__") in self._modules

    def run(
        self, work: Callable[[], R], mistyped: MistypedFields | None, level: Callable[[], int] = lambda: LEVEL
    ) -> R:
        """Run commands on this thread, and convert their updates. Only old feature levels need `mistyped`."""
        previous = _running.updates, _running.mistyped, _running.level
        _running.updates, _running.mistyped, _running.level = self, mistyped or _Running.mistyped, level
        try:
            return work()
        finally:
            _running.updates, _running.mistyped, _running.level = previous

    def postpone(
        self,
        fields: ClassFields,
        value: object,
        name: str,
        original: object,
        before: dict[str, Any],
        newly_set: Iterable[str],
    ) -> bool:
        """Leave a mistyped field of `value` to the end of the command. Return False if its line must raise instead.

        `before` has the attributes of `original` that the update has replaced.
        """
        if _running.has_commit:
            return True
        mistyped = _running.mistyped
        cls: type = type(value)
        if mistyped.running is None or (line := self._line_of_update()) is None:
            return False
        if before.setdefault(name, MISSING) is MISSING and name in fields.types:
            if name not in fields.defaults and not is_model(cls):
                return False  # nothing could take the value's place
            before[name] = fields.defaults.get(name)
        _wrap_copying(cls)
        mistyped.sample_state(self._likely_keys)
        update = Update(line, before, frozenset(newly_set))
        mistyped.add(value, fields, name, mistyped.without_mistyped(original, update))
        return True

    def _line_of_update(self) -> str | None:
        """Return the user's running line, or None if the command is prepared to catch a TypeError from that line."""
        line = ""
        for frame in _user_frames():
            if self._handlers.may_catch(frame):
                return None
            line = line or f"{os.path.basename(frame.f_code.co_filename)} line {frame.f_lineno}"
        return line

    def _likely_keys(self) -> list[object]:
        """Return the values of the command's variables that may be the keys of the entries that it changes."""
        return [
            value
            for frame in _user_frames()
            if frame.f_globals.get("__name__") in self._modules
            for value in frame.f_locals.values()
            if isinstance(value, str | int | bytes | UUID | Enum | date)
        ]


@cache
def partial_updates_of(machine: type) -> PartialUpdates | None:
    """Return the checks for a class, or None if it needs none."""
    return PartialUpdates(machine) or None


def run_with_final_check[R](machine: StateMachine, call: Callable[..., R], *args: object) -> R:
    """Run a command and check what it leaves at once, for a wrapper that observes the command within an `Applier`."""
    if _running.updates is None or _running.mistyped.running is None:
        return call(*args)
    return _running.mistyped.run(machine, call, *args)


def _user_frames() -> Iterator[FrameType]:
    """Yield the frames of the running command, innermost first."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code is not MistypedFields.run.__code__:
        if not f"{frame.f_globals.get('__name__')}.".startswith(_LIBRARIES):
            yield frame
        frame = frame.f_back


def _checked_copy[R](value: R, names: Iterable[str], original: object = None) -> R:
    """Convert the changed fields of a new object, which is a copy unless `original` is None."""
    updates = _running.updates
    if updates is None or (fields := updates.copied.get(type(value))) is None:
        return value
    mistyped = _running.mistyped
    if mistyped.objects:
        mistyped.add_copy(original, value)
    for name in names:
        try:
            if (converted := fields.convert(value, name)) is not value:
                value = mistyped.add_copy(value, converted)
        except TypeError:
            # Undoing restores all attributes, because a hook may have derived others from the mistyped value.
            restored = [name] if original is None else [*fields.types, *getattr(value, "__dict__", ())]
            before = {each: fields.read(original, each) for each in restored}
            newly_set = before.keys() & _fields_set(value) - _fields_set(original)
            if not updates.postpone(fields, value, name, original, before, newly_set):
                raise
    return value


def _fields_set(value: object) -> set[str]:
    return getattr(value, "__pydantic_fields_set__", set())


def _inherited(cls: Any, name: str) -> Callable[..., Any]:
    """Return a function that calls the method which a class has now, also for subclasses with further bases."""
    if (own := vars(cls).get(name)) is not None:
        function: Callable[..., Any] = getattr(own, "__func__", own)
        return function

    inherited = getattr(getattr(cls, name), "__func__", getattr(cls, name))

    @wraps(inherited)
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if type(self) is cls:
            return inherited(self, *args, **kwargs)
        return getattr(super(cls, self), name)(*args, **kwargs)

    return call


@cache
def _wrap_model(cls: Any) -> None:
    copy, construct = _inherited(cls, "model_copy"), _inherited(cls, "model_construct")

    @wraps(copy)
    def model_copy(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return _checked_copy(copy(self, *args, **kwargs), kwargs.get("update") or (), self)

    @wraps(construct)
    def model_construct(model: Any, /, *args: Any, **kwargs: Any) -> Any:
        # A command may set the missing fields later.
        return _checked_copy(value := construct(model, *args, **kwargs), list(vars(value)))

    cls.model_copy, cls.model_construct = model_copy, classmethod(model_construct)


@cache
def _wrap_named_tuple(cls: Any) -> None:
    if issubclass(cls, tuple):
        cls._replace = _checking(_inherited(cls, "_replace"))


@cache
def _wrap_setattr(cls: Any) -> None:
    assign, checks_statements = _inherited(cls, "__setattr__"), is_model(cls)

    def checked(self: Any, name: str, value: Any) -> None:
        updates = _running.updates
        if (
            updates is None
            or (fields := updates.assigned.get(type(self))) is None
            or ((field := fields.types.get(name)) is not None and type(value) in field.plain_classes)
            or not (checks_statements or updates.covers_call(sys._getframe(1)))
        ):
            assign(self, name, value)
            return
        # Check afterwards, because the class may convert the value itself.
        previous = getattr(self, name, MISSING) if field is not None else MISSING
        was_set = name in getattr(self, "model_fields_set", (name,))
        assign(self, name, value)
        try:
            if value is not previous:
                fields.convert(self, name)
        except Exception as error:
            if isinstance(error, TypeError):
                if updates.postpone(fields, self, name, self, {name: previous}, () if was_set else (name,)):
                    return
            elif (
                _running.mistyped.running is None and not _running.has_commit
            ):  # earlier levels keep a value that a hook has rejected
                raise
            if previous is MISSING:
                object.__delattr__(self, name)
            else:
                set_field(self, name, previous)
            if not was_set:
                self.model_fields_set.discard(name)
            raise

    cls.__setattr__ = checked


@cache
def _wrap_copying(cls: Any) -> None:
    """Report the plain and deep copies of an object, which carry its mistyped values along."""

    def reporting(copy: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(copy)
        def report(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            copied = copy(self, *args, **kwargs)
            return copied if _running.updates is None else _running.mistyped.add_copy(self, copied)

        return report

    for name in ("__copy__", "__deepcopy__"):
        if hasattr(cls, name):
            setattr(cls, name, reporting(_inherited(cls, name)))
    reduce = _inherited(cls, "__reduce_ex__")

    def reduce_for_copy(self: Any, protocol: int) -> Any:
        recipe = reduce(self, protocol)
        is_watched = _running.updates is not None and id(self) in _running.mistyped.objects
        if not is_watched or sys._getframe(1).f_globals.get("__name__") != "copy":  # pickle takes no lambda
            return recipe
        return lambda *args: _running.mistyped.add_copy(self, recipe[0](*args)), *recipe[1:]

    cls.__reduce_ex__ = reduce_for_copy


def _is_frozen(cls: Any) -> bool:
    return issubclass(cls, tuple) or (issubclass(cls, msgspec.Struct) and cls.__struct_config__.frozen)


_wrappers: dict[int, Callable[..., Any]] = {}
"""The wrapper of each replace function, by the function's id."""


def _wrap_replace_functions(modules: Iterable[ModuleType]) -> None:
    """Wrap the functions in their libraries, and in these modules, which may have imported them.

    The classes offer no hook for this: `msgspec.structs.replace` calls no method that is added to a struct later.
    """
    for library, name in _REPLACE_FUNCTIONS:
        function = getattr(sys.modules.get(library), name, None)
        if function is not None and function not in _wrappers.values():
            setattr(sys.modules[library], name, _wrappers.setdefault(id(function), _checking(function)))
    for module in modules:
        for name, value in list(vars(module).items()):
            if id(value) in _wrappers:
                setattr(module, name, _wrappers[id(value)])


def _checking[R](replace: Callable[..., R]) -> Callable[..., R]:
    @wraps(replace)
    def checked(*args: Any, **changes: Any) -> R:
        value, updates = replace(*args, **changes), _running.updates
        is_covered = updates is not None and updates.covers_call(sys._getframe(1))
        return _checked_copy(value, changes, *args[:1]) if is_covered else value

    return checked
