"""`Groups`, the built-in state machine of group 0 that adds, places and removes the other groups."""

from itertools import count
from operator import attrgetter
from typing import Final

import msgspec

from raftlog.core.group_list import (
    MAX_GROUPS,
    MAX_PLACED_GROUPS,
    NO_GROUPS,
    GroupList,
    ListedGroup,
    why_invalid_attached_count,
)
from raftlog.core.ids import ClusterId, GroupId, NodeId
from raftlog.core.membership import Membership
from raftlog.core.placement import Placement, PlacementPolicy
from raftlog.core.split import running_split
from raftlog.core.topology import GroupName, shard_name
from raftlog.machine.errors import MachineError
from raftlog.machine.method import command
from raftlog.machine.typed_machine import Machine

_MAX_REMOVED_NAMES: Final = 256


class MachineNotChanged(MachineError):
    """A state machine could not be added or removed. The message says why."""


class FirstMachine(msgspec.Struct, frozen=True):
    """The state machine of group 0, which has no entry in the group list."""

    name: str
    machine: str
    """The `StateMachine.name` of the state machine's class."""


class NewGroup(msgspec.Struct, frozen=True):
    """The initial members and the preferred leader of a placed group."""

    membership: Membership
    leader: NodeId

    def placement(self, replicas: int, listed: GroupList) -> Placement:
        """Return the group's placement in the list that follows `listed`."""
        return Placement.on(
            self.membership.voters, replicas=replicas, leader=self.leader, epoch=listed.changes + 1
        )


class ListRevision(msgspec.Struct, frozen=True):
    """The difference between two group lists."""

    changed: GroupList
    """The new list, with only its new and changed groups, and with the `changes` of the old list."""
    removed: tuple[GroupId, ...]
    renamed: tuple[tuple[GroupId, str], ...]
    """The groups of which only the name changes. Whole descriptions of many shards would not fit into a command."""

    @classmethod
    def between(cls, old: GroupList, new: GroupList) -> ListRevision:
        changed, renamed = [], []
        for group in new.groups:
            if (before := old.find(group.id)) is None or msgspec.structs.replace(
                before, name=group.name
            ) != group:
                changed.append(group)
            elif before.name != group.name:
                renamed.append((group.id, group.name))
        removed = tuple(group.id for group in old.groups if new.find(group.id) is None)
        return cls(
            msgspec.structs.replace(new, changes=old.changes, groups=tuple(changed)), removed, tuple(renamed)
        )


class Groups(Machine):
    """The group list: state machine 2 of group 0. The leader proposes its commands for operators; clients cannot."""

    name = "raftlog.groups"
    version = 1

    listed: GroupList = NO_GROUPS

    @command(errors=[MachineNotChanged])
    def add(self, name: str, spec: str, machine: str, membership: Membership, first: FirstMachine) -> int:
        """Add a group, and return its id. The command is idempotent."""
        listed = self.listed
        if (existing := self._check_new(name, spec, machine, first)) is not None:
            return existing.id
        slots = {group.slot for group in listed.groups}
        added = ListedGroup(
            id=GroupId(listed.next_id),
            name=name,
            spec=spec,
            machine=machine,
            membership=membership,
            slot=next(slot for slot in count(1) if slot not in slots),
            by_name_only=self._is_class_in_use(machine, first),
        )
        self._change(
            groups=(*listed.groups, added), next_id=added.id + 1, first_name=listed.first_name or first.name
        )
        return added.id

    @command(errors=[MachineNotChanged])
    def add_placed(
        self,
        name: str,
        spec: str,
        machine: str,
        shards: int,
        replicas: int,
        groups: list[NewGroup],
        first: FirstMachine,
        cluster: ClusterId,
        shard_rules: tuple[tuple[str, str], ...] = (),
    ) -> int:
        """Add the group or the shards of a placed state machine, and return the first id. The command is idempotent."""
        listed = self.listed
        if (existing := self._check_new(name, spec, machine, first)) is not None:
            _check_same_layout(existing, shards, replicas)
            return existing.id
        if not groups:
            raise MachineNotChanged(f"{name} was removed meanwhile: try again")
        by_name_only = self._is_class_in_use(machine, first)
        added = [
            ListedGroup(
                id=GroupId(listed.next_id + shard),
                name=shard_name(name, shard) if shards else name,
                spec=spec,
                machine=machine,
                membership=group.membership,
                slot=0,
                by_name_only=by_name_only,
                shard=shard,
                shards=shards,
                shard_rules=() if shard else shard_rules,
                placement=group.placement(replicas, listed),
            )
            for shard, group in enumerate(groups)
        ]
        self._append_placed(added, first, cluster)
        return added[0].id

    @command(errors=[MachineNotChanged])
    def attach(
        self,
        name: str,
        spec: str,
        machine: str,
        total: int,
        replicas: int,
        groups: list[NewGroup],
        first: FirstMachine,
        cluster: ClusterId,
    ) -> int:
        """Attach groups to a state machine until it has `total`, and return the first id. The command is idempotent."""
        listed = self.listed
        existing = check_attachable(listed, first, name, machine, total, replicas)
        if len(existing) + len(groups) < total:
            raise MachineNotChanged(f"{name} was removed meanwhile: try again")
        first_attached = existing[0].id if existing else GroupId(listed.next_id)
        added = [
            ListedGroup(
                id=GroupId(id),
                name=shard_name(name, number),
                spec=spec,
                machine=machine,
                membership=group.membership,
                slot=0,
                by_name_only=True,
                shard=number,
                placement=group.placement(replicas, listed),
                first_attached=first_attached,
            )
            # A concurrent request may have added some of the groups.
            for id, number, group in zip(count(listed.next_id), range(len(existing) + 1, total + 1), groups)
        ]
        if added:
            self._append_placed(added, first, cluster)
        return first_attached

    @command
    def place(
        self,
        expected: int,
        cluster: ClusterId,
        policy: PlacementPolicy,
        placements: list[tuple[GroupId, Placement]],
    ) -> bool:
        """Set the policy and some placements if the list has had `expected` changes, and return whether it has."""
        if self.listed.changes != expected:
            return False
        groups = self.listed.with_placements(dict(placements), policy).groups
        self._change(groups=groups, custom_policy=policy, cluster=cluster)
        return True

    @command
    def revise(self, revision: ListRevision) -> bool:
        """Apply a step of a split unless the list has changed since the step was computed. Return whether it ran."""
        if self.listed.changes != revision.changed.changes:
            return False
        groups = {group.id: group for group in (*self.listed.groups, *revision.changed.groups)}
        for id, name in revision.renamed:
            groups[id] = msgspec.structs.replace(groups[id], name=name)
        for id in revision.removed:
            del groups[id]
        self.listed = msgspec.structs.replace(
            revision.changed,
            changes=self.listed.changes + 1,
            groups=tuple(sorted(groups.values(), key=attrgetter("id"))),
        )
        return True

    @command(errors=[MachineNotChanged])
    def remove(self, group: int) -> None:
        """Remove a group, and all other groups of its state machine, permanently. The command is idempotent."""
        listed = self.listed
        if (removed := listed.find(GroupId(group))) is None:
            if listed.was_removed(GroupId(group)):
                return
            raise MachineNotChanged(f"the cluster has no group {group} that could be removed")
        topology = listed.topology
        name = topology[group].machine_name
        if running_split(listed.splits, name) is not None:
            raise MachineNotChanged(f"{name} is being split: cancel the split, or wait until it has finished")
        if not topology[group].is_public:
            raise MachineNotChanged(
                f"{removed.name} is a former part of {name}, and is removed automatically"
            )
        names = (*(earlier for earlier in listed.removed_names if earlier != name), name)
        self._change(
            groups=tuple(entry for entry in listed.groups if topology[entry.id].machine_name != name),
            splits=tuple(split for split in listed.splits if split.name != name),
            cancelled_splits=tuple(row for row in listed.cancelled_splits if row[0] != name),
            removed_names=names[-_MAX_REMOVED_NAMES:],
        )

    def _check_new(self, name: str, spec: str, machine: str, first: FirstMachine) -> ListedGroup | None:
        """Return the state machine's first group if it exists, or None if it can be added."""
        listed = self.listed
        existing = next(iter(listed.groups_of(name)), None)
        if existing is not None and existing.machine == machine:
            return existing
        if existing is not None or name == (listed.first_name or first.name):
            existing_class = first.machine if existing is None else existing.machine
            raise MachineNotChanged(
                f"the cluster has a machine {name!r} already, of the class {existing_class}: give the new one "
                f"another name, as in other={spec}"
            )
        if sum(group.shard == 0 for group in listed.groups) + 1 >= MAX_GROUPS:
            raise MachineNotChanged(f"a cluster has {MAX_GROUPS} machines at most: remove one first")
        return None

    def _append_placed(self, added: list[ListedGroup], first: FirstMachine, cluster: ClusterId) -> None:
        listed = self.listed
        if len(listed.placements) + len(added) > MAX_PLACED_GROUPS:
            raise MachineNotChanged(f"a cluster can have {MAX_PLACED_GROUPS:,} shards in total: use fewer")
        self._change(
            groups=(*listed.groups, *added),
            next_id=added[-1].id + 1,
            first_name=listed.first_name or first.name,
            cluster=cluster,
        )

    def _is_class_in_use(self, machine: str, first: FirstMachine) -> bool:
        return machine in (
            first.machine,
            *(group.machine for group in self.listed.groups if not group.is_attached),
        )

    def _change(self, **fields: object) -> None:
        self.listed = msgspec.structs.replace(self.listed, changes=self.listed.changes + 1, **fields)


def check_attachable(
    listed: GroupList, first: FirstMachine, name: str, machine: str, total: int, replicas: int
) -> list[ListedGroup]:
    """Return a state machine's attached groups. Raise MachineNotChanged unless it can have `total` of this class."""
    home = next(iter(listed.groups_of(name)), None)
    if GroupName.parse(name).layout_suffix or (home is None and name != (listed.first_name or first.name)):
        raise MachineNotChanged(f"the cluster has no state machine {name!r}: see `raftlog machine list`")
    if home is not None and home.placement is not None:
        raise MachineNotChanged(
            f"{name} is {'sharded' if home.shards else 'placed'}, and only a state machine on all nodes can have "
            f"attached groups: add one without --replicas and --shards, as in `raftlog machine add other={home.spec}`, "
            "and use it instead"
        )
    if running_split(listed.splits, name) is not None:
        raise MachineNotChanged(
            f"{name} is being split, and shards cannot have attached groups: cancel the split"
        )
    if problem := why_invalid_attached_count(total):
        raise MachineNotChanged(problem)
    if not (existing := listed.attached_to(name)):
        return []
    if existing[0].machine != machine:
        raise MachineNotChanged(f"the attached groups of {name} have another class: use {existing[0].spec}")
    if total < len(existing):
        raise MachineNotChanged(
            f"{name} has {len(existing):,} attached groups already, and their number can only grow: ask for "
            f"{len(existing):,} or more"
        )
    if replicas not in (0, present := listed.placements[existing[0].id].replicas):
        raise MachineNotChanged(
            f"the attached groups of {name} have {present} replicas: change their number with "
            f"`raftlog placement replicas {name} {replicas}`"
        )
    return existing


def _check_same_layout(existing: ListedGroup, shards: int, replicas: int) -> None:
    name = existing.machine_name
    if existing.placement is None or existing.shards != shards:
        layout = "on all nodes" if existing.placement is None else f"with {existing.shards or 'no'} shards"
        raise MachineNotChanged(
            f"{name} exists already, {layout}, and that cannot change: add a state machine with another name, and "
            "export and import the data"
        )
    if replicas not in (0, existing.placement.replicas):
        raise MachineNotChanged(
            f"{name} exists already, with {existing.placement.replicas} replicas: change their number with "
            f"`raftlog placement replicas {name} {replicas}`"
        )


def may_be_removed_name(listed: GroupList, name: str) -> bool:
    """Return whether a removed state machine may have had this name. Only the last 256 names are remembered."""
    return name in listed.removed_names or len(listed.removed_names) >= _MAX_REMOVED_NAMES
