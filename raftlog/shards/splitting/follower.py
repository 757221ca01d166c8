"""`SplitFollower`: carries out on one node what the group list says about splits."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping

from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.core.split import Attempt, ParentReport, Split, replacing_split
from raftlog.machine.routing.division import why_not_divisible
from raftlog.machine.routing.key_routes import why_routes_differ
from raftlog.machine.routing.sharding import why_keys_move, why_not_shardable
from raftlog.machine.seal import Seal, SealAction, SealChange
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.node.group_manager import GroupHost, GroupManager
from raftlog.node.replica import Replica
from raftlog.shards.splitting.builder import ChildBuilder
from raftlog.shards.splitting.handler_drain import HandlerDrain
from raftlog.shards.splitting.preparer import SplitPreparer
from raftlog.shards.splitting.state_copier import needed_disk_space, size_for_timeout
from raftlog.util.units import format_size

_EARLY_CAMPAIGNS = 10
_MAX_HANDLER_LAG = 5.0
"""The age in seconds of a handler's oldest event above which no attempt begins."""


class SplitFollower:
    """Changes the seals of the groups that this node leads, builds children, and reports to the driver."""

    def __init__(
        self,
        node: GroupHost,
        machines: GroupManager,
        replicas: Mapping[GroupId, Replica],
        free_bytes: Callable[[], int | None],
        announce: Callable[[], object],
    ) -> None:
        """`announce` sends this node's report to the leader of group 0."""
        self._node = node
        self._machines = machines
        self._replicas = replicas
        self._free_bytes = free_bytes
        self._announce = announce
        self._state = replicas[META_GROUP].raft.state
        self._builders: dict[GroupId, ChildBuilder] = {}
        self._preparers: dict[tuple[GroupId, GroupId], SplitPreparer] = {}
        """The running preparations of tables, keyed by the split's first child and the parent."""
        self._class_obstacles: dict[tuple[GroupId, GroupId], str] = {}
        """The cached `_why_other_class`, by the split's first child and the parent."""
        self._proposing: set[GroupId] = set()
        self._drains = defaultdict[GroupId, HandlerDrain](HandlerDrain)
        self._campaigns = Counter[GroupId]()
        self._is_running = False

    def start_if_needed(self, replica: Replica) -> None:
        """Start to follow the list if it has a running split, or if a replica has a seal that may have to change."""
        listed = self._machines.listed
        if not self._is_running and (listed.is_splitting or _has_open_seal(listed, replica)):
            self._is_running = True
            self._node.start_background(self._run())

    def reports(self) -> Iterator[ParentReport]:
        """Yield the state of each split's next parent and, once the split has finished, of all its parents."""
        for split in self._machines.listed.splits:
            if split.finished_at:
                for parent in filter(self._replicas.__contains__, split.parents):
                    yield ParentReport(parent, archived=self._node.log_needed_after(parent))
            elif (group := split.next_parent) is None:
                continue
            elif obstacle := self._class_obstacle(split, group):
                yield ParentReport(group, obstacle=obstacle, has_other_class=True)
            elif (replica := self._replicas.get(group)) is not None:
                if (builder := self._builders.get(group)) is None:
                    preparing = self._preparing(split, replica)
                    yield ParentReport(
                        group, size_for_timeout(replica), self._obstacle(replica, split), preparing=preparing
                    )
                else:
                    number = builder.attempt.number
                    yield ParentReport(
                        group,
                        size_for_timeout(replica),
                        builder.obstacle,
                        number,
                        builder.built,
                        builder.failure,
                    )

    def _class_obstacle(self, split: Split, parent: GroupId) -> str:
        key = split.first_child, parent
        if key not in self._class_obstacles and (machine := self._machines.class_of(parent)) is not None:
            self._class_obstacles[key] = _why_other_class(unwrapped_class(machine), split)
        return self._class_obstacles.get(key, "")

    def _preparing(self, split: Split, replica: Replica) -> str:
        if (preparer := self._preparers.get((split.first_child, replica.group))) is not None:
            return preparer.progress
        return "it has yet to begin" if self._should_prepare(split, replica) else ""

    def _should_prepare(self, split: Split, replica: Replica) -> bool:
        return (
            SplitPreparer.is_needed(replica)
            and split.cluster == self._node.cluster_id
            and not (self._class_obstacle(split, replica.group) or self._obstacle(replica, split))
        )

    def _prepare(self, listed: GroupList) -> None:
        """Divide the tables of each split's next parent ahead of time, and of no other group."""
        wanted = {
            (split.first_child, parent): split
            for split in listed.splits
            if (parent := split.next_parent) is not None
            and parent in self._replicas
            and not split.finished_at
        }
        for key, preparer in list(self._preparers.items()):
            if key not in wanted or preparer.parent is not self._replicas[key[1]]:
                self._preparers.pop(key).stop()
        for key, split in wanted.items():
            if key not in self._preparers and self._should_prepare(split, replica := self._replicas[key[1]]):
                preparer = self._preparers[key] = SplitPreparer(replica, split)
                replica.context.start_background(preparer.run(self._announce))

    def _obstacle(self, replica: Replica, split: Split) -> str:
        if reason := replica.health.why_not_counted:
            return f"the replica {reason}"
        has_begun = (split.first_child, replica.group) in self._preparers  # and has taken some of that space
        if (
            not has_begun
            and (free := self._free_bytes()) is not None
            and free < (needed := needed_disk_space(replica))
        ):
            return f"the new shards need {format_size(needed)} of free disk space"
        for handler in replica.handler_statuses():
            if handler.is_missing or handler.is_held or handler.lag_seconds > _MAX_HANDLER_LAG:
                return f"the handler {handler.name} is missing or behind: see `raftlog handlers list`"
        return replica.state.level_gate.why_closed

    async def _run(self) -> None:
        try:
            while self._follow(self._machines.refresh_list()):  # noqa: ASYNC110 - no event covers all inputs
                await asyncio.sleep(self._state.settings.heartbeat / 1e6)
        finally:
            self._is_running = False
            self._drains.clear()

    def _follow(self, listed: GroupList) -> bool:
        """Take the steps that are due, and return whether more may follow."""
        cluster, has_seals = self._node.cluster_id, False
        self._builders = {group: builder for group, builder in self._builders.items() if builder.is_current}
        for group, replica in self._replicas.items():
            seal = replica.applier.seal
            has_seals |= _has_open_seal(listed, replica)
            change = next_seal_change(listed, cluster, group, seal) if replica.raft.leads else None
            is_draining = self._must_drain(replica, change)
            if replica.proposals.handlers.is_draining != is_draining:
                replica.proposals.handlers.is_draining = is_draining
                replica.context.schedule_full_run()
            if change is not None:
                self._propose(replica, change)
            self._campaign_early(listed, replica)
        self._prepare(listed)
        for split in listed.splits:
            if split.attempt is not None and split.cluster == cluster:
                self._start_builder(split, split.attempt)
        # Free the states of children that will not start here.
        states = self._node.restored_states
        for key in list(states):
            if not listed.is_splitting or self._node.wal.snapshots.find(key[0]) is None:
                del states[key]
        return has_seals or listed.is_splitting

    def _must_drain(self, replica: Replica, change: SealChange | None) -> bool:
        """Return whether a replica's commands must wait, so that the handlers can finish before a seal."""
        drain, applier = self._drains[replica.group], replica.applier
        if change is None or change.action is not SealAction.SEAL:
            drain.interrupt()
            return False
        # Without an attempt, the children have the keys already, so no command may run here any more.
        return not change.attempt or drain.must_pause(
            applier.outbox, applier.applied.index, self._node.clock.monotonic()
        )

    def _propose(self, replica: Replica, change: SealChange) -> None:
        group = replica.group
        is_early = change.action is SealAction.SEAL and replica.applier.tables.why_not_sealable()
        if group not in self._proposing and not is_early:
            self._proposing.add(group)
            replica.proposals.submit([change.command], lambda results: self._proposing.discard(group))
            replica.context.schedule_run()

    def _start_builder(self, split: Split, attempt: Attempt) -> None:
        parent = split.parents[len(split.seals)]
        replica = self._replicas.get(parent)
        if replica is None or parent in self._builders or self._state.node not in attempt.membership.voters:
            return
        if self._class_obstacle(split, parent):  # this node has restarted since the attempt began
            return
        seal = replica.applier.seal
        if seal is not None and (seal.cluster, seal.attempt) == (split.cluster, attempt.number):
            preparer = self._preparers.get((split.first_child, parent))
            preparation = None if preparer is None else preparer.preparation
            self._builders[parent] = ChildBuilder(replica, self._machines, split, attempt, seal, preparation)
            self._node.start_background(self._build(self._builders[parent]))

    async def _build(self, builder: ChildBuilder) -> None:
        await builder.run()
        self._announce()

    def _campaign_early(self, listed: GroupList, replica: Replica) -> None:
        """Spare a new child its first election timeout, during which its keys would still pause."""
        state, child = replica.raft.state, listed.find(replica.group)
        if child is None or child.birth is None or state.term != child.birth.seal.term:
            return
        if state.chosen_leader == state.node and self._campaigns[child.id] < _EARLY_CAMPAIGNS:
            self._campaigns[child.id] += 1
            replica.raft.campaign(self._node.clock.monotonic())
            replica.context.schedule_full_run()


def _why_other_class(machine: type[StateMachine], split: Split) -> str:
    """Return why a node with this class cannot build or run a split's children, or ""."""
    if why_not_shardable(machine) or why_keys_move(machine, dict(split.shard_rules)):
        return "its shard_by is missing or different"
    if why_not_divisible(machine):
        return "its marks or keep_keys do not cover the state"
    # Once children run, the upgrade check decides, which knows real keys and accepts more changes.
    return "" if split.seals else why_routes_differ(machine, split)


def _has_open_seal(listed: GroupList, replica: Replica) -> bool:
    """Return whether a replica has yet to lift its seal, or to release its state."""
    if (seal := replica.applier.seal) is not None:
        return not seal.is_released
    return bool(listed.splits) and listed.topology.is_parent(replica.group)


def next_seal_change(
    listed: GroupList, cluster: ClusterId, group: GroupId, seal: Seal | None
) -> SealChange | None:
    """Return the change that brings a group's seal in line with a committed list, which may be outdated."""
    if (
        listed.cluster not in (None, cluster)
        or listed.was_removed(group)
        or (seal is not None and seal.is_released)
    ):
        return None
    if (replacing := replacing_split(listed.splits, group)) is not None:
        if seal is None:  # this replica lags, or was restored from a backup that precedes the seal
            return SealChange(SealAction.SEAL, cluster, 0)
        return SealChange(SealAction.RELEASE, seal.cluster, seal.attempt) if replacing.finished_at else None
    splits = (split for split in listed.splits if split.next_parent == group and split.cluster == cluster)
    wanted = next((split.attempt.number for split in splits if split.attempt), None)
    if seal is None:
        return None if wanted is None else SealChange(SealAction.SEAL, cluster, wanted)
    # A list from before the attempt does not know whether the children have started.
    is_withdrawn = seal.cluster != cluster or (seal.attempt != wanted and 0 < seal.attempt < listed.changes)
    return SealChange(SealAction.LIFT, seal.cluster, seal.attempt) if is_withdrawn else None
