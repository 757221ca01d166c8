"""Calling a machine's methods over HTTP, and their OpenAPI description."""

import json
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import UUID

import aiohttp
import pytest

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
            async with session.post(f"{url}/v1/{name}", json=body, params=query) as answer:
                return answer.status, await answer.json()

        put = {"item": "tea", "count": 3, "by": str(UUID(int=1)), "note": "fresh"}
        assert await call("put", put) == (200, {"result": None})
        assert await call("add", {"item": "tea", "count": 2}) == (200, {"result": None})
        assert await call("take", {"item": "tea"}) == (200, {"result": 4})
        assert await call("left", {"item": "tea"}, level="local") == (200, {"result": 4})
        status, error = await call("take", {"item": "tea", "count": 9})
        assert (status, error["type"], error["fields"]) == (409, "SoldOut", {"item": "tea"})
        for wrong in ({"item": 3}, {"thing": "tea"}, ["tea"], 7, {}):
            status, reply = await call("take", wrong)
            assert (status, reply["applied"]) == (400, "no"), wrong
        assert (await call("take", {"item": "tea"}, timeout="never"))[0] == 400
        for encoding in ("utf-8-sig", "utf-16"):  # a file, sent as it was saved
            async with session.post(f"{url}/v1/left", data='{"item": "tea"}'.encode(encoding)) as answer:
                assert await answer.json() == {"result": 4}
        assert "take, put, left" in (await call("buy"))[1]["message"]
        assert (await call("spend"))[0] == 500
        assert await call("left", {"item": "tea"}) == (200, {"result": 4}), (
            "nothing that was refused has happened"
        )
        async with session.post(f"{url}/v1/left", json={"item": "tea"}) as answer:
            assert int(answer.headers["Raftlog-Index"]) > 5, "for a later read at this index"
        async with session.get(f"{url}/v1/openapi.json") as answer:
            assert (await answer.json())["paths"]["/v1/take"]["post"]["summary"] == "Take some of an item."


@pytest.mark.medium
@pytest.mark.real
async def test_an_event_stream_resumes_after_the_last_event_id(tmp_path):
    async with shop(tmp_path / "n1") as url, aiohttp.ClientSession() as session:

        async def call(name, **arguments):
            async with session.post(f"{url}/v1/{name}", json=arguments) as answer:
                assert answer.status == 200

        async def read(count, **headers):
            """The ids and data of so many events, from a stream of its own."""
            found = []
            async with session.get(f"{url}/v1/events?kind=Sold&prefix=te", headers=headers) as answer:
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
        place, history = first[0].split("@")
        assert await read(1, **{"Last-Event-ID": place}) == [second]
        [(_, gone)] = await read(1, **{"Last-Event-ID": f"{place}@{1:016x}-0"})
        assert "is from another cluster" in gone["message"]
        assert gone["fields"]["first"].endswith(f"@{history}")
        assert await read(1, **{"Last-Event-ID": gone["fields"]["first"]}) == [first]
        async with session.get(f"{url}/v1/events?from=now&kind=Sold") as answer:
            await call("take", item="cups")
            await answer.content.readuntil(b"data: ")
            assert json.loads(await answer.content.readline()) == {"item": "cups", "left": 7}
        for query in ("kind=Bought", "from=then", "form=now", "prefix=a&prefix=b"):
            async with session.get(f"{url}/v1/events?{query}") as answer:
                assert answer.status == 400, query


@pytest.mark.medium
@pytest.mark.real
async def test_a_path_without_its_version_names_the_route_to_use(tmp_path):
    async with shop(tmp_path / "n1") as url, aiohttp.ClientSession(url) as session:
        for verb, path, route in [
            ("POST", "/call/take", "/v1/take"),
            ("POST", "/machines/shop/call/take", "/machines/shop/v1/take"),
            ("GET", "/events?kind=Sold", "/v1/events"),
            ("GET", "/openapi.json", "/v1/openapi.json"),
        ]:
            async with session.request(verb, path) as answer:
                assert answer.status == 404
                assert (await answer.json())["message"].endswith(f": use {route}")
