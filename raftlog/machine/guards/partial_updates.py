"""Checks the updates by which commands change the objects of a state without regard to their types.

`model_copy`, `model_construct`, `dataclasses.replace`, `setattr` and their like take any value for any field. A dict
in place of a nested model would leave a state that no snapshot can hold, or that has other types after a restart.
Searching the state after each command would take too long, so `PartialUpdates` wraps these operations instead. A
wrapper converts each new value to the type of its field. If that fails, the commit judges the value. In old logs, the
wrapper reports the field to `MistypedFields` instead, or raises TypeError in the command's own line at levels before
`RELEASE_0_6`. Outside `PartialUpdates.run`, the wrappers change nothing.
"""

import dis
import re
import sys
import threading
from collections.abc import Callable, Iterable
from functools import cache, wraps
from operator import attrgetter
from types import FrameType, ModuleType
from typing import Any, Final, TypeVar

import msgspec

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.code.fingerprint import always_imported
from raftlog.machine.guards.state_classes import MISSING, ClassFields, state_classes
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.tracking import objects
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.models import is_model
from raftlog.machine.values.nodes import OBJECT_TYPES, has_node
from raftlog.machine.values.object_fields import set_field
lazy from raftlog.past.mistyped_fields import MistypedFields

R = TypeVar("R")

_REPLACE_FUNCTIONS: Final = (
    ("dataclasses", "replace"), ("msgspec.structs", "replace"), ("copy", "replace"), ("attr", "evolve"),
    ("attrs", "evolve"),
)  # fmt: skip
_OPERATIONS: Final = re.compile(r"\b(model_copy|model_construct|_?replace|evolve|setattr)\b")
_STORE_ATTR: Final = dis.opmap["STORE_ATTR"]


class _Running(threading.local):
    updates: PartialUpdates | None = None
    mistyped: MistypedFields | None = None
    level: Callable[[], int] = staticmethod(lambda: LEVEL)
    """Returns the feature level, which may rise in the same entry as a migration runs."""

    @property
    def has_commit(self) -> bool:
        """Whether a commit judges the values that cannot be converted at once."""
        return self.level() >= COMMANDS_ARE_ATOMIC


running_updates = _Running()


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
        self.modules = {module.__name__: text for module, text in modules.items()}
        """The source of each module of the class."""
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
        return not is_statement and caller.f_globals.get("__name__") in self.modules

    def run(
        self, work: Callable[[], R], mistyped: MistypedFields | None, level: Callable[[], int] = lambda: LEVEL
    ) -> R:
        """Run commands on this thread, and convert their updates. Only old feature levels need `mistyped`."""
        previous = running_updates.updates, running_updates.mistyped, running_updates.level
        running_updates.updates, running_updates.mistyped, running_updates.level = self, mistyped, level
        try:
            return work()
        finally:
            running_updates.updates, running_updates.mistyped, running_updates.level = previous


@cache
def partial_updates_of(machine: type) -> PartialUpdates | None:
    """Return the checks for a class, or None if it needs none."""
    return PartialUpdates(machine) or None


def run_with_final_check[R](machine: StateMachine, call: Callable[..., R], *args: object) -> R:
    """Run a command and check what it leaves at once, for a wrapper that observes the command within an `Applier`."""
    if (mistyped := running_updates.mistyped) is None or mistyped.running is None:
        return call(*args)
    return mistyped.run(machine, call, *args)


def _checked_copy[R](value: R, names: Iterable[str], original: object = None) -> R:
    """Convert the changed fields of a new object, which is a copy unless `original` is None."""
    updates = running_updates.updates
    if updates is None or (fields := updates.copied.get(type(value))) is None:
        return value
    mistyped = running_updates.mistyped
    if mistyped is not None and mistyped.objects:
        mistyped.add_copy(original, value)
    for name in names:
        try:
            if (converted := fields.convert(value, name)) is not value:
                value = converted if mistyped is None else mistyped.add_copy(value, converted)
        except TypeError:
            if running_updates.has_commit:
                continue
            if mistyped is None or not mistyped.postpone(
                fields, value, name, original, *mistyped.undo_of_copy(fields, value, name, original)
            ):
                raise
    return value


def method_caller(cls: Any, name: str) -> Callable[..., Any]:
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
    copy, construct = method_caller(cls, "model_copy"), method_caller(cls, "model_construct")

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
        cls._replace = _checking(method_caller(cls, "_replace"))


@cache
def _wrap_setattr(cls: Any) -> None:
    assign, checks_statements = method_caller(cls, "__setattr__"), is_model(cls)

    def checked(self: Any, name: str, value: Any) -> None:
        updates = running_updates.updates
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
            mistyped = running_updates.mistyped
            if running_updates.has_commit:
                if isinstance(error, TypeError):
                    return
            elif mistyped is None or mistyped.running is None:
                if not isinstance(error, TypeError):
                    raise  # earlier levels keep a value that a hook has rejected
            elif isinstance(error, TypeError) and mistyped.postpone(
                fields, self, name, self, {name: previous}, () if was_set else (name,)
            ):
                return
            if previous is MISSING:
                object.__delattr__(self, name)
            else:
                set_field(self, name, previous)
            if not was_set:
                self.model_fields_set.discard(name)
            raise

    cls.__setattr__ = checked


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
        value, updates = replace(*args, **changes), running_updates.updates
        is_covered = updates is not None and updates.covers_call(sys._getframe(1))
        return _checked_copy(value, changes, *args[:1]) if is_covered else value

    return checked
