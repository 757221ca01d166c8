"""The fault laboratory: deterministic simulation, fault injection into real processes, and history checkers.

To test your own state machine, use `simulate` or the pytest mark of the same name (`raftlog docs simulate`).

- `user`: the implementation of `simulate`. `pytest_plugin` adds the marks and fixtures.
- `injection`: the faults that a test injects through a fixture (`raftlog docs faults`).
- `sim`: the seeded simulator and its invariants. `faults` defines the faults that it injects.
- `real`: real processes under a nemesis, and the production rehearsal. `workloads` defines what their clients do.
- `adapter`: the public names for testing another system on real processes.
- `check`: models and checkers for recorded histories.
- `mutants`: mutation tests, which show that the simulator finds planted bugs.
- `report`: traces, timelines and HTML reports.
- `cli`: the command `python -m jepsen_like`.
"""

# Every pytest run loads this package, and most runs need no simulator and no raftlog.
lazy from jepsen_like import faults as faults
lazy from jepsen_like.injection.missed_faults import FaultMissedWarning as FaultMissedWarning
lazy from jepsen_like.injection.timeline import Timeline as Timeline
lazy from jepsen_like.injection.traffic import FaultMissed as FaultMissed
lazy from jepsen_like.injection.unseen_exceptions import UnseenExceptionWarning as UnseenExceptionWarning
lazy from jepsen_like.real.async_cluster import AsyncApplication as AsyncApplication
lazy from jepsen_like.real.async_cluster import AsyncFault as AsyncFault
lazy from jepsen_like.real.async_cluster import AsyncRaftCluster as AsyncRaftCluster
lazy from jepsen_like.real.handles import ActiveFault as ActiveFault
lazy from jepsen_like.real.handles import Application as Application
lazy from jepsen_like.real.handles import Chaos as Chaos
lazy from jepsen_like.real.in_process import InProcessCluster as InProcessCluster
lazy from jepsen_like.real.raft_cluster import RaftCluster as RaftCluster
lazy from jepsen_like.real.system import HostFailed as HostFailed
lazy from jepsen_like.user.client import Operation as Operation
lazy from jepsen_like.user.client import SimulatedClient as SimulatedClient
lazy from jepsen_like.user.cluster import SimulatedApplication as SimulatedApplication
lazy from jepsen_like.user.cluster import SimulatedCluster as SimulatedCluster
lazy from jepsen_like.user.injector import SimulatedFault as SimulatedFault
lazy from jepsen_like.user.outcome import Failure as Failure
lazy from jepsen_like.user.outcome import Report as Report
lazy from jepsen_like.user.outcome import SimulationFailed as SimulationFailed
lazy from jepsen_like.user.outcome import SimulationInvalid as SimulationInvalid
lazy from jepsen_like.user.simulate import simulate as simulate

__all__ = [name for name in dir() if name[0] != "_"]
