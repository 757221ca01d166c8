"""Snapshot methods for test classes that save their own state, so that raftlog does not undo their changes.

Example:
    class Till(Machine):
        cents: int = 0
        capture, write, restore = OWN_SNAPSHOTS
"""

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, get_type_hints

import msgspec

from raftlog import Machine


def _capture(self: Machine) -> object:
    return msgspec.msgpack.encode([getattr(self, name) for name in _attribute_types(type(self))])


def _write(self: Machine, view: Any) -> Iterator[bytes]:
    yield view


def _restore(self: Machine, chunks: Iterable[bytes], version: int) -> None:
    values = msgspec.msgpack.decode(b"".join(chunks), type=list[msgspec.Raw])
    for (name, kind), value in zip(_attribute_types(type(self)).items(), values, strict=True):
        setattr(self, name, msgspec.msgpack.decode(value, type=kind))


@cache
def _attribute_types(machine: type) -> dict[str, Any]:
    inherited = get_type_hints(Machine)
    return {name: kind for name, kind in get_type_hints(machine).items() if name not in inherited}


OWN_SNAPSHOTS = _capture, _write, _restore
