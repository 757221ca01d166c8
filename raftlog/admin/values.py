"""The requests and responses of the admin service, as plain values that the client and the service share.

The second half has the messages between archivers and nodes. `proto/raftlog/pb/admin.proto` documents each of their
fields.
"""

from typing import TypeAlias

import msgspec

from raftlog.core.digests import Origin
from raftlog.core.group_list import GroupList
from raftlog.core.ids import ClusterId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.membership import MembershipAt
from raftlog.core.ready import ChangeRefused, Proposed
from raftlog.core.split import PREPARING, Split
from raftlog.core.status import StatesCompared
from raftlog.machine.routing.split_risks import Finding


class Joining(msgspec.Struct, frozen=True, kw_only=True):
    """The options with which a new node joins a running cluster."""

    via: tuple[str, ...]
    """Addresses of members. One reachable member is enough."""
    learner: bool = False
    """Whether the node stays a learner. Otherwise it becomes a voter as soon as it has caught up."""
    replaces: str = ""
    """The name, id or address of the member that the node replaces. Empty if it replaces none."""


class Invitation(msgspec.Struct, frozen=True):
    """The data of a running cluster that a new node needs to join."""

    cluster: ClusterId
    machine: str
    first: MembershipAt
    """The earliest membership that the inviting node's log still has."""


class AddedMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A state machine that was added, or that a node has confirmed it can run."""

    group: GroupId
    """The state machine's group, or 0 if the request was only a check."""
    name: str
    machine: str
    """The name of the state machine's class."""
    code: int
    """The fingerprint of the class on the node that was asked."""
    releases: dict[str, str]
    """The node's release of each dependency that must be the same on all nodes, by name."""
    spec: str = ""
    """The `module:Class` from which the node loaded the class."""


class TableStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The size of one table in one replica."""

    group: int
    machine: str
    """The name of the state machine or shard."""
    name: str
    rows: int
    bytes: int
    """The size of the encoded keys and values. The file is larger."""
    is_index: bool = False


class SplitStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a split. A cancelled split has only a name and a problem."""

    name: str
    state: str
    """`planned`, `running`, `finished` or `cancelled`."""
    first_parent: int = 0
    parents: int = 0
    first_child: int = 0
    shards: int = 0
    replicas: int = 0
    done: int = 0
    """The number of parents whose children serve."""
    paused: str = ""
    """The name of the parent that is being divided."""
    problem: str = ""
    """Why the split waits, or was cancelled."""
    list_changes: int = 0

    @property
    def is_preparing(self) -> bool:
        """Whether the split only waits for nodes that divide tables. The group list stores that only as text."""
        return self.problem.startswith(PREPARING)

    @classmethod
    def of(cls, split: Split, listed: GroupList, *, has_begun: bool = True) -> SplitStatus:
        """Summarize a split's record."""
        return cls(
            name=split.name,
            state="finished" if split.finished_at else "running" if has_begun else "planned",
            first_parent=split.first_parent,
            parents=split.old_shards or 1,
            first_child=split.first_child,
            shards=split.shards,
            replicas=split.replicas,
            done=len(split.seals),
            paused=listed.name_of(split.parents[len(split.seals)]) if split.attempt else "",
            problem=split.problem,
            list_changes=listed.changes,
        )

    @classmethod
    def all_of(cls, listed: GroupList) -> tuple[SplitStatus, ...]:
        """Summarize the running, finished and cancelled splits of a cluster."""
        return (
            *(cls.of(split, listed) for split in listed.splits),
            *(cls(name=name, state="cancelled", problem=reason) for name, reason in listed.cancelled_splits),
        )

    @property
    def progress(self) -> str:
        """A sentence about a running split."""
        paused = f"; calls to {self.paused} wait" if self.paused else ""
        serving = self.done * self.shards // self.parents
        return f"{self.name} is being split: {serving} of {self.shards} new shards serve{paused}"


class DividedParent(msgspec.Struct, frozen=True, kw_only=True):
    """The result of dividing a copy of one parent's state, as a dry run of a split."""

    name: str
    size: int = 0
    """The bytes of the parent's snapshot. The children's sum is larger, because each has the copied state."""
    shards: tuple[int, ...] = ()
    sizes: tuple[int, ...] = ()
    """The bytes of each child's first snapshot, in the order of `shards`."""
    seconds: float = 0.0
    problem: str = ""
    """Why the state cannot be divided."""
    warnings: tuple[str, ...] = ()
    unseen: tuple[str, ...] = ()
    sampled: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    objections: tuple[str, ...] = ()
    """`DivisionReport` explains these four lists."""


class TrialRecord(msgspec.Struct, kw_only=True):
    """One node's part of the trial of a split. The node stores this record."""

    name: str
    first_parent: GroupId
    old_shards: int
    shards: int
    since: Micros
    calls: int = 0
    """The number of calls that the node has received for its replicas."""
    seen: tuple[str, ...] = ()
    """The methods that have run on a copy of the state."""
    findings: tuple[Finding, ...] = ()

    @property
    def parents(self) -> list[GroupId]:
        return [GroupId(self.first_parent + shard) for shard in range(self.old_shards or 1)]


class CallSample(msgspec.Struct, frozen=True):
    """An encoded call that a group has received recently."""

    group: GroupId
    body: bytes


class SplitUsage(msgspec.Struct, frozen=True, kw_only=True):
    """What one node knows about the calls of a state machine that may be split."""

    trial: TrialRecord | None = None
    is_copying: bool = False
    """Whether the trial still lacks a copy of a replica's state."""
    backlog: int = 0
    """The number of calls and log entries that the trial has yet to check."""
    samples: tuple[CallSample, ...] = ()
    features: tuple[str, ...] = ()
    """A warning for each feature in use that a split would change."""


class LeaderAt(msgspec.Struct, frozen=True):
    """A redirect: the node is not the leader, and names the node that is."""

    address: str
    """The leader's client address. Empty if no leader is known."""


MembershipResponse: TypeAlias = Proposed | ChangeRefused | LeaderAt
"""The response to a membership change: proposed, rejected, or redirected to the leader."""


class NewLeader(msgspec.Struct, frozen=True):
    """The result of a leadership transfer: the target, or another node that was elected meanwhile."""

    leader: NodeId
    term: Term


class ComparisonProgress(msgspec.Struct, frozen=True):
    """The progress of a comparison of all replicas' states."""

    compared: StatesCompared
    missing: tuple[NodeId, ...]
    """The members that have not computed their digest yet."""


class TakenSnapshot(msgspec.Struct, frozen=True):
    """A durable snapshot of a group."""

    id: int
    index: Index
    """The index of the last entry that the snapshot covers."""
    term: Term
    size: int
    """The snapshot's size in bytes."""


class SnapshotProgress(msgspec.Struct, frozen=True, kw_only=True):
    """A node's progress with a snapshot that an operator requested."""

    covers: Index
    """The index that the snapshot must reach."""
    newest: TakenSnapshot | None
    writing: bool
    """Whether a snapshot is being written."""
    written: int
    """The bytes of the current snapshot that are written so far."""
    failures: int
    """The number of failed snapshot attempts since the node started."""
    trouble: str
    """The error message of the last failed attempt."""

    @property
    def done(self) -> bool:
        """Whether there is a snapshot that reaches `covers`."""
        return self.newest is not None and self.newest.index >= self.covers


class BegunCheckpoint(msgspec.Struct, frozen=True, kw_only=True):
    """A checkpoint that a state machine has committed. The id is 0 if its class has no checkpoints."""

    id: int = 0
    attached: tuple[int, ...] = ()
    """The numbers of the attached groups that take part."""


class CheckpointProgress(msgspec.Struct, frozen=True, kw_only=True):
    """A node's progress with the snapshot at a checkpoint. All fields are empty until the replica gets there."""

    manifest: bytes = b""
    """The encoded manifest of the finished snapshot."""
    writing: bool = False
    written: int = 0
    lost: str = ""
    """The reason why this node will never have the snapshot."""


class StartProgress(msgspec.Struct, frozen=True):
    """A starting node's progress in its current stage."""

    stage: str
    """`reading` the log (counted in bytes), `comparing` a changed class or `applying` the log (both counted in
    entries), or `checking` a changed class on the entries that the node missed (counted in groups)."""
    done: int
    total: int
    seconds_left: float | None
    """The estimated time left in this stage, or None if there is no estimate yet."""

    def has_advanced_since(self, earlier: StartProgress | None) -> bool:
        """Return whether the node has made progress since `earlier`."""
        return earlier is None or (self.stage, self.done) != (earlier.stage, earlier.done)

    def __str__(self) -> str:
        if self.stage == "reading":
            progress = f"reads its log: {self.done >> 20:,} of {self.total >> 20:,} MiB"
        elif self.stage == "comparing":
            progress = f"compares its changed class with the one before, by {self.total:,} entries"
        elif self.stage == "checking":
            progress = (
                "catches up, to compare its changed class on the entries that it missed: "
                f"{self.done:,} of {self.total:,} groups have passed"
            )
        else:
            progress = f"applies its log: {self.done:,} of {self.total:,} entries"
        left = "" if self.seconds_left is None else f", about {max(self.seconds_left, 1):,.0f} s left"
        return f"{progress}{left}"


# -- messages between archivers and nodes


class LogRequest(msgspec.Struct, frozen=True):
    """An archiver's request for a group's entries from the index `first` on."""

    cluster: ClusterId
    group: GroupId
    first: Index
    linearizable: bool


class LogResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A node's response to an archiver: a batch of encoded entries, and the node's progress."""

    entries: bytes
    first: Index
    applied: Index
    digest: int
    origin: Origin
    command_version: int
    skipped: bytes
    current_at: Micros
    birth: bytes
    leads: bool
    ended_at: Micros = 0
    name: str = ""
    holders: tuple[int, ...] = ()
    epoch: int = 0
    first_snapshot: bytes = b""
    switched_at: Index = 0
    exports_first_snapshot: bool = False


class SourceFile(msgspec.Struct, frozen=True):
    """A source file of a state machine class, as `raftlog.deploy.old_code.source_store` keeps it."""

    name: str
    content: bytes


class RunningClass(msgspec.Struct, frozen=True, kw_only=True):
    """The state machine class that a node runs for a group, with its sources."""

    name: str
    classes: tuple[str, ...]
    spec: str
    release: str
    sources_id: str = ""
    sources: tuple[SourceFile, ...] = ()
    shards: int = 0
    code: str = ""
    switched_at: Index = 0
    snapshot: bytes = b""


class ArchivedGroup(msgspec.Struct, frozen=True):
    """The index up to which a group's log is archived, so that the archiver no longer needs it on the nodes."""

    group: GroupId
    index: Index


class Witness(msgspec.Struct, frozen=True):
    """The number of an archiver's progress mark that a node is known to have saved.

    A cloned or rolled-back node has an older number, which lets the archiver detect it.
    """

    node: int
    mark: int


class ArchiveGap(msgspec.Struct, frozen=True):
    """A time range of a state machine that the retention rules keep, but that cannot be restored."""

    machine: str
    group: GroupId
    start: Micros
    end: Micros


class ArchiveHealth(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an archiver's last check of the files in the archive."""

    confirmed_seconds: float | None = None
    since: Micros = 0
    gaps: tuple[ArchiveGap, ...] = ()


class ArchiveReport(msgspec.Struct, frozen=True, kw_only=True):
    """The progress report that an archiver sends to every member once a second."""

    cluster: ClusterId
    archive: int
    place: str = ""
    archiver: int = 0
    host: str = ""
    runs: bool = False
    cannot_write: bool = False
    trouble: str = ""
    lag_seconds: float | None = None
    groups: tuple[ArchivedGroup, ...] = ()
    ended: bool = False
    last_group: int | None = None
    mark: int = 0
    witnesses: tuple[Witness, ...] = ()
    health: ArchiveHealth | None = None
    single_run: bool = False
    knows_placement: bool = False
    wants_locations: bool = False
    knows_splits: bool = False


class GroupLocation(msgspec.Struct, frozen=True):
    """The nodes that store a replica of a placed group."""

    group: GroupId
    name: str
    nodes: tuple[int, ...]


class ArchiveResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A node's response to an archiver's report: the chosen archiver, the members and the groups."""

    chosen: int
    members: tuple[str, ...]
    membership_index: Index
    groups: tuple[GroupId, ...]
    group_changes: int
    running: bool = False
    node: int = 0
    saved_mark: int = 0
    heard_mark: int = 0
    since: Micros = 0
    member_ids: tuple[int, ...] = ()
    last_group: int = 0
    uses_placement: bool = False
    locations: tuple[GroupLocation, ...] = ()
    splits: bytes = b""


class ArchiveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of an archive, as one node knows it."""

    archive: int
    place: str
    lag_seconds: float
    host: str
    standing_by: int
    trouble: str
    confirmed_seconds: float | None = None
    gaps: tuple[ArchiveGap, ...] = ()
    last_host: str = ""
