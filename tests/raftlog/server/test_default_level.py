"""A query without a consistency level is linearizable, whatever the port."""

import asyncio

import aiohttp
import pytest

from raftlog import Client
from raftlog.machine.state_machine import GROUPS
from raftlog.node.client_requests import ClientRequests
from raftlog.transport.client.consistency import Level
from statemachines.kv import KeyValue
from tests.raftlog.server.unary_calls import call
from tests.support.processes import raftlog
from tests.support.servers import HERE, member


@pytest.mark.medium
@pytest.mark.real
async def test_queries_without_a_level_are_linearizable(tmp_path, monkeypatch):
    levels, read, query = [], ClientRequests.read, ClientRequests.query

    def without_lookups(node, group, machine, *arguments):
        if machine == GROUPS:  # which machines there are, any node may say
            levels.pop()
        return query(node, group, machine, *arguments)

    monkeypatch.setattr(ClientRequests, "query", without_lookups)
    monkeypatch.setattr(
        ClientRequests,
        "read",
        lambda node, group, level, done: (levels.append(level), read(node, group, level, done)),
    )
    async with member(tmp_path, KeyValue, http=HERE) as server:
        address = server.advertised
        async with Client([address], deadline=30) as client:
            await client.call(KeyValue.put, "k", b"v")
            await client.call(KeyValue.get, "k")
        await call(address, "get", "k")
        url = f"http://{server.http_address}/v1/get"
        async with aiohttp.ClientSession() as session, session.post(url, json={"key": "k"}) as answer:
            assert answer.status == 200
        assert (await asyncio.to_thread(raftlog, "kv", "get", "k", "--node", address)).out == "v"
    assert levels == [Level.LINEARIZABLE] * 4
