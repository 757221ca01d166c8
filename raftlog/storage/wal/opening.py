"""Creating a new log, and preparing an existing log for appends.

A node calls `bootstrap` (as `Wal.bootstrap`) when its cluster is initialised or lets it join. `Wal.open` calls
`prepare_log`, which recovers or repairs the log and checks that the log and the snapshots fit together.
"""

from collections.abc import Callable, Mapping

import msgspec

from raftlog.core.ids import META_GROUP, NOTHING, ClusterId, GroupId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.storage.directory.group_list import load_group_list
from raftlog.storage.directory.identity import DirectoryIdentity, has_log, save_identity
from raftlog.storage.directory.restored import Restored, adopt_restored_state, load_restored
from raftlog.storage.disk import Disk, DiskError
from raftlog.storage.errors import DAMAGE_ADVICE, Damage, LogDamaged, SnapshotLost, StorageRefused
from raftlog.storage.failpoints import at_step, reach, with_failpoints
from raftlog.storage.segments.format import MAX_SEGMENT, MIN_SEGMENT, SEGMENT_SIZE, SegmentHeader
from raftlog.storage.segments.group_index import GroupLog
from raftlog.storage.segments.records import (
    BatchBody,
    GroupCheckpoint,
    GroupWrite,
    LogReset,
    encode_checkpoint,
    encode_group_list,
)
from raftlog.storage.segments.segment import create_first_segment, remove_unfinished
from raftlog.storage.snapshots import Manifest, SnapshotDamaged, Snapshots
from raftlog.storage.wal.recovery import ExaminedLog, OnRead, examine, make_end_durable
from raftlog.storage.wal.repair import only_voter_reason, plan_repair, quarantine_segments, repair_log
from raftlog.util.clock import SystemClock
from raftlog.util.failpoints import INERT, Failpoints

random_id = SystemClock().entropy
"""Returns a random nonzero u64."""


async def bootstrap(
    disk: Disk,
    *,
    identity: DirectoryIdentity,
    cluster_id: ClusterId,
    groups: Mapping[GroupId, Membership],
    restored: Restored | None = None,
    segment_size: int = SEGMENT_SIZE,
    entropy: Callable[[], int] = random_id,
    failpoints: Failpoints = INERT,
) -> DirectoryIdentity:
    """Atomically initialise a data directory as a member of a cluster, and return its new identity.

    Each group's log starts empty or, with `restored`, after the group's restored snapshot. A restored directory is
    rejected unless `restored` is given, because a node that joins a cluster must not bring its own state.

    Raises:
        StorageRefused: the directory is already initialised, or its restored state differs from `restored`, is
            incomplete, or comes from this same cluster.
        LogDamaged: the file `restored` is corrupt.
        DiskError: a disk operation failed. The directory stays uninitialised.
    """
    assert cluster_id != 0, "cluster id 0 is reserved for uninitialised nodes"
    disk = with_failpoints(disk, failpoints)
    if identity.cluster is not None or await has_log(disk):
        raise StorageRefused(f"node {identity.node:016x} is initialised already; nothing was changed")
    await remove_unfinished(disk)
    bases = {
        group: SnapshotMeta(NOTHING, MembershipAt(0, membership)) for group, membership in groups.items()
    }
    if await load_restored(disk) != restored:
        raise StorageRefused(
            f"node {identity.node:016x} holds a state that was restored to begin a new cluster with: it cannot "
            "become a member otherwise; empty its directory first"
        )
    if restored is not None:
        bases |= await adopt_restored_state(disk, restored, cluster_id, groups[META_GROUP], identity.node)
    body = BatchBody()
    if restored is not None and restored.listed.changes:
        body.add_record(encode_group_list((await load_group_list(disk)).changes))
    for group, base in sorted(bases.items()):
        last = base.last
        body.add_record(
            encode_checkpoint(GroupCheckpoint(group, HardState(last.term, None, last.index), base))
        )
    draft = SegmentHeader(0, 1, 0, 0, cluster_id, identity.node)
    # The first segment is the commit point. After a crash, `load_or_create` completes the identity from it.
    await create_first_segment(
        at_step(disk, "bootstrap"), draft, body, groups=len(bases), segment_size=segment_size, entropy=entropy
    )
    await reach(disk, "bootstrap.before_identity")
    member = msgspec.structs.replace(identity, cluster=cluster_id)
    await save_identity(disk, member)
    await reach(disk, "bootstrap.before_answer")
    return member


class PreparedLog(msgspec.Struct, frozen=True):
    """A recovered log whose end is durable, with the snapshots of its directory."""

    examined: ExaminedLog
    snapshots: Snapshots
    damage: tuple[Damage, ...]
    """The damage that was repaired or that cost a group its log."""


async def prepare_log(
    disk: Disk,
    identity: DirectoryIdentity,
    *,
    segment_size: int,
    entropy: Callable[[], int],
    part_size: int,
    repair: bool,
    on_read: OnRead | None = None,
) -> PreparedLog:
    """Recover or repair the log and verify its snapshots. Safe to repeat after a crash.

    `Wal.open` documents the arguments and errors.
    """
    assert MIN_SEGMENT <= segment_size < MAX_SEGMENT, f"a segment cannot have {segment_size} bytes"
    await remove_unfinished(disk)
    await reach(disk, "recovery.before_read")
    damage: list[Damage] = []
    try:
        examined = await examine(disk, identity, on_read=on_read)
    except LogDamaged as damaged:
        if not repair:
            raise
        plan = await plan_repair(disk, identity, damaged)
        await repair_log(disk, plan, segment_size=segment_size, entropy=entropy)
        damage.append(plan.damage)
        examined = await examine(disk, identity)
    # Finish a repair that a crash interrupted after its new segment was written.
    await quarantine_segments(disk, examined.discarded)
    assert identity.cluster is not None, "a log belongs to a member of a cluster"
    snapshots = await Snapshots.open(disk, identity.cluster, entropy=entropy, part_size=part_size)
    for group, log in sorted(examined.groups.items()):
        await verify_newest_snapshot(log, snapshots)
        if (reason := missing_snapshot_reason(log, snapshots)) is not None:
            # The missing snapshot may be the one whose manifest hit an I/O error, so do not give up the log.
            if (read_error := snapshots.read_error) is not None:
                raise read_error
            if not repair or only_voter_reason(identity.node, group, log.membership):
                found = "".join(f"; set aside as damaged: {each}" for each in snapshots.damage)
                raise SnapshotLost(f"group {group} {reason}: put it back, or go on without this node{found}")
            damage.append(Damage("snapshots", 0, reason, f"group {group}"))
    await snapshots.quarantine_unreadable()
    await make_end_durable(disk, examined)
    await reach(disk, "recovery.before_answer")
    return PreparedLog(examined, snapshots, tuple(damage))


async def verify_newest_snapshot(log: GroupLog, snapshots: Snapshots) -> None:
    """Verify a group's newest snapshot, quarantining damaged snapshots until an intact one or none is left.

    A snapshot that fails with an I/O error is quarantined only if the node can do without it. Otherwise the error
    is raised, because the disk may recover.

    The check must come first: a snapshot replaces a log that ends before it, and a state machine cannot tell
    afterwards that it was restored from corrupt data. Shared parts can be far larger, so the running node verifies
    them in the background and discards the state if one is damaged.
    """
    while (newest := snapshots.newest(log.group)) is not None:
        if not log.reaches(newest.meta.last) and newest.meta.last.index <= log.hard_state.commit:
            raise StorageRefused(
                f"group {log.group}: {newest} is of another log than this one, in which {log.hard_state.commit} is "
                f"committed: one of them is not this node's; {DAMAGE_ADVICE}"
            )
        try:
            await snapshots.verify(newest, shared=False)
            return
        except SnapshotDamaged:
            await snapshots.quarantine(newest)
        except DiskError as error:
            if not _can_recover_without(log, snapshots, newest):
                raise
            await snapshots.quarantine(newest, str(error))


def _can_recover_without(log: GroupLog, snapshots: Snapshots, newest: Manifest) -> bool:
    """Return whether the state can be rebuilt without `newest`, from the log's start or from an older snapshot."""
    older = (snapshot for snapshot in snapshots.all(log.group) if snapshot != newest)
    return log.base.last == NOTHING or any(
        snapshot.meta.last.index >= log.base.last.index for snapshot in older
    )


def missing_snapshot_reason(log: GroupLog, snapshots: Snapshots) -> str | None:
    """Return a message if the log begins after a snapshot that this node no longer has, or None otherwise."""
    newest, base = snapshots.newest(log.group), log.base.last
    if base == NOTHING or (newest is not None and newest.meta.last.index >= base.index):
        return None
    return f"begins after a snapshot at {base}, and there is no such snapshot here"


def reset_writes(logs: Mapping[GroupId, GroupLog], snapshots: Snapshots) -> list[GroupWrite]:
    """Return writes that restart each log whose snapshot is lost after the newest remaining snapshot.

    Such a log is marked as impaired: it may lack entries that this node has acknowledged.
    """
    return [
        GroupWrite(group, loss=LogReset(_newest_state(log, snapshots), reason))
        for group, log in sorted(logs.items())
        if (reason := missing_snapshot_reason(log, snapshots)) is not None
    ]


def install_writes(logs: Mapping[GroupId, GroupLog], snapshots: Snapshots) -> list[GroupWrite]:
    """Return writes that install each snapshot that is ahead of its group's log.

    Such a snapshot was received, is durable and holds only committed entries, but the node crashed before the log
    recorded it.
    """
    newest = {group: snapshots.newest(group) for group in sorted(logs)}
    return [
        GroupWrite(group, base=snapshot.meta)
        for group, snapshot in newest.items()
        if snapshot is not None and not logs[group].reaches(snapshot.meta.last)
    ]


def _newest_state(log: GroupLog, snapshots: Snapshots) -> SnapshotMeta:
    """Return the newest snapshot's metadata, or else that of an empty state with the latest membership."""
    newest = snapshots.newest(log.group)
    return newest.meta if newest is not None else SnapshotMeta(NOTHING, MembershipAt(0, log.membership))
