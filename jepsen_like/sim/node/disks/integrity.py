"""Checks that a host's disk keeps everything reported as durable, across crashes, damage and restarts.

`ExpectedDisk` models what the disk must hold for one group. `DiskIntegrity` owns these models for a host, and
compares them with what recovery finds. `SnapshotWatch` detects when snapshots become durable.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence

from jepsen_like.sim.disk_image import DiskImage, Snapshot, Write
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.images import DiskContent, StoredSnapshot, content_of, image_of, snapshots_on
from jepsen_like.sim.node.disks.snapshot_states import SnapshotStates
from jepsen_like.sim.verdict import Violation
from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Index, NodeId
from raftlog.core.persistent_state import HardState, empty_log
from raftlog.storage import LogDamaged, StorageRefused
from raftlog.storage.snapshots.manifest import is_manifest
from raftlog.testing.disk_contents import DiskContents, DiskEvent, NameRemoved, NamesSynced, Renamed


class ExpectedDisk:
    """A model of what one host's disk must hold for one group.

    Implements the `Disk` of `jepsen_like.sim.invariants.history.durability`.

    Invariants:
    - `durable` is what the node was told is synced.
    - `written` is `durable` plus the writes in `pending`, in order.
    """

    def __init__(self, image: DiskImage) -> None:
        self.durable = image
        self.written = image.copy()
        self.pending: deque[Write] = deque()

    def write_queued(self, write: Write) -> None:
        """Record a write that the node has queued for the disk."""
        self.written.apply_write(write)
        self.pending.append(write)

    def write_synced(self, write: Write) -> None:
        """Record that the node was told its oldest pending write is durable."""
        assert self.pending, "a write was reported durable, but was never queued"
        oldest = self.pending.popleft()
        assert oldest is write, "writes were reported durable out of order"
        before = self.durable.hard_state
        self.durable.apply_write(write)
        self.durable.hard_state = before.later_of(self.durable.hard_state)  # `hard_state_synced` may be ahead

    def hard_state_synced(self, write: Write) -> None:
        """Record that a write's term and vote were reported durable ahead of its entries."""
        if write.hard_state is not None:
            term, vote = write.hard_state.term, write.hard_state.vote
            commit = min(write.hard_state.commit, self.durable.last.index)
            self.durable.hard_state = self.durable.hard_state.later_of(HardState(term, vote, commit))

    def set_snapshot(self, newest: Snapshot | None) -> None:
        """Record the newest intact snapshot on the disk."""
        self.durable.snapshot = self.written.snapshot = newest

    def healed(self) -> None:
        """Record that the log has regained all entries lost to damage."""
        self.durable.impaired = self.written.impaired = False

    def check_recovered(self, name: str, image: DiskImage, *, damaged: bool = False) -> None:
        """Compare the model with what recovery found. `damaged` says that the disk was corrupted beforehand.

        Raises:
            Violation: durable data is gone and the log does not report the loss, or an undamaged log reports a loss.
        """
        # Term and vote must survive even damage: a node that forgets them could vote twice in one term.
        self._check_hard_state(name, image)
        if damaged and image.impaired:
            return  # the node knows that entries are missing, and does not vote until it has them again
        base, snapshot = image.base.last.index, image.snapshot_index
        if base > snapshot:
            raise Violation(
                "I8", f"{name} comes back with a log from {image.base.last} and the state at {snapshot}"
            )
        if not damaged and snapshot < self.durable.snapshot_index:
            durable_index = self.durable.snapshot_index
            raise Violation(
                "I11",
                f"{name} reported a snapshot at {durable_index} durable, but recovers one at {snapshot}",
            )
        # A queued mark may survive a crash without a sync. W19 has checked that the node had reason to write the mark.
        if image.impaired and not (self.durable.impaired or self.written.impaired):
            raise Violation("D10", f"{name} reports lost entries, but its disk was not damaged")
        if self._contains(image.base.last):
            self._check_entries(name, image)

    def _check_hard_state(self, name: str, image: DiskImage) -> None:
        hard, recovered = self.durable.hard_state, image.hard_state
        if recovered.term < hard.term:
            raise Violation(
                "I2", f"{name} reported term {hard.term} durable, but recovers term {recovered.term}"
            )
        if recovered.term == hard.term and hard.vote not in (None, recovered.vote):
            raise Violation(
                "I2", f"{name} reported its vote for {hard.vote} durable, but recovers {recovered.vote}"
            )

    def _contains(self, base: EntryId) -> bool:
        """Return whether the durable log reaches `base`. If not, a fetched snapshot has replaced the whole log."""
        if base.index <= self.durable.base.last.index:
            return True
        entry = self.durable.entry_at(base.index)
        return entry is not None and entry.id == base

    def _check_entries(self, name: str, image: DiskImage) -> None:
        first_pending = self._first_pending_index
        for entry in self.durable.entries:
            if first_pending is not None and entry.index >= first_pending:
                return
            if entry.index <= image.base.last.index:
                continue
            same = image.entry_at(entry.index)
            if same is None or same.checksum != entry.checksum or not same.intact():
                replacement = "nothing" if same is None else f"{same.id}, intact: {same.intact()},"
                raise Violation(
                    "I11", f"{name} reported {entry.id} durable, but recovers {replacement} in its place"
                )

    @property
    def _first_pending_index(self) -> Index | None:
        """The first index from which pending writes may have replaced durable entries."""
        firsts = [write.entries[0].index for write in self.pending if write.entries]
        return min(firsts, default=None)


class DiskIntegrity:
    """The checks of one host's disk at each start, crash and snapshot, which also feed the groups' checkers.

    Invariants:
    - `groups` is empty until the disk is initialised.
    - `damaged_now` implies `damaged`.
    """

    def __init__(
        self,
        context: NodeTierContext,
        states: SnapshotStates,
        name: str,
        id: NodeId,
        platter: Callable[[], DiskContents],
    ) -> None:
        """Create the checks. `platter` returns the disk's content, which is a new object after each process exit."""
        self._context = context
        self._states = states
        self._name = name
        self._id = id
        self._platter = platter
        self.groups: dict[GroupId, ExpectedDisk] = {}
        """The expected content of each group that this host has created and not yet removed."""
        self._listed = NO_GROUPS
        """The latest group list that was durable on this disk."""
        self.damaged = False
        """Whether synced data was damaged and has not been repaired yet."""
        self.damaged_now = False
        """Whether synced data was damaged since a node last started on this disk."""
        self._impaired: set[GroupId] = set()
        """The groups that recovered with missing entries, as reported to their checkers."""
        self._damaged_files: frozenset[str] = frozenset()
        """Damaged files that a node may still read."""
        self._stored: Sequence[StoredSnapshot] = ()
        """The durable snapshots, as of the last time that a node ran."""
        self._lost_children: dict[GroupId, EntryId] = {}
        """The seal of each child whose first snapshot was damaged before this host had created the child."""
        self._snapshots: SnapshotWatch | None = None
        """The snapshot watch, or None while no node runs."""
        self._seen_snapshot_ids: set[int] = set()
        """The ids of all snapshots that were ever on this disk."""

    @property
    def expected(self) -> ExpectedDisk | None:
        """The expected content of group 0, or None until the disk is initialised."""
        return self.groups.get(META_GROUP)

    def initialised(self) -> None:
        """Record the freshly initialised disk as the expected content of group 0."""
        expected = self.groups[META_GROUP] = ExpectedDisk(image_of(self._platter()))
        self._context.checker.prepared(self._id, expected.durable, ())

    def opened(self, group: GroupId) -> ExpectedDisk:
        """Record that the node opened a group, possibly a new group, and return the group's expected content.

        Raises:
            Violation: this host had already removed the group (G2).
        """
        if not self._listed.is_on(group, self._id):
            raise Violation("G2", f"{self._name} reopens a group that it had removed")
        if group not in self.groups:
            self.groups[group] = ExpectedDisk(self._first_image(group))
        return self.groups[group]

    def _first_image(self, id: GroupId) -> DiskImage:
        """Return the content of a new replica. A child begins with its first snapshot, if this host has built it."""
        if self._context.groups[id].parent is not None:
            for stored in snapshots_on(self._platter()):
                if stored.manifest.group == id:
                    self._check_snapshot(stored)
                    meta = stored.snapshot.meta
                    return DiskImage(
                        meta, HardState(meta.last.term, None, meta.last.index), [], stored.snapshot
                    )
            self._context.trace.count("event/child-began-empty")
        return self._empty_image(id)

    def _empty_image(self, group: GroupId) -> DiskImage:
        listed = self._context.groups[group].listed
        assert listed is not None, "group 0 is initialised, and never starts from an empty image"
        return DiskImage(empty_log(listed.membership).base, HardState())

    def list_durable(self, listed: GroupList) -> None:
        """Record that a group list is durable, and stop expecting data of removed groups and moved replicas.

        Raises:
            Violation: a newer list was durable on this disk before (G2).
        """
        if listed.changes < self._listed.changes:
            raise Violation("G2", f"{self._name} had the list {self._listed}, and comes back with {listed}")
        if listed.changes > self._listed.changes:
            self._context.list_applied(self._name, listed)
            before, self._listed = self._listed, listed
            for group in list(self.groups):
                if listed.stored_since(group, self._id) != before.stored_since(group, self._id):
                    self._replica_deleted(group)
            self._check_repaired()

    def _replica_deleted(self, id: GroupId) -> None:
        del self.groups[id]
        self._impaired.discard(id)
        group = self._context.groups[id]
        if group.replicas is not None and not self._listed.was_removed(id):
            self._context.trace.count("event/replica-deleted")
            with group.naming_violations():
                group.replicas.deleted(self._id)
                group.checker.replica_deleted(self._id)

    def disk_event(self, event: DiskEvent) -> None:
        """Pass a disk event to the snapshot watch, and check whether the event removed a damaged file."""
        if self._snapshots is None:
            return
        try:
            self._snapshots.disk_event(event)
            if isinstance(event, NameRemoved | Renamed):
                self._check_repaired()
        except AssertionError as violation:
            self._context.fail_run(violation)

    def damage(self, files: Sequence[str]) -> None:
        """Record that the disk was damaged while its node was down. `files` lists damaged snapshot files."""
        self.damaged = self.damaged_now = True
        self._damaged_files = frozenset(files)
        self._lost_children = {
            manifest.group: manifest.meta.last
            for manifest in (stored.manifest for stored in self._stored)
            if self._is_future_child(manifest.group)
            and self._damaged_files & {manifest.name, *manifest.part_names}
        }

    def recovered(self, content: DiskContent) -> None:
        """Check what a starting node recovered against the expected content, then expect the recovered content."""
        context = self._context
        try:
            images = self._compare(content, damaged=self.damaged_now)
            if self.damaged_now:
                self._report_damage(images)
            self.damaged_now = False
            self.groups = {group: ExpectedDisk(image) for group, image in images.items()}
            self._snapshots = SnapshotWatch(self._platter(), self._snapshots_changed)
            self._check_repaired()
        except AssertionError as violation:
            context.fail_run(violation)

    def _compare(self, content: DiskContent, *, damaged: bool = False) -> dict[GroupId, DiskImage]:
        """Check each group's recovered image and return the images. A missing group counts as newly created."""
        self.list_durable(content.listed)
        if back := [group for group in content.images if not self._listed.is_on(group, self._id)]:
            raise Violation("G2", f"{self._name} recovers the groups {back}, which have ended")
        images = {group: self._empty_image(group) for group in self.groups if group not in content.images}
        images |= content.images
        for group, expected in self.groups.items():
            with self._context.groups[group].naming_violations():
                expected.check_recovered(self._name, images[group], damaged=damaged)
        return images

    def _report_damage(self, images: Mapping[GroupId, DiskImage]) -> None:
        impaired = [group for group, image in images.items() if image.impaired]
        self._context.effects.count("damage-impairs" if impaired else "damage-mended")
        if len(impaired) > 1:
            self._context.effects.count("damage-impairs-groups")
        for group in impaired:
            if self.expected is not None:
                before = (
                    self.groups[group].durable.copy() if group in self.groups else self._empty_image(group)
                )
                self._context.groups[group].checker.damaged(self._id, before)
                self._impaired.add(group)

    def _snapshots_changed(self, snapshots: Sequence[StoredSnapshot]) -> None:
        """Check each newly durable snapshot, and update every group's expected snapshot."""
        for stored in snapshots:
            if not self._is_future_child(stored.manifest.group):
                self._check_snapshot(stored)
        newest = {stored.manifest.group: stored.snapshot for stored in snapshots}
        for group, expected in self.groups.items():
            expected.set_snapshot(newest.get(group))
        self._stored = snapshots
        if self._lost_children:
            self._check_repaired()

    def _is_future_child(self, id: GroupId) -> bool:
        """Return whether a group's snapshots may be from a withdrawn attempt. `opened` checks those that remain."""
        group = self._context.groups.get(id)
        return id not in self.groups and (group is None or group.parent is not None)

    def _check_snapshot(self, stored: StoredSnapshot) -> None:
        if stored.manifest.id.value in self._seen_snapshot_ids:
            return
        self._seen_snapshot_ids.add(stored.manifest.id.value)
        group = self._context.groups[stored.manifest.group]
        with group.naming_violations():
            if not self._context.diverged:
                group.checker.snapshot_stored(self._id, stored.snapshot)
            new = self._states.record_snapshot(self._name, stored, self._platter())
        self._context.trace.count("event/snapshot-taken" if new else "event/snapshot-fetched")
        if group.listed is not None and not new:
            self._context.trace.count("event/group-snapshot-fetched")

    def group_started(self, group: GroupId) -> None:
        """Report a repair that completed before the group's checker learned of the restarted node."""
        if group in self._impaired and not self.groups[group].durable.impaired:
            self.healed(group)

    def healed(self, group: GroupId) -> None:
        """Record that a group's log has regained all entries lost to damage."""
        self.groups[group].healed()
        self._impaired.discard(group)
        self._context.groups[group].checker.healed(self._id)
        self._context.trace.count("event/impaired-healed")
        self._check_repaired()

    def _check_repaired(self) -> None:
        """Mark the disk as repaired once all lost entries and children are back, and no damaged file remains."""
        if not self.damaged or self.damaged_now or self._damaged_files & self._platter().names.keys():
            return
        if any(expected.durable.impaired for expected in self.groups.values()):
            return
        if any(self._owes_child(child, seal) for child, seal in self._lost_children.items()):
            return
        self._lost_children = {}
        self.damaged = False
        if self._damaged_files:
            self._context.trace.count("event/snapshot-replaced")
        self._damaged_files = frozenset()
        self._context.disk_budget.mark_repaired(self._name)
        self._context.trace.note(self._name, "heal", "has again all it ever promised")

    def _owes_child(self, child: GroupId, seal: EntryId) -> bool:
        """Return whether a split may count this disk among the majority with a child's state, which the disk lacks.

        The node cannot report that loss, because its log has no record of the child.
        """
        if any(each.manifest.group == child and each.manifest.meta.last >= seal for each in self._stored):
            return False
        listed = self._context.listed
        if listed.find(child) is not None:
            return listed.topology.birth_of(child) == seal and listed.is_on(child, self._id)
        return any(
            child in split.children_of(split.next_parent).values()
            for split in listed.splits
            if split.attempt is not None and split.next_parent is not None
        )

    def node_ended(self) -> None:
        """Stop watching snapshots. The next start checks whatever happens to the disk in between."""
        self._snapshots = None

    def lost_power(self) -> None:
        """Check the disk immediately after a power failure, without waiting for the node to restart."""
        if self.expected is None or self.damaged_now:
            return
        try:
            self.check_after_crash(content_of(self._platter()))
        except (LogDamaged, StorageRefused) as refused:
            self._context.fail_run(
                Violation("recovery", f"{self._name} lost power, and its log is refused: {refused}")
            )
        except AssertionError as violation:
            self._context.fail_run(violation)
        for group, expected in self.groups.items():
            # The checker keeps the old `expected` until the node starts again.
            expected.written = expected.durable.copy()
            self.groups[group] = ExpectedDisk(expected.durable)

    def check_after_crash(self, content: DiskContent) -> None:
        """Check what a crash left on the disk.

        Raises:
            Violation: durable data is missing, or a committed entry is no longer on a quorum of disks.
        """
        for id, image in self._compare(content).items():
            group, expected = self._context.groups[id], self.groups.setdefault(id, ExpectedDisk(image))
            expected.durable = image
            with group.naming_violations():
                group.checker.disk_found(self._id, expected)


class SnapshotWatch:
    """Detects durable snapshots from disk events, without trusting the node.

    A snapshot counts once the directory is synced and all its checksums are verified.
    """

    def __init__(self, platter: DiskContents, changed: Callable[[Sequence[StoredSnapshot]], None]) -> None:
        """Call `changed` with the intact snapshots, oldest first, now and after each change."""
        self._platter = platter
        self._changed = changed
        self._touched = False
        self._update(snapshots_on(platter))

    def disk_event(self, event: DiskEvent) -> None:
        """Rescan the snapshots when a directory sync follows a change to a manifest."""
        match event:
            case Renamed(old=old, new=new):
                self._touched |= is_manifest(old) or is_manifest(new)
                self._forget(old)
                if new.endswith(".part.bad"):  # a quarantine renames the parts before the manifest
                    self._update(
                        [stored for stored in self._durable if old not in stored.manifest.part_names]
                    )
            case NameRemoved(name=name):
                self._touched |= is_manifest(name)
                self._forget(name)
            case NamesSynced() if self._touched:
                self._touched = False
                self._update(snapshots_on(self._platter))
            case _:
                pass

    def _forget(self, name: str) -> None:
        """Stop counting on a removed snapshot at once: the removal may survive a crash without a directory sync."""
        remaining = [stored for stored in self._durable if stored.manifest.name != name]
        if len(remaining) < len(self._durable):
            self._update(remaining)

    def _update(self, snapshots: Sequence[StoredSnapshot]) -> None:
        self._durable = snapshots
        self._changed(snapshots)
