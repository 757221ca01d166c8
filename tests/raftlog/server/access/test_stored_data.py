"""A value that no query or event returns reaches only an administrator, through every route and every gRPC method.

The routes come from the routers of the node and of the front ends, and the methods from the protocols' descriptors, so
new ones are covered too.
"""

import re
from contextlib import suppress
from itertools import product

import grpc
import pytest
from google.protobuf.message_factory import GetMessageClass

from raftlog import Context, Delivery, Event, Machine, MachineError, Table, command, handler, query
from raftlog.admin.certificates import Authority
from raftlog.machine.atomic.paging import PageQuery
from raftlog.machine.builtin.outbox import Outbox
from raftlog.machine.builtin.tables import TABLES
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.calls import encode_call
from raftlog.machine.state_machine import MACHINE, PAGE_QUERY
from raftlog.pb import client_pb2 as pb
from raftlog.server.http import front_end, port
from raftlog.transport.client.frames import (
    ClientFrame,
    Query,
    decode_node_frame,
    decode_runs,
    encode_client_frame,
    encode_rows,
)
from raftlog.transport.tls import TlsFiles
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement
from tests.raftlog.server.access.support import client_of, http_of, methods, write_list
from tests.support.servers import HERE, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.medium]

MARK = "Zx81pin"
MACHINES = ("cards", "vault", "sql")
CALLERS = {"reader": ["read"], "writer": ["write"], "clerk": ["write:cards"], "admin": ["admin"]}
SLOW_INSERT = f"""
    with recursive n (i) as (select 1 union all select i + 1 from n limit 50000)
    insert into pins select i from n where i = "{MARK}"
"""
PAGE = PageQuery("pins").encode_call()
QUERIES = [
    PAGE,
    b"\xdc\x00\x02\xd9" + bytes([len(PAGE_QUERY)]) + PAGE[2:],  # the same call with longer headers
    encode_call(Timers.pending),
    encode_call(Outbox.next_event, "notify", 0),
]


class Issued(Event):
    card: str


class TooSimple(MachineError):
    pin: str


class Cards(Machine, emits=[Issued]):
    pins: Table[str, str]

    @command(errors=[TooSimple])
    def issue(self, context: Context, card: str, pin: str) -> None:
        if not card:
            raise TooSimple(pin)
        self.pins[card] = pin
        context.emit(Issued(card))
        context.call_after("1h", self.reveal, pin, name=f"expire {pin}")
        context.call_after(0, self.reveal, pin)  # fails with a KeyError that quotes the PIN

    @command
    def reveal(self, card: str) -> str:
        return self.pins[card]

    @query
    def total(self) -> int:
        return sum(map(int, self.pins.values()))  # fails with a ValueError that quotes the PIN


class Vault(KeyValue):
    pin: str = ""

    @command
    def hide(self, pin: str) -> None:
        self.pin = pin


@handler(Cards)
async def notify(event: Issued, delivery: Delivery) -> None:
    raise ValueError(await delivery.call(Cards.reveal, event.card))


async def http_responses(http, routes):
    """Yield each route's path with the start of its response, for several plausible requests."""
    bodies = [{}, {"parameters": {"table_name": "pins"}}, {"method": "total"}]
    requests = {
        (route.method, re.sub(r"\{[^}]*}", name, re.sub(r"\{machine[^}]*}", machine, route.path))): route
        for route, machine, name in product(routes, MACHINES, ("cards", "total", PAGE_QUERY))
    }
    for (_, path), route in requests.items():
        for body, parameters in product(
            bodies if route.method == "POST" else [None], ({}, *({"machine": name} for name in MACHINES))
        ):
            async with http.request(route.method, path, json=body, params=parameters) as response:
                is_endless = response.content_type == "text/event-stream"
                content = await (response.content.readany() if is_endless else response.read())
                yield route.path, content + str(response.headers).encode()


async def grpc_responses(channel, caller, cluster, group):
    """Yield each method's name with its responses. Methods that run queries also get the built-in queries."""
    options = {"metadata": [("authorization", f"Bearer {caller}")], "timeout": 60}
    for method in methods():
        path, kind = (
            f"/{method.containing_service.full_name}/{method.name}",
            GetMessageClass(method.input_type),
        )
        request = kind(group=group) if "group" in method.input_type.fields_by_name else kind()
        if method.name == "ReadLog":
            request.cluster, request.first = cluster, 1
        elif caller == "admin" and method.name not in ("Status", "Call", "Stream"):
            continue  # these would change the cluster
        requests = [request]
        if method.name == "Call":
            requests += [pb.CallRequest(group=group, query=True, body=body) for body in QUERIES]
        for request in requests:
            with suppress(grpc.aio.AioRpcError):
                call = channel.stream_stream(path)(iter([request.SerializeToString()]), **options)
                yield method.name, await call.read() or b""
            if call.done():
                yield method.name, (await call.details() or "").encode()
            call.cancel()
    stream = channel.stream_stream("/raftlog.pb.Log/Stream")(**options)
    for number, (table, body) in enumerate(product((MACHINE, *TABLES), QUERIES)):
        rows = encode_rows([Query(0, table, 1, body)])
        await stream.write(encode_client_frame(ClientFrame(group=group, first_call=number, queries=rows)))
        while not decode_runs(decode_node_frame(frame := await stream.read()).replies):
            pass
        yield f"Stream to {table}", frame
    stream.cancel()


async def test_only_an_administrator_sees_a_value_that_no_query_returns(tmp_path, monkeypatch):
    routes, complete = [], port.with_head_and_options

    def record(given):
        routes.extend(given := list(given))
        return complete(given)

    for router in (port, front_end):
        monkeypatch.setattr(router, "with_head_and_options", record)
    Authority(tmp_path).certify_node("n1", (), days=1)
    write_list(tmp_path, CALLERS)
    tls = TlsFiles(tmp_path / "ca.pem", tmp_path / "n1.pem", tmp_path / "n1.key", token="admin")
    options = {"tls": tls, "access": tmp_path / "access.toml", "http": HERE, "explains_faults": True}
    credentials = grpc.ssl_channel_credentials((tmp_path / "ca.pem").read_bytes())
    async with member_of_all(
        tmp_path / "data", Counter, {"cards": Cards, "vault": Vault, "sql": Sql}, **options
    ) as server:
        group = server.node.machines.directory.groups_named("cards")[0].group
        async with client_of(server, tmp_path, "writer") as client:
            await client.call(Cards.issue, "gold", MARK)
            await client.outcome(Cards.issue, "", MARK)
            await client.call(Vault.hide, MARK)
            await client.call(Sql.execute, [Statement("create table pins (pin)"), Statement(SLOW_INSERT)])
        async with http_of(server, tmp_path, "admin") as http:
            state = {}
            while MARK not in str(state.get("nodes")) + str(state.get("problems")) + str(
                state.get("figures")
            ):
                state = await (await http.get("/console/state")).json()  # until the handler has failed
            await http.get("/no/such/path")  # lets the front ends build their routers
        assert {"/kv", "/db/query"} <= {route.path for route in routes}
        leaks = {}
        for caller in CALLERS:
            async with (
                http_of(server, tmp_path, caller) as http,
                grpc.aio.secure_channel(server.advertised, credentials) as channel,
            ):
                responses = [each async for each in http_responses(http, routes)]
                responses += [
                    each async for each in grpc_responses(channel, caller, server.node.cluster_id, group)
                ]
            leaks[caller] = {place for place, content in responses if MARK.encode() in content}
    seen = leaks.pop("admin")
    assert leaks == {"reader": set(), "writer": set(), "clerk": set()}
    assert seen >= {
        "/console/state",
        "/console/view",
        "Status",
        "Call",
        "ReadLog",
        "Stream to 1",
        "Stream to 3",
    }
