"""A stopping node finishes the work of all its groups, and no group relies on that node meanwhile."""

from raftlog import Kind
from tests.integration.groups.machines import with_two_machines
from tests.support.cluster import additions, cluster_test, follower_of, kinds, leader_of, node_of, submit
from tests.support.polling import until


@cluster_test(nodes=1)
async def test_idle_groups_do_not_end_the_wait_for_a_busy_group(world):
    await with_two_machines(world)
    node = node_of(leader_of(world))
    answers, before = submit(node, additions()), node.applied(0)
    await node.drain(5)
    assert node.applied(0) > before
    assert kinds(await answers.wait()) == {Kind.OK}


@cluster_test()
async def test_the_replicas_of_a_stopping_node_do_not_count(world):
    node = node_of(follower_of(world))
    await until(lambda: not node.uncounted_replicas())
    await node.drain(5)
    assert node.uncounted_replicas() == {0: "is stopping"}
