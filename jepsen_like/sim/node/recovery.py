"""The recovery phase of a node-tier run, which checks liveness once the faults have ended.

`recover` is the entry point. It calls `repair`, which restores either all hosts or only a minimal quorum. The
repaired hosts must then elect leaders, finish membership changes, serve clients, converge to equal states and go
quiet. Runs with several groups also check group membership, leader placement and cleanup (invariants G3 to G5).
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from random import Random

from jepsen_like.faults import AddGroup, MemberChange, Poison, Readdress
from jepsen_like.faults.quorums import raises_priority, rank, smallest_quorum, voter_sets
from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.node.clients.callers import Caller, ClientWorkload, run_client_process, run_on_hosts
from jepsen_like.sim.node.disks.images import examine_platter, snapshots_on
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host, describe_hosts
from jepsen_like.sim.node.operator import REACTION_TIME
from jepsen_like.sim.node.placement.decisions import wanted_layout
from jepsen_like.sim.node.placement_convergence import placement_problems
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import EntryKind
from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId
from raftlog.core.leadership.transfer import FIT_TIMEOUTS
from raftlog.core.membership import Membership
from raftlog.core.raft import Raft
from raftlog.core.ready import Proposed
from raftlog.core.roles.leader import Leader
from raftlog.core.settings import MAX_VOTE_SPAN
from raftlog.core.status import Status
from raftlog.deploy.deployer import deployer_of
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.machine.handler import Handler, handlers_of
from raftlog.node.reporting.conditions import Problem, impairments
from raftlog.server.handlers.runner import MAX_BACKOFF_SECONDS
from raftlog.storage.events.format import parse_group
from raftlog.testing.network import NetworkConditions

_POLL_INTERVAL: Micros = 250_000
RECOVERY_TIMEOUTS = 20
"""The number of election timeouts allowed for electing a leader, and again for the probe calls."""
PROBE_CALLS = 10
"""The number of probe calls that each node must serve."""
GROWTH_FACTOR = 5
"""The multiplier on timeouts for steps that take longer as logs grow: membership changes and audits."""
SNAPSHOT_STEPS = 100
"""An upper bound on the offloaded jobs needed to take and restore a snapshot, one job per piece of state."""
IDLE_AGE: Micros = 10_000_000
"""The time that idle nodes get to compact their whole logs."""
QUEUED_SYNCS = 4
"""The number of syncs for which a write of the log may wait on a healthy disk."""
IDLE_TIMEOUTS = 10
"""The number of election timeouts for which an idle cluster must stay stable."""
SHORT_IDLE_TIMEOUTS = 3
"""`IDLE_TIMEOUTS` for the short runs with splits or spread topics, which would be idle for a third of their time."""
MAX_BACKLOG_SECONDS = 3_600
"""The time in which handlers must work off their backlogs."""


async def recover(world: World, workload: ClientWorkload) -> None:
    """Repair at least a quorum, and check that the repaired hosts form a working cluster.

    Raises:
        Violation: the cluster does not recover in time, or the workload's audit fails.
    """
    # Group 0 recovers first, because its membership decides which hosts the other checks cover.
    hosts = await repair(world)
    await _check_leader(world, hosts)
    await _wait_for_skipped_commands(world, hosts, [META_GROUP])
    members = await _complete_changes(world, hosts)
    await _check_leader(world, members)
    await _check_deployments_end(world, members)
    # Wait out slow snapshot transfers first, so that they do not count against the probe calls' deadline.
    for group in await _wait_for_groups(world, members):
        await _check_states_replaced(world, world.members(members, group), group)
        await _check_majority(world, hosts if group else members, group)
        await world.wait_until(_long_timeout(world), partial(_no_host_is_fetching, members, group))
    await _check_deployments_end(world, members)
    if world.plan.old_level:
        await _check_gates_open(world, members)
    # Every member must now serve clients and converge to the same state.
    await _check_handlers(world, members)
    await _check_calls(world, workload, members)
    await _check_handlers(world, members)
    for group in _live_group_ids(world):
        await _check_equal_states(world, world.members(members, group), group)
    if world.listed.changes:
        await check_placement(world, members, _long_timeout(world))
        await check_ended_groups(world, members, _long_timeout(world))
    # Without clients the cluster must go quiet, and must survive a restart from snapshots alone.
    layout = wanted_layout(world.listed)
    await _check_idle(world, members)
    await _restart_all(world, members)
    if layout != wanted_layout(world.listed):
        raise Violation(
            "G12", f"replicas move from {layout} to {wanted_layout(world.listed)} without a fault"
        )


# -- repairing hosts


async def repair(world: World) -> list[Host]:
    """Repair all hosts or only a quorum, leave the other hosts broken, and return the repaired hosts."""
    await _start_damaged_hosts(world)
    repaired = _repair(world, world.random_for("peace"))
    _finish_upgrade(world, repaired, world.random_for("classes"))
    names = [host.name for host in repaired]
    world.trace.note("net", "heal", f"the faults are over; whole again: {', '.join(names)}")
    return repaired


async def _start_damaged_hosts(world: World) -> None:
    """Start the stopped hosts with damaged disks, to learn which of them refuse to run and cannot be repaired."""
    waiting = [
        host for host in world.hosts if host.integrity.damaged and not host.lost_reason and host.node is None
    ]
    for host in waiting:
        host.start()
    await world.wait_until(
        MAX_VOTE_SPAN, lambda: all(host.lost_reason or host.node is not None for host in waiting)
    )


def _repair(world: World, random: Random) -> list[Host]:
    """Restart all repairable hosts or a minimal quorum, abandon the rest, and return the repaired hosts."""
    healed = [
        host
        for host in world.hosts
        if not host.lost_reason and (host.node is not None or not host.integrity.damaged)
    ]
    # Half of the runs repair only a quorum, unless a node has diverged: detecting that takes all the other nodes.
    if random.random() < 0.5 and not world.diverged:
        # Nodes that have lost entries do not count, because they do not vote until they regain the entries.
        whole = [host.id for host in healed if not host.integrity.damaged]
        enough = smallest_quorum(voter_sets(world.possible_memberships()), whole, random)
        if world.plan.placement is not None:
            enough = _enough_for_repairs(world, healed, enough)
        healed = [host for host in healed if host.id in enough]
    for host in world.hosts:
        if host not in healed and not host.lost_reason:
            _abandon(world, host, healed, random)
    world.network.conditions = NetworkConditions(delay=world.plan.weather.delay)
    _upgrade(healed, world.needed_release)
    if world.plan.placement is not None:  # a placed group may yet adopt the release of its own nodes
        _upgrade(healed, max(host.release for host in healed))
    for host in healed:
        conditions = () if host.node is None else host.node.report.conditions()
        # Lost entries must come back without a restart.
        if causes := impairments(each for each in conditions if each.name is not Problem.LOG_INCOMPLETE):
            # After a failed read a node applies nothing until it is restarted, as its event log tells operators.
            world.trace.count("event/impaired")
            world.trace.note(host.name, "note", f"is started anew: {causes[0]}")
            host.kill()
        host.start()
    return healed


def _enough_for_repairs(world: World, hosts: Sequence[Host], quorum: Sequence[NodeId]) -> list[NodeId]:
    """Return all hosts except one outside the quorum, or all hosts if a group may come to depend on that host."""
    ids = [host.id for host in hosts]
    if world.unreplicated or world.disk_budget.destroyed or len(world.first.membership.ids) < 3:
        return ids
    spare = next((node for node in ids if node not in quorum), None)
    return [node for node in ids if node != spare]


def _upgrade(hosts: Sequence[Host], needed: int) -> None:
    """Kill and upgrade the hosts whose release is older than `needed`, because they accept no further entries."""
    for host in hosts:
        if host.release < needed:
            host.release = needed
            host.kill()


def _finish_upgrade(world: World, healed: Sequence[Host], random: Random) -> None:
    """Complete or roll back a state machine upgrade, restarting nodes so that all run the same class."""
    code = world.machines.allowed(random.choice(sorted({host.class_index for host in healed})))
    # A placed group may have adopted a version ahead of the cluster, and can move to any node.
    code = max([code, *(world.groups[group].machines.allowed(code) for group in world.listed.placements)])
    for host in healed:
        others = (group for group in world.live_groups if group.id in host.class_indexes)
        if host.class_index != code or any(
            host.class_indexes[group.id] != group.machines.allowed(code) for group in others
        ):
            host.class_index = code
            host.kill()
            host.start()


def _abandon(world: World, host: Host, healed: Sequence[Host], random: Random) -> None:
    """Leave a host permanently down, partitioned, hung, paused or stalled."""
    fate = random.choice(("down", "cut off", "hung", "paused", "stalled"))
    world.trace.note(host.name, "fault", f"is left for dead: {fate}")
    host.abandoned = True
    match fate:
        case "down":
            host.lose_power()
        case "cut off":
            world.network.partition([host.name], [peer.name for peer in healed])
        case "hung":
            world.network.hang(host.name)
        case "paused":
            world.network.hang(host.name)
            world.loop.pause(host.name)
        case _:
            host.drive.stalls.add(-1)
            host.drive.apply_faults()


# -- liveness checks


def _live_group_ids(world: World) -> list[GroupId]:
    return [group.id for group in world.live_groups]


async def _wait_for_groups(world: World, members: Sequence[Host]) -> list[GroupId]:
    """Wait until the group list is stable and each group has the cluster's members and a leader. Return the ids."""
    if (
        world.listed.changes
        or world.wanted_shards
        or any(isinstance(fault, AddGroup) for fault in world.plan.faults)
    ):
        await _check_states_replaced(world, members, META_GROUP)
        await _expect(world, "G15", GROWTH_FACTOR * _long_timeout(world), lambda: _unfinished_splits(world))
        if world.plan.placement is not None:
            await _check_moves_end(world, members, world.plan.placement.repair_after)
        await check_groups_follow(world, members, GROWTH_FACTOR * _long_timeout(world))
        for group in _live_group_ids(world):
            await _check_leader(world, members, group)
        await _wait_for_skipped_commands(world, members, _live_group_ids(world))
    return _live_group_ids(world)


def _long_timeout(world: World) -> Micros:
    return RECOVERY_TIMEOUTS * world.plan.settings.election_timeout + _transfer_timeout(world)


async def _wait_for_skipped_commands(world: World, hosts: Sequence[Host], groups: Sequence[GroupId]) -> None:
    """Wait until the operator has skipped all poison commands, including any that commit only now."""
    last_skipped = None if any(isinstance(fault, Poison) for fault in world.plan.faults) else world.skipped
    while last_skipped != world.skipped:
        last_skipped = world.skipped
        await asyncio.sleep(2 * REACTION_TIME / 1e6)
        for group in groups:
            await _check_leader(world, hosts, group)


async def _check_leader(world: World, hosts: Sequence[Host], group: GroupId = META_GROUP) -> None:
    """Check that a group elects a leader in time, or is removed.

    The group gets `RECOVERY_TIMEOUTS` election timeouts after all promises not to vote have expired.
    """
    timeout = MAX_VOTE_SPAN + RECOVERY_TIMEOUTS * world.plan.settings.election_timeout
    if not await world.wait_until(
        timeout, lambda: group not in _live_group_ids(world) or _follow_one_leader(world, hosts, group)
    ):
        raise Violation("liveness", f"no leader after {timeout / 1e6} s: {describe_hosts(hosts, group)}")


async def _complete_changes(world: World, hosts: Sequence[Host]) -> list[Host]:
    """Wait until the membership has been stable for three election timeouts, and return the members among `hosts`.

    A newly added node must catch up first, even on a slow disk.
    """
    if not any(isinstance(fault, MemberChange | Readdress) for fault in world.plan.faults):
        return world.members(hosts)
    timeout = world.plan.settings.election_timeout
    until = world.loop.micros + GROWTH_FACTOR * (RECOVERY_TIMEOUTS * timeout + _transfer_timeout(world))
    promotion_deadline = world.loop.micros + _long_timeout(world)
    before, since = world.checker.log.membership, world.loop.micros
    while world.loop.micros < since + 3 * timeout:
        if world.loop.micros >= until:
            raise Violation("liveness", f"a membership change is never completed: {before}")
        await asyncio.sleep(timeout / 10 / 1e6)
        newest, members = world.checker.log.membership, world.members(hosts)
        all_adopted = all(
            host.node is not None and host.node.core.state.membership == newest.membership for host in members
        )
        if newest != before or newest.membership.joint or not all_adopted:
            before, since = newest, world.loop.micros
        elif world.loop.micros < promotion_deadline and _awaits_promotion(newest.membership, members):
            since = world.loop.micros
    return world.members(hosts)


def _awaits_promotion(membership: Membership, members: Sequence[Host]) -> bool:
    """Return whether one of the hosts is a learner awaiting promotion, which may also remove another voter."""
    waiting = {member.id for member in membership.members if member.promote_when_ready}
    return any(host.id in waiting for host in members)


def _follow_one_leader(world: World, hosts: Sequence[Host], group: GroupId) -> bool:
    """Return whether all group members among `hosts` follow the same leader.

    The leader may be an abandoned host with a stalled disk, which steps down only once it has something to write.
    """
    members = world.members(hosts, group)
    statuses = world.statuses(members, group)
    able = [*members, *(host for host in world.hosts if host.drive.stalls and host not in hosts)]
    if group != META_GROUP:  # a node that has left the cluster leads until the others have caught up
        able += [host for host in world.hosts if not host.abandoned]
    leaders = {status.node for status in world.statuses(able, group) if status.role == "leader"}
    known = {status.leader for status in statuses}
    return len(statuses) == len(members) and len(known) == 1 and known <= leaders


async def _check_states_replaced(world: World, hosts: Sequence[Host], group: GroupId) -> None:
    """Check that every node whose state is wrong, lost or made by other code installs a snapshot in time."""
    snapshot_time = SNAPSHOT_STEPS * max(world.plan.snapshot.takes)
    timeout = RECOVERY_TIMEOUTS * world.plan.settings.election_timeout + snapshot_time
    if not await world.wait_until(timeout, lambda: not any(_needs_state(host, group) for host in hosts)):
        raise Violation(
            "liveness",
            f"a node still needs a snapshot after {timeout / 1e6} s: {describe_hosts(hosts, group)}",
        )


async def _check_deployments_end(world: World, members: Sequence[Host]) -> None:
    """Check that the one code with which all hosts have started comes into force in each of their groups (U4)."""

    def standbys() -> Iterator[str]:
        for host in members:
            for group in () if host.node is None else host.node.groups():
                if (
                    host.node is not None
                    and (deployer := deployer_of(host.node.replica(group))).standby is not None
                ):
                    yield f"{host.name} stands by in group {group}: {deployer.status} {deployer.problem}"

    if any(standbys()):  # a rehearsal, a crossing and a fetch
        timeout = _long_timeout(world) + 3 * SNAPSHOT_STEPS * max(world.plan.snapshot.takes)
        await _expect(world, "U4", timeout, standbys)


async def _check_gates_open(world: World, members: Sequence[Host]) -> None:
    """Check that all members pass the level gate, allowing for an old snapshot under way and the gate's own (U5)."""

    def closed_gates() -> Iterator[str]:
        for host in members:
            if host.node is not None and (gate := host.node.replica(META_GROUP).state.level_gate).is_closed:
                yield f"{host.name} is behind the level gate: {gate.why_closed or 'it waits for its state'}"

    timeout = _long_timeout(world) + 2 * SNAPSHOT_STEPS * max(world.plan.snapshot.takes)
    await _expect(world, "U5", timeout, closed_gates)


def _needs_state(host: Host, group: GroupId) -> bool:
    return (core := host.core_of(group)) is not None and core.state.needs_snapshot


def _no_host_is_fetching(hosts: Sequence[Host], group: GroupId) -> bool:
    """Return whether no host is fetching a snapshot. A fetch blocks queries, and is very slow in some runs."""
    return all((core := host.core_of(group)) is None or core.state.fetching is None for host in hosts)


async def _check_majority(world: World, hosts: Sequence[Host], group: GroupId) -> None:
    """Check that a majority receives all committed entries, allowing for slow snapshots. No call completes before."""
    committed = max(status.committed for status in world.statuses(hosts, group))
    quorum = world.groups[group].membership.quorum
    timeout = _long_timeout(world)

    def majority_has_log() -> bool:
        caught_up = {status.node for status in world.statuses(hosts, group) if status.last >= committed}
        return quorum.agrees(caught_up.__contains__)

    if not await world.wait_until(timeout, majority_has_log):
        raise Violation(
            "liveness", f"no majority has the log after {timeout / 1e6} s: {describe_hosts(hosts, group)}"
        )


async def _check_calls(world: World, workload: ClientWorkload, hosts: Sequence[Host]) -> None:
    """Check that each node serves `PROBE_CALLS` calls in time, and then returns every acknowledged write.

    The audit gets a longer deadline, because reading a long topic takes many calls.
    """
    seconds_per_group = max(RECOVERY_TIMEOUTS * world.plan.settings.election_timeout / 1e6, 2.0)
    timeout = seconds_per_group * len(world.live_groups)
    called: list[str] = []
    passed: list[str] = []

    async def use(caller: Caller) -> None:
        await workload.try_node(caller, PROBE_CALLS)
        called.append(caller.name)
        if len(called) == len(works):
            limit.reschedule(world.loop.time() + GROWTH_FACTOR * timeout)
        if caller.name != "redirected-probe":  # its subscriptions may end up at an abandoned host
            await workload.audit(caller)
        passed.append(caller.name)

    works = {
        f"probe-{host.name}": run_client_process(
            world, f"probe-{host.name}", [host.client_address], use, deadline=timeout, follow=False
        )
        for host in hosts
    }
    if world.listed.placements:  # a client must also find the groups that its only known node lacks
        address = min(hosts, key=lambda host: len(host.integrity.groups)).client_address
        works["redirected-probe"] = run_client_process(
            world, "redirected-probe", [address], use, deadline=timeout
        )
    try:
        async with asyncio.timeout(timeout) as limit:
            await run_on_hosts(world, works)
    except TimeoutError:
        missing = [name for name in works if name not in passed]
        raise Violation(
            "liveness",
            f"{PROBE_CALLS} calls took more than {timeout} s through {missing}: {_describe_groups(world, hosts)}",
        ) from None


async def _check_handlers(world: World, hosts: Sequence[Host]) -> None:
    """Check that the handlers of events work off their backlogs."""
    began = world.loop.time()
    since: dict[str, float] = {}
    """When the event with a key was first seen at the head of its queue."""
    while waiting := list(_unhandled_events(hosts)):
        for handler, status in waiting:
            now, patience = world.loop.time(), handler.timeout + 2 * MAX_BACKOFF_SECONDS
            if now - since.setdefault(status.key, now) > patience + _long_timeout(world) / 1e6:
                cause = status.error or "it reports no error"
                raise Violation("handler", f"{handler.name} does not get past {status.event}: {cause}")
            if now - began > MAX_BACKLOG_SECONDS:
                raise Violation(
                    "handler",
                    f"{handler.name} has {status.backlog} events left {MAX_BACKLOG_SECONDS} s after the faults: "
                    "it is too slow, or its commands emit new events without end",
                )
        await asyncio.sleep(_POLL_INTERVAL / 1e6)


def _unhandled_events(hosts: Sequence[Host]) -> Iterator[tuple[Handler, HandlerStatus]]:
    """Yield each handler that has a backlog at some replica, with its status there."""
    for node in (host.node for host in hosts if host.node is not None):
        for replica in map(node.replica, node.groups()):
            handlers = handlers_of(replica.applier.class_versions.newest)
            for status in replica.handler_statuses():
                if status.backlog:
                    yield handlers[status.name], status


async def _check_equal_states(world: World, hosts: Sequence[Host], group: GroupId) -> None:
    """Check that all hosts converge to the same applied index, digest and state."""
    timeout = _long_timeout(world)
    if not await world.wait_until(timeout, lambda: _have_equal_states(world, hosts, group)):
        raise Violation("liveness", f"states differ after {timeout / 1e6} s: {describe_hosts(hosts, group)}")
    with world.groups[group].naming_violations():
        world.states.check_equal(
            group, [(host.name, host.node.applier_of(group)) for host in hosts if host.node]
        )


def _transfer_timeout(world: World) -> Micros:
    """Return the time allowed to fetch and restore a snapshot, including one request to an unresponsive node."""
    snapshots = world.plan.snapshot
    upgraded = any(len(group.machines.used) > 1 for group in world.live_groups)
    fetches = snapshots.entries or world.diverged or upgraded
    send_time = 1_000_000 * max(map(_snapshot_bytes, world.hosts)) // snapshots.rate
    if not fetches:
        return 0
    work_time = 4 * max(snapshots.takes) * len(world.live_groups)
    return 5_000_000 + work_time + send_time


def _snapshot_bytes(host: Host) -> int:
    files = host.drive.disk.platter.names.items()
    return sum(len(file.durable) for name, file in files if name.endswith((".part", ".shared")))


def _have_equal_states(world: World, hosts: Sequence[Host], group: GroupId) -> bool:
    statuses = world.statuses(hosts, group)
    states = {(status.applied, status.committed, status.digest) for status in statuses}
    is_run = all(host.node is None or host.node.serves(group) for host in hosts)
    return is_run and len(states) == 1 and not any(status.impaired for status in statuses)


async def _check_idle(world: World, hosts: Sequence[Host]) -> None:
    """Check that an idle cluster sends few messages, and changes terms only to move leadership or log time."""
    members = {group: world.members(hosts, group) for group in _live_group_ids(world)}
    for group in members:
        await _check_leader(world, hosts, group)  # a transfer by priority may be under way
    settings = world.plan.settings
    initial, frames = {group: world.statuses(members[group], group) for group in members}, world.trace.frames
    steps = {group: _clock_steps(hosts, group) for group in members}
    is_short = world.plan.has_journals or world.plan.has_spread_topics
    span = (SHORT_IDLE_TIMEOUTS if is_short else IDLE_TIMEOUTS) * settings.election_timeout
    with_slow_leader = await _watch_disks(world, members, span)
    sent = world.trace.frames - frames
    for group in members:
        if _clock_steps(hosts, group) == steps[group] and group not in with_slow_leader:
            await _check_term(world, members[group], group, initial[group])
    if world.plan.archive or world.plan.links:
        return  # archivers keep reading, and links may have a backlog
    # Per heartbeat: the leader to each other node and back. As much again for abandoned nodes that send requests.
    rounds = span // settings.heartbeat + 2
    allowed = len(members) * (4 * rounds * (len(world.hosts) - 1) + 50)
    if sent > allowed:
        raise Violation("liveness", f"{sent} messages in {span / 1e6} s without a fault, more than {allowed}")


async def _watch_disks(world: World, members: Mapping[GroupId, Sequence[Host]], span: Micros) -> set[GroupId]:
    """Wait for `span`, and return the groups whose leader has had a write that took an election timeout.

    That needs no fault on the slowest disks, where a write queues behind the syncs of snapshots.
    """
    settings, groups = world.plan.settings, set[GroupId]()
    if QUEUED_SYNCS * max(world.plan.sync) < settings.election_timeout:
        await asyncio.sleep(span / 1e6)
        return groups
    samples = 2 * span // settings.heartbeat
    for _ in range(samples):
        for group, hosts in members.items():
            if any((core := host.core_of(group)) and core.leads and core.state.slow for host in hosts):
                groups.add(group)
        await asyncio.sleep(span / samples / 1e6)
    return groups


def _clock_steps(hosts: Sequence[Host], group: GroupId) -> list[Micros | None]:
    """Return when each node last started a new term in order to step log time forward."""
    return [core.state.clocks.stepped_at for host in hosts if (core := host.core_of(group)) is not None]


async def _check_term(world: World, hosts: Sequence[Host], group: GroupId, initial: Sequence[Status]) -> None:
    """Check that the term is unchanged since `initial`, except for one transfer to a preferred leader."""
    now = world.statuses(hosts, group)
    if len({(status.term, status.leader) for status in now}) > 1 or now[0].leader is None:
        # Leadership is just moving, and some nodes do not know the new leader yet.
        await asyncio.sleep(world.plan.settings.election_timeout / 1e6)
        now = world.statuses(hosts, group)
    before, after = {status.term for status in initial}, {status.term for status in now}
    moved = raises_priority(now[0].membership, initial[0].leader, now[0].leader, world.slot(group))
    if len(after) != 1 or after != {term + moved for term in before}:
        raise world.groups[group].with_name(
            Violation("liveness", f"terms went from {sorted(before)} to {sorted(after)} without a fault")
        )


async def _restart_all(world: World, hosts: Sequence[Host]) -> None:
    """Wait for idle nodes to compact their whole logs, then check that all can restart from snapshots alone."""
    if world.plan.snapshot.age > IDLE_AGE:
        return
    await world.wait_until(IDLE_AGE, lambda: not any(map(_has_entries, hosts)))
    if all(map(_has_entries, hosts)):
        return
    world.trace.count("event/started-without-entries")
    for host in hosts:
        host.kill()
        host.start()
    for group in _live_group_ids(world):
        await _check_leader(world, hosts, group)
        await _check_equal_states(world, world.members(hosts, group), group)


def _has_entries(host: Host) -> bool:
    groups = host.integrity.groups
    return not groups or any(expected.durable.entries for expected in groups.values())


def _describe_groups(world: World, hosts: Sequence[Host]) -> str:
    return ". ".join(describe_hosts(hosts, group) for group in _live_group_ids(world))


# -- checks of clusters with several groups


async def check_groups_follow(world: World, members: Sequence[Host], timeout: Micros) -> None:
    """Check that each member runs exactly the listed groups, and each group has the cluster's members (G3)."""
    await _expect(world, "G3", timeout, lambda: _convergence_problems(world, members))
    for group in world.live_groups:
        if group.listed is not None and group.membership.voters != group.listed.membership.voters:
            world.trace.count("event/group-members-followed")


async def _check_moves_end(world: World, members: Sequence[Host], repair_after: Micros) -> None:
    """Check that the placed groups become whole and balanced, and that the placer then changes nothing (G12)."""
    timeout = repair_after + GROWTH_FACTOR * _long_timeout(world)
    changes, since = world.listed.changes, world.loop.micros
    # A stalled disk is noticed only by a write, and the clients have finished.
    if any(host.drive.stalls for host in world.hosts) and (leader := world.leader()) and leader.node:
        _ = leader.node.request(META_GROUP, _cause_write)

    def problems() -> Iterator[str]:
        nonlocal changes, since
        if changes != world.listed.changes:
            changes, since = world.listed.changes, world.loop.micros
        yield from placement_problems(world, members)
        yield from _convergence_problems(world, members)
        if world.loop.micros < since + 3 * world.plan.settings.election_timeout:
            yield f"the placements keep changing: {world.listed.placements}"

    await _expect(world, "G12", timeout, problems)


def _cause_write(raft: Raft, now: Micros) -> None:
    """Make a leader append an entry without commands."""
    last = raft.state.log.last
    # While a comparison is in progress, the request joins that comparison and appends nothing.
    if isinstance(raft.compare_states(now), Proposed) and raft.state.log.last == last:
        assert isinstance(raft.role, Leader), "only a leader accepts the request"
        raft.role._create(EntryKind.NO_OP, b"")


async def check_placement(world: World, members: Sequence[Host], timeout: Micros) -> None:
    """Check that each group is led by its preferred voter, if that voter is healthy (G4)."""
    timeout += FIT_TIMEOUTS * world.plan.settings.election_timeout
    await _expect(world, "G4", timeout, lambda: _misplaced_leaders(world, members))


async def check_ended_groups(world: World, members: Sequence[Host], timeout: Micros) -> None:
    """Check that no member keeps files or log segments for a removed group (G5)."""
    await _expect(
        world, "G5", timeout, lambda: (leftover for host in members for leftover in _leftovers(world, host))
    )


async def _expect(world: World, oracle: str, timeout: Micros, problems: Callable[[], Iterator[str]]) -> None:
    """Wait until `problems` yields nothing, or raise a `Violation` of `oracle` after `timeout`."""
    if not await world.wait_until(timeout, lambda: not any(problems()), every=_POLL_INTERVAL):
        raise Violation(oracle, f"after {timeout / 1e6} s without faults: {next(problems())}")


def _unfinished_splits(world: World) -> Iterator[str]:
    """Yield the splits that have a step left, including a removal of parents that falls within the run."""
    for name, shards in world.wanted_shards.items():
        if not any((split.name, split.shards) == (name, shards) for split in world.listed.splits):
            yield f"the split of {name} into {shards} shards does not begin: {world.listed.splits}"
    for split in world.listed.splits:
        if not split.finished_at:
            yield f"{split} does not finish: {_describe_groups(world, world.hosts)}"
        elif split.keep_parents <= world.plan.span and world.listed.find(split.first_parent):
            yield f"the parents of {split} are not removed"


def _convergence_problems(world: World, members: Sequence[Host]) -> Iterator[str]:
    """Yield each reason why the members' groups or the groups' memberships have not converged yet."""
    leader = world.leader()
    if leader is None or leader.node is None:
        yield f"the cluster has no leader: {describe_hosts(members, META_GROUP)}"
    elif leader.node.applier.applied.index < leader.node.core.status().last:
        yield f"the list of groups may still change: {describe_hosts(members, META_GROUP)}"
    for host in members:
        live = tuple(group.id for group in world.live_groups if world.listed.is_on(group.id, host.id))
        if host.node is None or host.node.groups() != live:
            runs = "nothing" if host.node is None else f"{host.node.groups()} {host.node.impairments}"
            yield f"{host.name} runs {runs}; listed are {live}"
        elif host.node.group_requests:
            yield f"{host.name} has not answered a request that may change the list of groups"
    for group in world.live_groups[1:]:
        if group.replicas is None and not _has_converged(group.membership, world.first.membership, members):
            yield (
                f"group {group.id} has {members_text(group.membership)}, the cluster"
                f" {members_text(world.first.membership)}: {describe_hosts(world.hosts, group.id)}"
            )


def _has_converged(group_membership: Membership, cluster: Membership, healthy: Sequence[Host]) -> bool:
    """Return whether a group's membership has caught up with the cluster's membership.

    Learners that await promotion are added later. While a member is down, a change may have to wait for that member.
    """
    wanted = {member.id: member for member in cluster.members if not member.promote_when_ready}
    healthy_ids = {host.id for host in healthy}
    if group_membership.joint or not healthy_ids & wanted.keys() <= {*group_membership.ids}:
        return False
    if not healthy_ids >= wanted.keys():
        return True
    others = {
        member.id: member
        for member in group_membership.members
        if member.id in wanted or member.id not in cluster.ids
    }
    return group_membership.voters == cluster.voters and others == wanted


def _misplaced_leaders(world: World, members: Sequence[Host]) -> Iterator[str]:
    for group in world.live_groups:
        preferred = next((host for host in members if _is_preferred(world, group, host)), None)
        if preferred is not None and world.leader(group.id) is not preferred:
            yield f"{preferred.name} should lead: {describe_hosts(members, group.id)}"


def _is_preferred(world: World, group: SimGroup, host: Host) -> bool:
    """Return whether the host is a group's preferred leader. No host is, until the group has the cluster's voters."""
    if (placement := world.listed.placement_of(group.id)) is not None:
        return not placement.is_moving and rank(group.membership, host.id, 0, placement.leader)[1]
    is_settled = group.membership.voters == world.first.membership.voters
    return is_settled and rank(group.membership, host.id, world.slot(group.id))[1]


def _leftovers(world: World, host: Host) -> Iterator[str]:
    """Yield a description of each file, folder or segment that the host should have deleted."""

    def has_ended(group: GroupId) -> bool:
        return not world.listed.is_on(group, host.id)

    platter = host.drive.disk.platter
    snapshots = snapshots_on(platter)
    for stored in snapshots:
        if has_ended(stored.manifest.group):
            yield f"{host.name} keeps {stored.manifest.name} of group {stored.manifest.group}"
    parts = {name for stored in snapshots for name in stored.manifest.part_names}
    if host.node is not None:  # an export stays for a minute after its last read
        exports = (each for group in host.node.groups() for each in host.node.wal.snapshots.exports(group))
        parts.update(name for export in exports for name in export.part_names)
    is_settled = not (host.integrity.damaged or (host.node is not None and host.node.is_taking_snapshot))
    for name in sorted(platter.names):
        if (group := parse_group(name)) is not None and has_ended(group):
            yield f"{host.name} keeps {name} of group {group}"
        if name.endswith(".part") and name not in parts and is_settled:
            yield f"{host.name} keeps {name}, which belongs to no snapshot"
    if host.node is not None and (scratch := host.node.scratch) is not None:
        for group in filter(has_ended, world.groups):
            if (scratch / f"group-{group}").exists():
                yield f"{host.name} keeps the folder of group {group}"
    if not host.integrity.damaged:
        recovered = examine_platter(platter)
        needed = max(
            frozenset.intersection(*(log.replay_starts for log in recovered.groups.values())), default=0
        )
        if needed > recovered.first + 1:  # a segment that was just closed stays until the next compaction
            yield f"{host.name} keeps segment {recovered.first}; its groups need those from {needed} on"
