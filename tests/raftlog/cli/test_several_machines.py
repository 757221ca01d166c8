"""The operators' commands on a cluster with several machines."""

import json
from pathlib import Path

import pytest

from raftlog.cli.exit_codes import Exit
from tests.support.processes import initialise_cluster, raftlog, running_node

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHOP = """
from raftlog import Machine, command

class Shop(Machine):
    @command
    def sell(self) -> int:
        return 1
"""


def document(*arguments: str) -> dict:
    done = raftlog(*arguments, "--json")
    assert done.code == Exit.OK, done
    return json.loads(done.out)


def test_node_joins_once_it_has_the_module_of_every_machine(tmp_path: Path) -> None:
    has, lacks = tmp_path / "has", tmp_path / "lacks"
    has.mkdir()
    lacks.mkdir()
    (has / "shop.py").write_text(SHOP)
    with (
        running_node(tmp_path / "n1", environ={"PYTHONPATH": str(has)}) as founder,
        running_node(tmp_path / "n2", environ={"PYTHONPATH": str(lacks)}) as second,
    ):
        initialise_cluster(founder)
        first, added = (str(each.event("listening")["address"]) for each in (founder, second))
        at = ("--node", first, "--timeout", "200")
        document("machine", "add", "shop:Shop", *at)
        refused = raftlog("member", "add", added, *at)
        assert "has the state machine shop (shop:Shop), which this node cannot run" in refused.error
        assert len(document("member", "list", *at)["members"]) == 1
        (lacks / "shop.py").write_text(SHOP)
        assert document("member", "add", added, *at)["lagging"] == {}


def test_commands_cover_all_machines_or_the_named_one(tmp_path: Path) -> None:
    with (
        running_node(tmp_path / "n1") as founder,
        running_node(tmp_path / "n2") as second,
    ):
        first = str(founder.event("listening")["address"])
        document("init", first)
        document("status", first, "--wait", "200")
        at = ("--node", first)
        document("machine", "add", "locks", *at, "--timeout", "200")
        added = str(second.event("listening")["address"])
        document("member", "add", added, *at, "--timeout", "200")
        status = document("status", first, "--wait", "200")
        assert [[group["voter"] for group in node["groups"]] for node in status["nodes"]] == [
            [True, True]
        ] * 2
        assert [each["preferred"] for each in status["machines"]] == ["n1", "n2"]
        assert "lag n2" in raftlog("status", first).out

        assert [each["machine"] for each in document("snapshot", added)["snapshots"]] == ["kv", "locks"]
        assert [each["group"] for each in document("snapshot", added, "--machine", "locks")["snapshots"]] == [
            1
        ]
        assert [len(each["same"]) for each in document("compare", *at)["machines"]] == [2, 2]
        for words in (("snapshot", first), ("compare", *at), ("transfer", *at)):
            assert (
                "no state machine 'lock'; it has: kv (KeyValue), locks"
                in raftlog(*words, "--machine", "lock").error
            )

        document("member", "remove", "n1", *at, "--timeout", "200")
        moved = document("transfer", "n2", "--node", added)["machines"]
        assert [(each["machine"], each["name"], each["returns_to"]) for each in moved] == [
            ("kv", "n2", None),
            ("locks", "n2", None),
        ]
