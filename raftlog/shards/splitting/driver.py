"""`SplitDriver`: begins and cancels splits for operators, and advances them while this node leads group 0.

All progress is in the group list, and each step is a compare-and-swap on it. A new leader therefore continues where the
last leader stopped, and only starts its timeouts again.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from raftlog.core.group_list import MAX_PLACED_GROUPS, MAX_SHARDS, GroupList
from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId
from raftlog.core.membership import Membership
from raftlog.core.placement import DEFAULT_REPLICAS, replicas_in_place_of
from raftlog.core.raft import Raft
from raftlog.core.split import (
    KEEP_PARENTS,
    PREPARING,
    Attempt,
    BuiltChildren,
    ExampleRoute,
    ParentReport,
    Split,
    running_split,
)
from raftlog.core.topology import GroupName, machine_name_in
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.call_errors import CallError, CallFailed
from raftlog.machine.result import Refusal
from raftlog.machine.routing.directory import NoSuchMachine, ServedMachine
from raftlog.machine.routing.division import why_not_divisible
from raftlog.machine.routing.naming import spec_of_class
from raftlog.machine.routing.sharding import shard_rules, why_not_shardable
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.node.group_manager import GroupHost, GroupManager
from raftlog.shards.placement.placer import Placer
from raftlog.shards.placement.planner import ClusterState, place_new_groups
from raftlog.shards.placement.steering import check_capacity
from raftlog.shards.splitting import steps
from raftlog.transport.peer.connection_log import WARNING, OnEvent

_CANNOT_BE_DIVIDED = "cannot be divided"
ATTEMPT_TIMEOUTS = 20
"""Election timeouts after which an attempt is withdrawn. Each megabyte of the parent adds a second."""
_RETRY_TIMEOUTS = 5
"""Election timeouts between a withdrawn attempt and the next. Each further failure doubles the time, up to 64 times."""
_REPORT_TIMEOUTS = 3
"""Election timeouts for which the first parent waits until all running nodes have reported on their classes."""
_QUIET_TIMEOUTS = 5
"""Election timeouts for which a step may wait before the reason is recorded for operators."""
_LOST_TIMEOUTS = 60
"""Election timeouts for which former members may still hand over a parent, before it counts as lost for good."""


class _Waiting(Exception):
    """The next step is not possible yet. The message says why."""


class _Preparing(_Waiting):
    """Nodes divide tables ahead of the pause, which is expected to take a while."""


class _Progress(msgspec.Struct):
    """How long this leader has seen a split at one step."""

    step: object = None
    waited: Micros = 0
    """Counted in polls, so that the time for which this node was suspended does not count."""
    served: Micros = 0
    """How long the newest children have had leaders."""
    failures: int = 0
    is_sealed: bool = False
    """Whether a node has begun to build the children in this attempt."""


class SplitDriver:
    """Decides the steps of all splits from the nodes' reports, which the placer collects."""

    def __init__(
        self, node: GroupHost, machines: GroupManager, placer: Placer, raft: Raft, on_event: OnEvent
    ) -> None:
        self._node = node
        self._machines = machines
        self._placer = placer
        self._raft = raft
        self._on_event = on_event
        self._timeout = raft.state.settings.election_timeout
        self._progress: dict[GroupId, _Progress] = {}
        self._is_running = False
        self._names_checked_at = 0
        """The `changes` of the last list whose names needed no repair."""

    # -- for operators, at any node

    async def begin(
        self,
        name: str,
        shards: int,
        *,
        replicas: int = 0,
        keep_parents: Micros = KEEP_PARENTS,
        dry_run: bool = False,
        routes_of: Callable[[type[StateMachine]], tuple[ExampleRoute, ...]] = lambda machine: (),
    ) -> Split:
        """Begin to split a state machine, and return the split. The call is idempotent.

        Args:
            replicas: the number of replicas of each shard, if the state machine is not placed yet. By default, the
                shards tolerate as many failures as the cluster, if it has room for that.
            dry_run: only return the split that would begin.
            routes_of: returns the `Split.example_routes` of a class.

        Raises:
            MachineNotChanged: the state machine cannot be split.
            CallFailed, CallUnknown: the command failed, or its outcome is unknown. Retrying is safe.
        """
        listed = await self._machines.changeable_list()
        first = self._find(name)
        name = first.machine_name
        if listed.attached_to(name):
            raise MachineNotChanged(
                f"{name} has attached groups, so it cannot be split: attach more groups instead, as "
                "`raftlog topics spread --shards N` does"
            )
        latest = next((split for split in reversed(listed.splits) if split.name == name), None)
        if latest is not None and latest.shards == shards:
            return latest
        if latest is not None and not latest.finished_at:
            raise MachineNotChanged(
                f"{name} is being split into {latest.shards} shards: wait until that has finished"
            )
        if problem := why_not_multiple(name, first.shards, shards):
            raise MachineNotChanged(problem)
        if (machine := self._machines.class_of(first.group)) is None:
            raise CallFailed(
                "split", Refusal(f"this node has not loaded the class of {name}: ask another node")
            )
        machine = unwrapped_class(machine)
        if reason := why_not_shardable(machine) or why_not_divisible(machine):
            node = self._placer.cluster_state(listed).name_of(self._raft.state.node)
            raise MachineNotChanged(
                f"{reason}. If you have changed the class already, restart {node}, which runs the old one"
            )
        if not first.shards and getattr(machine, "tcp_front_end", None):
            raise MachineNotChanged(
                f"{name} has a tcp_front_end, which serves no sharded state machine: remove it from the class first"
            )
        split = Split(
            name=name,
            first_parent=first.group,
            old_shards=first.shards,
            first_child=GroupId(listed.next_id),
            shards=shards,
            replicas=self._check_replicas(listed, first, shards, replicas),
            spec=first.spec or spec_of_class(machine),
            shard_rules=tuple(sorted(shard_rules(machine).items())),
            example_routes=routes_of(machine),
            cluster=self._node.cluster_id,
            keep_parents=keep_parents,
        )
        if not dry_run:
            named = replace(listed, first_name=self._machines.first_machine.name)
            await self._commit(
                listed, steps.begin(named, split), f"{name} is being split into {shards} shards"
            )
        return split

    async def cancel(self, name: str) -> None:
        """Cancel a split none of whose children have started. The call is idempotent, and raises like `begin`."""
        listed = await self._machines.changeable_list()
        name = self._find(name).machine_name
        if (split := running_split(listed.splits, name)) is None:
            if name not in dict(listed.cancelled_splits):
                raise MachineNotChanged(f"{name} is not being split")
        elif split.seals:
            raise MachineNotChanged(
                f"the split of {name} cannot be cancelled any more, because new shards are serving: let it finish"
            )
        else:
            await self._cancel(listed, split, "an operator has cancelled it")

    def _find(self, name: str) -> ServedMachine:
        if not GroupName.parse(name).is_whole:
            raise MachineNotChanged(
                f"{name} is a part of a state machine: split {machine_name_in(name)} as a whole"
            )
        try:
            return self._machines.directory.groups_named(name)[0]
        except NoSuchMachine as error:
            raise MachineNotChanged(str(error)) from None

    def _check_replicas(self, listed: GroupList, first: ServedMachine, shards: int, replicas: int) -> int:
        """Return the children's number of replicas. Raises MachineNotChanged if the cluster has no room for them."""
        cluster, placement = self._placer.cluster_state(listed), listed.placement_of(first.group)
        if placement is not None and replicas not in (0, placement.replicas):
            raise MachineNotChanged(
                f"{first.machine_name} has {placement.replicas} replicas, and a split keeps that number: change it "
                f"with `raftlog placement replicas {first.machine_name} {replicas}`"
            )
        if len(listed.placements) + shards > MAX_PLACED_GROUPS:
            raise MachineNotChanged(f"a cluster can have {MAX_PLACED_GROUPS:,} shards in total: use fewer")
        if placement is None and not replicas:
            voters = min(len(self._raft.state.membership.voters), _usable_nodes(cluster))
            for count in range(replicas_in_place_of(voters), DEFAULT_REPLICAS, -2):
                with suppress(MachineNotChanged):  # the plan warns if the cluster has room only for fewer
                    check_capacity(cluster, count, added=count * shards)
                    return count
        wanted = replicas or (DEFAULT_REPLICAS if placement is None else placement.replicas)
        initial = replicas or min(wanted, _usable_nodes(cluster))
        check_capacity(cluster, initial, added=initial * shards)
        return wanted

    # -- on the leader of group 0

    def start_if_needed(self) -> None:
        if (
            self._machines.listed.splits
            and not self._is_running
            and (self._pending() or self._must_repair_names())
        ):
            self._is_running = True
            self._node.start_background(self._run())

    def _pending(self) -> list[Split]:
        """Return the splits that have a step left, if this node leads."""
        listed = self._machines.refresh_list()
        splits = listed.splits if self._raft.leads else ()
        return [split for split in splits if not split.finished_at or listed.find(split.first_parent)]

    def _must_repair_names(self) -> bool:
        listed = self._machines.listed
        if not self._raft.leads or listed.changes == self._names_checked_at:
            return False
        if steps.repair_names(listed) != listed:
            return True
        self._names_checked_at = listed.changes
        return False

    async def _run(self) -> None:
        is_current = False
        try:
            while (pending := self._pending()) or self._must_repair_names():
                pause = self._timeout // 20 if self._machines.listed.is_splitting else self._timeout
                with suppress(CallError):
                    if not is_current:
                        await self._machines.changeable_list()
                        is_current = True
                    if self._must_repair_names():
                        listed = self._machines.listed
                        await self._commit(
                            listed, steps.repair_names(listed), "repaired the names of attached groups"
                        )
                    for split in pending:
                        if split in (listed := self._machines.listed).splits:
                            await self._advance(listed, split, pause)
                await asyncio.sleep(pause / 1e6)
        finally:
            self._is_running, self._progress = False, {}

    async def _advance(self, listed: GroupList, split: Split, elapsed: Micros) -> None:
        """Commit the next step of a split, if that step is due."""
        progress = self._progress.setdefault(split.first_child, _Progress())
        if progress.step != (step := (split.seals, split.attempt)):
            progress.step, progress.waited, progress.served, progress.is_sealed = step, 0, 0, False
        progress.waited += elapsed
        if split.finished_at:
            await self._remove_parents(listed, split, progress)
        elif split.cluster != self._node.cluster_id and not split.seals:
            await self._cancel(listed, split, "the cluster was restored from a backup")
        elif split.cluster != self._node.cluster_id:
            adopted = steps.update(listed, split, cluster=self._node.cluster_id, attempt=None)
            await self._commit(listed, adopted, f"the restored cluster continues the split of {split.name}")
        elif split.attempt is not None:
            await self._decide_attempt(listed, split, split.attempt, progress)
        else:
            try:
                await self._take_next_parent(listed, split, progress, elapsed)
            except _Waiting as waiting:
                if progress.waited >= _QUIET_TIMEOUTS * self._timeout and str(waiting) != split.problem:
                    noted = steps.update(listed, split, problem=str(waiting))
                    fields = {} if isinstance(waiting, _Preparing) else WARNING
                    await self._commit(listed, noted, f"the split of {split.name} waits: {waiting}", fields)
                    progress.waited = 0

    async def _take_next_parent(
        self, listed: GroupList, split: Split, progress: _Progress, elapsed: Micros
    ) -> None:
        """Begin an attempt at the next parent, or finish the split. Raises _Waiting."""
        cluster = self._placer.cluster_state(listed)
        # Only one parent's keys pause at a time.
        for child in split.children_of(split.parents[len(split.seals) - 1]).values() if split.seals else ():
            if child not in cluster.leaders:
                raise _Waiting(f"{listed.name_of(child)} has no leader")
        if (parent := split.next_parent) is None:
            finished = steps.finish(listed, split, self._log_time)
            await self._commit(listed, finished, f"{split.name} has {split.shards} shards now")
            return
        # A call for all shards needs a moment in which no parent is sealed.
        progress.served += elapsed
        rest = (
            _RETRY_TIMEOUTS * 2 ** min(progress.failures - 1, 6)
            if progress.failures
            else bool(split.seals) / 2
        )
        if progress.served < rest * self._timeout:
            return
        # A majority may be ready before a node with another class has reported on the split.
        lacks_report = any(
            id not in self._placer.reports or (cluster.is_up(id) and node.list_changes < listed.changes)
            for id, node in cluster.nodes.items()
        )
        if lacks_report and not split.seals and progress.served < _REPORT_TIMEOUTS * self._timeout:
            return
        nodes = self._choose_builders(cluster, split, parent)
        members = Membership.of_voters([member for member in self._placer.members if member.id in nodes])
        begun = steps.update(listed, split, attempt=Attempt(listed.changes + 1, members), problem="")
        await self._commit(listed, begun, f"{listed.name_of(parent)} pauses while its state is divided")

    def _choose_builders(self, cluster: ClusterState, split: Split, parent: GroupId) -> set[NodeId]:
        """Return the first nodes of a parent's children. Raises _Waiting unless a majority of them is ready."""
        name, reports = cluster.listed.name_of(parent), self._reports_of(parent, cluster.is_up)
        if others := {node for node, report in reports.items() if report.has_other_class}:
            raise _Waiting(
                f"not all nodes run the class that began the split ({_describe(cluster, others, reports)}): "
                "restart them with that class"
            )
        ready = {node for node, report in reports.items() if not report.obstacle}
        if (placement := cluster.listed.placement_of(parent)) is not None:
            nodes = set(placement.nodes)
            if placement.nodes != placement.wanted or nodes - cluster.nodes.keys():
                raise _Waiting(f"{name} is moving: see `raftlog placement`")
        elif count := min(split.replicas, _usable_nodes(cluster)):
            states = {id: replace(node, can_receive=id in ready) for id, node in cluster.nodes.items()}
            ((nodes, _),) = place_new_groups(replace(cluster, nodes=states), split.name, 1, count)
        else:
            raise _Waiting("all nodes are draining")
        if 2 * len(nodes & ready) <= len(nodes):
            raise _Waiting(f"{name} is not ready ({_describe(cluster, nodes - ready, reports)})")
        if busy := sorted(
            f"{cluster.name_of(node)}: {reports[node].preparing}"
            for node in nodes & ready
            if reports[node].preparing
        ):
            raise _Preparing(f"{PREPARING} ({'; '.join(busy)})")
        return nodes

    async def _decide_attempt(
        self, listed: GroupList, split: Split, attempt: Attempt, progress: _Progress
    ) -> None:
        """Start the children once a majority has built equal states, or withdraw an attempt that cannot succeed."""
        parent, voters = split.parents[len(split.seals)], attempt.membership.voters
        name, reports = listed.name_of(parent), self._reports_of(parent, voters.__contains__)
        current = {node: report for node, report in reports.items() if report.attempt == attempt.number}
        if current and not progress.is_sealed:  # the wait for handlers must not use up the builders' time
            progress.is_sealed, progress.waited = True, 0
        if (
            (placement := listed.placement_of(parent))
            and placement.pinned
            and set(placement.wanted) != set(voters)
        ):
            withdrawn = steps.update(listed, split, attempt=None)
            await self._commit(
                listed, withdrawn, f"{name} serves again until it is on the nodes that it is pinned to"
            )
            return
        builders: dict[BuiltChildren, list[NodeId]] = {}
        for node, report in current.items():
            if report.built is not None:
                builders.setdefault(report.built, []).append(node)
        for built, nodes in builders.items():
            if 2 * len(nodes) > len(voters):
                started = steps.start_children(
                    listed, split, built, nodes, self._machines.first_machine.machine
                )
                await self._commit(listed, started, f"the new shards of {name} have started")
                progress.failures = 0
                return
        undecided = set(voters) - {node for node, report in current.items() if report.built or report.failure}
        size = max((report.size for report in reports.values()), default=0)
        if 2 * (max(map(len, builders.values()), default=0) + len(undecided)) <= len(voters):
            failures = (report.failure for report in current.values() if report.failure)
            cause = next(
                failures, "its replicas got different results: test the class with raftlog.check_machine"
            )
            problem = f"{name} {_CANNOT_BE_DIVIDED}: {cause}"
            if not split.seals:
                await self._cancel(listed, split, problem)
                return
        elif progress.waited > ATTEMPT_TIMEOUTS * self._timeout + size:
            cluster = self._placer.cluster_state(listed)
            problem = f"{name} was not divided in time ({_describe(cluster, undecided, reports)})"
        else:
            return
        withdrawn = steps.update(listed, split, attempt=None, problem=problem)
        await self._commit(listed, withdrawn, f"{problem}; it serves again until the next attempt", WARNING)
        # An attempt without a seal has cost the callers nothing, so it does not lengthen the backoff.
        progress.failures = max(progress.failures + progress.is_sealed, 1)

    async def _remove_parents(self, listed: GroupList, split: Split, progress: _Progress) -> None:
        """Remove the parents of a finished split once they are old enough, and archives have their entries.

        If a parent is lost for good, all go early, so that subscribers get an error instead of waiting for its events.
        """
        assert split.first_parent != META_GROUP, "group 0 is never removed"
        if not (lost := self._lost_parents(listed, split)):
            progress.waited = 0
        is_early = self._log_time < split.finished_at + split.keep_parents
        lost = lost if progress.waited >= _LOST_TIMEOUTS * self._timeout else []
        if is_early and not lost:
            return
        cluster = self._placer.cluster_state(listed)
        for parent, seal in zip(split.parents, split.seals, strict=True):
            reports, placement = self._reports_of(parent, cluster.is_up), listed.placement_of(parent)
            # A replica that never arrives has no entries to archive.
            arriving = placement.incoming if placement and parent not in cluster.led else ()
            indexes = [report.archived for node, report in reports.items() if node not in arriving]
            # An archive gets no first snapshot without a leader, and the survivors' logs may end before the seal.
            if parent in lost and not (is_early and any(indexes)):
                continue
            if any(index is not None and index < seal.index - 1 for index in indexes):
                return
            if not indexes and not (
                placement and all(cluster.is_lost(parent, node) for node in placement.nodes)
            ):
                return
        text, removed = f"removed the former shards of {split.name}", steps.remove_parents(listed, split)
        if is_early:
            text += (
                f" and their events early, because {listed.name_of(lost[0])} has lost its majority for good"
            )
        await self._commit(listed, removed, text, WARNING if is_early else {})

    @property
    def _log_time(self) -> Micros:
        """Group 0's log time, which one wrong clock cannot move. Only a leader has that time."""
        return self._raft.role.log_time or self._node.clock.wall()

    def _lost_parents(self, listed: GroupList, split: Split) -> list[GroupId]:
        """Return the parents without a leader, half of whose nodes have left the cluster. A dead member may return."""
        members = {member.id for member in self._placer.members}
        deserted = [
            parent
            for parent in split.parents
            if (placement := listed.placement_of(parent))
            and 2 * len(members.intersection(placement.nodes)) <= len(placement.nodes)
        ]
        led = self._placer.cluster_state(listed).led if deserted else frozenset()
        return [parent for parent in deserted if parent not in led]

    def _reports_of(self, parent: GroupId, is_wanted: Callable[[NodeId], bool]) -> dict[NodeId, ParentReport]:
        return {
            node: report
            for node, whole in sorted(self._placer.reports.items())
            for report in whole.parents
            if report.group == parent and is_wanted(node)
        }

    async def _cancel(self, listed: GroupList, split: Split, reason: str) -> None:
        text = f"the split of {split.name} is cancelled: {reason}"
        await self._commit(listed, steps.cancel(listed, split, reason), text, WARNING)

    async def _commit(
        self, old: GroupList, new: GroupList, text: str, fields: Mapping[str, object] = {}
    ) -> None:
        """Commit a step, and log `text`. Raises CallFailed if the list has changed meanwhile."""
        await self._placer.revise(old, new)
        self._on_event(text, fields)


def is_indivisible(problem: str) -> bool:
    """Return whether a class or its state, not a node, caused a split's problem. The group list stores only text."""
    return _CANNOT_BE_DIVIDED in problem


def why_not_multiple(name: str, old_shards: int, shards: int) -> str:
    """Return why a state machine with `old_shards`, which may be 0, cannot be split into `shards`, or ""."""
    old = old_shards or 1
    if shards > MAX_SHARDS:
        return f"a state machine can have up to {MAX_SHARDS:,} shards, not {shards:,}"
    if shards <= old or shards % old:
        return (
            f"{name} has {old_shards or 'no'} shards, and a split multiplies them: choose {2 * old}, {3 * old}, "
            f"{4 * old} and so on, not {shards}"
        )
    return ""


def _usable_nodes(cluster: ClusterState) -> int:
    return len(cluster.nodes.keys() - cluster.listed.policy.draining)


def _describe(cluster: ClusterState, nodes: set[NodeId], reports: Mapping[NodeId, ParentReport]) -> str:
    """Return why each of the nodes has not built the children."""

    def reason(node: NodeId) -> str:
        if not cluster.is_up(node):
            return "the node does not respond"
        return (
            reports[node].obstacle or "it has not finished" if node in reports else "the replica does not run"
        )

    return "; ".join(sorted(f"{cluster.name_of(node)}: {reason(node)}" for node in nodes))
