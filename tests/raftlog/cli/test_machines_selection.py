"""Commands that call a machine find it among several, by its class or by `--machine`."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftlog.cli.commands.develop import cluster
from statemachines.topics.settings import PARTITIONS_VARIABLE
from tests.support.processes import raftlog, serving_node

pytestmark = pytest.mark.real


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    machines = ("statemachines.counter:Counter", "kv", "spare=kv", "old=sql", "new=sql")
    flags = [f"--machine={each}" for each in machines]
    with serving_node(tmp_path_factory.mktemp("several") / "n1", *flags) as address:
        assert raftlog("init", address).code == 0
        yield f"--node={address}"


@pytest.mark.medium
def test_the_machine_is_found_by_its_class_or_its_name(node: str) -> None:
    assert raftlog("kv", "put", "k", "usual", node).code == 0
    assert raftlog("kv", "put", "k", "other", "--machine", "Spare", node).code == 0
    assert raftlog("kv", "get", "k", "--machine", "kv", node).out == "usual"
    assert raftlog("kv", "get", "k", "--machine", "spare", node).out == "other"
    assert raftlog("sql", "create table t(a)", "--machine", "new", node).code == 0
    assert "no such table" in raftlog("sql", "select * from t", "--machine", "old", node).error


def test_timers_are_listed_and_resumed_of_one_machine_or_of_all(node: str) -> None:
    assert raftlog("kv", "put", "brief", "v", "--ttl", "6h", "--machine", "spare", node).code == 0
    commands = ("list --machine spare", "list --machine kv", "list", "resume", "resume --machine kv")
    shown = [json.loads(raftlog("timers", *each.split(), node, "--json").out) for each in commands]
    assert [each["pending"] for each in shown] == [1, 0, 1, 1, 0]


@pytest.mark.parametrize(
    "command, error",
    [
        ("sql .tables", "it is unclear which state machine of the class Sql is meant: name one of old, new"),
        ("kv count --machine old", "the state machine old runs Sql, not KeyValue; nothing was done"),
        ("kv count --machine nope", "the cluster has no state machine 'nope'; it has: counter (Counter), kv"),
    ],
)
def test_a_command_for_no_machine_or_for_several_is_refused(node: str, command: str, error: str) -> None:
    done = raftlog(*command.split(), node)
    assert (done.code, error in done.error) == (1, True), done.error


@pytest.mark.parametrize("flags, prefix", [((), ""), (("--machine", "events"), "events=")])
def test_raftlog_topics_starts_a_cluster_of_its_machine(
    flags: tuple[str, ...], prefix: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = []
    monkeypatch.setenv(PARTITIONS_VARIABLE, "1")  # the command sets it
    monkeypatch.setattr(cluster.command, "callback", lambda machine, **_: started.extend(machine))
    assert raftlog("topics", "--dir", tmp_path, *flags).code == 0
    assert started == [f"{prefix}statemachines.topics:Topics"]
