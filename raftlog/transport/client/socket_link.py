"""`SocketLink`, the client's end of a direct connection for a thread without an event loop."""

import select
import socket
import ssl
import weakref
from contextlib import suppress
from typing import Self

from raftlog.transport.address import host_of
from raftlog.transport.client.link import LinkBroken
from raftlog.transport.direct import LENGTH, SWITCH, parse_offer, set_socket_options
from raftlog.transport.limits import TransportLimits
from raftlog.transport.tls_reload import OutgoingTls
from raftlog.util.clock import monotonic_seconds

_READ_BYTES = 64 << 10
"""More than a TLS record, so that no decrypted bytes stay behind, where `poll` would not see them."""
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class SocketLink:
    """A `BlockingLink` over a direct connection.

    The socket closes with the last reference to the link, so no thread can use a file descriptor that another
    thread has closed.
    """

    def __init__(self, connected: socket.socket, max_frame_bytes: int) -> None:
        self._socket = connected
        connected.setblocking(False)
        weakref.finalize(self, connected.close).atexit = False
        self._max_frame_bytes = max_frame_bytes
        self._poll = select.poll()
        self._unsent = bytearray()
        self._received = bytearray()

    def __del__(self) -> None:
        self._socket.close()  # the finalizer does not run once the interpreter has begun to exit

    @classmethod
    def connect(cls, address: str, offer: str, tls: OutgoingTls | None, limits: TransportLimits) -> Self:
        """Open the direct connection that the node with the gRPC address `address` has offered.

        Raises:
            LinkBroken: the offer is malformed, the port cannot be reached, or the ticket was not accepted.
        """
        host = host_of(address)
        try:
            port, ticket = parse_offer(offer)
            connected = socket.create_connection((host, port), limits.handshake_timeout)
            set_socket_options(connected)
            if tls is not None:
                connected = tls.ssl_context().wrap_socket(
                    connected, server_hostname=tls.name_override or host
                )
        except (OSError, ValueError) as error:
            raise LinkBroken(f"no direct connection to {host}: {error}") from None
        link = cls(connected, limits.message_bytes)
        link.send(ticket)
        if link.receive(limits.handshake_timeout) != SWITCH:
            raise LinkBroken(f"no direct connection to {host}: the ticket was not accepted")
        return link

    def send(self, frame: bytes) -> None:
        self._unsent += LENGTH.pack(len(frame)) + frame
        try:
            self._write()
        except OSError as error:  # `receive` reports a broken connection
            if error.errno is None:
                raise

    def receive(self, timeout: float) -> bytes | None:
        deadline = monotonic_seconds() + timeout
        has_polled = False  # this thread may have waited for the GIL until the deadline
        while (frame := self._pop_frame()) is None:
            if (remaining := deadline - monotonic_seconds()) <= 0 and has_polled:
                return None
            try:
                has_polled = True
                self._transfer(max(remaining, 0.0))
            except _WOULD_BLOCK:
                continue
            except OSError as error:
                if error.errno is None:  # not the socket's: an alarm's handler may raise TimeoutError
                    raise
                raise LinkBroken(f"the direct connection broke ({error})") from None
        return frame

    def shut_down(self) -> None:
        with suppress(OSError):
            # `SSLSocket.shutdown` would switch off encryption under the thread that uses the link.
            socket.socket.shutdown(self._socket, socket.SHUT_RD)

    def _transfer(self, timeout: float) -> None:
        """Write what the socket accepts, wait until the socket is ready, and read what has arrived."""
        if self._unsent:
            self._write()
        self._poll.register(self._socket, select.POLLIN | (select.POLLOUT if self._unsent else 0))
        if self._poll.poll(timeout * 1000):
            if not (data := self._socket.recv(_READ_BYTES)):
                raise LinkBroken("the direct connection was closed")
            self._received += data

    def _write(self) -> None:
        with suppress(*_WOULD_BLOCK):
            del self._unsent[: self._socket.send(self._unsent)]

    def _pop_frame(self) -> bytes | None:
        received = self._received
        if len(received) < LENGTH.size:
            return None
        (length,) = LENGTH.unpack_from(received)
        if length > self._max_frame_bytes:  # includes the marker after the node's last frame
            raise LinkBroken("the node ended the stream")
        if len(received) < (end := LENGTH.size + length):
            return None
        frame = bytes(received[LENGTH.size : end])
        del received[:end]
        return frame
