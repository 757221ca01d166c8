"""The node: drives the Raft cores, and performs the disk, network and state machine work that they request.

The path of a command: `Node.submit` queues the command, and `Replica.run_once` proposes the queued commands as one
entry. The resulting `Ready` goes to the transport and to `LogWriter`, which syncs many Readies at once. When the
entry is committed, `ApplyQueue` applies it, and `ProposalQueue` delivers each result to its caller.

- `node`, `replica`: what a process has once, and what it has once per group. Start here.
- `state/`: the owner of a replica's state, and what each standing of that state allows.
- `client_requests`, `drain`: the way of a request to its replica, and the end of requests before a stop.
- `deploying/`, `codes`, `code_protection`: changing a group's code, and changes that escape a deployment.
- `scheduler`, `context`: which replica runs next, and the services that replicas share.
- `peers`, `coalesced_heartbeats`: connections to other nodes, and incoming frames.
- `log_writer`, `disk_health`, `table_space`: writing the log, monitoring the disk, and keeping tables from filling it.
- `replica_health`, `readiness`: whether a replica runs and has caught up, and whether the node carries its share.
- `node_health`: whether the node serves.
- `conditions`, `report`, `skipped_checks`: what components report to operators, and the checks that could not run.
- `hash_seeds`: the hash seed of the cluster, and that of this process.
- `group_manager`: opening and closing groups.
- `calls/`, `rejection_types`: pending commands and reads, and the reasons to reject them.
- `applying/`, `state_comparison`: running the state machine, and comparing its state with other replicas.
- `results/`, `digest_budget`: comparing a replay with recorded results.
- `watch_memory`: the memory that all watched queries and event streams share.
- `snapshots/`, `replay/`: taking and fetching snapshots.
- `membership/`: leadership transfer, and this node's joining and removal.
- `membership_sync`: keeps the members of every other group equal to those of group 0.
- `placement/`: decides which nodes store a placed group, and moves its replicas.
- `splitting/`, `misplaced_keys`: split shards while they serve, and find keys in the wrong shard.
- `remote_view`: a replica's status and events, for nodes that lack the replica.
- `offload`, `fork`, `gc_tuning`: keeping slow work off the event loop.
- `limits`, `metrics`, `core_logging`: memory limits, counters and log lines.
"""

from raftlog.node.limits import NodeLimits as NodeLimits
from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because other packages need parts of this one, and no node.
lazy from raftlog.node.node import Node as Node

__all__ = list(_exported_names(globals()))
