"""The fault laboratory: deterministic simulation, fault injection into real processes, and history checkers.

To test your own state machine, use `simulate` or the pytest mark of the same name (`raftlog docs simulate`).

- `user`: the implementation of `simulate`. `pytest_plugin` adds the marks and fixtures.
- `injection`: the faults that a test injects through a fixture (`raftlog docs faults`).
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
    from jepsen_like.injection.missed_faults import FaultMissedWarning
    from jepsen_like.injection.timeline import Timeline
    from jepsen_like.injection.traffic import FaultMissed
    from jepsen_like.injection.unseen_exceptions import UnseenExceptionWarning
    from jepsen_like.real.async_cluster import AsyncApplication, AsyncFault, AsyncRaftCluster
    from jepsen_like.real.handles import ActiveFault, Application, Chaos
    from jepsen_like.real.raft_cluster import RaftCluster
    from jepsen_like.real.system import HostFailed
    from jepsen_like.user.client import Operation, SimulatedClient
    from jepsen_like.user.cluster import SimulatedApplication, SimulatedCluster
    from jepsen_like.user.injector import SimulatedFault
    from jepsen_like.user.outcome import Failure, Report, SimulationFailed, SimulationInvalid
    from jepsen_like.user.simulate import simulate

__all__ = [
    "ActiveFault",
    "Application",
    "AsyncApplication",
    "AsyncFault",
    "AsyncRaftCluster",
    "Chaos",
    "Failure",
    "FaultMissed",
    "FaultMissedWarning",
    "HostFailed",
    "Operation",
    "RaftCluster",
    "Report",
    "SimulatedApplication",
    "SimulatedClient",
    "SimulatedCluster",
    "SimulatedFault",
    "SimulationFailed",
    "SimulationInvalid",
    "Timeline",
    "UnseenExceptionWarning",
    "faults",
    "simulate",
]

_MODULES = {
    "ActiveFault": "jepsen_like.real.handles",
    "Application": "jepsen_like.real.handles",
    "AsyncApplication": "jepsen_like.real.async_cluster",
    "AsyncFault": "jepsen_like.real.async_cluster",
    "AsyncRaftCluster": "jepsen_like.real.async_cluster",
    "Chaos": "jepsen_like.real.handles",
    "Failure": "jepsen_like.user.outcome",
    "FaultMissed": "jepsen_like.injection.traffic",
    "FaultMissedWarning": "jepsen_like.injection.missed_faults",
    "HostFailed": "jepsen_like.real.system",
    "Operation": "jepsen_like.user.client",
    "RaftCluster": "jepsen_like.real.raft_cluster",
    "Report": "jepsen_like.user.outcome",
    "SimulatedApplication": "jepsen_like.user.cluster",
    "SimulatedClient": "jepsen_like.user.client",
    "SimulatedCluster": "jepsen_like.user.cluster",
    "SimulatedFault": "jepsen_like.user.injector",
    "SimulationFailed": "jepsen_like.user.outcome",
    "SimulationInvalid": "jepsen_like.user.outcome",
    "Timeline": "jepsen_like.injection.timeline",
    "UnseenExceptionWarning": "jepsen_like.injection.unseen_exceptions",
    "simulate": "jepsen_like.user.simulate",
}


def __getattr__(name: str) -> object:
    """Import public names lazily, because every pytest run loads this package and most runs need no simulator."""
    if name == "faults":
        return importlib.import_module("jepsen_like.faults")
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    importlib.import_module("raftlog.util.startup")  # must precede the other imports
    return getattr(importlib.import_module(_MODULES[name]), name)
