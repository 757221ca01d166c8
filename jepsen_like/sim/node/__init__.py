"""The simulator's node tier: real nodes, logs and clients on a deterministic event loop with virtual time.

- `simulation`: runs one plan from start to verdict. Start reading here.
- `world`, `context`, `group`: the simulated cluster and the state that its parts share.
- `hosts`, `disks`: hosts that run real nodes, and checks of what their disks hold.
- `clients`: the workloads and the checks of their histories.
- `nemesis`, `fault_effects`: fault injection, and the check that faults take effect.
- `old_release`: begins a run with the data of an old release, which passes the level gate.
- `operator`: a simulated operator who compares states and skips commands.
- `roles`: a caller who must be denied.
- `recovery`, `restored_cluster`: liveness and restore checks after the faults.
- `archiving`: real archivers and checks of the archive.
- `placement`, `placement_convergence`: the checks of moving replicas, during the faults and after them.
- `kafka_brokers`, `spread`: Kafka front ends, clients and checks for spread topics.
- `topic_cleanup`: runs the retention and compaction of topics in virtual time.
- `trace`: the digest, coverage counters and events of a run.
- `blocking`: runs blocking code without threads.
"""

from jepsen_like.sim.node.clients.callers import Caller, ClientWorkload
from jepsen_like.sim.node.simulation import Simulation, run
from jepsen_like.sim.node.world import World

__all__ = ["Caller", "ClientWorkload", "Simulation", "World", "run"]
