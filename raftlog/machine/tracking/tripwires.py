"""Tripwires: report the first write to a plain container or object, which stays the same object.

Until that write, a container has a subclass as its class. An object needs the hooks of `objects.log_writes`.
"""

from collections.abc import Callable
from functools import partialmethod
from typing import Any, Final

_armed: Final[dict[int, Callable[[Any], None]]] = {}
"""The function to call for each value, by id. Whoever arms a value must keep it alive until it is disarmed."""

_WRITES: Final[dict[type, str]] = {
    list: "append extend insert pop remove clear sort reverse __setitem__ __delitem__ __iadd__ __imul__",
    dict: "pop popitem setdefault clear update __setitem__ __delitem__ __ior__",
    set: "add discard remove pop clear update difference_update intersection_update symmetric_difference_update "
    "__ior__ __iand__ __isub__ __ixor__",
}


def arm(value: Any, on_write: Callable[[Any], None]) -> None:
    """Call `on_write(value)` before the first write. Methods that were bound earlier would not trip the wire."""
    from raftlog.util.redirect import set_class

    _armed[id(value)] = on_write
    if (wired := WIRED.get(type(value))) is not None:
        set_class(value, wired)


def disarm(value: Any) -> Callable[[Any], None] | None:
    """Make a value plain again, and return its `on_write` if it was armed."""
    plain: Any = type(value).__base__
    if WIRED.get(plain) is type(value):
        from raftlog.util.redirect import set_class

        set_class(value, plain)
    return _armed.pop(id(value), None)


def trip(value: Any) -> None:
    """Report that a value is about to change, if the value is armed."""
    if id(value) in _armed and (on_write := disarm(value)) is not None:
        on_write(value)


def _trip_and_call(container: Any, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    trip(container)
    return method(container, *args, **kwargs)


def _wired(plain: type) -> type:
    # Copies and text would show the subclass, so they trip the wire too.
    names = (*_WRITES[plain].split(), "__init__", "__reduce_ex__", "__repr__")
    methods = {name: partialmethod(_trip_and_call, getattr(plain, name)) for name in names}

    def create(cls: type, /, *args: Any, **kwargs: Any) -> Any:
        return plain(*args, **kwargs)

    return type(plain.__name__, (plain,), {"__slots__": (), "__new__": create, **methods})


WIRED: Final[dict[Any, type]] = {plain: _wired(plain) for plain in _WRITES}
"""The class of an armed container, by its plain class."""
