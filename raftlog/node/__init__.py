"""The node: drives the Raft cores, and performs the disk, network and state machine work that they request.

The path of a command: `Node.submit`, which is bound to `ClientRequests.submit`, queues the command. `Replica.run_once`
proposes the queued commands as one entry. The resulting `Ready` goes to the transport and to `LogWriter`, which syncs
many Readies at once. `ApplyQueue` applies the committed entry, and `ProposalQueue` delivers each result to its caller.

- `node`, `replica`: what a process has once, and what it has once per group. Start here.
- `setup`, `extension`: the arguments of a node, and the hooks of add-ons.
- `state/`: the owner of a replica's state, and what each standing of that state allows.
- `client_requests`, `drain`: the way of a request to its replica, and the end of requests before a stop.
- `scheduler`, `context`: which replica runs next, and the services that replicas share.
- `peers`, `coalesced_heartbeats`: connections to other nodes, and incoming frames.
- `log_writer`, `disk_health`: writing the log, and monitoring the disk.
- `replica_health`, `health/`: whether a replica has caught up, and whether the node serves and is ready.
- `reporting/`: conditions, rejections, metrics and log lines.
- `hash_seeds`: the hash seed of the cluster, and that of this process.
- `group_manager`: opening and closing groups.
- `calls/`: pending commands and reads.
- `applying/`, `results/`: running the state machine, and comparing a replay with recorded results.
- `snapshots/`, `replay/`: taking and fetching snapshots.
- `membership/`: leadership transfer, and this node's joining and removal.
- `membership_sync`: keeps the members of every other group equal to those of group 0.
- `remote_view`: a replica's status and events, for nodes that lack the replica.
- `background/`, `gc_tuning`, `limits`: keeping slow work off the event loop, and memory bounded.
"""

from raftlog.node.limits import NodeLimits as NodeLimits
from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because other packages need parts of this one, and no node.
lazy from raftlog.node.node import Node as Node

__all__ = list(_exported_names(globals()))
