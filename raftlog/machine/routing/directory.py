"""`MachineDirectory`, which lists a cluster's state machines and routes each call to one of them.

Nodes build the directory from the group list and send it to clients.
"""

from collections.abc import Collection, Sequence
from functools import cached_property
from operator import attrgetter
from typing import Protocol

import msgspec

from raftlog.core.ids import GroupId
from raftlog.core.split import Split
from raftlog.core.topology import Group, GroupName, Topology, layout_name, machine_name_in, shard_name
from raftlog.machine.state_machine import StateMachine
from raftlog.util.picklable_error import Portable

_PLACEHOLDER_CLASSES = ("former shard",)
"""Marks the rows that a node of the previous release adds to `machines` for former shards."""


class NoSuchMachine(Portable, LookupError):
    """No state machine of the cluster matches a call, or several do. The message says how to select one."""


class ShardedMachine(NoSuchMachine):
    """A request needs a single group, and names a state machine that has shards."""


class StableName(str):
    """A name such as `carts~4.1`, which stands for the keys of shard 1 of 4 before and after any split."""

    __slots__ = ()

    @classmethod
    def of(cls, machine_name: str, shard: int, shards: int) -> StableName:
        return cls(shard_name(layout_name(machine_name_in(machine_name), shards), shard))

    @property
    def usual(self) -> str:
        """The shard's name until the shard is split, such as `carts.1`."""
        return GroupName.parse(self).public


class ServedMachine(msgspec.Struct, frozen=True, kw_only=True):
    """One state machine of a cluster, or one shard of a state machine."""

    group: GroupId
    name: str
    classes: tuple[str, ...]
    """The name of the state machine's class, followed by the names of its base classes and predecessors."""
    events: tuple[str, ...] = ()
    """The event types that the state machine emits, as `module.Class`."""
    spec: str = ""
    """The class as `module:Class`; empty for group 0, whose class is given to each node at startup."""
    by_name_only: bool = False
    """Whether calls must name this state machine, because an older one has the same class."""
    has_default_name: bool = True
    shard: int = 0
    shards: int = 0
    """The number of shards of the state machine, whose groups have consecutive ids; 0 if it is not sharded."""
    addresses: tuple[str, ...] = ()
    """The client addresses of a placed group's nodes, the preferred leader first. Empty if all nodes have the group."""
    is_first: bool = False
    """Whether this shard descends from group 0's state machine."""

    @property
    def machine_name(self) -> str:
        """The name of the group's layout: see `ListedGroup.machine_name`."""
        return GroupName.parse(self.name).layout

    def emits(self, kinds: Collection[str]) -> bool:
        """Return whether the state machine emits all these event types. Module names, which may differ, are ignored."""
        return _without_modules(kinds) <= _without_modules(self.events)

    def __str__(self) -> str:
        return f"{self.machine_name} ({self.classes[0]})"


class MachineDirectory(msgspec.Struct, frozen=True, dict=True):
    """The state machines of a cluster, starting with the one in group 0.

    A call that names no state machine goes to the one that has the class which defines the method (`sole_match`).
    """

    machines: tuple[ServedMachine, ...]
    changes: int = 0
    """The number of changes to the group list. At 0 the cluster has a single state machine, which gets all calls."""
    splits: tuple[Split, ...] = ()
    other_layouts: tuple[ServedMachine, ...] = ()
    """The children of running splits and the parents of finished splits.

    Group 0 always stays in `machines`. After its split it has a layout name there, and no class and no events.
    """

    @cached_property
    def topology(self) -> Topology:
        """The roles of the groups of all layouts."""
        groups = (
            Group.of(each.group, each.name, each.shard, each.shards, each.classes[0])
            for each in self.machines + self.other_layouts
        )
        return Topology(groups, self.splits)

    @cached_property
    def by_age(self) -> list[ServedMachine]:
        """The only group or shard 0 of each state machine, the oldest state machine first. A split keeps the order."""
        if not self.splits:
            return [machine for machine in self.machines if not machine.shard]
        return [self._by_group[group.id] for group in self.topology.machines]

    def group_of_shard(self, name: str) -> GroupId:
        """Return the group for a shard's name or `StableName`, even a removed parent. Raises NoSuchMachine."""
        shard = self.topology.with_stable_name(name)
        return self.named(name).group if shard is None else shard.id

    def encode(self) -> bytes:
        """Encode the directory for clients."""
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, encoded: bytes) -> MachineDirectory:
        """Decode a directory that a node has sent. Raises msgspec.DecodeError."""
        directory = msgspec.msgpack.decode(encoded, type=cls)
        machines = (machine for machine in directory.machines if machine.classes != _PLACEHOLDER_CLASSES)
        return msgspec.structs.replace(directory, machines=tuple(machines))

    def named(self, name: str) -> ServedMachine:
        """Return the group with this name, ignoring case. Raises NoSuchMachine, also for a sharded state machine."""
        groups = self.groups_named(name)
        return groups[0] if GroupName.parse(name).number_suffix else _unsharded(groups)

    def groups_named(self, name: str) -> list[ServedMachine]:
        """Return all shards of the named state machine, or else the one group with this name.

        Raises NoSuchMachine if the name is unknown.
        """
        if not (groups := self.topology.named(name)):
            raise NoSuchMachine(self.topology.why_unknown(name))
        return [self._by_group[group.id] for group in groups]

    @property
    def all_groups(self) -> tuple[ServedMachine, ...]:
        """The groups of all layouts, by id."""
        return tuple(sorted(self.machines + self.other_layouts, key=attrgetter("group")))

    def of_group(self, group: GroupId) -> ServedMachine | None:
        """Return the state machine of a group, or None if the group does not exist."""
        return self._by_group.get(group)

    def of_class(self, name: str) -> ServedMachine:
        """Return the one group of `groups_of_class`. Raises NoSuchMachine, also for a sharded state machine."""
        return _unsharded(self.groups_of_class(name))

    def groups_of_class(self, name: str) -> list[ServedMachine]:
        """Return the group or the shards of the state machine that serves the methods of the named class.

        Raises NoSuchMachine if no state machine does, or if several do.
        """
        candidates = [machine for machine in self.by_age if name in machine.classes]
        return self._choose(candidates, f"of the class {name}")

    def check_class(self, name: str, group: GroupId, classes: Collection[str]) -> None:
        """Raise NoSuchMachine if a method that these classes have belongs to another state machine than the named.

        A class that no state machine has passes, since a client may declare the methods under any class name.
        """
        named = self.of_group(group)
        if named is None or not self.topology[group].is_public or not set(named.classes).isdisjoint(classes):
            return
        for other in self.by_age:
            if shared := [each for each in other.classes if each in classes]:
                raise NoSuchMachine(
                    f"{name} has the class {named.classes[0]}, and the method belongs to {shared[0]}, which "
                    f"{other.machine_name} runs: call a method of {named.classes[0]}, or name {other.machine_name}"
                )

    def emitting(self, kinds: Collection[str]) -> ServedMachine:
        """Return the one group of `groups_emitting`. Raises NoSuchMachine, also for a sharded state machine."""
        return _unsharded(self.groups_emitting(kinds))

    def groups_emitting(self, kinds: Collection[str]) -> list[ServedMachine]:
        """Return the groups of the state machine that emits all these event types, or any if `kinds` is empty.

        Raises:
            NoSuchMachine: no state machine matches, or several do.
        """
        emitting = [machine for machine in self.machines if machine.events and not machine.shard]
        candidates = [machine for machine in emitting if set(kinds) <= set(machine.events)]
        candidates = candidates or [machine for machine in emitting if machine.emits(kinds)]
        return self._choose(
            candidates, f"that emits {', '.join(sorted(_without_modules(kinds))) or 'events'}"
        )

    def _choose(self, candidates: list[ServedMachine], description: str) -> list[ServedMachine]:
        """Return the groups of the candidate that gets calls which name no state machine, or raise NoSuchMachine."""
        if not self.changes:
            return [self.machines[0]]
        if not candidates:
            raise NoSuchMachine(
                f"the cluster has no state machine {description}; it has: {self.topology.listing}. "
                "`raftlog machine add` adds one"
            )
        if (match := sole_match(candidates)) is not None:
            return self.groups_named(match.machine_name) if match.shards else [match]
        names = ", ".join(machine.machine_name for machine in candidates)
        raise NoSuchMachine(
            f"it is unclear which state machine {description} is meant: name one of {names}, as in "
            f"client.machine({candidates[0].machine_name!r}) or --machine {candidates[0].machine_name}"
        )

    @cached_property
    def _by_group(self) -> dict[GroupId, ServedMachine]:
        return {machine.group: machine for machine in self.machines + self.other_layouts}


class _Candidate(Protocol):
    @property
    def by_name_only(self) -> bool: ...
    @property
    def has_default_name(self) -> bool: ...


def sole_match[M: _Candidate](matches: Sequence[M]) -> M | None:
    """Return the state machine that gets a request without a name, or None if the request must name one of `matches`.

    Adding a state machine must never redirect a request, so no match is preferred to another. Only further instances
    of a class do not compete, if the first has the default name: `cache=kv` next to `kv` is reached by its name alone.
    """
    match [machine for machine in matches if not machine.by_name_only]:
        case [only] if len(matches) == 1 or only.has_default_name:
            return only
        case _:
            return None


def _unsharded(groups: list[ServedMachine]) -> ServedMachine:
    if (first := groups[0]).shards:
        raise ShardedMachine(
            f"{first.machine_name} is sharded: name one of its shards, {first.name} to {groups[-1].name}"
        )
    return first


def event_name(kind: type) -> str:
    """Return an event type's name as `module.Class`, since class names alone may clash between state machines."""
    return f"{kind.__module__}.{kind.__name__}"


def _without_modules(names: Collection[str]) -> set[str]:
    return {name.rpartition(".")[2] for name in names}


def class_names(machine: type[StateMachine], name: str) -> tuple[str, ...]:
    """Return `name` and the names of the class's bases and predecessors. A client may use any of these classes."""
    names = [name]
    version: type[StateMachine] | None = machine
    while version is not None:
        names += [vars(base)["name"] for base in version.__mro__ if isinstance(vars(base).get("name"), str)]
        version = version._predecessor
    return tuple(dict.fromkeys(names))
