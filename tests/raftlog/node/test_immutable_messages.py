"""Messages between nodes, and what the Raft core asks for, are immutable, so that no receiver can change them."""

from enum import Enum
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

import msgspec
import pytest

from raftlog.core.persistent_state import Recovered
from raftlog.core.ready import Proposal, Ready
from raftlog.machine.result import Refusal, Result
from raftlog.transport.peer.port import Frame

IMMUTABLE = (int, bool, str, bytes, NoneType)


def why_mutable(kind: Any) -> str | None:
    """Why a value of this type could be changed, or None."""
    origin, parts = get_origin(kind), get_args(kind)
    if origin in (Union, UnionType):
        return next(filter(None, map(why_mutable, parts)), None)
    if origin is tuple:
        return next(filter(None, (why_mutable(part) for part in parts if part is not Ellipsis)), None)
    kind = getattr(kind, "__supertype__", kind)
    if kind in IMMUTABLE or (isinstance(kind, type) and issubclass(kind, Enum)):
        return None
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        if not kind.__struct_config__.frozen:
            return f"{kind.__name__} is not frozen"
        fields = kind.__struct_fields__
    elif (fields := getattr(kind, "_fields", ())) == ():  # a NamedTuple has some
        return f"{kind} is no value"
    hints = (hint for name, hint in get_type_hints(kind).items() if name in fields)
    found = (why_mutable(hint) for hint in hints if hint != kind | None)  # a type may contain itself
    return next((f"{kind.__name__}: {reason}" for reason in found if reason), None)


@pytest.mark.parametrize("kind", [Frame, Ready, Proposal, Recovered, Result, Refusal], ids=str)
def test_p9_messages_and_effects_are_immutable(kind: Any) -> None:
    assert why_mutable(kind) is None


def test_mutable_type_is_detected() -> None:
    class Loose(msgspec.Struct, frozen=True):
        inside: tuple[list[int], ...]

    assert why_mutable(Loose) == "Loose: list[int] is no value"
    assert why_mutable(bytearray) is not None
