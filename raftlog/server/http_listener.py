"""Opens a server's HTTP port, and loads the HTTP application either at once or on the first connection."""

import asyncio
import os
import socket
from collections.abc import Coroutine
from contextlib import AsyncExitStack, suppress
from importlib import import_module

from raftlog.server.address import Address, http_bind_error_message
from raftlog.server.admin_service import Administration
from raftlog.server.console.status_poller import StatusPoller
from raftlog.server.context import ServerContext
from raftlog.server.errors import CannotServe
from raftlog.server.grpc.port import GrpcPort

_BACKLOG_SECONDS = 5.0
_POLL_SECONDS = 0.01


class HttpListener:
    """Owns the HTTP port, and polls the cluster for the console's plots even while nobody is connected."""

    def __init__(
        self, listen: Address, context: ServerContext, grpc: GrpcPort, server: Administration
    ) -> None:
        self.address = listen
        """The listening address, with the actual port once `open` has returned."""
        self._context = context
        self._grpc = grpc
        self._server = server
        self._poller = StatusPoller(grpc.advertised, context.operator)
        self._tasks: list[asyncio.Task[None]] = []
        self._stack = AsyncExitStack()

    @property
    def url(self) -> str:
        """The port's external URL. A wildcard host is replaced by the host that the node advertises."""
        host, port = self.address.host, self.address.port
        if host in ("0.0.0.0", "::"):
            host = Address.parse(self._grpc.advertised).host
        return f"{self._scheme}://{Address(host, port)}"

    async def open(self) -> None:
        """Bind the HTTP port and start serving.

        Raises:
            CannotServe: the address cannot be bound.
        """
        self._stack.push_async_callback(self._poller.aclose)
        if self._context.options.http_on_demand:
            self._spawn(self._serve_on_first_connection(self._bind()))
        else:
            await self._serve(None)
        self._spawn(self._context.internal_errors.keep_running("http", self._poller.run))
        self._context.log("serves HTTP requests", url=f"{self._scheme}://{self.address}")

    async def close(self) -> None:
        """Reject new requests, and end those in flight within two seconds. Idempotent."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stack.aclose()

    @property
    def _scheme(self) -> str:
        return "http" if self._context.tls is None else "https"

    def _bind(self) -> socket.socket:
        if (descriptor := self._context.options.http_fd) is not None:
            os.set_inheritable(descriptor, False)
            return self._stack.enter_context(socket.socket(fileno=descriptor))
        family = socket.AF_INET6 if ":" in self.address.host else socket.AF_INET
        try:
            bound = socket.create_server((self.address.host, self.address.port), family=family)
        except OSError, UnicodeError, TypeError:  # the last two: a malformed host name
            raise CannotServe(http_bind_error_message(self.address)) from None
        self.address = Address(self.address.host, bound.getsockname()[1])
        return self._stack.enter_context(bound)

    async def _serve_on_first_connection(self, bound: socket.socket) -> None:
        """Wait for the first connection, then load the application while it waits in the backlog."""
        loop, connection_waiting = asyncio.get_running_loop(), asyncio.Event()
        until = loop.time() + _BACKLOG_SECONDS
        loop.add_reader(bound.fileno(), connection_waiting.set)
        try:
            await connection_waiting.wait()
        finally:
            loop.remove_reader(bound.fileno())
        await asyncio.to_thread(import_module, "raftlog.server.http_app")
        if self._context.options.http_fd is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    while not self._runs_own_code():  # noqa: ASYNC110 - no single event says so
                        await asyncio.sleep(_POLL_SECONDS)
        await self._serve(bound.dup())

    def _runs_own_code(self) -> bool:
        node = self._server.node
        return node is not None and node.serving and not any(map(node.stands_by, node.groups()))

    async def _serve(self, bound: socket.socket | None) -> None:
        from raftlog.server.http_app import HttpApp  # aiohttp takes a quarter of a second to import

        http = HttpApp(self.address, self._context, self._grpc, self._server, self._poller)
        self.address = await self._stack.enter_async_context(http.serve(bound))

    def _spawn(self, work: Coroutine[object, object, None]) -> None:
        def report(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                self._context.fail(error)

        self._tasks.append(asyncio.create_task(work))
        self._tasks[-1].add_done_callback(report)
