"""`GroupManager`: opens and closes a node's groups to match the cluster's group list.

The group list is part of group 0's state. This module also proposes the commands that add and remove state
machines, which any node may do, and keeps the log tails of removed groups for archivers (`EndedLogs`).
"""

import asyncio
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol, TypeAlias

from msgspec.structs import replace

from raftlog.core.entry import Command, CommandId, Entry
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.core.membership import REPLACES_LOG, Membership
from raftlog.core.versions import MANY_GROUPS, OutdatedRelease, Versions
from raftlog.machine.applying.faults import LocalFailure
from raftlog.machine.calls import CallError, CallFailed, call_error, decode_result, encode_call
from raftlog.machine.directory import MachineDirectory, NoSuchMachine, ServedMachine, class_names, event_name
from raftlog.machine.groups import FirstMachine, Groups, MachineNotChanged, may_be_removed_name
from raftlog.machine.naming import default_name, why_invalid_name
from raftlog.machine.result import Refusal, Result
from raftlog.machine.state_machine import GROUPS, StateMachine
from raftlog.node.context import NodeContext, group_folder
from raftlog.node.log_writer import FULL_RETRY
from raftlog.node.replica import Replica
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
    """The part of `Node` that `GroupManager` uses."""

    def open_group(self, group: GroupId, machine: MakeMachine) -> None:
        """Create and start the replica of a group that exists in the log."""
        ...

    async def close_group(self, group: GroupId) -> None:
        """Stop the replica of a removed group."""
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
    def of(cls, name: str, machine: type[StateMachine]) -> "NewMachine":
        """Describe a state machine, deriving `spec` from its class."""
        return cls(name, f"{machine.__module__}:{machine.__qualname__}", machine)


class GroupManager:
    """Keeps the groups that a node runs in line with the cluster's group list.

    When the list in group 0's state is newer than the list in the data directory, the manager closes the removed
    groups, stores the list in the log, and opens the new groups. After a crash these steps are repeated.

    A state machine that cannot start here, for example because its module is missing, is reported as an impairment.
    The other groups keep running.
    """

    def __init__(
        self,
        node: GroupHost,
        replicas: Mapping[GroupId, Replica],
        load: LoadMachine,
        first_name: str,
        declared: Mapping[str, type[StateMachine]],
        on_event: OnEvent,
        remove_ended: RemoveEnded | None = None,
    ) -> None:
        """Create the manager.

        Args:
            first_name: the name of group 0's state machine until the list has one; if empty, derived from the class.
            declared: additional state machines by name. Each is added unless the cluster has or had one of that
                name.
        """
        self._declared = declared
        self._rejections: list[str] = []
        self._node = node
        self._replicas = replicas
        self._meta_replica = replicas[META_GROUP]
        self._load = load
        self._remove_ended = remove_ended
        self._first_name = first_name or default_name(self._meta_replica.applier.class_versions.name)
        self._on_event = on_event
        self._changed = asyncio.Event()
        self._problems: dict[GroupId, str] = {}
        """For each listed group that does not run here, the reason."""
        self._directory: MachineDirectory | None = None
        self.listed = node.wal.listed
        """The latest group list that this node knows."""

    # -- status

    @property
    def directory(self) -> MachineDirectory:
        """The directory of state machines, according to the latest group list."""
        if self._directory is None:
            first = self._served(META_GROUP, self.listed.first_name or self._first_name, "")
            other_machines = (
                replace(
                    self._served(group.id, group.name, group.machine),
                    spec=group.spec,
                    by_name_only=group.by_name_only,
                )
                for group in self.listed.groups
            )
            self._directory = MachineDirectory((first, *other_machines), self.listed.changes)
        return self._directory

    def _served(self, group: GroupId, name: str, machine: str) -> ServedMachine:
        machine_class = self.class_of(group)
        classes = (
            (machine,)
            if machine_class is None
            else class_names(machine_class, self._replicas[group].applier.class_versions.name)
        )
        events = () if machine_class is None else tuple(map(event_name, machine_class.emits))
        is_default = name == default_name(classes[0])
        return ServedMachine(
            group=group, name=name, classes=classes, events=events, has_default_name=is_default
        )

    def class_of(self, group: GroupId) -> type[StateMachine] | None:
        """Return a group's state machine class, or None if this node does not run the group."""
        replica = self._replicas.get(group)
        return None if replica is None else replica.applier.class_versions.newest

    @property
    def problems(self) -> Iterator[str]:
        """One sentence for each state machine that does not run on this node."""
        yield from self._rejections
        for group in self.listed.groups:
            if problem := self._problems.get(group.id):
                yield f"it does not run the state machine {group.name} (group {group.id}): {problem}"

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

    async def _add(self, machines: Sequence[NewMachine]) -> Sequence[Result]:
        if not self.listed.changes and len(self._replicas) > 1:  # a new group could reuse an unlisted id
            raise MachineNotChanged("this cluster's log has several groups, but no group list")
        results = await add_machines(self._meta_replica, self.directory.machines[0].name, machines)
        self.refresh_list()
        return results

    async def remove(self, name: str) -> GroupId:
        """Remove a state machine with all its data, and return its former group. Raises the same errors as `add`."""
        await catch_up(self._meta_replica)
        self.refresh_list()
        group = await remove_machine(self._meta_replica, self.directory, name)
        self.refresh_list()
        return group

    # -- declared state machines, which the node was started with

    @property
    def awaited(self) -> list[str]:
        """The names of declared state machines that are not listed yet. Requests cannot be routed until they are."""
        if not self._declared or self._meta_replica.membership.versions.level < MANY_GROUPS:
            return []
        known = {*self.listed.removed_names, *(group.name for group in self.listed.groups)}
        return [name for name in self._declared if name not in known]

    async def add_declared(self) -> None:
        """Add the declared state machines that the cluster has never had, in order, as soon as possible."""
        while self._declared and not await self._add_awaited():  # noqa: ASYNC110 - no event tells of a leader
            await asyncio.sleep(_DECLARED_SECONDS)
        for name in self._declared:
            if name in self.listed.removed_names and all(group.name != name for group in self.listed.groups):
                message = f"the state machine {name} was removed: only `raftlog machine add` can add it again"
                self._on_event(message, {})
        self._declared = {}
        self._meta_replica.context.schedule_full_run()

    async def _add_awaited(self) -> bool:
        """Try once to add the awaited state machines. Return False if another attempt is needed."""
        if self.awaited and not await self.catch_up():
            return False
        if not (names := self.awaited):
            return self._meta_replica.membership.versions.level >= MANY_GROUPS
        try:
            for result in await self._add([NewMachine.of(name, self._declared[name]) for name in names]):
                decode_result(Groups.add, result)
        except CallError:
            return False
        except MachineNotChanged as refused:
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
        self._assign_leader_slots()

    def refresh_list(self) -> None:
        """Pick up the group list from group 0's state, in case applied entries have changed the list."""
        if (applied := self._meta_replica.applier.group_list) is not self.listed:
            self.adopt_list(applied)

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
        for group in list(filter(listed.was_removed, self._replicas)):
            await self._close(group)
        # Store the list, which creates the new groups in the log, before opening their replicas.
        new_groups = [entry.id for entry in listed.groups if entry.id not in wal.groups()]
        if new_groups or listed is not wal.listed:
            if (full := await self._node.writer.between_writes(partial(wal.adopt_list, listed))) is not None:
                self._problems |= dict.fromkeys(new_groups, f"{full}; it is started once there is space")
                return FULL_RETRY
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
        return _RETRY_SECONDS if self._missing() else None

    def _missing(self) -> list[ListedGroup]:
        """Return the listed groups that exist in the log but are not running."""
        groups_in_log = self._node.wal.groups()
        return [
            group
            for group in self.listed.groups
            if group.id in groups_in_log and group.id not in self._replicas
        ]

    def _try_to_load(self, listed: ListedGroup) -> MakeMachine | str:
        """Return the group's state machine factory, or an error message."""
        try:
            return self._load(listed)
        except ValueError as error:
            return str(error)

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
        self._on_event("closed a removed state machine", {"group": group})

    def _assign_leader_slots(self) -> None:
        """Give each core its group's slot, which determines the preferred leader."""
        slots = {META_GROUP: 0 if self.listed.groups else None} | {
            listed.id: listed.slot for listed in self.listed.groups
        }
        for group, replica in self._replicas.items():
            if replica.raft.state.slot != slots.get(group):
                replica.raft.set_slot(slots.get(group), self._node.clock.monotonic())
                replica.context.schedule_full_run()


async def add_machines(
    meta_replica: Replica, first_name: str, machines: Sequence[NewMachine]
) -> Sequence[Result]:
    """Add state machines in order, as one batch, and return the results of `Groups.add`.

    `meta_replica` is the replica of group 0, and `first_name` is the name of its state machine.

    Raises:
        MachineNotChanged: a name is invalid, or the cluster does not support several groups yet.
        CallFailed: group 0 has no leader, or a membership change is in progress.
    """
    for new_machine in machines:
        if problem := why_invalid_name(new_machine.name):
            raise MachineNotChanged(problem)
    await catch_up(meta_replica)
    state = meta_replica.raft.state
    cluster = state.membership
    if problem := cluster.versions.why_single_group():
        raise MachineNotChanged(problem)
    if cluster.joint or state.memberships[-1].index > state.committed:
        raise CallFailed("add", Refusal("a membership change is in progress: try again"))
    described = FirstMachine(first_name, meta_replica.applier.class_versions.name)
    bodies = []
    for name, spec, machine in machines:
        # A restored cluster does not know which names were added after its backup.
        replaces = cluster.new_history_at > 0 or may_be_removed_name(meta_replica.applier.group_list, name)
        membership = _first_membership(cluster, machine.version, replaces=replaces)
        bodies.append(encode_call(Groups.add, name, spec, machine.name, membership, described))
    return await _propose(meta_replica, *bodies)


async def remove_machine(meta_replica: Replica, directory: MachineDirectory, name: str) -> GroupId:
    """Propose the removal of the named state machine, and return its group."""
    try:
        group = directory.named(name).group
    except NoSuchMachine as error:
        raise MachineNotChanged(str(error)) from None
    if group == META_GROUP:
        raise MachineNotChanged(
            f"{name} is the cluster's first state machine, whose log lists all others: it cannot be removed"
        )
    (result,) = await _propose(meta_replica, encode_call(Groups.remove, group))
    decode_result(Groups.remove, result)
    return group


async def catch_up(meta_replica: Replica) -> None:
    """Wait until this node has applied everything that group 0 has committed.

    Raises:
        CallFailed: group 0 has no leader.
    """
    meta_replica.context.schedule_run()
    refused: Result | None = await future_of_callback(partial(meta_replica.read, Level.LINEARIZABLE))
    if refused is not None:
        raise call_error("the list of state machines", refused)


async def _propose(meta_replica: Replica, *bodies: bytes) -> Sequence[Result]:
    commands = tuple(Command(0, 0, 0, GROUPS, Groups.version, body) for body in bodies)
    meta_replica.context.schedule_run()
    return await future_of_callback(partial(meta_replica.proposals.submit, commands))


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
"""The max number of removed groups whose log tails are kept."""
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
        self.logs[group] = EndedLog(first, tuple(entries), last, tuple(replica.applier.skipped), now, name)
        if len(self.logs) > MAX_GROUPS:
            del self.logs[next(iter(self.logs))]

    def release(self, group: GroupId, now: Micros) -> None:
        """Free the entries of a group that no archive needs any more."""
        if now - self.logs[group].ended_at > _GRACE:
            self.logs[group] = self.logs[group]._replace(entries=())
