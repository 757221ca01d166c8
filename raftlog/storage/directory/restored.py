"""Data directories restored from a backup: how a restore writes one, and how its node starts a new cluster.

A restore turns an empty directory into the directory of a new, uninitialised node. It writes these files in order,
each durable before the next:

    restoring                           marks a restore in progress; no node starts while it exists
    0123456789abcdef.0001.part ...      the parts of each group's snapshot (see `snapshots.manifest`)
    restored                            the origin and the manifests of those parts, format 1 (below)
    identity                            a new, uninitialised node

Then `restoring` is removed. After a crash, the directory is therefore either complete or marked as one to empty and
restore again.

Initialisation writes the file `groups`, if the cluster has a list of groups, and for each group a manifest with the
new cluster's id and members. The usual steps follow: the first segment, whose checkpoints say that each log begins
after its snapshot, and then the identity. A crash before the segment exists leaves the directory uninitialised, and
any manifests written by then are written again. `restored` stays as a record of the state's origin.

A directory has either all groups, or only its `Share` of the placed groups. A node's id determines its share, so each
node derives the same placements from the new cluster's voters.

Only the placements in the list of groups change, so its initial memberships name old nodes. A node that joins
later starts a group with such a membership. The node is not a member of it, so it neither dials nor counts the old
nodes, and the group's leader sends it a snapshot with the new members.

`restored` is a checksummed file (see `checksummed_file`) with the magic "RAFTLRST" that holds a `Restored`. Its
format is 2 if any snapshot has shared parts, 3 if the cluster used placement, and 4 with splits or attached groups.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Micros, NodeId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.storage.atomic_write import remove_files, write_file
from raftlog.storage.checksummed_file import encode_checksummed, load_checksummed
from raftlog.storage.directory.group_list import save_group_list
from raftlog.storage.directory.identity import (
    INTERRUPTED_RESTORE,
    RESTORING,
    DirectoryIdentity,
    save_identity,
)
from raftlog.storage.disk import SECTOR, Disk, DiskError
from raftlog.storage.errors import StorageRefused
from raftlog.storage.failpoints import at_step, reach, with_failpoints
from raftlog.storage.snapshots.manifest import Manifest
from raftlog.storage.snapshots.writer import commit_snapshot, write_snapshot_part
from raftlog.util.failpoints import INERT, Failpoints

FORMAT: Final = 1
_WITH_SHARED: Final = 2
_WITH_PLACEMENT: Final = 3
_WITH_SPLITS: Final = 4
FILE: Final = "restored"

_MAGIC = b"RAFTLRST"
_RETRY_ADVICE = "empty the directory and run `raftlog restore` again"


class Share(NamedTuple):
    """The placed groups that one node of a restored cluster begins with. Both methods are part of the stored format."""

    number: int
    """From 1 to `nodes`."""
    nodes: int

    @classmethod
    def of(cls, node: int, nodes: int) -> Share:
        """Return the share of the node with this id."""
        return cls(node % nodes + 1, nodes)

    def omitted(self, listed: GroupList) -> set[GroupId]:
        """Return the groups that only other shares have. Replicas are dealt to the shares round-robin."""
        omitted, dealt = set(), 0
        for group, placement in listed.placements.items():
            if (self.number - 1 - dealt) % self.nodes >= placement.replicas:
                omitted.add(group)
            dealt += placement.replicas
        return omitted

    def __str__(self) -> str:
        return f"{self.number}/{self.nodes}"


def why_shares_incomplete(nodes: Collection[int], shares: int) -> str:
    """Return a message unless these nodes have each of `shares` shares exactly once, or `shares` is 0."""
    if not shares:
        return ""
    present = {Share.of(node, shares).number for node in nodes}
    if missing := [str(Share(number, shares)) for number in range(1, shares + 1) if number not in present]:
        return f"no node was restored with --share {', '.join(missing)}: the new cluster needs one node for each share"
    if len(nodes) > shares:
        return f"{len(nodes)} nodes have {shares} shares: begin with one node for each share, and add empty nodes later"
    return ""


class Restored(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The record of where a restored directory came from: the source cluster, the backup's time and its snapshots.

    Invariant: there is one manifest per group, including group 0, sorted by group. The directory holds all their
    parts, except for the groups that its share omits.
    """

    source: ClusterId
    """The cluster that was backed up."""
    taken_at: Micros
    """When the backup started, in microseconds since the Unix epoch."""
    machine: str
    """The name of the state machine that was backed up."""
    manifests: tuple[Manifest, ...]
    """The snapshot manifests as they were in the source cluster."""
    listed: GroupList = NO_GROUPS
    """The list of groups in the state of group 0."""
    shares: int = 0
    """The number of nodes among which the placed groups are divided, or 0 if every node has all groups."""

    def placed_on(self, voters: Collection[NodeId]) -> dict[GroupId, list[NodeId]]:
        """Return the founding nodes that have each placed group."""
        omitted = {node: Share.of(node, self.shares).omitted(self.listed) for node in voters if self.shares}
        return {
            group: [node for node in voters if group not in omitted.get(node, ())]
            for group in self.listed.placements
        }

    def encode(self) -> bytes:
        """Encode the content of the file `restored`."""
        if self.listed.cluster is not None:
            return encode_checksummed(
                _MAGIC, _WITH_SPLITS if self.listed.has_derived_groups else _WITH_PLACEMENT, self
            )
        shares = any(manifest.shared for manifest in self.manifests)
        return encode_checksummed(_MAGIC, _WITH_SHARED if shares else FORMAT, self)


class RestoreWriter:
    """Writes one restored data directory.

    Call `begin`, then `store_part` for every part, then `finish`. After an error, call `abort`.
    """

    def __init__(self, disk: Disk, failpoints: Failpoints = INERT) -> None:
        self._disk = with_failpoints(disk, failpoints)

    async def begin(self) -> None:
        """Claim an empty directory by creating the marker file `restoring`.

        Raises:
            StorageRefused: the directory is not empty. Nothing was changed.
            DiskError: the marker could not be written. The directory is emptied again if possible.
        """
        names = await self._disk.names()
        if RESTORING in names:
            raise StorageRefused(INTERRUPTED_RESTORE)
        if names:
            raise StorageRefused(
                f"the directory is not empty (it holds {names[0]}): a restore makes a new node and never "
                "overwrites an existing directory"
            )
        try:
            disk = at_step(self._disk, "restore.begin")
            await disk.allocate(RESTORING, SECTOR)
            await disk.sync_names()
        except DiskError:
            with suppress(DiskError):
                await self.abort()
            raise

    async def store_part(self, manifest: Manifest, number: int, content: bytes) -> None:
        """Write one snapshot part, numbered from 1. Raises DiskFull or DiskError on failure."""
        await write_snapshot_part(self._disk, manifest.part_name(number), content)

    async def finish(self, restored: Restored, node: NodeId) -> DirectoryIdentity:
        """Write the file `restored` and a new node's identity, then remove the marker. Raises DiskError on failure."""
        await write_file(at_step(self._disk, "restore.finish"), FILE, [restored.encode()])
        identity = DirectoryIdentity(node, None, restored.machine)
        await save_identity(self._disk, identity)
        await reach(self._disk, "restore.finish.before_ready")
        await self._disk.remove(RESTORING)
        await reach(self._disk, "restore.finish.before_ready_sync")
        await self._disk.sync_names()
        return identity

    async def abort(self) -> None:
        """Empty the directory again, removing the marker file last. Raises DiskError on failure."""
        names = await self._disk.names()
        if FILE in names and RESTORING not in names:
            # The restore had finished. Bring the marker back first, so that a crash from here on cannot leave a
            # directory that looks usable. A rename needs no free space.
            await self._disk.rename(FILE, RESTORING)
            await self._disk.sync_names()
            names = await self._disk.names()
        disk = at_step(self._disk, "restore.give_up")
        for name in names:
            if name != RESTORING:
                await disk.remove(name)
        await self._disk.sync_names()  # also when nothing was left: an earlier attempt may have removed it
        if RESTORING in names:
            await remove_files(self._disk, [RESTORING])


async def load_restored(disk: Disk) -> Restored | None:
    """Read the record of where a restored directory came from. Return None if the directory was not restored.

    Raises:
        LogDamaged: the file is corrupt.
        StorageRefused: the file has an unsupported format version.
    """
    return await load_checksummed(
        disk, FILE, _MAGIC, Restored, FORMAT, _WITH_SHARED, _WITH_PLACEMENT, _WITH_SPLITS
    )


async def adopt_restored_state(
    disk: Disk,
    restored: Restored,
    cluster: ClusterId,
    membership: Membership,
    node: NodeId,
) -> Mapping[GroupId, SnapshotMeta]:
    """Write manifests that assign the restored snapshots to a new cluster. Return where each group's log begins.

    Safe to repeat after a failed attempt, even with a different cluster id.

    Raises:
        StorageRefused: snapshot parts or shares are missing, or `cluster` is the cluster that was backed up.
        DiskError: a disk operation failed. The directory stays uninitialised.
    """
    if cluster == restored.source:
        raise StorageRefused(
            f"the state in this directory is from cluster {cluster:016x}: a restore makes a new cluster and never "
            "goes back into the old one, whose members hold other entries under the same indexes"
        )
    if problem := why_shares_incomplete(membership.voters, restored.shares):
        raise StorageRefused(problem)
    placed = restored.placed_on(membership.voters)
    if restored.listed.changes:
        await save_group_list(disk, restored.listed.restored_on(cluster, placed))
    bases: dict[GroupId, SnapshotMeta] = {}
    for manifest in restored.manifests:
        members = membership
        if (nodes := placed.get(manifest.group)) is not None:
            if node not in nodes:
                continue
            members = Membership.of_voters([member for member in membership.members if member.id in nodes])
        await _check_parts(disk, manifest)
        # The state reflects the features that the old cluster used, so keep its versions: older releases must stay
        # out.
        versions = manifest.meta.membership.membership.versions
        restored_at = manifest.meta.last.index
        calls = membership.calls if manifest.group == META_GROUP else b""  # other leaders record their own
        members = msgspec.structs.replace(members, versions=versions, calls=calls, restored_at=restored_at)
        meta = msgspec.structs.replace(manifest.meta, membership=MembershipAt(0, members))
        await commit_snapshot(disk, msgspec.structs.replace(manifest, cluster=cluster, meta=meta))
        bases[manifest.group] = meta
    return bases


async def _check_parts(disk: Disk, manifest: Manifest) -> None:
    names = await disk.names()
    for part, name in zip(manifest.parts, manifest.part_names, strict=True):
        if name not in names or await disk.size(name) != part.length:
            raise StorageRefused(f"{name} of the restored state is missing or cut off: {_RETRY_ADVICE}")
