"""`Topology`: the role of each group, and the groups that a name or a key selects.

A topology is derived and never stored. Get it from `GroupList.topology`, `MachineDirectory.topology`,
`Topology.of_status` or `Topology.of_archive`. No other module takes the name of a group apart.

A *layout* is one division of a state machine's keys: its only group, or its N shards. One layout has the state
machine's name, as in `carts.3`. A split's other layout has its size in its name, as in `carts~12.3`.
"""

from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import NamedTuple, Protocol

import msgspec

from raftlog.core.ids import META_GROUP, NOTHING, EntryId, GroupId
from raftlog.core.split import Split


class GroupRole(Enum):
    """What a group is to its state machine."""

    WHOLE = "whole"
    """The only group."""
    HOME = "home"
    """The main group of a state machine that has attached groups. A home is on all nodes."""
    ATTACHED = "attached"
    """A placed group with its own class, numbered from 1, which shares its home's access roles and removal."""
    SHARD = "shard"
    PARENT = "parent"
    """A group whose keys a split has passed to children. A parent serves only its old events."""
    CHILD = "child"
    """A new shard that already serves its keys, while its split continues with other parents."""
    FUTURE_CHILD = "future child"
    """A new shard that has only an id so far."""

    @staticmethod
    def of_numbers(shard: int, shards: int) -> GroupRole:
        """Return the role that a group's own record implies, regardless of splits and of other groups."""
        return GroupRole.SHARD if shards else GroupRole.ATTACHED if shard else GroupRole.WHOLE


class Group(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One group's place in its state machine."""

    id: GroupId
    name: str
    machine_name: str
    """The name by which users know the state machine: `carts` for `carts.3` and for `carts~12.3`."""
    layout: str
    """The name of the group's layout: `carts` for `carts.3`, and `carts~12` for `carts~12.3`."""
    role: GroupRole
    shard: int
    """The number of a shard or of an attached group."""
    shards: int
    """The number of shards in the layout; 0 if the group is no shard, or if an archive lacks the number."""
    class_name: str
    """The name of the group's class, if the source has it."""
    root: GroupId
    """The state machine's first group before any split, which identifies the state machine even if a name is reused."""
    parent: GroupId | None = None
    seal: EntryId | None = None
    """For a parent: the last entry that its children inherit."""
    is_split: bool = False
    """Whether a split of the state machine has started children."""

    @classmethod
    def of(cls, id: int, name: str, shard: int = 0, shards: int = 0, class_name: str = "") -> Group:
        """Describe a group by its own record. A `Topology` adds what follows from splits and from other groups."""
        parts, role = GroupName.parse(name), GroupRole.of_numbers(shard, shards)
        if parts.layout_suffix:
            role = GroupRole.CHILD if shards else GroupRole.PARENT
        return cls(
            id=GroupId(id),
            name=name,
            machine_name=parts.machine_name,
            layout=parts.layout,
            role=role,
            shard=shard,
            shards=shards,
            class_name=class_name,
            root=GroupId(id - shard),
        )

    @property
    def serves(self) -> bool:
        """Whether the group runs calls, timers and handlers."""
        return self.role not in (GroupRole.PARENT, GroupRole.FUTURE_CHILD)

    @property
    def is_empty_parent(self) -> bool:
        """Whether the group is a parent of a finished split, and so has only old events. Nothing may wait for it.

        Group 0 is never empty, because it has the group list and the members.
        """
        return self.role is GroupRole.PARENT and not self.is_public and self.id != META_GROUP

    @property
    def is_attached(self) -> bool:
        return self.role is GroupRole.ATTACHED

    @property
    def is_numbered(self) -> bool:
        """Whether the group is an attached group, or a shard of any layout."""
        return self.name != self.layout

    @property
    def is_public(self) -> bool:
        """Whether the group's layout has the state machine's name."""
        return self.layout == self.machine_name

    @property
    def stable_name(self) -> str:
        """The name that no split changes, such as `carts~4.1`."""
        return _name_in(layout_name(self.machine_name, self.shards), self.shard, self.shards)

    def covers(self, other: Group) -> bool:
        """Return whether all keys of another group of the same state machine are or were in this group."""
        return other.shards >= self.shards and other.shard % (self.shards or 1) == self.shard


class StatusEntry(Protocol):
    """A group as a node's status lists it."""

    group: int
    name: str
    machine: str
    shard: int
    shards: int
    retired: bool


class Topology:
    """An immutable view of a cluster's groups.

    Selections by name ignore case and surrounding spaces, and are ordered by id. They are empty for an unknown name,
    and `why_unknown` then has the message. Lookups by id also find removed parents and future children.

    Example:
        names = [group.name for group in listed.topology.serving("carts")]
    """

    def __init__(self, groups: Iterable[Group] = (), splits: Iterable[Split] = ()) -> None:
        """Relate the existing groups to each other, and to their splits, the oldest split first."""
        self.splits = tuple(splits)
        self._by_id = {group.id: group for group in groups}
        self._children: dict[GroupId, list[GroupId]] = {}
        existing = sorted(self._by_id)
        self._add_homes(existing)
        for split in self.splits:
            self._add_split(split)
        self.groups = tuple(self._by_id[id] for id in existing)
        """The groups that exist, by id."""
        self._by_name: dict[str, Group] = {}
        self._by_layout: dict[str, list[Group]] = {}
        self._by_machine: dict[str, list[Group]] = {}
        self._attached: dict[GroupId, dict[int, GroupId]] = {}
        for group in self.groups:
            self._by_name.setdefault(group.name, group)
            self._by_machine.setdefault(group.machine_name, []).append(group)
            if group.is_attached:
                self._attached.setdefault(group.root, {})[group.shard] = group.id
            else:
                self._by_layout.setdefault(group.layout, []).append(group)

    @classmethod
    def of_status(cls, entries: Iterable[StatusEntry]) -> Topology:
        """Build the topology of `StatusReply.machines`. A status has roles and keys, but no seals or ancestors."""

        def describe(entry: StatusEntry) -> Group:
            group = Group.of(entry.group, entry.name, entry.shard, entry.shards, entry.machine)
            return msgspec.structs.replace(group, role=GroupRole.PARENT) if entry.retired else group

        return cls(map(describe, entries))

    @classmethod
    def of_archive(
        cls,
        splits: Iterable[Split],
        names: Mapping[GroupId, str] = {},
        shards_of: Callable[[GroupId], int] = lambda group: 0,
    ) -> Topology:
        """Build the topology of all groups that an archive's files name or imply, including removed groups.

        Args:
            splits: the recorded splits, in any order. Of several records of one split, the most advanced counts.
            names: the recorded names. Splits override them.
            shards_of: returns the number of shards in a group's snapshot, or 0 without a snapshot.
        """
        ordered = sorted(splits, key=lambda split: (split.first_child, len(split.seals)))
        started = {split.first_child: split for split in ordered if split.seals}.values()
        groups: dict[GroupId, Group] = {}
        for split in started:
            # An archive may never see the step that finishes a split, so the last seal passes the name.
            is_complete = split.next_parent is None
            for parent in split.parents:
                groups[parent] = _parent_in(split, parent, is_public=not is_complete)
                for child in split.children_of(parent).values() if split.seal_of(parent) else ():
                    groups[child] = _child_in(split, child, is_public=is_complete)
        is_unsharded: dict[str, bool] = {}
        for id in sorted({*names, *groups}):
            if id not in groups:
                name = GroupName.parse(names[id])
                groups[id] = group = Group.of(id, names[id], name.number)
                if shards := shards_of(id) if group.is_numbered else 0:
                    # Add the shards that no file names, so that the other shards are not taken for all.
                    for shard in range(shards):
                        sibling = Group.of(group.root + shard, shard_name(name.layout, shard), shard, shards)
                        groups[sibling.id] = sibling
                elif group.is_numbered and not (group.shard and is_unsharded.get(group.layout)):
                    # Without a snapshot, only the latest state machine of that name shows what the number means.
                    groups[id] = msgspec.structs.replace(group, role=GroupRole.SHARD)
            if not groups[id].shard:
                is_unsharded[groups[id].layout] = not groups[id].is_numbered
        return cls(groups.values(), started)

    # -- by name

    @property
    def machines(self) -> list[Group]:
        """The only group, home or shard 0 of each state machine, the oldest first. A split keeps the order."""
        firsts = (group for group in self.groups if group.is_public and not group.shard)
        return sorted(firsts, key=lambda group: group.root)

    def layout(self, name: str) -> list[Group]:
        """Return the only group, the home or the shards of the layout with exactly this name."""
        return list(self._by_layout.get(name, ()))

    def named(self, name: str) -> list[Group]:
        """Return the group or the layout to which calls with this name are addressed."""
        name = name.strip().lower()
        return [self._by_name[name]] if name in self._by_name else self.layout(name)

    def storing(self, name: str) -> list[Group]:
        """Return all groups that store data under a name. A state machine includes its parents and attached groups."""
        return list(self._by_machine.get(name.strip().lower(), ())) or self.named(name)

    def serving(self, name: str) -> list[Group]:
        """Return the groups that now run the calls, timers and handlers of a name. Children stand in for a parent."""
        groups = self.storing(name)
        if (parents := [group for group in groups if not group.serves]) and not GroupName.parse(
            name
        ).is_whole:
            relatives = self._by_machine[parents[0].machine_name]
            groups = [group for group in relatives if any(parent.covers(group) for parent in parents)]
        return [group for group in groups if group.serves]

    def logs(self, name: str) -> list[Group]:
        """Return the groups for an operation on logs or leaders. A parent counts only if the name is its own."""
        return (self.serving(name) if GroupName.parse(name).is_whole else []) or self.storing(name)

    def with_keys(self, name: str) -> list[Group]:
        """Return the serving groups among which the keys of a name are divided. A home has all its keys itself."""
        groups = self.serving(name)
        return [group for group in groups if not group.is_attached] or groups

    def with_stable_name(self, name: str) -> Group | None:
        """Return the present or former shard with a `Group.stable_name`, even a removed parent."""
        parts = GroupName.parse(name)
        for present in self._by_layout.get(parts.machine_name, ())[:1] if parts.layout_suffix else ():
            for first in (present.id, *self.ancestors(present.id)):
                if parts.number < self[first].shards:
                    shard = self.find(GroupId(first + parts.number))
                    if shard is not None and shard.stable_name == name:
                        return shard
        return None

    def why_unknown(self, name: str) -> str:
        """Return the error message for a name that selects nothing."""
        parts = GroupName.parse(name.strip().lower())
        if layout := self.layout(parts.layout):
            if (first := layout[0]).role is GroupRole.CHILD and parts.number_suffix[1:] in map(
                str, range(first.shards)
            ):
                return f"the shard {name!r} has not started yet: wait for the split of {first.machine_name}"
            if first.shards:
                return f"there is no shard {name!r}: {first.layout} has the shards 0 to {first.shards - 1}"
            if count := len(self.attached_to(first.id)):
                return f"there is no group {name!r}: {first.name} has the attached groups 1 to {count}"
        return f"the cluster has no state machine {name!r}; it has: {self.listing}"

    def why_not_whole(self, name: str) -> str:
        """Return the error message if a name stands for only a part of a state machine, or else an empty string."""
        parts = GroupName.parse(name.strip().lower())
        if parts.is_whole or parts.machine_name not in self._by_machine:
            return ""
        return f"{name} is a part of a state machine: name {parts.machine_name} as a whole"

    @property
    def listing(self) -> str:
        """The state machines with their classes, for messages."""
        return ", ".join(
            f"{group.machine_name} ({group.class_name})" if group.class_name else group.machine_name
            for group in self.machines
        )

    # -- by id

    def __getitem__(self, group: int) -> Group:
        return self._by_id[GroupId(group)]

    def find(self, group: GroupId) -> Group | None:
        return self._by_id.get(group)

    def is_parent(self, group: GroupId) -> bool:
        """Return whether a recorded split has passed a group's keys to children."""
        return group in self._children

    def seal_of(self, group: GroupId) -> EntryId | None:
        """Return the last entry that a group's children inherit, or None if the group still has its keys."""
        return self[group].seal if group in self._children else None

    def birth_of(self, group: GroupId) -> EntryId:
        """Return the last entry that a started child has inherited, or `NOTHING` for any other group."""
        return next(map(self.seal_of, self.ancestors(group)), None) or NOTHING

    def ancestors(self, group: GroupId) -> list[GroupId]:
        """Return the groups that had a group's keys before, the nearest first."""
        parent = self[group].parent if group in self._by_id else None
        return [] if parent is None else [parent, *self.ancestors(parent)]

    def heirs(self, *groups: GroupId) -> list[GroupId]:
        """Return the groups that now have the keys of `groups`, by id. Each key is in exactly one of them."""
        heirs = set(groups)
        for parent in sorted(heirs & self._children.keys()):
            heirs.remove(parent)
            heirs.update(self.heirs(*self._children[parent]))
        return sorted(heirs)

    def family(self, group: GroupId) -> list[Group]:
        """Return the groups of all layouts of a group's state machine that have ever started, by id."""
        root, excluded = self[group].root, (GroupRole.ATTACHED, GroupRole.FUTURE_CHILD)
        groups = (self[id] for id in sorted(self._by_id))
        return [each for each in groups if each.root == root and each.role not in excluded]

    @property
    def homes(self) -> list[Group]:
        return [group for group in self.groups if group.role is GroupRole.HOME]

    def attached_to(self, home: GroupId) -> dict[int, GroupId]:
        """Return a home's attached groups by number. A backup must cut these groups and the home at one checkpoint."""
        return dict(self._attached.get(home, {}))

    # -- construction

    def _add_homes(self, existing: Iterable[GroupId]) -> None:
        unsharded: dict[str, Group] = {}
        for group in map(self.__getitem__, existing):
            if group.role is GroupRole.WHOLE:
                unsharded[group.name] = group
            elif group.is_attached and (home := unsharded.get(group.machine_name)) is not None:
                self._by_id[home.id] = msgspec.structs.replace(home, role=GroupRole.HOME)
                self._by_id[group.id] = msgspec.structs.replace(group, root=home.id)

    def _add_split(self, split: Split) -> None:
        groups = self._by_id
        root = groups[split.first_parent].root if split.first_parent in groups else split.first_parent
        for id in split.parents:
            parent, seal = groups.get(id) or _parent_in(split, id, is_public=False), split.seal_of(id)
            groups[id] = parent = msgspec.structs.replace(
                parent,
                role=parent.role if seal is None else GroupRole.PARENT,
                root=root,
                seal=seal,
                is_split=parent.is_split or bool(split.seals),
            )
            children = list(split.children_of(id).values())
            if seal is not None:
                self._children[id] = children
            for child in (groups.get(each) or _child_in(split, each, is_public=False) for each in children):
                role = GroupRole.FUTURE_CHILD if seal is None else child.role
                groups[child.id] = msgspec.structs.replace(
                    child, role=role, root=root, parent=id, is_split=parent.is_split
                )


def owner_of_key(groups: Iterable[Group], shard_among: Callable[[int], int | None]) -> Group | None:
    """Return the group that has a key, or None. During a split, the `groups` with the keys are of two layouts.

    `shard_among` returns the key's shard for a number of shards. The smaller layout is tried first, because the keys
    of one call may share a shard only there.
    """
    places = {(group.shards or 1, group.shard): group for group in groups}
    for shards in sorted({shards for shards, _ in places}):
        if (shard := shard_among(shards)) is not None and (shards, shard) in places:
            return places[shards, shard]
    return None


def _parent_in(split: Split, id: GroupId, *, is_public: bool) -> Group:
    return _implied(split.name, id, id - split.first_parent, split.old_shards, is_public=is_public)


def _child_in(split: Split, id: GroupId, *, is_public: bool) -> Group:
    return _implied(split.name, id, id - split.first_child, split.shards, is_public=is_public)


def _implied(machine_name: str, id: GroupId, shard: int, shards: int, *, is_public: bool) -> Group:
    layout = machine_name if is_public else layout_name(machine_name, shards)
    return Group.of(id, _name_in(layout, shard, shards), shard, shards)


# Names


class GroupName(NamedTuple):
    """The parts of a name that comes without a topology, as in a request or a file name. Any text can be parsed."""

    machine_name: str
    layout_suffix: str
    """`~12` for `carts~12.3`, and empty for `carts.3`."""
    number_suffix: str
    """`.3` for `carts.3`, and empty for `carts`."""

    @classmethod
    def parse(cls, name: str) -> GroupName:
        layout, dot, number = name.partition(".")
        machine_name, tilde, shards = layout.partition("~")
        return cls(machine_name, tilde + shards, dot + number)

    @property
    def is_whole(self) -> bool:
        """Whether the name stands for a whole state machine, and therefore follows its splits."""
        return not (self.layout_suffix or self.number_suffix)

    @property
    def layout(self) -> str:
        return self.machine_name + self.layout_suffix

    @property
    def number(self) -> int:
        """The number of the shard or attached group; 0 if the name has no valid number."""
        try:
            return max(int(self.number_suffix[1:]), 0)
        except ValueError:
            return 0

    @property
    def public(self) -> str:
        """The name while the layout has the state machine's name: `carts.3` for `carts~12.3`."""
        return self.machine_name + self.number_suffix


def machine_name_in(name: str) -> str:
    """Return `GroupName.parse(name).machine_name`, quickly enough for the access check of every request."""
    return name.partition(".")[0].partition("~")[0] if "." in name or "~" in name else name


def shard_name(layout: str, shard: int) -> str:
    """Return the name of a shard or attached group. The name of a state machine cannot contain a dot."""
    return f"{layout}.{shard}"


def layout_name(machine_name: str, shards: int) -> str:
    """Return the name of a state machine's former or future layout: `carts~4` for four shards."""
    return f"{machine_name}~{shards or 1}"


def _name_in(layout: str, shard: int, shards: int) -> str:
    return shard_name(layout, shard) if shards else layout
