"""Makes the classes of stored objects log their writes, through a `__setattr__` and a `__delattr__`.

A class gets these methods when a state first adopts one of its instances, so a client never has them. Fetching an
object's `__dict__` in a call counts as a write to all its fields. Only `object.__setattr__` bypasses the log.
"""

import sys
import weakref
from collections.abc import Callable
from functools import cache, partial, wraps
from typing import Any, Final

from raftlog.machine.tracking.tripwires import trip
from raftlog.machine.tracking.undo_log import ABSENT, running
from raftlog.machine.values.models import is_model
from raftlog.machine.values.object_fields import set_field

_READERS: Final = sys.stdlib_module_names | {"raftlog", "pydantic"}
"""The packages that only read the `__dict__` of a stored object, or whose writes are logged in another way."""

_plain_states: tuple[weakref.ref[Any], ...] = ()
"""The states of plain instances, whose objects a unit test may change between two calls."""


def watch_between_calls(state: Any) -> None:
    """Log the writes to a `TrackedState`'s objects even while none of its calls is running."""
    global _plain_states  # noqa: PLW0603
    if not weakref.getweakrefcount(state):
        _plain_states = (*(each for each in _plain_states if each() is not None), weakref.ref(state))


@cache
def log_writes(cls: type) -> None:
    """Let the instances of a class log their writes while they belong to a state."""
    from raftlog.util.redirect import redirect_members

    _intercept(cls, _before_stored_write)
    redirect_members(cls, _logging_members)
    if is_model(cls):
        _log_initialization(cls)


@cache
def log_all_writes(cls: type) -> None:
    """Let all instances of a class log their writes during a call. For the helper objects of a ready-made base."""
    _intercept(cls, _before_any_write)


@cache
def forbid_writes(cls: type) -> None:
    """Let no call give an attribute to an instance of a class, such as a subclass of a named tuple."""
    _intercept(cls, _before_forbidden_write)


def undo_attribute(target: object, name: str, old: Any) -> None:
    if old is not ABSENT:
        set_field(target, name, old)
    elif name in getattr(target, "__dict__", ()):
        del vars(target)[name]
    elif type(getattr(type(target), name, None)).__name__ == "member_descriptor" and hasattr(target, name):
        object.__delattr__(target, name)


def _intercept(cls: Any, before: Callable[[object, str, bool], None]) -> None:
    if getattr(cls.__setattr__, "before", None) is before:  # a base class has the methods already
        return
    own_set, own_delete, inherited_set = (
        vars(cls).get("__setattr__"),
        vars(cls).get("__delattr__"),
        cls.__setattr__,
    )

    def __setattr__(self: Any, name: str, value: Any) -> None:  # noqa: N807
        before(self, name, False)
        if own_set is not None or type(self) is cls:
            inherited_set(self, name, value)
        else:  # a subclass may have further bases
            super(cls, self).__setattr__(name, value)

    def __delattr__(self: Any, name: str) -> None:  # noqa: N807
        before(self, name, True)
        (super(cls, self).__delattr__ if own_delete is None else partial(own_delete, self))(name)

    __setattr__.before = before  # type: ignore[attr-defined]
    cls.__setattr__, cls.__delattr__ = __setattr__, __delattr__


def _log_initialization(cls: Any) -> None:
    """Log a reset of a model by `__init__`, in which pydantic writes past `__setattr__`."""
    own = vars(cls).get("__init__")

    @wraps(cls.__init__)
    def __init__(self: Any, /, *args: Any, **kwargs: Any) -> None:  # noqa: N807
        _before_stored_write(self, "__init__", False)
        (super(cls, self).__init__ if own is None else partial(own, self))(*args, **kwargs)

    cls.__init__ = __init__


def _before_stored_write(target: object, name: str, is_deletion: bool) -> None:
    if (state := running.state) is None:
        for reference in _plain_states:
            if (state := reference()) is not None and id(target) in state.nodes.objects:
                break
        else:
            return
    if id(target) in state.nodes.objects:
        state.nodes.tracker_of(target).log_write(state.log, target, name, is_deletion)
    else:
        trip(target)


def _logging_members(members_of: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def members(target: object) -> Any:
        found = members_of(target)
        if (state := running.state) is None or sys._getframe(1).f_globals.get("__name__", "").partition(".")[
            0
        ] in _READERS:
            return found
        if id(target) in state.nodes.objects:
            state.nodes.tracker_of(target).log_members(state.log, target, found)
        else:
            trip(target)
        return found

    return members


def _before_any_write(target: object, name: str, is_deletion: bool) -> None:
    if (state := running.state) is not None:
        state.log.writes.append((undo_attribute, target, name, getattr(target, name, ABSENT)))


def _before_forbidden_write(target: object, name: str, is_deletion: bool) -> None:
    if running.state is not None:
        raise TypeError(
            f"{type(target).__name__}.{name} is no field, so a restart would lose it: annotate it as a field"
        )
