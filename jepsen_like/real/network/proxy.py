"""TCP proxies on loopback that delay or hold back the traffic between nodes: the default network of real runs.

`Proxies` creates one `Proxy` for each direction between two nodes. Each connection through a proxy consists of two
`Stream` objects, one per direction.
"""

import asyncio
import socket
import ssl
import struct
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from random import Random
from typing import Self

from jepsen_like.faults.links import Link
from jepsen_like.real.network.path import LinkPath

WINDOW = 1 << 20
"""The max bytes in flight per stream. The sender has to wait beyond this limit, as with TCP's window."""
RETRANSMIT = 0.2
"""The seconds until a lost packet is retransmitted. The rest of the stream waits behind the lost packet."""
_BACKLOG = 1024
_NO_LINGER = struct.pack("ii", 1, 0)


class Proxies:
    """A `Carrier` made of TCP proxies, which needs no privileges.

    Packet loss shows up as delay. Data that hits a cut path is delivered when the cut ends.
    """

    def __init__(self, addresses: Mapping[str, str], paths: Mapping[Link, LinkPath], random: Random) -> None:
        self._addresses = addresses
        self._proxies = {
            (origin, target): Proxy(addresses[target], path, paths[target, origin], random)
            for (origin, target), path in paths.items()
        }
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Proxies:
        async with AsyncExitStack() as stack:
            for proxy in self._proxies.values():
                await stack.enter_async_context(proxy)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def routes(self, origin: str) -> dict[str, str]:
        """Return a map from each peer's address to the proxy through which the node `origin` reaches that peer."""
        return {
            self._addresses[target]: proxy.address
            for (node, target), proxy in self._proxies.items()
            if node == origin
        }

    def within(self, host: str) -> Sequence[str]:
        """Return no command prefix: nodes run in the host's own network."""
        return ()

    async def settled(self) -> None:
        """Return immediately, because a change to a path applies to the next chunk."""


class LoopbackServer(ABC):
    """A TCP server on loopback, as an async context manager. Each connection ends when `_serve` does."""

    def __init__(self, port: int = 0, tls: ssl.SSLContext | None = None) -> None:
        self._tls = tls
        self._listen_port = port
        self._connections: dict[asyncio.Task[None], asyncio.StreamWriter] = {}
        self._server: asyncio.Server

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._listen_port}"

    @property
    def is_listening(self) -> bool:
        return self._server.is_serving()

    async def __aenter__(self) -> Self:
        await self.listen()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.refuse()
        await self.reset()

    async def listen(self) -> None:
        self._server = await asyncio.start_server(
            self._accept, "127.0.0.1", self._listen_port, backlog=_BACKLOG, ssl=self._tls
        )
        self._listen_port = self._server.sockets[0].getsockname()[1]

    def refuse(self) -> None:
        """Refuse new connections until `listen`."""
        self._server.close()

    async def reset(self) -> None:
        """End all open connections with a TCP reset."""
        for task, writer in self._connections.items():
            with suppress(OSError):  # already closed
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            task.cancel()
        if self._connections:
            await asyncio.wait(list(self._connections))

    @abstractmethod
    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None: ...

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def serve() -> None:
            with suppress(OSError):  # one end has closed the connection, so the other is closed, too
                await self._serve(reader, writer)

        writer.transport.set_write_buffer_limits(0)  # the abort at the end discards buffered data
        task = asyncio.get_running_loop().create_task(serve(), name="connection")
        self._connections[task] = writer
        task.add_done_callback(lambda _: writer.transport.abort())
        task.add_done_callback(self._connections.pop)


class Proxy(LoopbackServer):
    """A TCP proxy that forwards connections from an origin to a target node.

    The proxy for connections in the opposite direction shares the same two paths.
    """

    def __init__(
        self, target: str, request_path: LinkPath, response_path: LinkPath, random: Random, *, port: int = 0
    ) -> None:
        """Create a proxy at `port` for the address `target`, given as `host:port`."""
        super().__init__(port)
        self._host, _, target_port = target.rpartition(":")
        self._port = int(target_port)
        self._request_path = request_path
        self._response_path = response_path
        self._random = random
        self.accepted = 0
        """The number of connections so far."""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        # Behind a cut path, an origin must not learn whether the target listens.
        await _wait_and_count(self._request_path, 0)
        far_reader, far_writer = await asyncio.open_connection(self._host, self._port)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(Stream(self._request_path, reader, far_writer, self._random).run())
                tasks.create_task(Stream(self._response_path, far_reader, writer, self._random).run())
        finally:
            far_writer.transport.abort()


class Stream:
    """One direction of a proxied connection: reads bytes from one socket and writes them to the other after a delay."""

    def __init__(
        self, path: LinkPath, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, random: Random
    ) -> None:
        self._path = path
        self._reader = reader
        self._writer = writer
        self._random = random
        self._in_flight: deque[tuple[float, asyncio.Event, bytes]] = deque()
        """The chunks in flight, each after its arrival time and `LinkPath.released`. An empty chunk marks the end."""
        self._size = 0
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Forward data until the whole stream is delivered or the receiver disconnects."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._read())
            tasks.create_task(self._write())

    async def _read(self) -> None:
        clock = asyncio.get_running_loop().time
        chunk = b"-"
        while chunk:
            try:
                chunk = await self._reader.read(1 << 16)
            except ConnectionError:
                chunk = b""
            self._in_flight.append((clock() + delay(self._path, self._random), self._path.released, chunk))
            self._size += len(chunk)
            self._path.bytes_sent += len(chunk)
            self._changed.set()
            while self._size > WINDOW:
                await self._wait_for_change()

    async def _write(self) -> None:
        clock = asyncio.get_running_loop().time
        chunk = b"-"
        while chunk:
            while not self._in_flight:
                await self._wait_for_change()
            due, released, chunk = self._in_flight[0]
            if due > clock():
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(due):
                        await released.wait()
            await _wait_and_count(self._path, len(chunk))
            self._in_flight.popleft()
            self._size -= len(chunk)
            self._changed.set()
            if chunk:
                self._writer.write(chunk)
                await self._writer.drain()
            elif self._writer.can_write_eof():
                self._writer.write_eof()

    async def _wait_for_change(self) -> None:
        self._changed.clear()
        await self._changed.wait()


def delay(path: LinkPath, random: Random) -> float:
    """Return a random delay in seconds for the next chunk of a stream on this path."""
    seconds = path.delay + path.jitter * random.random()
    if path.loss and random.random() < path.loss:
        seconds += RETRANSMIT
    return seconds


async def _wait_and_count(path: LinkPath, size: int) -> None:
    """Wait while the path is cut, then count `size` bytes as delivered."""
    if path.cut:
        path.blocked_count += 1
        await path.wait_until_open()
    path.bytes_delivered += size
