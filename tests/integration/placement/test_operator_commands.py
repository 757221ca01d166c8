"""The operators' commands on real servers, of which each has two of three shards."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from raftlog import shard_of_key
from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.client.cluster_file import reserve_addresses
from raftlog.server import Address, Server
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.servers import options

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHARDS = ["carts.0", "carts.1", "carts.2"]


@asynccontextmanager
async def running(folder, addresses):
    async with AsyncExitStack() as stack, Operator() as operator:
        servers = [
            await stack.enter_async_context(
                Server(options(folder / f"n{number}", listen=Address.parse(address)))
            )
            for number, address in enumerate(addresses, start=1)
        ]
        if servers[0].waiting:
            await initialise(operator, addresses)
        await until(lambda: all(server.node.serving for server in servers), 60)
        yield [server.node for server in servers]


async def output_of(*words):
    result = await asyncio.to_thread(raftlog, *words, "--json")
    assert result.code == 0, result
    return json.loads(result.out)


async def error_of(*words):
    return (await asyncio.to_thread(raftlog, *words)).error


async def test_commands_select_shards_and_shards_follow_new_addresses(tmp_path, monkeypatch):
    old = reserve_addresses(3)
    monkeypatch.setenv("RAFTLOG_NODES", old[0])
    async with running(tmp_path, old) as nodes:
        await output_of("machine", "add", "carts=kv", "--shards", 3, "--replicas", 2)
        await until(lambda: all(len(node.groups()) == 3 for node in nodes), 60)
        own = [group.name for group in nodes[0].machines.own_groups]
        [other] = set(SHARDS) - set(own)

        compared = (await output_of("compare", "--machine", "carts"))["machines"]
        assert [(row["machine"], len(row["same"])) for row in compared] == [(shard, 2) for shard in SHARDS]
        snapshots = (await output_of("snapshot", "--machine", "carts"))["snapshots"]
        assert [row["machine"] for row in snapshots] == own
        assert f"none of these nodes stores {other}" in await error_of("snapshot", "--machine", other)
        transferred = await output_of("transfer", "n1", "--machine", "carts")
        assert ([row["machine"] for row in transferred["machines"]], transferred["left_out"]) == (
            own,
            [other],
        )
        assert f"n1 has no voting replica of {other}" in await error_of("transfer", "n1", "--machine", other)
        for key in "abcd":
            await output_of("kv", "put", key, "", "--ttl", "1d", "--machine", "carts")
        timers = [
            row["machine"] for row in (await output_of("timers", "list", "--machine", "carts"))["first"]
        ]
        assert len(timers) == 4
        assert (
            (await output_of("timers", "resume", "--machine", timers[0]))["pending"]
            == timers.count(timers[0])
            < 4
        )
        await output_of("backup", "--to", tmp_path / "backup")

    assert "name one, as in --machine carts.0" in await error_of(
        "skip", tmp_path / "n1", "3.0", "--machine", "carts"
    )
    restore = "restore", tmp_path / "backup", "--data-dir", tmp_path / "new", "--share"
    assert "'4/3' is not a share" in await error_of(*restore, "4/3")
    assert [row["name"] for row in (await output_of(*restore, "2/3"))["groups"]] == [
        "counter",
        "carts.0",
        "carts.2",
    ]

    new = {"n1": old[1], "n2": old[2], "n3": old[0]}
    for name in new:
        await output_of("readdress", tmp_path / name, *map("=".join, new.items()))
    async with running(tmp_path, list(new.values())) as nodes:

        def addresses():
            statuses = (node.status(group) for node in nodes for group in node.groups())
            return {
                (member.name, member.client_address)
                for status in statuses
                for member in status.membership.members
            }

        await until(lambda: addresses() == set(new.items()), 60)


async def test_timers_cover_the_other_shards_while_one_is_down(tmp_path, monkeypatch):
    addresses = reserve_addresses(3)
    monkeypatch.setenv("RAFTLOG_NODES", addresses[0])
    async with running(tmp_path, addresses) as nodes:
        await output_of("machine", "add", "carts=kv", "--shards", 3, "--replicas", 1)
        for key in "abcdefgh":
            await output_of("kv", "put", key, "", "--ttl", "1d", "--machine", "carts")
        [down] = [group.name for group in nodes[2].machines.own_groups]
        others = [row for row in (await output_of("timers", "list"))["first"] if row["machine"] != down]
        assert 0 < len(others) < 8

    async with running(tmp_path, addresses[:2]):
        for action in ("list", "resume"):
            result = await asyncio.to_thread(raftlog, "timers", action, "--timeout", 5, "--json")
            assert result.code != 0
            assert json.loads(result.out)["pending"] == len(others)
            assert f"no response from {down}:" in result.out


async def test_a_key_is_located_and_its_shard_is_moved_by_hand(tmp_path, monkeypatch):
    addresses = reserve_addresses(3)
    monkeypatch.setenv("RAFTLOG_NODES", addresses[0])
    async with running(tmp_path, addresses):
        await output_of("machine", "add", "carts=kv", "--shards", 3, "--replicas", 2)
        await output_of("placement", "--wait", 30)
        found = await output_of("placement", "locate", "cart/{ada}")
        shard, nodes = f"carts.{shard_of_key('ada', 3)}", {replica["node"] for replica in found["replicas"]}
        assert (found["name"], len(nodes), found["leader"] in nodes) == (shard, 2, True)
        source, [target] = min(nodes), {"n1", "n2", "n3"} - nodes
        assert (await output_of("placement", "move", shard, source, target))["pinned"] == [shard]
        await output_of("placement", "--wait", 30)
        moved = await output_of("placement", "explain", shard)
        assert ({replica["node"] for replica in moved["replicas"]}, moved["pinned"]) == (
            {max(nodes), target},
            True,
        )
        assert (await output_of("placement", "limit", "--bytes", "1MiB"))["bytes_per_second"] == 1 << 20
        explained = (await output_of("placement", "explain", "carts"))["groups"]
        assert [each["name"] for each in explained] == ["carts.0", "carts.1", "carts.2"]
