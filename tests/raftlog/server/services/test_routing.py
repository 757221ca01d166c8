"""Which state machine gets a request that names none."""

from contextlib import suppress
from itertools import permutations
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web

from raftlog import CallFailed, Context, Event, FrontEndRoute, Machine, command
from raftlog.admin.json_calls import call_method
from raftlog.core.ids import GroupId
from raftlog.machine.routing.directory import MachineDirectory, NoSuchMachine, ServedMachine
from raftlog.server.services.routing import MachineNotReady, find_by_method
from statemachines.kv import KeyValue
from tests.support.servers import HERE, member_of_all

DEFAULTS = {"key": "", "level": "", "tls": None, "timeout": 60}


class BulkDeleted(Event):
    page: str


class Visits(Machine, emits=[BulkDeleted]):
    http_front_end = f"{__name__}:routes"

    @command
    def increment(self, context: Context, page: str) -> str:
        context.emit(BulkDeleted(page))
        return "visits"


class Inherits(KeyValue):
    pass


async def own_page(node, request):
    return web.Response(text="visits " + request.query.get("machine", ""))


def routes(kind):
    return [("GET", "/kv/total", "read", own_page), ("POST", "/v1/count", "read", own_page)]


class Presses(Machine):
    http_front_end = f"{__name__}:ROUTES"


ROUTES = [
    FrontEndRoute(
        "GET", "/presses", "read", own_page, name="p", parameters=[{"name": "machine", "in": "query"}]
    )
]


def test_adding_a_state_machine_never_redirects_the_calls_of_a_class():
    machines = [("kv", "KeyValue"), ("cache", "KeyValue"), ("shop", "Shop"), ("outlet", "Shop")]
    for order in permutations(machines):
        served, reached = [], {"KeyValue": set(), "Shop": set()}
        for group, (name, kind) in enumerate(order):
            served.append(
                ServedMachine(
                    group=GroupId(group),
                    name=name,
                    classes=tuple(dict.fromkeys((kind, "KeyValue"))),
                    by_name_only=any(older.classes[0] == kind for older in served),
                    has_default_name=name in ("kv", "shop"),
                )
            )
            for wanted, names in reached.items():
                with suppress(NoSuchMachine):
                    names.add(MachineDirectory(tuple(served), changes=1).of_class(wanted).name)
        assert [len(names) for names in reached.values()] == [1, 1], order


def test_an_unnamed_request_waits_for_the_state_machines_that_the_flags_will_add():
    first = ServedMachine(group=GroupId(0), name="kv", classes=("KeyValue",))
    machines = SimpleNamespace(
        directory=MachineDirectory((first,), changes=1), class_of=lambda group: KeyValue, awaited=[]
    )
    node = SimpleNamespace(machines=machines)
    assert find_by_method(node, "", "increment").name == "kv"
    machines.awaited = ["visits"]
    with pytest.raises(MachineNotReady, match="cannot tell which of them has the method increment"):
        find_by_method(node, "", "increment")


@pytest.mark.real
@pytest.mark.medium
async def test_a_shared_name_is_rejected_at_every_entrance_until_it_is_qualified(tmp_path):
    async with (
        member_of_all(tmp_path, KeyValue, {"visits": Visits}, http=HERE) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        for verb, path in (
            ("POST", "/v1/increment"),
            ("POST", "/v1/all-shards/increment"),
            ("GET", "/v1/watch/increment"),
            ("GET", "/v1/events?kind=BulkDeleted"),
            ("GET", "/v1/events"),
            ("GET", "/kv/total"),  # two different patterns
            ("POST", "/v1/count"),  # a route and a method
        ):
            response = await http.request(verb, path)
            assert (response.status, "name one of kv, visits" in await response.text()) == (400, True), path
        reply = await call_method([server.advertised], "increment", [b"home"], machine="", **DEFAULTS)
        assert "name one of kv, visits" in reply.reason

        reply = await call_method([server.advertised], "increment", [b"home"], machine="visits", **DEFAULTS)
        assert reply.value == "visits"
        assert await (await http.post("/machines/kv/v1/increment", json={"key": "total"})).json() == {
            "result": 1
        }
        assert await (await http.get("/machines/kv/kv/total")).text() == "1"
        assert await (await http.get("/machines/visits/kv/total")).text() == "visits "
        assert await (await http.post("/machines/kv/v1/count")).json() == {"result": 1}
        assert (await http.post("/v1/get", json={"key": "total"})).status == 200

        paths = (await (await http.get("/v1/openapi.json")).json())["paths"]
        assert {"/v1/put", "/machines/kv/v1/increment"} <= set(paths)
        assert "/v1/increment" not in paths


@pytest.mark.real
@pytest.mark.medium
async def test_a_further_instance_leaves_the_requests_of_the_first_alone(tmp_path):
    async with (
        member_of_all(tmp_path, KeyValue, {"cache": KeyValue, "presses": Presses}, http=HERE) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        await http.post("/v1/increment", json={"key": "n"})
        assert await (await http.get("/machines/kv/kv/n")).text() == "1"
        assert (await http.get("/machines/cache/kv/n")).status == 404
        assert await (await http.get("/presses?machine=kv")).text() == "visits kv"


@pytest.mark.real
@pytest.mark.medium
async def test_the_method_of_a_shared_base_class_must_be_qualified(tmp_path):
    async with member_of_all(tmp_path, KeyValue, {"inherits": Inherits}) as server, server.client() as client:
        with pytest.raises(CallFailed, match="name one of kv, inherits"):
            await client.call(Inherits.increment, "n")
        assert await client.machine("inherits").call(Inherits.increment, "n") == 1
