"""A cluster with round trips of 20 ms, and a leader that has been replaced without noticing."""

from raftlog.testing.network import NetworkConditions
from statemachines.kv import KeyValue
from tests.support.cluster import followers_of, leader_of, node_of, wait_for_leader

OPTIONS = {"machine": KeyValue, "weather": NetworkConditions(delay=(10_000, 10_000))}


async def depose_unnoticed(world, loyal=()):
    """Let the other nodes elect a leader, while the old leader and its `loyal` followers notice nothing."""
    old, others = leader_of(world), [host for host in followers_of(world) if host not in loyal]
    node_of(old).replica(0).raft.role._in_contact = lambda node: True
    for each in (old, *loyal):
        world.network.isolate(each.name, [host.name for host in others])
    return await wait_for_leader(world, among=others)
