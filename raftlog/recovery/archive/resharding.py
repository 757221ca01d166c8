"""Multiplies the shards of state machines in a backup, for `raftlog restore --shards`.

The result looks like a backup from after a finished split. It depends only on the backup, the classes and the numbers
of shards, so `raftlog init` accepts nodes that were restored separately. One parent is divided at a time.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import chain, islice
from pathlib import Path

import msgspec
import xxhash
from msgspec.structs import replace

from raftlog.core.group_list import MAX_PLACED_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.placement import replicas_in_place_of, tolerated_failures
from raftlog.core.split import Attempt, BuiltChildren, Split, replacing_split, running_split
from raftlog.deploy import NameReplaced, StateLost, Takeover, example_routes
from raftlog.machine.applying.applier import Applier
from raftlog.machine.local_failure import LocalFailure, with_disk_remedy
from raftlog.machine.routing.division import NotDivisible, why_not_divisible
from raftlog.machine.routing.naming import default_name, spec_of_class
from raftlog.machine.routing.sharding import shard_rules, why_not_shardable
from raftlog.machine.routing.split_risks import CLIENTS_NEED_KEYS
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotHead, StreamReader, with_head
from raftlog.machine.seal import Seal
from raftlog.machine.state_machine import StateMachine
from raftlog.past.levels import RELEASE_0_3
from raftlog.recovery.backup.format import BackupRefused
from raftlog.recovery.backup.reader import BackupContents, BackupReader, check_backup
from raftlog.recovery.backup.restore import machine_of
from raftlog.recovery.backup.writer import BackupWriter, CannotWrite, scratch_folder, write_state
from raftlog.shards import (
    ChildState,
    Division,
    DivisionReport,
    Workspace,
    dry_run_division,
    steps,
    why_not_multiple,
)
from raftlog.storage.snapshots import Manifest, SnapshotId
from raftlog.util.text import describe_error

_REAL_CALLS = "To check real calls instead, restore without --shards, and use `raftlog machine split`"


async def multiply_shards(
    file: Path,
    contents: BackupContents,
    target: Path,
    shards: Mapping[str, int],
    *,
    classes: Mapping[str, type[StateMachine]],
    first_name: str = "",
    nodes: int = 0,
    on_warning: Callable[[str], None] = lambda text: None,
    is_confirmed: bool = False,
) -> BackupContents:
    """Write a copy of a backup in which some state machines have more shards, and return the copy's contents.

    Args:
        contents: the result of `check_backup` for `file`.
        shards: the new number of shards by state machine, each a multiple of the number in the backup.
        classes: the class of each state machine in `shards`.
        first_name: the name of the first state machine, if the backup has no name for it and it is not the default.
        nodes: the voters of the new cluster; by default as many as in the backup. The shards of a state machine
            that was not placed get the replicas that tolerate as many failures.
        on_warning: receives the warnings of each parent's dry run, and what that could not check.
        is_confirmed: only warn of the dry run's objections, because real callers may never send its generated calls.

    Raises:
        BackupRefused: a state machine cannot be split.
        CannotWrite, DiskError: `target` cannot be written.

    Example:
        await multiply_shards(old, check_backup(old), new, {"carts": 12}, classes={"carts": Carts})
    """

    def review(name: str, report: DivisionReport) -> None:
        if report.problem:
            raise NotDivisible(f"{report.problem}. {_REAL_CALLS}")
        if (findings := (*report.suspicions, *report.objections)) and not is_confirmed:
            raise NotDivisible(
                f"{'; '.join(findings)}. The calls were generated: if yours differ, or this is intended, add --yes. "
                f"{_REAL_CALLS}"
            )
        # A correct command may fail for all generated arguments, so that stops nothing.
        unchecked = (f"not checked: {text}" for text in report.failed)
        for warning in (*report.suspicions, *unchecked, *report.warnings):
            on_warning(warning)
        on_warning(
            f"a backup has no calls, so the callers of {name} were not checked: see `raftlog docs splitting`. "
            f"{CLIENTS_NEED_KEYS}"
        )

    first_name = contents.listed.first_name or first_name or default_name(machine_of(contents))
    listed = replace(contents.listed, first_name=first_name)
    voters = nodes or _count_voters(file)
    replicas = replicas_in_place_of(voters)
    for name in sorted(shards):
        listed = _begin(listed, contents, name, shards[name], replicas, classes)
        before, after = tolerated_failures(voters), tolerated_failures(replicas)
        if after < before and listed.placement_of(listed.splits[-1].first_parent) is None:
            on_warning(
                f"sharding {name} lowers the tolerated node failures from {before} to {after}: to keep them, run "
                f"`raftlog placement replicas {name} {2 * before + 1}` after the restore"
            )
    with (
        BackupWriter(target, contents.header) as writer,
        scratch_folder(target) as folder,
        _local_failures(target),
    ):
        # Group 0 comes first in the file, but its list needs the children's digests.
        children: dict[GroupId, tuple[SnapshotMeta, ChildState, Workspace]] = {}
        for name in sorted(shards):
            while (split := running_split(listed.splits, name)) and split.next_parent is not None:
                listed = _divide_next(file, listed, split, classes[name], folder, children, review)
            assert split is not None, f"the split of {name} has begun"
            finished = replace(split, finished_at=max(contents.header.taken_at, 1))
            listed = steps.remove_parents(steps.finish(listed, split, finished.finished_at), finished)
        listed = replace(listed, changes=listed.changes + 1)
        groups = (META_GROUP, *(group.id for group in listed.groups))
        writer.restart(replace(contents.header, groups=groups))
        seed = xxhash.xxh3_64_intdigest(msgspec.msgpack.encode(listed))

        async def write(
            group: GroupId, pieces: Iterable[bytes | SharedFile], meta: SnapshotMeta, digest: int
        ) -> None:
            id = SnapshotId(xxhash.xxh3_64_intdigest(str(group).encode(), seed) or 1)
            with scratch_folder(folder / "group") as parts:
                await write_state(writer, pieces, digest, folder=parts, id=id, group=group, meta=meta)

        with file.open("rb") as source:
            for manifest, parts in BackupReader(source, str(file)).groups():
                if manifest.group == META_GROUP:
                    own = with_head(islice(parts, len(manifest.own)), lambda head: _first_head(head, listed))
                    shared = (SharedFile(part, len(part)) for part in parts)
                    await write(META_GROUP, chain(own, shared), manifest.meta, manifest.digest)
                elif manifest.group in groups:
                    writer.add_group(manifest, parts)
                for _ in parts:
                    pass
        for group in sorted(children):
            meta, child, workspace = children.pop(group)
            await write(group, child.pieces, meta, child.digest)
            workspace.discard(child.pieces)
        writer.commit()
    return check_backup(target)


@contextmanager
def _local_failures(target: Path) -> Iterator[None]:
    try:
        yield
    except LocalFailure as error:
        raise CannotWrite(
            with_disk_remedy(f"cannot write {target}: {error}", ": check the disk and its free space")
        ) from error


def _begin(
    listed: GroupList,
    contents: BackupContents,
    name: str,
    shards: int,
    replicas: int,
    classes: Mapping[str, type[StateMachine]],
) -> GroupList:
    """Add the split of a state machine to the list. Raises BackupRefused."""
    names = [group.machine_name for group in listed.topology.machines]
    if name not in names:
        raise BackupRefused(
            listed.topology.why_not_whole(name)
            or f"the backup has no state machine {name!r}; it has: {', '.join(names)}"
        )
    if listed.attached_to(name):
        raise BackupRefused(
            f"{name} has attached groups, so it cannot be sharded: restore it without --shards, and then attach more "
            "groups, as `raftlog topics spread` does"
        )
    if (running := running_split(listed.splits, name)) is not None:
        if running.seals:
            raise BackupRefused(
                f"{name} was being split into {running.shards} shards: restore it without --shards, and the new "
                "cluster finishes that split"
            )
        listed = steps.cancel(listed, running, "")
    first, machine = next(iter(listed.groups_of(name)), None), classes[name]
    old_shards, stored = (0, machine_of(contents)) if first is None else (first.shards, first.machine)
    if machine.name != stored:
        raise BackupRefused(
            f"{name} has the class {stored}, not {machine.name}: name its class with --machine"
        )
    if (
        problem := why_not_multiple(name, old_shards, shards)
        or why_not_shardable(machine)
        or why_not_divisible(machine)
    ):
        raise BackupRefused(problem)
    if (
        len(listed.placements) + shards + sum(split.shards for split in listed.splits if not split.seals)
        > MAX_PLACED_GROUPS
    ):
        raise BackupRefused(f"a cluster can have {MAX_PLACED_GROUPS:,} shards in total: use fewer")
    split = Split(
        name=name,
        first_parent=META_GROUP if first is None else first.id,
        old_shards=old_shards,
        first_child=GroupId(listed.next_id),
        shards=shards,
        replicas=replicas if first is None or first.placement is None else first.placement.replicas,
        spec=spec_of_class(machine) if first is None else first.spec,
        shard_rules=tuple(sorted(shard_rules(machine).items())),
        example_routes=example_routes(machine),
        cluster=contents.header.cluster,
    )
    return steps.begin(listed, split)


def _divide_next(
    file: Path,
    listed: GroupList,
    split: Split,
    machine: type[StateMachine],
    folder: Path,
    children: dict[GroupId, tuple[SnapshotMeta, ChildState, Workspace]],
    review: Callable[[str, DivisionReport], None],
) -> GroupList:
    """Write the next parent's children to `folder`, add them to `children`, and list them."""
    parent = split.parents[len(split.seals)]
    workspace = Workspace(machine, folder)
    manifest, pieces = _read_state(file, parent, workspace)
    old = manifest.meta.membership.membership
    if old.versions.level < RELEASE_0_3:
        raise BackupRefused(
            f"the backup is at feature level {old.versions.level}, and shards need {RELEASE_0_3}: restore it "
            "without --shards, and then run `raftlog machine split`"
        )
    attempt = Attempt(listed.changes + 1, Membership.of_voters(old.members))
    applier = Applier(machine, group=parent, folder=workspace.folder)
    for child in _divide(listed.name_of(parent), applier, pieces, split, workspace, review):
        head = StreamReader(child.pieces).head()
        membership = attempt.first_membership(head.versions or old.versions, old.restored_at)
        children[child.group] = (
            SnapshotMeta(head.at, MembershipAt(0, membership), head.log_time),
            child,
            workspace,
        )
    workspace.discard(pieces)
    metas, states, _ = zip(*(children[group] for group in split.children_of(parent).values()), strict=True)
    digests = tuple(state.digest for state in states)
    return steps.start_children(
        steps.update(listed, split, attempt=attempt),
        replace(split, attempt=attempt),
        BuiltChildren(metas[0].last, metas[0].membership.membership.versions, old.restored_at, digests),
        sorted(attempt.membership.voters),
        machine.name,
    )


def _divide(
    name: str,
    parent: Applier,
    pieces: Collection[bytes],
    split: Split,
    workspace: Workspace,
    review: Callable[[str, DivisionReport], None],
) -> Iterator[ChildState]:
    dropped: Collection[str] = ()
    try:
        # The restored nodes check only the children, which this class has written.
        deployment = StreamReader(pieces).head().deployment
        if deployment is None or not parent.gate.may_run(deployment.code):
            try:
                dropped = Takeover(parent, accepts_loss=False).rehearse(pieces).dropped
            except StateLost as loss:
                # A backup that names no code may be of this very class, which only a replaced name rules out.
                if deployment is not None or isinstance(loss, NameReplaced):
                    raise
        children = split.children_of(parent.group)
        with closing(Workspace(parent.class_versions.make, workspace.folder)) as trial:
            copy = trial.restore(parent.group, pieces)
            report = dry_run_division(copy, children, split.shards, None, workspace=trial)
        if dropped:
            warning = f"the new code drops {', '.join(dropped)}; keep the backup if you need those values"
            report = replace(report, warnings=(*report.warnings, warning))
        review(split.name, report)
        yield from Division(children, split.shards).of_snapshot(parent, pieces, workspace)
    except StateLost as loss:
        raise BackupRefused(
            f"{name} cannot be divided by this class, because {loss}: use the code from the time of the backup"
        ) from loss
    except Exception as error:
        reason = str(error) if isinstance(error, NotDivisible) else describe_error(error)
        raise BackupRefused(f"{name} cannot be divided: {reason}") from error


def _count_voters(file: Path) -> int:
    with file.open("rb") as source:
        return len(next(BackupReader(source, str(file)).manifests()).meta.membership.membership.voters)


def _read_state(file: Path, group: GroupId, workspace: Workspace) -> tuple[Manifest, Collection[bytes]]:
    with file.open("rb") as source:
        reader = BackupReader(source, str(file))
        manifest = next(manifest for manifest in reader.manifests() if manifest.group == group)
        return manifest, workspace.save(islice(reader.parts_after(manifest), len(manifest.own)))


def _first_head(head: SnapshotHead, listed: GroupList) -> SnapshotHead:
    """Return group 0's head with the new list, and with a seal if the group is a parent."""
    if head.seal is None and (split := replacing_split(listed.splits, META_GROUP)) is not None:
        assert head.versions is not None, "only snapshots of level 1 have no versions"
        seal = Seal(split.cluster, 0, head.at, head.log_time, head.versions, head.versions.command_version)
        head = replace(head, seal=seal)
    return replace(head, groups=listed)
