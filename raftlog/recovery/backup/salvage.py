"""Makes a backup from the data directories of stopped nodes, after a cluster has lost its quorum.

This is `raftlog salvage`. Each group is rebuilt from the surviving node with the most up-to-date log. The
survivors may lack a placed group altogether. Such a group comes from an earlier backup, or its loss must be accepted.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from enum import StrEnum
from functools import partial
from pathlib import Path

import msgspec

from raftlog.core.deployment import Code
from raftlog.core.entry import Entry, EntryKind, create_entry, decode_commands
from raftlog.core.group_list import NO_GROUPS, GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, NOTHING, EntryId, GroupId, Index
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.deploy import UNCHECKED, DigestsDiffer, LogReplay, OldCodes, Pieces, find_stored_code
from raftlog.machine.applying.faults import NewerCommandVersion, OldCodeUnusable
from raftlog.machine.applying.live_rows import without_table_files
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.routing.division import NotDivisible
from raftlog.machine.saving.stream_format import SnapshotHead, SnapshotRefused, StreamReader
from raftlog.machine.seal import SEAL, SealAction, decode_seal_change
from raftlog.machine.state_machine import ApplyStopped, StateMachine
from raftlog.node.replay.file_readers import UnusableFile, read_entries, read_snapshot, read_stream
from raftlog.node.results import OLD_FAULT_TEXT, REPLAY_DIFFERS_TEXT
from raftlog.node.results.expected_results import OtherHistory, expected_of
from raftlog.recovery.backup.checkpoints import uncut_warnings
from raftlog.recovery.backup.format import Header
from raftlog.recovery.backup.offline_node import OfflineGroup, OfflineNode, initial_log
from raftlog.recovery.backup.reader import BackupContents, BackupReader
from raftlog.recovery.backup.splits import fit_to_list, required_entry, turn_into_child
from raftlog.recovery.backup.writer import BackupWriter, scratch_folder, write_state
from raftlog.storage.snapshots import Manifest, SnapshotId
from raftlog.util.clock import Clock
from raftlog.util.failpoints import INERT, Failpoints
from raftlog.util.version import __version__

_FIRST = EntryId(1, 1)
_REPLAY_ERRORS = (
    UnusableFile,
    SnapshotRefused,
    ApplyStopped,
    NewerCommandVersion,
    OldCodeUnusable,
    LocalFailure,
)


class CannotSalvage(Exception):
    """No backup can be made from the data directories. The message says why."""


class Coverage(StrEnum):
    """How much of a placed group the survivors have."""

    COMPLETE = "complete"
    """The survivors could elect a leader, so they have every committed entry."""
    MINORITY = "minority"
    """A current replica has survived, which may lack the last entries."""
    OUTDATED = "outdated"
    """Only a replica has survived that was arriving, was leaving or had been left behind."""
    MISSING = "missing"


class EarlierBackup(msgspec.Struct, frozen=True):
    """A verified backup of the same cluster, as a further source of placed groups."""

    file: Path
    contents: BackupContents

    def groups_ahead(self, survivors: Mapping[Path, OfflineNode]) -> set[GroupId]:
        """Return the placed groups of which the backup has at least as much as any survivor."""
        best = best_survivors(survivors)
        surviving = {
            group: offline.last
            for group, (directory, offline) in best.items()
            if not offline.why_unusable and _has_keys(directory, offline)
        }
        return {
            state.group
            for state in self.contents.groups
            if self.contents.listed.placement_of(state.group)
            and state.last >= surviving.get(state.group, NOTHING)
        }

    def copy_group(self, group: GroupId, writer: BackupWriter) -> Manifest:
        with self.file.open("rb") as source:
            reader = BackupReader(source, str(self.file))
            manifest = next(manifest for manifest in reader.manifests() if manifest.group == group)
            writer.add_group(manifest, reader.parts_after(manifest))
        return manifest


def coverage_of(survivors: Mapping[Path, OfflineNode], listed: GroupList) -> dict[GroupId, Coverage]:
    """Return how much the survivors have of each placed group in `listed`, except replaced parents."""
    best, coverage = best_survivors(survivors), {}
    intact = {node.identity.node for node in survivors.values() if not node.damage}
    for group, placement in listed.placements.items():
        if listed.topology.is_parent(group):
            continue
        coverage[group] = Coverage.MISSING
        if (parent := _substitute_parent(best, listed, group)) is not None:
            # A voter that has the seal and not the child has stopped just as the child began.
            is_recent = parent[1].last >= placement.floor and not intact.isdisjoint(placement.nodes)
            coverage[group] = Coverage.MINORITY if is_recent else Coverage.OUTDATED
            continue
        if group not in best or (offline := best[group][1]).why_unusable or not _has_keys(*best[group]):
            continue
        replicas = [
            (node.identity.node, replica)
            for node in survivors.values()
            for replica in node.groups
            if replica.group == group
        ]
        # These are the rules of an election. Before the floor, a membership may name replicas that were deleted.
        votes = intact - {node for node, replica in replicas if replica.why_unusable}
        if offline.last >= placement.floor and offline.membership.membership.quorum.agrees(
            votes.__contains__
        ):
            coverage[group] = Coverage.COMPLETE
        elif offline.last != NOTHING:
            has_voter = any(
                node in placement.nodes and node in placement.wanted and not replica.why_unusable
                for node, replica in replicas
            )
            coverage[group] = (
                Coverage.MINORITY if has_voter and offline.last >= placement.floor else Coverage.OUTDATED
            )
    return coverage


def _substitute_parent(
    best: Mapping[GroupId, tuple[Path, OfflineGroup]], listed: GroupList, child: GroupId
) -> tuple[Path, OfflineGroup] | None:
    """Return the parent from which to build a child that has no surviving state, if the parent still has the keys."""

    def has_state(group: GroupId) -> bool:
        return group in best and not best[group][1].why_unusable and best[group][1].last != NOTHING

    if (entry := listed.find(child)) is None or entry.birth is None or has_state(child):
        return None
    parent = entry.birth.parent
    return best[parent] if has_state(parent) and _has_keys(*best[parent]) else None


def _has_keys(directory: Path, offline: OfflineGroup) -> bool:
    """Return False if a group's snapshot was taken after the group had released its state."""
    if offline.snapshot is None:
        return True
    try:
        seal = StreamReader(read_stream(directory, offline.snapshot)).head().seal
    except UnusableFile, SnapshotRefused:
        return True  # the replay reports the error
    return seal is None or not seal.is_released


def best_survivors(survivors: Mapping[Path, OfflineNode]) -> dict[GroupId, tuple[Path, OfflineGroup]]:
    """Return the directory with the most up-to-date usable log for each group, sorted by group.

    The first directory wins a tie.
    """
    candidates: dict[GroupId, list[tuple[Path, OfflineGroup]]] = {}
    for directory, node in survivors.items():
        for offline_group in node.groups:
            candidates.setdefault(offline_group.group, []).append((directory, offline_group))
    listed = latest_list(survivors)

    def rank(candidate: tuple[Path, OfflineGroup]) -> tuple[bool, int, int]:
        _, offline = candidate
        return not offline.why_unusable, offline.last.term, offline.last.index

    return {
        group: max(candidates[group], key=rank)
        for group in sorted(candidates)
        if not listed.was_removed(group)
    }


def latest_list(survivors: Mapping[Path, OfflineNode]) -> GroupList:
    """Return the newest list of groups that any surviving node knew to be committed."""
    return max((node.listed for node in survivors.values()), key=lambda listed: listed.changes)


async def salvage(
    directory: Path,
    offline: OfflineNode,
    file: Path,
    *,
    machine: Callable[[], StateMachine],
    clock: Clock,
    load_machine: Callable[[ListedGroup], Callable[[], StateMachine]] | None = None,
    others: Mapping[Path, OfflineNode] | None = None,
    earlier: EarlierBackup | None = None,
    accept_loss: Collection[str] = (),
    accept_torn: bool = False,
    checked: bool = True,
    replace: bool = False,
    runtime: Mapping[str, str] | None = None,
    on_entry: Callable[[Index], None] = lambda index: None,
    on_warning: Callable[[str], None] = lambda text: None,
    failpoints: Failpoints = INERT,
) -> tuple[Manifest, ...]:
    """Rebuild the state of every group from stopped nodes, and write it to a backup. The directories are only read.

    Each group's newest snapshot is restored and the whole log after it is applied, because it is unknown which of
    the last entries were committed. Entries of other code than the given class run in a helper process, from the
    sources in the directories. Each state temporarily needs as much space next to `file` as it takes in the file. If
    this process is killed, the next salvage to the same name removes that scratch directory.

    The backup has the groups that the rebuilt group 0 lists. A group of which nothing has survived starts empty,
    but only if `accept_loss` names it. A child that has not reached the survivors is built from its
    parent.

    Args:
        directory: a node's data directory.
        offline: the result of `read_offline_node` for that directory.
        file: the backup, which appears only when it is complete and durable.
        machine: creates the state machine for group 0, and for groups that are not listed.
        load_machine: loads the class of a listed group.
        others: further surviving nodes, by directory. Each group is taken from the most up-to-date node.
        earlier: provides the placed groups of which the survivors have no more than this backup.
        accept_loss: the names of state machines or shards that may be outdated or missing.
        accept_torn: allow state machines with attached groups, whose transactions may be torn.
        checked: fail if the replay differs from what was acknowledged, or may differ because the code or its
            surroundings have changed. Otherwise only warn.
        clock: generates the snapshot ids and dates the backup.
        replace: overwrite the file if it exists.
        runtime: the versions of raftlog and Python, with which changed surroundings can be named.
        on_entry: called with the index of each applied entry.
        on_warning: called if the node has no records that verify the replay, and for each state machine whose
            attached groups may not match it.
        failpoints: this process's failpoints.

    Raises:
        CannotSalvage: a group lacks the snapshot that its log starts from, a group is outdated or missing, the
            state machine does not match, the replay differs, or transactions may be torn.
        CannotWrite: the file cannot be written.
        DiskError: the scratch directory cannot be written.
    """
    survivors = {directory: offline, **(others or {})}
    best = best_survivors(survivors)
    header = Header(cluster=offline.cluster, taken_at=clock.wall(), release=__version__, groups=tuple(best))

    def on_difference(text: str) -> None:
        if checked:
            raise CannotSalvage(
                f"{text}. Salvage with the node's code, Python, libraries, data files and environment, or take the "
                "state that this replay produces with --unchecked"
            )
        on_warning(text)

    async def write(
        source: Path, group: OfflineGroup, make: Callable[[], StateMachine], child: ListedGroup | None = None
    ) -> SnapshotHead:
        """Write the state of a group, or the part of it that belongs to a child."""
        if group.why_unusable:
            raise CannotSalvage(group.why_unusable)
        with scratch_folder(file) as folder:
            (folder / "files").mkdir()
            replay = LogReplay(
                make,
                group=group.group,
                versions=group.log.recovered().base.membership.membership.versions,
                folder=folder / "files",
                skipped=group.skipped,
                old_codes=old_codes,
                runtime=runtime,
            )
            with closing(replay):
                try:
                    keeps_keys = child is not None or group.group != META_GROUP
                    _replay(source, group, replay, on_entry, on_warning, on_difference, keeps_keys=keeps_keys)
                    head, pieces = final_state(replay, child)
                    if head.group == META_GROUP:
                        writer.restart(_with_groups(header, head.groups or NO_GROUPS))
                    manifest = await write_state(
                        writer,
                        pieces(),
                        head.digest,
                        folder=folder,
                        id=SnapshotId(clock.entropy()),
                        group=head.group,
                        meta=SnapshotMeta(head.at, _membership_at(head, group, child), head.log_time),
                        failpoints=failpoints,
                    )
                except _REPLAY_ERRORS as error:
                    raise CannotSalvage(f"group {group.group} after {replay.applied}: {error}") from error
        written.append(manifest)
        return head

    def final_state(replay: LogReplay, child: ListedGroup | None) -> tuple[SnapshotHead, Pieces]:
        """Return a state as its own code has written it or, if it needs a change, as the given class does."""
        is_first, latest = replay.own.group == META_GROUP, latest_list(survivors)
        if child is None and (foreign := replay.foreign_state()) is not None:
            head = foreign.head
            groups = (head.groups or NO_GROUPS) if is_first else listed
            is_current = not is_first or groups.changes >= latest.changes
            if is_current and head.at.index >= required_entry(groups, head.group).index:
                return head, lambda: without_table_files(foreign.pieces())
        applier = replay.applier
        for loss in replay.losses:
            on_difference(f"group {applier.group}: {loss}")
        if child is not None:
            try:
                turn_into_child(applier, listed, child.id)
            except NotDivisible as error:
                raise CannotSalvage(str(error)) from error
        if applier.applied == NOTHING:  # nodes that join later need a snapshot, with the new members
            applier.apply(
                create_entry(group=applier.group, at=_FIRST, kind=EntryKind.NO_OP, log_time=header.taken_at)
            )
        if applier.group == META_GROUP:
            applier.adopt_group_list(latest)  # a damaged log may end before the latest group list
        fit_to_list(applier, applier.group_list if applier.group == META_GROUP else listed, header.taken_at)
        view = applier.capture()
        return view.head, lambda: without_table_files(applier.write_shared(view))

    written: list[Manifest] = []
    old_codes = OldCodes(partial(_find_sources, survivors))
    with BackupWriter(file, header, replace=replace, failpoints=failpoints) as writer, old_codes:
        # Group 0 goes first, because its state determines which other groups exist.
        listed = (await write(*best[META_GROUP], machine)).groups or NO_GROUPS
        if not accept_torn and (torn := uncut_warnings(listed)):
            raise CannotSalvage(f"{torn[0]}. Restore an earlier backup or an archive, or add --accept-torn")
        coverage = coverage_of(survivors, listed)
        coverage |= {
            entry.id: Coverage.MISSING
            for entry in listed.groups
            if entry.placement is None
            and not listed.topology.is_parent(entry.id)
            and not (entry.id in best and best[entry.id][1].last != NOTHING and _has_keys(*best[entry.id]))
        }
        from_earlier = set() if earlier is None else earlier.groups_ahead(survivors)
        if earlier is not None:
            from_earlier &= {state.group for state in earlier.contents.groups if state.fits(listed)}
        given_up = {group.id for name in accept_loss for group in listed.topology.storing(name)}
        if lost := [
            entry.name
            for entry in listed.groups
            if coverage.get(entry.id) in (Coverage.OUTDATED, Coverage.MISSING)
            and entry.id not in from_earlier
            and entry.id not in given_up
        ]:
            raise CannotSalvage(
                f"the survivors have no current replica of {', '.join(lost)}: name more directories with --with, an "
                f"earlier backup with --with-backup, or give up the data with --accept-loss {lost[0]}"
            )
        for group in writer.header.groups[1:]:
            if earlier is not None and group in from_earlier:
                written.append(earlier.copy_group(group, writer))
                continue
            if (listed_group := listed.find(group)) is None:
                await write(*best[group], machine)
                continue
            if listed_group.is_first:
                make = machine
            elif load_machine is not None:
                make = load_machine(listed_group)
            else:
                raise CannotSalvage(f"no class was given for the state machine {listed_group.name}")
            empty_group = directory, OfflineGroup(log=initial_log(listed_group), snapshot=None)
            if coverage.get(group) is Coverage.MISSING or listed.topology.is_parent(group):
                await write(*empty_group, make)
            elif (parent := _substitute_parent(best, listed, group)) is not None:
                await write(*parent, make, listed_group)
            else:
                await write(*best[group], make)
        writer.commit()
    for warning in uncut_warnings(listed):
        on_warning(warning)
    return tuple(written)


def _with_groups(header: Header, listed: GroupList) -> Header:
    groups = (META_GROUP, *(group.id for group in listed.groups))
    return msgspec.structs.replace(header, groups=groups) if listed.changes else header


def _membership_at(head: SnapshotHead, offline: OfflineGroup, child: ListedGroup | None) -> MembershipAt:
    """Return the membership for a state, which is a child's or may end before the log does."""
    if child is None and offline.membership.index <= head.at.index:
        return offline.membership
    membership = offline.membership.membership if child is None else child.membership
    return MembershipAt(0, msgspec.structs.replace(membership, versions=head.versions or membership.versions))


def _find_sources(
    directories: Collection[Path], group: GroupId, code: Code, scratch: Path
) -> tuple[Path, str] | None:
    return next(filter(None, (find_stored_code(directory, group, code) for directory in directories)), None)


def _replay(
    directory: Path,
    offline: OfflineGroup,
    replay: LogReplay,
    on_entry: Callable[[Index], None],
    on_warning: Callable[[str], None],
    on_difference: Callable[[str], None],
    *,
    keeps_keys: bool,
) -> None:
    """Rebuild a group's state up to its last entry, and report whatever differs or cannot be verified.

    With `keeps_keys`, the replay ends before a sealed group releases its state.
    """
    if offline.snapshot is not None:
        replay.restore(partial(read_snapshot, directory, offline.snapshot))
    if not offline.needs_replay:
        return
    first, records, differs = replay.applied.index + 1, offline.records, False
    expected = None if records is None else expected_of(replay.own, records, first - 1)
    if records is not None:
        replay.checks_digests_after = records.header.accepted_to
        if records.header.first_code is not None:
            replay.begin_under(records.header.first_code)
    if records is not None and expected is not None and records.header.fault:
        on_warning(f"the backup's state is unconfirmed: {records.header.fault}, and {OLD_FAULT_TEXT}")
    elif expected is None:
        on_warning(
            f"the replay of group {offline.group} is not checked, because the node has no records of "
            "this class's results. Salvage with the node's class, Python, libraries and environment"
        )

    def report(difference: str) -> None:
        nonlocal expected, differs
        expected, differs, replay.checks_digests_after = None, True, UNCHECKED
        cause = replay.why_standing_in if replay.has_stood_in else replay.changed_surroundings()
        on_difference(
            f"{REPLAY_DIFFERS_TEXT}, so the backup has another state: {difference}{f' ({cause})' if cause else ''}"
        )

    stretches = offline.log.stretches(first, offline.last.index)
    for entry in (entry for each in stretches for entry in read_entries(directory, offline.group, each)):
        if keeps_keys and replay.outcome.is_sealed and _releases_state(entry):
            break
        has_digest = expected is not None and entry.index in expected.states
        try:
            outcome = replay.apply(entry, digests_attributes=has_digest)
        except DigestsDiffer as error:
            report(str(error))
            outcome = replay.apply(entry)
        mismatch = None
        try:
            if expected is not None:
                expected.compares_writes = not replay.has_stood_in
                mismatch = expected.compare(entry, outcome.results, outcome.digest, outcome.attributes, {})
        except OtherHistory:
            expected = None
        if mismatch is not None:
            report(mismatch.text)
        elif expected is not None and expected.state_equal_at == entry.index:
            replay.confirm_state()
        on_entry(entry.index)
    else:
        assert replay.applied == offline.last, (
            f"{replay.applied} is applied, {offline.last} is the last entry"
        )
    for doubt in () if differs else replay.doubts:
        on_difference(f"group {offline.group} may have had another state: {doubt}")


def _releases_state(entry: Entry) -> bool:
    commands = decode_commands(entry.payload) if entry.kind is EntryKind.COMMANDS else ()
    return any(
        command.machine == SEAL and decode_seal_change(command.body).action is SealAction.RELEASE
        for command in commands
    )
