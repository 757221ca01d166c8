"""Calling a machine's methods over HTTP, and their OpenAPI description."""

import base64
import json
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import UUID

import aiohttp
import pytest

from raftlog.server.http.openapi import openapi
from tests.raftlog.server.http.support import Shop
from tests.support.servers import HERE, member


@asynccontextmanager
async def shop(directory: Path):
    """The URL of a node of its own cluster."""
    async with member(directory, Shop, http=HERE) as server:
        yield f"http://{server.http_address}"


@pytest.mark.medium
@pytest.mark.real
async def test_methods_are_called_over_http_with_json(tmp_path):
    async with shop(tmp_path / "n1") as url, aiohttp.ClientSession() as session:

        async def call(name, body=None, **query):
            async with session.post(f"{url}/call/{name}", json=body, params=query) as answer:
                return answer.status, await answer.json()

        note = base64.b64encode(b"fresh").decode()
        assert await call("put", {"item": "tea", "count": 3, "by": str(UUID(int=1)), "note": note}) == (
            200,
            None,
        )
        assert await call("add", ["tea", 2]) == (200, None)
        assert await call("take", {"item": "tea"}) == (200, 4)
        assert await call("left", {"item": "tea"}, level="local") == (200, 4)
        sold_out = {"outcome": "error", "error": "SoldOut", "fields": {"item": "tea"}}
        assert await call("take", {"item": "tea", "count": 9}) == (409, sold_out)
        for wrong in ({"item": 3}, {"thing": "tea"}, ["tea", 1, 2], 7, {}):
            status, reply = await call("take", wrong)
            assert (status, reply["outcome"]) == (400, "failed"), wrong
        assert (await call("take", {"item": "tea"}, timeout="never"))[0] == 400
        for encoding in ("utf-8-sig", "utf-16"):  # a file, sent as it was saved
            async with session.post(f"{url}/call/left", data='["tea"]'.encode(encoding)) as answer:
                assert await answer.json() == 4
        assert "take, put, left" in (await call("buy"))[1]["error"]
        assert (await call("spend"))[0] == 500
        assert await call("left", {"item": "tea"}) == (200, 4), "nothing that was refused has happened"
        async with session.post(f"{url}/call/left", json=["tea"]) as answer:
            assert int(answer.headers["Raftlog-Index"]) > 5, "for a later read at this index"
        async with session.get(f"{url}/openapi.json") as answer:
            assert (await answer.json())["paths"]["/call/take"]["post"]["summary"] == "Take some of an item."


@pytest.mark.medium
@pytest.mark.real
async def test_an_event_stream_resumes_after_the_last_event_id(tmp_path):
    async with shop(tmp_path / "n1") as url, aiohttp.ClientSession() as session:

        async def call(name, **arguments):
            async with session.post(f"{url}/call/{name}", json=arguments) as answer:
                assert answer.status == 200

        async def read(count, **headers):
            """The ids and data of so many events, from a stream of its own."""
            found = []
            async with session.get(f"{url}/events?kind=Sold&prefix=te", headers=headers) as answer:
                at = ""
                while len(found) < count:
                    line = (await answer.content.readline()).decode().strip()
                    if line.startswith("id: "):
                        at = line[4:]
                    elif line.startswith("data: "):
                        found.append((at, json.loads(line[6:])))
            return found

        for item in ("tea", "cups"):
            await call("put", item=item, count=9)
        for item in ("tea", "cups", "tea"):
            await call("take", item=item)
        first, second = await read(2)
        assert [first[1], second[1]] == [{"item": "tea", "left": 8}, {"item": "tea", "left": 7}]
        assert await read(1, **{"Last-Event-ID": first[0]}) == [second]
        place, _ = first[0].split("@")
        assert await read(1, **{"Last-Event-ID": place}) == [second]
        [(_, gone)] = await read(1, **{"Last-Event-ID": f"{place}@{1:016x}-0"})
        assert "is from another cluster" in gone["error"]
        async with session.get(f"{url}/events?from=now&kind=Sold") as answer:
            await call("take", item="cups")
            await answer.content.readuntil(b"data: ")
            assert json.loads(await answer.content.readline()) == {"item": "cups", "left": 7}
        async with session.get(f"{url}/events?kind=Bought") as answer:
            assert answer.status == 400
        async with session.get(f"{url}/events?from=then") as answer:
            assert answer.status == 400


def test_the_openapi_description_has_the_types_of_every_method():
    document = openapi(Shop)
    put = document["paths"]["/call/put"]["post"]
    arguments = put["requestBody"]["content"]["application/json"]["schema"]
    shape = document["components"]["schemas"][arguments["$ref"].rpartition("/")[2]]
    assert shape["required"] == ["item", "count"]
    assert shape["properties"]["note"]["contentEncoding"] == "base64"
    assert shape["additionalProperties"] is False
    assert "SoldOut(item)" in document["paths"]["/call/take"]["post"]["description"]
