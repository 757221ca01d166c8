"""A client connection that controls every byte below TLS, and can end in each way that a real connection ends."""

import asyncio
import socket
import ssl
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Literal, TypeAlias, get_args

from jepsen_like.real.rehearsal.configuration import HOST, Port
from jepsen_like.real.rehearsal.deployment import PORTS, Deployment, Node

Target: TypeAlias = Port | Literal["proxy"]
TARGETS: tuple[Target, ...] = (*PORTS, "proxy")
Ending: TypeAlias = Literal["fin", "reset", "close-notify", "bad-record"]
ENDINGS: tuple[Ending, ...] = get_args(Ending)
PLAIN_ENDINGS: tuple[Ending, ...] = ("fin", "reset")
CONNECTION_SECONDS = 30.0
"""The max lifetime of a connection."""
_BAD_RECORD = b"\x17\x03\x03\x00\x20" + bytes(32)
"""A TLS record of application data whose authentication tag is wrong."""


class Wire:
    """A TCP connection with TLS in memory. Every method raises OSError if the other side has closed."""

    def __init__(self, tcp: socket.socket, context: ssl.SSLContext) -> None:
        self._tcp = tcp
        self._loop = asyncio.get_running_loop()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=HOST)

    @property
    def certificate(self) -> bytes | None:
        """The server's certificate in DER, after the handshake."""
        return self._tls.getpeercert(binary_form=True)

    async def handshake(self, *, flights: float = 2) -> None:
        """Send the client's two flights of the handshake, or stop early: 0.5 is half of the ClientHello."""
        while True:
            try:
                self._tls.do_handshake()
                is_done = True
            except ssl.SSLWantReadError:
                is_done = False
            if flight := self._outgoing.read():
                await self.send_raw(flight[: int(len(flight) * min(flights, 1))])
                flights -= 1
            if is_done or flights < 0:
                return
            await self._fill()

    async def send(self, data: bytes, *, share: float = 1) -> None:
        """Encrypt and send data. With a `share` below 1, stop within the TLS records."""
        if data:
            self._tls.write(data)
        records = self._outgoing.read()
        await self.send_raw(records[: int(len(records) * share)])

    async def send_raw(self, data: bytes) -> None:
        await self._loop.sock_sendall(self._tcp, data)

    async def receive(self) -> bytes:
        """Return the next decrypted bytes."""
        while True:
            try:
                if data := self._tls.read(1 << 16):
                    return data
                raise ConnectionResetError("the server has ended the TLS session")
            except ssl.SSLWantReadError:
                await self._fill()

    async def receive_until(self, marker: bytes) -> bytes:
        """Return the received bytes once they contain `marker`."""
        data = b""
        while marker not in data:
            data += await self.receive()
        return data

    async def linger(self, seconds: float) -> bytes:
        """Return the next decrypted bytes, or no bytes if the server closes or is silent for `seconds`."""
        with suppress(OSError):
            async with asyncio.timeout(seconds):
                return await self.receive()
        return b""

    async def end(self, ending: Ending) -> None:
        """Close the connection."""
        with suppress(OSError):
            match ending:
                case "fin":
                    # Closing a socket that has unread input would send a reset instead.
                    self._tcp.shutdown(socket.SHUT_WR)
                case "reset":
                    self._tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                case "close-notify":
                    with suppress(ssl.SSLError):
                        self._tls.unwrap()
                    await self.send_raw(self._outgoing.read())
                case "bad-record":
                    await self.send_raw(_BAD_RECORD)
            if ending != "reset":
                async with asyncio.timeout(0.2):
                    while await self._loop.sock_recv(self._tcp, 1 << 16):
                        pass
        self._tcp.close()

    async def _fill(self) -> None:
        if not (data := await self._loop.sock_recv(self._tcp, 1 << 16)):
            raise ConnectionResetError("the server has closed the connection")
        self._incoming.write(data)


class PlainWire(Wire):
    """A connection without TLS, which can end in the ways of `PLAIN_ENDINGS`."""

    async def handshake(self, *, flights: float = 2) -> None:
        pass

    async def send(self, data: bytes, *, share: float = 1) -> None:
        await self.send_raw(data[: int(len(data) * share)])

    async def receive(self) -> bytes:
        await self._fill()
        return self._incoming.read()


@asynccontextmanager
async def connect(
    deployment: Deployment, node: Node, target: Target, *, certificate: str = "intruder"
) -> AsyncIterator[Wire]:
    """Connect to a port of a node, or to the proxy, without starting the TLS handshake.

    Raises:
        OSError: the connection failed, or the block took longer than `CONNECTION_SECONDS`.
    """
    if target != "proxy" and not node.program.runs:
        raise ConnectionRefusedError(f"{node.name} is down")
    port = deployment.proxy_port if target == "proxy" else node.ports[target]
    with socket.socket() as tcp:
        tcp.setblocking(False)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        async with asyncio.timeout(CONNECTION_SECONDS):
            await asyncio.get_running_loop().sock_connect(tcp, (HOST, port))
            kind = Wire if node.has_tls or target == "proxy" else PlainWire
            yield kind(tcp, deployment.ssl_context(certificate, http2=target == "grpc"))
