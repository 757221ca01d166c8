"""Which state machine gets a request that names none."""

from functools import partial

import aiohttp
import pytest
from aiohttp import web

from raftlog import Context, Event, FrontEndRoute, Machine, command
from raftlog.admin.json_calls import call_method
from raftlog.core.ids import GroupId
from raftlog.server.services.routing import RunningMachine, match_method, preferred_machines
from statemachines.kv import KeyValue
from statemachines.lists import Lists
from statemachines.sql import Sql
from tests.support.servers import HERE, member_of_all


class BulkDeleted(Event):
    page: str


class Visits(Machine, emits=[BulkDeleted]):
    http_front_end = f"{__name__}:routes"

    @command
    def increment(self, context: Context, page: str) -> str:
        context.emit(BulkDeleted(page))
        return "visits"

    @command
    def put(self) -> None: ...

    @command
    def admit(self) -> None: ...


class Inherits(KeyValue):
    pass


class Overrides(KeyValue):
    @command
    def increment(self) -> None: ...


class Mirror(Machine):
    http_front_end = f"{__name__}:ROUTES"


async def own_page(node, request):
    return web.Response(text="visits")


def routes(kind):
    return [("GET", "/kv", "read", own_page)]


ROUTES = [FrontEndRoute("GET", "/kv", "read", own_page, name="mirror")]


@pytest.mark.parametrize(
    "classes, method, expected",
    [
        ((KeyValue, Visits), "put", [KeyValue]),
        ((Visits, KeyValue), "put", [Visits]),
        ((Sql, KeyValue, Visits), "put", [KeyValue, Visits]),
        ((KeyValue, Visits), "increment", [Visits]),
        ((Visits, KeyValue), "increment", [Visits]),
        ((Sql, KeyValue, Visits), "increment", [Visits]),
        ((Sql, KeyValue), "increment", [KeyValue]),
        ((Sql, Visits), "admit", [Visits]),
        ((KeyValue, Lists), "txn", [Lists]),
        ((Inherits, Visits), "increment", [Visits]),
        ((KeyValue, Inherits), "increment", [KeyValue]),
        ((KeyValue, Overrides), "increment", [Overrides]),
        ((Overrides, Visits), "increment", [Overrides]),
        ((KeyValue, Overrides, Visits), "increment", [Overrides, Visits]),
    ],
)
def test_the_oldest_method_wins_and_then_the_first_state_machine(classes, method, expected):
    running = [RunningMachine(GroupId(group), kind.name, kind) for group, kind in enumerate(classes)]
    assert [
        machine.kind for machine in preferred_machines(running, partial(match_method, method))
    ] == expected


@pytest.mark.real
@pytest.mark.medium
async def test_what_the_key_value_store_gained_later_reaches_a_users_class_at_every_entrance(tmp_path):
    async with (
        member_of_all(tmp_path, KeyValue, {"visits": Visits}, http=HERE) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        assert await (await http.post("/call/increment", json=["home"])).json() == "visits"
        assert await (await http.post("/v1/increment", json={"page": "home"})).json() == {"result": "visits"}
        defaults = {"key": "", "level": "", "tls": None, "machine": "", "timeout": 60}
        assert (await call_method([server.advertised], "increment", [b"home"], **defaults)).value == "visits"
        assert await (await http.get("/kv")).text() == "visits"
        async with http.get("/v1/events?kind=BulkDeleted") as events:
            await events.content.readuntil(b"home")
        assert await (await http.post("/v1/count", json={})).json() == {"result": 0}
        assert (await http.post("/machines/kv/v1/increment", json={"key": "n"})).status == 200
        assert (await http.get("/kv/n")).status == 200

        paths = (await (await http.get("/openapi.json")).json())["paths"]
        assert {"/v1/put", "/v1/txn", "/machines/kv/v1/increment", "/machines/kv/call/increment"} <= set(
            paths
        )
        assert {"/v1/increment", "/call/increment"}.isdisjoint(paths)
        assert ("get" in paths["/kv"], "get" in paths["/machines/kv/kv"]) == (False, True)


@pytest.mark.real
@pytest.mark.medium
async def test_the_key_value_store_keeps_a_route_that_it_had_before_a_user_could(tmp_path):
    async with (
        member_of_all(tmp_path, KeyValue, {"mirror": Mirror}, http=HERE) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        assert (await http.get("/kv")).content_type == "application/json"
