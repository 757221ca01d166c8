"""`Fault`, the base class of all faults, and the values that every kind of fault uses."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Final, TypeAlias

import msgspec

from raftlog.core.ids import Micros
from raftlog.core.settings import MicrosField
from raftlog.testing.network import NetworkConditions
from raftlog.util.units import Duration, to_seconds, unit_needed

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

Span: TypeAlias = MicrosField


class Skipped(Exception):
    """A fault cannot be injected in the current state of the cluster. The message says why."""


class Fault(msgspec.Struct, frozen=True, kw_only=True, dict=True, tag=True, tag_field="fault"):
    """The base class of faults and operator actions. `at` is the virtual time at which the fault begins."""

    at: Span

    def __post_init__(self) -> None:
        for field in _DURATION_FIELDS.intersection(self.__struct_fields__):
            if isinstance(value := getattr(self, field), timedelta | str):
                msgspec.structs.force_setattr(self, field, round(signed_seconds(value) * 1e6))
                vars(self).setdefault("_with_unit", set()).add(field)

    def require_units(self) -> None:
        """Raise TypeError if a user has written a time as a bare number. Only stored and generated plans have those."""
        for field in msgspec.structs.fields(self):
            value = getattr(self, field.name)
            if isinstance(value, NetworkConditions):
                value.require_units()
            elif (
                field.name in _DURATION_FIELDS
                and field.name not in vars(self).get("_with_unit", ())
                and value not in (0, FOREVER, field.default)
            ):
                raise TypeError(unit_needed(f"{type(self).__name__}.{field.name}", value, "microseconds"))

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
