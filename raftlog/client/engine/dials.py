"""`Dials`: an engine's attempts to connect, which run in the background and may overlap."""

import asyncio
from collections.abc import Callable
from typing import Protocol, runtime_checkable

from raftlog.transport.client.link import Dialer, Link, LinkBroken, close_quickly
from raftlog.transport.client.pieces import ClientEnd, Progress


@runtime_checkable
class WatchedLink(Link, Protocol):
    """A link that tells when it has last shown life."""

    progress: Progress


@runtime_checkable
class SharedLink(WatchedLink, Protocol):
    """A link over a stream that may outlive it, so that the node does not notice the link's end."""

    def send_last(self, frame: bytes) -> None:
        """Queue a frame without waiting. Do nothing if the stream has ended."""
        ...


class Dials:
    """Opens links, at most one per address, and keeps each until it is taken or discarded.

    Invariant: every link that is opened is either returned by `take` or closed.
    """

    def __init__(
        self,
        dialer: Dialer,
        timeout: float,
        tasks: asyncio.TaskGroup,
        on_end: Callable[[str, LinkBroken | TimeoutError | None], None],
    ) -> None:
        """`on_end` gets the address of each finished attempt, and its error or None."""
        self.dialer = dialer
        self._timeout = timeout
        self._tasks = tasks
        self._on_end = on_end
        self.pending: dict[str, asyncio.Task[None]] = {}
        self.ready: dict[str, WatchedLink] = {}
        """The open links, in the order in which their nodes have responded."""

    def start(self, address: str, pause: float = 0.0) -> None:
        """Dial an address after `pause` seconds, unless that is under way or done."""
        if address not in self.pending and address not in self.ready:
            self.pending[address] = self._tasks.create_task(
                self._dial(address, pause), name=f"dial {address}"
            )

    def take(self, address: str) -> WatchedLink:
        return self.ready.pop(address)

    def discard(self, *, except_for: str = "") -> None:
        """Cancel the attempts, and close the links that nobody has taken."""
        for address in [each for each in self.pending if each != except_for]:
            self.pending.pop(address).cancel()
        for address in [each for each in self.ready if each != except_for]:
            self._tasks.create_task(close_quickly(self.ready.pop(address)), name=f"close {address}")

    async def close(self) -> None:
        for address in list(self.pending):
            self.pending.pop(address).cancel()
        while self.ready:
            await close_quickly(self.ready.popitem()[1])

    async def _dial(self, address: str, pause: float) -> None:
        if pause:
            await asyncio.sleep(pause)
        outcome: Link | LinkBroken | TimeoutError
        try:
            async with asyncio.timeout(self._timeout):
                outcome = await self.dialer.dial(address)
        except (LinkBroken, TimeoutError) as error:
            outcome = error
        # A dialer may swallow the cancellation of an attempt that was discarded.
        if is_wanted := self.pending.get(address) is asyncio.current_task():
            del self.pending[address]
        if isinstance(outcome, Exception):
            if is_wanted:
                self._on_end(address, outcome)
        elif is_wanted:
            self.ready[address] = outcome if isinstance(outcome, WatchedLink) else ClientEnd(outcome)
            self._on_end(address, None)
        else:
            await close_quickly(outcome)
