"""Backs up a running cluster by downloading a snapshot of each group into one file (`raftlog backup`).

`back_up` runs one `_GroupCopy` per group, which tries one node after another until a download is complete.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import count
from pathlib import Path

import msgspec

from raftlog.admin import (
    Forbidden,
    GroupStatus,
    Operator,
    Refused,
    StatusReply,
    Unreachable,
)
from raftlog.admin.codec import ListedMachine
from raftlog.admin.port import StillExporting
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.status import NodeStatuses, cluster_statuses
from raftlog.admin.snapshots import BadResponse, NoSnapshot, SnapshotDownload, take_snapshot
from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, ClusterId, EntryId, GroupId, Index
from raftlog.core.topology import Topology
from raftlog.node.reporting.conditions import Problem
from raftlog.recovery.backup.checkpoints import CheckpointLate, CheckpointLost, Checkpoints, uncut_warnings
from raftlog.recovery.backup.format import Header
from raftlog.recovery.backup.splits import has_lost_keys, required_entry
from raftlog.recovery.backup.writer import BackupWriter
from raftlog.storage.snapshots import Manifest
from raftlog.util.clock import Clock
from raftlog.util.failpoints import INERT, Failpoints
from raftlog.util.version import __version__

_RETRY_SECONDS = 0.5
_MAX_BROKEN_TRANSFERS = 10
"""How many downloads of a group may fail after starting, before the backup is abandoned."""
_NO_SPACE_ADVICE = (
    "A backup needs space for a snapshot on a node's own disk: enlarge that disk, or add --latest to copy the last "
    "snapshot, which lacks later writes"
)
_MAX_ATTEMPTS = 10
"""How often a backup starts over while state machines are being added, removed or split, or checkpoints are lost."""


class CannotBackUp(Exception):
    """The backup failed and left no file. The message gives the reason for each node."""


class BackupProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of copying one group from one node into a backup."""

    node: str
    group: GroupId
    fetching: bool
    """Whether the download has begun. False while the node is still writing its snapshot."""
    done: int
    """The bytes written or downloaded so far."""
    total: int | None
    """The snapshot's size in bytes, or None if it is not known yet."""


class BackedUpGroup(msgspec.Struct, frozen=True, kw_only=True):
    """One group in a finished backup, and where its snapshot came from."""

    group: GroupId
    last: EntryId
    size: int
    node: str
    """The name of the node that provided the snapshot."""
    address: str
    name: str = ""
    """The state machine's name. Empty if the cluster has only ever had one state machine."""


class Backup(msgspec.Struct, frozen=True):
    """A description of a complete, durable backup file."""

    header: Header
    groups: tuple[BackedUpGroup, ...]
    size: int


class BackupOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a backup."""

    latest: bool = False
    """Use the newest existing snapshot, instead of taking a new snapshot that has all acknowledged writes."""
    accept_torn: bool = False
    """Allow `latest` for a state machine with attached groups, whose transactions may then be torn."""
    from_leader: bool = False
    """Prefer the leader as the source. Otherwise the leader is tried last, to spare it the load."""
    replace: bool = False
    """Overwrite the file if it exists."""
    stall_timeout: float = 30.0
    """Seconds without progress after which the backup gives up."""
    omitted: frozenset[GroupId] = frozenset()
    """Groups other than 0 to leave out. Such a file can be read, but not restored."""


class _StartOver(Exception):
    """The groups that are copied so far do not fit the remaining groups. The message says why."""


class _MachinesChanged(_StartOver):
    """The state machines listed in group 0's snapshot are no longer the cluster's."""

    def __init__(self) -> None:
        super().__init__("state machines were added or removed")


async def back_up(
    operator: Operator,
    addresses: Sequence[str],
    file: Path,
    *,
    clock: Clock,
    options: BackupOptions,
    on_progress: Callable[[BackupProgress], None] = lambda step: None,
    on_note: Callable[[str], None] = lambda text: None,
    failpoints: Failpoints = INERT,
) -> Backup:
    """Write the state of every group of the cluster at `addresses` to `file`.

    One address is enough, because the other members are discovered. Only a manifest and one part (8 MiB) are in
    memory at a time.

    Group 0 comes first, and the list in its snapshot determines which groups follow. If one of those groups is
    removed before it is copied, or has released its state after a split, the backup starts over. A parent that is only
    sealed still has every write from before the backup. `on_note` receives the reason when the backup begins to wait
    for a placed group, or repeats a failed snapshot.

    If an empty parent of a finished split cannot be copied, the backup omits all such parents, and also removes them
    from its list. They have only old events, which no backup has.

    A state machine and its attached groups are copied at one checkpoint. `latest` has no checkpoint, so it needs
    `accept_torn` for such groups, and `on_note` then gets a warning.

    Raises:
        CannotBackUp: no node can provide some group's state, or transactions may be torn.
        CannotWrite: the file cannot be written.
    """
    cluster = _Cluster(operator, await _find_cluster(operator, addresses))
    await cluster.refresh()
    header = Header(cluster=cluster.id, taken_at=clock.wall(), release=__version__, groups=(META_GROUP,))
    with BackupWriter(file, header, replace=options.replace, failpoints=failpoints) as writer:
        copy = partial(_GroupCopy, operator, cluster, writer, options, on_progress, on_note)
        reason = ""
        for attempt in range(_MAX_ATTEMPTS):
            checkpoints = Checkpoints(operator)
            keeping = asyncio.create_task(checkpoints.keep(cluster.addresses_of))
            try:
                first = await copy(checkpoints, META_GROUP).run(renew=attempt > 0)
                further = [await copy(checkpoints, group).run() for group in writer.header.groups[1:]]
            except _StartOver as error:
                reason = str(error)
                await asyncio.sleep(_RETRY_SECONDS)
                await cluster.refresh()
            else:
                writer.commit()
                for warning in uncut_warnings(cluster.listed) if options.latest else ():
                    on_note(warning)
                return Backup(writer.header, (first, *further), writer.size)
            finally:
                keeping.cancel()
    raise CannotBackUp(f"{reason} during each of {_MAX_ATTEMPTS} attempts: try again")


async def _find_cluster(operator: Operator, addresses: Sequence[str]) -> dict[str, StatusReply]:
    """Return the status of the members at these addresses.

    Raises CannotBackUp unless they all belong to one cluster.
    """
    answers = await operator.statuses(addresses)
    members = _members(answers)
    if not members:
        reasons = "; ".join(
            f"{address} waits for `raftlog init`" if isinstance(answer, StatusReply) else str(answer)
            for address, answer in answers.items()
        )
        raise CannotBackUp(f"there is no cluster to take a backup of: {reasons}")
    clusters = sorted({status.cluster_id for status in members.values()})
    if len(clusters) > 1:
        listed = " and ".join(f"{cluster:016x}" for cluster in clusters)
        raise CannotBackUp(
            f"these nodes belong to different clusters, {listed}: name the nodes of one cluster"
        )
    return members


def _members(answers: NodeStatuses) -> dict[str, StatusReply]:
    return {
        address: answer
        for address, answer in answers.items()
        if isinstance(answer, StatusReply) and answer.cluster_id and answer.groups
    }


def _meta_group_applied(status: StatusReply) -> Index:
    return next((group.applied for group in status.groups if group.group == META_GROUP), 0)


class _Cluster:
    """The known members of the cluster that is being backed up, with their latest status."""

    def __init__(self, operator: Operator, members: dict[str, StatusReply]) -> None:
        self._operator = operator
        self._addresses = set(members)
        self.members = members
        """The latest status of each responding member, by address."""
        self.id = ClusterId(next(iter(members.values())).cluster_id)
        self.listed = NO_GROUPS
        """The list of groups in the snapshot of group 0 that is being backed up."""
        self.listed_at: Index = 0
        self.failed: set[str] = set()
        """The addresses of the members that have stopped responding, or could not write a snapshot."""
        self.omits_parents = False
        """Whether an empty parent has failed, so that the backup omits all empty parents."""

    def has_leaderless_parent(self) -> bool:
        return any(view.is_stopped_parent for view in group_views(self.members.values()))

    def groups(self) -> tuple[GroupId, ...]:
        """Return the sorted groups to back up.

        Without a group list, these include the groups that a program created directly.
        """
        unlisted = {
            GroupId(group.group)
            for status in self.members.values()
            for group in status.groups
            if not self.listed.changes and all(machine.group != group.group for machine in status.machines)
        }
        return tuple(sorted({META_GROUP, *(listed.id for listed in self.listed.groups), *unlisted}))

    def present_groups(self) -> set[int]:
        """Return the current groups, according to the member that has applied the most of group 0."""
        status = max(self.members.values(), key=_meta_group_applied)
        return {group.group for group in status.machines or status.groups}

    def addresses_of(self, group: GroupId) -> list[str]:
        """Return the addresses of the members that have a replica of a group."""
        return [
            address
            for address, status in self.members.items()
            if any(each.group == group for each in status.groups)
        ]

    def attached_to(self, home: GroupId) -> dict[int, GroupId]:
        """Return a home's attached groups by number, according to the latest status or to the copied list."""
        if self.listed.placement_of(home) is not None:  # no home; spare each of many shards the work below
            return {}
        machines = max(self.members.values(), key=_meta_group_applied).machines
        return Topology.of_status(machines).attached_to(home) | self.listed.topology.attached_to(home)

    def placed(self, group: GroupId) -> ListedMachine | None:
        """Return the current nodes of a placed group, or None if the group is on all nodes."""
        machines = max(self.members.values(), key=_meta_group_applied).machines
        return next((machine for machine in machines if machine.group == group and machine.replicas), None)

    def unreachable_nodes(self, placed: ListedMachine) -> list[str]:
        """Return the names of a placed group's nodes that did not report their status."""
        statuses = self.members.values()
        names = {member.id: member.name for status in statuses for member in status.groups[0].members}
        missing = set(placed.nodes) - {status.node_id for status in statuses}
        return sorted(names.get(node, f"{node:016x}") for node in missing)

    def has_removed(self, group: GroupId) -> bool:
        """Return whether a group was removed after the snapshot of group 0 that is in the backup."""
        is_later = any(_meta_group_applied(status) > self.listed_at for status in self.members.values())
        return is_later and self.listed.find(group) is not None and group not in self.present_groups()

    async def refresh(self) -> None:
        """Request the status of all members again, including newly discovered members."""
        answers = _members(await cluster_statuses(self._operator, sorted(self._addresses)))
        members = {address: status for address, status in answers.items() if status.cluster_id == self.id}
        self._addresses |= set(members)
        self.members = members or self.members


class _GroupCopy:
    """Copies one group into the backup, trying one node after another until a download is complete."""

    def __init__(
        self,
        operator: Operator,
        cluster: _Cluster,
        writer: BackupWriter,
        options: BackupOptions,
        on_progress: Callable[[BackupProgress], None],
        on_note: Callable[[str], None],
        checkpoints: Checkpoints,
        group: GroupId,
    ) -> None:
        self._checkpoints = checkpoints
        self._operator = operator
        self._cluster = cluster
        self._group = group
        self._required = required_entry(cluster.listed, group).index
        self._writer = writer
        self._options = options
        self._on_progress = on_progress
        self._on_note = on_note
        self._loop = asyncio.get_running_loop()
        self._progress_at = self._loop.time()
        self._broken_transfers = 0
        self._takes_snapshot = not options.latest
        self._errors: dict[str, Exception] = {}
        """The last error of each node, by address."""

    async def run(self, *, renew: bool = False) -> BackedUpGroup:
        """Copy the group. `renew` forces a new snapshot. Raises CannotBackUp, CannotWrite or _StartOver."""
        self._takes_snapshot |= renew
        start = self._writer.position()
        is_announced = False
        while True:
            denied, lost = False, 0
            self._takes_snapshot |= self._lacks_snapshot()  # the only snapshot may leave with its replica
            for address, status, replica in (candidates := self._candidates()):
                try:
                    return await self._copy_from(address, status, replica)
                except (CheckpointLate, CheckpointLost) as error:
                    self._errors[address] = error
                    lost += isinstance(error, CheckpointLost)
                except (Unreachable, Refused, NoSnapshot, BadResponse) as error:
                    self._errors[address] = error
                    self._broken_transfers += isinstance(error, NoSnapshot | BadResponse)
                    denied |= isinstance(error, Forbidden)
                    if isinstance(error, Unreachable | NoSnapshot):
                        self._cluster.failed.add(address)
                    if self._group != META_GROUP:  # copying group 0 restarts the file anyway
                        self._writer.rewind(start)
            if self._cluster.has_removed(self._group):
                raise _MachinesChanged
            if self._group in self._cluster.listed.empty_parents:
                self._cluster.omits_parents = True
                raise _StartOver(f"a former shard could not be copied ({self._reasons()})")
            stalled = self._loop.time() - self._progress_at > self._options.stall_timeout
            if lost and (stalled or lost == len(candidates)):
                raise _StartOver(f"a checkpoint was lost (group {self._group}: {self._reasons()})")
            if candidates and all(_lacks_space(self._errors[address]) for address, _, _ in candidates):
                raise CannotBackUp(f"{self._failure()}. {_NO_SPACE_ADVICE}")
            if stalled or denied or self._broken_transfers > _MAX_BROKEN_TRANSFERS:
                raise self._failure()
            has_failed = any(isinstance(error, NoSnapshot) for error in self._errors.values())
            if not is_announced and (has_failed or self._cluster.placed(self._group) is not None):
                is_announced = True
                name = self._cluster.listed.name_of(self._group) or f"group {self._group}"
                self._on_note(f"waiting for {name}: {self._reasons()}")
            await asyncio.sleep(_RETRY_SECONDS)
            await self._cluster.refresh()

    def _lacks_snapshot(self) -> bool:
        """Return whether the group is one of several and has no snapshot on any node, as is common when idle."""
        has_snapshot = any(
            replica.snapshot >= max(self._required, 1) and self._is_established(status, replica)
            for _, status, replica in self._candidates()
        )
        return not has_snapshot and any(len(status.machines) > 1 for status in self._cluster.members.values())

    def _is_established(self, status: StatusReply, replica: GroupStatus) -> bool:
        """Return False for a replica that is arriving, is leaving or was left behind, which may be empty or stale."""
        if replica.applied < self._required:
            return False
        placed = self._cluster.placed(self._group)
        node = status.node_id
        return placed is None or (node in placed.nodes and node in placed.wanted and not replica.outsider)

    def _failure(self) -> CannotBackUp:
        name = self._cluster.listed.name_of(self._group)
        label = f"the state machine {name} (group {self._group})" if name else f"group {self._group}"
        reasons = self._reasons()
        if self._cluster.placed(self._group) is not None:
            reasons += ". If most of its nodes are gone for good, see `raftlog docs sharding#a-lost-shard`"
        return CannotBackUp(f"{label} could not be fetched from any node: {reasons}")

    def _reasons(self) -> str:
        reasons = list(map(str, self._errors.values()))
        placed = self._cluster.placed(self._group)
        if placed is not None and (names := self._cluster.unreachable_nodes(placed)):
            reasons.insert(0, f"no response from {', '.join(names)}")
        return "; ".join(reasons) or "no member runs this state machine; `raftlog status` says why"

    def _candidates(self) -> list[tuple[str, StatusReply, GroupStatus]]:
        """Return the nodes in the order to try.

        The leader comes first or last, as `from_leader` says. Healthy nodes come before others, then the most
        advanced. Replicas that are arriving or have left come after all others.
        """
        # A frozen node or a full disk would otherwise cost a timeout for each of its shards.
        avoids_failed = self._takes_snapshot and self._cluster.placed(self._group) is not None

        def rank(replica: tuple[str, StatusReply, GroupStatus]) -> tuple[bool, bool, bool, bool, int, str]:
            address, status, group = replica
            healthy = status.serving and not status.impairments
            index = group.applied if self._takes_snapshot else group.snapshot
            has_other_role = (group.role == "leader") != self._options.from_leader
            failed = avoids_failed and address in self._cluster.failed
            return (
                not self._is_established(status, group),
                failed,
                has_other_role,
                not healthy,
                -index,
                address,
            )

        replicas = [
            (address, status, group)
            for address, status in self._cluster.members.items()
            for group in status.groups
            if group.group == self._group
        ]
        return sorted(replicas, key=rank)

    async def _copy_from(self, address: str, status: StatusReply, replica: GroupStatus) -> BackedUpGroup:
        download = SnapshotDownload(self._operator, address, self._cluster.id, self._group)
        if not self._options.latest and (attached := self._cluster.attached_to(self._group)):
            await self._checkpoints.begin(address, self._group, attached)
        if self._group in self._checkpoints.wanted:
            encoded = await self._checkpoints.wait_for_manifest(
                address, self._group, lambda done: self._report(status.name, fetching=False, done=done)
            )
            manifest = download.verify(encoded, 0)
        else:
            manifest = await self._newest_manifest(download, status, replica)
        try:
            await self._copy_parts(download, status.name, manifest)
        except Unreachable, Refused:
            self._broken_transfers += 1
            raise
        self._checkpoints.wanted.pop(self._group, None)
        if self._group == META_GROUP and (warning := _old_fault(status)):
            self._on_note(f"keep your earlier backups, because this state is unconfirmed: {warning}")
        return BackedUpGroup(
            group=self._group,
            last=manifest.meta.last,
            size=manifest.size,
            node=status.name,
            address=address,
            name=self._cluster.listed.name_of(self._group),
        )

    async def _newest_manifest(
        self, download: SnapshotDownload, status: StatusReply, replica: GroupStatus
    ) -> Manifest:
        """Return a node's newest snapshot, which the node first takes if the options require that."""
        take = partial(
            take_snapshot,
            self._operator,
            download.address,
            self._group,
            stall_timeout=self._options.stall_timeout,
            on_progress=lambda reply: self._report(status.name, fetching=False, done=reply.written),
        )
        min_index: Index = 0
        if self._cluster.placed(self._group) is not None:
            # Since this status, the replica may have been deleted and created again.
            min_index = replica.applied if self._takes_snapshot else replica.snapshot
        min_index = max(min_index, self._required)
        linearizable = not (self._options.latest and self._is_established(status, replica))
        if self._takes_snapshot or linearizable:
            covers = replica.applied if _old_fault(status) and not linearizable else 0
            min_index = max(min_index, (await take(linearizable=linearizable, covers=covers)).index)
        with suppress(StillExporting):
            manifest = await download.manifest(min_index)
            # The node may offer the export of an older snapshot, which another caller has just asked for.
            if self._takes_snapshot or linearizable or manifest.meta.last.index >= replica.snapshot:
                return manifest
        # A request for a snapshot that exists waits for its export, and reports the progress.
        min_index = max(min_index, replica.snapshot, 1)
        await take(covers=min_index)
        return await download.manifest(min_index)

    async def _copy_parts(self, download: SnapshotDownload, node: str, manifest: Manifest) -> None:
        def report(done: int) -> None:
            self._report(node, fetching=True, done=done, total=manifest.size)

        async with aclosing(download.parts(manifest, on_bytes=report)) as parts:
            head, fetched = await download.read_head(parts)
            if self._group == META_GROUP:
                self._begin_file(manifest, head.groups or NO_GROUPS)
            elif has_lost_keys(self._cluster.listed, self._group, head.seal):
                raise _MachinesChanged
            if not (
                self._options.latest or self._checkpoints.add_attached(self._group, self._cluster.listed)
            ):
                raise _MachinesChanged
            listed, content = self._cluster.listed, _joined(fetched, parts)
            if self._group == META_GROUP and head.groups not in (None, listed):
                await self._writer.add_with_head(
                    manifest, content, msgspec.structs.replace(head, groups=listed)
                )
                return
            self._writer.add_manifest(manifest)
            numbers = count(1)
            async for part in content:
                self._writer.add_part(manifest, next(numbers), part)

    def _begin_file(self, manifest: Manifest, groups: GroupList) -> None:
        """Restart the file with a header for the groups that group 0's snapshot lists."""
        cluster = self._cluster
        cluster.listed = groups
        cluster.listed_at = manifest.meta.last.index
        listed = {META_GROUP, *(group.id for group in cluster.listed.groups)}
        if not self._takes_snapshot and listed != cluster.present_groups():
            raise _MachinesChanged
        if self._options.latest and not self._options.accept_torn and (torn := uncut_warnings(groups)):
            raise CannotBackUp(f"{torn[0]}. Leave out --latest, or add --accept-torn")
        if (empty := groups.empty_parents) and (cluster.omits_parents or cluster.has_leaderless_parent()):
            cluster.listed = msgspec.structs.replace(groups.without(empty), changes=groups.changes + 1)
        copied = tuple(group for group in cluster.groups() if group not in self._options.omitted)
        self._writer.restart(msgspec.structs.replace(self._writer.header, groups=copied))

    def _report(self, node: str, *, fetching: bool, done: int, total: int | None = None) -> None:
        if fetching or done:
            self._progress_at = self._loop.time()
        self._on_progress(
            BackupProgress(node=node, group=self._group, fetching=fetching, done=done, total=total)
        )


async def _joined(fetched: list[bytes], rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield and free the parts that are already fetched, and then yield the others."""
    while fetched:
        yield fetched.pop(0)
    async for part in rest:
        yield part


def _lacks_space(error: Exception) -> bool:
    """Return whether a node has no space for a snapshot. Nodes report their failures only as text."""
    return any(cause in str(error) for cause in ("no space", "disk is full"))


def _old_fault(status: StatusReply) -> str:
    """Return a node's warning about a fault in an earlier release's log, or an empty string."""
    return next((each.sentence for each in status.conditions if each.name == Problem.REPLAY_UNCONFIRMED), "")
