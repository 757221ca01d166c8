"""A rolling upgrade cannot skip a release, and every view of the cluster says so."""

from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import cluster_statuses, waiting_versions
from raftlog.core.versions import LEVEL, OLDEST_LEVEL, UPGRADE_ALL
from tests.support.cluster import TIMEOUT, SimulatedCluster, add, cluster_test, leader_of, node_of
from tests.support.polling import until


@cluster_test(level=OLDEST_LEVEL - 2)
async def test_new_nodes_under_too_old_a_leader_do_not_count_and_name_the_remedy(
    world: SimulatedCluster,
) -> None:
    await add(world, 1)
    leader = leader_of(world)
    world.level = LEVEL
    for host in (host for host in world.hosts if host is not leader):
        await host.stop()
        await host.start()
        await until(lambda host=host: node_of(host).status().leader == leader.id, TIMEOUT)
        assert (
            f"If the leader or a member runs too old a release, {UPGRADE_ALL}"
            in node_of(host).why_not_ready()
        )
        answers = await cluster_statuses(world.operator(), [f"{leader.name}:2"])
        assert UPGRADE_ALL in Redundancy(answers).may_stop().reason
        assert UPGRADE_ALL in Redundancy(answers).may_stop(leader.name).reason
        [view] = group_views(answers.values())
        [warning] = (
            each for each in waiting_versions(view) if each.startswith(f"{leader.name} runs too old")
        )
        assert UPGRADE_ALL in warning
