"""Links through a relay subprocess, for programs that cannot run gRPC themselves.

gRPC hangs after a fork and under gevent or eventlet (see `fork_safety`). `RelayDialer` therefore starts
`relay_process`, which connects to nodes over gRPC. For each link, the dialer passes one end of a Unix socket pair
to the relay over a control socket. Each message on a link's socket consists of a kind, a length and a body.
"""

import _socket
import asyncio
import os
import posix
import signal
import struct
import sys
from array import array
from collections.abc import Sequence
from contextlib import suppress
from enum import IntEnum

import msgspec

from raftlog.transport.address import check_ports
from raftlog.transport.client.link import Link, LinkBroken, LinkDenied, LinkFull, Purpose
from raftlog.transport.tls import TlsFiles

RELAY_GONE = "the process that runs gRPC for this one has ended"
_HEADER = struct.Struct("<BI")


class MessageKind(IntEnum):
    """The type of a message between a program and its relay."""

    FRAME = 0
    OPENED = 1
    """The relay has connected to the node. This is the first message on a working link."""
    BROKEN = 2
    """The link has failed or could not be opened. The body is the reason."""
    DENIED = 3
    """The node grants the client no role. The body is the reason."""
    ENDED = 4
    """The sender has closed the link gracefully."""
    FULL = 5
    """The node has too many clients. The body is the reason."""


class MessageStream:
    """One end of the Unix socket that carries a link's messages. Cancelling a partial read corrupts the stream."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def open(cls, end: _socket.socket) -> MessageStream:
        """Wrap a connected socket and take ownership of it."""
        return cls(*await asyncio.open_unix_connection(sock=end))

    async def send(self, kind: MessageKind, body: bytes = b"") -> None:
        """Send a message. Raise `ConnectionError` if the other side has disconnected."""
        self._writer.writelines((_HEADER.pack(kind, len(body)), body))
        await self._writer.drain()

    async def receive(self) -> tuple[MessageKind, bytes]:
        """Return the next message, or a `BROKEN` message if the other side has disconnected."""
        try:
            kind, length = _HEADER.unpack(await self._reader.readexactly(_HEADER.size))
            return MessageKind(kind), await self._reader.readexactly(length)
        except asyncio.IncompleteReadError, ConnectionError:
            return MessageKind.BROKEN, RELAY_GONE.encode()

    def close(self) -> None:
        """Flush and close the socket. The other side sees EOF even if a forked process holds a copy of the socket."""
        if not self._writer.is_closing():
            self._writer.write_eof()
        self._writer.close()


_COMMAND = "from raftlog.transport.client.relay_process import main; main()"
_CLOSE_TIMEOUT = 2.0
"""Seconds to wait for a link to close gracefully, and for the relay to exit."""
_POLL_SECONDS = 0.01


class LinkRequest(msgspec.Struct, frozen=True):
    """A request to the relay to open a link. The link's socket is attached as a file descriptor."""

    address: str
    purpose: str
    tls: tuple[str, str | None, str | None, str | None, str] | None
    """The CA path, certificate path, key path, name override and token, or None without TLS."""


class RelayedLink:
    """A client's `Link` through the relay. As with gRPC, cancelling `receive` breaks the link."""

    def __init__(self, stream: MessageStream) -> None:
        self._stream = stream
        self._closed = self._reading = False
        self._final_message: tuple[MessageKind, str] | None = None
        """The kind and reason of the message that ended the link, or None while the link is open."""
        self._ended = asyncio.Event()

    async def send(self, frame: bytes) -> None:
        if self._closed or self._final_message is not None:
            raise LinkBroken("the connection has ended")
        try:
            await self._stream.send(MessageKind.FRAME, frame)
        except ConnectionError:
            raise LinkBroken(RELAY_GONE) from None

    async def receive(self) -> bytes | None:
        if self._final_message is None:
            self._reading = True
            try:
                kind, body = await self._stream.receive()
            except asyncio.CancelledError:
                self._end(MessageKind.BROKEN, "a cancelled task has read half a frame")
                raise
            finally:
                self._reading = False
            if kind is MessageKind.FRAME:
                return body
            self._end(kind, body.decode())
        assert self._final_message is not None, "a link that has ended has a final message"
        kind, reason = self._final_message
        if kind is not MessageKind.ENDED:
            raise LinkBroken(reason)
        return None

    async def close(self) -> None:
        """Half-close the link, wait up to two seconds for the node to end it, and close the socket."""
        if self._closed:
            return
        self._closed = True
        with suppress(TimeoutError, ConnectionError, LinkBroken):
            async with asyncio.timeout(_CLOSE_TIMEOUT):
                await self._stream.send(MessageKind.ENDED)
                if self._reading:
                    await self._ended.wait()
                while await self.receive() is not None:
                    pass
        self.abandon()

    def abandon(self) -> None:
        """Close the socket without a graceful shutdown."""
        self._closed = True
        self._stream.close()

    @property
    def has_ended(self) -> bool:
        """Whether the link has ended, normally or with an error."""
        return self._closed or self._final_message is not None

    def _end(self, kind: MessageKind, reason: str) -> None:
        self._final_message = kind, reason
        self._ended.set()


_ERRORS = {MessageKind.DENIED: LinkDenied, MessageKind.FULL: LinkFull}


class RelayDialer:
    """A `Dialer` that connects through a relay subprocess. The relay starts on first use, and restarts if killed.

    This class avoids `socket`, `subprocess`, `threading` and the process functions of `os`, because gevent and
    eventlet monkey-patch them.
    """

    def __init__(self, *, tls: TlsFiles | None = None) -> None:
        self._tls = tls
        self._control: _socket.socket | None = None
        """The socket that carries link requests to the relay. Closing this socket makes the relay exit."""
        self._pid = 0
        self._links: list[RelayedLink] = []

    def check(self, addresses: Sequence[str]) -> None:
        """Validate addresses without connecting to them, and raise `BadAddress` for a malformed address."""
        check_ports(addresses)

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        local_end, relay_end = _socket.socketpair()
        stream = await MessageStream.open(local_end)
        try:
            self._send_request(LinkRequest(address, purpose.value, _encode_tls(self._tls)), relay_end)
            kind, body = await stream.receive()
        except BaseException:
            stream.close()
            raise
        finally:
            relay_end.close()
        if kind is MessageKind.OPENED:
            link = RelayedLink(stream)
            self._links = [*(old_link for old_link in self._links if not old_link.has_ended), link]
            return link
        stream.close()
        raise _ERRORS.get(kind, LinkBroken)(body.decode())

    async def close(self) -> None:
        """Break any links that are still open, and stop the relay. Kill the relay if it does not exit in time."""
        for link in self._links:
            link.abandon()
        if self._control is None:
            return
        with suppress(OSError):  # the relay has already exited
            self._control.shutdown(_socket.SHUT_RDWR)  # a forked process may have a copy of the socket
        self._control.close()
        self._control = None
        with suppress(ChildProcessError):  # other code has already reaped the relay
            try:
                async with asyncio.timeout(_CLOSE_TIMEOUT):
                    while posix.waitpid(self._pid, posix.WNOHANG) == (0, 0):  # noqa: ASYNC110 - must poll
                        await asyncio.sleep(_POLL_SECONDS)
            except TimeoutError:
                os.kill(self._pid, signal.SIGKILL)
                posix.waitpid(self._pid, 0)

    def _send_request(self, request: LinkRequest, end: _socket.socket) -> None:
        """Send a link request and its socket to the relay, starting the relay if necessary."""
        if self._control is None:
            self._start()
        assert self._control is not None, "`_start` opens the control socket"
        rights = [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, array("i", [end.fileno()]))]
        try:
            self._control.sendmsg([msgspec.msgpack.encode(request)], rights)
        except OSError as error:
            self._control.close()
            self._control = None
            with suppress(ChildProcessError):
                posix.waitpid(self._pid, posix.WNOHANG)
            raise LinkBroken(RELAY_GONE) from error

    def _start(self) -> None:
        """Spawn the relay, with the control socket as its standard input."""
        local_end, relay_end = _control_sockets()
        local_end.setblocking(False)
        python = sys.executable
        if "python" not in os.path.basename(python):  # under uWSGI, `sys.executable` is the server
            python = os.path.join(sys.prefix, "bin", "python3")
        path = os.pathsep.join(os.path.abspath(entry) for entry in sys.path)
        try:
            self._pid = posix.posix_spawn(
                python,
                [python, "-c", _COMMAND],
                {**os.environ, "PYTHONPATH": path, "PYTHONSAFEPATH": "1"},
                file_actions=[(posix.POSIX_SPAWN_DUP2, relay_end.fileno(), 0)],
                setpgroup=0,  # Ctrl-C must reach only the program, which then closes its links
            )
        except OSError as error:
            local_end.close()
            raise LinkBroken(
                f"gRPC needs a process of its own, and {python} cannot be started: {error}"
            ) from None
        finally:
            relay_end.close()
        self._control = local_end


def _control_sockets() -> tuple[_socket.socket, _socket.socket]:
    """Create a socket pair that preserves the boundaries between requests.

    macOS has no `SOCK_SEQPACKET`. A stream socket works there, because each request carries a file descriptor.
    """
    try:
        return _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    except OSError:
        return _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_STREAM)


def _encode_tls(tls: TlsFiles | None) -> tuple[str, str | None, str | None, str | None, str] | None:
    if tls is None:
        return None
    cert, key = (None if path is None else str(path) for path in (tls.cert, tls.key))
    return str(tls.ca), cert, key, tls.name_override, tls.token
