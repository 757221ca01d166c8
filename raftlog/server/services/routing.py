"""Finds the state machine that a request is for, by its name or by a method, event type or path that it has."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from typing import Any, NamedTuple, TypeAlias

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.topology import GroupName, Topology, shard_name
from raftlog.machine.event import Position
from raftlog.machine.method import Method
from raftlog.machine.routing.directory import NoSuchMachine, StableName, sole_match
from raftlog.machine.routing.sharding import NoShardKey, call_in, fits_any_shard, shard_of, why_wrong_shard
from raftlog.machine.routing.split_routing import serving_group
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, public_methods
from raftlog.node import Node
from raftlog.transport.client.consistency import Level, LevelKind

STILL_STARTING = "this node is still starting, or belongs to no cluster yet"

Match: TypeAlias = Callable[[type[StateMachine]], bool]
"""Returns whether a class has the method, the event types or the route that a request needs."""


class UnclearMachine(NoSuchMachine):
    """A request names no state machine, and several match it."""


class MachineNotReady(NoSuchMachine):
    """This node cannot resolve or does not run the state machine. Retry later or on another node."""


class RunningMachine(NamedTuple):
    """A state machine or shard whose class this node has loaded. If it is placed, its replicas may be elsewhere."""

    group: GroupId
    name: str
    kind: type[StateMachine]
    by_name_only: bool = False
    shards: int = 0
    """The number of shards, of which `group` is the first. 0 for a single group, which may be one shard."""
    descends_from_first: bool = False
    has_default_name: bool = True

    @property
    def is_first(self) -> bool:
        """Whether this is the cluster's first state machine, which has group 0 until it is split."""
        return self.group == META_GROUP or self.descends_from_first


def running_machines(node: Node) -> list[RunningMachine]:
    """Return the state machines that the node can serve, the oldest first. A sharded one appears once."""
    machines = node.machines
    return [
        RunningMachine(
            machine.group,
            machine.machine_name,
            kind,
            machine.by_name_only,
            machine.shards,
            machine.is_first,
            machine.has_default_name,
        )
        for machine in machines.directory.by_age
        if (kind := machines.class_of(machine.group)) is not None
    ]


def name_of(node: Node, group: GroupId) -> str:
    """Return the name of a group's state machine, or "" if it has none; only cluster-wide roles apply then."""
    machine = node.machines.directory.of_group(group)
    return "" if machine is None else machine.name


def stable_name_of(node: Node, group: GroupId) -> str:
    """Return the name by which a client reaches a group's keys even after a split, or "" if there is no such group."""
    if (machine := node.machines.directory.of_group(group)) is None:
        return ""
    return StableName.of(machine.name, machine.shard, machine.shards) if machine.shards else machine.name


def is_placed(node: Node, group: GroupId) -> bool:
    """Return whether a group is on only some nodes, so that its requests may have to be forwarded."""
    return group != META_GROUP and node.machines.listed.placement_of(group) is not None


def is_forwarded(node: Node, group: GroupId) -> bool:
    """Return whether requests for a group may have to go to another node, also because this node is a standby."""
    return is_placed(node, group) or (
        node.serves(group) and bool(node.leader(group)) and node.stands_by(group)
    )


def end_of_parent(node: Node, group: GroupId) -> Position | None:
    """Return the position at which a group's children continue its events, or None if no children have started."""
    listed = node.machines.listed
    seal = listed.topology.seal_of(group) if listed.splits else None
    return None if seal is None else Position(seal.index + 1)


def groups_of_call(
    node: Node, machine: RunningMachine, body: bytes, level: Level | None
) -> Sequence[GroupId]:
    """Return the group that runs an encoded call, or all shards if the call is a query whose results are merged.

    `level` is None for a command.

    Raises:
        NotShardable: the call has no shard, or belongs to another shard than the one that was named.
    """
    if not machine.shards:
        listed = node.machines.listed.find(machine.group)
        if (
            listed
            and listed.shards
            and (reason := why_wrong_shard(machine.kind, body, listed.shard, listed.shards))
        ):
            raise NotShardable(reason)
        return [machine.group]
    call = call_in(machine.kind, body)
    if (shard := shard_of(call, body, machine.shards)) is not None:
        return [GroupId(machine.group + shard)]
    if call.merge is None or level is None:
        if fits_any_shard(call, body):
            return [machine.group]
        raise NoShardKey(
            f"this call of {call.where} has no shard key: name one shard, from {shard_name(machine.name, 0)} to "
            f"{shard_name(machine.name, machine.shards - 1)}, or ask all shards"
        )
    return groups_of_all_shards(machine, body, level)


def groups_after_split(
    topology: Topology, parent: GroupId, machine: RunningMachine, body: bytes, level: Level | None
) -> Sequence[GroupId]:
    """Return the groups that run an encoded call in place of a parent. Raises like `groups_of_call`."""
    call, children = call_in(machine.kind, body), topology.heirs(parent)
    if (child := serving_group(topology.splits, parent, call, body)) is not None:
        return [child]
    if call.merge is not None and level is not None:
        return children
    if fits_any_shard(call, body):
        return children[:1]
    raise NoShardKey(
        f"this call of {call.where} has no shard key, and its group was split: once the split has finished, name "
        "one shard, or ask all shards"
    )


def groups_of_all_shards(machine: RunningMachine, body: bytes, level: Level | None) -> Sequence[GroupId]:
    """Return the groups of all shards, for an encoded call that is to run in each. `level` is None for a command.

    Raises:
        NotShardable: there are no shards, or the call or its level belongs to one shard.
    """
    if not machine.shards:
        raise NotShardable(f"{machine.name} has no shards: do not ask all shards")
    if shard_of(call_in(machine.kind, body), body, machine.shards) is not None:
        raise NotShardable("this call has a shard key, so it runs in one shard: do not ask all shards")
    if level is not None and level.promise is LevelKind.AT_LEAST and level.bound:
        raise NotShardable(
            f"this query asks all shards, but {level} refers to one shard's log: use another level"
        )
    return [GroupId(machine.group + shard) for shard in range(machine.shards)]


def find_machine(node: Node, name: str, match: Match | None = None, description: str = "") -> RunningMachine:
    """Return the state machine called `name` or, if `name` is empty, the only one whose class matches (`sole_match`).

    The first state machine gets an unnamed request if there is no other, or no `match`. `description` explains `match`
    in error messages, as in "the method put".

    Raises:
        NoSuchMachine: no state machine matches.
        UnclearMachine: several state machines match.
        MachineNotReady: this node does not know or run all state machines yet.
    """
    if name:
        return _named(node, name)
    running = running_machines(node)
    if running and running[0].is_first and (match is None or not has_several_machines(node)):
        return running[0]
    listed = node.machines.directory.by_age
    if match is None:
        raise MachineNotReady(STILL_STARTING)
    if node.machines.awaited or len(running) < len(listed):
        raise MachineNotReady(
            f"this node does not run all state machines, and cannot tell which of them has {description}: "
            "name it, or ask another node"
        )
    matches = [machine for machine in running if match(machine.kind)]
    if (found := sole_match(matches)) is not None:
        return found
    if matches:
        names = ", ".join(machine.name for machine in matches)
        raise UnclearMachine(
            f"it is unclear which state machine with {description} is meant: name one of {names}"
        )
    error = NoSuchMachine if node.knows_all_machines else MachineNotReady
    raise error(f"no state machine has {description}; the cluster has: {', '.join(map(str, listed))}")


def has_several_machines(node: Node) -> bool:
    """Return whether the cluster has more than one state machine, counting those that the node's flags will add."""
    return len(node.machines.directory.by_age) > 1 or bool(node.machines.awaited)


def find_by_method(node: Node, name: str, method: str) -> RunningMachine:
    """Return the state machine called `name` or, if `name` is empty, the one that has `method`.

    Raises:
        NoSuchMachine: no single state machine matches, or this node cannot tell yet.
    """
    return find_machine(node, name, partial(match_method, method), f"the method {method}")


def match_method(name: str, kind: type[StateMachine]) -> bool:
    """Match the classes that have a command or query with this name or alias."""
    return name in methods_of(kind)


def match_events(names: Collection[str], kind: type[StateMachine]) -> bool:
    """Match the classes that emit all event types with these names, or any events if `names` is empty."""
    return bool(kind.emits) and {event.__name__ for event in kind.emits}.issuperset(names)


@cache
def methods_of(kind: type[StateMachine]) -> Mapping[str, Method[..., ..., Any]]:
    """Return the commands and queries of a state machine class that clients may call, by name and alias."""
    methods = public_methods(kind).values() if issubclass(kind, Machine) else ()
    return {name: method for method in methods for name in method.call.ids}


def _named(node: Node, name: str) -> RunningMachine:
    try:
        first = node.machines.directory.groups_named(name)[0]
    except NoSuchMachine as error:
        if node.machines.awaited or not node.serving:
            raise MachineNotReady(f"this node knows no state machine {name!r} yet") from error
        raise
    if (kind := node.machines.class_of(first.group)) is None:
        raise MachineNotReady(f"this node does not run the state machine {name}: ask another node")
    if first.shard or (first.shards and GroupName.parse(name).number_suffix):
        return RunningMachine(first.group, first.name, kind, by_name_only=True)
    return RunningMachine(
        first.group, first.machine_name, kind, first.by_name_only, first.shards, first.is_first
    )
