"""`raftlog member` and `raftlog serve --join` on real processes: a cluster of one grows, replaces and shrinks."""

import json
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from raftlog.cli.exit_codes import Exit
from raftlog.client.cluster_file import reserve_ports
from tests.support.processes import raftlog, running_node, serving_node

pytestmark = pytest.mark.real


def member(*arguments: str, node: str) -> dict[str, dict[str, Any]]:
    """Run `raftlog member`, and the members it shows, by name."""
    done = raftlog("member", *arguments, "--node", node, "--json")
    assert done.code == Exit.OK, done.err
    return {each["node"]: each for each in json.loads(done.out)["members"]}


@pytest.fixture
def founder(tmp_path: Path) -> Iterator[str]:
    """A cluster of one."""
    with serving_node(tmp_path / "n1") as address:
        assert raftlog("init", address).code == Exit.OK
        yield address


@pytest.mark.slow
def test_the_command_that_joins_a_node_also_restarts_it(founder: str, tmp_path: Path) -> None:
    (port,) = reserve_ports(1)
    flags = ("--join", founder, "--listen", f"127.0.0.1:{port}")
    with running_node(tmp_path / "n2", *flags) as node:
        node.event("is a member now")
        assert set(member("list", node=founder)) == {"n1", "n2"}
    unknown = raftlog("member", "promote", "n9", "--node", founder)
    assert (unknown.code, "no member is called 'n9'; name one of n1" in unknown.error) == (Exit.FAILED, True)
    with running_node(tmp_path / "n2", *flags) as node:
        node.event("belongs to a cluster already")
        node.event("serving")


@pytest.mark.slow
def test_nodes_are_added_promoted_made_leader_demoted_replaced_and_removed(
    founder: str, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        second = stack.enter_context(running_node(tmp_path / "n2"))
        third = stack.enter_context(running_node(tmp_path / "n3"))
        addresses = [str(node.event("listening")["address"]) for node in (second, third)]
        assert member("add", addresses[0], node=founder)["n2"]["part"] == "voter"
        assert member("add", addresses[1], "--learner", node=founder)["n3"]["part"] == "learner"
        for _ in range(2):  # each command may be repeated
            assert "n3" in member("add", addresses[1], "--learner", node=founder)
            assert member("promote", "n3", node=founder)["n3"]["part"] == "voter"
        for name in ("n2", "n3", "n1", "n1"):  # twice is no mistake
            for _ in range(20):  # a busy machine may refuse: n3 has only just become a voter
                if (done := raftlog("transfer", name, "--node", addresses[0])).code == 0:
                    break
                time.sleep(0.5)
            assert (done.code, done.out.split(", ")[0]) == (0, f"{name} leads"), done
        chosen = json.loads(raftlog("transfer", "--node", addresses[0], "--json").out)
        assert chosen["name"] in ("n2", "n3")
        for _ in range(2):
            assert member("demote", "n2", node=addresses[1])["n2"]["part"] == "learner"
            assert member("update", "n2", "--priority", "3", node=founder)["n2"]["priority"] == 3
        with running_node(tmp_path / "n4") as fourth:
            address = str(fourth.event("listening")["address"])
            for _ in range(2):
                members = member("replace", "n3", address, node=founder)
                assert set(members) == {"n1", "n2", "n4"}
                assert members["n4"]["part"] == "voter"
            for slip, expected in (
                (("replace", "n1", address), "n4 is a voter already and cannot take the place of n1"),
                (("update", "n1", "--address", address), "responds at"),
            ):
                refused = raftlog("member", *slip, "--node", founder)
                assert (refused.code, expected in refused.error) == (Exit.FAILED, True), refused
            assert third.end() == Exit.REMOVED
            assert any("was removed from cluster" in line for line in third.lines), third.lines
            for _ in range(2):
                assert set(member("remove", "n4", "n2", node=founder)) == {"n1"}
        alone = raftlog("transfer", "--node", founder)
        assert (alone.code, "knows of no vote of any other node" in alone.error) == (Exit.FAILED, True), alone
        refused = raftlog("member", "remove", "n1", "--node", founder)
        assert refused.code == Exit.FAILED
        assert "no voter would be left" in refused.error


@pytest.mark.slow
def test_a_wiped_node_rejoins_with_replace_only(founder: str, tmp_path: Path) -> None:
    flags = ("--join", founder)
    with running_node(tmp_path / "n2", "--learner", *flags) as node:
        node.event("is a member now")
    shutil.rmtree(tmp_path / "n2")
    with running_node(tmp_path / "n2", *flags) as node:
        assert node.end() == Exit.FAILED
        assert any("--replace" in line for line in node.lines), node.lines
    with running_node(tmp_path / "n2", *flags, "--replace", "n2") as node:
        node.event("is a member now")
        assert set(member("list", node=founder)) == {"n1", "n2"}
