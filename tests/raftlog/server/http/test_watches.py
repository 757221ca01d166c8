"""`GET /v1/watch/QUERY`."""

import asyncio
import json
from contextlib import ExitStack, suppress

import aiohttp
import pytest

from raftlog import Client
from raftlog.core.ids import META_GROUP
from raftlog.node.applying import watch_memory
from raftlog.server.http import watches
from statemachines.kv import HistoryLimits, KeyValue
from tests.raftlog.server.http.support import served, stalled_reader
from tests.support.polling import until
from tests.support.servers import HERE, member
from tests.support.stock import Stock

pytestmark = [pytest.mark.real, pytest.mark.medium]


async def next_event(response):
    while (text := (await response.content.readuntil(b"\n\n")).decode()).startswith(":"):
        pass
    fields = dict(line.split(": ", 1) for line in text.strip().split("\n"))
    return fields.get("event"), json.loads(fields["data"])


async def test_a_stream_has_results_and_declared_errors_and_ends_with_a_fault(tmp_path):
    async with served(tmp_path, Stock) as http:
        item = "tea &\n\ndata: 7"
        count, share, total = [
            await http.get(f"/v1/watch/{name}", params=params)
            for name, params in [("count", {"item": item}), ("share", {"item": item}), ("total", {})]
        ]
        assert count.content_type == "text/event-stream"
        missing = await (await http.post("/v1/count", json={"item": item})).json()
        assert await next_event(count) == (None, missing)
        assert [await next_event(each) for each in (share, total)] == [(None, {"result": n}) for n in (1, 0)]
        for number in (2, 0):
            await http.post("/v1/put", json={"item": item, "count": number})
            assert await next_event(count) == await next_event(total) == (None, {"result": number})
        while (event := await next_event(share))[0] is None:
            pass
        assert (event[0], await share.content.read()) == ("failed", b"")
        count.close(), total.close()


async def test_a_bad_request_has_its_status(tmp_path):
    async with served(tmp_path, Stock) as http:
        for path, status, text in [
            ("put?item=tea&count=1", 400, "only a query"),
            ("count", 400, "item"),
            ("count?thing=tea", 400, "thing"),
            ("total?seconds=many", 400, "seconds"),
            ("nothing", 404, "nothing"),
        ]:
            async with http.get(f"/v1/watch/{path}") as response:
                assert (response.status, text in await response.text()) == (status, True), path
        paths = (await (await http.get("/v1/openapi.json")).json())["paths"]
        assert paths["/v1/watch/count"]["get"]["parameters"][0]["name"] == "item"
        assert "/v1/watch/put" not in paths


async def test_a_stream_does_not_delay_a_shutdown(tmp_path):
    async with aiohttp.ClientSession() as http:
        async with member(tmp_path, Stock, http=HERE) as server:
            stream = await http.get(f"http://{server.http_address}/v1/watch/total")
            assert await next_event(stream) == (None, {"result": 0})
        assert (await next_event(stream))[0] == "failed"
        assert await stream.content.read() == b""


async def test_a_stream_goes_on_when_its_node_lets_go_of_the_polls(tmp_path):
    async with (
        member(tmp_path, Stock, http=HERE) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
        http.get("/v1/watch/share?item=tea") as stream,
    ):
        assert await next_event(stream) == (None, {"result": 1})
        replica = server.node.replica(META_GROUP)
        await until(lambda: replica.counts.watches == 1, timeout=60)
        replica.watches.end()
        await http.post("/v1/put", json={"item": "tea", "count": 2})
        assert await next_event(stream) == (None, {"result": 0.5})


SIZE = 900_000
LABEL = f"/v1/watch/label?item=tea&size={SIZE}"


@pytest.mark.linux
async def test_stalled_readers_share_one_event_and_free_it_when_they_leave(tmp_path, monkeypatch):
    async def render(*arguments):
        renders.append(None)
        return await original(*arguments)

    renders, original = [], watches._render
    monkeypatch.setattr(watches, "_render", render)
    async with member(tmp_path, Stock, http=HERE) as server:
        memory = server.node.watch_memory
        with ExitStack() as readers:
            for _ in range(10):
                readers.enter_context(await stalled_reader(server.http_address, LABEL))
            assert len(renders) == 1
            assert 2 * SIZE < memory.unsent < 3 * SIZE
        await until(lambda: memory.unsent == 0, timeout=60)


@pytest.mark.linux
async def test_a_stalled_reader_is_ended_when_another_needs_its_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(watch_memory, "MAX_UNSENT_BYTES", 3 * SIZE)
    monkeypatch.setattr(watch_memory, "STALL_TIME", 0)
    async with member(tmp_path, Stock, http=HERE) as server, aiohttp.ClientSession() as http:
        with await stalled_reader(server.http_address, LABEL.replace(str(SIZE), str(SIZE + 1))) as stalled:
            async with http.get(f"http://{server.http_address}{LABEL}") as stream:
                assert await stream.content.readexactly(SIZE) == b'data: {"result":"0'.ljust(SIZE)
            received = 0
            with suppress(ConnectionResetError):
                while data := await asyncio.get_running_loop().sock_recv(stalled, 1 << 16):
                    received += len(data)
            assert received < SIZE


async def test_a_watch_is_rejected_while_others_fill_the_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(watch_memory, "MAX_UNSENT_BYTES", SIZE)
    async with member(tmp_path, Stock, http=HERE) as server, aiohttp.ClientSession() as http:
        assert watch_memory.Outbox(server.node.watch_memory).hold(SIZE)
        monkeypatch.setattr(watches, "_NO_ROOM_SECONDS", 0)
        async with http.get(f"http://{server.http_address}{LABEL}") as response:
            assert (response.status, "still being sent" in await response.text()) == (503, True)


@pytest.mark.linux
@pytest.mark.parametrize("path", ["/kv-watch", "/kv-changes?since=1", "/v1/events"])
async def test_a_stalled_event_stream_is_ended_and_the_next_loads_once(tmp_path, monkeypatch, path):
    monkeypatch.setattr(watch_memory, "STALL_TIME", 0)
    monkeypatch.setattr(watch_memory, "MAX_UNSENT_BYTES", SIZE)
    async with (
        member(tmp_path, KeyValue, http=HERE) as server,
        Client([str(server.address)], deadline=60) as client,
        aiohttp.ClientSession() as http,
    ):
        memory = server.node.watch_memory
        await client.call(KeyValue.keep_history, HistoryLimits())
        await client.call(KeyValue.put, "first", b"")
        for key in ("a", "b", "c", "last"):
            await client.call(KeyValue.put, key, bytes(400_000))
        with await stalled_reader(server.http_address, path):
            await until(lambda: memory.unsent > SIZE, timeout=60)
            async with http.get(f"http://{server.http_address}{path}") as stream:
                text = b""
                while b'"key":"last"' not in text:
                    text += (data := await stream.content.readany())
                    assert data, "the stream has ended"
                assert text.count(b'"key":"a"') == 1
        await until(lambda: memory.unsent == 0, timeout=60)
