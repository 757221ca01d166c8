"""The state that hosts, clients and faults share in a node-tier run: plan, time, network, trace and groups.

`World` extends `NodeTierContext` with the hosts. The classes are separate so that hosts can import the context
without an import cycle.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from random import Random

from msgspec.structs import replace

from jepsen_like.faults import Failpoint, quorums
from jepsen_like.faults.disk_fault_budget import DiskFaultBudget
from jepsen_like.sim.machines.registry import RECORD_GROUP, classes_for
from jepsen_like.sim.node.fault_effects import FaultEffects
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.kafka_brokers import CallFaults
from jepsen_like.sim.node.placement.decisions import PlacerDecisions
from jepsen_like.sim.node.placement.replicas import OldFrame, PlacedReplicas
from jepsen_like.sim.node.placement.splits import check_split_steps
from jepsen_like.sim.node.trace import Trace
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.trace import Watch
from jepsen_like.sim.verdict import Violation
from raftlog.admin import Operator
from raftlog.core.entry import CommandId, Entry
from raftlog.core.group_list import NO_GROUPS, GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Micros, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.core.split import replacing_split
from raftlog.core.topology import machine_name_in
from raftlog.core.versions import LEVEL, OLDEST_LEVEL, Versions
from raftlog.machine.state_machine import StateMachine
from raftlog.testing.admin_port import SimAdminPort
from raftlog.testing.clock import EPOCH
from raftlog.testing.loop import SimLoop
from raftlog.testing.network import SimNetwork
from raftlog.transport.peer.handshake import NO_CLUSTER
from statemachines.topics.record_group import RecordGroup

CLUSTER = ClusterId(77)


class NodeTierContext:
    """The shared state of one node-tier run.

    Invariants:
    - All randomness comes from generators seeded by the plan.
    - The first violation ends the run, and only that violation is reported.
    """

    def __init__(
        self,
        plan: Plan,
        classes: Sequence[Callable[[], StateMachine]],
        loop: SimLoop,
        watch: Watch | None = None,
    ) -> None:
        """Create the context. `classes` lists the state machine's classes in upgrade order."""
        self.plan = plan
        self.loop = loop
        self.cluster = NO_CLUSTER if plan.cluster else CLUSTER
        """The cluster's id, which nodes with `--cluster` choose by themselves."""
        self.trace = Trace(loop, watch)
        # The Raft groups.
        self.first = SimGroup(classes, leases=plan.leases_hold)
        """Group 0."""
        self.checker, self.machines = self.first.checker, self.first.machines
        self.groups = {META_GROUP: self.first}
        """Every group that ever existed in the run, by id."""
        self.classes: dict[str, Sequence[Callable[[], StateMachine]]] = dict(classes_for(plan).items())
        """The classes of further groups in upgrade order, by `ListedGroup.spec`."""
        self.classes[RECORD_GROUP] = (RecordGroup,)
        self.listed = NO_GROUPS
        """The latest list of groups that a node has applied."""
        self._lists: dict[int, GroupList] = {}
        self.decisions = PlacerDecisions(plan, self.trace.count)
        self.unreplicated: set[str] = set()
        """The state machines for which the operator has asked for too few replicas to survive the loss of a disk."""
        self.wanted_shards: dict[str, int] = {}
        """The number of shards into which the operator splits each state machine, even after the faults."""
        self.deliver: Callable[[OldFrame], None]
        """Passes a frame to its receiver again, unless a fault is in the way."""
        # The environment, and what faults have done to it.
        self.effects = FaultEffects(self.trace.count)
        self.network = SimNetwork(self.random_for("network"), loop, plan.weather)
        self.network.resets = plan.resets
        self.call_faults = CallFaults(self.random_for("calls of front ends"))
        self.disk_budget = DiskFaultBudget(plan.names[: plan.voters], plan.names[plan.voters :])
        """The budget that keeps faults from destroying more disks than Raft tolerates."""
        self.founders = plan.voters + plan.learners
        """The number of initial members. The remaining hosts are non-members, which a fault may add."""
        self.host_numbers = {NodeId(number): number for number in range(1, len(plan.names) + 1)}
        """The host of each node id, counted from 1. A host whose disk is replaced gets the next free id."""
        self.moves = 0
        """The number of times that all nodes were readdressed."""
        self.first.first_versions = self.membership.versions
        self.watches_failpoints = any(isinstance(fault, Failpoint) for fault in plan.faults)
        self.diverged: set[str] = set()
        """Hosts on which a command failed that succeeded elsewhere. Their wrong state may have spread."""
        self.has_old_commands = False
        """Whether an old release has committed commands."""
        self.advanced: Micros = 0
        """How far a test has advanced the wall clocks."""
        # The results of the run.
        self.on_event: Callable[[str, Mapping[str, object]], None] = lambda text, fields: None
        """Receives the log events of all nodes."""
        self.outcomes: Counter[str] = Counter()
        """The number of calls by outcome: acknowledged, failed or unknown."""
        self.problem: BaseException | None = None
        self.files: Path | None = None
        """The run's temporary folder for state machine files, or None if all state stays in memory."""
        self._main: asyncio.Task[object] | None = None
        self._last_leaders: dict[GroupId, str] = {}

    def random_for(self, purpose: str) -> Random:
        """Return a new random generator, seeded by the plan and `purpose`."""
        return self.plan.random(f"node/{purpose}")

    def admin_client(self, host: str = "operator") -> Operator:
        """Return an admin client that runs on this host."""
        return Operator(port=SimAdminPort(self.network, host))

    @property
    def true_time(self) -> Micros:
        """The time that a correct wall clock shows."""
        return EPOCH + self.loop.micros + self.advanced

    def call_later(self, micros: Micros, callback: Callable[[], None]) -> None:
        """Schedule a callback after `micros` of true time, unaffected by clock drift."""
        self.loop.call_exactly(micros, callback)

    async def wait_until(self, micros: Micros, holds: Callable[[], bool], every: Micros = 20_000) -> bool:
        """Poll a condition for up to `micros` of virtual time, and return whether it became true."""
        until = self.loop.micros + micros
        while not holds():
            if self.loop.micros >= until:
                return False
            await asyncio.sleep(every / 1e6)
        return True

    # -- the cluster's groups

    @property
    def live_groups(self) -> list[SimGroup]:
        """The groups that have not been removed, starting with group 0."""
        return [self.groups[id] for id in (META_GROUP, *(group.id for group in self.listed.groups))]

    def slot(self, group: GroupId) -> int | None:
        """Return the group's slot for leader placement, or None if the cluster has only one group."""
        listed = self.groups[group].listed
        if listed is not None:
            return listed.slot
        return 0 if self.listed.groups else None

    def list_applied(self, node: str, listed: GroupList) -> None:
        """Record that a node applied this group list, and start or end the tracking of groups to match.

        Raises:
            Violation: another node has a different list after the same number of changes, or an id was reused (G1).
        """
        if self._lists.setdefault(listed.changes, listed) != listed:
            raise Violation("G1", f"{node} has the list {listed}, another has {self._lists[listed.changes]}")
        for listed_group in listed.groups:
            if listed_group.id not in self.groups:
                self._add_group(listed, listed_group)
            elif _constant_part(self.groups[listed_group.id].listed) != _constant_part(listed_group):
                raise Violation(
                    "G1", f"{node} lists {listed_group}, which was {self.groups[listed_group.id].listed}"
                )
        if listed.changes > self.listed.changes:
            if listed.next_id < self.listed.next_id:
                raise Violation("G1", f"{node} would use the id {listed.next_id} again")
            before, self.listed = self.listed, listed
            if listed.cluster is not None:
                check_split_steps(before, listed, self.trace.count)
                self._follow_renames(listed)
                self._placements_changed(before, listed)
            self.trace.count(f"event/groups-{len(listed.groups) + 1}")
        for group in self.groups.values():
            if group.ended_at is None and self.listed.was_removed(group.id):
                group.ended_at = self.loop.micros
                self.trace.count("event/group-ended")

    def _add_group(self, listed: GroupList, new: ListedGroup) -> None:
        parent = None if new.birth is None else self.groups[new.birth.parent]
        classes = self.classes[new.spec] if parent is None else parent.machines.classes
        group = self.groups[new.id] = SimGroup(classes, new, leases=self.plan.leases_hold)
        self.trace.count("event/group-born")
        if parent is not None:
            if (split := replacing_split(listed.splits, parent.id)) is None:
                raise Violation("G15", f"{new.name} is listed, and no split has started it")
            self.classes.setdefault(new.spec, classes)  # group 0 had no spec
            group.descend_from(parent, split)

    def _follow_renames(self, listed: GroupList) -> None:
        for renamed in listed.groups:
            group = self.groups[renamed.id]
            if group.listed is not None and group.listed.name != renamed.name:
                if group.parent is None and group.split is None:
                    raise Violation("G1", f"{group.listed.name} becomes {renamed.name} without a split")
                group.listed = replace(group.listed, name=renamed.name)

    def _placements_changed(self, before: GroupList, after: GroupList) -> None:
        for id, placement in after.placements.items():
            group = self.groups[id]
            if (replicas := group.replicas) is None:
                replicas = group.replicas = PlacedReplicas(group.checker.log, placement)
                replicas.stored = group.checker.stored_on
                self.trace.count("event/first-placement")
            if {*placement.nodes} - {*replicas.placement.nodes}:
                self.trace.count("event/replica-moved")
            with group.naming_violations():
                replicas.placement_changed(placement)
        self.decisions.list_changed(before, after, self.checker.log.removed_nodes)

    def claim_replicas(self, machine_name: str, replicas: int) -> bool:
        """Return whether the operator may ask for this many replicas. The placer cannot know of destroyed disks."""
        if replicas >= 3:
            return True
        if not self.disk_budget.destroyed:
            self.unreplicated.add(machine_name)
        return not self.disk_budget.destroyed

    # -- the cluster's members

    @property
    def membership(self) -> Membership:
        """The cluster's initial membership."""
        ids = tuple(map(NodeId, range(1, self.founders + 1)))
        first = self.machines.first
        level = self.plan.old_level or (OLDEST_LEVEL if self.plan.last_release else LEVEL)
        return Membership(
            voters=ids[: self.plan.voters],
            learners=ids[self.plan.voters :],
            members=tuple(self._describe(node, moves=0) for node in ids),
            versions=Versions(level, first.version),
            calls=first.encoded_catalog,
        )

    def name_of(self, node: NodeId) -> str:
        """Return the name of the host on which a node runs, or ran."""
        return self.plan.names[self.host_numbers[node] - 1]

    def node_started(self, name: str, cluster: ClusterId | None) -> None:
        """Record that a node runs in a cluster. A second cluster fails the run."""
        self.cluster = self.cluster or cluster or NO_CLUSTER
        if cluster != self.cluster:
            self.fail_run(Violation("O2", f"{name} runs in cluster {cluster}, and others in {self.cluster}"))

    def describe(self, node: NodeId) -> Member:
        """Return the `Member` record of a node, with its current addresses."""
        return self._describe(node, self.moves)

    def _describe(self, node: NodeId, moves: int) -> Member:
        name, priority = self.name_of(node), sum(self.plan.priorities[node - 1 : node])
        return Member(node, name, client_address(name, moves), client_address(name, moves), priority=priority)

    def possible_memberships(self) -> list[Membership]:
        """Return the memberships that are in effect in any group, or that an entry or a move may put into effect."""
        return [
            membership for group in self.live_groups for membership in group.checker.possible_memberships()
        ] + [
            Membership.of_voters([self.describe(node) for node in nodes])
            for placement in self.listed.placements.values()
            for nodes in (placement.nodes, placement.wanted)
        ]

    def voter_sets(self, memberships: Iterable[Membership]) -> list[frozenset[str]]:
        """Return the voter sets of the memberships, as host names. A commit needs a majority of each set."""
        return [frozenset(map(self.name_of, half)) for half in quorums.voter_sets(memberships)]

    def is_member(self, node: NodeId) -> bool:
        """Return whether the newest committed membership includes the node."""
        return self.checker.leaderships > 0 and node in self.checker.log.membership.membership.ids

    @property
    def needed_release(self) -> int:
        """The oldest release that supports every feature level the groups may use: 0 is current, 1 is next."""
        return max(-1, *(membership.versions.level - LEVEL for membership in self.possible_memberships()))

    @property
    def uses_next_release(self) -> bool:
        """Whether a group may use features of the next release, in which case this release rejects its backups."""
        return self.needed_release > 0

    # -- the committed log

    def committed_log(self) -> tuple[Entry, ...]:
        """Return all entries of group 0 that are known to be committed, in order."""
        return self.first.committed_log()

    @property
    def skipped(self) -> dict[GroupId, tuple[CommandId, ...]]:
        """The commands that the operator told all nodes to skip, by group."""
        return {group.id: group.skipped for group in self.groups.values() if group.skipped}

    def leader_elected(self, name: str, group: GroupId) -> None:
        """Record that a node became leader of a group, and count a change of leader."""
        if self._last_leaders.get(group, name) != name:
            self.trace.count("event/leader-change")
        self._last_leaders[group] = name

    # -- violations

    def fail_run(self, problem: BaseException) -> None:
        """End the run with a violation: raise it in the run's main task, or cancel that task from elsewhere."""
        if self.problem is not None:
            return
        self.record_problem(problem)
        if self._main is not None and self._main is asyncio.current_task():
            raise problem
        if self._main is not None:
            self._main.cancel()

    def record_problem(self, problem: BaseException) -> None:
        """Store a violation for the report, unless an earlier violation is already stored."""
        if self.problem is None:
            self.problem = problem
            self.trace.note("net", "violation", str(problem))


def _constant_part(listed: ListedGroup | None) -> ListedGroup | None:
    return listed and replace(listed, placement=None, name=machine_name_in(listed.name))


def client_address(name: str, moves: int = 0) -> str:
    """Return a host's address after `moves` readdressings, at which clients and peers reach its node."""
    return f"{name}:{2 + moves}"
