"""A node's status with its optional parts filled in."""

from datetime import timedelta

from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.reports.record_groups import RecordGroupStatus
from raftlog.admin.values import ArchiveGap, ArchiveStatus, SplitStatus, StartProgress, TableStatus
from raftlog.core.deployment import CodeStatus
from raftlog.core.digests import Difference, Origin, WrongStateRecord
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import Boot, ClusterId, EntryId, GroupId, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.core.placement import Placement
from raftlog.core.split import Split
from raftlog.core.status import ClockOffset, PeerStatus, Status
from raftlog.core.versions import Versions
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.machine.routing.directory import ServedMachine
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.snapshots.retention import Retention
from raftlog.server.monitoring.status import DirectLinks, NodeStatus

A, B, C = NodeId(1), NodeId(2), NodeId(3)
MEMBERS = (
    Member(A, "a", "a:1", "a:2"),
    Member(B, "b", "b:1", "b:2"),
    Member(C, "c", "c:1", "c:2", True, A, 1),
)
GROUP = Status(
    node=A,
    group=GroupId(7),
    role="leader",
    term=5,
    vote=A,
    leader=A,
    first=3,
    last=9,
    committed=8,
    applied=7,
    durable=9,
    snapshot=2,
    impaired=False,
    full=False,
    slow=False,
    fenced="",
    differs=(),
    findings=(WrongStateRecord(Difference(B, 1, 2, ("parts",)), by_quorum=True),),
    digest=1,
    origin=Origin(5, 6),
    runs=(),
    membership=Membership(voters=(A,), outgoing=(B,), learners=(C,), members=MEMBERS),
    membership_index=4,
    committed_membership_index=3,
    is_member=False,
    preferred=B,
    peers=(PeerStatus(B, "probe", 4, 5, ready=True, silent=True),),
    clock_offsets=(ClockOffset(B, 1),),
)
NODE = NodeStatus(
    node_id=A,
    boot=Boot(2),
    cluster_id=ClusterId(3),
    name="a",
    version="1",
    build="b",
    protocol_version=1,
    pid=7,
    peer_address="a:1",
    client_address="a:2",
    http_url="http://a:3",
    machine="Counter",
    codes={
        GROUP.group: CodeStatus(
            in_force="a:A (1)",
            since=3,
            since_time=4,
            per_host=("a",),
            own="a:A (2)",
            stage="ready",
            waits_for="n2",
            progress="1% of the table a",
        )
    },
    machines=(
        ServedMachine(
            group=GroupId(7),
            name="counter",
            classes=("Counter",),
            spec="m:Counter",
            shard=1,
            shards=2,
            is_first=True,
        ),
    ),
    tables=(TableStatus(group=7, machine="shop.1", name="orders", rows=6, bytes=70),),
    record_groups=(
        RecordGroupStatus(
            name="topics.1",
            leader="n1",
            nodes=("n1",),
            partitions=1,
            bytes=2,
            undelivered=3,
            undelivered_seconds=4.0,
            leaderless_seconds=5.0,
        ),
    ),
    splits=(SplitStatus(name="counter", state="running"),),
    listed=GroupList(
        changes=1,
        splits=(
            Split(
                name="counter",
                first_parent=7,
                old_shards=2,
                first_child=9,
                shards=4,
                replicas=1,
                spec="",
                cluster=1,
                seals=(EntryId(1, 1),),
            ),
        ),
        groups=(
            ListedGroup(
                id=7,
                name="counter",
                spec="",
                machine="",
                membership=Membership(),
                slot=0,
                placement=Placement.on([A], replicas=1, leader=A, epoch=1),
            ),
        ),
    ),
    placement=PlacementStatus(
        list_changes=1,
        paused=True,
        repair_after_seconds=1.0,
        nodes=(),
        moving=(),
        planned=(),
        short=(),
        warnings=(),
    ),
    groups=(GROUP,),
    impairments=("its disk is full",),
    conditions=(Condition(Problem.FENCED, "fenced", GROUP.group),),
    serving=True,
    forming=5,
    sought_by=6,
    disconnected=(3,),
    waits_for="1 of 3 nodes are up",
    start=StartProgress("reading", 1, 2, 0.5),
    retention=Retention(keep_entries=1, keep_bytes=1, keep_age=timedelta(microseconds=1)),
    restored=None,
    can=Versions(4, 2),
    runtime={"Python": "3"},
    same_releases=("SQLite",),
    calls=b"c",
    measures=None,
    free_bytes=None,
    direct=DirectLinks(7002, (B,), 1),
    handlers=(
        HandlerStatus(
            machine="shop",
            name="mail",
            applied=4,
            backlog=2,
            lag_seconds=0.5,
            key="k",
            event="Sold",
            position="3.0.0",
            failures=1,
            error="OSError: down",
            is_full=True,
            is_held=True,
            is_missing=True,
        ),
    ),
    archives=(
        ArchiveStatus(
            archive=1,
            place="/a",
            lag_seconds=1.5,
            host="h",
            standing_by=1,
            trouble="full",
            confirmed_seconds=2.0,
            gaps=(ArchiveGap("kv", 0, 1, 2),),
            last_host="h",
        ),
    ),
)
