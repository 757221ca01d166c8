"""The direct connections of a simulated blocking client, whose callers are greenlets instead of threads."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import cast

from jepsen_like.sim.node.blocking import wait_for
from raftlog.testing.client_link import SimDialer, SimLink
from raftlog.testing.network import SimNetwork
from raftlog.transport.client.link import BlockingLink, Link, LinkBroken


class SimBlockingDialer(SimDialer):
    """A `BlockingDialer` that reaches every node directly."""

    def __init__(self, network: SimNetwork, host: str, count: Callable[[str], None]) -> None:
        super().__init__(network, host)
        self._count = count

    def reaches_directly(self, address: str) -> bool:
        return True

    async def dial_blocking(self, address: str) -> tuple[BlockingLink, Link]:
        link = cast(SimLink, await self.dial(address))
        return _BlockingLink(link, self._count), link


class _BlockingLink:
    def __init__(self, link: SimLink, count: Callable[[str], None]) -> None:
        self._link = link
        self._count = count

    def send(self, frame: bytes) -> None:
        with suppress(LinkBroken):  # `receive` reports that
            wait_for(self._link.send(frame))

    def receive(self, timeout: float) -> bytes | None:
        return wait_for(self._receive(timeout))

    async def _receive(self, seconds: float) -> bytes | None:
        try:
            async with asyncio.timeout(max(seconds, 1e-6)):  # virtual time must advance
                await self._link.wait_readable()
        except TimeoutError:
            self._count("event/blocking-timeout")
            return None
        if (frame := await self._link.receive()) is None:
            raise LinkBroken("the node has closed the connection")
        self._count("event/blocking-response")
        return frame

    def shut_down(self) -> None:
        self._link.reset("the client has closed the connection")
