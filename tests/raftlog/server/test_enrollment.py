"""Nodes that form a new cluster by themselves, from a list of addresses or one DNS name."""

import asyncio
import shutil
import socket
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from raftlog.admin import Joining, Operator, Refused, StatusReply
from raftlog.admin.bootstrap import CannotInitialise, InitialCluster, NotReady, plan_initial_cluster
from raftlog.client.cluster_file import reserve_ports
from raftlog.core.membership import Member, Membership
from raftlog.core.versions import LEVEL, Versions
from raftlog.server import Address, ServeOptions, Server
from raftlog.server.runtime.internal_errors import STRICT_VARIABLE
from tests.raftlog.cli.commands.init_statuses import initialised, nodes, waiting
from tests.support.polling import until
from tests.support.servers import CLUSTER, serving
from tests.support.servers import options as node_options

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")


def options(root: Path, host: str, port: int, initial: InitialCluster) -> ServeOptions:
    return node_options(root / host, name=host, listen=Address(host, port), initial=initial)


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.parametrize("shared", [False, True], ids=["list", "one name"])
@pytest.mark.linux
async def test_three_nodes_discover_each_other_and_form_a_cluster(
    shared: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = reserve_ports(1)
    initial = InitialCluster(tuple(f"{host}:{port}" for host in HOSTS), 3)
    if shared:
        up: list[str] = []  # a name service lists pods as they come up

        async def look_up(host: str, port: int, **_: object) -> list[tuple[object, ...]]:
            assert host == "raftlog.test"
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (each, port)) for each in up]

        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
        initial = InitialCluster((f"raftlog.test:{port}",), 3)
    async with AsyncExitStack() as stack:
        servers = []
        for host in HOSTS:
            if shared:
                up.append(host)
            servers.append(await stack.enter_async_context(Server(options(tmp_path, host, port, initial))))
            await asyncio.sleep(0)
        replies = [await serving(f"{host}:{port}") for host in HOSTS]
        assert len({reply.cluster_id for reply in replies}) == 1
        assert len(replies[0].groups[0].voters) == 3


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.linux
async def test_a_wiped_node_waits_and_reports_the_reason(tmp_path: Path) -> None:
    (port,) = reserve_ports(1)
    initial = InitialCluster(tuple(f"{host}:{port}" for host in HOSTS[:2]), 2)
    async with Server(options(tmp_path, HOSTS[0], port, initial)):
        async with Server(options(tmp_path, HOSTS[1], port, initial)):
            before = await serving(f"{HOSTS[0]}:{port}")
        shutil.rmtree(tmp_path / HOSTS[1])
        async with Server(options(tmp_path, HOSTS[1], port, initial)) as wiped:

            async def refused() -> bool:
                return any("is not a member of that cluster" in each for each in wiped.status().impairments)

            await until(refused, timeout=60, what="its reason")
            assert wiped.waiting
    assert before.cluster_id


def test_every_node_makes_the_same_bootstrap_record() -> None:
    mine = plan_initial_cluster(nodes(waiting(1), waiting(2), waiting(3)), 3)
    theirs = plan_initial_cluster(nodes(waiting(3), waiting(2), waiting(1)), 3)
    assert (mine.cluster, mine.membership) == (theirs.cluster, theirs.membership)
    went_on = plan_initial_cluster(nodes(waiting(1), initialised(2), waiting(3)), 3)
    assert went_on.waiting == ("h1:1", "h3:1")


def test_no_cluster_is_formed_with_fewer_or_more_nodes_than_expected() -> None:
    two: dict[str, StatusReply] = nodes(waiting(1), waiting(2))
    with pytest.raises(NotReady, match="2 of 3 nodes are up"):
        plan_initial_cluster(
            two | {"[::1]:1": waiting(2)}, 3
        )  # the second address of one host is no third node
    with pytest.raises(CannotInitialise, match="must have 1"):
        plan_initial_cluster(two, 1)
    with pytest.raises(ValueError, match="2 addresses cannot be those of 3 nodes"):
        InitialCluster(("a:1", "b:1"), 3)


@pytest.mark.real
@pytest.mark.parametrize(
    "fields",
    [
        {"versions": Versions(LEVEL + 1, 1)},
        {"versions": Versions(LEVEL, 2)},
        {"calls": b"\x01"},
        {"calls": b"\x81\xa1a" + b"\x91" * 500 + b"\xc0"},
    ],
    ids=["level", "version", "no catalog", "deep catalog"],
)
async def test_a_record_that_the_node_could_not_start_with_is_rejected(tmp_path: Path, fields: dict) -> None:
    async with Server(node_options(tmp_path / "n1")) as server, Operator() as operator:
        me = Member(server.node_id, "n1", server.advertised, server.advertised)
        membership = Membership(voters=(me.id,), members=(me,), **fields)
        with pytest.raises(Refused):
            await operator.initialise(server.advertised, CLUSTER, membership)
        assert server.waiting


@pytest.mark.real
async def test_an_unexpected_error_ends_only_the_requested_attempt_to_join(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(STRICT_VARIABLE)
    monkeypatch.setattr("raftlog.server.enrollment.join", lambda *args, **kwargs: 1 / 0)
    async with Server(node_options(tmp_path / "n1")) as server:
        server.join(Joining(via=(server.advertised,)))
        await until(
            lambda: any("cannot join: internal error" in text for text in server.status().impairments)
        )
