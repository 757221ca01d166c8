"""Checks the updates by which commands change the objects of a state without regard to their types.

`model_copy`, `model_construct`, `dataclasses.replace`, `setattr` and their like take any value for any field. A dict
in place of a nested model would leave a state that no snapshot can hold, or that has other types after a restart.
Searching the state after each command would take too long, so `PartialUpdates` wraps these operations instead. A
wrapper converts each new value to the type of its field, or raises TypeError in the command's own line. Outside
`PartialUpdates.run`, the wrappers change nothing.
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

from raftlog.machine.applying.fingerprint import always_imported
from raftlog.machine.applying.state_classes import StateClass, state_classes
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import Mismatch
from raftlog.machine.values.field_values import FieldType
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
_MISSING: Final = object()


class _Running(threading.local):
    updates: "PartialUpdates | None" = None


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
        self._modules = frozenset(module.__name__ for module in modules)
        self.copied: dict[type, _Fields] = {}
        """The classes whose changed copies are checked."""
        self.assigned: dict[type, _Fields] = {}
        """The classes whose instances are checked when they change."""
        for each in classes:
            cls: Any = each.cls
            fields = _Fields(each)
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
        is_statement = caller.f_code.co_code[caller.f_lasti] == _STORE_ATTR
        return not is_statement and caller.f_globals.get("__name__") in self._modules

    def run(self, work: Callable[[], R]) -> R:
        """Run commands on this thread, and check their updates."""
        previous, _running.updates = _running.updates, self
        try:
            return work()
        finally:
            _running.updates = previous


@cache
def partial_updates_of(machine: type) -> PartialUpdates | None:
    """Return the checks for a class, or None if it needs none."""
    return PartialUpdates(machine) or None


class _Fields:
    """The fields of one class."""

    def __init__(self, declared: StateClass) -> None:
        cls: Any = declared.cls
        self._cls = cls
        takes_none = declared.is_in_model or issubclass(cls, Machine)  # snapshots do
        self.types = {
            field.name: FieldType(field, is_in_model=declared.is_in_model, takes_none=takes_none)
            for field in declared.fields
        }
        self._takes_any_name: bool
        if is_model(cls):
            self._takes_any_name = cls.model_config.get("extra") == "allow"
        elif issubclass(cls, Machine):
            self._takes_any_name = bool(cls._saving_bases)
        else:  # a restore runs the hook, which may set further attributes
            self._takes_any_name = hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_post_init__")

    def convert(self, value: Any, names: Iterable[str]) -> Any:
        """Convert these fields of an object in place, and return the object. A named tuple is copied instead.

        Raises:
            TypeError: a field is missing or undeclared, or its value cannot be converted.
        """
        for name in names:
            if name not in self.types:
                self._check_undeclared(value, name)
                continue
            item = vars(value).get(name, _MISSING) if is_model(self._cls) else getattr(value, name, _MISSING)
            if item is _MISSING:
                raise TypeError(f"{self._cls.__name__}.{name} has no value, and no default: pass one")
            try:
                converted = item if item is msgspec.UNSET else self.types[name].convert(item)
            except Mismatch as error:
                raise TypeError(
                    f"{self._cls.__name__}{error.path} cannot hold this value, so no snapshot could save it: "
                    f"{error.reason}. Pass a complete value of the annotated type"
                ) from None
            if converted is not item and isinstance(value, tuple):
                value = self._cls._make(
                    converted if key == name else old for key, old in zip(self.types, value, strict=True)
                )
            elif converted is not item:
                set_field(value, name, converted)
        return value

    def _check_undeclared(self, value: object, name: str) -> None:
        is_known = hasattr(self._cls, name) or name in getattr(self._cls, "__private_attributes__", ())
        if name in getattr(value, "__dict__", ()) and not is_known and not self._takes_any_name:
            raise TypeError(
                f"{self._cls.__name__} has no field {name!r}, so no snapshot could save it: annotate it, or use one "
                f"of {', '.join(self.types)}"
            )


def _checked_copy(value: R, names: Iterable[str]) -> R:
    """Convert the changed fields of a new object."""
    updates = _running.updates
    if updates is None or (fields := updates.copied.get(type(value))) is None:
        return value
    converted: R = fields.convert(value, names)
    return converted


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
        return _checked_copy(copy(self, *args, **kwargs), kwargs.get("update") or ())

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
        previous = getattr(self, name, _MISSING) if field is not None else _MISSING
        was_set = name in getattr(self, "model_fields_set", (name,))
        assign(self, name, value)
        try:
            fields.convert(self, () if value is previous else (name,))
        except TypeError:
            if previous is _MISSING:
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


def _checking(replace: Callable[..., R]) -> Callable[..., R]:
    @wraps(replace)
    def checked(*args: Any, **changes: Any) -> R:
        value, updates = replace(*args, **changes), _running.updates
        return _checked_copy(value, changes) if updates and updates.covers_call(sys._getframe(1)) else value

    return checked
