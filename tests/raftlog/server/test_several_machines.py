"""HTTP, unary calls and the front end's port reach each machine of a cluster, also one that comes or goes."""

import asyncio
import json
import re

import aiohttp
import pytest

from raftlog.pb import client_pb2 as pb
from raftlog.server.services import CallRefused, Code
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from statemachines.queue import Queue
from statemachines.sql import Sql
from tests.integration.groups.machines import Notes, Purse
from tests.raftlog.server.front_end.support import Lines, exchange, port_of
from tests.raftlog.server.http.support import Shop
from tests.raftlog.server.unary_calls import json_request
from tests.support.polling import until
from tests.support.servers import HERE, add_machine, member_of_all

pytestmark = pytest.mark.real

MACHINES = {"notes": Notes, "drafts": Notes, "purse": Purse, "shop": Shop, "kv": KeyValue}
CALLS = [
    # machine, method, arguments, the value or a part of the refusal, the status over HTTP
    ("", "add", {"amount": 2}, "name one of counter, purse", 400),
    ("counter", "add", {"amount": 2}, 2, 200),
    ("purse", "add", {"name": "a", "amount": 1}, 100, 200),
    ("", "note", {"line": "a"}, 1, 200),  # `drafts` gets only calls that name it
    ("Drafts", "all", {}, [], 200),
    ("notes", "all", {}, ["a"], 200),
    ("", "put", {}, "which state machine with the method put is meant: name one of shop, kv", 400),
    ("", "nope", {}, "no state machine has the method nope; the cluster has: counter (Counter), notes", 404),
    ("kv", "note", {"line": "a"}, "KeyValue has no method", 404),
    ("nope", "add", {}, "the cluster has no state machine 'nope'", 404),
]


def session(server):
    return aiohttp.ClientSession(f"http://{server.http_address}")


@pytest.mark.medium
@pytest.mark.parametrize("path", ["/machines/{0}/v1/{1}", "/v1/{1}?machine={0}"])
async def test_http_calls_find_their_machine(tmp_path, path):
    async with member_of_all(tmp_path, Counter, MACHINES, http=HERE) as server, session(server) as http:
        for name, method, arguments, expected, status in CALLS:
            answer = await http.post(path.format(name, method) if name else f"/v1/{method}", json=arguments)
            found = await answer.json()
            assert answer.status == status, found
            assert found == {"result": expected} if status == 200 else expected in found["message"]
        for _ in range(20):
            await http.post("/machines/counter/v1/add", json={"amount": 1})
        index = (await http.post("/v1/note", json={"line": "b"})).headers["Raftlog-Index"]
        assert int(index) == server.node.applied(server.node.machines.directory.named("notes").group)


@pytest.mark.medium
async def test_unary_calls_find_their_machine(tmp_path):
    async with member_of_all(tmp_path, Counter, MACHINES) as server:

        async def ask(method, arguments="", **fields):
            request = json_request(method, arguments, **fields).SerializeToString()
            return json.loads(
                pb.CallReply.FromString(await server._port.log._service.call(request)).result_json
            )

        for name, method, arguments, expected, status in CALLS:
            asking = ask(machine=name, method=method, arguments=json.dumps(arguments))
            if status == 200:
                assert await asking == expected
            else:
                with pytest.raises(CallRefused, match=re.escape(expected)) as refused:
                    await asking
                assert refused.value.code is Code.INVALID_ARGUMENT
        assert await ask(group=1, method="all") == ["a"]
        with pytest.raises(CallRefused, match="not both"):
            await ask(group=1, machine="drafts", method="all")


@pytest.mark.medium
async def test_events_and_the_description_cover_all_machines(tmp_path):
    async with member_of_all(tmp_path, Counter, MACHINES, http=HERE) as server, session(server) as http:
        await http.post("/v1/note", json={"line": "usual"})
        await http.post("/machines/drafts/v1/note", json={"line": "draft"})
        for path, line in (("/v1/events?kind=Written", b"usual"), ("/machines/drafts/v1/events", b"draft")):
            async with http.get(path) as events:
                assert line in await events.content.readuntil(b"}")
        assert (await http.get("/v1/events")).status == 400
        assert (await http.get("/machines/purse/v1/events")).status == 404

        text = await (await http.get("/v1/openapi.json")).text()
        document = json.loads(text)
        assert {
            "/machines/counter/v1/add",
            "/machines/purse/v1/add",
            "/machines/drafts/v1/note",
        } <= set(document["paths"])
        schemas = document["components"]["schemas"]
        assert set(re.findall(r'#/components/schemas/([^"]+)', text)) <= set(schemas)
        alone = await (await http.get("/machines/purse/v1/openapi.json")).json()
        assert set(alone["paths"]) == {f"/machines/purse/v1/{name}" for name in ("add", "read")} | {
            "/machines/purse/v1/watch/read"
        }


@pytest.mark.medium
async def test_the_routes_of_rqlite_come_and_go_with_their_machine(tmp_path):
    async with member_of_all(tmp_path, Queue, {}, http=HERE) as server, session(server) as http:

        async def tables(root):
            answer = await http.get(f"{root}/db/query", params={"q": "select name from sqlite_schema"})
            return (await answer.json())["results"][0].get("values") if answer.ok else answer.status

        assert await tables("") == 404
        for name in ("sql", "archive"):
            await add_machine(server, name, Sql)
        await http.post("/db/execute", json=["create table new (a)"])
        await http.post("/machines/archive/db/execute/", json=["create table old (a)"])
        assert [await tables(root) for root in ("", "/machines/archive", "/machines/queue")] == [
            [["new"]],
            [["old"]],
            404,
        ]
        assert (await http.get("/db/execute")).status == 405
        assert [each["leader"] for each in (await (await http.get("/nodes")).json()).values()] == [True]
        await server.node.machines.remove("sql")
        assert await tables("") == 400, "another database does not take its place"
        await add_machine(server, "sql", Sql)
        assert await tables("/machines/sql") is None


@pytest.mark.medium
async def test_the_front_end_follows_its_machine(tmp_path):
    async with member_of_all(tmp_path, Counter, {}, front_end=HERE) as server:
        port = port_of(server)
        logged = []
        server._context.on_event = lambda text, _: logged.append(text)
        assert [await exchange(port, "a\n\n") for _ in range(3)] == [""] * 3
        assert logged.count("rejected a connection to the front end") == 1
        await add_machine(server, "lines", Lines)
        assert await exchange(port, "b c\n\n") == "b c"
        waiting = asyncio.create_task(exchange(port, "d\n"))

        async def has_arrived():
            return await exchange(port, "\n") == "b c d"

        await until(has_arrived, timeout=60, what="the line is added")
        await server.node.machines.remove("lines")
        assert await waiting == "", "its connections end"
        await add_machine(server, "other", Lines)
        assert await exchange(port, "e\n\n") == "e"
