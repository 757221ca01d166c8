"""`Target`, a server under test, and `fuzz`, which sends it generated requests and checks that they did no harm."""

import asyncio
import hashlib
import logging
import ssl
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

import grpc

from raftlog.admin import Operator
from raftlog.admin.certificates import Authority
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.entry import Command
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.result import Kind
from raftlog.machine.seal import SEALED
from raftlog.machine.state_machine import SESSIONS
from raftlog.server import Address, Server
from raftlog.shards.extension import Shards
from raftlog.transport.tls import TlsFiles
from raftlog.util.event_loop import future_of_callback
from statemachines.kv import KeyValue
from tests.raftlog.server.fuzz.machines import ON_ALL_NODES, SHARDED
from tests.raftlog.server.fuzz.values import Values
from tests.support.polling import PollingTimeout, until
from tests.support.servers import HERE, options

ADMIN = "admin-token"
ROLES = {
    ADMIN: ["admin"],
    "writer-token": ["write"],
    "reader-token": ["read"],
    "parts-token": [
        "write:kv/a*",
        "write:carts/a*",
        "write:shop/a",
        "write:shops/a",
        "write:topics/a",
        "read:sql",
    ],
}
_CONCURRENCY = 16
_PATIENCE_SECONDS = 2.0
"""How long a client waits before it disconnects. Some valid requests wait for ever."""


class Request(NamedTuple):
    """A generated request: what to print after a failure, and the function that sends the request."""

    description: object
    send: Callable[[], Awaitable[object]]


class Target:
    """A node with every kind of port, which can be restarted. It collects the events that indicate a defect."""

    def __init__(self, folder: Path, *, has_access_list: bool = False) -> None:
        self.folder = folder
        self.defects: list[str] = []
        self.tls: TlsFiles | None = None
        self.server: Server
        self.channel: grpc.aio.Channel
        self._options = options(folder / "node", KeyValue, machine_name="kv", http=HERE, front_end=HERE)
        self._ssl: ssl.SSLContext | None = None
        if has_access_list:
            authority = Authority(folder / "tls")
            issued = authority.certify_node("node", [], days=30)
            self.tls = TlsFiles(authority.cert, issued.cert, issued.key, token=ADMIN)
            self._ssl = ssl.create_default_context(cafile=authority.cert)
            (folder / "access.toml").write_text(
                "".join(
                    f'["{role}"]\ntokens = ["{hashlib.sha256(token.encode()).hexdigest()}"]\n'
                    for token, roles in ROLES.items()
                    for role in roles
                )
            )
            self._options = replace(self._options, tls=self.tls, access=folder / "access.toml")

    @asynccontextmanager
    async def running(self, **changes: object) -> AsyncIterator[None]:
        """Run the server, with these changes to its options. A restart keeps the gRPC port."""
        async with Server(replace(self._options, **changes), on_event=self._on_event) as self.server:
            self._options = replace(self._options, listen=self.server.address)
            address = self.server.advertised
            if self.tls is None:
                self.channel = grpc.aio.insecure_channel(address)
            else:
                credentials = grpc.ssl_channel_credentials(self.tls.ca.read_bytes())
                self.channel = grpc.aio.secure_channel(address, credentials)
            async with self.channel:
                yield

    async def add_machines(self, on_all_nodes: Mapping = ON_ALL_NODES, sharded: Mapping = SHARDED) -> None:
        node = self.server.node
        await until(lambda: node.serving)
        for name, kind in on_all_nodes.items():
            await node.machines.add(name, f"{kind.__module__}:{kind.__name__}", kind)
        for name, kind in sharded.items():
            await node.extension(Shards).placer.add(
                name, f"{kind.__module__}:{kind.__name__}", kind, shards=2, replicas=1
            )
        await self.until_serving()

    async def until_serving(self) -> None:
        node = self.server.node

        def not_serving() -> list[str]:
            rows = node.machines.directory.machines
            return [
                row.name for row in rows if not (node.serves(row.group) and node.is_group_serving(row.group))
            ]

        with suppress(PollingTimeout):
            await until(lambda: node.knows_all_machines and not not_serving())
        assert not not_serving(), (not_serving(), self.server.status().impairments)

    @property
    def front_end_address(self) -> Address:
        return self.server._front_ends[0]._advertised

    def token(self, values: Values) -> str:
        return values.mostly(values.pick(*ROLES, ADMIN), "unknown-token")

    @asynccontextmanager
    async def connect(
        self, address: Address
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Open a connection to one of the server's ports. The server may close the connection at any time."""
        reader, writer = await asyncio.open_connection(address.host, address.port, ssl=self._ssl)
        try:
            with suppress(OSError, asyncio.IncompleteReadError):
                yield reader, writer
        finally:
            writer.transport.abort()

    async def check_pages(self) -> None:
        """Check that the node can still render its state for operators."""
        async with Operator(self.tls) as operator:
            await operator.status(self.server.advertised, timeout=60)
        for path in ("/status", "/metrics", "/console/state"):
            response = b""
            async with self.connect(self.server.http_address) as (reader, writer):
                writer.write(f"GET {path} HTTP/1.0\r\nAuthorization: Bearer {ADMIN}\r\n\r\n".encode())
                response = await reader.read()
            assert response.startswith(b"HTTP/1.0 200"), (path, response)

    async def check_service(self) -> None:
        """Check that a write and a read succeed, and that every group still applies commands."""
        await self.until_serving()
        node = self.server.node
        async with self.server.client() as client:
            # Requests may have set a quota, and split the store.
            await client.machine("kv").call_all_shards(KeyValue.set_store_quota, None)
            await client.machine("kv").call(KeyValue.put, "verdict", b"alive")
            assert (await client.machine("kv").call(KeyValue.get, "verdict")).value == b"alive"
        probe = Command(0, 0, 0, SESSIONS, 1, Sessions.expire.call.encode())
        for group in node.groups():
            async with asyncio.timeout(60):
                # A requested split may be under way. It must either replace the group, or lift its seal.
                while not node.machines.listed.topology.is_parent(group):
                    [result] = await future_of_callback(partial(node.submit, group, [probe]))
                    if result != SEALED:
                        assert result.kind is Kind.OK, (group, result)
                        break
                    await asyncio.sleep(0.1)
        await self.check_pages()

    @asynccontextmanager
    async def recovered(self) -> AsyncIterator[None]:
        """Have the stopped node replay its log and take snapshots, and then run the node from those snapshots."""
        async with self.running(), Operator(self.tls) as operator:
            await self.check_service()
            address, groups = self.server.advertised, self.server.node.groups()
            await asyncio.gather(
                *(take_snapshot(operator, address, group, stall_timeout=60) for group in groups)
            )
        async with self.running():
            await self.until_serving()
            yield
            await self.check_service()

    def _on_event(self, text: str, fields: Mapping[str, object]) -> None:
        # An exception in a state machine's method is a result like any other, and its event has no traceback.
        if "traceback" in fields or text == "could not show a state machine":
            self.defects.append(f"{text}: " + "\n".join(f"{name}={value}" for name, value in fields.items()))


class Run:
    """The requests of one seed."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.values = Values(Random(seed))
        self.sent = 0
        self._recent: deque[object] = deque(maxlen=_CONCURRENCY)

    async def send(self, count: int, generate: Callable[[], Request]) -> None:
        """Generate and send `count` requests, several at a time."""
        last = self.sent + count

        async def client() -> None:
            while self.sent < last:
                request = generate()
                self.sent += 1
                self._recent.append(request.description)
                with suppress(TimeoutError):
                    async with asyncio.timeout(self.values.mostly(_PATIENCE_SECONDS, 0.002, 0.02)):
                        await request.send()

        async with asyncio.TaskGroup() as tasks:
            for _ in range(_CONCURRENCY):
                tasks.create_task(client())

    @contextmanager
    def verdict(self, *targets: Target) -> Iterator[None]:
        """Fail if the block, a callback or a server reports an exception. Add the seed and the last requests."""
        handler = _Tracebacks()  # asyncio logs what reaches the loop's exception handler
        logging.getLogger().addHandler(handler)
        try:
            yield
            defects = [*handler.texts, *(defect for target in targets for defect in target.defects)]
            if defects:
                raise AssertionError("\n\n".join(defects))
        except BaseException as error:
            requests = "\n".join(f"  {description!r:.2000}" for description in self._recent)
            error.add_note(
                f"Replay with FUZZ_SEED={self.seed}. The last of {self.sent} requests were:\n{requests}"
            )
            raise
        finally:
            logging.getLogger().removeHandler(handler)


class _Tracebacks(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info or record.levelno >= logging.ERROR:
            self.texts.append(self.format(record))


async def fuzz_clients(
    folder: Path, seed: int, count: int, requests: Callable[[Target, Values], Callable[[], Request]]
) -> int:
    """Send clients' requests to a new cluster, and return their number. Odd seeds use TLS and an access list."""
    target, run = Target(folder, has_access_list=seed % 2 == 1), Run(seed)
    with run.verdict(target):
        async with target.running(single_node=True):
            await target.add_machines()
            await run.send(count - count // 5, requests(target, run.values))
            await target.check_service()
        async with target.recovered():  # events and records now come from files
            await run.send(count // 5, requests(target, run.values))
    return run.sent
