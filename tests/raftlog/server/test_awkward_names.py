"""Any name of a parameter, field or method works at every entrance. The names come from raftlog's own signatures."""

import asyncio
import copy
import importlib
import inspect
import json
import keyword
import sys

import aiohttp
import pytest

from raftlog import (
    BlockingClient,
    Client,
    Context,
    Delivery,
    Event,
    FrontEndNode,
    Machine,
    MachineError,
    Method,
    check_machine,
    encode_call,
)
from raftlog.admin.json_calls import call_method
from raftlog.cli.commands.call import command as call_command
from raftlog.client import Proxy
from raftlog.machine.method import Call
from raftlog.machine.typed_machine import machine_methods
from raftlog.server.http.call_runner import CALL_PARAMETERS
from tests.support.servers import HERE, member

LISTED = """
    self cls args kwargs context consistency shard token dir help h values name error message type fields applied
    result id data event key kind prefix position watch events sentence tag _hidden _call _machine _methods
    größe 名前 नाम
"""
DEFAULTS = {"key": "", "level": "", "tls": None, "machine": "", "timeout": 60}


def awkward_names():
    owners = (Client, Delivery, FrontEndNode, Context, Method, Call, Proxy)
    functions = [
        encode_call,
        *(each for owner in owners for _, each in inspect.getmembers(owner, inspect.isfunction)),
    ]
    parameters = [name for function in functions for name in inspect.signature(function).parameters]
    flags = [parameter.name for parameter in call_command.params]
    members = [name for name in (*dir(MachineError), *dir(Event)) if not name.startswith("_")]
    names = {*LISTED.split(), *parameters, *flags, *members, *CALL_PARAMETERS}
    return sorted(name for name in names if name.isidentifier() and not keyword.iskeyword(name))


NAMES = awkward_names()
TYPES = """
class Failed{at}(MachineError):
    {name}: str

class Noted{at}(Event):
    {name}: str

@dataclass
class Item{at}:
    {name}: str
"""
METHODS = """
    @query
    def echo{at}(this, {name}: str) -> Item{at}:
        return Item{at}({name})

    @command
    def note{at}(this, ctx: Context, *, {name}: str) -> str:
        ctx.emit(Noted{at}({name}={name}))
        return {name}

    @command(errors=[Failed{at}])
    def fail{at}(this, item_: Item{at}) -> None:
        raise Failed{at}({name}=item_.{name})
"""


@pytest.fixture
def awkward(tmp_path, monkeypatch):
    """Import a module whose class `Awkward` has each name as a parameter and a field, and `Named` as a query."""
    parts = [
        "import dataclasses, raftlog\nfrom dataclasses import dataclass",
        "from raftlog import Context, Event, Machine, MachineError, command, query",
        *(TYPES.format(at=at, name=name) for at, name in enumerate(NAMES)),
        f"class Awkward(Machine, emits=[{', '.join(f'Noted{at}' for at in range(len(NAMES)))}]):",
        *(METHODS.format(at=at, name=name) for at, name in enumerate(NAMES)),
        "class Named(Machine, emits=[Noted0]):",
        *(
            f"    @raftlog.query\n    def {name}(this) -> 'str':\n        return {name!r}"
            for name in NAMES
            if not hasattr(Machine, name) and name != "name"
        ),
    ]
    (tmp_path / "awkward.py").write_text("\n".join(parts), encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("awkward")
    del sys.modules["awkward"]


def members(module, at):
    methods = (getattr(module.Awkward, f"{verb}{at}") for verb in ("echo", "note", "fail"))
    return *methods, getattr(module, f"Item{at}")("tea"), getattr(module, f"Failed{at}")


async def first_data(response):
    async with response as stream:
        assert stream.status == 200, await stream.text()
        async for line in stream.content:
            if line.startswith(b"data: "):
                return json.loads(line[6:])
    raise AssertionError("the stream has ended without data")


@pytest.mark.medium
def test_without_a_cluster(awkward):
    log = []
    for at, name in enumerate(NAMES):
        (echo, note, fail, item, failed), named = members(awkward, at), {name: "tea"}
        assert echo(awkward.Awkward(), **named) == item
        assert note(awkward.Awkward(), Context(), **named) == "tea"
        with pytest.raises(failed) as caught:
            fail(awkward.Awkward(), item)
        assert getattr(copy.deepcopy(caught.value), name) == "tea"
        assert str(caught.value) == f"Failed{at}({name}='tea')"
        with pytest.raises(TypeError):
            failed()  # the member of that name is no default
        log += encode_call(note, **named), encode_call(fail, item)
    check_machine(awkward.Awkward, log, hash_seeds=())


@pytest.mark.real
@pytest.mark.slow
async def test_parameters_and_fields(awkward, tmp_path):
    async with (
        member(tmp_path / "data", awkward.Awkward, http=HERE) as server,
        server.client() as client,
        client.pipeline() as pipeline,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        blocking = BlockingClient([server.advertised])
        document = await (await http.get("/v1/openapi.json")).json()
        for at, name in enumerate(NAMES):
            (echo, note, fail, item, failed), named = members(awkward, at), {name: "tea"}
            for calls in (client, pipeline, client.options(idempotency_key=name)):
                assert await calls.call(note, **named) == "tea"
            assert await getattr(client.machine(awkward.Awkward), echo.name)(**named) == item
            assert (await client.outcome(echo, **named)).value == item
            assert (await client.call_with_position(echo, **named))[0] == item
            assert await client.call_all_shards(echo, **named) == [item]
            async with client.watch(echo, **named) as watch:
                assert await anext(watch) == item
            assert await asyncio.to_thread(blocking.call, echo, **named) == item
            error = await client.outcome(fail, item)
            assert (type(error), getattr(error, name)) == (failed, "tea")

            assert await (await http.post(f"/v1/{echo.name}", json=named)).json() == {"result": named}
            assert await (await http.post(f"/v1/{note.name}", json=named)).json() == {"result": "tea"}
            response = await http.post(f"/v1/{fail.name}", json={"item_": named})
            assert (response.status, (await response.json())["fields"]) == (409, named)
            for prefix in ("", "/machines/awkward"):
                watched = http.get(f"{prefix}/v1/watch/{echo.name}", params=named)
                assert await first_data(watched) == {"result": named}
            assert await first_data(http.get(f"/v1/events?kind=Noted{at}")) == named
            parameters = document["paths"][f"/v1/watch/{echo.name}"]["get"]["parameters"]
            assert [parameter["name"] for parameter in parameters] == [name]
            form = {"method": echo.name, "typed": named}
            assert "returned" in await (await http.post("/console/call?machine=awkward", json=form)).text(), (
                name
            )

            words = [f"{name}=tea".encode()]
            assert (await call_method([server.advertised], echo.name, words, **DEFAULTS)).value == named
        await asyncio.to_thread(blocking.close)


@pytest.mark.real
@pytest.mark.slow
async def test_methods(awkward, tmp_path):
    async with (
        member(tmp_path / "data", awkward.Named, http=HERE) as server,
        server.client() as client,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        paths = (await (await http.get("/v1/openapi.json")).json())["paths"]
        assert "get" in paths["/v1/events"]
        operations = [each["operationId"] for path in paths.values() for each in path.values()]
        assert len(operations) == len(set(operations))
        for name in machine_methods(awkward.Named):
            assert await getattr(client.machine(awkward.Named), name)() == name
            assert await (await http.post(f"/v1/{name}")).json() == {"result": name}
            assert await first_data(http.get(f"/v1/watch/{name}")) == {"result": name}
            assert "post" in paths[f"/v1/{name}"]
            assert (await call_method([server.advertised], name, [], **DEFAULTS)).value == name
