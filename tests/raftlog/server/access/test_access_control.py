"""Roles that are limited to a machine or a topic hold on every way in."""

import asyncio
import json
import ssl
from contextlib import AsyncExitStack, nullcontext
from itertools import product
from operator import itemgetter

import msgspec
import pytest

from raftlog import NOW, CallFailed, Kind, SubscriptionRefused, command, encode_call
from raftlog.machine.as_json.json_calls import arguments_form
from raftlog.machine.atomic.paging import PageQuery
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.state_machine import GROUPS, MACHINE, SESSIONS, TIMERS
from raftlog.machine.typed_machine import machine_methods
from raftlog.pb import client_pb2 as pb
from raftlog.server.access import Access, AccessRole, Permit, identify_caller
from raftlog.transport.client.grpc_link import GrpcDialer, UnaryCallFailed
from raftlog.transport.tls import TlsFiles
from statemachines.kv import Changed, KeyValue
from statemachines.sql import Sql
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Committed
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.link_state import EventsLink, FillLink, TableLink
from statemachines.topics.messages import Commit, Part
from tests.integration.groups.machines import Notes, Written
from tests.raftlog.server.access.support import CALLERS, change_list, client_of, guarded, http_of, write_list
from tests.raftlog.server.front_end.support import port_of
from tests.raftlog.server.fuzz.machines import Shop
from tests.raftlog.server.unary_calls import json_request
from tests.statemachines.topics.raw_client import Connection
from tests.statemachines.topics.record_batches import batch
from tests.support.processes import raftlog

pytestmark = pytest.mark.real

OFFSET = Committed(0, 0, "")

CALLS = [
    # machine, method, arguments, who may call it besides `admin`
    ("kv", KeyValue.put, ("k", b"v"), ""),
    ("kv", KeyValue.get, ("k",), "reader"),
    ("notes", Notes.note, ("a",), "clerk"),
    ("notes", Notes.all, (), "reader clerk"),
    ("drafts", Notes.note, ("a",), ""),
    ("drafts", Notes.all, (), "reader"),
    ("sql", Sql.execute, ([],), ""),
    ("sql", Sql.select, ([],), "reader clerk"),
    ("topics", Topics.create, ("orders", 1, {}), "broker checkout"),
    ("topics", Topics.create, ("orders.eu", 1, {}), "broker"),
    ("topics", Topics.create, ("group:billing", 1, {}), "broker"),
    ("topics", Topics.append, ("orders", 0, batch(b"x")), "broker checkout"),
    ("topics", Topics.append, ("", 0, batch(b"x")), "broker"),
    ("topics", Topics.delete, ("Orders",), "broker"),
    ("topics", Topics.read, ([Part("orders", 0, 0, 9)], 9), "reader broker checkout billing"),
    ("topics", Topics.read, ([Part("orders", 0, 0, 9), Part("orders.eu", 0, 0, 9)], 9), "reader broker"),
    ("topics", Topics.topics, (["orders"],), "reader broker checkout billing"),
    ("topics", Topics.topics, (), "reader broker"),
    ("topics", Topics.sizes, (), "reader broker"),
    ("topics", Topics.brokers, (), "reader broker checkout billing"),
    ("topics", Topics.announce, (9, "127.0.0.1", 1), "broker"),
    ("topics", Topics.expire, (), "broker"),
    ("topics", Topics.commit, ("billing", "", -1, None, [Commit("orders", 0, OFFSET)]), "broker billing"),
    ("topics", Topics.commit, ("billing", "", -1, None, [Commit("orders.eu", 0, OFFSET)]), "broker"),
    ("topics", Topics.delete_group, ("orders",), "broker"),
]


async def by_stream(stack, server, directory, caller):
    client = await stack.enter_async_context(client_of(server, directory, caller))

    async def is_allowed(machine, method, arguments):
        outcome = await client.machine(machine).outcome(method, *arguments)
        assert not isinstance(outcome, CallFailed) or "this needs the role" in str(outcome), outcome
        return not isinstance(outcome, CallFailed)

    return is_allowed


def as_json(method, arguments):
    call = method.call.decode(encode_call(method, *arguments))
    return json.dumps(arguments_form(method).write(call))


async def by_unary_call(stack, server, directory, caller, *, is_raw=False):
    dialer = GrpcDialer(tls=TlsFiles(directory / "ca.pem", token=caller))
    stack.push_async_callback(dialer.close)

    async def is_allowed(machine, method, arguments):
        if is_raw:
            group, body = server.node.machines.directory.named(machine).group, encode_call(method, *arguments)
            request = pb.CallRequest(group=group, body=body, query=method.call.is_query)
        else:
            request = json_request(method.name, as_json(method, arguments), machine=machine)
        try:
            reply = await dialer.call(
                server.advertised, "/raftlog.pb.Log/Call", request.SerializeToString(), timeout=60
            )
        except UnaryCallFailed as error:
            if "this needs the role" not in str(error):
                raise
            return False
        assert pb.CallReply.FromString(reply).outcome in (pb.OUTCOME_OK, pb.OUTCOME_ERROR)
        return True

    return is_allowed


async def by_raw_unary_call(*arguments):
    return await by_unary_call(*arguments, is_raw=True)


async def by_http(stack, server, directory, caller):
    http = await stack.enter_async_context(http_of(server, directory, caller))

    async def is_allowed(machine, method, arguments):
        answer = await http.post(f"/machines/{machine}/v1/{method.name}", data=as_json(method, arguments))
        assert answer.status in (200, 409, 403), await answer.text()
        return answer.status != 403

    return is_allowed


@pytest.mark.medium
@pytest.mark.parametrize(
    "way",
    [
        by_stream,
        by_http,
        *(pytest.param(each, marks=pytest.mark.slow) for each in (by_unary_call, by_raw_unary_call)),
    ],
)
async def test_each_call_is_for_its_roles_only(tmp_path, way):
    async with guarded(tmp_path) as server, AsyncExitStack() as stack:
        callers = {caller: await way(stack, server, tmp_path, caller) for caller in CALLERS}
        for *call, allowed in CALLS:
            found = [caller for caller, is_allowed in callers.items() if await is_allowed(*call)]
            assert found == ["admin", *allowed.split()], call


@pytest.mark.medium
async def test_the_calls_of_one_frame_are_decided_each(tmp_path):
    async with guarded(tmp_path) as server, client_of(server, tmp_path, "checkout") as client:
        names = ["other", "orders", "other", "orders"]
        made = await client.outcomes(Topics.create, [(name, 1, {}) for name in names])
        assert [type(each).__name__ for each in made] == [
            "CallFailed",
            "Ok",
            "CallFailed",
            TopicsError.__name__,
        ]
        seen = await client.outcomes(Topics.topics, [([name],) for name in names])
        assert [isinstance(each, CallFailed) for each in seen] == [True, False, True, False]


@pytest.mark.medium
async def test_a_query_for_administrators_cannot_hide_among_other_queries(tmp_path):
    allowed = MACHINE, encode_call(KeyValue.count)
    rows, timers = (MACHINE, PageQuery("_items").encode_call()), (TIMERS, encode_call(Timers.pending))
    async with guarded(tmp_path) as server, client_of(server, tmp_path, "reader") as client:
        await client.call(KeyValue.count)
        for frame in product((allowed, rows, timers), repeat=3):
            # Queries that start in the same iteration of the event loop share a frame.
            reads = (client.options(machine=number).read(body) for number, body in frame)
            results = await asyncio.gather(*reads, return_exceptions=True)
            assert ["needs the role admin" in str(each) for each in results] == [
                query is not allowed for query in frame
            ]


@pytest.mark.medium
async def test_the_tables_beside_a_machine_are_not_for_limited_roles(tmp_path):
    calls = [
        ("clerk", "notes", SESSIONS, encode_call(Sessions.open), False, True),
        ("clerk", "notes", SESSIONS, encode_call(Sessions.expire), False, False),
        ("clerk", "sql", SESSIONS, encode_call(Sessions.open), False, False),
        ("clerk", "kv", SESSIONS, encode_call(Sessions.close, 1), False, False),
        ("clerk", "notes", TIMERS, encode_call(Timers.resume), False, False),
        ("admin", "notes", TIMERS, encode_call(Timers.pending, 1), True, True),
        ("reader", "notes", TIMERS, encode_call(Timers.pending, 1), True, False),
        ("clerk", "notes", TIMERS, encode_call(Timers.pending, 1), True, False),
        ("clerk", "drafts", TIMERS, encode_call(Timers.pending, 1), True, False),
        ("checkout", "topics", TIMERS, encode_call(Timers.pending, 1), True, False),
        ("clerk", "kv", GROUPS, b"\x90", False, False),
        ("clerk", "notes", 7, b"\x90", False, False),
        ("checkout", "topics", 1, b"\xc1", False, False),
        ("checkout", "topics", 1, encode_call(Topics.brokers), False, False),
    ]
    async with guarded(tmp_path) as server:
        for caller, machine, number, body, is_query, is_allowed in calls:
            async with client_of(server, tmp_path, caller) as client:
                raw = client.machine(machine).options(machine=number)
                with nullcontext() if is_allowed else pytest.raises(CallFailed, match="this needs the role"):
                    assert (await (raw.read if is_query else raw.execute)(body)).kind is Kind.OK


class Mirrored(Topics):
    @command
    def delete(self, name: str) -> None:
        self._topics.clear()


def test_a_method_that_a_subclass_overrides_needs_the_whole_machine(tmp_path):
    write_list(tmp_path, CALLERS)
    permit = Permit(Access(tmp_path / "access.toml"), identify_caller(["checkout"], ""))
    for method, arguments, is_allowed in (("delete", (), False), ("extend", (2,), True)):
        body = encode_call(machine_methods(Mirrored)[method], "orders", *arguments)
        assert (permit.why_call_denied(AccessRole.WRITE, "topics", Mirrored, body) is None) is is_allowed


@pytest.mark.parametrize(
    "link, roles",
    [
        (TableLink(name="a", topic="t", machine="sql", table="x"), ["write:topics/t", "write:sql"]),
        (EventsLink(name="a", topic="t", machine="notes"), ["write:topics", "read:notes"]),
        (
            FillLink(name="a", topic="t", machine="sql", table="x", refused="r"),
            ["read:topics/t", "write:topics/r", "write:sql"],
        ),
    ],
)
def test_a_link_needs_the_roles_for_both_ends(tmp_path, link, roles):
    callers = {f"without{at}": [*roles[:at], *roles[at + 1 :]] for at in range(len(roles))}
    write_list(tmp_path, callers | {"all": roles})
    for caller in (*callers, "all"):
        permit = Permit(Access(tmp_path / "access.toml"), identify_caller([caller], ""))
        refusal = permit.why_call_denied(
            AccessRole.WRITE, "topics", Topics, encode_call(Topics.add_link, link)
        )
        assert (refusal is None) is (caller == "all"), (caller, refusal)


PAGES = [
    ("GET", "/machines/kv/v1/events", "reader"),
    ("GET", "/v1/events?kind=Written", "reader clerk"),
    ("GET", "/machines/drafts/v1/events", "reader"),
    ("GET", "/db/query?q=select+1", "reader clerk"),
    ("HEAD", "/machines/sql/db/backup", "reader clerk"),
    ("POST", "/db/execute", ""),
    ("POST", "/machines/sql/db/request", ""),
    ("GET", "/machines/topics/v1/openapi.json", "reader broker checkout billing"),
    *(("GET", path, "reader") for path in ("/", "/console/state", "/status", "/metrics")),
]


@pytest.mark.medium
async def test_each_page_is_for_its_roles_only(tmp_path):
    async with guarded(tmp_path) as server, AsyncExitStack() as stack:
        sessions = {
            name: await stack.enter_async_context(http_of(server, tmp_path, name)) for name in CALLERS
        }
        await sessions["admin"].post("/v1/note", json={"line": "a"})
        for method, path, allowed in PAGES:
            for caller, http in sessions.items():
                async with http.request(
                    method, path, json=["select 1"] if method == "POST" else None
                ) as answer:
                    assert answer.status == (200 if caller in ["admin", *allowed.split()] else 403), (
                        caller,
                        path,
                    )
        paths = (await (await sessions["clerk"].get("/v1/openapi.json")).json())["paths"]
        assert {path.split("/")[2] for path in paths} == {"notes", "sql"}
        async with http_of(server, tmp_path, "stranger") as http:
            assert [(await http.get(path)).status for path in ("/db/query?machine=x", "/v1/events")] == [
                401,
                401,
            ]


@pytest.mark.medium
async def test_the_console_goes_by_the_same_roles(tmp_path):
    async with guarded(tmp_path) as server, AsyncExitStack() as stack:
        sessions = {
            name: await stack.enter_async_context(http_of(server, tmp_path, name)) for name in CALLERS
        }

        async def allowed(path, **wanted):
            answers = {
                name: await http.post(f"/console/{path}", json=wanted) for name, http in sessions.items()
            }
            return " ".join(name for name, answer in answers.items() if answer.status != 403)

        assert await allowed("view?machine=sql") == "admin reader clerk"
        assert await allowed("view?machine=sql", at="latest") == "admin"
        assert await allowed("call?machine=notes", method="all", at="latest") == "admin"
        assert await allowed("call?machine=kv", method="delete", typed={"key": "k"}) == "admin"
        assert await allowed("call?machine=topics", method="delete", typed={"name": "a"}) == "admin broker"
        view = await (
            await sessions["reader"].post(
                "/console/view?machine=sql", json={"parameters": {"sql": "create table t (a)"}}
            )
        ).text()
        assert ('"action"' in view, "needs the write role" in view) == (False, True)


@pytest.mark.medium
async def test_open_streams_lose_a_machine_and_keep_the_others(tmp_path):
    async with (
        guarded(tmp_path) as server,
        client_of(server, tmp_path, "admin") as admin,
        client_of(server, tmp_path, "clerk") as clerk,
        http_of(server, tmp_path, "clerk") as http,
    ):
        with pytest.raises(SubscriptionRefused, match="needs the role read:kv"):
            await anext(clerk.subscribe(Changed))
        await clerk.call(Notes.note, "before")
        written, events = clerk.subscribe(Written), await http.get("/machines/notes/v1/events")
        assert (await anext(written)).line == "before"
        await events.content.readuntil(b"before")
        async with clerk.subscribe(Written, start=NOW) as later:
            assert later.position > written.at

        change_list(server, tmp_path, clerk=["write:sql"])
        await admin.call(Notes.note, "after")
        with pytest.raises(SubscriptionRefused, match="needs the role read:notes"):
            await anext(written)
        assert b"after" not in await events.read()
        for call in ((Notes.all,), (Notes.note, "late")):
            with pytest.raises(CallFailed, match="only the role write:sql"):
                await clerk.call(*call)
        assert await clerk.call(Sql.execute, []) == []

        flags = ("--node", server.advertised, "--tls-ca", tmp_path / "ca.pem", "--token", "clerk", "--json")
        done = await asyncio.to_thread(raftlog, "sql", "create table t (a)", *flags)
        assert done.code == 0, json.loads(done.out)


def _partitions(part):
    return [{"name": name, "partitions": [{"partition": 0, **part}]} for name in ("orders", "secret")]


def _codes(answer):
    return [topic["partitions"][0]["error"] for topic in answer["topics"]]


def _names(answer):
    return [topic["name"] for topic in answer["topics"]]


def _errors(key):
    return lambda answer: [each["error"] for each in answer[key]]


OK, TOPIC, GROUP = Code.NONE, Code.TOPIC_AUTHORIZATION_FAILED, Code.GROUP_AUTHORIZATION_FAILED
CLUSTER = Code.CLUSTER_AUTHORIZATION_FAILED
BOTH = ["orders", "secret"]
PRODUCE = (0, 8, {"acks": -1, "topics": _partitions({"records": batch(b"x")})}, _codes)
FETCH = (1, 11, {"max_bytes": 999, "topics": _partitions({"max_bytes": 999})}, _codes)
SETTINGS = {"resources": [{"kind": 2, "name": each} for each in BOTH]}
COMMIT = {"generation": -1, "topics": _partitions({})[:1]}
TILL, TRANSACTION = {"transactional_id": "till"}, Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
_NUMBERS = [{"name": name, "partitions": [0]} for name in BOTH]
REQUESTS = [
    # key, version, request, what to take of the answer, and that for each caller
    (3, 8, {"topics": BOTH, "create": True}, _errors("topics"), {"checkout": [OK, TOPIC], "broker": [OK, OK]}),
    (3, 8, {"topics": None}, _names, {"billing": ["orders"], "reader": BOTH}),
    (3, 8, {"topics": ["new"], "create": True}, _errors("topics"), {"reader": [Code.UNKNOWN_TOPIC_OR_PARTITION]}),
    (*PRODUCE, {"broker": [OK, OK], "checkout": [OK, TOPIC], "billing": [TOPIC] * 2, "reader": [TOPIC] * 2}),
    (*FETCH, {"billing": [OK, TOPIC], "reader": [OK, OK]}),
    (2, 5, {"topics": _partitions({"time": -1})}, _codes, {"billing": [OK, TOPIC]}),
    (21, 1, {"topics": _partitions({})}, _codes, {"checkout": [OK, TOPIC]}),
    (20, 3, {"topics": BOTH}, _errors("topics"), {"billing": [TOPIC, TOPIC]}),
    (32, 2, SETTINGS, _errors("resources"), {"billing": [OK, TOPIC]}),
    (33, 1, SETTINGS, _errors("resources"), {"checkout": [OK, TOPIC]}),
    (35, 1, {"topics": None}, lambda got: _names(got["disks"][0]), {"billing": ["orders"]}),
    (22, 1, {"transactional_id": None}, itemgetter("error"), {"checkout": OK, "reader": CLUSTER}),
    (22, 4, {**TILL, "timeout_ms": 60_000}, itemgetter("error"), {"checkout": TRANSACTION, "broker": OK}),
    (24, 3, {**TILL, "topics": _NUMBERS}, _codes, {"checkout": [Code.OPERATION_NOT_ATTEMPTED, TOPIC]}),
    (24, 3, {**TILL, "topics": _NUMBERS[:1]}, _codes, {"checkout": [TRANSACTION]}),
    (25, 3, {**TILL, "group": "billing"}, itemgetter("error"), {"checkout": GROUP, "billing": TRANSACTION}),
    (28, 3, {**TILL, "group": "billing", **COMMIT}, _codes, {"checkout": [GROUP], "billing": [TRANSACTION]}),
    (26, 3, TILL, itemgetter("error"), {"checkout": TRANSACTION, "reader": TRANSACTION}),
    (27, 1, {"markers": [{"topics": _NUMBERS}]}, lambda got: _codes(got["markers"][0]), {"checkout": [CLUSTER] * 2}),
    (61, 0, {"topics": _NUMBERS}, _codes, {"billing": [OK, TOPIC]}),
    (65, 0, {"ids": ["till"]}, _errors("transactions"), {"checkout": [TRANSACTION], "reader": [OK]}),
    (66, 1, {}, lambda got: len(got["transactions"]), {"checkout": 0, "reader": 1}),
    (8, 7, {"group": "billing", **COMMIT}, _codes, {"billing": [OK], "checkout": [GROUP]}),
    (8, 7, {"group": "audit", **COMMIT}, _codes, {"billing": [GROUP], "broker": [OK]}),
    (9, 5, {"group": "audit", "topics": None}, lambda got: (got["error"], got["topics"]), {"billing": (GROUP, [])}),
    (11, 3, {"group": "audit", "session_ms": 1000}, itemgetter("error"), {"billing": GROUP}),
    (15, 4, {"groups": ["billing", "audit"]}, _errors("groups"), {"billing": [OK, GROUP]}),
    (47, 0, {"group": "billing", **COMMIT}, itemgetter("error"), {"billing": OK, "reader": GROUP}),
    (16, 2, {}, lambda got: [each["group"] for each in got["groups"]], {"billing": ["billing"], "checkout": []}),
]  # fmt: skip


def kafka_connection(directory, port, caller):
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    context.load_cert_chain(directory / f"{caller}.pem", directory / f"{caller}.key")
    connection = Connection(f"127.0.0.1:{port}")
    connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
    connection.socket.settimeout(60)
    return connection


@pytest.mark.medium
async def test_each_request_of_kafka_is_for_its_roles_only(tmp_path):
    async with guarded(tmp_path) as server, AsyncExitStack() as stack:
        connections = {
            caller: stack.enter_context(
                await asyncio.to_thread(kafka_connection, tmp_path, port_of(server), caller)
            )
            for caller in CALLERS
        }

        async def ask(caller, key, version, request, take):
            return take(await asyncio.to_thread(connections[caller].ask, key, version, request))

        connections["clerk"].send(3, 8, {"topics": []})
        assert await asyncio.to_thread(connections["clerk"].ended)
        for *request, expected in REQUESTS:
            assert {caller: await ask(caller, *request) for caller in expected} == expected, request
        change_list(server, tmp_path, checkout=["read:topics/secret"])
        assert await ask("checkout", *PRODUCE) == [TOPIC, TOPIC]
        assert await ask("checkout", *FETCH) == [TOPIC, OK]
        change_list(server, tmp_path, checkout=["write:topics/transaction:till"])
        assert await ask("checkout", 22, 4, {**TILL, "timeout_ms": 60_000}, itemgetter("error")) == OK


@pytest.mark.slow
async def test_librdkafka_produces_and_consumes_with_limited_roles(tmp_path):
    import confluent_kafka as kafka

    def settings(port, caller):
        files = {"ca": "ca.pem", "certificate": f"{caller}.pem", "key": f"{caller}.key"}
        located = {f"ssl.{what}.location": str(tmp_path / name) for what, name in files.items()}
        return {"bootstrap.servers": f"127.0.0.1:{port}", "security.protocol": "ssl", **located}

    def use(port):
        codes = {}
        producer = kafka.Producer({**settings(port, "checkout"), "enable.idempotence": True})
        for topic in BOTH:
            producer.produce(
                topic, b"tea", on_delivery=lambda e, sent: codes.update({sent.topic(): e and e.code()})
            )
        assert producer.flush(60) == 0
        assert codes == {"orders": None, "secret": TOPIC}
        consumer = kafka.Consumer(
            {**settings(port, "billing"), "group.id": "billing", "auto.offset.reset": "earliest"}
        )
        try:
            consumer.subscribe(["orders"])
            assert consumer.poll(60).value() == b"tea"
            assert consumer.commit(asynchronous=False)[0].error is None
        finally:
            consumer.close()

    async with guarded(tmp_path) as server:
        await asyncio.to_thread(use, port_of(server))


def test_arguments_that_raise_while_they_are_decoded_need_the_role_for_the_whole_machine(tmp_path):
    (tmp_path / "access.toml").write_text('["write:shop/a"]\nnames = ["*"]\n')
    permit = Permit(Access(tmp_path / "access.toml"), identify_caller([], ""))

    def denial(count):
        body = msgspec.msgpack.encode(["buy", {"user": "a", "count": count}])
        return permit.why_call_denied(AccessRole.WRITE, "shop", Shop, body)

    assert denial(1) is None
    assert "needs the role write:shop," in denial(-1)
