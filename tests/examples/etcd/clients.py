"""Clients with one interface for the example in the simulator, the example on real nodes, and a real etcd."""

import asyncio
import shutil
import subprocess
from contextlib import asynccontextmanager, contextmanager

import grpc
import pytest
from google.protobuf.json_format import MessageToDict
from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import EtcdError
from raft_etcd.services import Services

from raftlog.client.cluster_file import free_ports
from raftlog.core.ids import META_GROUP
from tests.raftlog.server.services.gateways import own_node_at

RPCS = {rpc.name.lower(): rpc for each in pb.DESCRIPTOR.services_by_name.values() for rpc in each.methods}
ALL = {"key": b"\0", "range_end": b"\0"}


def needs(*programs):
    missing = [name for name in programs if shutil.which(name) is None]
    return pytest.mark.skipif(bool(missing), reason=f"needs {' and '.join(missing)} on PATH")


def services_at(world, host):
    return Services(own_node_at(world, host, META_GROUP))


async def call(server, method, **fields):
    """Send a request to `Services` or over a gRPC channel, and return the response."""
    rpc = RPCS[method.replace("_", "")]
    request = getattr(pb, rpc.input_type.name)(**fields)
    if isinstance(server, Services):
        return await getattr(server, method)(request)
    send = server.stream_stream(f"/etcdserverpb.{rpc.containing_service.name}/{rpc.name}")
    try:
        [body] = [
            each async for each in send(iter([request.SerializeToString()]), timeout=120, wait_for_ready=True)
        ]
    except grpc.aio.AioRpcError as error:
        raise EtcdError(error.code().name, error.details()) from None
    return getattr(pb, rpc.output_type.name).FromString(body)


async def outcome(server, method, fields):
    """Return a response as a dictionary without the server's identity, or an error as text."""
    try:
        response = await call(server, method, **fields)
    except EtcdError as error:
        return f"{error.status}: {error.text}"
    response.header.CopyFrom(pb.ResponseHeader(revision=response.header.revision))
    return MessageToDict(response)


class Stream:
    """The client's end of a watch stream. The server can be only one response ahead."""

    def __init__(self, server, options):
        self.requests, self.responses = asyncio.Queue(), asyncio.Queue(1)
        self.task = asyncio.create_task(self._run(server, options))

    async def _run(self, server, options):
        async def requests():
            while True:
                yield await self.requests.get()

        if isinstance(server, Services):
            await server.watch(requests(), self.responses.put, **options)
            return
        watch = server.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        async for response in watch(requests(), wait_for_ready=True):
            await self.responses.put(response)

    def send(self, **fields):
        self.requests.put_nowait(pb.WatchRequest(**fields))

    async def create(self, **fields):
        self.send(create=fields)
        return await self.receive()

    async def receive(self):
        async with asyncio.timeout(60):
            return await self.responses.get()


@asynccontextmanager
async def watching(server, **options):
    stream = Stream(server, options)
    try:
        yield stream
    finally:
        stream.task.cancel()
        await asyncio.wait([stream.task])


@contextmanager
def running(log, *command):
    """Run a program in the folder of its log file, and kill the program after the block."""
    with (
        log.open("w") as file,
        subprocess.Popen(command, cwd=log.parent, stdout=file, stderr=file) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


@asynccontextmanager
async def real_etcd(folder):
    """Start an empty etcd on loopback, and return a channel to it."""
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    flags = (
        f"--listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer} "
        f"--initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
    )
    with running(folder / "etcd.log", "etcd", *flags.split()):
        async with grpc.aio.insecure_channel(client.removeprefix("http://")) as channel:
            yield channel
