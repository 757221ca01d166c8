"""Sends the same call through each entrance of a real server."""

import asyncio
import json
import ssl
import sys
from contextlib import asynccontextmanager, closing
from io import BytesIO
from struct import pack, unpack

import grpc
from aiohttp import web

from raftlog import CallError, CallFailed, CallUnknown, FrontEndRoute, Machine, command, query
from raftlog.admin.certificates import Authority
from raftlog.core.versions import LEVEL
from raftlog.machine.call_errors import CallForbidden
from raftlog.pb import client_pb2 as pb
from raftlog.server.runtime.internal_errors import INTERNAL_ERROR
from raftlog.transport.tls import TlsFiles
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from statemachines.topics.errors import Code
from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.schema import read_message, write_message
from statemachines.topics.messages import Part
from tests.raftlog.server.access.support import client_of, http_of, write_list
from tests.raftlog.server.front_end.support import port_of
from tests.statemachines.topics.record_batches import batch
from tests.support.polling import until
from tests.support.servers import HERE, member_of_all

CALLERS = {"admin": ["admin"], "writer": ["write"], "other": ["write"], "reader": ["read"]}
STATUSES = {
    200: "ok",
    400: "invalid",
    403: "forbidden",
    413: "too large",
    422: "key reused",
    500: "internal error",
}


class Texts(Machine):
    http_front_end = f"{__name__}:ROUTES"
    tcp_front_end = f"{__name__}:TextsFrontEnd"
    added: int = 0

    @command
    def add(self, text: str) -> None:
        self.added += 1

    @query
    def count(self) -> int:
        return self.added


async def add_text(node, request):
    await raise_if_asked(await request.text())
    await node.call(Texts.add, await request.text())
    return web.Response()


async def add_twice(node, request):
    await asyncio.gather(node.call(Texts.add, "same"), node.call(Texts.add, "same"))
    return web.Response()


async def raise_if_asked(text):
    if text == "exit":
        sys.exit(1)
    if text == "cancel":
        (task := asyncio.create_task(asyncio.sleep(9))).cancel()
        await task


ROUTES = [
    FrontEndRoute("POST", "/texts", "write", add_text, name="add"),
    FrontEndRoute("POST", "/twice", "write", add_twice, name="twice"),
]


class TextsFrontEnd:
    logs_clients_in = True

    def __init__(self, node):
        self.node = node

    async def run(self):
        pass

    async def serve(self, reader, writer):
        text = await reader.readexactly(int(await reader.readline()))
        await raise_if_asked(text.decode())
        try:
            await self.node.call(0, Texts.add, text.decode())
            writer.write(b"ok")
        except CallError as error:
            writer.write(b"forbidden" if isinstance(error, CallForbidden) else word_for(str(error)).encode())
        await writer.drain()


def word_for(message):
    phrases = {
        "over the limit": "too large",
        "do not fit into one message": "too large",
        "larger than max": "too large",
        "needs the role": "forbidden",
        "different command": "key reused",
        INTERNAL_ERROR: "internal error",
    }
    return next((word for phrase, word in phrases.items() if phrase in message), message)


class Entrances:
    """One node with every port, and a method for each entrance."""

    def __init__(self, server, directory):
        self.server, self.directory = server, directory

    async def stream(self, text, caller, key):
        async with client_of(self.server, self.directory, caller) as client:
            try:
                await client.options(idempotency_key=key).call(Texts.add, text)
            except (CallFailed, CallUnknown) as error:
                return word_for(str(error))
        return "ok"

    async def unary(self, text, caller, key):
        call = pb.JsonCall(method="add", arguments=json.dumps({"text": text}), idempotency_key=key)
        credentials = TlsFiles(self.directory / "ca.pem", token=caller).channel_credentials()
        async with grpc.aio.secure_channel(self.server.advertised, credentials) as channel:
            try:
                reply = await channel.unary_unary("/raftlog.pb.Log/Call")(
                    pb.CallRequest(json=call).SerializeToString()
                )
            except grpc.aio.AioRpcError as error:
                return word_for(error.details())
        reply = pb.CallReply.FromString(reply)
        return "ok" if reply.outcome == pb.OUTCOME_OK else word_for(reply.reason)

    async def http(self, method, path, body, caller, key):
        content = body.encode() if isinstance(body, str) else json.dumps(body).encode()
        async with http_of(self.server, self.directory, caller) as http:
            headers = {"Idempotency-Key": key} if key else {}
            async with http.request(method, path, data=BytesIO(content), headers=headers) as response:
                return STATUSES[response.status], await response.text()

    async def v1(self, text, caller, key):
        return (await self.http("POST", "/v1/add", {"text": text}, caller, key))[0]

    async def route(self, text, caller, key):
        return (await self.http("POST", "/texts", text, caller, key))[0]

    async def kv(self, text, caller, key):
        return (await self.http("PUT", "/kv/text", text, caller, key))[0]

    async def rqlite(self, text, caller, key):
        return (await self.http("POST", "/db/execute", [["insert into t values (?)", text]], caller, key))[0]

    async def console(self, text, caller, key):
        form = {"method": "add", "typed": {"text": text}}
        word, page = await self.http("POST", "/console/call?machine=texts", form, caller, key)
        return (
            word_for(page.replace("Internal", "internal"))
            if word == "ok" and "returned" not in page
            else word
        )

    @asynccontextmanager
    async def connection(self, port, caller):
        context = ssl.create_default_context(cafile=self.directory / "ca.pem")
        context.load_cert_chain(self.directory / f"{caller}.pem", self.directory / f"{caller}.key")
        reader, writer = await asyncio.open_connection("127.0.0.1", port_of(self.server, port), ssl=context)
        with closing(writer):
            yield reader, writer

    async def front_end(self, text, caller, key):
        async with self.connection(0, caller) as (reader, writer):
            writer.write(f"{len(text)}\n{text}".encode())
            return (await reader.read()).decode() or "internal error"

    async def kafka(self, text, caller, key):
        request = bytearray(pack(">hhih", 0, 7, 1, -1))
        topic = {"name": "t", "partitions": [{"partition": 0, "records": batch(text.encode())}]}
        write_message(APIS[0].request, 7, request, {"acks": -1, "topics": [topic]}, flexible=False)
        async with self.connection(1, caller) as (reader, writer):
            writer.write(pack(">i", len(request)) + request)
            if not (size := await reader.read(4)):
                return "internal error"
            response = await reader.readexactly(*unpack(">i", size))
        [part] = read_message(APIS[0].response, 7, response, 4, flexible=False)["topics"][0]["partitions"]
        return {
            Code.NONE: "ok",
            Code.MESSAGE_TOO_LARGE: "too large",
            Code.TOPIC_AUTHORIZATION_FAILED: "forbidden",
        }[part["error"]]

    async def stored(self):
        """Return the number of texts that all state machines have stored."""
        async with self.server.client() as client:
            [rows] = await client.call(Sql.select, [Statement("select count(*) from t")])
            [part] = await client.call(Topics.read, [Part("t", 0, 0, 1)], 1)
            value = await client.call(KeyValue.get, "text")
            return (
                await client.call(Texts.count) + rows.rows[0][0] + part.end + (value.version if value else 0)
            )

    async def send(self, entrance, text="hello", caller="writer", key=None):
        """Return the outcome of a request, and how many texts it has stored."""
        before = await self.stored()
        return await getattr(self, entrance)(text, caller, key), await self.stored() - before


WITH_KEYS = ["stream", "unary", "v1", "route", "console", "kv", "rqlite"]
ALL = [*WITH_KEYS, "front_end", "kafka"]


@asynccontextmanager
async def entrances(directory):
    authority = Authority(directory)
    authority.certify_node("n1", (), days=1)
    for name in CALLERS:
        authority.certify_client(name, days=1)
    write_list(directory, CALLERS)
    tls = TlsFiles(directory / "ca.pem", directory / "n1.pem", directory / "n1.key", token="admin")
    ports = {"http": HERE, "front_end": HERE, "machine_front_ends": {"topics": HERE}}
    machines = {"kv": KeyValue, "sql": Sql, "topics": Topics}
    async with member_of_all(
        directory / "data", Texts, machines, tls=tls, access=directory / "access.toml", **ports
    ) as server:
        node = server.node
        await until(
            lambda: all(node.status(group).membership.versions.level == LEVEL for group in node.groups())
        )
        async with server.client() as client:
            await client.call(Sql.execute, [Statement("create table t(a)")])
            await client.call(Topics.create, "t", 1, {})
        yield Entrances(server, directory)
