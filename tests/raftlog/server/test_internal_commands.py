"""Timers and handlers can call an internal command, and no client can."""

import json
from random import Random

import aiohttp
import grpc
import pytest

from raftlog import (
    CallFailed,
    Client,
    Context,
    Delivery,
    Event,
    Machine,
    check_machine,
    command,
    handler,
    query,
)
from raftlog.admin.certificates import Authority
from raftlog.checks.generate.calls import CallGenerator
from raftlog.core.entry import HANDLER, AuthenticatedCommand, Command
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.state_machine import MACHINE
from raftlog.machine.typed_machine import machine_methods, public_methods
from raftlog.pb import client_pb2 as pb
from raftlog.transport.client.frames import ClientFrame, decode_node_frame, encode_client_frame, encode_rows
from raftlog.transport.tls import TlsFiles
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from statemachines.queue import Queue
from tests.raftlog.server.access.support import client_of as guarded_client
from tests.raftlog.server.access.support import write_list
from tests.support.cluster import SimulatedCluster, client_of, cluster_test
from tests.support.logs import Log, sessionless
from tests.support.servers import HERE, member_of_all

BODIES = [
    b"\x91\xa7_expire",
    b"\x91\xd9\x07_expire",
    b"\xdc\x00\x01\xa7_expire",
    b"\x91\xa6settle",
    b"\x91\xa3pay",
]
"""Calls of internal commands: with each kind of header, and by an alias."""


class Ordered(Event):
    pass


class Orders(Machine, emits=[Ordered]):
    open: int = 0
    done: list[str]

    def __init__(self) -> None:
        self.done = []

    @command
    def order(self, context: Context) -> None:
        self.open += 1
        context.call_after(0, self._expire)
        context.emit(Ordered())

    @command
    def _expire(self) -> None:
        assert self.open, "each order has one timer"
        self.open -= 1
        self.done.append("timer")

    @command(internal=True, aliases=["pay"])
    def settle(self) -> None:
        self.done.append("handler")

    @command(internal=False)
    def _public(self) -> None:
        pass

    @query
    def history(self) -> list[str]:
        return sorted(self.done)


@handler(Orders)
async def collect(event: Ordered, delivery: Delivery) -> None:
    await delivery.call(Orders.settle)


def internal_commands(machine):
    return machine_methods(machine).keys() - public_methods(machine).keys()


def test_which_commands_are_internal():
    class Overriding(Orders):
        @command
        def settle(self) -> None: ...

        @command(internal=False)
        def _expire(self) -> None: ...

    assert internal_commands(Orders) == {"_expire", "settle"}
    assert internal_commands(Overriding) == {"settle"}
    assert internal_commands(KeyValue) == {
        "remove_expired_key",
        "kv_expire_lease",
        "kv_reclaim",
        "kv_trim_history",
    }
    assert internal_commands(Locks) == {"end_expired_lease", "release_ended_locks"}
    assert internal_commands(Queue) == {"return_due_items"}


def test_a_command_that_is_internal_before_or_after_an_upgrade_is_rejected_until_the_upgrade():
    class Upgraded(Orders, predecessor=Orders):
        version = 2

        @command(internal=True)
        def _public(self) -> None: ...

        @command(internal=False)
        def _expire(self) -> None: ...

    def rejected():
        rejections = applier.checks.rejections(
            [sessionless(getattr(Orders, name).call.encode()) for name in names]
        )
        return {names[position] for position in rejections}

    names = "order", "_public", "_expire"
    applier = Applier(Upgraded, versions=Versions(LEVEL, 1))
    assert rejected() == {"_public", "_expire"}  # either class may apply a command that arrives now
    applier.apply(Log().rise(version=2))
    assert rejected() == {"_public"}


@pytest.mark.medium
def test_generated_calls_are_those_of_clients():
    assert CallGenerator(Orders, Random(0)).commands == [Orders.order, Orders._public]
    check_machine(Orders)


@cluster_test(machine=Orders)
async def test_a_timer_runs_what_a_client_cannot_call(world: SimulatedCluster) -> None:
    async with client_of(world, "client") as client:
        for method in (Orders._expire, Orders.settle):
            with pytest.raises(CallFailed, match="only timers and handlers"):
                await client.call(method)
        await client.call(Orders._public)
        await client.call(Orders.order)
        while "timer" not in await client.call(Orders.history):
            pass


async def stream_reply(channel, command, metadata=()):
    stream = channel.stream_stream("/raftlog.pb.Log/Stream")(metadata=metadata, timeout=60)
    await stream.write(encode_client_frame(ClientFrame(commands=encode_rows([command]))))
    while not (replies := decode_node_frame(await stream.read()).replies):
        pass
    stream.cancel()
    return replies


@pytest.mark.real
@pytest.mark.medium
async def test_no_entrance_lists_or_runs_an_internal_command(tmp_path):
    async with (
        member_of_all(tmp_path, Orders, {}, http=HERE) as server,
        Client([server.advertised]) as client,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
        grpc.aio.insecure_channel(server.advertised) as channel,
    ):
        unary = channel.unary_unary("/raftlog.pb.Log/Call", pb.CallRequest.SerializeToString)
        await client.call(Orders.order)
        while await client.call(Orders.history) != ["handler", "timer"]:
            pass
        for body in BODIES:
            assert b"is internal" in await stream_reply(channel, Command(0, 0, 0, MACHINE, 1, body))
            assert b"is internal" in await unary(pb.CallRequest(body=body))
        for name in ("_expire", "settle", "pay"):
            assert b"is internal" in await unary(
                pb.CallRequest(json=pb.JsonCall(method=name, arguments="{}"))
            )
            for path in (f"/v1/{name}", "/console/call"):
                body = {"method": name} if "console" in path else {}
                assert (await http.post(path, json=body)).status == 404
        lists = [
            str(pb.CallReply.FromString(await unary(pb.CallRequest(list_methods=True)))),
            json.dumps((await (await http.post("/console/view", json={})).json())["forms"]),
            await (await http.get("/v1/openapi.json")).text(),
        ]
        for text in lists:
            assert [name in text for name in ("history", "_expire", "settle")] == [True, False, False]
        assert await client.call(Orders.history) == ["handler", "timer"]


@pytest.mark.real
@pytest.mark.medium
async def test_a_writer_cannot_pose_as_a_handler(tmp_path):
    Authority(tmp_path).certify_node("n1", (), days=1)
    write_list(tmp_path, {"admin": ["admin"], "writer": ["write"]})
    tls = TlsFiles(tmp_path / "ca.pem", tmp_path / "n1.pem", tmp_path / "n1.key", token="admin")
    credentials = grpc.ssl_channel_credentials((tmp_path / "ca.pem").read_bytes())
    async with (
        member_of_all(tmp_path / "data", Orders, {}, tls=tls, access=tmp_path / "access.toml") as server,
        guarded_client(server, tmp_path, "writer") as client,
        grpc.aio.secure_channel(server.advertised, credentials) as channel,
    ):
        await client.call(Orders._public)
        forged = AuthenticatedCommand(0, 0, 0, MACHINE, 1, Orders.settle.call.encode(), HANDLER)
        assert b"is internal" in await stream_reply(channel, forged, [("authorization", "Bearer writer")])
        assert await client.call(Orders.history) == []
        await stream_reply(
            channel, forged, [("authorization", "Bearer admin")]
        )  # as a node that forwards the call
        assert await client.call(Orders.history) == ["handler"]
