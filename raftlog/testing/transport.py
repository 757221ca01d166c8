"""Simulated connections between nodes, with the real handshake, lanes and limits.

Each simulated node has a `SimTransport` for Raft messages and a `SimBulk` for snapshot transfers. For each peer and
lane, a `_Sender` dials. An accepted connection has an `_OutgoingStream` at the sender and an `_IncomingStream` at
the receiver.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextvars import copy_context
from types import TracebackType
from typing import Self

from raftlog.core.ids import ClusterId, NodeId
from raftlog.testing.loop import MICROS
from raftlog.testing.network import SimNetwork, host_of
from raftlog.transport.backoff import PeerBackoff
from raftlog.transport.limits import FRAME_OVERHEAD, Lane, TransportLimits
from raftlog.transport.peer.bulk import (
    PeerUnreachable,
    PieceSource,
    SnapshotNotFound,
    SnapshotRequest,
    Throttle,
)
from raftlog.transport.peer.connection_log import ConnectionLog, OnEvent, ignore
from raftlog.transport.peer.handshake import (
    NO_CLUSTER,
    Admission,
    Hello,
    StreamRefused,
    Welcome,
    WireIdentity,
    check_welcome,
)
from raftlog.transport.peer.loss_detector import LossDetector
from raftlog.transport.peer.port import Inbox

_BYTES_PER_MICRO = 100
"""The bandwidth of a simulated snapshot transfer: 100 MB per second."""


class SimTransport:
    """The `Transport` of a simulated node. It listens at `address` until it is closed or its host crashes.

    Unlike the real transport, it may duplicate and reorder frames, as `NetworkConditions` specifies. A lane's queue
    limit applies to the frames that have not arrived yet.
    """

    def __init__(
        self,
        network: SimNetwork,
        identity: WireIdentity,
        address: str,
        *,
        limits: TransportLimits | None = None,
        on_event: OnEvent = ignore,
        on_failure: Callable[[BaseException], None] | None = None,
    ) -> None:
        """Start listening. Exceptions from the inbox go to `on_failure`, or else to the loop's exception handler."""
        self._on_failure = on_failure
        self.network = network
        self.address = address
        self.host = host_of(address)
        self.limits = limits or TransportLimits()
        self.admission = Admission(identity)
        self.admission.address = address
        self.reporter = ConnectionLog(on_event)
        self._refusal_reporter = ConnectionLog(on_event)
        self._inbox: Inbox | None = None
        self._senders: dict[NodeId, dict[Lane, _Sender]] = {}
        self._incoming_streams: dict[tuple[NodeId, Lane], _IncomingStream] = {}
        self._closed = False
        self._crashed = False
        self._context = copy_context()
        self.losses = LossDetector(self._detect_later, self._senders)
        network.listen("peer", address, self)

    @property
    def identity(self) -> WireIdentity:
        """The node that this transport belongs to."""
        return self.admission.identity

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def join(self, cluster: ClusterId) -> None:
        """Set the node's cluster. No peer is admitted before this call."""
        self.admission.join(cluster)

    def bind(self, inbox: Inbox) -> None:
        assert self._inbox is None, "a transport delivers to one inbox"
        self._inbox = self.losses.inbox = inbox

    def connect(self, peers: Mapping[NodeId, str], non_members: Collection[NodeId] = ()) -> None:
        """Dial the given peers and disconnect from all others. The node itself is ignored if it is among `peers`."""
        if self._crashed:
            return  # the rest of a crashed process sends nothing
        assert self._inbox is not None, "bind an inbox before the first connect"
        assert self.identity.cluster != NO_CLUSTER, "join a cluster before the first connect"
        assert not self._closed, "the transport is closed"
        other_peers = {peer: peers[peer] for peer in sorted(peers) if peer != self.identity.node}
        self.admission.allow(other_peers, non_members)
        self._end_refused_streams()
        for peer, lanes in list(self._senders.items()):
            if other_peers.get(peer) != lanes[Lane.URGENT].address:
                self._drop(peer)
        for peer, address in other_peers.items():
            if peer not in self._senders:
                self._senders[peer] = {lane: _Sender(self, peer, address, lane) for lane in Lane}
                for sender in self._senders[peer].values():
                    sender.dial()

    def send(self, peer: NodeId, lane: Lane, frame: bytes) -> bool:
        assert isinstance(frame, bytes), f"a frame is bytes, not {type(frame).__name__}"
        lanes = self._senders.get(peer)
        return lanes is not None and lanes[lane].send(frame)

    @property
    def hosts(self) -> frozenset[str]:
        """The hosts of the peers that this node dials."""
        return frozenset(host_of(lanes[Lane.URGENT].address) for lanes in self._senders.values())

    @property
    def connected(self) -> frozenset[NodeId]:
        return frozenset(
            peer for peer, lanes in self._senders.items() if all(sender.is_open for sender in lanes.values())
        )

    def announced_address(self, peer: NodeId) -> str:
        return self.admission.announced_address(peer)

    async def close(self) -> None:
        """Close all streams and stop listening. Idempotent."""
        if self._closed:
            return
        self._closed = True
        for peer in list(self._senders):
            self._drop(peer)
        for arrival in list(self._incoming_streams.values()):
            arrival.end(f"node {self.identity.node:016x} is closing")
        self._retire()

    def crash(self) -> None:
        """Stop as in a crash: frames already sent still arrive, but nothing more is sent."""
        self._closed = self._crashed = True
        for lanes in self._senders.values():
            for sender in lanes.values():
                sender.crash()
        for arrival in list(self._incoming_streams.values()):
            arrival.end(f"node {self.identity.node:016x} is gone")
        self._senders.clear()
        self._retire()

    def on_hello(self, hello: Hello, sender: _Sender, attempt: object) -> None:
        """Handle a peer's handshake: reject it, or accept the stream and send a welcome."""
        if self._closed:
            return sender.refuse(self.host, attempt, "connection refused")
        verdict = self.admission.admit(hello)
        if isinstance(verdict, StreamRefused):
            self._refusal_reporter.report(hello.sender, hello.lane, verdict.reason)
            if self._inbox is not None:
                self.admission.report_rejection(hello, verdict, self._inbox)
            return sender.refuse(self.host, attempt, verdict.reason)
        previous = self._incoming_streams.get((hello.sender, hello.lane))
        if previous is not None:
            previous.end(f"node {hello.sender:016x} has opened a newer {hello.lane.value} stream")
        arrival = self._incoming_streams[hello.sender, hello.lane] = _IncomingStream(self, hello, sender)
        self.losses.stream_opened(hello.sender)
        self.network.carry(
            self.host, sender.host, lambda: sender.on_welcome(attempt, hello, verdict, arrival)
        )
        return None

    def receive_frame(self, arrival: _IncomingStream, frame: bytes) -> None:
        """Deliver a frame from an incoming stream to the inbox."""
        if arrival.ended:
            return arrival.end("connection reset")
        if self.admission.confirm(arrival.hello):
            self._end_refused_streams()
        assert self._inbox is not None, "frames arrived before `bind`"
        try:
            self._inbox.receive(arrival.hello.sender, arrival.hello.lane, frame)
        except BaseException as error:
            if self._on_failure is None:
                raise
            self._on_failure(error)
        return None

    def call_later(self, seconds: float, callback: Callable[..., None], *args: object) -> None:
        """Schedule a callback on this host after `seconds`."""
        self.network.later(round(seconds * MICROS), callback, *args, context=self._context)

    def _detect_later(self, seconds: float, callback: Callable[[], None]) -> None:
        if self.network.resets != "none" and not self._closed:
            self.call_later(seconds, callback)

    def forget_incoming(self, arrival: _IncomingStream) -> None:
        """Unregister an incoming stream that has ended."""
        key = (arrival.hello.sender, arrival.hello.lane)
        if self._incoming_streams.get(key) is arrival:
            del self._incoming_streams[key]
            self.losses.stream_closed(arrival.hello.sender)

    def _end_refused_streams(self) -> None:
        for arrival in list(self._incoming_streams.values()):
            rejection = self.admission.recheck(arrival.hello)
            if rejection is not None:
                arrival.end(rejection.reason)

    def _drop(self, peer: NodeId) -> None:
        for sender in self._senders.pop(peer).values():
            sender.stop()
        self.reporter.forget(peer)

    def _retire(self) -> None:
        self.network.stop_listening("peer", self.address, self)
        self.network.remove_component(self.host, self)


class _IncomingStream:
    """The receiver's end of one stream."""

    def __init__(self, owner: SimTransport, hello: Hello, sender: _Sender) -> None:
        self.owner = owner
        self.hello = hello
        self.ended = False
        self._sender = sender

    def end(self, reason: str) -> None:
        """Close the stream and notify the sender."""
        self.close_silently()
        network, host, sender = self.owner.network, self.owner.host, self._sender
        network.carry(host, sender.host, lambda: sender.on_stream_ended(self, reason))
        # If that notice is lost, the sender's keepalive times out.
        network.later(2 * network.conditions.patience, sender.on_stream_ended, self, reason)

    def close_silently(self) -> None:
        """Close the stream without notifying the sender."""
        self.ended = True
        self.owner.forget_incoming(self)


class _OutgoingStream:
    """The sender's end of one accepted stream."""

    def __init__(self, sender: _Sender, arrival: _IncomingStream) -> None:
        self.arrival = arrival
        self._sender = sender
        self._network = sender.owner.network
        self._target = arrival.owner.host
        self._room = sender.owner.limits.queue_bytes(sender.lane)
        self._delivery_queue = self._network.direction(sender.host, self._target, lossy=True)
        self._network.watch(self)
        self._peer = arrival.owner.identity
        sender.owner.admission.outgoing_opened(self._peer.node, self._peer.boot)
        sender.owner.losses.stream_opened(self._peer.node)
        self.opened_at = self._network.loop.micros

    @property
    def ends(self) -> tuple[str, str]:
        return (self._sender.host, self._target)

    def sever(self, reason: str) -> None:
        self.arrival.close_silently()
        self._sender.on_stream_ended(self.arrival, reason)

    def send(self, frame: bytes) -> bool:
        """Send a frame, subject to the network's faults. Return False if the queue is full."""
        charge = len(frame) + FRAME_OVERHEAD
        if self._delivery_queue.bytes + charge > self._room:
            return False
        network, conditions = self._network, self._network.conditions
        arrive, lost = self._delivery_callbacks(frame)
        # Choose the frame's fate: it breaks the stream, is lost, or arrives, perhaps out of order or twice.
        if network.chance(conditions.breaks):
            lost()
            network.later(0, self.sever, "the stream broke")
        elif network.chance(conditions.loss):
            lost()
        else:
            if network.chance(conditions.reorder):
                self._send_out_of_order(arrive)
            else:
                self._delivery_queue.put(charge, arrive, lost=lost)
            if network.chance(conditions.duplicate):
                self._send_out_of_order(arrive)
        return True

    def _delivery_callbacks(self, frame: bytes) -> tuple[Callable[[], None], Callable[[], None]]:
        """Return the callbacks for a frame's arrival and for its loss."""
        observer, arrival = self._network.observer, self.arrival
        if observer is None:
            return lambda: arrival.owner.receive_frame(arrival, frame), _ignore
        active_observer = observer
        origin, target = self.ends
        lane = self._sender.lane.value
        frame_id = active_observer.sent(origin, target, lane, frame)

        def arrive() -> None:
            if not arrival.ended:
                active_observer.arrived(frame_id, origin, target, lane, frame)
            arrival.owner.receive_frame(arrival, frame)

        return arrive, lambda: active_observer.lost(frame_id, origin, target)

    def _send_out_of_order(self, arrive: Callable[[], None]) -> None:
        """Deliver a frame or its duplicate after a random delay, ignoring the stream's order."""
        network, (origin, target) = self._network, self.ends
        delay = network.random.randint(0, 10 * network.conditions.delay[1])
        network.later(delay, network.deliver, origin, target, arrive)

    def end(self) -> None:
        """Close the stream, dropping the frames in flight."""
        self._sender.owner.admission.outgoing_closed(self._peer.node, self._peer.boot)
        self._sender.owner.losses.stream_closed(self._peer.node)
        self._delivery_queue.end()
        self._network.unwatch(self)

    def abandon(self) -> None:
        """Close the stream because the sender has crashed. Frames in flight still arrive."""
        if self._network.resets != "none":
            self._delivery_queue.put(0, self.arrival.close_silently)
        self._delivery_queue.abandon()
        self._network.unwatch(self)


class _Sender:
    """The sender of one lane to one peer, which dials and redials with backoff whenever its stream breaks.

    Invariants: at most one dial attempt is current, and none while a stream is open. A late welcome for an earlier
    attempt closes that attempt's stream.
    """

    def __init__(self, owner: SimTransport, peer: NodeId, address: str, lane: Lane) -> None:
        self.owner = owner
        self.address = address
        self.lane = lane
        self.host = owner.host
        self._peer = peer
        self._backoff = PeerBackoff()
        self._attempt: object = None
        self._stream: _OutgoingStream | None = None
        self._stopped = False

    @property
    def is_open(self) -> bool:
        return self._stream is not None

    def dial(self) -> None:
        """Open a stream to the node that listens at the address when the hello arrives."""
        if self._stopped:
            return
        network, peer_host = self.owner.network, host_of(self.address)
        attempt = self._attempt = object()
        hello = self.owner.admission.hello(self._peer, self.lane)

        def arrive() -> None:
            listener = network.listener("peer", self.address)
            if isinstance(listener, SimTransport):
                listener.on_hello(hello, self, attempt)
            else:
                self.refuse(peer_host, attempt, "connection refused")

        timeout = self.owner.limits.handshake_timeout
        self.owner.call_later(timeout, self._fail, attempt, f"no response in {timeout} s")
        if network.refuses(self.host, peer_host):
            network.later(network.delay(self.host, peer_host), self._fail, attempt, "connection refused")
        else:
            network.carry(self.host, peer_host, arrive)

    def refuse(self, peer_host: str, attempt: object, reason: str) -> None:
        """Send the rejection of a dial attempt from `peer_host` back to this sender."""
        self.owner.network.carry(peer_host, self.host, lambda: self._fail(attempt, reason))

    def on_welcome(self, attempt: object, hello: Hello, welcome: Welcome, arrival: _IncomingStream) -> None:
        """Handle the peer's welcome, and open the stream if the dial attempt is still current."""
        if self._stopped or attempt is not self._attempt or arrival.ended:
            return arrival.close_silently()
        rejection = check_welcome(hello, welcome)
        if rejection is not None:
            arrival.close_silently()
            return self._fail(attempt, rejection.reason)
        assert self._stream is None, f"a second stream to node {self._peer:016x} while one is open"
        self._attempt = None
        self._stream = _OutgoingStream(self, arrival)
        self._backoff.reset()
        self._report(f"connected to node {self._peer:016x} at {self.address}")
        return None

    def send(self, frame: bytes) -> bool:
        """Send a frame. Return False if it was dropped: there is no stream, the queue is full, or it is too large."""
        return (
            self._stream is not None
            and len(frame) <= self.owner.limits.frame_bytes
            and self._stream.send(frame)
        )

    def on_stream_ended(self, arrival: _IncomingStream, reason: str) -> None:
        """Redial after the peer has closed `arrival`, if that is the other end of the current stream."""
        if self._stream is not None and self._stream.arrival is arrival:
            network = self.owner.network
            if network.resets != "none":
                self._backoff.stream_ended((network.loop.micros - self._stream.opened_at) / MICROS)
            self._stream.end()
            self._stream = None
            self._report(f"node {self._peer:016x} at {self.address} hung up: {reason}")
            self._dial_later()

    def stop(self) -> None:
        """Close the stream and stop dialling, because the peer was removed."""
        self._stopped = True
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.end()
            self.owner.network.carry(self.host, host_of(self.address), stream.arrival.close_silently)

    def crash(self) -> None:
        """Stop dialling and abandon the stream, because the sender's process has crashed."""
        self._stopped = True
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.abandon()

    def _fail(self, attempt: object, reason: str) -> None:
        if attempt is self._attempt and not self._stopped:
            self._attempt = None
            self.owner.losses.dial_failed(self._peer)
            self._report(f"no stream to node {self._peer:016x} at {self.address}: {reason}")
            self._dial_later()

    def _dial_later(self) -> None:
        self.owner.call_later(self._backoff.next(), self.dial)

    def _report(self, text: str) -> None:
        self.owner.reporter.report(self._peer, self.lane, text, address=self.address)


def _ignore() -> None:
    """Do nothing: no observer follows the frames."""


class SimBulk:
    """The `Bulk` port of a simulated node, which serves snapshots at `address` until it is closed or crashes.

    A cut route shows up as a timeout, as with a half-open connection. Requests and responses travel over a reliable
    stream, so a bad network delays them or breaks the connection.
    """

    def __init__(
        self,
        network: SimNetwork,
        admission: Admission,
        address: str,
        *,
        limits: TransportLimits | None = None,
    ) -> None:
        """Start listening. `admission` is shared with the node's transport."""
        self.network = network
        self.address = address
        self.host = host_of(address)
        self._admission = admission
        self._limits = limits or TransportLimits()
        self._throttle = Throttle(self._limits.bulk_rate)
        self._source: PieceSource | None = None
        self._addresses: dict[NodeId, str] = {}
        self._response_tasks: set[asyncio.Task[None]] = set()
        self._closed = False
        self._context = copy_context()
        network.listen("bulk", address, self)

    def serve(self, source: PieceSource) -> None:
        assert self._source is None, "`serve` must be called only once"
        self._source = source

    def connect(self, peers: Mapping[NodeId, str]) -> None:
        self._addresses = {peer: peers[peer] for peer in sorted(peers)}

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        address = self._addresses.get(peer)
        if self._closed or address is None:
            raise PeerUnreachable(f"node {peer:016x} is not a peer of this node")
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        hello = self._admission.hello(peer, Lane.BULK)
        if self.network.chance(self.network.conditions.breaks):
            raise PeerUnreachable(f"the connection to node {peer:016x} broke")
        self._carry(self.host, host_of(address), lambda: self._request(address, hello, wanted, answer))
        try:
            async with asyncio.timeout(self._limits.stall_timeout):
                return await answer
        except TimeoutError:
            raise PeerUnreachable(f"node {peer:016x} at {address} did not respond") from None

    def _request(
        self, address: str, hello: Hello, wanted: SnapshotRequest, answer: asyncio.Future[bytes]
    ) -> None:
        listener = self.network.listener("bulk", address)
        if isinstance(listener, SimBulk):
            listener.on_request(self.host, hello, wanted, answer)
        else:
            self._refuse(host_of(address), answer, PeerUnreachable(f"{address}: connection refused"))

    def on_request(
        self, requester_host: str, hello: Hello, wanted: SnapshotRequest, answer: asyncio.Future[bytes]
    ) -> None:
        """Handle a peer's request for snapshot data: reject the peer, or start a task that responds."""
        verdict = self._admission.admit(hello)
        if isinstance(verdict, StreamRefused):
            self._reply(requester_host, answer, PeerUnreachable(verdict.reason))
            return
        task = self._context.run(
            asyncio.get_running_loop().create_task,
            self._answer(requester_host, wanted, answer),
            name="bulk: an answer",
        )
        self._response_tasks.add(task)
        task.add_done_callback(self._response_tasks.discard)

    async def _answer(
        self, requester_host: str, wanted: SnapshotRequest, answer: asyncio.Future[bytes]
    ) -> None:
        content = await self.read_piece(wanted)
        self._reply(
            requester_host,
            answer,
            SnapshotNotFound(f"{self.address} does not have it") if content is None else content,
        )

    async def read_piece(self, wanted: SnapshotRequest) -> bytes | None:
        """Read a local manifest or piece within the rate limit. Return None if it is missing."""
        content = None if self._source is None else await self._source.read_piece(wanted)
        await self._throttle.acquire(len(content or b""))
        return content

    def _reply(self, requester_host: str, answer: asyncio.Future[bytes], outcome: bytes | Exception) -> None:
        size = len(outcome) if isinstance(outcome, bytes) else 0
        self.network.later(
            size // _BYTES_PER_MICRO,
            self._carry,
            self.host,
            requester_host,
            lambda: _complete_future(answer, outcome),
        )

    def _carry(self, origin: str, target: str, arrive: Callable[[], None]) -> None:
        """Send a message over a reliable stream, on which loss only causes a retransmission delay."""
        network = self.network
        delay = network.conditions.retransmission if network.chance(network.conditions.loss) else 0
        network.later(delay, network.carry, origin, target, arrive)

    def _refuse(self, peer_host: str, answer: asyncio.Future[bytes], error: Exception) -> None:
        self.network.carry(peer_host, self.host, lambda: _complete_future(answer, error))

    async def close(self) -> None:
        """Stop listening and cancel the responses in progress. Idempotent."""
        if not self._closed:
            self._retire()
            self.network.remove_component(self.host, self)
            answering = list(self._response_tasks)
            for task in answering:
                task.cancel()
            if answering:
                await asyncio.wait(answering)

    def crash(self) -> None:
        self._retire()
        for task in self._response_tasks:
            task.cancel()

    def _retire(self) -> None:
        self._closed = True
        self.network.stop_listening("bulk", self.address, self)


def _complete_future(answer: asyncio.Future[bytes], outcome: bytes | Exception) -> None:
    if answer.done():
        return
    if isinstance(outcome, bytes):
        answer.set_result(outcome)
    else:
        answer.set_exception(outcome)
