"""The fault laboratory: deterministic simulation, fault injection into real processes, and history checkers.

To test your own state machine, use `simulate` or the pytest mark of the same name (`raftlog docs simulate`).

- `user`: the implementation of `simulate`. `pytest_plugin` adds the marks and fixtures.
- `sim`: the seeded simulator and its invariants. `faults` defines the faults that it injects.
- `real`: real processes under a nemesis, and the production rehearsal. `workloads` defines what their clients do.
- `check`: models and checkers for recorded histories.
- `mutants`: mutation tests, which show that the simulator finds planted bugs.
- `report`: traces, timelines and HTML reports.
- `cli`: the command `python -m jepsen_like`.
"""

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from jepsen_like import faults
    from jepsen_like.user.client import Operation, SimulatedClient
    from jepsen_like.user.cluster import SimulatedCluster
    from jepsen_like.user.outcome import Failure, Report, SimulationFailed, SimulationInvalid
    from jepsen_like.user.simulate import simulate

__all__ = [
    "Failure",
    "Operation",
    "Report",
    "SimulatedClient",
    "SimulatedCluster",
    "SimulationFailed",
    "SimulationInvalid",
    "faults",
    "simulate",
]

_MODULES = {
    "Failure": "jepsen_like.user.outcome",
    "Operation": "jepsen_like.user.client",
    "Report": "jepsen_like.user.outcome",
    "SimulatedClient": "jepsen_like.user.client",
    "SimulatedCluster": "jepsen_like.user.cluster",
    "SimulationFailed": "jepsen_like.user.outcome",
    "SimulationInvalid": "jepsen_like.user.outcome",
    "simulate": "jepsen_like.user.simulate",
}


def __getattr__(name: str) -> object:
    """Import public names lazily, because every pytest run loads this package and most runs need no simulator."""
    if name == "faults":
        return importlib.import_module("jepsen_like.faults")
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(_MODULES[name]), name)
