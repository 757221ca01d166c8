"""A confirmed action changes only what its preview has shown. The requests are a browser's, but no browser runs."""

from contextlib import asynccontextmanager
from datetime import datetime
from zoneinfo import ZoneInfo

import aiohttp
import pytest

from raftlog import Client
from raftlog.server.console import machine_page
from statemachines.kv import HistoryLimits, KeyValue
from tests.support.servers import HERE, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.medium]


@asynccontextmanager
async def console(directory):
    """Yield a client of a store with a history, and a function that presses a button and returns the outcome."""

    async def press(label, parameters, zone="UTC"):
        view = await (await http.post("/console/view", json={"parameters": parameters, "zone": zone})).json()
        cells = [cell for block in view["blocks"] for cell in block.get("cells", ())]
        [action] = [cell["action"] for cell in cells if cell["text"] == label]
        call = {"method": action["method"], "given": action["given"], "zone": zone}
        return str((await (await http.post("/console/call", json=call)).json())["blocks"])

    async with (
        member_of_all(directory, KeyValue, {}, http=HERE) as server,
        Client([server.advertised], deadline=60) as client,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        await client.call(KeyValue.keep_history, HistoryLimits())
        yield client, press


async def values(client):
    return {item.key: item.value for item in (await client.call(KeyValue.scan, "")).items}


def put_after_the_recheck(monkeypatch, client, key):
    async def dispatch(*arguments, real=machine_page.dispatch):
        if not arguments[3].call.is_query:
            await client.call(KeyValue.put, key, b"unseen")
        return await real(*arguments)

    monkeypatch.setattr(machine_page, "dispatch", dispatch)


@pytest.mark.parametrize("key", ["f/changed", "f/added", "f/deleted"])
async def test_a_rollback_spares_a_write_after_its_recheck(tmp_path, monkeypatch, key):
    async with console(tmp_path) as (client, press):
        for each in ("f/changed", "f/deleted"):
            await client.call(KeyValue.put, each, b"old")
        since = await client.call(KeyValue.store_version)
        for each in ("f/changed", "f/added"):
            await client.call(KeyValue.put, each, b"new")
        await client.call(KeyValue.delete, "f/deleted")
        put_after_the_recheck(monkeypatch, client, key)
        assert "Nothing was done: another client" in await press(
            "Roll back", {"prefix": "f/", "since": str(since)}
        )
        assert await values(client) == {"f/changed": b"new", "f/added": b"new", key: b"unseen"}


async def test_deleting_a_folder_spares_a_key_that_arrives_after_the_recheck(tmp_path, monkeypatch):
    async with console(tmp_path) as (client, press):
        await client.call(KeyValue.put, "f/seen", b"")
        put_after_the_recheck(monkeypatch, client, "f/late")
        assert "Deleted 1 key." in await press("Delete this folder", {"prefix": "f/"})
        assert await values(client) == {"f/late": b"unseen"}


@pytest.mark.parametrize("name", ["Asia/Tokyo", "America/Los_Angeles"])
async def test_a_rollback_reads_its_time_in_the_zone_of_its_preview(tmp_path, name):
    async def time_of_put(value):
        await client.call(KeyValue.put, "key", value)
        return (await client.call(KeyValue.key_history, "key", limit=1)).changes[0].time

    async with console(tmp_path) as (client, press):
        between = await time_of_put(b"old") + 1000
        while await time_of_put(b"old") <= between:
            pass
        await client.call(KeyValue.put, "key", b"new")
        since = f"{datetime.fromtimestamp(between / 1e6, ZoneInfo(name)):%Y-%m-%d %H:%M:%S.%f}"
        assert "Wrote 1 key" in await press("Roll back", {"key": "key", "since": since}, name)
        assert await values(client) == {"key": b"old"}
