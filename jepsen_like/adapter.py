"""What you need to test another system with the laboratory's faults, workloads and checkers.

Implement `System`, and pass it to `run` with a `Trial` and a `Workload`. `examples/pysyncobj` is a complete adapter.
"""

from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because the process of a node needs only `Setting` and `Done`.
lazy from jepsen_like.real.control import Done as Done
lazy from jepsen_like.real.control import Setting as Setting
lazy from jepsen_like.real.network.network import Network as Network
lazy from jepsen_like.real.nodes.cluster_base import NodeCluster as NodeCluster
lazy from jepsen_like.real.nodes.host import Host as Host
lazy from jepsen_like.real.runs.run import run as run
lazy from jepsen_like.real.system import DEADLINE as DEADLINE
lazy from jepsen_like.real.system import System as System
lazy from jepsen_like.real.trial import Trial as Trial
lazy from jepsen_like.report.pages.files import write_index as write_index
lazy from jepsen_like.util.exit_codes import Exit as Exit
lazy from jepsen_like.workloads.registry import WORKLOADS as WORKLOADS
lazy from jepsen_like.workloads.workload import CheckerVerdict as CheckerVerdict
lazy from jepsen_like.workloads.workload import Request as Request
lazy from jepsen_like.workloads.workload import Workload as Workload
lazy from raftlog.client.cluster_file import reserve_ports as reserve_ports
lazy from raftlog.core.ids import Index as Index
lazy from raftlog.machine.result import Refusal as Refusal

__all__ = list(_exported_names(globals()))
