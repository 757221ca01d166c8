"""Reads the data directory of a stopped node, even a damaged one, without changing it. Used by `raftlog salvage`."""

from collections.abc import Sequence

import msgspec

from raftlog.core.entry import CommandId
from raftlog.core.group_list import NO_GROUPS, GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, NOTHING, ClusterId, EntryId, GroupId, Index, Micros
from raftlog.core.membership import Member, MembershipAt
from raftlog.core.persistent_state import HardState, empty_log
from raftlog.storage import DirectoryIdentity, Disk, LogDamaged, StorageRefused
from raftlog.storage.directory.group_list import load_group_list
from raftlog.storage.directory.identity import INTERRUPTED_RESTORE, RESTORING, load_identity
from raftlog.storage.directory.skipped_commands import load_all_skipped
from raftlog.storage.result_log import GroupRecords, ResultLog
from raftlog.storage.segments.group_index import GroupLog
from raftlog.storage.segments.records import GroupCheckpoint
from raftlog.storage.segments.segment import segment_sequences
from raftlog.storage.snapshots import Manifest, Snapshots
from raftlog.storage.snapshots.manifest import decode_manifest, is_manifest
from raftlog.storage.snapshots.spares import Spares
from raftlog.storage.snapshots.store import read_manifest
from raftlog.storage.wal.recovery import BatchReader, examine, examine_after
from raftlog.storage.wal.repair import readable_links


class OfflineGroup(msgspec.Struct, frozen=True, kw_only=True):
    """The readable log and snapshot of one group on a stopped node.

    Among several surviving nodes, the one with the highest `last` (by term, then index) has every entry that was
    committed by a quorum that included any of the survivors. It is therefore the best source.
    """

    log: GroupLog
    snapshot: Manifest | None
    """The newest intact snapshot. Later entries come from the log."""
    skipped: tuple[CommandId, ...] = ()
    """The commands that operators have told the node to skip."""
    records: GroupRecords | None = None
    """The results that the node recorded for this group, against which a replay is checked."""

    @property
    def group(self) -> GroupId:
        """The group's id."""
        return self.log.group

    @property
    def needs_replay(self) -> bool:
        """Whether the log continues after the snapshot. Otherwise only the snapshot is used."""
        snapshot_last = NOTHING if self.snapshot is None else self.snapshot.meta.last
        return self.log.last.index > snapshot_last.index and self.log.reaches(snapshot_last)

    @property
    def last(self) -> EntryId:
        """The last entry that can be read, committed or not."""
        return self.log.last if self.needs_replay or self.snapshot is None else self.snapshot.meta.last

    @property
    def log_time(self) -> Micros:
        """The log time of the last readable entry, in microseconds since the Unix epoch."""
        if self.needs_replay or self.snapshot is None:
            return self.log.last_log_time
        return self.snapshot.meta.log_time

    @property
    def membership(self) -> MembershipAt:
        """The membership at the last readable entry, which includes the versions that the state needs."""
        if self.needs_replay or self.snapshot is None:
            recovered = self.log.recovered()
            return (recovered.base.membership, *recovered.memberships)[-1]
        return self.snapshot.meta.membership

    @property
    def committed(self) -> Index:
        """The commit index as far as this node knew. Later entries may or may not be committed."""
        snapshot_index = 0 if self.snapshot is None else self.snapshot.meta.last.index
        return min(max(self.log.hard_state.commit, snapshot_index), self.last.index)

    @property
    def why_unusable(self) -> str:
        """The reason why the group's state cannot be rebuilt, or an empty string if it can."""
        base, snapshot_index = (
            self.log.base.last,
            0 if self.snapshot is None else self.snapshot.meta.last.index,
        )
        if snapshot_index < base.index:
            return f"group {self.group} begins after a snapshot at {base}, and this directory has no intact snapshot"
        return ""


class OfflineNode(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a stopped node's data directory."""

    identity: DirectoryIdentity
    cluster: ClusterId
    groups: tuple[OfflineGroup, ...]
    """The node's groups, sorted by id: every group that `listed` has on this node, and no other listed group."""
    damage: tuple[str, ...]
    """A message for each piece of synced data that is missing, corrupt or untrustworthy."""
    listed: GroupList = NO_GROUPS
    """The list of the cluster's additional groups, as this node last saved it."""

    @property
    def skipped(self) -> tuple[CommandId, ...]:
        """The commands of group 0 that operators have told the node to skip."""
        return self.groups[0].skipped

    @property
    def members(self) -> tuple[Member, ...]:
        """The members of all groups' newest memberships, sorted by id. Group 0's addresses take precedence.

        An additional group without entries is ignored, because its membership may stem from the cluster that this
        cluster was restored from.
        """
        groups = [
            group for group in reversed(self.groups) if group.group == META_GROUP or group.last != NOTHING
        ]
        named = {member.id: member for group in groups for member in group.membership.membership.members}
        return tuple(named[id] for id in sorted(named))


async def read_offline_node(disk: Disk) -> OfflineNode:
    """Read a stopped node's whole data directory, including its snapshots, without writing anything.

    Raises:
        StorageRefused: the directory does not belong to a cluster member, or has a later format.
        LogDamaged: the node's identity is unreadable, or its whole log is.
        DiskError: the disk failed to read a file.
    """
    names = await disk.names()
    if RESTORING in names:
        raise StorageRefused(INTERRUPTED_RESTORE)
    identity = await load_identity(disk)
    if identity is None:
        raise StorageRefused("this is not a node's data directory: it holds no identity")
    if identity.cluster is None:
        raise StorageRefused("this directory's node waits to be initialised, so it has no cluster data")
    damage: list[str] = []
    listed, skipped = await load_group_list(disk), await load_all_skipped(disk)
    groups = await _read_logs(disk, identity, listed, damage)
    snapshots = Snapshots(disk, identity.cluster, entropy=lambda: 1, part_size=1)
    spares = Spares(disk, names)
    for name in filter(is_manifest, names):
        try:
            snapshots.add(await read_manifest(disk, identity.cluster, name))
        except LogDamaged as error:
            damage.append(str(error.damage))
            if error.damage.file in spares:  # its parts are verified below
                snapshots.add(decode_manifest(await disk.read(name, 0, await disk.size(name)), name))
    results = ResultLog(getattr(disk, "journal", None), identity)
    await results.load()
    offline_groups = []
    for log in groups:
        snapshot = await _newest_intact_snapshot(snapshots, spares, log.group, damage)
        if snapshot is not None and _is_rejected_first_state(listed.find(log.group), snapshot):
            snapshot = None
        records = None if log.fenced else results.records_of(log.group)
        offline_groups.append(
            OfflineGroup(log=log, snapshot=snapshot, skipped=skipped.get(log.group, ()), records=records)
        )
        if log.impairment:
            damage.append(
                f"group {log.group} had lost entries before, and had not recovered them: {log.impairment}"
            )
        if log.fenced:
            damage.append(
                f"group {log.group} was fenced because its state differed from the other replicas: {log.fenced}"
            )
    return OfflineNode(
        identity=identity,
        cluster=identity.cluster,
        groups=tuple(offline_groups),
        listed=listed,
        damage=tuple(damage),
    )


def _is_rejected_first_state(listed: ListedGroup | None, snapshot: Manifest) -> bool:
    """Return whether a child's snapshot is from a withdrawn attempt, or differs from the majority's state."""
    if listed is None or (birth := listed.birth) is None:
        return False
    # A restored child may have a substitute for its first state.
    is_restored = snapshot.meta.membership.membership.restored_at >= birth.seal.index
    is_first = snapshot.meta.last.index <= birth.seal.index and not is_restored
    return is_first and (snapshot.meta.last, snapshot.digest) != (birth.seal, birth.digest)


async def _newest_intact_snapshot(
    snapshots: Snapshots, spares: Spares, group: GroupId, damage: list[str]
) -> Manifest | None:
    for manifest in reversed(snapshots.all(group)):
        found, is_usable = await snapshots.find_damage(manifest, spares)
        damage += map(str, found)
        if is_usable:
            return manifest
    return None


async def _read_logs(
    disk: Disk, identity: DirectoryIdentity, listed: GroupList, damage: list[str]
) -> Sequence[GroupLog]:
    """Return every group's log. A damaged log is read from a later starting point, or else up to the damage."""
    own = [group for group in listed.groups if listed.is_on(group.id, identity.node)]
    try:
        examined = await examine(disk, identity)
    except LogDamaged as error:
        damage.append(str(error.damage))
        first, *_ = await segment_sequences(disk)
        later = await examine_after(disk, identity, first)  # succeeds if the damage is in obsolete segments
        groups = await _read_before_damage(disk) if later is None else later.groups
        if META_GROUP not in groups:
            raise
        damage += [
            f"nothing of the log of the state machine {listed_group.name} can be read"
            for listed_group in own
            if listed_group.id not in groups
        ]
    else:
        groups = examined.groups
    groups = {listed_group.id: initial_log(listed_group) for listed_group in own} | groups
    return [groups[group] for group in sorted(groups)]


def initial_log(listed: ListedGroup) -> GroupLog:
    """Return the empty log of a group that has no entries yet."""
    return GroupLog(GroupCheckpoint(listed.id, HardState(), empty_log(listed.membership).base))


async def _read_before_damage(disk: Disk) -> dict[GroupId, GroupLog]:
    """Return each group's log up to the first damaged place."""
    links = await readable_links(disk)
    if not links:
        return {}
    reader, previous_sequence = (
        BatchReader(links, await load_group_list(disk)),
        links[0].header.previous_sequence,
    )
    for header, end in ((link.header, link.end) for link in links):
        if reader.stopped is not None or header.previous_sequence != previous_sequence:
            break
        content = await disk.read(header.name, 0, header.size if end is None else end)
        try:
            reader.follow(header, content, end)
        except LogDamaged:
            break
        previous_sequence = header.sequence
    return {group: log for group, log in reader.groups.items() if log.missing_range is None}
