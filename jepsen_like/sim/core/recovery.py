"""The recovery phase at the end of a core-tier run, which checks liveness.

`heal` ends the faults of at least a quorum and isolates all other nodes. `Recovery` then requires the healed nodes
to elect a leader, finish membership changes, serve clients, converge and become idle.
"""

from random import Random

from jepsen_like.faults import NEXT_RELEASE, MemberChange
from jepsen_like.faults.links import between
from jepsen_like.faults.quorums import raises_priority, rank, smallest_quorum, voter_sets
from jepsen_like.sim.core.clients.clients import Client, Clients
from jepsen_like.sim.core.clients.oracle import ClientOracle
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.environment.clock import START_WALL_TIME
from jepsen_like.sim.core.nodes.cluster import Cluster
from jepsen_like.sim.core.nodes.host import Host
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros, Term
from raftlog.core.leadership.log_clock import LARGE_LAG
from raftlog.core.leadership.transfer import FIT_TIMEOUTS
from raftlog.core.state.wall_clocks import TOLERANCE
from raftlog.core.versions import FIRST_RELEASE, OLDEST_LEVEL
from raftlog.testing.network import NetworkConditions

OPERATIONS = 10
"""The number of operations that must succeed through each healed member."""
TIMEOUTS = 20
"""The number of election timeouts allowed for each step of the recovery, such as electing a leader."""
GROWTH_FACTOR = 5
"""The max factor by which the deadline of a membership change is extended while logs grow."""
IDLE_HEARTBEATS = 10
"""The number of heartbeat intervals for which an idle cluster is observed."""
HOUR: Micros = 3_600_000_000
CLOCK_SPAN: Micros = 10_000_000
"""The interval at which log time is compared with the true time, after the clocks are corrected."""
SPANS_FOR_LARGE_LAG, SPANS_FOR_SMALL_LAG = 3, 33
"""The number of `CLOCK_SPAN`s allowed until lagging log time steps forward. Small steps are five minutes apart."""


class Recovery:
    """The liveness checks after the faults. Only healed members are expected to make progress."""

    def __init__(
        self, context: CoreContext, cluster: Cluster, clients: Clients, oracle: ClientOracle
    ) -> None:
        self._context = context
        self._plan, self._timeline = context.plan, context.timeline
        self._cluster = cluster
        self._clients = clients
        self._oracle = oracle
        self._timeout = context.plan.settings.election_timeout
        self._healed: list[Host] = []

    def run(self) -> None:
        """Heal a quorum, and wait for each step of its recovery.

        Raises:
            Violation: a step misses its deadline, or a state machine lacks an acknowledged command.
        """
        self._healed = heal(self._context, self._cluster)
        span = TIMEOUTS * self._timeout
        self._wait_for_leader(span)
        self._wait_for_membership_changes(span)
        self._wait_for_operations(span)
        self._wait_for_convergence(span)
        if self._cluster.committed_membership.membership.versions.level >= OLDEST_LEVEL:
            self._check_log_time(span)
        self._wait_for_preferred_leader(FIT_TIMEOUTS * self._timeout + span)
        leader, term = self._wait_for_leader(0)
        self._check_idle(leader, term)
        self._oracle.check_final_states({host.name: host.running.machine for host in self._members})

    @property
    def _members(self) -> list[Host]:
        """The healed nodes in the newest committed membership."""
        ids = self._cluster.committed_membership.membership.ids
        return [host for host in self._healed if host.id in ids]

    # -- a leader

    def _wait_for_leader(self, span: Micros) -> tuple[Host, Term]:
        """Wait up to `span` until all members follow one leader, and return the leader and its term."""
        end = self._timeline.now + span
        while True:
            leader = self._agreed_leader()
            if leader is not None:
                return leader, leader.running.view.state.term
            if self._timeline.now >= end:
                break
            self._timeline.run_until(min(end, self._timeline.now + self._timeout // 10))
        roles = ", ".join(
            f"{host.name}@{host.running.view.state.term} {host.running.view.role.name}"
            for host in self._healed
        )
        raise Violation(
            "liveness", f"no leader within {TIMEOUTS} election timeouts of a healed quorum: {roles}"
        )

    def _agreed_leader(self) -> Host | None:
        """Return the leader that all members follow in the same term, or None."""
        processes = [host.running for host in self._members]
        term = max(process.view.state.term for process in processes)
        leading = [host for host in self._members if host.running.core.leads]
        if len(leading) != 1 or any(process.view.state.term != term for process in processes):
            return None
        return leading[0] if all(process.core.leader == leading[0].id for process in processes) else None

    def _wait_for_preferred_leader(self, span: Micros) -> None:
        """Wait until leadership has moved to a healthy voter of the highest priority."""
        end = self._timeline.now + span
        while (voter := self._preferred_voter()) is not None:
            if self._timeline.now >= end:
                raise Violation(
                    "liveness",
                    f"{voter.name} is preferred and healthy, but does not lead after {FIT_TIMEOUTS} election timeouts",
                )
            self._timeline.run_until(min(end, self._timeline.now + self._timeout))

    def _preferred_voter(self) -> Host | None:
        """Return a voter that outranks the leader, or None. Without an agreed leader, return any member."""
        leader = self._agreed_leader()
        if leader is None:
            return self._members[0]
        membership = leader.running.view.membership.membership
        fit = [
            host
            for host in self._members
            if host.id in membership.voters and not host.running.view.state.unfit
        ]
        first = max(fit, key=lambda host: rank(membership, host.id, self._plan.slot), default=leader)
        return first if raises_priority(membership, leader.id, first.id, self._plan.slot) else None

    # -- membership changes

    def _wait_for_membership_changes(self, span: Micros) -> None:
        """Wait until membership changes are complete and no new change has begun for three election timeouts.

        The deadline is extended while logs grow on disk: a voter that was added by force has to catch up first, and
        its disk may be slow.
        """
        if not any(isinstance(fault, MemberChange) for fault in self._plan.faults):
            return
        end, quiet_since = self._timeline.now + span, self._timeline.now
        latest = self._timeline.now + GROWTH_FACTOR * span
        before, grown = self._cluster.committed_membership, 0
        while self._timeline.now < end and self._timeline.now < quiet_since + 3 * self._timeout:
            self._timeline.run_until(self._timeline.now + self._timeout // 10)
            # Growing logs show that a node is catching up, so extend the deadline.
            durable = sum(host.running.view.state.log.durable for host in self._healed)
            if durable > grown:
                grown, end = durable, min(latest, self._timeline.now + span)
            # Restart the quiet period while the membership changes, is joint, or has not reached every member.
            newest = self._cluster.committed_membership
            memberships = [host.running.view.membership for host in self._members]
            if newest != before or newest.membership.joint or any(at != newest for at in memberships):
                before, quiet_since = newest, self._timeline.now
        if self._timeline.now < quiet_since + 3 * self._timeout:
            raise Violation("liveness", f"a membership change never completes: {before}")
        self._wait_for_leader(TIMEOUTS * self._timeout)

    # -- clients and equal states

    def _wait_for_operations(self, span: Micros) -> None:
        """Wait until operations have succeeded through each member."""
        members = self._members
        clients = [self._client(host) for host in members]
        for client in clients:
            self._clients.add(client)
        end = self._timeline.now + span
        while any(client.succeeded < OPERATIONS for client in clients) and self._timeline.now < end:
            self._timeline.run_until(self._timeline.now + self._timeout // 10)
        done = {host.name: client.succeeded for host, client in zip(members, clients, strict=True)}
        if any(number < OPERATIONS for number in done.values()):
            through = ", ".join(f"{number} through {name}" for name, number in done.items())
            raise Violation(
                "liveness",
                f"a healed quorum with a leader answers {through} of {OPERATIONS} operations each"
                f" within {TIMEOUTS} election timeouts",
            )

    def _client(self, host: Host) -> Client:
        number = self._plan.workload.clients + host.id
        return Client(number, self._plan.random(f"c{number}"), home=host.id, remaining=OPERATIONS)

    def _wait_for_convergence(self, span: Micros) -> None:
        """Wait until every operation has ended and all members have converged."""
        span = max(span, self._plan.workload.deadline + self._timeout)
        end = self._timeline.now + span + self._plan.snapshot.slow
        while (problem := self._convergence_problem()) and self._timeline.now < end:
            self._timeline.run_until(self._timeline.now + self._plan.settings.heartbeat)
        if problem:
            raise Violation("liveness", problem)

    def _convergence_problem(self) -> str:
        """Describe why the cluster has not converged yet, or return an empty string if it has."""
        members = self._members
        waiting = [client.name for client in self._clients.busy_clients]
        if waiting:
            return f"operations of {', '.join(waiting)} never end"
        states = {host.name: host.running.view.state for host in members}
        if len({(state.log.last, state.committed, state.applied) for state in states.values()}) > 1:
            places = ", ".join(
                f"{name}: applied {state.applied}, committed {state.committed}, last {state.log.last}"
                for name, state in states.items()
            )
            return f"healed nodes do not converge: {places}"
        writing = [host.name for host in self._healed if host.store.pending]
        if writing:
            return f"the writes of {', '.join(writing)} are never synced"
        newest = self._cluster.committed_membership.membership
        if len(members) == len(newest.ids) and newest.versions != NEXT_RELEASE:
            if all(host.versions == NEXT_RELEASE for host in members):
                return "every member runs the next release, but the feature level is not raised"
        impaired = [host.name for host in members if host.store.durable.impaired]
        if impaired:
            return f"{', '.join(impaired)} never recover their lost entries"
        unanswered = [host.name for host in members if host.running.reads or host.running.released]
        if unanswered:
            return f"reads at {', '.join(unanswered)} are never answered"
        return ""

    # -- log time

    def _check_log_time(self, span: Micros) -> None:
        """Correct all clocks, and check that lagging log time catches up and that log time that is ahead slows down.

        In two of three runs, all clocks turn out to have been off by an hour.
        """
        epoch = START_WALL_TIME + self._plan.random("true time").choice((-HOUR, 0, HOUR))
        for host in self._context.hosts.values():
            host.clock.shift_wall(epoch + self._timeline.now - host.clock.wall(self._timeline.now))

        def error_after(wait: Micros) -> Micros:
            self._timeline.run_until(self._timeline.now + wait)
            leader, _ = self._wait_for_leader(span)
            log_time = leader.running.view.role.log_time_at(leader.clock.monotonic(self._timeline.now))
            assert log_time is not None, "the leader has no log time"
            return log_time - epoch - self._timeline.now

        before = error = error_after(self._timeout)
        for _ in range(SPANS_FOR_LARGE_LAG if before < -2 * LARGE_LAG else SPANS_FOR_SMALL_LAG):
            error = error_after(CLOCK_SPAN)
            if error > max(0, before - CLOCK_SPAN // 11):
                raise Violation(
                    "log-time", f"log time was {before} us ahead of all clocks, and is {error} us ahead"
                )
            if error >= -TOLERANCE:
                self._context.counts["event/log-time-stepped"] += before < -TOLERANCE
                self._context.counts["event/log-time-slowed"] += before > 0
                self._wait_for_convergence(span)
                return
        raise Violation("log-time", f"log time stays {-error} us behind all clocks")

    # -- an idle cluster

    def _check_idle(self, leader: Host, term: Term) -> None:
        """Check that an idle cluster sends only heartbeats and keeps its leader, whatever the unhealed nodes do.

        Leadership may still move to a voter of higher priority.
        """
        before = self._sent()
        self._timeline.run_until(self._timeline.now + IDLE_HEARTBEATS * self._plan.settings.heartbeat)
        sent = self._sent() - before
        limit = (IDLE_HEARTBEATS + 1) * 2 * len(self._context.hosts)
        if sent > limit:
            raise Violation(
                "liveness", f"{sent} messages in {IDLE_HEARTBEATS} heartbeats of an idle cluster, not {limit}"
            )
        terms = {host.name: host.running.view.state.term for host in self._members}
        core = leader.running.core
        moved = raises_priority(
            leader.running.view.membership.membership, leader.id, core.leader, self._plan.slot
        )
        if set(terms.values()) != {term + moved} or not (moved or core.leads):
            raise Violation(
                "liveness", f"{leader.name}@{term} loses its leadership in a healthy cluster: {terms}"
            )

    def _sent(self) -> int:
        return sum(host.sent for host in self._healed)


def heal(context: CoreContext, cluster: Cluster) -> list[Host]:
    """Heal a quorum or all intact nodes, and return the healed hosts. The other nodes are isolated, and may crash."""
    random = context.plan.random("recovery")
    healed = _hosts_to_heal(context, cluster, random)
    names = [host.name for host in healed]
    rest = [host for host in context.hosts.values() if host not in healed]
    context.trace.note("recovery", names)
    context.trace.describe("net", "heal", f"{', '.join(names)} are healed; the rest stays as it is")
    _heal_network(context, names, [host.name for host in rest])
    cluster.driver.snapshots.end_slow_transfers()
    for host in rest:
        if host.process is not None and random.random() < 0.5:
            cluster.crash(host, power=True)
    upgrading = any(membership.versions == NEXT_RELEASE for membership in cluster.possible_memberships)
    # Upgraded nodes pass the level gate without waiting for an older release.
    supported = {host.versions for host in context.hosts.values()}
    upgrading |= {FIRST_RELEASE, NEXT_RELEASE} <= supported
    for host in healed:
        if upgrading and host.versions != NEXT_RELEASE:
            # A node of the earlier release applies nothing from the upgrade on: an operator has to upgrade it.
            if host.process is not None:
                cluster.crash(host, power=False)
            host.versions = NEXT_RELEASE
        _heal_host(context, cluster, host)
    return healed


def _hosts_to_heal(context: CoreContext, cluster: Cluster, random: Random) -> list[Host]:
    """Choose the hosts to heal: all that have a disk for odd seeds, and a minimal quorum for even seeds."""
    hosts = [host for host in context.hosts.values() if not host.wiped]
    if context.plan.seed % 2:
        return hosts
    # A node that has lost entries does not vote until it has them again.
    voters = [host.id for host in hosts if not host.store.durable.impaired]
    chosen = smallest_quorum(voter_sets(cluster.possible_memberships), voters, random)
    return [host for host in hosts if host.id in chosen]


def _heal_network(context: CoreContext, healed: list[str], rest: list[str]) -> None:
    """Restore all links except those to `rest`, and make the network reliable and fast enough for elections."""
    network, plan = context.network, context.plan
    network.heal()
    low, high = plan.weather.delay
    longest = max(1, plan.settings.election_timeout // 20)
    network.set_conditions(NetworkConditions(delay=(min(low, longest), min(high, longest))))
    clients = range(1, plan.workload.clients + len(context.hosts) + 1)
    network.cut(between([healed, rest]))
    network.cut(between([[f"c{number}" for number in clients], rest]))


def _heal_host(context: CoreContext, cluster: Cluster, host: Host) -> None:
    """End all faults of a node, and start it if it is down."""
    host.stalled_until = host.slow_until = host.full_until = 0
    cluster.report_disk_space(host)
    host.clock.drift(0, context.timeline.now)
    if host.process is None:
        cluster.start(host)
        return
    cluster.driver.ticks.reschedule(host.process)
    if host.process.hung:
        cluster.unhang(host)
    if host.process.paused:
        cluster.resume(host)
