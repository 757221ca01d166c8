"""`KeyAccess`, which records the entries of `ByKey` attributes that a call uses.

The containers are replaced by subclasses, which user code could notice. So only disposable states are watched.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache, partial
from types import FrameType
from typing import Any, Final

from raftlog.machine import tracking
from raftlog.machine.shard_key import key_of_range
from raftlog.machine.state_kinds import access_to, prepare_calls
from raftlog.machine.values.type_tree import is_table

_ONE_KEY: Final = frozenset((
    "__getitem__", "__setitem__", "__delitem__", "__contains__",
    "get", "setdefault", "pop", "add", "remove", "discard", "move_to_end",
))  # fmt: skip
_GIVEN_KEYS: Final = frozenset((
    "__ior__", "__isub__", "__iadd__", "__and__", "__rand__",
    "update", "subtract", "difference_update", "intersection", "isdisjoint", "issuperset",
))  # fmt: skip
_REBUILDING: Final = frozenset(("__or__", "__sub__"))
"""The operators by which a frozenset is changed."""
_ALL_KEYS: Final = frozenset(
    ("__iter__", "__reversed__", "__len__", "__eq__", "__iand__", "__ror__", *_REBUILDING)
)


class KeyAccess:
    """The keys that one call has read or written, by attribute."""

    def __init__(self, containers: Mapping[str, object]) -> None:
        self.containers = list(containers.items())
        self.keys: list[tuple[str, Any]] = []
        self.scanned: dict[str, None] = {}
        """The attributes that the call has used as a whole, as by a loop or `len`."""

    def record(
        self, container: object, operation: str, arguments: Sequence[Any], options: Mapping[str, Any]
    ) -> None:
        """Record an operation, unless the container is a copy that the call has made."""
        for name in (name for name, each in self.containers if each is container):
            takes_keys = operation in _GIVEN_KEYS or (
                operation in _REBUILDING and isinstance(container, frozenset)
            )
            if arguments and operation in _ONE_KEY:
                self.keys.append((name, arguments[0]))
            elif operation == "range" and (key := key_of_range(*arguments, **options)) is not None:
                self.keys.append((name, key))
            elif (
                takes_keys and len(arguments) == 1 and isinstance(arguments[0], Mapping | Set | list | tuple)
            ):
                self.keys += (
                    (name, item[0] if item and type(item) is tuple else item) for item in arguments[0]
                )
            else:
                self.scanned[name] = None


_current = ContextVar[KeyAccess | None]("key access", default=None)


@contextmanager
def watching_keys(machine: Any, names: Sequence[str]) -> Iterator[KeyAccess]:
    """Record how a block uses these attributes of a disposable state machine."""
    prepare_calls(machine)  # which would otherwise replace the watched containers
    state = access_to(machine)
    live = state.live_values(names)
    for name in live:
        container = getattr(machine, name, None)
        is_container = isinstance(container, dict | Set) or is_table(type(container))
        if is_container and "_is_watched" not in vars(type(container)):
            setattr(machine, name, _watched(container))
    token = _current.set(access := KeyAccess({name: getattr(machine, name, None) for name in live}))
    try:
        with state.intercept_codecs(partial(_decode_watched, names), partial(_unrecorded, _encode_unwatched)):
            yield access
    finally:
        _current.reset(token)


def _decode_watched(names: Sequence[str], decode: Callable[..., Any], name: str, data: bytes) -> Any:
    """Watch a container that is decoded for a call, until it is encoded again."""
    value = decode(name, data)
    if name in names and isinstance(value, dict | Set) and (access := _current.get()) is not None:
        access.containers.append((name, value := _watched(value)))
    return value


def _encode_unwatched(encode: Callable[..., bytes], name: str, value: Any, is_strict: bool = False) -> bytes:
    is_watched = "_is_watched" in vars(type(value))
    return encode(name, _as_instance_of(type(value).__bases__[0], value) if is_watched else value, is_strict)


def _watched(container: Any) -> Any:
    return _as_instance_of(_watching_class(container.__class__), container)


def _as_instance_of(kind: Any, container: Any) -> Any:
    if not isinstance(container, frozenset):  # which may be a default that all instances share
        with suppress(TypeError):  # only classes that are written in Python allow this
            container.__class__ = kind
            return container
    return (
        kind(container.default_factory, container) if isinstance(container, defaultdict) else kind(container)
    )


@cache
def _watching_class(base: Any) -> Any:
    def operator(name: str) -> Callable[..., Any]:
        return lambda self, *arguments: _run(self, name, partial(getattr(base, name), self), *arguments)

    def attribute(self: object, name: str) -> Any:
        # A sorted container keeps some of its methods in the instance.
        member = base.__getattribute__(self, name)
        is_method = callable(member) and not name.startswith("_") and name not in ("default_factory", "key")
        return partial(_run, self, name, member) if is_method else member

    operators = (
        name for name in _ONE_KEY | _GIVEN_KEYS | _ALL_KEYS if name.startswith("_") and hasattr(base, name)
    )
    members = {"__slots__": (), "_is_watched": True, "__getattribute__": attribute, "__hash__": base.__hash__}
    if is_table(base):
        members["_note_search"] = lambda self, key: _run(self, "range", lambda prefix: None, prefix=key)
    return type(base)(base.__name__, (base,), members | {name: operator(name) for name in operators})


def _run(
    container: object, name: str, operation: Callable[..., Any], /, *arguments: Any, **options: Any
) -> Any:
    if (access := _current.get()) is not None and not _is_barrier(sys._getframe(1)):
        access.record(container, name, arguments, options)
    return _unrecorded(operation, *arguments, **options)  # an operation may be built from others


def _is_barrier(caller: FrameType) -> bool:
    """Return whether a commit or a rollback is using a container, and not the call's own code."""
    if caller.f_globals is globals() and caller.f_back is not None:  # an operator
        caller = caller.f_back
    return str(caller.f_globals.get("__name__")).startswith(tracking.__name__)


def _unrecorded(operation: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    token = _current.set(None)
    try:
        return operation(*arguments, **options)
    finally:
        _current.reset(token)
