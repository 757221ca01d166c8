"""What each kind of subscriber, and the operator, sees of a node at its limit."""

import asyncio
from pathlib import Path

import aiohttp
import pytest

from raftlog import BlockingClient, TooManySubscribers
from raftlog.client import subscription_errors
from raftlog.server import Address, Server
from statemachines.kv import Changed, KeyValue
from statemachines.kv.live_copy import LiveCopy
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.servers import options

pytestmark = [pytest.mark.real, pytest.mark.medium]


@pytest.fixture(autouse=True)
def fail_at_once(monkeypatch) -> None:
    monkeypatch.setattr(subscription_errors, "LIMIT_SECONDS", 0.0)


def subscribe_blocking(address: str) -> None:
    with BlockingClient([address]) as client:
        next(iter(client.subscribe(Changed)))


async def test_every_entrance_reports_the_limit_of_subscribers(tmp_path: Path) -> None:
    settings = options(tmp_path, KeyValue, single_node=True, http=Address("127.0.0.1", 0))
    async with Server(settings) as server, server.client() as client, aiohttp.ClientSession() as session:
        await client.call(KeyValue.put, "k", b"v")
        server._context.events.max_subscribers = 0
        address, url = server.advertised, server.status().http_url.rstrip("/")

        with pytest.raises(TooManySubscribers, match="already has 0 subscribers"):
            await asyncio.to_thread(subscribe_blocking, address)
        watched = await asyncio.to_thread(raftlog, "kv", "watch", "--node", address)
        assert (watched.code, "no node has room" in watched.error) == (1, True)
        async with LiveCopy(client) as copy:
            await until(lambda: isinstance(copy.error, TooManySubscribers))
        for path in ("/v1/events", "/kv-watch?from=1"):
            async with session.get(url + path) as response:
                assert (response.status, (await response.json())["type"]) == (503, "too_many_subscribers"), (
                    path
                )
        async with session.get(f"{url}/kv-watch") as response:
            assert 'event: rejected\ndata: {"type":"too_many_subscribers"' in await response.text()
        async with session.get(f"{url}/v1/events") as response:
            assert (response.status, "no node has room" in await response.text()) == (503, True)

        assert "at most 0 subscribers" in (await asyncio.to_thread(raftlog, "status", address)).out
        async with session.get(f"{url}/metrics") as response:
            metrics = await response.text()
        assert "raftlog_subscribers_limit 0.0" in metrics
        assert f"raftlog_rejected_subscribers_total {server._context.events.rejections}.0" in metrics


async def test_the_connection_limit_is_an_error_too(tmp_path: Path) -> None:
    async with Server(options(tmp_path, KeyValue, single_node=True)) as server, server.client() as client:
        await client.call(KeyValue.put, "k", b"v")
        server._context.connections.max_served = 0
        with pytest.raises(TooManySubscribers, match="serves 0 connections"):
            await asyncio.to_thread(subscribe_blocking, server.advertised)
