"""The gRPC implementation of `Transport`, which carries Raft messages between nodes.

`GrpcTransport` runs one `Sender` per peer and lane, so each node has two outgoing streams to every peer. A `Sender`
dials, performs the handshake, writes the frames from its bounded `SendQueue`, and reconnects when the stream
breaks. If the peer offers a direct connection (`raftlog.transport.direct`), the frames move there. `grpc_receiver`
serves the incoming streams.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import closing, suppress
from functools import partial
from types import TracebackType
from typing import Never, Self

import grpc
import grpc.aio

from raftlog.core.ids import Boot, ClusterId, NodeId
from raftlog.transport import direct
from raftlog.transport.address import host_of, normalize_host
from raftlog.transport.backoff import PeerBackoff
from raftlog.transport.grpc_errors import (
    GRPC_FAILURES,
    connection_lost,
    end_reason,
    raise_if_cancelled,
    simplify_details,
)
from raftlog.transport.grpc_options import open_channel
from raftlog.transport.limits import FRAME_OVERHEAD, Lane, TransportLimits
from raftlog.transport.peer.codec import WANTS_RECEIPT, decode_welcome, encode_hello, encode_packet
from raftlog.transport.peer.connection_log import ConnectionLog, OnEvent, ignore
from raftlog.transport.peer.grpc_receiver import PeerService
from raftlog.transport.peer.handshake import NO_CLUSTER, Admission, WireIdentity, check_welcome
from raftlog.transport.peer.loss_detector import LossDetector
from raftlog.transport.peer.port import Inbox
from raftlog.transport.struct_codec import BadFrame
from raftlog.transport.tls import TlsFiles
from raftlog.transport.tls_reload import OutgoingTls, outgoing_tls
from raftlog.util.event_loop import LazyTimer, Wakeup

DELIVER = "/raftlog.pb.Peer/Deliver"
_DIRECT_RETRY_SECONDS = 10.0
PACKETS_PER_RECEIPT = 6
"""How often a paced lane asks for a receipt. At most twice as many counted packets are unread."""
_QUIET_SECONDS = 0.2
"""Each such time without sending takes a packet off the count: even a busy receiver keeps up with that rate."""


class GrpcTransport:
    """The gRPC implementation of `Transport`.

    The server uses the transport in this order:

    1. `GrpcTransport(identity, ...)`, `server.add_generic_rpc_handlers((transport.handlers(),))`;
    2. `async with transport:` and `bind(inbox)`, then `server.start()`;
    3. `join(cluster)` if the identity had no cluster, then `connect(peers)` after every membership change;
    4. `close()` before `server.stop(grace)`, which would otherwise wait the whole grace period for peer streams.

    A bug, such as a crashed sender or an inbox that raises, cancels the task that entered the transport and leaves
    the `async with` as an `ExceptionGroup`. Bad input from a peer never has that effect.

    Each peer and lane holds up to `TransportLimits.queue_bytes` in its queue, one packet being written, and about 4
    MB in gRPC's buffers.

    The transport does not check that a frame's `sender` is the peer that sent it. The node checks that.
    """

    def __init__(
        self,
        identity: WireIdentity,
        *,
        tls: TlsFiles | OutgoingTls | None = None,
        limits: TransportLimits | None = None,
        routes: Mapping[str, str] | None = None,
        on_event: OnEvent = ignore,
    ) -> None:
        """Create the transport. `routes` maps a peer's address to the address to dial instead."""
        self._limits = limits or TransportLimits()
        self._routes = dict(routes or {})
        self._tls = outgoing_tls(tls)
        self._name = None if tls is None else tls.name_override
        self.admission = Admission(identity)
        """The rules for accepting peers, shared with the node's other peer services."""
        self._reporter = ConnectionLog(on_event)
        self._peers: dict[NodeId, _Peer] = {}
        self._losses = LossDetector(self._call_later, self._peers)
        self._receiver = PeerService(
            self.admission, self._limits, ConnectionLog(on_event), self.fail, self._losses
        )
        self._group = asyncio.TaskGroup()
        self._stopping: set[asyncio.Task[None]] = set()
        self._closed = False
        self.is_paced: Callable[[], bool] = lambda: False
        """Returns whether urgent lanes wait for receipts. All peers must support receipts by then."""
        self.member_addresses: frozenset[str] = frozenset()
        """The addresses at which this node dials the other members."""
        self.hosts: frozenset[str] = frozenset()
        """The host names that members' certificates must carry. This node replicates its log to their holders."""

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the gRPC handler for incoming streams. Register the handler before the server starts."""
        return self._receiver.handlers()

    async def __aenter__(self) -> Self:
        await self._group.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.close()
        finally:
            await self._group.__aexit__(kind, error, trace)

    def join(self, cluster: ClusterId) -> None:
        """Set the cluster id once the node has been initialised. No peer is admitted before that."""
        self.admission.join(cluster)

    def offer_direct(self, port: direct.DirectPort) -> None:
        """Offer `port` to the peers that open a stream from now on."""
        self._receiver.direct_port = port

    def bind(self, inbox: Inbox) -> None:
        assert self._receiver.inbox is None, "a transport delivers to one inbox"
        self._receiver.inbox = self._losses.inbox = inbox

    def connect(self, peers: Mapping[NodeId, str], non_members: Collection[NodeId] = ()) -> None:
        """Replace the set of peers. This node is ignored if `peers` includes it."""
        assert self._receiver.inbox is not None, "bind an inbox before the first connect"
        assert self.admission.identity.cluster != NO_CLUSTER, "join a cluster before the first connect"
        assert not self._closed, "the transport is closed"
        self.member_addresses = frozenset(
            self._routes.get(address, address) for peer, address in peers.items() if peer not in non_members
        )
        self.hosts = frozenset(
            self.certified_host(address) for peer, address in peers.items() if peer not in non_members
        )
        other_peers = {peer: peers[peer] for peer in sorted(peers) if peer != self.admission.identity.node}
        # Incoming streams: admit the new peers, and end the streams of removed peers.
        self.admission.allow(other_peers, non_members)
        self._receiver.end_rejected_streams()
        # Outgoing streams: stop the senders of removed or moved peers, then start the missing senders.
        for peer, connection in list(self._peers.items()):
            if other_peers.get(peer) != connection.address:
                self._drop(peer)
        for peer, address in other_peers.items():
            if peer not in self._peers:
                self._peers[peer] = self._dial(peer, address)

    def send(self, peer: NodeId, lane: Lane, frame: bytes) -> bool:
        connection = self._peers.get(peer)
        return connection is not None and connection.senders[lane].send(frame)

    def announced_address(self, peer: NodeId) -> str:
        return self.admission.announced_address(peer)

    @property
    def connected(self) -> frozenset[NodeId]:
        """The peers to which both streams are open. A vanished peer counts until a ping times out, about 10 s."""
        return frozenset(
            peer
            for peer, connection in self._peers.items()
            if all(sender.queue.is_open for sender in connection.senders.values())
        )

    @property
    def direct_peers(self) -> frozenset[NodeId]:
        """The peers to which both streams run on direct connections."""
        return frozenset(
            peer
            for peer, connection in self._peers.items()
            if all(sender.direct is not None for sender in connection.senders.values())
        )

    def queued_bytes(self) -> int:
        """Return the total size of all send queues."""
        return sum(sender.queued_bytes for peer in self._peers.values() for sender in peer.senders.values())

    async def close(self) -> None:
        """Close the outgoing and incoming streams, so that the server can stop. Idempotent."""
        self._closed = True
        for peer in list(self._peers):
            self._drop(peer)
        await self._receiver.close()
        if self._stopping:
            await asyncio.wait(self._stopping)

    def _call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        if not self._closed:
            asyncio.get_running_loop().call_later(seconds, callback)

    def certified_host(self, address: str) -> str:
        """Return the host name that the certificate of the member at `address` must carry."""
        return normalize_host(self._name) if self._name else host_of(self._routes.get(address, address))

    def _drop(self, peer: NodeId) -> None:
        for task in self._peers.pop(peer).stop():
            self._stopping.add(task)
            task.add_done_callback(self._stopping.discard)
        self._reporter.forget(peer)

    def _dial(self, peer: NodeId, address: str) -> _Peer:
        senders = {
            lane: Sender(
                peer=peer,
                address=self._routes.get(address, address),
                lane=lane,
                admission=self.admission,
                tls=self._tls,
                limits=self._limits,
                reporter=self._reporter,
                losses=self._losses,
                is_routed=address in self._routes,
                is_paced=partial(self._paces, lane),
            )
            for lane in Lane
        }
        return _Peer(address, senders, self._group)

    def _paces(self, lane: Lane) -> bool:
        return lane is Lane.URGENT and self.is_paced()

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the transport's task group, which cancels the task that entered the transport."""

        async def die() -> Never:
            raise error

        self._group.create_task(die(), name="transport defect")


class _Peer:
    """The two senders to one peer, and their tasks."""

    def __init__(self, address: str, senders: dict[Lane, Sender], group: asyncio.TaskGroup) -> None:
        self.address = address
        self.senders = senders
        self.tasks = [
            group.create_task(sender.run(), name=f"{lane.value} lane to {address}")
            for lane, sender in senders.items()
        ]

    def stop(self) -> list[asyncio.Task[None]]:
        """Close the send queues and cancel the senders. Return the cancelled tasks for the caller to await."""
        for sender in self.senders.values():
            sender.queue.close()
        for task in self.tasks:
            task.cancel()
        return self.tasks


class StreamLost(Exception):
    """A stream to a peer could not be opened or has broken. The message says why."""


class Sender:
    """Keeps one lane's stream to one peer open, and writes the queued frames to it in order, batched into packets.

    Each sender has its own channel and TCP connection, so backpressure on the bulk lane cannot delay the urgent
    lane.

    A busy receiver reads one packet per turn of its event loop, and gRPC buffers thousands of small packets before it
    blocks the sender. With many busy groups, heartbeats would arrive many seconds late. A *paced* lane limits its
    unread packets, so that frames wait in the queue and share a packet instead.

    The urgent lane is paced in a cluster with placed groups. On a slow network, that can delay a frame by one round
    trip.

    Invariant: frames are accepted only between a stream's welcome and the end of that stream.
    """

    def __init__(
        self,
        *,
        peer: NodeId,
        address: str,
        lane: Lane,
        admission: Admission,
        tls: OutgoingTls | None,
        limits: TransportLimits,
        reporter: ConnectionLog,
        losses: LossDetector,
        is_routed: bool = False,
        is_paced: Callable[[], bool] = lambda: False,
    ) -> None:
        self._peer = peer
        self._address = address
        self._lane = lane
        self._admission = admission
        self._tls = tls
        self._limits = limits
        self._max_frame_bytes = limits.frame_bytes
        self._reporter = reporter
        self._is_paced = is_paced
        self._receipt: asyncio.Task[None] | None = None
        self._backoff = PeerBackoff()
        self._losses = losses
        self._is_routed = is_routed
        # A direct connection would bypass the tunnel or proxy that a route names.
        self._metadata = None if is_routed else direct.REQUEST_OFFER
        self._max_queued_bytes = limits.queue_bytes(lane)
        self.queue = SendQueue(self._max_queued_bytes)
        self.direct: direct.DirectConnection | None = None
        """The direct connection, once the frames have moved there. Its write buffer then replaces `queue`."""

    @property
    def queued_bytes(self) -> int:
        """The size of the frames that wait to be sent."""
        return self.queue.queued_bytes if self.direct is None else self.direct.unsent_bytes

    def send(self, frame: bytes) -> bool:
        """Queue a frame. Return False if the stream is down, the queue is full or the frame is too large."""
        if len(frame) > self._max_frame_bytes:
            self._report(
                f"a frame of {len(frame)} bytes for node {self._peer:016x} exceeds the max message size"
            )
            return False
        if (connection := self.direct) is None:
            return self.queue.queue_frame(frame)
        has_space = connection.unsent_bytes + len(frame) + FRAME_OVERHEAD <= self._max_queued_bytes
        return has_space and self.queue.is_open and connection.write(frame)

    async def run(self) -> None:
        """Connect, send frames, and reconnect with backoff, until cancelled."""
        while True:
            channel = open_channel(self._address, self._tls, self._limits, receives_data=False)
            try:
                await self._run_stream(channel)
            finally:
                await channel.close()
            raise_if_cancelled()
            await asyncio.sleep(self._backoff.next())

    async def _run_stream(self, channel: grpc.aio.Channel) -> None:
        """Open one stream, send frames until it fails, and log the reason."""
        call: grpc.aio.StreamStreamCall[bytes, bytes] = channel.stream_stream(DELIVER)(
            metadata=self._metadata
        )
        clock, opened_at = asyncio.get_running_loop().time, None
        try:
            boot = await self._handshake(call)
            self._admission.outgoing_opened(self._peer, boot)
            self._losses.stream_opened(self._peer)
            opened_at = clock()
            try:
                if offer := direct.offer_in(await call.initial_metadata()):
                    await self._send_with_offer(call, offer)
                else:
                    await self._send_frames(call)
            finally:
                self._admission.outgoing_closed(self._peer, boot)
                self._losses.stream_closed(self._peer)
                self._backoff.stream_ended(clock() - opened_at)
        except StreamLost as lost:
            self._report(str(lost))
        except GRPC_FAILURES as error:
            reason = await end_reason(error, call)
            if opened_at is None:
                self._losses.dial_failed(self._peer, is_proxy_down=self._is_routed and "refused" in reason)
            # While the peer is down the reason varies (refused, timed out, no route). One cause keeps it to one log
            # line.
            cause = "no node responds" if connection_lost(error) else reason
            self._report(f"no stream to node {self._peer:016x} at {self._address}: {reason}", cause)
        finally:
            self.queue.close()
            call.cancel()
            await self._wait_for_receipt()

    async def _handshake(self, call: grpc.aio.StreamStreamCall[bytes, bytes]) -> Boot:
        """Send the hello, validate the welcome and open the send queue. Return the peer's boot id."""
        hello = self._admission.hello(self._peer, self._lane)
        try:
            async with asyncio.timeout(self._limits.handshake_timeout):
                await call.write(encode_hello(hello))
                response = await call.read()
            if not isinstance(response, bytes):
                raise StreamLost(f"node {self._peer:016x} at {self._address} hung up without a welcome")
            welcome = decode_welcome(response)
            rejection = check_welcome(hello, welcome)
        except TimeoutError:
            timeout = self._limits.handshake_timeout
            raise StreamLost(
                f"node {self._peer:016x} at {self._address} did not respond in {timeout} s"
            ) from None
        except BadFrame as bad:
            raise StreamLost(f"the server at {self._address} is not a raftlog node: {bad}") from None
        if rejection is not None:
            raise StreamLost(rejection.reason)
        raise_if_cancelled()
        self._backoff.reset()
        self.queue.open()
        # Close the queue even if the stream ends while idle, so that the next `send` reports the drop.
        call.add_done_callback(lambda _: self.queue.close())
        self._report(f"connected to node {self._peer:016x} at {self._address}")
        return welcome.boot

    async def _send_with_offer(self, call: grpc.aio.StreamStreamCall[bytes, bytes], offer: str) -> None:
        """Send frames over gRPC until the offered direct connection is open, and then directly until either ends."""
        connecting = asyncio.create_task(self._connect_direct(offer), name=f"direct to {self._address}")
        try:
            await self._send_frames(call)
            # The queue is empty, and nothing is awaited before the switch, so no frame is left behind.
            connection = self.direct = connecting.result()
            call.add_done_callback(lambda _: connection.abort("its gRPC stream has ended"))
            await call.write(direct.SWITCH)
            connection.deliver_to(lambda keepalive: None)
            connection.keep_alive()
            self._report(f"connected directly to node {self._peer:016x} at {self._address}")
            await connection.wait_closed()
            raise StreamLost(f"node {self._peer:016x} at {self._address} hung up: {connection.close_reason}")
        finally:
            self.direct = None
            if not connecting.cancel() and not connecting.cancelled():
                connecting.result().abort()

    async def _connect_direct(self, offer: str) -> direct.DirectConnection:
        """Try to open the direct connection until that succeeds, and then make `_send_frames` return."""
        while True:
            try:
                connection = await direct.connect(self._address, offer, self._tls, self._limits)
            except ConnectionError as error:
                self._report(f"staying on gRPC with node {self._peer:016x}: {error}", "no direct connection")
                await asyncio.sleep(_DIRECT_RETRY_SECONDS)
            else:
                self.queue.finish()
                return connection

    async def _send_frames(self, call: grpc.aio.StreamStreamCall[bytes, bytes]) -> None:
        """Write the queued frames to the gRPC stream. Return once the queue is finished and empty."""
        clock, counted = asyncio.get_running_loop().time, 0.0
        try:
            async with asyncio.timeout(None) as stalled:
                # The timer covers only the write, which blocks only while the peer's buffers are full.
                with closing(LazyTimer(self._limits.stall_timeout, partial(stalled.reschedule, 0))) as stall:
                    while True:
                        raise_if_cancelled()
                        idle_since = clock()
                        frames = await self.queue.next_batch(self._limits.packet_bytes)
                        if not frames:
                            return
                        stall.restart()
                        counted = max(counted + 1 - (clock() - idle_since) / _QUIET_SECONDS, 0)
                        if counted <= PACKETS_PER_RECEIPT - 1 or not self._is_paced():
                            await call.write(encode_packet(frames))
                        else:
                            counted = 0
                            await call.write(WANTS_RECEIPT + encode_packet(frames))
                            await self._wait_for_receipt()
                            self._receipt = asyncio.create_task(_read_receipt(call), name="receipt")
                        stall.stop()
        except TimeoutError:
            timeout = self._limits.stall_timeout
            raise StreamLost(
                f"node {self._peer:016x} at {self._address} accepted no data for {timeout} s"
            ) from None
        except SendQueueClosed:
            raise StreamLost(
                f"node {self._peer:016x} at {self._address} hung up: {simplify_details(await call.details())}"
            ) from None

    async def _wait_for_receipt(self) -> None:
        if self._receipt is not None and not self._receipt.done():
            await asyncio.wait([self._receipt])

    def _report(self, text: str, cause: str = "") -> None:
        self._reporter.report(self._peer, self._lane, text, cause=cause, address=self._address)


async def _read_receipt(call: grpc.aio.StreamStreamCall[bytes, bytes]) -> None:
    """Wait for a receipt, or for the end of the stream, which the sender notices by itself."""
    with suppress(*GRPC_FAILURES):
        await call.read()


class SendQueueClosed(Exception):
    """The stream that a `SendQueue` was feeding has ended."""


class SendQueue:
    """A queue of frames, bounded in bytes, between the non-blocking `send` and the task that writes a stream.

    Frames are dropped while the queue is full or closed.

    Invariants: `queued_bytes <= limit`; a closed queue is empty, so frames meant for a lost stream never appear on
    the next stream.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._frames: deque[bytes] = deque()
        self._bytes = 0
        self._open = self._finished = False
        self._changed = Wakeup()

    @property
    def queued_bytes(self) -> int:
        """The size of the queued frames, including `FRAME_OVERHEAD` for each frame."""
        return self._bytes

    @property
    def is_open(self) -> bool:
        """Whether a stream is connected and the queue accepts frames."""
        return self._open

    def open(self) -> None:
        """Start accepting frames for a newly connected stream."""
        assert not self._frames, f"{len(self._frames)} frames outlived their stream"
        self._open, self._finished = True, False
        self._changed.clear()

    def finish(self) -> None:
        """Make `next_batch` return an empty batch instead of waiting, for the rest of this stream."""
        self._finished = True
        self._changed.set()

    def close(self) -> None:
        """Drop all queued frames and make `next_batch` raise. Idempotent."""
        self._open = False
        self._frames.clear()
        self._bytes = 0
        self._changed.set()

    def queue_frame(self, frame: bytes) -> bool:
        """Queue a frame. Return False if the frame was dropped because the queue is full or closed."""
        charge = len(frame) + FRAME_OVERHEAD
        if not self._open or self._bytes + charge > self._limit:
            return False
        self._frames.append(frame)
        self._bytes += charge
        self._changed.set()
        return True

    async def next_batch(self, max_bytes: int) -> list[bytes]:
        """Wait for frames, then remove and return as many as fit into `max_bytes`, but at least one.

        After `finish`, an empty queue returns an empty batch.

        Raises:
            SendQueueClosed: the stream has ended.
        """
        await self._changed.wait()
        if not self._open:
            raise SendQueueClosed
        if not self._frames:
            return []
        batch = [self._frames.popleft()]
        size = len(batch[0])
        while self._frames and size + len(self._frames[0]) <= max_bytes:
            batch.append(self._frames.popleft())
            size += len(batch[-1])
        self._bytes -= size + len(batch) * FRAME_OVERHEAD
        if not self._frames and not self._finished:
            self._changed.clear()
        return batch
