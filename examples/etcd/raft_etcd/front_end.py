"""`FrontEnd`, which serves `Services` with grpc.aio on the node's front-end port.

grpc.aio cannot adopt an accepted connection. So it listens on a private Unix socket, and each connection is relayed
there. The public port remains the node's, with the node's rules for addresses and access.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from tempfile import TemporaryDirectory
from typing import Any

import grpc

from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import EtcdError, Reason
from raft_etcd.services import Services
from raft_etcd.validation import parse
from raftlog import OwnNode

_OPTIONS = (
    ("grpc.max_receive_message_length", 2 << 20),
    # By default, gRPC disconnects clients that ping as often as etcd's do.
    ("grpc.http2.min_ping_interval_without_data_ms", 1000),
    ("grpc.keepalive_permit_without_calls", 1),
)


class FrontEnd:
    """The node creates this class, keeps `run` running, and calls `serve` for each connection."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._services = Services(node)
        self._socket = ""
        self._listening = asyncio.Event()

    async def run(self) -> None:
        server = grpc.aio.server(options=_OPTIONS)
        for service in pb.DESCRIPTOR.services_by_name.values():
            handlers = {rpc.name: self._handler(rpc.name, rpc.input_type.name) for rpc in service.methods}
            name = f"etcdserverpb.{service.name}"
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(name, handlers)])
        with TemporaryDirectory(prefix="raft-etcd-") as folder:  # which only this user can enter
            self._socket = f"{folder}/grpc"
            server.add_insecure_port(f"unix:{self._socket}")
            try:
                await server.start()
                self._listening.set()
                await self._announce()
                await asyncio.Future()  # until the node cancels this task
            finally:
                self._listening.clear()
                await server.stop(None)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._listening.wait()
        grpc_reader, grpc_writer = await asyncio.open_unix_connection(self._socket)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_relay(grpc_reader, writer))
            await _relay(reader, grpc_writer)

    async def _announce(self) -> None:
        while True:
            with suppress(EtcdError):  # there is no leader yet
                return await self._services.announce()

    def _handler(self, rpc: str, request_type: str) -> grpc.RpcMethodHandler[bytes, bytes]:
        """Route an RPC such as `DeleteRange` to `Services.delete_range`.

        On the wire, a unary call is a stream with one message each way, so one kind of handler serves all RPCs.
        """
        method = getattr(self._services, re.sub(r"\B(?=[A-Z])", "_", rpc).lower())

        async def handle(
            bodies: AsyncIterator[bytes], context: grpc.aio.ServicerContext[bytes, bytes]
        ) -> None:
            async def send(response: Any) -> None:
                response.header.cluster_id = self._node.cluster % 2**64
                response.header.member_id = self._node.id
                response.header.raft_term = self._node.term(0)
                await context.write(response.SerializeToString())

            requests = (parse(getattr(pb, request_type), body) async for body in bodies)
            needs_leader = ("hasleader", "true") in tuple(context.invocation_metadata() or ())
            try:
                if rpc == "Watch":
                    await method(requests, send, needs_leader=needs_leader)
                    return
                async for request in requests:
                    if needs_leader and self._node.leader(0) is None:
                        raise Reason.NO_LEADER.error()
                    await send(await method(request))
            except EtcdError as error:
                await context.abort(grpc.StatusCode[error.status], error.text)

        return grpc.stream_stream_rpc_method_handler(handle)


async def _relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy one direction of a connection. Closing `writer` also ends the opposite direction."""
    with closing(writer), suppress(OSError):
        while (data := await reader.read(1 << 16)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()
