"""`ReplicaParts`: a replica as the components of this package see it."""

from typing import Protocol

from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, GroupId, Index
from raftlog.core.raft import Raft
from raftlog.machine.applying.applier import Applier
from raftlog.node.calls.proposals import ProposalQueue
from raftlog.node.context import GroupContext
from raftlog.node.replica_health import ReplicaHealth
from raftlog.node.snapshots.schedule import SnapshotSchedule
from raftlog.node.state.apply_queue import ApplyQueue
from raftlog.node.state.replay_check import ReplayCheck
from raftlog.node.state.restorer import StateRestorer


class ReplicaParts(Protocol):
    """The components of a `Replica`, which documents the methods."""

    group: GroupId
    context: GroupContext
    raft: Raft
    applier: Applier
    apply_queue: ApplyQueue
    replay: ReplayCheck
    restorer: StateRestorer
    snapshot_schedule: SnapshotSchedule
    health: ReplicaHealth
    proposals: ProposalQueue

    @property
    def applied(self) -> Index: ...

    def on_followed(self, entry: Entry, digest: int) -> None: ...

    def snapshot_for_crossing(self, at: EntryId) -> None: ...
