"""The receiving side of the gRPC streams between nodes.

`PeerService` performs the handshake, delivers frames to the node's inbox, and ends streams that are superseded or
no longer admitted. `GrpcTransport` owns the service, and the node's gRPC server runs it.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import grpc
import grpc.aio

from raftlog.core.ids import NodeId
from raftlog.transport.direct import SWITCH, DirectPort, Offer
from raftlog.transport.grpc_errors import GRPC_ERRORS, fit_details
from raftlog.transport.limits import Lane, TransportLimits
from raftlog.transport.peer.codec import WANTS_RECEIPT, decode_packet, encode_welcome
from raftlog.transport.peer.connection_log import ConnectionLog
from raftlog.transport.peer.handshake import NO_CLUSTER, Admission, Hello, StreamRefused
from raftlog.transport.peer.loss_detector import LossDetector
from raftlog.transport.peer.port import Inbox
from raftlog.transport.struct_codec import BadFrame

_CLOSE_TIMEOUT = 1.0

CallContext = grpc.aio.ServicerContext[bytes, bytes]


class AbortStream(Exception):
    """A request to end an incoming stream with a gRPC status code and a reason."""

    def __init__(self, code: grpc.StatusCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code


@dataclass(slots=True, eq=False)
class IncomingStream:
    """An admitted stream from a peer, and the task that reads it."""

    hello: Hello
    task: asyncio.Task[object]
    ended: AbortStream | None = None
    is_writing: bool = True
    """True during the welcome or a receipt. Cancelling the task then would keep gRPC from sending a status."""
    used: bool = False
    """Whether the peer has sent frames on this stream."""
    offer: Offer | None = None

    def end(self, code: grpc.StatusCode, reason: str) -> None:
        """Make the stream's task end the stream with a status. No further frames are delivered."""
        if self.ended is None:
            self.ended = AbortStream(code, reason)
            if not self.is_writing:
                self.task.cancel()

    async def send_receipt(self, context: CallContext) -> None:
        """Confirm a packet. Raises AbortStream if the stream was ended meanwhile."""
        self.is_writing = True
        await context.write(b"")
        self.is_writing = False
        if self.ended is not None:
            raise self.ended


@dataclass(slots=True, eq=False)
class PeerService:
    """The server side of the `Peer/Deliver` stream.

    Invariants: there is at most one stream per peer and lane, and no stream from a peer that would now be rejected.
    """

    admission: Admission
    limits: TransportLimits
    reporter: ConnectionLog
    fail: Callable[[BaseException], None]
    """A callback that receives an unexpected exception and shuts down the node."""
    losses: LossDetector
    inbox: Inbox | None = None
    direct_port: DirectPort | None = None
    _streams: dict[tuple[NodeId, Lane], IncomingStream] = field(default_factory=dict)
    _closing: bool = False
    _serving: int = 0
    _no_streams: asyncio.Event = field(default_factory=asyncio.Event)

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the `Peer/Deliver` handler to register with the gRPC server.

        The handler works on raw bytes, so that malformed packets are handled here and not by gRPC.
        """
        deliver: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(self._deliver)
        return grpc.method_handlers_generic_handler("raftlog.pb.Peer", {"Deliver": deliver})

    def end_rejected_streams(self) -> None:
        """End the streams that are no longer admitted. Call this when the peers or the stale boot ids change."""
        for stream in list(self._streams.values()):
            refused = self.admission.recheck(stream.hello)
            if refused is not None:
                stream.end(grpc.StatusCode.FAILED_PRECONDITION, refused.reason)

    async def close(self) -> None:
        """Reject new streams, end the open streams, and wait up to a second for them to finish."""
        self._closing = True
        for stream in list(self._streams.values()):
            stream.end(*self._closing_status())
        if not self._serving:
            return
        self._no_streams.clear()
        try:
            async with asyncio.timeout(_CLOSE_TIMEOUT):
                await self._no_streams.wait()
        except TimeoutError:
            pass  # stopping the server aborts the remaining streams

    async def _deliver(self, _: object, context: CallContext) -> None:
        self._serving += 1
        try:
            if (abort := await self._serve(context)) is not None:
                await context.abort(abort.code, fit_details(str(abort)))
        finally:
            self._serving -= 1
            if not self._serving:
                self._no_streams.set()

    async def _serve(self, context: CallContext) -> AbortStream | None:
        """Read a stream to its end. Return the status to send, or None if the sender has disconnected."""
        try:
            hello = await self._receive_hello(context)
            return await self._admit_and_receive(hello, context) if hello is not None else None
        except AbortStream as abort:
            return abort
        except BadFrame as bad:
            return AbortStream(grpc.StatusCode.INVALID_ARGUMENT, str(bad))
        except GRPC_ERRORS:
            return None
        except Exception as error:  # noqa: BLE001 - our own bug, which gRPC would only log
            self.fail(error)
            return AbortStream(grpc.StatusCode.INTERNAL, "the node failed; its log says why")

    async def _receive_hello(self, context: CallContext) -> Hello | None:
        try:
            async with asyncio.timeout(self.limits.handshake_timeout):
                packet = await _read(context)
        except TimeoutError:
            raise AbortStream(grpc.StatusCode.DEADLINE_EXCEEDED, "timed out waiting for the hello") from None
        if packet is None:
            return None
        hello = decode_packet(packet)
        if not isinstance(hello, Hello):
            raise BadFrame("frames before the hello: a stream opens with a packet that carries only a hello")
        return hello

    async def _admit_and_receive(self, hello: Hello, context: CallContext) -> AbortStream | None:
        """Admit or reject the sender of `hello`, and deliver an admitted stream's frames until it ends."""
        if self._closing:
            return AbortStream(*self._closing_status())
        identity = self.admission.identity
        if self.inbox is None and identity.cluster != NO_CLUSTER:
            return AbortStream(grpc.StatusCode.UNAVAILABLE, f"node {identity.node:016x} is starting")
        verdict = self.admission.admit(hello)
        if isinstance(verdict, StreamRefused):
            self.reporter.report(hello.sender, hello.lane, verdict.reason, address=context.peer())
            if self.inbox is not None:
                self.admission.report_rejection(hello, verdict, self.inbox)
            return AbortStream(grpc.StatusCode.FAILED_PRECONDITION, verdict.reason)
        stream = self._register(hello)
        self.losses.stream_opened(hello.sender)
        try:
            if self.direct_port is not None:
                stream.offer = self.direct_port.offer(context.invocation_metadata())
            if stream.offer is not None:
                await context.send_initial_metadata(stream.offer.metadata)
            await context.write(encode_welcome(verdict))
            stream.is_writing = False
            if stream.ended is None:
                await self._receive_frames(stream, context)
            return stream.ended
        except asyncio.CancelledError:
            if stream.ended is None:
                raise  # the sender is gone
            # The cancellation came from `IncomingStream.end`. Absorb it, so that the status can still be sent.
            stream.task.uncancel()
            return stream.ended
        finally:
            self.losses.stream_closed(hello.sender)
            stream.ended = stream.ended or AbortStream(grpc.StatusCode.CANCELLED, "the stream has ended")
            if stream.offer is not None:
                stream.offer.close()
            if self._streams.get((hello.sender, hello.lane)) is stream:
                del self._streams[hello.sender, hello.lane]

    def _register(self, hello: Hello) -> IncomingStream:
        """Record a new stream, and end any older stream of the same peer and lane."""
        task = asyncio.current_task()
        assert task is not None, "a stream is served by a task"
        previous = self._streams.get((hello.sender, hello.lane))
        if previous is not None:
            reason = f"node {hello.sender:016x} has opened a newer {hello.lane.value} stream"
            previous.end(grpc.StatusCode.ABORTED, reason)
        stream = self._streams[hello.sender, hello.lane] = IncomingStream(hello, task)
        return stream

    async def _receive_frames(self, stream: IncomingStream, context: CallContext) -> None:
        # Check `ended` as well, because gRPC occasionally swallows the cancellation that comes with it.
        while (packet := await _read(context)) is not None and stream.ended is None:
            if packet == SWITCH and stream.offer is not None:
                await self._receive_directly(stream, stream.offer)
                return
            frames = decode_packet(packet)
            if isinstance(frames, Hello):
                raise BadFrame(f"node {stream.hello.sender:016x} said hello twice on one stream")
            self._deliver_frames(stream, frames)
            if packet.startswith(WANTS_RECEIPT) and stream.ended is None:
                await stream.send_receipt(context)

    async def _receive_directly(self, stream: IncomingStream, offer: Offer) -> None:
        """Deliver the frames of a stream's direct connection until the connection closes."""
        if (connection := offer.connection) is None:
            raise BadFrame(
                f"node {stream.hello.sender:016x} switched to a direct connection that it has not opened"
            )

        def deliver(frame: bytes) -> None:
            try:
                if frame != SWITCH and stream.ended is None:
                    self._deliver_frames(stream, (frame,))
            except Exception as error:  # noqa: BLE001 - our own bug, which the event loop would only log
                connection.abort()
                self.fail(error)

        connection.deliver_to(deliver)
        connection.keep_alive()
        await connection.wait_closed()
        if stream.ended is None:
            raise AbortStream(grpc.StatusCode.UNAVAILABLE, str(connection.close_reason))

    def _deliver_frames(self, stream: IncomingStream, frames: Iterable[bytes]) -> None:
        hello, inbox = stream.hello, self.inbox
        assert inbox is not None, "frames arrived before `bind`"
        if not stream.used:
            # The first frames prove that the sender is alive, so the streams of its earlier processes must end.
            stream.used = True
            if self.admission.confirm(hello):
                self.end_rejected_streams()
        for frame in frames:
            if stream.ended is None:  # handling an earlier frame may have ended the stream
                inbox.receive(hello.sender, hello.lane, frame)

    def _closing_status(self) -> tuple[grpc.StatusCode, str]:
        return grpc.StatusCode.UNAVAILABLE, f"node {self.admission.identity.node:016x} is closing"


async def _read(context: CallContext) -> bytes | None:
    packet: object = await context.read()
    return packet if isinstance(packet, bytes) else None
