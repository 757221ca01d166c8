"""Sends the frames of one lane to one peer: reconnects whenever the stream breaks, and queues within a bound.

`GrpcTransport` has one `Sender` for each peer and lane.
"""

import asyncio
from contextlib import closing
from functools import partial

import grpc.aio

from raftlog.core.ids import Boot, NodeId
from raftlog.lazy_timer import LazyTimer
from raftlog.transport.backoff import Backoff
from raftlog.transport.grpc.errors import (
    GRPC_FAILURES,
    connection_lost,
    end_reason,
    keep_cancellation,
    plain_text,
)
from raftlog.transport.grpc.options import open_channel
from raftlog.transport.grpc.outbox import OutboxClosed, SendQueue
from raftlog.transport.limits import TransportLimits
from raftlog.transport.nodes.codec import decode_welcome, encode_hello, encode_packet
from raftlog.transport.nodes.events import Reporter
from raftlog.transport.nodes.handshake import Admission, accept_welcome
from raftlog.transport.nodes.port import Lane
from raftlog.transport.protobuf import BadFrame
from raftlog.transport.renewed_tls import DialerTls

DELIVER = "/raftlog.pb.Peer/Deliver"


class StreamLost(Exception):
    """A stream could not be opened or did not last; the text says why."""


class Sender:
    """Keeps one stream open and writes to it whatever is in the outbox, in order, many frames to a packet.

    A channel of its own, thus a connection of its own: a bulk lane that waits for the peer to read cannot delay the
    urgent one. Invariant: frames are taken only between a welcome and the end of the stream it was given for.
    """

    def __init__(
        self,
        *,
        peer: NodeId,
        address: str,
        lane: Lane,
        admission: Admission,
        tls: DialerTls | None,
        limits: TransportLimits,
        reporter: Reporter,
    ) -> None:
        self._peer = peer
        self._address = address
        self._lane = lane
        self._admission = admission
        self._tls = tls
        self._limits = limits
        self._max_frame_bytes = limits.frame_bytes
        self._reporter = reporter
        self._backoff = Backoff()
        self.outbox = SendQueue(limits.queue_bytes(lane))

    def send(self, frame: bytes) -> bool:
        """Queue a frame; False when it was dropped: no stream, no room, or too large for any message."""
        if len(frame) > self._max_frame_bytes:
            self._report(
                f"a frame of {len(frame)} bytes for node {self._peer:016x} is larger than a message may be"
            )
            return False
        return self.outbox.queue_frame(frame)

    async def run(self) -> None:
        """Dial, feed, dial again; ends only by cancellation."""
        while True:
            channel = open_channel(self._address, self._tls, self._limits)
            try:
                await self._run_stream(channel)
            finally:
                await channel.close()
            keep_cancellation()
            await asyncio.sleep(self._backoff.next())

    async def _run_stream(self, channel: grpc.aio.Channel) -> None:
        """One stream, from dialing to its end."""
        call: grpc.aio.StreamStreamCall[bytes, bytes] = channel.stream_stream(DELIVER)()
        try:
            boot = await self._handshake(call)
            self._admission.outgoing_opened(self._peer, boot)
            try:
                await self._send_frames(call)
            finally:
                self._admission.outgoing_closed(self._peer, boot)
        except StreamLost as lost:
            self._report(str(lost))
        except GRPC_FAILURES as error:
            reason = await end_reason(error, call)
            # While the peer is down, the reason changes with every attempt: refused, timed out, no route.
            cause = "nobody answers" if connection_lost(error) else reason
            self._report(f"no stream to node {self._peer:016x} at {self._address}: {reason}", cause)
        finally:
            self.outbox.close()
            call.cancel()

    async def _handshake(self, call: grpc.aio.StreamStreamCall[bytes, bytes]) -> Boot:
        hello = self._admission.hello(self._peer, self._lane)
        try:
            async with asyncio.timeout(self._limits.handshake_timeout):
                await call.write(encode_hello(hello))
                answer = await call.read()
            if not isinstance(answer, bytes):
                raise StreamLost(f"node {self._peer:016x} at {self._address} hung up without a welcome")
            welcome = decode_welcome(answer)
            refused = accept_welcome(hello, welcome)
        except TimeoutError:
            timeout = self._limits.handshake_timeout
            raise StreamLost(
                f"node {self._peer:016x} at {self._address} gave no answer in {timeout} s"
            ) from None
        except BadFrame as bad:
            raise StreamLost(f"what answers at {self._address} is no node of this protocol: {bad}") from None
        if refused is not None:
            raise StreamLost(refused.reason)
        keep_cancellation()
        self._backoff.reset()
        self.outbox.open()
        # Runs also when the stream ends while nothing is being written: the next `send` must learn of it.
        call.add_done_callback(lambda _: self.outbox.close())
        self._report(f"connected to node {self._peer:016x} at {self._address}")
        return welcome.boot

    async def _send_frames(self, call: grpc.aio.StreamStreamCall[bytes, bytes]) -> None:
        try:
            async with asyncio.timeout(None) as stalled:
                # Not a time to wait for an answer: a write waits only while the peer's buffers are full.
                with closing(LazyTimer(self._limits.stall_timeout, partial(stalled.reschedule, 0))) as stall:
                    while True:
                        keep_cancellation()
                        frames = await self.outbox.take(self._limits.packet_bytes)
                        stall.restart()
                        await call.write(encode_packet(frames))
                        stall.stop()
        except TimeoutError:
            timeout = self._limits.stall_timeout
            raise StreamLost(
                f"node {self._peer:016x} at {self._address} took nothing for {timeout} s"
            ) from None
        except OutboxClosed:
            raise StreamLost(
                f"node {self._peer:016x} at {self._address} hung up: {plain_text(await call.details())}"
            ) from None

    def _report(self, text: str, cause: str = "") -> None:
        self._reporter.report(self._peer, self._lane, text, cause=cause, address=self._address)
