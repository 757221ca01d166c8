"""The beginning of the recovery phase: chooses the nodes that must recover, heals them, and isolates all others."""

from random import Random

from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nodes.cluster import Cluster
from jepsen_like.sim.core.nodes.host import Host
from jepsen_like.sim.faults import NEXT_RELEASE
from jepsen_like.sim.nemesis.links import between
from jepsen_like.sim.nemesis.quorums import halves, smallest_quorum
from raftlog.testing.network import NetworkConditions


def heal(context: CoreContext, cluster: Cluster) -> list[Host]:
    """Heal a quorum or all intact nodes; returns the healed ones. The others stay as they are, or crash as well."""
    random = context.plan.random("recovery")
    healed = _chosen(context, cluster, random)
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
    for host in healed:
        if upgrading and host.versions != NEXT_RELEASE:
            # A node of the earlier release applies nothing from the upgrade on: an operator has to upgrade it.
            if host.process is not None:
                cluster.crash(host, power=False)
            host.versions = NEXT_RELEASE
        _heal_host(context, cluster, host)
    return healed


def _chosen(context: CoreContext, cluster: Cluster, random: Random) -> list[Host]:
    """All hosts with a disk for odd seeds; for even ones a minimal quorum of every membership that may be in force."""
    hosts = [host for host in context.hosts.values() if not host.wiped]
    if context.plan.seed % 2:
        return hosts
    # A node that has lost entries does not vote until it has them again.
    voters = [host.id for host in hosts if not host.store.durable.impaired]
    chosen = smallest_quorum(halves(cluster.possible_memberships), voters, random)
    return [host for host in hosts if host.id in chosen]


def _heal_network(context: CoreContext, healed: list[str], rest: list[str]) -> None:
    """Mend all links but those to the rest; make the network reliable, and fast for the election timeouts."""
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
