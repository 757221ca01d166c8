"""`Fault`, the base class of all faults, and the values that every kind of fault uses."""

import msgspec

from raftlog.core.ids import Micros

LEADER = "leader"
"""The name that stands for the node that leads when the fault begins."""
FOREVER: Micros = 10**15
"""The duration of a fault that lasts until a test ends it: longer than any test may run."""


class Skipped(Exception):
    """A fault cannot be injected in the current state of the cluster. The message says why."""


class Fault(msgspec.Struct, frozen=True, kw_only=True, tag=True, tag_field="fault"):
    """The base class of faults and operator actions. `at` is the virtual time at which the fault begins."""

    at: Micros


def name(fault: Fault) -> str:
    """Return the kind of a fault as coverage gates and ledgers spell it, such as `crash` or `disk-full`."""
    kind = str(fault.__struct_config__.tag)
    return "".join(f"-{letter.lower()}" if letter.isupper() else letter for letter in kind)[1:]
