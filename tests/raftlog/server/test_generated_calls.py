"""Generated classes, with awkward names, give the same results and leave the same state through every entrance.

A plain instance is the specification. Each entrance calls a state machine of its own on one real node.
"""

import asyncio
import dataclasses
import json
import re
import sys
from contextlib import AsyncExitStack
from copy import deepcopy
from functools import partial
from itertools import count
from random import Random
from types import ModuleType

import aiohttp
import grpc
import msgspec
import pytest

from raftlog import BlockingClient, Context, MachineError, MachineRefused, Position
from raftlog.core.versions import LEVEL
from raftlog.machine.as_json.json_calls import arguments_form, error_fields, result_form
from raftlog.machine.guards.class_check import check_class
from raftlog.pb import client_pb2 as pb
from statemachines.counter import Counter
from tests.raftlog.machine.values.support import Types, exact
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.seeds import few
from tests.support.servers import HERE, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.medium]

NAMES = [
    "method", "machine", "cls", "call", "args", "kwargs", "context", "timeout", "deadline", "level", "shard", "token",
    "dir", "json", "help", "values", "name", "error", "message", "add_note", "result", "type", "key", "kind",
    "position", "watch", "events", "node", "query", "command", "client", "index", "_hidden", "größe", "数量",
]  # fmt: skip
SOURCE = """
from raftlog import Context, Event, Machine, MachineError, Table, command, query

class Stored(Event):
    {event}: First

class Rejected(MachineError):
    {first_field}: First
    {second_field}: Second

class Generated(Machine, emits=[Stored]):
    {attribute}: {container}[int, tuple[First, Second]]

    def __init__(self):
        {initialize}

    def {helper}(self, *values):
        return repr(exact(values))

    @command(errors=[Rejected], internal=False)
    def {command}(
        self, ctx: Context, {first}: First, {star}{second}: Second, fails: bool = False
    ) -> tuple[str, First, Second]:
        self.{attribute}[-len(self.{attribute})] = deepcopy(({first}, {second}))
        ctx.emit(Stored({first}))
        if fails:
            raise Rejected({first}, {second})
        return self.{helper}({first}, {second}), {first}, {second}

    @query
    def {query}(self, {first}: First) -> tuple[str, dict[int, tuple[First, Second]]]:
        rows = dict(self.{attribute}.items())
        return self.{helper}({first}, rows), rows
"""
_modules = count()


class Drawn:
    """A generated class, and calls of its command and its query."""

    def __init__(self, seed):
        random, types = Random(seed), Types(seed)
        (self.first, make_first), (self.second, make_second) = types.any(2), types.any(2, only="dict")
        while not self._define(random):
            pass
        self.command, self.query = (getattr(self.cls, self.names[role]) for role in ("command", "query"))
        first, second = self.names["first"], self.names["second"]
        self.writes = [
            {first: make_first(random), second: make_second(random), "fails": fails}
            for fails in (False, True, False)
        ]
        self.read = {first: make_first(random)}

    def _define(self, random):
        """Define a class. Return False if raftlog rejects one of the names, which its message must then quote."""
        roles = (
            ["event"],
            ["first_field", "second_field"],
            ["attribute", "helper", "command", "query"],
            ["first", "second"],
        )
        self.names = {
            role: name for scope in roles for role, name in zip(scope, random.sample(NAMES, 4), strict=False)
        }
        is_table = random.random() < 0.5
        # The class body must not hide the decorators that it has yet to use.
        if {"command", "query"} & {self.names["helper"], self.names["command"]}:
            return False
        module = sys.modules.setdefault(name := f"generated_{next(_modules)}", ModuleType(name))
        vars(module).update(First=self.first, Second=self.second, exact=exact, deepcopy=deepcopy)
        source = SOURCE.format(
            **self.names,
            container="Table" if is_table else "dict",
            initialize="pass" if is_table else f"self.{self.names['attribute']} = {{}}",
            star=random.choice(["", "*, "]),
        )
        try:
            exec(source, vars(module))  # noqa: S102
            check_class(module.Generated)
        except MachineRefused as error:
            assert any(re.search(rf"[.'`]{name}\b", str(error)) for name in self.names.values()), error  # noqa: PT017
            return False
        self.cls, self.event = module.Generated, module.Stored
        return True


def as_json(method, arguments):
    """Return each argument's JSON by name."""
    members = arguments_form(method).members
    return {
        name: msgspec.json.encode(members[name].form.write(value)).decode()
        for name, value in arguments.items()
    }


def json_object(method, arguments):
    return "{" + ",".join(f'"{name}":{text}' for name, text in as_json(method, arguments).items()) + "}"


def python_outcome(call):
    try:
        return call()
    except MachineError as error:
        return error


def in_python(outcome):
    if isinstance(outcome, MachineError):
        return exact([getattr(outcome, field.name) for field in dataclasses.fields(outcome)])
    return exact(outcome)


def in_json(method, outcome):
    """Return an outcome as JSON text, which shows the order of objects."""
    is_error = isinstance(outcome, MachineError)
    return text_of(
        json.loads(
            msgspec.json.encode(error_fields(outcome) if is_error else result_form(method).write(outcome))
        )
    )


def text_of(data):
    return json.dumps(data)


def of_body(body):
    return text_of(body["result"] if "result" in body else body["fields"])


class Entrances:
    """Each method sends a call to the state machine with the method's name, and returns the outcome."""

    IN_PYTHON = ("client", "blocking")
    IN_JSON = ("http", "unary", "shell")

    def __init__(self, server, client, blocking, http):
        self._server, self._client, self._blocking, self._http = server, client, blocking, http

    async def client(self, method, arguments):
        try:
            return await self._client.machine("client").call(method, **arguments)
        except MachineError as error:
            return error

    async def blocking(self, method, arguments):
        return await asyncio.to_thread(
            python_outcome, lambda: self._blocking.machine("blocking").call(method, **arguments)
        )

    async def http(self, method, arguments):
        async with self._http.post(
            f"/machines/http/v1/{method.name}", data=json_object(method, arguments).encode()
        ) as response:
            assert response.status in (200, 409), await response.text()
            return of_body(await response.json())

    async def unary(self, method, arguments):
        call = pb.JsonCall(method=method.name, arguments=json_object(method, arguments))
        async with grpc.aio.insecure_channel(self._server.advertised) as channel:
            request = pb.CallRequest(json=call, machine="unary").SerializeToString()
            reply = pb.CallReply.FromString(await channel.unary_unary("/raftlog.pb.Log/Call")(request))
        data = json.loads(reply.result_json)
        return text_of(data if reply.outcome == pb.OUTCOME_OK else data["fields"])

    async def shell(self, method, arguments):
        words = [f"{name}:={text}" for name, text in as_json(method, arguments).items()]
        flags = "--node", self._server.advertised, "--machine", "shell", "--json"
        done = await asyncio.to_thread(raftlog, "call", *flags, method.name, *words)
        return of_body(json.loads(done.out))

    async def watch_in_python(self, method, arguments):
        async with self._client.machine("client").watch(method, **arguments) as watch:
            return await watch.get()

    async def watch_over_http(self, method, arguments):
        parameters = {f"{name}:": text for name, text in as_json(method, arguments).items()}
        async with self._http.get(f"/machines/http/v1/watch/{method.name}", params=parameters) as response:
            assert response.status == 200, await response.text()
            async for line in response.content:
                if line.startswith(b"data:"):
                    return of_body(json.loads(line.removeprefix(b"data:")))
        raise AssertionError("the watch has ended without a result")

    async def events(self, name, kind, number):
        async with self._client.machine(name).subscribe(kind, start=Position(1)) as events:
            return [await anext(events) for _ in range(number)]


@pytest.mark.parametrize("seed", few(range(300), 2, sample=8))
async def test_every_entrance_does_what_a_plain_instance_does(tmp_path, seed):
    drawn, names = Drawn(seed), (*Entrances.IN_PYTHON, *Entrances.IN_JSON)
    plain, context = drawn.cls(), Context()
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        server = await enter(member_of_all(tmp_path, Counter, dict.fromkeys(names, drawn.cls), http=HERE))
        node = server.node
        await until(
            lambda: all(node.status(group).membership.versions.level == LEVEL for group in node.groups())
        )
        blocking = BlockingClient([server.advertised], deadline=60)
        stack.push_async_callback(asyncio.to_thread, blocking.close)
        http = await enter(aiohttp.ClientSession(f"http://{server.http_address}"))
        entrances = Entrances(server, await enter(server.client()), blocking, http)

        for method, arguments in [
            *((drawn.command, each) for each in drawn.writes),
            (drawn.query, drawn.read),
        ]:
            own = [context] if method is drawn.command else []
            expected = python_outcome(partial(getattr(plain, method.name), *own, **deepcopy(arguments)))
            for name in Entrances.IN_PYTHON:
                assert in_python(await getattr(entrances, name)(method, arguments)) == in_python(expected), (
                    name
                )
            for name in Entrances.IN_JSON:
                assert await getattr(entrances, name)(method, arguments) == in_json(method, expected), name

        assert len(expected[1]) == 2
        assert in_python(await entrances.watch_in_python(drawn.query, drawn.read)) == in_python(expected)
        assert await entrances.watch_over_http(drawn.query, drawn.read) == in_json(drawn.query, expected)
        sent = [drawn.event(each[drawn.names["first"]]) for each in drawn.writes if not each["fails"]]
        for name in names:
            assert exact(await entrances.events(name, drawn.event, len(sent))) == exact(sent), name
