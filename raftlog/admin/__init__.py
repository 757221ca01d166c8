"""Administration of a cluster from outside: the admin client, and the operations that are built on it.

- `client`: `Operator`, the client of the admin service (`raftlog.server.admin_service`).
- `methods`: the table of admin methods. `port`: how requests reach a node, and the gRPC adapter.
- `address_book`: which of a node's addresses works from this host.
- `values`, `codec`: the requests and responses as plain values, and their protobuf encoding.
- `json_calls`: call a state machine without importing its class.
- `bootstrap`, `members`, `machines`: create a cluster, and change its members and state machines.
- `reports`, `placement_status`: the status of a whole cluster, its warnings and its figures.
- `splits`: the public names for splitting a state machine, which `raftlog.shards` implements.
- `approvals`: accept a loss, or dismiss notices, on all members.
- `snapshots`: take and fetch snapshots.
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
