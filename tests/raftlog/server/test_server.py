"""One server: waiting, initialisation, restarts, clean stops, and the errors when it cannot start."""

import asyncio
import shutil
import socket
from pathlib import Path
from typing import Any, cast

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from raftlog.admin import Operator, Refused
from raftlog.core.entry import Command
from raftlog.core.ids import ClusterId, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.machine.calls import encode_call
from raftlog.server import Address, CannotServe, Server
from raftlog.server.admin_service import AlreadyInitialised
from raftlog.storage import DirectoryIdentity, LocalDisk, StorageRefused
from raftlog.storage.directory.identity import load_identity, save_identity
from raftlog.transport.client.frames import (
    ClientFrame,
    decode_node_frame,
    decode_runs,
    encode_client_frame,
    encode_rows,
)
from raftlog.transport.client.grpc_link import GrpcDialer, UnaryCallFailed
from raftlog.transport.client.link import LinkBroken
from raftlog.transport.peer.handshake import NO_CLUSTER
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.raftlog.recovery.backup.samples import RESTORED_1
from tests.raftlog.server.unary_calls import call
from tests.support.polling import until
from tests.support.servers import CLUSTER, member, options

pytestmark = pytest.mark.real


async def health(address: str, service: str) -> str:
    async with grpc.aio.insecure_channel(address) as channel:
        stub: Any = health_pb2_grpc.HealthStub(channel)
        reply = await stub.Check(health_pb2.HealthCheckRequest(service=service))
    return health_pb2.HealthCheckResponse.ServingStatus.Name(reply.status)


async def test_a_node_with_a_fresh_directory_waits_and_tells_clients_what_to_do(tmp_path: Path) -> None:
    async with Server(options(tmp_path / "n1")) as server, Operator() as operator:
        address = server.advertised
        status = await operator.status(address)
        assert (status.cluster_id, status.name, status.node_id) == (NO_CLUSTER, "n1", server.node_id)
        assert (server.waiting, server.node, status.serving) == (True, None, False)
        assert [await health(address, service) for service in ("", "raftlog.pb.Log", "raftlog.pb.Admin")] == [
            "NOT_SERVING",
            "NOT_SERVING",
            "SERVING",
        ]
        with pytest.raises(UnaryCallFailed, match=r"waits to be initialised.*raftlog init") as refused:
            await call(address, "add", 1)
        assert refused.value.code is grpc.StatusCode.FAILED_PRECONDITION
        with pytest.raises(LinkBroken, match="run `raftlog init`"):
            await dial_and_receive(address)


async def dial_and_receive(address: str) -> None:
    """On a busy host, gRPC may report a rejected stream's status only after its empty metadata."""
    link = await GrpcDialer().dial(address)
    try:
        await link.receive()
    finally:
        await link.close()


@pytest.mark.medium
async def test_a_member_keeps_its_id_and_state_and_leaving_ends_watches_and_frees_the_port(
    tmp_path: Path,
) -> None:
    async with member(tmp_path / "n1") as server:
        node, address, port = server.node_id, server.advertised, server.address.port
        (group,) = server.status().groups
        assert (server.status().cluster_id, group.role, group.membership.voters) == (
            CLUSTER,
            "leader",
            (node,),
        )
        assert (await call(address, "add", 3)).result_json == "3"
        assert await health(address, "") == "SERVING"
        channel = grpc.aio.insecure_channel(address)
        watch = cast(Any, health_pb2_grpc.HealthStub(channel)).Watch(
            health_pb2.HealthCheckRequest(service="")
        )
        await watch.read()
    while await watch.read() is not grpc.aio.EOF:
        pass
    await channel.close()
    async with member(tmp_path / "n1", listen=Address("127.0.0.1", port)) as server:
        assert server.node_id == node
        assert (await call(address, "add", 4)).result_json == "7"


@pytest.mark.medium
async def test_a_log_written_for_another_machine_is_refused(tmp_path: Path) -> None:
    async with Server(options(tmp_path)):
        pass
    async with Server(options(tmp_path, KeyValue)) as server:  # no log yet: nothing speaks against it
        assert server.waiting
    async with member(tmp_path):
        pass
    with pytest.raises(StorageRefused, match=r"by the state machine 'Counter'.*started with 'KeyValue'"):
        async with Server(options(tmp_path, KeyValue)):
            pass
    disk = LocalDisk(tmp_path)  # the first releases did not write the machine's name
    found = await load_identity(disk)
    await save_identity(disk, DirectoryIdentity(found.node, found.cluster))
    await disk.close()
    async with member(tmp_path) as server:
        assert server._context.directory.identity == found


async def test_repeating_an_initialisation_succeeds_and_a_different_one_is_refused(tmp_path: Path) -> None:
    def record(*members: Member) -> Membership:
        voters = tuple(sorted(members, key=lambda each: each.id))
        return Membership(voters=tuple(each.id for each in voters), members=voters)

    async with Server(options(tmp_path / "n1")) as server, Operator() as operator:
        address = server.advertised
        alone = record(Member(server.node_id, "n1", address, address))
        other = Member(NodeId(server.node_id ^ 1), "n2", "x:1", "x:1")
        for cluster, wrong, reason in (
            (CLUSTER, record(other), "not among the voters"),
            (CLUSTER, Membership(), "at least one voter"),
            (NO_CLUSTER, alone, "cluster id of 0"),
        ):
            with pytest.raises(Refused, match=reason):
                await operator.initialise(address, cluster, wrong)
        assert server.waiting
        async with asyncio.TaskGroup() as tasks:  # at one moment: one record all the same
            for _ in range(3):
                tasks.create_task(operator.initialise(address, CLUSTER, alone))

        async def has_risen() -> bool:
            return server.status().groups[0].membership_index > 0

        await until(has_risen, timeout=60, what="a feature level that has risen")
        await operator.initialise(address, CLUSTER, alone)
        with pytest.raises(Refused, match=f"belongs to cluster {CLUSTER:016x} already"):
            await operator.initialise(address, ClusterId(8), alone)
        with pytest.raises(Refused, match="nothing was changed"):
            await operator.initialise(address, CLUSTER, record(*alone.members, other))


@pytest.mark.medium
async def test_a_restored_node_begins_a_new_cluster_with_its_state(tmp_path: Path) -> None:
    shutil.copytree(RESTORED_1, tmp_path / "n1")
    async with Server(options(tmp_path / "n1")) as server:
        me = Member(server.node_id, "n1", server.advertised, server.advertised)
        with pytest.raises(AlreadyInitialised, match="never goes back into the old one"):
            await server.initialise(ClusterId(0xC0FFEE), Membership(voters=(me.id,), members=(me,)))
        assert server.status().restored.source == 0xC0FFEE
    async with member(tmp_path / "n1") as server:
        assert (await call(server.advertised, "read")).result_json == "42"
        assert server.status().restored is None, "it does not wait any more"


async def test_a_port_or_a_directory_in_use_is_refused(tmp_path: Path) -> None:
    async with Server(options(tmp_path / "n1")) as server:
        with pytest.raises(StorageRefused, match="in use by process"):
            async with Server(options(tmp_path / "n1")):
                pass
        for _ in range(2):  # the refusal leaves the directory free
            with pytest.raises(CannotServe, match="Address already in use; choose another --listen"):
                async with Server(options(tmp_path / "n2", listen=server.address)):
                    pass


async def test_a_missing_log_is_reported(tmp_path: Path) -> None:
    async with member(tmp_path):
        pass
    for segment in tmp_path.glob("*.seg"):
        segment.unlink()
    with pytest.raises(StorageRefused, match="its log is gone"):
        async with Server(options(tmp_path)):
            pass


async def test_an_impairment_names_another_address(tmp_path: Path) -> None:
    async with member(tmp_path) as server:
        address = server.advertised
    with socket.socket() as held:  # so that the next free port is another one
        held.bind(("127.0.0.1", int(address.split(":")[1])))
        async with Server(options(tmp_path)) as server:
            await until(lambda: not server.node.replica(0).state.level_gate.is_closed)
            (impairment,) = server.status().impairments
    assert f"at {address}, and it advertises {server.advertised}" in impairment


async def test_a_malformed_request_is_an_invalid_argument_and_reflection_lists_the_services(
    tmp_path: Path,
) -> None:
    async with member(tmp_path) as server, grpc.aio.insecure_channel(server.advertised) as channel:
        for method in (
            "raftlog.pb.Log/Call",
            "raftlog.pb.Admin/Status",
            "raftlog.pb.Admin/Initialise",
            "grpc.health.v1.Health/Check",
        ):
            with pytest.raises(grpc.aio.AioRpcError, match="are no") as refused:
                await channel.unary_unary(f"/{method}")(b"\xff\xff\xff\xff")
            assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        link = await GrpcDialer().dial(server.advertised)
        await link.send(b"\xff\xff\xff")
        with pytest.raises(LinkBroken, match="3 bytes are not a valid ClientFrame"):
            await link.receive()
        await link.close()
        stub: Any = reflection_pb2_grpc.ServerReflectionStub(cast(grpc.Channel, channel))
        questions = [{"list_services": ""}, {"file_containing_symbol": "raftlog.pb.Log"}]
        asked = (reflection_pb2.ServerReflectionRequest(**each) for each in questions)
        listed, described = [reply async for reply in stub.ServerReflectionInfo(asked)]
    names = {service.name for service in listed.list_services_response.service}
    assert {"raftlog.pb.Log", "raftlog.pb.Admin", "raftlog.pb.Peer", "grpc.health.v1.Health"} <= names
    assert described.file_descriptor_response.file_descriptor_proto


async def test_a_stream_is_answered_and_ended_with_a_reason(tmp_path: Path) -> None:
    dialer = GrpcDialer()
    async with member(tmp_path) as server:
        link, idle = await dialer.dial(server.advertised), await dialer.dial(server.advertised)
        bodies = [Command(0, 0, 0, 1, 1, encode_call(Counter.add, 1)) for _ in range(100)]
        await link.send(encode_client_frame(ClientFrame(commands=encode_rows(bodies), first_call=1)))
        answered = 0
        while answered < 100:
            frame = decode_node_frame(await link.receive())
            answered += sum(len(results) for _, results in decode_runs(frame.replies))
    for each in (link, idle):
        with pytest.raises(LinkBroken, match="shutting down"):
            await each.receive()
    await dialer.close()
