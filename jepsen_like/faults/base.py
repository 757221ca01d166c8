"""`Fault`, the base class of all faults, and the values that every kind of fault uses."""

from collections.abc import Iterator
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from raftlog.core.ids import Micros
from raftlog.util.units import Duration, to_seconds

LEADER = "leader"
"""The name that stands for the node that leads when the fault begins."""
FOREVER: Micros = 10**15
"""The duration of a fault that lasts until a test ends it: longer than any test may run."""
ALL_TIERS: Final = ("core", "node", "real")
NODE_FIELDS = ("node", "nodes", "sides", "origin", "origins", "target", "targets")
"""The names of the fields in which a fault declares its targets."""
_DURATION_FIELDS = frozenset(
    [
        "alone",
        "at",
        "by",
        "delay",
        "down",
        "gap",
        "helper_latency",
        "jitter",
        "keep_parents",
        "latency",
        "span",
    ]
)

# A struct has one type for a field and its argument. With `Any`, type checkers accept a `timedelta` as the argument.
if TYPE_CHECKING:
    Span: TypeAlias = Micros | Any
else:
    Span = Micros
"""A field that takes a `timedelta`, a text with a unit or microseconds, and holds microseconds."""


class Skipped(Exception):
    """A fault cannot be injected in the current state of the cluster. The message says why."""


class Fault(msgspec.Struct, frozen=True, kw_only=True, tag=True, tag_field="fault"):
    """The base class of faults and operator actions. `at` is the virtual time at which the fault begins."""

    at: Span

    def __post_init__(self) -> None:
        for field in _DURATION_FIELDS.intersection(self.__struct_fields__):
            if isinstance(value := getattr(self, field), timedelta | str):
                msgspec.structs.force_setattr(self, field, round(signed_seconds(value) * 1e6))

    # A subclass replaces these properties by constants, as in `layer = "disk"`.

    @property
    def tiers(self) -> tuple[str, ...]:
        """Where a plan can inject the fault: into a bare `core`, a simulated `node` or a `real` process."""
        return ("node",)

    @property
    def layer(self) -> str:
        """What the fault affects, which selects its colour in plots: `process`, `network`, `clock` or `disk`."""
        return "process"

    @property
    def text(self) -> str:
        """The template of the description. `{node}` stands for a field, and `{delay:span}` for a duration."""
        raise NotImplementedError

    def named_nodes(self) -> tuple[str, ...]:
        """Return the names of the fault's targets, which may include `LEADER`."""
        return tuple(_flattened(tuple(getattr(self, field, ()) for field in NODE_FIELDS)))


def _flattened(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, tuple):
        for item in value:
            yield from _flattened(item)
    else:
        raise TypeError(f"{value!r} is not the name of a node, such as 'n1' or 'leader'")


def name(fault: Fault) -> str:
    """Return the kind of a fault as coverage gates and ledgers spell it, such as `crash` or `disk-full`."""
    kind = str(fault.__struct_config__.tag)
    return "".join(f"-{letter.lower()}" if letter.isupper() else letter for letter in kind)[1:]


def signed_seconds(duration: Duration) -> float:
    """Return the seconds of a duration, like `to_seconds`. A text may begin with a sign, as in `-1h`."""
    if isinstance(duration, str) and (text := duration.strip()).startswith(("+", "-")):
        return to_seconds(text[1:]) * (-1 if text[0] == "-" else 1)
    return to_seconds(duration)
