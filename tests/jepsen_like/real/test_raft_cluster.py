"""The pytest fixture `raft_cluster`: its options, and faults that last until `heal`."""

import asyncio
import re
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

import pytest

from jepsen_like import FaultMissedWarning
from jepsen_like.real import raft_cluster as real
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.raft_cluster import NotEqual, RaftCluster
from jepsen_like.real.runs.log_check import read_logs
from raftlog import CallError
from raftlog.core.entry import Entry
from raftlog.core.ids import Index
from raftlog.server import BadMachine
from statemachines.kv import KeyValue
from tests.docs.pages import BLOCK
from tests.jepsen_like.user.pytest_subprocess import run_pytest
from tests.raftlog.checks.careless import Unannotated

EXAMPLES = Path(__file__).with_name("more_examples.md").read_text(encoding="utf-8")

FAILS = """
import pytest


@pytest.mark.raft_cluster(nodes=1)
def test_that_fails(raft_cluster):
    assert raft_cluster.names == ("n1",)
    raft_cluster.partition("n9")


@pytest.mark.raft_cluster("statemachines.kv:KeyValue")
def test_that_is_marked_wrongly(raft_cluster):
    pass
"""

HAS_A_CAUSE = """
import signal

import pytest


@pytest.mark.raft_cluster(nodes=1)
def test_that_fails(raft_cluster):
    raft_cluster.disk_slow(latency="1ms")
    cluster = raft_cluster._cluster
    cluster.hosts["n1"].send_signal(signal.SIGKILL)

    async def has_exited():
        return cluster.hosts["n1"].exit_code is not None

    raft_cluster._wait(cluster.until("n1 has exited", has_exited))
    raft_cluster._wait(cluster.until("a leader is known", cluster.has_leader, 0.01))
"""

SHARES = """
import pytest
from statemachines.kv import KeyValue


def count(cluster):
    assert not cluster.has_faults
    with cluster.client(deadline=60) as client:
        client.call(KeyValue.put, str(client.call(KeyValue.count)), b"")
        return client.call(KeyValue.count)


@pytest.mark.raft_cluster(nodes=1, scope="module")
@pytest.mark.parametrize("uses, leave", [(1, "pause"), (2, "check"), (3, "kill")])
def test_of_the_module(raft_cluster, uses, leave):
    assert count(raft_cluster) == uses
    getattr(raft_cluster, leave)()


@pytest.fixture(scope="module")
def wide(shared_raft_cluster):
    return shared_raft_cluster(nodes=1, disk="local")


def test_by_a_fixture(wide):
    assert count(wide) == (1 if __name__ == "test_a" else 3)
    wide.kill()


@pytest.mark.raft_cluster(nodes=1, scope="session")
def test_of_the_run(raft_cluster):
    assert count(raft_cluster) == (2 if __name__ == "test_a" else 4)
    raft_cluster.pause()


@pytest.mark.raft_cluster(scope="galaxy")
def test_of_no_scope(raft_cluster):
    pass
"""


@pytest.mark.real
@pytest.mark.slow
def test_the_examples_of_further_options_pass(tmp_path: Path) -> None:
    for name, text in BLOCK.findall(EXAMPLES):
        (tmp_path / name).write_text(text, encoding="utf-8")
    output = run_pytest(tmp_path, "-q", "--strict-markers", "--simulate-seeds=1")
    assert "7 passed" in output, output


@pytest.mark.real
@pytest.mark.slow
def test_tests_share_a_cluster_within_their_scope_and_find_it_healed(tmp_path: Path) -> None:
    for name in ("test_a.py", "test_b.py"):
        (tmp_path / name).write_text(SHARES, encoding="utf-8")
    output = run_pytest(tmp_path, "--tb=short", "-q")
    assert "10 passed, 2 errors" in output, output
    assert "no scope 'galaxy': take 'function', 'module' or 'session'" in output


def test_a_machine_that_cannot_be_served_is_refused_before_anything_starts(tmp_path: Path) -> None:
    with (
        pytest.raises(BadMachine, match=r"Unannotated\.total is set but not annotated"),
        real.raft_cluster(tmp_path / "cluster", machine=Unannotated),
    ):
        pass
    assert not (tmp_path / "cluster").exists()


@pytest.mark.real
@pytest.mark.slow
def test_a_failure_shows_what_the_nodes_wrote(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(FAILS, encoding="utf-8")
    output = run_pytest(tmp_path, "--tb=short", "-q")
    assert "1 failed, 1 error" in output, output
    assert "there is no node 'n9', only n1 and 'leader'" in output
    assert re.search(r"-+ what the nodes wrote -+\n--- n1 \(.*n1\.log\)\n(.*\n)*?.*serving node=", output), (
        output
    )
    assert "takes its options by name" in output


@pytest.mark.real
@pytest.mark.slow
def test_a_failure_begins_with_its_cause_and_ends_with_the_logs(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(HAS_A_CAUSE, encoding="utf-8")
    output = run_pytest(tmp_path, "-q")
    parts = ("HostFailed: timed out", "n1 has exited by itself with code -9", "disk of n1: 1ms", "--- n1")
    assert sorted(parts, key=output.index) == list(parts), output
    assert "concurrent/futures" not in output


@pytest.mark.real
@pytest.mark.slow
def test_faults_that_touch_no_call_of_this_test_are_reported_on_a_shared_cluster(tmp_path: Path) -> None:
    with closing(real.SharedClusters(lambda: tmp_path)) as clusters:
        cluster = clusters(nodes=1)
        with cluster.application().client(deadline=60) as client, cluster.chaos("delay"):
            client.call(KeyValue.put, "key", b"")
        # The closed client's last bytes must not count for the next test.
        cluster.application().reset_connections()
        clusters.report()
        clusters.heal()
        # The first fault hits the application of the earlier test.
        with (
            pytest.warns(FaultMissedWarning, match='touched a call: .* "cut off app"'),
            cluster.chaos("cut_off"),
        ):
            pass
        app = cluster.application()
        with (
            pytest.warns(FaultMissedWarning, match="touched a call"),
            cluster.client(deadline=60) as client,
            cluster.chaos("disk_slow"),
        ):
            client.call(KeyValue.get, "key")
        with app.cut_off():
            pass
        with pytest.warns(FaultMissedWarning, match='"cut off app" never fired'):
            clusters.report()
        with (
            pytest.warns(FaultMissedWarning, match="next write"),
            app.client(deadline=60) as client,
            cluster.chaos("lose_response"),
        ):
            client.call(KeyValue.get, "key")


@pytest.mark.real
@pytest.mark.slow
def test_a_seed_repeats_the_lost_calls(tmp_path: Path) -> None:
    with closing(real.SharedClusters(lambda: tmp_path)) as clusters:
        cluster, lost = clusters(nodes=1, seed=7), []
        for _ in range(2):
            clusters.heal()
            with (app := cluster.application()).client(deadline=60) as client:
                client.call(KeyValue.put, "key", b"")
                with app.lose_request(KeyValue.get, share=0.5):
                    outcomes = client.options(deadline=2).outcomes(KeyValue.get, [("key",)] * 30)
            lost.append([isinstance(outcome, CallError) for outcome in outcomes])
            assert "(seed 7)" in str(cluster.timeline)
        assert lost[0] == lost[1]
        assert 0 < sum(lost[0]) < 30


@pytest.mark.real
@pytest.mark.slow
def test_every_fault_lasts_until_heal(raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    first = raft_cluster.leader()
    (others, (alone,)) = ([name for name in raft_cluster.names if name != first], [first])
    with raft_cluster.client() as client:
        client.call(KeyValue.put, "key", b"1")
        assert raft_cluster.partition("leader") == ((alone,), tuple(others))
        assert raft_cluster.has_faults
        client.call(KeyValue.put, "key", b"2")
        assert raft_cluster.leader() in others
        raft_cluster.heal()
        assert raft_cluster.pause(others[0]) == (others[0],)
        assert raft_cluster.stop(others[1]) == (others[1],)
        with raft_cluster.client(deadline=1.0) as hasty:
            assert isinstance(hasty.outcome(KeyValue.put, "key", b"3"), CallError)
        assert raft_cluster.resume(others[0]) == (others[0],)
        assert raft_cluster.start(others[1]) == (others[1],)
        client.call(KeyValue.put, "key", b"4")
        assert raft_cluster.kill() == raft_cluster.names
        raft_cluster.heal()
        found = client.call(KeyValue.get, "key")
        assert found.value == b"4"
    with pytest.raises(ValueError, match="on two of them"):
        raft_cluster.partition(["n1", "n2"], ["n2", "n3"])
    monkeypatch.setattr(real, "read_logs", _as_if_n2_had_forgotten)
    with pytest.raises(NotEqual, match=r"n2 holds 2@\d at 3, and n1 holds 3@\d"):
        raft_cluster.check()


async def _as_if_n2_had_forgotten(directory: Path) -> Mapping[int, Mapping[Index, Entry]]:
    """The logs of a node, those of n2 with their second entry where the third should be."""
    logs = await read_logs(directory)
    return {group: {**log, 3: log[2]} for group, log in logs.items()} if directory.name == "n2" else logs


@pytest.mark.parametrize(
    "options, error, message",
    [
        ({"machine": "statemachines.counter:Counter", "shards": 2}, BadMachine, "no method names its key"),
        ({"replicas": 4}, ValueError, "1 to 3 replicas"),
        ({"shards": -1}, ValueError, "1 to 1,024 shards"),
        ({"shards": {"sql": 2}}, ValueError, "no state machine 'sql', only kv"),
    ],
)
def test_an_impossible_placement_is_rejected_before_anything_starts(
    tmp_path, options, error, message
) -> None:
    with pytest.raises(error, match=message), real.raft_cluster(tmp_path / "cluster", **options):
        pass
    assert not (tmp_path / "cluster").exists()


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.raft_cluster(nodes=2, shards=2, replicas=1)
def test_a_shard_leaves_a_node_and_returns(raft_cluster: RaftCluster) -> None:
    with pytest.raises(ValueError, match="kv has 2 shards"):
        raft_cluster.kill("leader")
    with raft_cluster.client(deadline=60) as client:
        for key in "abcdef":
            client.call(KeyValue.put, key, b"kept")
        removed = raft_cluster.remove_node("leader:kv.1")
        raft_cluster.heal()
        assert raft_cluster.nodes_of("kv.0") == raft_cluster.nodes_of("kv.1") != (removed,)
        with pytest.raises(ValueError, match="was removed"):
            raft_cluster.start(removed)
        raft_cluster.add_node(removed)
        assert {raft_cluster.leader(key=key) for key in "abcdef"} == {"n1", "n2"}
        assert client.call(KeyValue.count) == 6
    raft_cluster.check()
    # The log of the other node still has records of the replica that it gave away.
    stored = [sorted(asyncio.run(read_logs(raft_cluster.directory / name))) for name in raft_cluster.names]
    assert sorted(stored) == [[0, 1], [0, 2]]


@pytest.mark.real
@pytest.mark.slow
def test_every_node_knows_the_leader_when_the_test_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A majority elects a leader before the last node is connected, and `raftlog compare` would leave that node out."""
    start = ProcessCluster.__aenter__

    async def start_with_a_late_node(cluster: ProcessCluster) -> ProcessCluster:
        await start(cluster)
        await cluster.hosts["n3"].kill()
        await cluster.hosts["n3"].start()
        return cluster

    monkeypatch.setattr(ProcessCluster, "__aenter__", start_with_a_late_node)
    with real.raft_cluster(tmp_path) as cluster:
        status = cluster._wait(cluster._cluster.statuses())["n3"]
        assert status.groups[0].leader
