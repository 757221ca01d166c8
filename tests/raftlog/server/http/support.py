"""A served state machine, and readers of HTTP responses."""

import asyncio
import json
import socket
from contextlib import asynccontextmanager
from urllib.error import HTTPError
from urllib.request import Request, urlopen
from uuid import UUID

import aiohttp

from raftlog import Context, Event, Machine, MachineError, command, query
from raftlog.core.versions import LEVEL
from raftlog.server.http.metrics import ServerMetrics, families
from tests.support.polling import until
from tests.support.servers import HERE, member


@asynccontextmanager
async def served(directory, machine, **more):
    """Yield an HTTP session with a single node, once the cluster has all features."""
    async with member(directory, machine, http=HERE, **more) as server:
        await until(lambda: server.node.status().membership.versions.level == LEVEL, timeout=60)
        async with aiohttp.ClientSession(f"http://{server.http_address}") as http:
            yield http


class SoldOut(MachineError):
    item: str


class Sold(Event):
    item: str
    left: int


class Shop(Machine, emits=[Sold]):
    """Sells things."""

    stock: dict[str, int]

    def __init__(self):
        self.stock = {}

    @command(errors=[SoldOut])
    def take(self, context: Context, item: str, count: int = 1) -> int:
        """Take some of an item.

        Returns what is left.
        """
        if self.stock.get(item, 0) < count:
            raise SoldOut(item)
        self.stock[item] -= count
        context.emit(Sold(item, self.stock[item]), key=item)
        return self.stock[item]

    @command(aliases=["add"])
    def put(self, item: str, count: int, *, by: UUID | None = None, note: bytes = b"") -> None:
        """Bring some."""
        self.stock[item] = self.stock.get(item, 0) + count

    @query
    def left(self, item: str) -> int:
        """How many are there."""
        return self.stock.get(item, 0)

    @query
    def spend(self) -> int:
        """Breaks, as a defect would."""
        raise ZeroDivisionError


def sample_values(node, **more):
    """Every sample of a node, by its name and its labels' values."""
    measures = node.measures()
    now = ServerMetrics(
        labels={}, serving=node.serving, node=measures, conditions=measures.conditions, **more
    )
    samples = [sample for each in families(now) for sample in each.samples]
    return {
        (sample.name.removeprefix("raftlog_"), *sample.labels.values()): sample.value for sample in samples
    }


def fetch(url, body=None):
    """The status and the content of an answer."""
    data = None if body is None else json.dumps(body).encode()
    try:
        with urlopen(Request(url, data=data), timeout=30) as answer:
            return answer.status, answer.read()
    except HTTPError as answer:
        with answer:
            return answer.code, answer.read()


async def stalled_reader(address, path):
    """Request a path, and return the socket, which has next to no buffer."""
    loop, (host, _, port) = asyncio.get_running_loop(), str(address).rpartition(":")
    reader = socket.socket()
    reader.setblocking(False)
    reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    await loop.sock_connect(reader, (host, int(port)))
    await loop.sock_sendall(reader, f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    assert await loop.sock_recv(reader, 12) == b"HTTP/1.1 200"
    return reader
