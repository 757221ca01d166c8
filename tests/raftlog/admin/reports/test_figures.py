"""The rows in a node's status become JSON, warnings and gauges."""

from msgspec.structs import replace

from raftlog.admin.reports.status import FIGURES, cluster_warnings
from raftlog.admin.values import SplitStatus
from raftlog.cli.commands.status import as_document
from raftlog.server.http.metrics import ServerMetrics, families
from raftlog.server.monitoring.status import status_reply
from tests.raftlog.server.sample_status import NODE

STATUS = replace(
    NODE,
    groups=(),
    machines=(),
    splits=(
        SplitStatus(name="counter", state="running", parents=4, done=1, problem="no space"),
        SplitStatus(name="counter", state="cancelled", problem="an earlier attempt"),
        SplitStatus(name="carts", state="finished", parents=1, done=1),
    ),
)


def test_rows_become_gauges():
    rows = {figures.key: getattr(STATUS, figures.key) for figures in FIGURES}
    samples = {
        (sample.name.removeprefix("raftlog_"), *sample.labels.items()): sample.value
        for family in families(ServerMetrics(labels={}, serving=True, node=None, figures=rows))
        for sample in family.samples
        if sample.labels
    }
    archive, group = (("archive", "0000000000000001"), ("place", "/a")), ("name", "topics.1")
    assert samples == {
        ("split_remaining_parents", ("name", "counter")): 3,
        ("split_stalled", ("name", "counter")): 1,
        ("table_rows", ("name", "shop.1"), ("table", "orders")): 6,
        ("table_bytes", ("name", "shop.1"), ("table", "orders")): 70,
        ("record_group_partitions", group): 1,
        ("record_group_bytes", group): 2,
        ("record_group_undelivered", group): 3,
        ("record_group_undelivered_seconds", group): 4,
        ("record_group_leaderless_seconds", group): 5,
        ("archive_lag_seconds", *archive): 1.5,
        ("archive_unconfirmed_seconds", *archive): 2,
        ("archive_gaps", *archive): 1,
        ("archive_trouble", *archive): 1,
    }


def test_rows_become_json_and_warnings():
    answers = {"a:2": status_reply(STATUS)}
    document = as_document(answers)
    assert [split["problem"] for split in document["splits"]] == ["no space"]
    assert [group["name"] for group in document["record_groups"]] == ["topics.1"]
    assert [archive["place"] for archive in document["archives"]] == ["/a"]
    assert "the split of counter waits: no space (`raftlog docs splitting`)" in cluster_warnings(answers)
