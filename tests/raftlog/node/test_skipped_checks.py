"""A check that cannot run shows in the status and the metrics until it runs again."""

from raftlog.core.group_list import NO_GROUPS
from raftlog.node.skipped_checks import SkippedChecks
from raftlog.server.http.metrics import ServerMetrics, families
from tests.support.cluster import node_of, run_cluster, wait_for_leader


def raised_series(node):
    """The labels of the series that indicate a problem or a skipped check."""
    return [
        sample.labels
        for family in families(ServerMetrics(labels={}, serving=True, node=node.measures()))
        for sample in family.samples
        if family.name in ("raftlog_problem", "raftlog_check_skipped") and sample.value
    ]


def test_a_skipped_check_shows_until_it_is_cleared():
    async def scenario(world):
        node = node_of(await wait_for_leader(world))
        node.skipped_checks.report("sums", "no memory", 0)
        [warning] = node.impairments
        assert "the check sums could not run: no memory" in warning
        assert raised_series(node) == [{"check": "sums", "group": "0"}, {"problem": "check_skipped"}]
        node.skipped_checks.clear("sums", 0)
        assert (node.impairments, raised_series(node)) == ((), [])

    run_cluster(scenario)


def test_each_cause_is_logged_once_as_a_warning():
    levels = []
    checks = SkippedChecks(lambda text, fields: levels.append(fields["level"]))
    for cause in ("no memory", "no memory", "no files"):
        checks.report("sums", cause)
    assert levels == ["warning", "warning"]


def test_a_replica_that_leaves_takes_only_its_own_checks_along():
    checks = SkippedChecks(lambda text, fields: None)
    for group in (None, 0, 1):
        checks.report("sums", "no memory", group)
    checks.clear_group(1)
    assert [check.group for check in checks.current(NO_GROUPS)] == [None, 0]
