"""Direct connections: plain TCP or TLS connections that take over the frames of an open gRPC stream.

Every gRPC message passes through gRPC's threads, which costs a lone call about half of its time. A direct
connection stays on the event loop. A stream moves to a direct connection in these steps:

1. The caller opens a gRPC stream with the metadata key `OFFER_KEY`, and is authenticated and admitted as usual.
2. The node's `DirectPort` makes an `Offer`: its port and a one-time ticket, sent in the stream's initial metadata.
3. In the background, the caller connects and sends the ticket, and the node sends `SWITCH` to accept the ticket.
4. Each side sends `SWITCH` as its last gRPC message, and all later frames directly, which keeps the frames in order.

The gRPC stream stays open, and the direct connection ends with the stream. Admission, roles, their revocation and
error statuses therefore remain gRPC's. If step 2 or 3 fails, the frames stay on gRPC.

The frames also stay on gRPC if the node already uses an eighth of its connection limit. A node tries again every 10
seconds, and a client when it reconnects. If the port is blocked while in use, nodes return to gRPC after about 3
seconds, which can cause an election.
"""

import asyncio
import secrets
import socket
import ssl
import struct
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, cast

from raftlog.transport.address import Address, host_of
from raftlog.transport.limits import FRAME_OVERHEAD, TransportLimits
from raftlog.transport.tls_reload import OutgoingTls

OFFER_KEY = "raftlog-direct"
"""The gRPC metadata key of the request for an offer, and of the offer."""
REQUEST_OFFER = ((OFFER_KEY, "1"),)
SWITCH = b"\x00"
"""The last gRPC message in one direction, and a keepalive on a direct connection. No protobuf message equals it."""

LENGTH = struct.Struct("<I")
_END = LENGTH.pack(0xFFFF_FFFF)
"""Sent in place of a length after the last frame, so that a graceful end differs from a broken connection."""
_TICKET_BYTES = 32
_UNREAD_BYTES = 1 << 20
"""Reading pauses while more bytes than this wait for `receive`."""
_KEEPALIVES_PER_TIMEOUT = 6
_TCP_KEEPALIVE_SECONDS = 20
_MAX_UNIDENTIFIED = 16
"""Max connections that have not sent a ticket yet. Their file descriptors come from the node's reserve."""
_ACCEPT_RETRY_SECONDS = 0.1


class DirectConnection(asyncio.Protocol):
    """Either end of a direct connection. Each frame follows its length, a 4-byte little-endian number.

    At most one task may send and one task may receive.

    Invariant: unread input is at most `_UNREAD_BYTES`, one frame and one read from the socket.
    """

    def __init__(self, limits: TransportLimits, max_frame_bytes: int) -> None:
        self.max_frame_bytes = max_frame_bytes
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._partial = bytearray()
        """The start of a frame that has not arrived completely."""
        self._frames: deque[bytes] = deque()
        self._unread_bytes = 0
        self._on_frame: Callable[[bytes], None] = self._queue_frame
        self._reading_paused = False
        self._receiver: asyncio.Future[None] | None = None
        self._writable = asyncio.Event()
        self._writable.set()
        self._closed = asyncio.Event()
        self._silent_ticks = 0
        self._received_end = self._sent_end = False
        self.close_reason: str | None = None
        """Why the connection has closed, or None while it is open."""
        self.protocol_error = ""
        """How the other side has violated the protocol, if that closed the connection."""

    # Sending.

    @property
    def unsent_bytes(self) -> int:
        """The number of written bytes that the kernel has not accepted yet."""
        return 0 if self.close_reason else self._transport.get_write_buffer_size()

    def write(self, frame: bytes) -> bool:
        """Send a frame without waiting. Return False if the connection has ended."""
        if self.close_reason or self._sent_end or self._transport.is_closing():
            return False
        self._transport.write(LENGTH.pack(len(frame)) + frame)
        return True

    async def send(self, frame: bytes) -> None:
        """Send a frame, waiting while the other side applies backpressure.

        Raises:
            ConnectionError: the connection has ended.
        """
        if not self.write(frame):
            raise ConnectionError(self.close_reason or "the direct connection was closed")
        if not self._writable.is_set():
            await self._writable.wait()

    def end(self) -> None:
        """Tell the other side that no more frames follow. Idempotent."""
        if not (self.close_reason or self._sent_end or self._transport.is_closing()):
            self._transport.write(_END)
        self._sent_end = True

    # Receiving.

    async def receive(self) -> bytes | None:
        """Return the next frame, or None after the other side's `end`.

        Raises:
            ConnectionError: the connection has broken.
        """
        while not self._frames:
            if self._received_end:
                return None
            if self.close_reason:
                raise ConnectionError(self.close_reason)
            self._resume_reading()
            self._receiver = self._loop.create_future()
            await self._receiver
        frame = self._frames.popleft()
        self._unread_bytes -= len(frame) + FRAME_OVERHEAD
        return frame

    def deliver_to(self, on_frame: Callable[[bytes], None]) -> None:
        """Pass the unread frames and all later frames to `on_frame`, which must not raise, instead of `receive`."""
        self._on_frame = on_frame
        while self._frames:
            on_frame(self._frames.popleft())
        self._resume_reading()

    def keep_alive(self) -> None:
        """Send keepalives from now on, and abort if nothing arrives for `TransportLimits.direct_timeout`.

        Both ends must call this method. Ticks are counted instead of seconds, so that a pause of this process does
        not look like silence.
        """
        if self._silent_ticks >= _KEEPALIVES_PER_TIMEOUT:
            self.abort(f"nothing arrived on the direct connection for {self._limits.direct_timeout} s")
        elif self.write(SWITCH):
            self._silent_ticks += 1
            self._loop.call_later(self._limits.direct_timeout / _KEEPALIVES_PER_TIMEOUT, self.keep_alive)

    # Closing.

    def close(self) -> None:
        """Send the buffered frames and `end`, then close. Abort if the other side stops reading."""
        self.end()
        if not self.close_reason:
            self._transport.close()
            self.abort_after(self._limits.stall_timeout)

    def abort(self, reason: str = "the direct connection was closed") -> None:
        """Close at once, and drop the unsent frames. Idempotent."""
        if not self.close_reason:
            self.close_reason = reason
            self._transport.abort()

    def abort_after(self, seconds: float) -> None:
        """Abort the connection unless it closes within `seconds`."""
        if not self.close_reason:
            self._loop.call_later(seconds, self.abort)

    async def wait_closed(self) -> None:
        """Wait until the connection has closed."""
        await self._closed.wait()

    @property
    def has_certificate(self) -> bool:
        """Whether the other side has presented a valid TLS certificate."""
        return bool(self._transport.get_extra_info("peercert"))

    # The callbacks of `asyncio.Protocol`.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        with suppress(OSError):  # the connection may have closed already
            set_socket_options(transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        self._silent_ticks = 0
        buffer: bytes | bytearray = data
        if self._partial:
            self._partial += data
            buffer = self._partial
        start, size = 0, len(buffer)
        while size - start >= LENGTH.size and not (self._received_end or self.close_reason):
            (length,) = LENGTH.unpack_from(buffer, start)
            end = start + LENGTH.size + length
            if length > self.max_frame_bytes:
                self._handle_bad_length(length)
            elif end > size:
                break
            else:
                frame, start = bytes(buffer[end - length : end]), end
                self._on_frame(frame)
        if self._received_end or self.close_reason:
            self._partial.clear()
        elif self._partial:
            del self._partial[:start]
        elif start < size:
            self._partial += data[start:]

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close_reason = self.close_reason or f"the direct connection broke{f' ({exc})' if exc else ''}"
        self._writable.set()
        self._closed.set()
        self._wake_receiver()

    def _handle_bad_length(self, length: int) -> None:
        if LENGTH.pack(length) == _END:
            self._received_end = True
            self._wake_receiver()
        else:
            self.protocol_error = f"a frame of {length} bytes is over the limit of {self.max_frame_bytes}"
            self.abort(self.protocol_error)

    def _queue_frame(self, frame: bytes) -> None:
        self._frames.append(frame)
        self._unread_bytes += len(frame) + FRAME_OVERHEAD
        if self._unread_bytes > _UNREAD_BYTES and not self._reading_paused:
            self._reading_paused = True
            self._transport.pause_reading()
        self._wake_receiver()

    def _resume_reading(self) -> None:
        if self._reading_paused and not self._transport.is_closing():
            self._reading_paused = False
            self._transport.resume_reading()

    def _wake_receiver(self) -> None:
        if self._receiver is not None and not self._receiver.done():
            self._receiver.set_result(None)


def set_socket_options(connection: socket.socket | None) -> None:
    """Disable Nagle's algorithm, and keep firewalls from forgetting an idle connection."""
    if connection is None:
        return
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_KEEPIDLE"):  # macOS lacks it
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _TCP_KEEPALIVE_SECONDS)


class Offer:
    """A node's invitation to move one gRPC stream to a direct connection. Close the offer when the stream ends."""

    def __init__(self, port: int, offers: dict[bytes, Offer]) -> None:
        self._ticket = secrets.token_bytes(_TICKET_BYTES)
        self._offers = offers
        offers[self._ticket] = self
        self.metadata = ((OFFER_KEY, f"{port} {self._ticket.hex()}"),)
        """The initial metadata to send on the stream."""
        self.connection: DirectConnection | None = None
        """The connection that has presented the ticket."""

    def close(self) -> None:
        """Invalidate the ticket, and close its connection."""
        self._offers.pop(self._ticket, None)
        if self.connection is not None:
            self.connection.close()


class DirectPort:
    """A node's listening socket for direct connections. A connection is closed unless it starts with a ticket.

    Invariants: a ticket admits one connection; at most `_MAX_UNIDENTIFIED` connections have not sent a ticket.
    """

    def __init__(
        self,
        listen: Address,
        limits: TransportLimits,
        *,
        tls: ssl.SSLContext | None = None,
        mutual: bool = False,
        has_room: Callable[[], bool] = lambda: True,
    ) -> None:
        """Bind the port and start accepting connections. No offer is made while `has_room` returns false.

        Raises:
            OSError: the address cannot be bound.
        """
        family, *_, address = socket.getaddrinfo(listen.host, listen.port, type=socket.SOCK_STREAM)[0]
        both_families = listen.wildcard and socket.has_dualstack_ipv6() and family == socket.AF_INET6
        self._socket = socket.create_server(address, family=family, dualstack_ipv6=both_families)
        self._socket.setblocking(False)
        self.port: int = self._socket.getsockname()[1]
        self._limits = limits
        self._tls = tls
        self._mutual = mutual
        self._has_room = has_room
        self._offers: dict[bytes, Offer] = {}
        self._unidentified: dict[asyncio.Task[None], None] = {}
        """The tasks that wait for a ticket, oldest first."""
        self._accepting = asyncio.create_task(self._accept(), name="direct port")

    def offer(self, metadata: Iterable[Any] | None) -> Offer | None:
        """Return an offer for an admitted gRPC stream, or None unless the stream's `metadata` asks for an offer."""
        if OFFER_KEY not in dict(metadata or ()) or not self._has_room():
            return None
        return Offer(self.port, self._offers)

    @property
    def offers(self) -> int:
        """The number of open offers, each of which has a connection or may get one."""
        return len(self._offers)

    async def close(self) -> None:
        """Release the port. Admitted connections end with their gRPC streams."""
        tasks = [self._accepting, *self._unidentified]
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        self._socket.close()

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                accepted, _ = await loop.sock_accept(self._socket)
            except OSError:  # out of file descriptors, or the connection was reset while it waited
                await asyncio.sleep(_ACCEPT_RETRY_SECONDS)
                continue
            task = asyncio.create_task(self._identify(accepted), name="direct handshake")
            self._unidentified[task] = None
            task.add_done_callback(self._unidentified.pop)
            await asyncio.sleep(0)  # let the task take over its socket before anything cancels the task
            # Drop the oldest connection, not the newest, so that silent strangers cannot occupy the port.
            if len(self._unidentified) >= _MAX_UNIDENTIFIED:
                oldest = next(iter(self._unidentified))
                oldest.cancel()
                await asyncio.wait([oldest])

    async def _identify(self, accepted: socket.socket) -> None:
        """Attach a new connection to the offer whose ticket the connection sends, or else close the connection."""
        connection: DirectConnection | None = None
        with suppress(OSError):  # includes timeouts and TLS errors
            try:
                async with asyncio.timeout(self._limits.handshake_timeout):
                    # With TLS, uvloop returns its own protocol object instead of the factory's.
                    protocol = DirectConnection(self._limits, _TICKET_BYTES)
                    await asyncio.get_running_loop().connect_accepted_socket(
                        lambda: protocol, accepted, ssl=self._tls
                    )
                    connection = protocol
                    offer = self._offers.get(await connection.receive() or b"")
                if offer and offer.connection is None and (connection.has_certificate or not self._mutual):
                    connection.max_frame_bytes = self._limits.message_bytes
                    connection.write(SWITCH)
                    offer.connection, connection = connection, None
            finally:
                if connection is not None:
                    connection.abort()


def offer_in(metadata: Iterable[Any] | None) -> str:
    """Return the offer in a gRPC stream's initial metadata, or "" if the node made no offer."""
    return str(dict(tuple(metadata or ())).get(OFFER_KEY, ""))


def parse_offer(offer: str) -> tuple[int, bytes]:
    """Return the port and the ticket of an offer, or raise `ValueError` if the offer is malformed."""
    port, _, ticket = offer.partition(" ")
    return Address.parse(f"host:{port}").port, bytes.fromhex(ticket)


async def connect(
    address: str, offer: str, tls: OutgoingTls | None, limits: TransportLimits
) -> DirectConnection:
    """Open the direct connection that the node with the gRPC address `address` has offered.

    Raises:
        ConnectionError: the offer is malformed, the port cannot be reached, or the ticket was not accepted.
    """
    host, port = host_of(address), 0
    connection: DirectConnection | None = None
    try:
        port, ticket = parse_offer(offer)
        async with asyncio.timeout(limits.handshake_timeout):
            _, connection = await asyncio.get_running_loop().create_connection(
                lambda: DirectConnection(limits, limits.message_bytes),
                host,
                port,
                ssl=None if tls is None else tls.ssl_context(),
                server_hostname=None if tls is None else tls.name_override or host,
            )
            connection.write(ticket)
            if await connection.receive() != SWITCH:
                raise ConnectionError("the ticket was not accepted")
        accepted, connection = connection, None
        return accepted
    except (OSError, ValueError) as error:
        reason = str(error) or f"no response in {limits.handshake_timeout} s"
        raise ConnectionError(f"no direct connection to port {port} of {host}: {reason}") from None
    finally:
        if connection is not None:
            connection.abort()
