"""Administration of a cluster from outside: the admin client, and the operations that are built on it.

- `client`: `Operator`, the client of the admin service (`raftlog.server.admin_service`).
- `methods`: the table of admin methods. `port`: how requests reach a node, and the gRPC adapter.
- `address_book`: which of a node's addresses works from this host.
- `values`, `codec`: the requests and responses as plain values, and their protobuf encoding.
- `json_calls`: call a state machine without importing its class.
- `status`, `group_view`, `outages`: the status of a whole cluster, and its warnings.
- `figures`: how rows of figures are shown; `archives`, `handlers`, `record_groups`, `split_progress` and
  `table_sizes` declare them.
- `redundancy`: how many replicas of each group run and have caught up, and which nodes may stop.
- `bootstrap`, `members`, `machines`: create a cluster, and change its members and state machines.
- `splits`: multiply the shards of a state machine.
- `approvals`: accept a loss, or dismiss notices, on all members.
- `split_trials`: combine the nodes' findings about a planned split.
- `snapshots`, `backup`: take and fetch snapshots; write, verify and restore backups.
- `state_comparison`: compare the states of all replicas.
- `certificates`: issue TLS certificates.
- `local_cluster`, `node_process`, `chosen_ports`: run a cluster as child processes.
"""

from raftlog.admin.client import Absent, Forbidden, Operator, Refused, Unreachable
from raftlog.admin.codec import GroupStatus, StatusReply
from raftlog.admin.values import Invitation, Joining, LeaderAt, NewLeader, SnapshotProgress, TakenSnapshot

__all__ = [
    "Absent",
    "Forbidden",
    "GroupStatus",
    "Invitation",
    "Joining",
    "LeaderAt",
    "NewLeader",
    "Operator",
    "Refused",
    "SnapshotProgress",
    "StatusReply",
    "TakenSnapshot",
    "Unreachable",
]
