"""`GroupManager`: opens and closes a node's groups to match the cluster's group list.

The group list is part of group 0's state. This module also proposes the commands that add and remove state
machines, which any node may do, and keeps the log tails of removed groups for archivers (`EndedLogs`).
"""

import asyncio
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import NamedTuple, Protocol, TypeAlias

from msgspec.structs import replace

from raftlog.core.entry import Command, CommandId, Entry
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index, Micros, NodeId
from raftlog.core.membership import REPLACES_LOG, Membership
from raftlog.core.placement import Placement
from raftlog.core.topology import GroupName
from raftlog.core.versions import OutdatedRelease, Versions
from raftlog.machine.builtin.groups import FirstMachine, Groups, MachineNotChanged, may_be_removed_name
from raftlog.machine.call_errors import CallError, CallFailed, call_error
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.result import Refusal, Result
from raftlog.machine.routing.directory import (
    MachineDirectory,
    NoSuchMachine,
    ServedMachine,
    class_names,
    event_name,
)
from raftlog.machine.routing.naming import default_name, why_invalid_name
from raftlog.machine.routing.sharding import why_breaks_shards
from raftlog.machine.state_machine import GROUPS, StateMachine
from raftlog.node.context import NodeContext, group_folder
from raftlog.node.disk_health import DiskMonitor
from raftlog.node.log_writer import FULL_RETRY
from raftlog.node.replica import Replica
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.transport.client.consistency import Level
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.util.event_loop import future_of_callback
from raftlog.util.text import describe_error

MakeMachine: TypeAlias = Callable[[], StateMachine]
LoadMachine: TypeAlias = Callable[[ListedGroup], MakeMachine]
"""Loads the class of a listed group, possibly in another thread. Raises ValueError if the class is missing."""
RemoveEnded: TypeAlias = Callable[[GroupList], None]
"""Deletes data of removed groups. Called in another thread at startup and after list changes; must not raise."""

_DECLARED_SECONDS = 0.1
_RETRY_SECONDS = 5.0
"""The delay before a state machine that failed to start is tried again."""


class GroupHost(NodeContext, Protocol):
    """The part of `Node` that `GroupManager` and the extensions use."""

    disk: DiskMonitor

    @property
    def cluster_id(self) -> ClusterId: ...

    def open_group(self, group: GroupId, machine: MakeMachine) -> None:
        """Create and start the replica of a group that exists in the log."""
        ...

    async def close_group(self, group: GroupId) -> None:
        """Stop the replica of a group that was removed, or has moved to other nodes."""
        ...


def load_nothing(listed: ListedGroup) -> MakeMachine:
    """Raise ValueError. This is the default `LoadMachine`, for nodes that cannot load state machines."""
    raise ValueError("this node cannot load state machines: it has no `load_machine`")


class NewMachine(NamedTuple):
    """A state machine to add to the cluster."""

    name: str
    spec: str
    """The `module:Class` path from which nodes load the class."""
    machine: type[StateMachine]

    @classmethod
    def of(cls, name: str, machine: type[StateMachine]) -> NewMachine:
        """Describe a state machine, deriving `spec` from its class."""
        return cls(name, f"{machine.__module__}:{machine.__qualname__}", machine)


class Layout(NamedTuple):
    """The numbers with which a declared state machine is added. 0 selects the default."""

    shards: int
    replicas: int


class DeclaredMachines(NamedTuple):
    """The state machines that a node was started with, and how it gets the classes of others."""

    load: LoadMachine = load_nothing
    remove_ended: RemoveEnded | None = None
    first_name: str = ""
    """The name of group 0's state machine until the group list has one; if empty, derived from the class."""
    further: Mapping[str, type[StateMachine]] = {}
    """Further state machines by name. Each is added unless the cluster has or had one of that name."""
    layouts: Mapping[str, Layout] = {}
    """The shards and replicas of the further state machines that are not added to all nodes."""


class AddsPlaced(Protocol):
    """Adds groups that live on only some nodes. Both methods raise the errors of `GroupManager.add`."""

    async def add(
        self, name: str, spec: str, machine: type[StateMachine], *, shards: int = 0, replicas: int = 0
    ) -> GroupId: ...

    async def attach(
        self, name: str, spec: str, machine: type[StateMachine], count: int, /, *, replicas: int = 0
    ) -> GroupId: ...


class GroupManager:
    """Keeps the groups that a node runs in line with the cluster's group list.

    When the list in group 0's state is newer than the list in the data directory, the manager closes the ended
    replicas, stores the list in the log, and opens the new replicas. After a crash these steps are repeated.

    A state machine that cannot start here, for example because its module is missing, is reported as an impairment.
    The other groups keep running. Every node loads the classes of placed state machines, in order to route requests.
    """

    def __init__(
        self,
        node: GroupHost,
        replicas: Mapping[GroupId, Replica],
        declared: DeclaredMachines,
        on_event: OnEvent,
    ) -> None:
        self._declared = declared.further
        self._layouts = declared.layouts
        self.placer: AddsPlaced | None = None
        """Adds the state machines that do not live on all nodes, if an extension offers that."""
        self._rejections: list[str] = []
        self._node = node
        self._replicas = replicas
        self._meta_replica = replicas[META_GROUP]
        self._load = declared.load
        self._remove_ended = declared.remove_ended
        self._first_name = declared.first_name or default_name(self._meta_replica.applier.class_versions.name)
        self._on_event = on_event
        self._changed = asyncio.Event()
        self._problems: dict[GroupId, str] = {}
        """For each listed group that does not run here, the reason."""
        self._gone_at: dict[GroupId, Micros] = {}
        """When each group in `_problems` was found to be placed on other nodes."""
        self._id = self._meta_replica.raft.state.node
        self._placed_classes: dict[GroupId, type[StateMachine]] = {}
        """The class of each placed state machine, by its first group."""
        self._directory_members: Membership | None = None
        self._directory: MachineDirectory | None = None
        self.listed = node.wal.listed
        """The latest group list that this node knows."""
        self.storing_list = asyncio.Lock()
        """Held while the log adopts a list, and while a split writes a snapshot from which the log may begin."""

    # -- status

    @property
    def directory(self) -> MachineDirectory:
        """The directory of state machines, according to the latest group list."""
        if self._directory is None or self._directory_members is not self._meta_replica.membership:
            cluster = self._directory_members = self._meta_replica.membership
            addresses = {member.id: member.client_address for member in cluster.members}
            first = self._served(META_GROUP, self.first_machine.name, self.first_machine.machine)
            topology = self.listed.topology
            if not topology[META_GROUP].is_public:
                first = replace(first, classes=(Groups.name,), events=(), by_name_only=True)
            others = [
                replace(
                    self._served(group.id, group.name, group.machine),
                    spec=group.spec,
                    by_name_only=group.by_name_only,
                    shard=group.shard,
                    shards=group.shards,
                    addresses=_addresses_of(group, addresses),
                    is_first=group.is_first,
                )
                for group in self.listed.groups
            ]
            self._directory = MachineDirectory(
                (first, *(machine for machine in others if topology[machine.group].is_public)),
                self.listed.changes,
                # Every client reads the directory, and a problem may quote stored data.
                tuple(replace(split, problem="") for split in self.listed.splits),
                tuple(machine for machine in others if not topology[machine.group].is_public),
            )
        return self._directory

    @property
    def all_groups(self) -> tuple[ServedMachine, ...]:
        """Every group as operators see it. Group 0 has its class even after a split, because nodes start with it."""
        return self._served(
            META_GROUP, self.first_machine.name, self.first_machine.machine
        ), *self.directory.all_groups[1:]

    def _served(self, group: GroupId, name: str, machine: str) -> ServedMachine:
        machine_class = self.class_of(group)
        if (replica := self._replicas.get(group)) is not None:
            machine = replica.applier.class_versions.name
        classes = (machine,) if machine_class is None else class_names(machine_class, machine)
        events = () if machine_class is None else tuple(map(event_name, machine_class.emits))
        is_default = GroupName.parse(name).layout == default_name(classes[0])
        return ServedMachine(
            group=group, name=name, classes=classes, events=events, has_default_name=is_default
        )

    def class_of(self, group: GroupId) -> type[StateMachine] | None:
        """Return a group's state machine class, or None if this node has not loaded the class."""
        if (replica := self._replicas.get(group)) is not None:
            return replica.applier.class_versions.newest
        if (listed := self.listed.find(group)) is None:
            return None
        loaded = self._placed_classes.get(listed.first_group)
        # Calls must find the children of a split as soon as the list has them.
        return self.class_of(listed.birth.parent) if loaded is None and listed.birth else loaded

    @property
    def first_machine(self) -> FirstMachine:
        return FirstMachine(
            self.listed.first_name or self._first_name, self._meta_replica.applier.class_versions.name
        )

    @property
    def own_groups(self) -> list[ListedGroup]:
        """The listed groups that this node should run."""
        return [
            group
            for group in self.listed.groups
            if group.placement is None or group.placement.since(self._id) is not None
        ]

    @property
    def can_run_placed(self) -> bool:
        """Whether no placed state machine has failed to load or to start on this node."""
        return not any(
            problem and self.listed.placement_of(group) for group, problem in self._problems.items()
        )

    @property
    def failed_names(self) -> list[str]:
        """The names of the state machines and shards that belong on this node, and have failed to start here."""
        return (
            [group.name for group in self.own_groups if self._problems.get(group.id)]
            if self._problems
            else []
        )

    @property
    def failed_replicas(self) -> list[GroupId]:
        """The placed groups of which this node should run a replica, and has failed to start it."""
        return [
            group
            for group, problem in self._problems.items()
            if problem
            and group not in self._replicas
            and self.listed.placement_of(group)
            and self.listed.is_on(group, self._id)
        ]

    def conditions(self) -> Iterator[Condition]:
        for rejection in self._rejections:
            yield Condition(Problem.MACHINE_MISSING, rejection)
        for group in self.listed.groups:
            if problem := self._problems.get(group.id):
                sentence = f"it does not run the state machine {group.name} (group {group.id}): {problem}"
                yield Condition(Problem.MACHINE_MISSING, sentence, group.id)

    async def catch_up(self) -> bool:
        """Wait until `listed` is up to date. Return False if group 0 has no leader to confirm that."""
        try:
            await catch_up(self._meta_replica)
        except CallFailed:
            return False
        self.refresh_list()
        return True

    # -- for operators, at any node

    async def add(self, name: str, spec: str, machine: type[StateMachine]) -> GroupId:
        """Add a state machine to the cluster, and return its group. The call is idempotent.

        Raises:
            MachineNotChanged: the state machine cannot be added.
            CallFailed, CallUnknown: the command failed, or its outcome is unknown. Retrying is safe.
        """
        (result,) = await self._add([NewMachine(name, spec, machine)])
        return GroupId(decode_result(Groups.add, result))

    def require_placer(self) -> AddsPlaced:
        """Return `placer`, or raise MachineNotChanged."""
        if self.placer is None:
            raise MachineNotChanged(
                "this node keeps every state machine on all nodes: omit shards and replicas"
            )
        return self.placer

    async def _add(self, machines: Sequence[NewMachine]) -> Sequence[Result]:
        """Add state machines in order, as one batch, and return the results of `Groups.add`."""
        memberships = await self.initial_memberships(machines)
        return await self.propose(
            *(
                encode_call(Groups.add, name, spec, machine.name, membership, self.first_machine)
                for (name, spec, machine), membership in zip(machines, memberships, strict=True)
            )
        )

    async def initial_memberships(self, machines: Sequence[NewMachine]) -> list[Membership]:
        """Return the membership with which each new state machine would begin on all nodes.

        Raises:
            MachineNotChanged: a name is invalid, or the cluster does not support several groups yet.
            CallFailed: group 0 has no leader, or a membership change is in progress.
        """
        if not self.listed.changes and len(self._replicas) > 1:  # a new group could reuse an unlisted id
            raise MachineNotChanged("this cluster's log has several groups, but no group list")
        for new_machine in machines:
            if problem := why_invalid_name(new_machine.name):
                raise MachineNotChanged(problem)
        listed = await self.changeable_list()
        state = self._meta_replica.raft.state
        cluster = state.membership
        if cluster.joint or state.memberships[-1].index > state.committed:
            raise CallFailed("add", Refusal("a membership change is in progress: try again"))
        memberships = []
        for name, _, machine in machines:
            # A restored cluster does not know which names were added after its backup.
            replaces = cluster.new_history_at > 0 or may_be_removed_name(listed, name)
            memberships.append(_first_membership(cluster, machine.version, replaces=replaces))
        return memberships

    async def remove(self, name: str) -> GroupId:
        """Remove a state machine with all its data, and return its first group. Raises the same errors as `add`."""
        await self.changeable_list()
        try:
            first = self.directory.groups_named(name)[0]
        except NoSuchMachine as error:
            raise MachineNotChanged(str(error)) from None
        if first.group == META_GROUP or first.is_first:
            raise MachineNotChanged(
                f"{name} is the cluster's first state machine, whose log lists all others: it cannot be removed"
            )
        if GroupName.parse(name).number_suffix:
            place = self.directory.topology[first.group]
            part = "an attached group" if place.is_attached else "a shard"
            raise MachineNotChanged(f"{name} is {part}: only {place.machine_name} as a whole can be removed")
        (result,) = await self.propose(encode_call(Groups.remove, first.group))
        decode_result(Groups.remove, result)
        return first.group

    async def changeable_list(self) -> GroupList:
        """Return the current group list, as the basis for a change. Raises CallError if group 0 is unavailable."""
        await catch_up(self._meta_replica)
        applied, own = self._meta_replica.applier.group_list, self._node.cluster_id
        # The state of a restored cluster names the old cluster's nodes, while its founding nodes have stored the next
        # list (`GroupList.restored_on`). Group 0 must commit that list before any other change takes its number.
        if applied.cluster not in (None, own):
            stored = self._node.wal.listed
            if stored.cluster != own:
                raise CallFailed(
                    "place", Refusal("the restored cluster has not placed its groups yet: try again")
                )
            body = encode_call(
                Groups.place, applied.changes, own, stored.policy, list(stored.placements.items())
            )
            (result,) = await self.propose(body)
            decode_result(Groups.place, result)
        return self.refresh_list()

    async def propose(self, *bodies: bytes) -> Sequence[Result]:
        """Propose commands of `Groups` as one batch, and return their results."""
        commands = tuple(Command(0, 0, 0, GROUPS, Groups.version, body) for body in bodies)
        self._meta_replica.context.schedule_run()
        results: Sequence[Result] = await future_of_callback(
            partial(self._meta_replica.proposals.submit, commands)
        )
        self.refresh_list()
        return results

    # -- declared state machines, which the node was started with

    @property
    def awaited(self) -> list[str]:
        """The names of declared state machines that are not listed yet. Requests cannot be routed until they are."""
        if not self._declared:
            return []
        known = {*self.listed.removed_names, *(group.machine_name for group in self.listed.groups)}
        return [name for name in self._declared if name not in known]

    async def add_declared(self) -> None:
        """Add the declared state machines that the cluster has never had, in order, as soon as possible."""
        while self._declared and not await self._add_awaited():  # noqa: ASYNC110 - no event tells of a leader
            await asyncio.sleep(_DECLARED_SECONDS)
        for name in self._declared:
            if name in self.listed.removed_names and not self.listed.groups_of(name):
                message = f"the state machine {name} was removed: only `raftlog machine add` can add it again"
                self._on_event(message, {})
        self._declared = {}
        self._meta_replica.context.schedule_full_run()

    async def _add_awaited(self) -> bool:
        """Try once to add the awaited state machines. Return False if another attempt is needed."""
        if self.awaited and not await self.catch_up():
            return False
        if not (names := self.awaited):
            return True
        machines = [NewMachine.of(name, self._declared[name]) for name in names]
        unplaced = list(takewhile(lambda machine: machine.name not in self._layouts, machines))
        try:
            if unplaced:
                for result in await self._add(unplaced):
                    decode_result(Groups.add, result)
            else:
                await self.require_placer().add(*machines[0], **self._layouts[names[0]]._asdict())
        except CallError:
            return False
        except MachineNotChanged as refused:
            if not unplaced and not (await self.catch_up() and names[0] in self.awaited):
                return False  # another node may have added the state machine with other numbers
            missing_names = ", ".join(self.awaited)
            self._rejections.append(
                f"it was started with state machines that cannot be added ({missing_names}): {refused}"
            )
            return True
        return not self.awaited

    # -- following the list

    def open_known(self) -> None:
        """Open the listed groups that already exist in the log. Called at startup."""
        for group in self._missing():
            self._open(group, self._try_to_load(group))
        for group in self._unloaded():
            self._keep_class(group, self._try_to_load(group))
        self._assign_leader_slots()

    def refresh_list(self) -> GroupList:
        """Pick up the group list from group 0's state, in case applied entries have changed the list, and return it."""
        if (applied := self._meta_replica.applier.group_list) is not self.listed:
            self.adopt_list(applied)
        return self.listed

    def adopt_list(self, committed: GroupList) -> None:
        """Adopt a committed group list, if it is newer than `listed`."""
        if committed.changes > self.listed.changes:
            self.listed, self._directory = committed, None
            self._changed.set()

    async def follow(self) -> None:
        """Open and close groups until cancelled."""
        while True:
            self._changed.clear()
            pause = await self._reconcile(self.listed) if self.listed.changes else None
            timer = None if pause is None else asyncio.get_running_loop().call_later(pause, self._changed.set)
            try:
                await self._changed.wait()
            finally:
                if timer is not None:
                    timer.cancel()

    async def _reconcile(self, listed: GroupList) -> float | None:
        """Close and open groups to match `listed`. Return the seconds until a retry, or None if all is done."""
        wal = self._node.wal
        for group in [group for group in self._replicas if wal.is_obsolete(group, listed)]:
            await self._close(group)
        # Store the list, which creates the new groups in the log, before opening their replicas.
        stored = set(wal.groups())
        new_groups = [
            entry.id for entry in listed.groups if entry.id not in stored and listed.is_on(entry.id, self._id)
        ]
        if new_groups or listed is not wal.listed:
            async with self.storing_list:
                full = await self._node.writer.between_writes(partial(wal.adopt_list, listed))
            if full is not None:
                self._problems |= dict.fromkeys(new_groups, f"{full}; it is started once there is space")
                return FULL_RETRY
        for unloaded in self._unloaded():
            self._keep_class(unloaded, await self._node.offload.run(partial(self._try_to_load, unloaded)))
        for missing_group in self._missing():
            self._open(missing_group, await self._node.offload.run(partial(self._try_to_load, missing_group)))
        self._assign_leader_slots()
        if self._remove_ended is not None:
            await self._node.offload.run(partial(self._remove_ended, listed))
        try:
            await wal.remove_ended_files()
        except DiskError as problem:
            self._on_event(
                f"cannot delete the files of a removed state machine: {problem}",
                {"retry_in_seconds": _RETRY_SECONDS},
            )
            return _RETRY_SECONDS
        return _RETRY_SECONDS if self._missing() or self._unloaded() or self._forget_problems() else None

    def _missing(self) -> list[ListedGroup]:
        """Return the listed groups that exist in the log but are not running."""
        wal = self._node.wal
        closed = set(wal.groups()) - self._replicas.keys()
        return [
            group
            for group in self.listed.groups
            if group.id in closed and not wal.is_obsolete(group.id, self.listed)
        ]

    def _unloaded(self) -> list[ListedGroup]:
        """Return the first group of each placed state machine whose class is not loaded."""
        return [
            group
            for group in self.listed.groups
            if group.placement and group.id == group.first_group and group.id not in self._placed_classes
        ]

    def _keep_class(self, first: ListedGroup, machine: MakeMachine | str) -> None:
        if isinstance(machine, str):
            self._problems[first.id] = machine
            return
        self._placed_classes[first.id] = machine if isinstance(machine, type) else type(machine())
        self._directory = None
        if not self.listed.is_on(first.id, self._id):
            self._problems.pop(first.id, None)

    def _forget_problems(self) -> bool:
        """Forget why replicas failed to start that have since been placed elsewhere. Return whether any are left.

        The delay keeps the placer from sending the same replica here again and again.
        """
        now = self._node.clock.monotonic()
        gone = [
            group
            for group, problem in self._problems.items()
            if problem and not self.listed.is_on(group, self._id)
        ]
        self._gone_at = {group: self._gone_at.get(group, now) for group in gone if self.listed.find(group)}
        for group, since in self._gone_at.items():
            if now - since >= self.listed.policy.repair_after:
                del self._problems[group]
        return bool(self._gone_at)

    def _try_to_load(self, listed: ListedGroup) -> MakeMachine | str:
        """Return the group's state machine factory, or an error message."""
        if listed.is_first and self._load is load_nothing:
            return self._meta_replica.applier.class_versions.make
        try:
            machine = self._load(listed)
        except ValueError as error:
            return str(error)
        if listed.shards and isinstance(machine, type) and (first := self.listed.find(listed.first_group)):
            problem = why_breaks_shards(machine, dict(first.shard_rules))
            if problem and listed.birth:
                return f"start this node with the class that the other nodes have run since the split. Here, {problem}"
            return problem or machine
        return machine

    def _open(self, listed: ListedGroup, machine: MakeMachine | str) -> None:
        problem = machine if isinstance(machine, str) else self._try_to_open(listed.id, machine)
        if problem and problem != self._problems.get(listed.id):
            self._on_event(f"cannot run the state machine {listed.name}: {problem}", {"group": listed.id})
        elif not problem:
            self._on_event(f"runs the state machine {listed.name}", {"group": listed.id})
        self._problems[listed.id], self._directory = problem, None

    def _try_to_open(self, group: GroupId, machine: MakeMachine) -> str:
        """Open a group. Return an error message, or "" on success."""
        try:
            self._node.open_group(group, machine)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the machine's own code
            if (folder := group_folder(self._node, group)) is not None:
                shutil.rmtree(folder, ignore_errors=True)
            return str(error) if isinstance(error, OutdatedRelease | LocalFailure) else describe_error(error)
        return ""

    async def _close(self, group: GroupId) -> None:
        folder = self._replicas[group].context.scratch
        await self._node.close_group(group)
        self._problems.pop(group, None)
        if folder is not None:
            await self._node.offload.run(partial(shutil.rmtree, folder, ignore_errors=True))
        what = (
            "a removed state machine" if self.listed.was_removed(group) else "a replica that has moved away"
        )
        self._on_event(f"closed {what}", {"group": group})

    def _assign_leader_slots(self) -> None:
        """Give each core its group's slot, which determines the preferred leader."""
        slots = {META_GROUP: 0 if self.listed.groups else None} | {
            listed.id: listed.slot for listed in self.listed.groups
        }
        for group, replica in self._replicas.items():
            state, placement = replica.raft.state, self.listed.placement_of(group)
            leader = None if placement is None else placement.leader
            if placement is not None:
                replica.on_placed()
            if (state.slot, state.chosen_leader) != (slots.get(group), leader) or (
                placement and placement.is_moving
            ):
                replica.raft.set_slot(slots.get(group), self._node.clock.monotonic(), leader)
                replica.context.schedule_full_run()


def _addresses_of(group: ListedGroup, addresses: Mapping[NodeId, str]) -> tuple[str, ...]:
    """Return the addresses of a placed group's nodes. The nodes that a move affects come last."""
    if (placement := group.placement) is None:
        return ()
    nodes = sorted(
        (holder.node for holder in placement.holders if holder.node in addresses),
        key=lambda node: (
            node not in placement.nodes,
            node not in placement.wanted,
            node != placement.leader,
        ),
    )
    return tuple(addresses[node] for node in nodes)


async def catch_up(meta_replica: Replica) -> None:
    """Wait until this node has applied everything that group 0 has committed.

    Raises:
        CallFailed: group 0 has no leader.
    """
    meta_replica.context.schedule_run()
    refused: Result | None = await future_of_callback(partial(meta_replica.reads.read, Level.LINEARIZABLE))
    if refused is not None:
        raise call_error("the list of state machines", refused)


def _first_membership(cluster: Membership, version: int, *, replaces: bool) -> Membership:
    """Return a new group's initial membership. Learners awaiting promotion are added later, by `steps_towards`."""
    members = tuple(member for member in cluster.members if not member.promote_when_ready)
    return Membership(
        voters=cluster.voters,
        learners=tuple(member.id for member in members if member.id in cluster.learners),
        members=members,
        versions=Versions(cluster.versions.level, version),
        restored_at=REPLACES_LOG if replaces else 0,
    )


MAX_BYTES = 16 << 20
"""The max bytes of entries that are kept of one removed group."""
MAX_GROUPS = 8
"""The max number of removed state machines whose log tails are kept."""
_GRACE: Micros = 60_000_000
"""How long a log tail is kept at least. A second archiver may still be copying when the first is done."""


class EndedLog(NamedTuple):
    """The tail of a removed group's log on one node."""

    first: Index
    entries: tuple[Entry, ...]
    last: Index
    """The highest index that this node may have acknowledged. `entries` may end earlier."""
    skipped: tuple[CommandId, ...]
    ended_at: Micros
    name: str
    first_shard: GroupId
    """The first group of the state machine."""
    placement: Placement | None
    """The last placement that this node has stored."""
    size: int


class EndedLogs:
    """Keeps the log tails of the most recently removed groups in memory, until archivers have copied them.

    Clients are served until each node closes the group, so no archiver can have every entry before the log is
    deleted. A restart loses the tails, and archivers then report a gap.
    """

    def __init__(self) -> None:
        self.logs: dict[GroupId, EndedLog] = {}
        self._opened: dict[GroupId, tuple[str, Index]] = {}

    def note_opened(self, group: GroupId, name: str, last: Index) -> None:
        """Remember a group's name, and where its log ended when the node opened it."""
        self._opened[group] = name, last

    async def keep(self, replica: Replica, after: Index | None, now: Micros) -> None:
        """Keep a closed replica's committed entries after the index `after`, which is None if no archive needs any."""
        group, state, wal = replica.group, replica.raft.state, replica.context.wal
        first = max(state.log.first, (state.committed if after is None else after) + 1)
        stored = wal.recovered(group).last
        committed, entries, size = min(state.committed, stored), list[Entry](), 0
        with suppress(CompactedLog, LogDamaged, DiskError):
            while first + len(entries) <= committed and size < MAX_BYTES:
                batch = await wal.read(group, first + len(entries), committed, max_bytes=MAX_BYTES - size)
                entries += batch
                size += sum(entry.size for entry in batch)
        # Before a restart, the node may have acknowledged entries that it does not know to be committed yet.
        name, recovered = self._opened.pop(group)
        last = max(committed, state.applied, min(recovered, stored))
        listed, skipped = wal.listed.find(group), tuple(replica.applier.skipped)
        first_shard, placement = (group, None) if listed is None else (listed.first_group, listed.placement)
        self.logs[group] = EndedLog(
            first, tuple(entries), last, skipped, now, name, first_shard, placement, size
        )
        # The shards of a state machine count once, as long as all tails fit into the same memory.
        while len(self.logs) > MAX_GROUPS and (
            len({log.first_shard for log in self.logs.values()}) > MAX_GROUPS
            or sum(log.size for log in self.logs.values()) > MAX_GROUPS * MAX_BYTES
        ):
            del self.logs[next(iter(self.logs))]

    def release(self, group: GroupId, now: Micros) -> None:
        """Free the entries of a group that no archive needs any more."""
        if now - self.logs[group].ended_at > _GRACE:
            self.logs[group] = self.logs[group]._replace(entries=(), size=0)
