"""`Placer`: collects the nodes' reports, and commits the planner's decisions to group 0.

Only the leader of group 0 moves replicas. Each decision is a compare-and-swap on the group list, so a deposed leader's
decision has no effect, and the next leader finds every move in the list. Without placed groups nothing is polled.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from raftlog.admin.placement_status import PlacementStatus
from raftlog.core.group_list import MAX_SHARDS, GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId, Term
from raftlog.core.membership import Member, Membership
from raftlog.core.placement import (
    DEFAULT_REPLICAS,
    NodeReport,
    Placement,
    PlacementChange,
    PlacementPolicy,
    ReplicaReport,
    ReportRequest,
)
from raftlog.core.split import ParentReport, running_split
from raftlog.machine.builtin.groups import Groups, ListRevision, MachineNotChanged, NewGroup, check_attachable
from raftlog.machine.call_errors import CallError, CallFailed
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.result import Refusal
from raftlog.machine.routing.sharding import shard_rules, why_not_shardable
from raftlog.machine.state_machine import StateMachine
from raftlog.node.group_manager import GroupHost, GroupManager, NewMachine, catch_up
from raftlog.node.replica import Replica
from raftlog.shards.placement.archive_hold import ArchiveNeeds, needed_by_archive
from raftlog.shards.placement.follower import PlacementFollower
from raftlog.shards.placement.planner import (
    ClusterState,
    Move,
    NodeHealth,
    NodeState,
    Schedule,
    choose_leaders,
    place_new_groups,
    plan_moves,
    start_moves,
)
from raftlog.shards.placement.progress import ProgressMonitor
from raftlog.shards.placement.status import placement_status
from raftlog.shards.placement.steering import TargetBehind, apply_change, check_capacity
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.transport.peer.port import Transport

SILENT_TIMEOUTS = 3
"""Election timeouts without a report after which a node counts as silent."""
SETTLE_TIMEOUTS = 5
"""Election timeouts for which the responsive members must stay the same before replicas are balanced.

Nodes often join together, and a replica should not move to the first of them and then on to the second.
"""
IDLE_TIMEOUTS = 5
"""Election timeouts between two polls of a cluster in which nothing changes. Heartbeats reveal failures meanwhile."""


class Placer:
    """Reports this node's state to peers, serves operators, and moves replicas while this node leads group 0."""

    def __init__(
        self,
        node: GroupHost,
        machines: GroupManager,
        replicas: Mapping[GroupId, Replica],
        followers: Mapping[GroupId, PlacementFollower],
        *,
        transport: Transport,
        archives: ArchiveNeeds,
        zone: str,
        free_bytes: Callable[[], int | None],
        parent_reports: Callable[[], Iterable[ParentReport]],
        on_event: OnEvent,
    ) -> None:
        self._node = node
        self._machines = machines
        self._replicas = replicas
        self._followers = followers
        self._transport = transport
        self._archives = archives
        self._held: dict[GroupId, list[NodeId]] = {}
        """The old replicas of finished moves that stay for an archive, as of the last round."""
        self._zone = zone
        self._parent_reports = parent_reports
        self._free_bytes = free_bytes
        self._on_event = on_event
        self._raft = replicas[META_GROUP].raft
        self._timeout = self._raft.state.settings.election_timeout
        self.reports: dict[NodeId, NodeReport] = {}
        self._silence: dict[NodeId, Micros] = {}
        """How long each member has ignored polls. A new leader counts from zero."""
        self._responsive: tuple[set[NodeId], Micros] = set(), 0
        """The responsive members, and the time of their last change."""
        self._progress = ProgressMonitor(self._timeout)
        self._last_paced: tuple[Micros, int] | None = None
        """The start time and the bytes of the last move that counts against the policy's limits."""
        self._has_news = False
        """Whether a report has arrived since the last round."""
        self._is_announcing = False
        self._is_running = False
        self._status: PlacementStatus | None = None

    @property
    def status(self) -> PlacementStatus | None:
        """The result of the last round, if this node leads group 0 and the cluster uses placement."""
        if (status := self._status) is None:
            return None
        # A new member is neither up nor silent until it has had time to report.
        limit = SILENT_TIMEOUTS * self._timeout / 1e6
        known = {
            node.id for node in status.nodes if node.health == NodeHealth.UP or node.silent_seconds > limit
        }
        is_current = status.list_changes == self._machines.listed.changes and known == set(
            self._raft.state.membership.ids
        )
        return status if is_current else replace(status, outdated=True)

    # -- reports

    def receive(self, peer: NodeId, frame: ReportRequest | NodeReport) -> None:
        if isinstance(frame, ReportRequest):
            if peer == self._raft.leader:
                self._archives.cluster_has_archive = frame.has_archive
            # A node with a hanging disk stores nothing. If it stays silent, its replicas are repaired elsewhere.
            if not self._node.disk.hangs:
                self._node.send(self._own_report(), peer)
            # Only the founders of a restored cluster know its first placements, and the leader may have joined later.
            stored = self._node.wal.listed
            if self._replicas[META_GROUP].applier.group_list.cluster not in (None, stored.cluster):
                self._node.send(stored, peer)
        else:
            self.reports[peer], self._silence[peer], self._has_news = frame, 0, True

    def _own_report(self) -> NodeReport:
        stored, reports = self._node.wal.listed, []
        for group, follower in self._followers.items():
            if (placement := self._machines.listed.placement_of(group)) is not None:
                replica = self._replicas[group]
                report = ReplicaReport(
                    group,
                    replica.size,
                    replica.raft.leader is not None,
                    applied=replica.applied,
                    leads_in=replica.raft.state.term if replica.raft.leads else 0,
                    why_not_running=replica.health.why_not_running,
                    why_not_counted=replica.health.why_not_counted,
                )
                if placement.is_moving:
                    report = replace(
                        report,
                        finished=follower.finished,
                        first=replica.raft.state.log.first,
                        archived=self._archives.needed_after(group) if self._archives.has_space else None,
                    )
                    # An idle leader would take its next step only with its next full heartbeat.
                    replica.context.schedule_full_run()
                reports.append(report)
        reports += (
            ReplicaReport(group, 0, False, leads_in=0, why_not_running="cannot run the state machine")
            for group in self._machines.failed_replicas
        )
        connected = {self._raft.state.node, *self._transport.connected}
        # A node that cannot apply group 0 would never learn of a new replica.
        is_stuck = self._raft.state.unsupported_reason or not self._replicas[META_GROUP].state.may.apply
        return NodeReport(
            zone=self._zone,
            list_changes=stored.changes,
            can_receive=not (is_stuck or self._node.wal.full) and self._machines.can_run_placed,
            free_bytes=self._free_bytes(),
            replicas=tuple(reports),
            knows_archive=self._archives.knows_archive,
            unreachable=tuple(member.id for member in self.members if member.id not in connected),
            parents=tuple(self._parent_reports()),
        )

    async def _announce_changes(self) -> None:
        """Report without being asked when this node's leaderships or faults change. An idle placer rarely polls."""
        announced = None
        while True:
            await asyncio.sleep(self._timeout / 1e6)
            summary = [
                (group, replica.raft.leads, replica.health.why_not_running)
                for group, replica in self._replicas.items()
            ]
            if summary != announced and self.announce():
                announced = summary

    def announce(self) -> bool:
        """Report to the leader of group 0 without being asked. Return False if that is not possible now."""
        if (leader := self._raft.leader) is None or self._node.disk.hangs:
            return False
        if self._raft.leads:
            self.receive(leader, self._own_report())
        else:
            self._node.send(self._own_report(), leader)
        return True

    @property
    def members(self) -> tuple[Member, ...]:
        state = self._raft.state
        return state.membership_at(state.committed).membership.members

    def _request_reports(self) -> None:
        for member in self.members:
            if member.id == self._raft.state.node:
                self.receive(member.id, self._own_report())
            else:
                self._node.send(ReportRequest(self._archives.cluster_has_archive), member.id)

    async def _collect_reports(self) -> None:
        """Wait until every member has reported, or counts as silent."""
        # A running placer keeps the reports current, and would take every node without a report for silent.
        if not self._is_running:
            self.reports.clear()
            self._silence.clear()
        pause, limit = self._timeout // 10, SILENT_TIMEOUTS * self._timeout
        # Each call counts its own waiting time, or concurrent requests would add theirs up.
        waited: dict[NodeId, Micros] = {}
        while missing := [
            member.id
            for member in self.members
            if member.id not in self.reports and self._silence.get(member.id, 0) <= limit
        ]:
            for node in missing:
                waited[node] = waited.get(node, 0) + pause
                self._silence[node] = max(self._silence.get(node, 0), waited[node])
            self._request_reports()
            await asyncio.sleep(pause / 1e6)

    def cluster_state(self, listed: GroupList) -> ClusterState:
        nodes = {member.id: self._node_state(member, listed.policy) for member in self.members}
        sizes: dict[GroupId, int] = {}
        led: set[GroupId] = set()
        leaders: dict[GroupId, tuple[Term, NodeId]] = {}
        for node in nodes.values():
            for replica in self.reports[node.id].replicas if node.health is NodeHealth.UP else ():
                sizes[replica.group] = max(replica.size, sizes.get(replica.group, 0))
                if replica.has_leader:
                    led.add(replica.group)
                if replica.leads_in and listed.placement_of(replica.group) is not None:
                    claim = replica.leads_in, node.id
                    leaders[replica.group] = max(claim, leaders.get(replica.group, claim))
        leading = {group: node for group, (_, node) in leaders.items()}
        return self._progress.annotate(ClusterState(listed, nodes, sizes, frozenset(led), leading))

    def _node_state(self, member: Member, policy: PlacementPolicy) -> NodeState:
        report, silence = self.reports.get(member.id), self._silence.get(member.id, 0)
        if silence > SILENT_TIMEOUTS * self._timeout:
            health = NodeHealth.DEAD if silence >= policy.repair_after else NodeHealth.SILENT
        else:
            health = NodeHealth.SILENT if report is None else NodeHealth.UP
        report = report or NodeReport(zone="", list_changes=0, can_receive=True)
        return NodeState(
            id=member.id,
            name=member.name,
            zone=report.zone or member.peer_address.rpartition(":")[0],
            health=health,
            # A node that awaits promotion may have the address of the member that it replaces.
            can_receive=report.can_receive and member.replaces is None,
            free_bytes=report.free_bytes,
            sizes={replica.group: replica.size for replica in report.replicas},
            list_changes=report.list_changes,
            priority=member.priority,
            unreachable=report.unreachable,
        )

    # -- moving replicas

    def start_if_needed(self) -> None:
        """Start moving replicas in the background, if this node leads group 0 of a cluster that uses placement."""
        if self._machines.listed.cluster and not self._is_announcing:
            self._is_announcing = True
            self._node.start_background(self._announce_changes())
        if self._machines.listed.cluster and self._raft.leads and not self._is_running:
            self._is_running, self.reports, self._silence = True, {}, {}
            self._node.start_background(self._run())

    async def _run(self) -> None:
        pause: Micros = 0
        try:
            while self._raft.leads:
                # Without a new member's report, the replicas of the member that it replaces would just be dropped.
                await self._collect_reports()
                # Only another leader can repair this node's replicas, and an idle group 0 has no write that hangs.
                if self._node.disk.hangs:
                    meta_replica = self._replicas[META_GROUP]
                    meta_replica.transfer.request(None, lambda outcome: None, self._node.clock.monotonic())
                    meta_replica.context.schedule_full_run()
                with suppress(CallError):
                    await self._run_round(pause)
                is_busy = (
                    self._status is None
                    or self._machines.listed.is_splitting
                    or not all(move.is_held for move in self._status.moving)
                    or (self._status.planned and not (self._status.paused or self._held))
                )
                pause = self._timeout // 5 if is_busy else self._timeout
                if self._is_idle():
                    await self._sleep_while_idle()
                    pause = self._timeout // 5
                # Count polls rather than elapsed time, or a leader that was suspended would declare all nodes dead.
                self._silence = {
                    member.id: self._silence.get(member.id, 0) + pause for member in self.members
                }
                self.reports = {
                    node: report for node, report in self.reports.items() if node in self._silence
                }
                self._request_reports()
                await asyncio.sleep(pause / 1e6)
        finally:
            self._is_running, self._status, self._held = False, None, {}
            self._progress = ProgressMonitor(self._timeout)

    def _is_idle(self) -> bool:
        """Return whether every replica is in place, and every member is responsive and up to date."""
        status = self.status
        if status is None or not status.is_settled or not self._raft.leads or self._node.disk.hangs:
            return False
        if self._has_news or self._machines.listed.is_splitting or not self._progress.is_idle:
            return False
        if any(self._silence.values()) or any(peer.silent for peer in self._raft.role.peers):
            return False
        has_archive = self._archives.knows_archive
        return all(
            report.list_changes == status.list_changes and report.knows_archive == has_archive
            for report in self.reports.values()
        )

    async def _sleep_while_idle(self) -> None:
        """Postpone the next poll, whose cost grows with the number of nodes and shards."""
        for _ in range(IDLE_TIMEOUTS):
            await asyncio.sleep(self._timeout / 1e6)
            if not self._is_idle():
                break
        # A peer counts as silent in Raft only after it has missed the heartbeats of an election timeout.
        self._silence |= {peer.id: self._timeout for peer in self._raft.role.peers if peer.silent}

    async def _run_round(self, elapsed: Micros) -> None:
        """Record finished moves, and start the next moves. `elapsed` is the time since the last round's poll."""
        # Only the first round reads group 0, which costs a heartbeat to all voters. A stale list fails to commit.
        listed = (
            await self._machines.changeable_list() if self._status is None else self._machines.refresh_list()
        )
        self._has_news = False
        self._progress.advance(elapsed, self.cluster_state(listed), self.reports)
        if finished := self._finished_moves(listed):
            await self._commit(listed, listed.policy, finished)
            for placement in filter(None, map(listed.placement_of, finished)):
                for node in placement.incoming:
                    self._progress.arrived(node)
            listed = self._machines.listed
        cluster, now = self.cluster_state(listed), self._node.clock.monotonic()
        if (responsive := set(filter(cluster.is_up, cluster.nodes))) != self._responsive[0]:
            self._responsive = responsive, now
        self._archives.cluster_has_archive = any(
            report.knows_archive
            and node in cluster.nodes
            and cluster.nodes[node].health is not NodeHealth.DEAD
            for node, report in self.reports.items()
        )
        plan, schedule, placements = await self._decide_now(cluster)
        self._status = placement_status(cluster, plan, self._silence, self._held, schedule.waits)
        draining = tuple(node for node in listed.policy.draining if node in cluster.nodes)
        if not placements and draining == listed.policy.draining:
            return
        await self._commit(listed, replace(listed.policy, draining=draining), placements)
        for move in schedule.paced:
            self._last_paced = now, cluster.sizes.get(move.group, 0)
        for group, stall in cluster.stalls.items():
            if stall.target is not None and stall.target not in schedule.started.get(group, {stall.target}):
                self._progress.gave_up(cluster, stall.target)
                self._on_event(
                    f"gave up the move of {listed.name_of(group)} to {cluster.name_of(stall.target)} after "
                    f"{stall.duration / 1e6:,.0f} s without progress: {stall.reason}",
                    {"group": group},
                )

    async def _decide_now(
        self, cluster: ClusterState
    ) -> tuple[list[Move], Schedule, dict[GroupId, Placement]]:
        now, policy = self._node.clock.monotonic(), cluster.listed.policy
        responsive, changed_at = self._responsive
        # A node that has begun to miss polls has probably failed, and a move to that node would stall.
        has_late_node = any(self._silence.get(node, 0) > self._timeout for node in responsive)
        is_settled = now - changed_at >= SETTLE_TIMEOUTS * self._timeout and not has_late_node
        limit_wait = 0
        if self._last_paced is not None:
            started_at, size = self._last_paced
            limit_wait = max(started_at + policy.interval_after(size) - now, 0)
        return await self._node.offload.run(
            partial(_decide, cluster, is_settled=is_settled, limit_wait=limit_wait)
        )

    def _finished_moves(self, listed: GroupList) -> dict[GroupId, Placement]:
        """Return the next placements of the groups whose leaders have confirmed a move, and update `_held`."""
        confirmed = {
            replica.group: (placement, replica.finished.floor)
            for report in self.reports.values()
            for replica in report.replicas
            if replica.finished is not None
            and (placement := listed.placement_of(replica.group)) is not None
            and placement.epoch == replica.finished.epoch
        }
        self._held = {}
        if not confirmed:
            return {}
        replicas: dict[GroupId, dict[NodeId, ReplicaReport]] = {group: {} for group in confirmed}
        for node, report in self.reports.items():
            for replica in report.replicas:
                if replica.group in confirmed and replica.first:
                    replicas[replica.group][node] = replica
        cluster, changed = self.cluster_state(listed), {}
        for group, (placement, floor) in confirmed.items():
            if held := needed_by_archive(cluster, placement, floor.index, replicas[group]):
                self._held[group] = held
                # Record the new voters, so that their nodes can receive the next replicas.
                if placement.nodes != placement.wanted:
                    changed[group] = replace(placement, nodes=placement.wanted)
            else:
                changed[group] = placement.finished(floor, listed.changes + 1)
        return changed

    async def _commit(
        self, listed: GroupList, policy: PlacementPolicy, placements: Mapping[GroupId, Placement]
    ) -> None:
        """Commit a change of `listed`. Raises CallFailed if the list has changed meanwhile."""
        rows = sorted(placements.items())
        body = encode_call(Groups.place, listed.changes, self._node.cluster_id, policy, rows)
        (result,) = await self._machines.propose(body)
        if not decode_result(Groups.place, result):
            raise CallFailed("place", Refusal("the placement has changed meanwhile: try again"))
        names = {member.id: member.name for member in self.members}
        for group, placement in rows:
            if placement.epoch > listed.changes:
                nodes = ", ".join(sorted(names.get(node, f"{node:016x}") for node in placement.wanted))
                verb = "is moving" if placement.is_moving else "has moved"
                self._on_event(f"{listed.name_of(group)} {verb} to {nodes}", {"group": group})

    async def revise(self, old: GroupList, new: GroupList) -> None:
        """Commit a change of a split. Raises CallFailed if the list is no longer `old`."""
        (result,) = await self._machines.propose(encode_call(Groups.revise, ListRevision.between(old, new)))
        if not decode_result(Groups.revise, result):
            raise CallFailed("split", Refusal("the list of state machines has changed meanwhile: try again"))

    # -- for operators, at any node

    async def add(
        self, name: str, spec: str, machine: type[StateMachine], *, shards: int = 0, replicas: int = 0
    ) -> GroupId:
        """Add a placed state machine, and return its first group. The call is idempotent.

        Args:
            shards: the number of shards, or 0 for a state machine that is not sharded.
            replicas: the number of nodes for each group. The default is 3: a smaller cluster is short of replicas
                until it grows.

        Raises:
            MachineNotChanged: the state machine cannot be added.
            CallFailed, CallUnknown: the command failed, or its outcome is unknown. Retrying is safe.
        """
        if not 0 <= shards <= MAX_SHARDS:
            raise MachineNotChanged(f"a state machine can have 1 to {MAX_SHARDS:,} shards, not {shards:,}")
        if shards and (problem := why_not_shardable(machine)):
            raise MachineNotChanged(problem)
        cluster, template = await self._prepare_addition(NewMachine(name, spec, machine))
        listed = cluster.listed
        groups: list[NewGroup] = []
        if (existing := listed.groups_of(name)) and existing[0].machine == machine.name:
            _suggest_change(existing[0], shards, replicas)
        if not listed.groups_of(name):
            groups = await self._new_groups(cluster, template, name, shards or 1, replicas, DEFAULT_REPLICAS)
            replicas = replicas or DEFAULT_REPLICAS
        first, own = self._machines.first_machine, self._node.cluster_id
        rules = tuple(sorted(shard_rules(machine).items())) if shards else ()
        body = encode_call(
            Groups.add_placed, name, spec, machine.name, shards, replicas, groups, first, own, rules
        )
        (result,) = await self._machines.propose(body)
        return GroupId(decode_result(Groups.add_placed, result))

    async def attach(
        self, name: str, spec: str, machine: type[StateMachine], count: int, *, replicas: int = 0
    ) -> GroupId:
        """Attach groups of a class to the state machine `name` until it has `count`, and return attached group 1.

        `replicas` defaults to that of the existing attached groups, or 3. Idempotent; raises like `add`.
        """
        cluster, template = await self._prepare_addition(NewMachine(name, spec, machine))
        first, own = self._machines.first_machine, self._node.cluster_id
        existing = check_attachable(cluster.listed, first, name, machine.name, count, replicas)
        if len(existing) == count:
            return existing[0].id
        default = cluster.listed.placements[existing[0].id].replicas if existing else DEFAULT_REPLICAS
        groups = await self._new_groups(cluster, template, name, count - len(existing), replicas, default)
        body = encode_call(
            Groups.attach, name, spec, machine.name, count, replicas or default, groups, first, own
        )
        (result,) = await self._machines.propose(body)
        return GroupId(decode_result(Groups.attach, result))

    async def _prepare_addition(self, machine: NewMachine) -> tuple[ClusterState, Membership]:
        """Return the cluster with the nodes that new groups may use, and a first membership of all those nodes."""
        listed = await self._prepare_change(PlacementChange())
        # A concurrent request may clear the reports during the next await.
        cluster = self.cluster_state(listed)
        (template,) = await self._machines.initial_memberships([machine])
        if set(template.ids) - cluster.nodes.keys():
            raise CallFailed("add", Refusal("a membership change is in progress: try again"))
        return replace(cluster, nodes={node: cluster.nodes[node] for node in template.ids}), template

    async def _new_groups(
        self, cluster: ClusterState, template: Membership, name: str, count: int, replicas: int, default: int
    ) -> list[NewGroup]:
        """Choose `replicas` nodes for each new group or, if that is 0, as many as possible up to `default`."""
        usable = len(cluster.nodes.keys() - cluster.listed.policy.draining)
        initial = replicas or max(min(default, usable), 1)
        check_capacity(cluster, initial, added=initial * count)
        groups = []
        for nodes, leader in await self._node.offload.run(
            partial(place_new_groups, cluster, name, count, initial)
        ):
            voters = Membership.of_voters([member for member in template.members if member.id in nodes])
            membership = replace(voters, versions=template.versions, restored_at=template.restored_at)
            groups.append(NewGroup(membership, leader))
        return groups

    async def change(self, change: PlacementChange) -> PlacementStatus:
        """Make a change unless it is a dry run, and return the plan that results. Raises like `add`.

        Only the leader of group 0 knows which nodes are dead, so other nodes plan no repairs.
        """
        listed = await self._prepare_change(change)
        if first_placement := await self._first_placement(listed, change):
            listed = listed.with_placements(first_placement, listed.policy)
        cluster = self.cluster_state(listed)
        try:
            policy, placements = apply_change(cluster, change)
            placements = first_placement | placements
        except TargetBehind as behind:
            raise CallFailed("place", Refusal(f"{behind}: try again")) from None
        changes = listed.changes
        if (placements or policy != listed.policy) and not change.dry_run:
            changes += 1
            await self._commit(listed, policy, placements)
            for group, placement in placements.items():
                for node in set(listed.placements[group].incoming) - set(placement.wanted):
                    self._progress.gave_up(cluster, node)
        cluster = replace(cluster, listed=listed.with_placements(placements, policy))
        split = running_split(listed.splits, change.machine)
        if split is not None and split.replicas != change.replicas and not change.dry_run:
            # The future children of a parent on all nodes get their number of replicas from the split's record.
            placed = replace(cluster.listed, changes=changes, cluster=self._node.cluster_id)
            splits = (
                replace(each, replicas=change.replicas) if each is split else each for each in listed.splits
            )
            await self.revise(placed, replace(placed, splits=tuple(splits)))
        plan, schedule, _ = await self._decide_now(cluster)
        status = placement_status(cluster, plan, self._silence, self._held, schedule.waits)
        if self._status is not None and not change.dry_run:
            self._status = status
        return status

    async def _first_placement(self, listed: GroupList, change: PlacementChange) -> dict[GroupId, Placement]:
        """Return a placement on the present members, if the change gives replicas to a state machine on all nodes."""
        if listed.attached_to(change.machine):
            return {}  # the change applies to the attached groups, whose home stays on all nodes
        if (problem := listed.topology.why_not_whole(change.machine)) and not listed.groups_of(
            change.machine
        ):
            raise MachineNotChanged(problem)
        if change.machine == self._machines.first_machine.name:
            if running_split(listed.splits, change.machine) is not None:
                return {}
            raise MachineNotChanged(
                f"{change.machine} is the cluster's first state machine, which stays on all nodes unless you split it: "
                "see `raftlog machine split --help`"
            )
        group = next((each.id for each in listed.groups_of(change.machine) if each.placement is None), None)
        if group is None:
            return {}
        if (replica := self._replicas.get(group)) is None:
            raise CallFailed(
                "place", Refusal(f"this node does not run {change.machine}: see `raftlog status`")
            )
        await catch_up(replica)
        # A node that is no holder deletes its replica at once, so it must not be a member, or be about to become one.
        own, states = replica.membership, (self._raft.state, replica.raft.state)
        if not self._raft.leads or not all(
            state.memberships[-1].index <= state.committed
            and (state.membership.ids, state.membership.voters, state.membership.joint)
            == (own.ids, own.voters, False)
            for state in states
        ):
            raise CallFailed("place", Refusal("the members or the leader are changing: try again"))
        leader = next((node for node in own.voters if node == replica.raft.leader), own.voters[0])
        return {
            group: Placement.of_existing(
                own, replicas=change.replicas, leader=leader, epoch=listed.changes + 1
            )
        }

    async def _prepare_change(self, change: PlacementChange) -> GroupList:
        await self._machines.changeable_list()
        await self._collect_reports()
        return self._machines.listed


def _suggest_change(existing: ListedGroup, shards: int, replicas: int) -> None:
    """Raise MachineNotChanged if another command gives a state machine this layout. `Groups` has hashed messages."""
    name = existing.machine_name
    if shards > existing.shards:
        raise MachineNotChanged(
            f"{name} exists already, with {existing.shards or 'no'} shards: multiply them with "
            f"`raftlog machine split {name} --shards N`"
        )
    if existing.placement is None:
        raise MachineNotChanged(
            f"{name} exists already, on all nodes: place it with "
            f"`raftlog placement replicas {name} {replicas or DEFAULT_REPLICAS}`"
        )


def _decide(
    cluster: ClusterState, *, is_settled: bool, limit_wait: Micros
) -> tuple[list[Move], Schedule, dict[GroupId, Placement]]:
    """Return the whole plan, the moves that start, and the placements that change now."""
    listed, plan = cluster.listed, plan_moves(cluster)
    if listed.policy.paused:
        return plan, Schedule({}, dict.fromkeys(plan, "placement is paused"), []), {}
    schedule = Schedule({}, {}, [])
    if plan:
        schedule = start_moves(cluster, plan, is_settled=is_settled, limit_wait=limit_wait)
    current = listed.placements
    changed = {
        group: current[group].moved_to(wanted, listed.changes + 1)
        for group, wanted in schedule.started.items()
    }
    is_idle = not plan and not any(
        current[group].is_moving for group in current.keys() - cluster.stuck_parents
    )
    leaders = choose_leaders(
        replace(cluster, listed=listed.with_placements(changed, listed.policy)), balance=is_idle
    )
    for group, leader in leaders.items():
        if leader != current[group].leader:
            changed[group] = replace(changed.get(group, current[group]), leader=leader)
    return plan, schedule, changed
