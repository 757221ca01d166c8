"""`raftlog status`: the table, the problems of single nodes, and the verdict on the cluster."""

import platform
from io import StringIO
from pathlib import Path

import pytest
from rich.console import Console

from raftlog.admin import Forbidden, GroupStatus, StatusReply, Unreachable
from raftlog.admin.reports.status import (
    NodeStatuses,
    cluster_problem,
    cluster_warnings,
    node_values,
    settled_status,
)
from raftlog.cli.commands.status import _problems, as_table
from raftlog.client.cluster_file import FORMAT, ClusterFile, NodeEntry, reserve_ports
from raftlog.pb.admin_pb2 import Can, ClockOffset, Member, PeerProgress
from raftlog.server.runtime.build_info import runtime_versions
from tests.support.processes import raftlog


def render_table(answers: NodeStatuses) -> list[str]:
    console = Console(file=StringIO(), width=200)
    with console.capture() as capture:
        console.print(as_table(answers))
    return [line.rstrip() for line in capture.get().splitlines()]


def test_problems_of_nodes_stand_below_the_table() -> None:
    lines = render_table(
        {
            "a:1": StatusReply(node_id=1, name="n1", client_address="a:1", impairments=["its disk is full"]),
            "b:1": StatusReply(node_id=2, name="n2", client_address="b:1"),
            "c:1": Unreachable("c:1", "Connection refused"),
        }
    )
    assert len(lines) == 1 + 3 + 2
    assert lines[-2] == "n1: its disk is full"
    assert lines[-1].startswith(
        "no node responds at c:1: Connection refused. Start it again. If it has ended by itself, its log says why"
    )


@pytest.mark.parametrize(
    "size, down, reason, shown, last",
    [
        (3, [3], "Connection refused", "Connection refused. Start it again", "No more nodes may fail"),
        (5, [5], "connection attempt timed out before receiving SETTINGS frame", "timed out.", "1 more node"),
        (3, [3], "tcp handshaker shutdown", "timed out.", "No more nodes may fail"),
        (3, [2, 3], "Deadline Exceeded", "timed out.", "Start those nodes again"),
    ],
)
def test_dead_members_are_named_with_how_many_more_may_fail(
    size: int, down: list[int], reason: str, shown: str, last: str
) -> None:
    ids = range(1, size + 1)
    members = [Member(id=id, name=f"n{id}", client_address=f"host:{id}") for id in ids]
    answers: dict[str, StatusReply | Unreachable] = {"typo:1": Unreachable("typo:1", "Connection refused")}
    for id in ids:
        role = "leader" if id == 1 else "follower"
        group = GroupStatus(role=role, leader=1, term=1, voters=ids, members=members, machine="KeyValue")
        group.why_not_counted = ""
        group.peers.extend(PeerProgress(id=peer) for peer in ids[1:] if id == 1)
        reply = StatusReply(node_id=id, name=f"n{id}", groups=[group], serving=True, why_not_ready="")
        answers[f"host:{id}"] = Unreachable(f"host:{id}", reason) if id in down else reply
    stranger, *named, tolerance, may_stop = render_table(answers)[1 + len(answers) :]
    assert stranger.startswith("no node responds at typo:1")
    for id, line in zip(down, named, strict=True):
        assert line.startswith(f"n{id} does not respond at host:{id}: {shown}")
    assert tolerance.startswith(last)
    assert may_stop.startswith("any one node may be stopped" if size == 5 else "do not stop n1")


def test_a_node_of_a_directory_is_shown_with_the_error_that_ended_it(tmp_path: Path) -> None:
    ports = reserve_ports(2)
    entries = tuple(NodeEntry(f"n{n}", f"127.0.0.1:{port}") for n, port in enumerate(ports, 1))
    ClusterFile(FORMAT, entries).write(tmp_path)
    (tmp_path / "n1.log").write_text("event=started\nraftlog: Shop.sell(5) returned 5, and now returns 0\n")
    (tmp_path / "n2.log").write_text("raftlog: its disk was full\nevent=stopping\n")
    result = raftlog("status", "--dir", tmp_path)
    assert "n1 ended: Shop.sell(5) returned 5, and now returns 0" in result.out
    assert "n2 ended" not in result.out


def test_status_names_the_nodes_that_a_higher_feature_level_waits_for() -> None:
    def node(name: str, level: int, vocabulary: int = 1) -> StatusReply:
        group = GroupStatus(machine="KeyValue", does=Can(level=11, vocabulary=1))
        can = Can(level=level, vocabulary=vocabulary)
        return StatusReply(name=name, client_address=f"{name}:1", groups=[group], can=can)

    level = "feature level 11 is in force: it rises when "
    assert render_table({"a:1": node("n1", 12), "b:1": node("n2", 11), "c:1": node("n3", 11)})[-1] == (
        f"{level}n2, n3 can run a higher one (`raftlog docs upgrading`)"
    )
    assert render_table({"a:1": node("n1", 12), "b:1": node("n2", 12)})[-1].startswith(
        f"{level}every member has reported support"
    )
    assert render_table({"a:1": node("n1", 11, 2), "b:1": node("n2", 11)})[-1].startswith(
        "version of KeyValue 1 is in force"
    )
    assert len(render_table({"a:1": node("n1", 11), "b:1": node("n2", 11)})) == 3
    assert "n2 runs too old a release" in str(render_table({"a:1": node("n1", 12), "b:1": node("n2", 10)}))


def replica(node: int, machine: str = "KeyValue", *, applied: int = 9, digest: int = 5) -> StatusReply:
    group = GroupStatus(term=1, leader=1, voters=[1, 2], machine=machine, applied=applied, digest=digest)
    return StatusReply(node_id=node, cluster_id=7, groups=[group])


def test_different_machines_and_digests_are_unhealthy() -> None:
    assert cluster_problem({"a:1": replica(1), "b:1": replica(2)}) is None
    assert cluster_problem({"a:1": replica(1), "b:1": replica(2, applied=8, digest=4)}) is None
    machines = cluster_problem({"a:1": replica(1), "b:1": replica(2, "Counter")})
    assert "different state machines, Counter and KeyValue" in machines
    states = cluster_problem({"a:1": replica(1), "b:1": replica(2, digest=6)})
    assert "applied the log up to 9 differ" in states


def test_different_releases_of_python_are_a_warning() -> None:
    def node(name: str, **releases: str) -> StatusReply:
        return StatusReply(name=name, client_address=f"{name}:1", runtime=releases)

    same = {"a:1": node("n1", Python="3.11.7"), "b:1": node("n2", Python="3.11.7"), "c:1": node("n3")}
    assert len(render_table(same)) == 4, "a node of a release that does not say is not known to differ"
    (warning,) = render_table({**same, "b:1": node("n2", Python="3.12.1", SQLite="3.40.1")})[4:]
    assert "different releases of Python (n1 3.11.7, n2 3.12.1)" in warning


def test_the_runtime_names_python_and_sqlite() -> None:
    assert runtime_versions()["Python"] == platform.python_version()
    assert set(runtime_versions()) == {"Python", "SQLite", "SQLite options", "time-zone data"}
    assert all(runtime_versions().values())


def test_a_node_that_runs_twice_is_named_with_its_copy() -> None:
    def process(address: str, boot: int) -> StatusReply:
        group = GroupStatus(term=1, leader=3, voters=[1, 2, 3], machine="KeyValue")
        group.members.add(id=3, name="n3", client_address="c:1")
        return StatusReply(
            node_id=3, name="n3", cluster_id=7, boot=boot, client_address=address, groups=[group]
        )

    for answers in (
        {"c:1": process("c:1", 5), "d:1": process("d:1", 6)},
        {"d:1": process("d:1", 6), "c:1": process("c:1", 5)},
    ):
        sentence = cluster_problem(answers)
        assert "n3 runs twice" in sentence
        assert "stop the one at d:1 and delete its directory" in sentence


def test_during_an_upgrade_the_release_of_each_node_is_named() -> None:
    def node(name: str, build: str) -> StatusReply:
        return StatusReply(name=name, client_address=f"{name}:1", version="0.2.0", build=build)

    mixed = render_table({"a:1": node("n1", "aa"), "b:1": node("n2", "bb"), "c:1": node("n3", "aa")})
    assert "n1, n3: raftlog 0.2.0, build aa; n2: raftlog 0.2.0, build bb" in mixed[-1]
    assert len(render_table({"a:1": node("n1", "aa"), "b:1": node("n2", "aa")})) == 3


def test_a_missing_role_is_not_reported_as_unreachable() -> None:
    assert cluster_problem({"a:1": Forbidden("a:1 rejected the request: this needs the role read")}) == (
        "a:1 rejected the request: this needs the role read"
    )


def test_a_voter_out_of_contact_with_its_leader_is_named() -> None:
    leader, follower = replica(1), replica(2)
    leader.name, leader.groups[0].role, follower.name = "n1", "leader", "n2"
    leader.groups[0].peers.add(id=2)
    assert not any("gets no messages from" in line for line in render_table({"a:1": leader, "b:1": follower}))
    leader.groups[0].peers[0].silent = True
    assert any(
        "the leader n1 gets no messages from n2" in line
        for line in render_table({"a:1": leader, "b:1": follower})
    )


@pytest.mark.parametrize(
    "build, cause", [("", "different releases of raftlog"), ("ab", "different code of Sql")]
)
def test_status_says_whether_the_release_or_the_class_makes_code_differ(build: str, cause: str) -> None:
    leader, follower = replica(1, "Sql"), replica(2, "Sql")
    leader.name, leader.build, leader.groups[0].code, leader.groups[0].role = "n1", "ab", 1, "leader"
    follower.name, follower.build, follower.groups[0].code = "n2", build, 2
    [remark] = [each for each in cluster_warnings({"a:1": leader, "b:1": follower}) if "compared" in each]
    assert remark.startswith(f"n2 and the leader n1 run {cause}")


@pytest.mark.parametrize(
    "seconds, warning",
    [
        ((0, 1, -2), ""),
        ((0, -3600, 0), "behind the clock of n2 by 1:00:00: synchronize the clocks"),
        ((90, 0, 0), "ahead of the clock of n1 by 0:01:30: synchronize the clocks"),
        ((5, 6, 0), "ahead of the clock of n1 by 0:00:05, n2 by 0:00:06: dates and archived moments are off"),
    ],
)
def test_status_warns_when_log_time_differs_from_a_clock(seconds: tuple[int, ...], warning: str) -> None:
    nodes = 1, 2, 3
    offsets = [ClockOffset(node=node, log_ahead=seconds[node - 1] * 1_000_000) for node in nodes]
    answers = {
        f"n{node}:1": StatusReply(
            node_id=node,
            name=f"n{node}",
            groups=[
                GroupStatus(
                    role="leader" if node == 1 else "follower",
                    leader=1,
                    voters=nodes,
                    members=[Member(id=each, name=f"n{each}") for each in nodes],
                    clock_offsets=offsets if node == 1 else (),
                )
            ],
        )
        for node in nodes
    }
    found = list(cluster_warnings(answers))
    assert len(found) == bool(warning)
    assert all(each.startswith(f"warning: log time is {warning}") for each in found)
    assert tuple(row["log_time_offset_seconds"] for row in node_values(answers)) == seconds


@pytest.mark.virtual_time
@pytest.mark.parametrize("failures, is_settled", [(3, True), (1_000, False)])
async def test_a_new_cluster_is_shown_once_its_warnings_have_passed(failures, is_settled) -> None:
    class Nodes:
        asked = 0

        async def statuses(self, addresses):
            self.asked += 1
            return {each: Unreachable(each, "starting") for each in addresses if self.asked <= failures}

    assert (await settled_status(Nodes(), ["n1:1"]) == {}) == is_settled


def test_nodes_that_all_close_the_connection_are_not_said_to_be_down():
    [line] = _problems({"c:1": Unreachable("c:1", "it closed the connection (it may want TLS)")})
    assert line.endswith("check RAFTLOG_TLS_CA, RAFTLOG_TLS_CERT and RAFTLOG_TLS_KEY")
