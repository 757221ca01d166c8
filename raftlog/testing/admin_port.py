"""Simulated admin requests: the caller's `SimAdminPort` and the node's `SimAdminServer`."""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import Any, TypeAlias

from raftlog.admin.methods import AdminMethod
from raftlog.admin.port import Refused, Unreachable
from raftlog.testing.network import SimNetwork, host_of
from raftlog.util.failpoints import FailpointCrash

Outcome: TypeAlias = bytes | Unreachable | Refused
OnRequest: TypeAlias = Callable[[AdminMethod[Any, Any], bytes, str], Awaitable[Outcome]]
"""A handler that executes one request, given its method, its bytes and the caller's host."""


class SimAdminPort:
    """The `AdminPort` of a simulated host.

    A cut route loses the request or the response, and the caller times out. A broken connection may hide the response
    to a request that was executed. As in gRPC, the node cancels a request whose caller has stopped waiting.
    """

    def __init__(self, network: SimNetwork, host: str) -> None:
        self._network = network
        self._host = host

    async def send(
        self, address: str, method: AdminMethod[Any, Any], request: bytes, timeout: float
    ) -> bytes:
        network, node_host = self._network, host_of(address)
        answer: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        handlers: list[asyncio.Task[None]] = []

        def reply(outcome: Outcome) -> None:
            if network.chance(network.conditions.breaks):
                outcome = Unreachable(address, "the connection was lost")
            network.carry(node_host, self._host, lambda: _complete(answer, outcome))

        def arrive() -> None:
            if isinstance(server := network.listener("admin", address), SimAdminServer):
                handlers.append(server.accept(method, request, self._host, reply))
            else:
                reply(Unreachable(address, "connection refused"))

        def abandon() -> None:
            for handler in handlers:
                handler.cancel()

        network.carry(self._host, node_host, arrive)
        try:
            async with asyncio.timeout(timeout):
                outcome = await answer
        except TimeoutError:
            raise Unreachable(address, f"no response within {timeout:g} s") from None
        finally:
            if answer.cancelled():
                network.carry(self._host, node_host, abandon)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def close(self) -> None:
        """Do nothing: there are no connections."""


class SimAdminServer:
    """Executes the admin requests for `address`, each in its own task, until it is closed or its host crashes."""

    def __init__(self, network: SimNetwork, address: str, on_request: OnRequest) -> None:
        self._network = network
        self._address = address
        self._on_request = on_request
        self._context = copy_context()
        self._handlers: set[asyncio.Task[None]] = set()
        network.listen("admin", address, self)

    def accept(
        self, method: AdminMethod[Any, Any], request: bytes, caller: str, reply: Callable[[Outcome], None]
    ) -> asyncio.Task[None]:
        """Start a task that executes a request from the host `caller`, and passes the outcome to `reply`."""

        async def handle() -> None:
            outcome: Outcome = Unreachable(self._address, "the connection was lost")
            try:
                outcome = await self._on_request(method, request, caller)
            except FailpointCrash:
                pass  # the host has lost power, and the caller its connection
            finally:
                reply(outcome)

        # Run the task in the server's context, so that it belongs to this host and not to the caller's.
        task = self._network.loop.create_task(handle(), name=method.name, context=self._context.copy())
        self._handlers.add(task)
        task.add_done_callback(self._handlers.discard)
        return task

    def crash(self) -> None:
        self._network.stop_listening("admin", self._address, self)
        self._network.remove_component(host_of(self._address), self)
        for task in self._handlers:
            task.cancel()

    async def close(self) -> None:
        """Stop listening, and abort the requests in progress."""
        self.crash()
        if self._handlers:
            await asyncio.wait(self._handlers)


def _complete(answer: asyncio.Future[Outcome], outcome: Outcome) -> None:
    if not answer.done():
        answer.set_result(outcome)
