"""A condition appears alike in the status, its JSON and the metrics."""

from unittest.mock import Mock

from raftlog.admin.reports.status import cluster_warnings, node_values
from raftlog.core.ids import META_GROUP
from raftlog.machine.calls import encode_call
from raftlog.node.reporting.conditions import Condition, Notice, Problem, impairments
from raftlog.server.http.metrics import ServerMetrics, families
from raftlog.server.monitoring.status import status_reply
from raftlog.server.ports import Space
from tests.raftlog.node.state.support import Till, restart, run
from tests.support.cluster import cluster_test, node_of, wait_for_leader
from tests.support.polling import until


def flags(conditions, measures=None):
    """Return the value of each flag, by its metric and its label."""
    metrics = ServerMetrics(labels={}, serving=True, node=measures, conditions=conditions)
    return {
        (family.name, *sample.labels.values()): sample.value
        for family in families(metrics)
        if family.name in ("raftlog_problem", "raftlog_notice")
        for sample in family.samples
    }


def shown(host):
    """Return a host's raised flags, its conditions in JSON, and the warnings of the status and the console."""
    status = host.server.status()
    answers = {host.name: status_reply(status)}
    raised = [flag for flag, value in flags(status.conditions, status.measures).items() if value]
    return raised, next(node_values(answers))["conditions"], list(cluster_warnings(answers))


@cluster_test(machine=Till, nodes=1)
async def test_a_problem_of_a_replica_has_a_flag_a_sentence_and_a_group(world):
    host = await wait_for_leader(world)
    for _ in range(3):
        await run(world, (Till.sell, 10))
        node_of(host).query(META_GROUP, 1, encode_call(Till.read_past_the_barrier))
    await restart(world, rate=2)
    await until(lambda: node_of(host).serving)
    raised, [condition], warnings = shown(host)
    assert raised == [("raftlog_problem", "query_changed_state")]
    assert (condition["name"], condition["group"]) == ("query_changed_state", 0)
    assert condition["sentence"].startswith("a query of Till has changed the state")
    assert warnings == [f"{host.name}: {condition['sentence']}"]


@cluster_test(nodes=1)
async def test_the_status_warns_of_a_disk_that_fills_up_unless_much_space_is_left(world):
    host = await wait_for_leader(world)
    for size, free, warns in (1000, 130, True), (1000, 210, False), (100_000, 13_000, False):
        host.server.context.space.recent = Mock(return_value=Space(size << 20, free << 20))
        raised, _, warnings = shown(host)
        assert raised == [("raftlog_notice", "disk_fills_up")] * warns
        assert any("87% full" in text and "enlarge the disk" in text for text in warnings) == warns


@cluster_test(nodes=1)
async def test_a_notice_raises_no_problem_and_may_quote_any_text(world):
    host = await wait_for_leader(world)
    host.server.context.front_end_warnings["file"] = "cannot read \udcff"
    assert shown(host) == (
        [("raftlog_notice", "front_end")],
        [{"name": "front_end", "sentence": r"cannot read \udcff", "group": None}],
        [rf"{host.name}: cannot read \udcff"],
    )
    host.server.context.front_end_warnings["file"] = ""
    assert shown(host) == ([], [], [])


def test_a_server_without_a_node_exports_only_raised_flags():
    assert flags([Condition(Notice.JOINING, "it waits")]) == {("raftlog_notice", "joining"): 1}


def test_impairments_repeat_no_sentence_and_omit_a_standby():
    conditions = [Condition(name, "its disk hangs") for name in (Problem.DISK_SLOW, Problem.DISK_HANGS)]
    assert impairments([*conditions, Condition(Problem.CODE_NOT_IN_FORCE, "it stands by")]) == (
        "its disk hangs",
    )
