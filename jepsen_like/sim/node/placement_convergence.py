"""Finds the reasons why the placed groups are not yet whole, balanced and at rest after the faults (G12)."""

from collections.abc import Iterator, Sequence
from itertools import product

from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.node.hosts.host import Host, describe_hosts
from jepsen_like.sim.node.placement.decisions import imbalance, wanted_layout
from jepsen_like.sim.node.world import World


def placement_problems(world: World, healthy: Sequence[Host]) -> Iterator[str]:
    """Yield each reason why replicas should still move. `healthy` has the cluster's working members."""
    listed, cluster = world.listed, world.first.membership
    if listed.policy.paused or listed.policy.draining or listed.policy.moves_per_minute:
        yield f"the operator cannot end {listed.policy}"
    up, layout = {host.id for host in healthy}, wanted_layout(listed)
    successors = {member.id for member in cluster.members if member.replaces is not None}
    targets = {host.id for host in healthy if host.free_bytes()} - successors
    down = {node for nodes in layout.values() for node in nodes if node in cluster.ids} - up
    is_suspended = len(down) >= 2 and 2 * len(down) >= len(up)
    current = imbalance(world.plan, listed, layout)
    for group, placement in listed.placements.items():
        membership, nodes = world.groups[group].membership, {*placement.wanted}
        free, problem = sorted(targets - nodes), ""
        if is_suspended:
            continue
        if placement.is_moving or not membership.ids == membership.voters == placement.wanted:
            problem = "is still moving"
        elif len(nodes) > placement.replicas or (free and len(nodes & up) < placement.replicas):
            problem = f"has {len(nodes & up)} working replicas"
        elif any(
            imbalance(world.plan, listed, {**layout, group: nodes - {source} | {target}}) < current
            for source, target in product(nodes, free)
        ):
            problem = f"could move to a better node than in {layout}"
        if problem:
            yield f"{placement} with {members_text(membership)} {problem}: {describe_hosts(world.hosts, group)}"
