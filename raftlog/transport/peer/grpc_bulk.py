"""Snapshot transfer over gRPC: one unary call per piece, on a dedicated connection to each peer.

The server creates the `GrpcBulk`, and a node that needs a snapshot calls `fetch`.
"""

import asyncio
from collections.abc import Callable, Mapping

import grpc
import grpc.aio

from raftlog.core.ids import NodeId
from raftlog.transport.grpc_errors import (
    GRPC_FAILURES,
    connection_lost,
    end_reason,
    fit_details,
    raise_if_cancelled,
)
from raftlog.transport.grpc_options import open_channel
from raftlog.transport.limits import Lane, TransportLimits
from raftlog.transport.peer.bulk import (
    MAX_PIECE,
    PeerUnreachable,
    PieceSource,
    SnapshotNotFound,
    SnapshotRequest,
    Throttle,
)
from raftlog.transport.peer.codec import decode_fetch, decode_fetch_reply, encode_fetch, encode_fetch_reply
from raftlog.transport.peer.handshake import Admission, StreamRefused
from raftlog.transport.struct_codec import BadFrame
from raftlog.transport.tls import TlsFiles
from raftlog.transport.tls_reload import OutgoingTls, outgoing_tls

FETCH = "/raftlog.pb.Peer/Fetch"

CallContext = grpc.aio.ServicerContext[bytes, bytes]


class GrpcBulk:
    """The gRPC implementation of `Bulk`.

    `GrpcBulk` shares its `Admission` with the node's transport, so both reject the same peers. `TransportLimits`
    caps the requests served concurrently and the bytes sent per second.
    """

    def __init__(
        self,
        admission: Admission,
        *,
        tls: TlsFiles | OutgoingTls | None = None,
        limits: TransportLimits | None = None,
        routes: Mapping[str, str] | None = None,
        fail: Callable[[BaseException], None],
    ) -> None:
        """Create the service.

        `routes` maps a peer's address to the address to dial instead. `fail` is called with any unexpected
        exception, and shuts down the node.
        """
        self._routes = dict(routes or {})
        self._admission = admission
        self._tls = outgoing_tls(tls)
        self._limits = limits or TransportLimits()
        self._fail = fail
        self._throttle = Throttle(self._limits.bulk_rate)
        self._slots = asyncio.Semaphore(self._limits.bulk_answers)
        self._source: PieceSource | None = None
        self._addresses: dict[NodeId, str] = {}
        self._channels: dict[NodeId, grpc.aio.Channel] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._closed = False

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the `Peer/Fetch` handler to register with the gRPC server."""
        fetch: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(self._handle_fetch)
        return grpc.method_handlers_generic_handler("raftlog.pb.Peer", {"Fetch": fetch})

    def serve(self, source: PieceSource) -> None:
        assert self._source is None, "`serve` must be called only once"
        self._source = source

    def connect(self, peers: Mapping[NodeId, str]) -> None:
        """Replace the set of peers, and close the channels to outdated addresses. New channels connect on first use."""
        for peer, address in list(self._addresses.items()):
            if peers.get(peer) != address and (channel := self._channels.pop(peer, None)) is not None:
                self._close_channel(channel)
        self._addresses = dict(peers)

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        address = self._addresses.get(peer)
        if self._closed or address is None:
            raise PeerUnreachable(f"node {peer:016x} is not a peer of this node")
        if (channel := self._channels.get(peer)) is None:
            channel = self._channels[peer] = open_channel(
                self._routes.get(address, address), self._tls, self._limits
            )
        request = encode_fetch(self._admission.hello(peer, Lane.BULK), wanted)
        rpc: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(FETCH)
        call = rpc(request, timeout=self._limits.stall_timeout)
        try:
            response = await call
            raise_if_cancelled()
            return decode_fetch_reply(response)
        except BadFrame as bad:
            raise PeerUnreachable(f"the server at {address} is not a raftlog node: {bad}") from None
        except GRPC_FAILURES as error:
            if isinstance(error, grpc.aio.AioRpcError) and error.code() is grpc.StatusCode.NOT_FOUND:
                raise SnapshotNotFound(f"node {peer:016x} does not have it") from None
            if connection_lost(error) and self._channels.get(peer) is channel:
                # Reconnect on a new channel, which picks up renewed certificates.
                self._close_channel(self._channels.pop(peer))
            raise PeerUnreachable(f"node {peer:016x} at {address}: {await end_reason(error, call)}") from None

    async def close(self) -> None:
        """Stop serving peers and close all channels. Idempotent."""
        self._closed = True
        for channel in self._channels.values():
            self._close_channel(channel)
        self._channels.clear()
        if self._closing:
            await asyncio.wait(self._closing)

    def _close_channel(self, channel: grpc.aio.Channel) -> None:
        task = asyncio.get_running_loop().create_task(channel.close(), name="bulk: closing a connection")
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

    async def _handle_fetch(self, request: bytes, context: CallContext) -> bytes:
        """Serve one `Peer/Fetch` call."""
        try:
            hello, wanted = decode_fetch(request)
        except BadFrame as error:
            return await context.abort(grpc.StatusCode.INVALID_ARGUMENT, fit_details(str(error)))
        verdict = self._admission.admit(hello)
        if isinstance(verdict, StreamRefused):
            return await context.abort(grpc.StatusCode.FAILED_PRECONDITION, fit_details(verdict.reason))
        try:
            content = await self.read_piece(wanted)
        except Exception as error:  # noqa: BLE001 - our own bug, which gRPC would only log
            self._fail(error)
            content = None
        if content is None:
            return await context.abort(grpc.StatusCode.NOT_FOUND, "this node does not have the snapshot")
        return encode_fetch_reply(content)

    async def read_piece(self, wanted: SnapshotRequest) -> bytes | None:
        """Read a local manifest or piece within the concurrency and rate limits. Return None if it is missing."""
        if self._source is None or self._closed:
            return None
        async with self._slots:
            content = await self._source.read_piece(wanted)
            # A miss is charged too, so that requests for missing snapshots are also rate limited.
            await self._throttle.acquire(len(content) if content is not None else MAX_PIECE // 16)
            return content
