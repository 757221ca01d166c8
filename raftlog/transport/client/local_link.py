"""In-memory links between a client and a node in the same process.

A node's HTTP port uses these links to pass calls to the node, and so does a program that embeds a node.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Self

from raftlog.transport.client.link import Dialer, Link, LinkBroken, Purpose
from raftlog.transport.struct_codec import BadFrame

_WINDOW, _WINDOW_BYTES = 16, 256 << 10
"""The unread frames, and their bytes, at which `send` waits."""


class _Direction:
    """The unread frames that one end has sent to the other."""

    def __init__(self) -> None:
        self.frames: deque[bytes] = deque()
        self.is_closed = False
        self.is_drained = asyncio.Event()
        """Set once the receiver has asked for a frame beyond the last, or the link has closed."""
        self.wake_receiver = asyncio.Event()
        """Wakes the receiving end, which may wait for a frame here, or for room in the opposite direction."""

    @property
    def is_full(self) -> bool:
        return len(self.frames) >= _WINDOW or sum(map(len, self.frames)) >= _WINDOW_BYTES


class LocalLink:
    """One end of an in-memory `Link`.

    Closing either end closes both directions. Frames that were already sent are still delivered.
    """

    def __init__(self, incoming: _Direction, outgoing: _Direction) -> None:
        # The ends share these, and do not refer to each other: a cycle that `GcTuner` has frozen is never freed.
        self._incoming = incoming
        self._outgoing = outgoing

    @staticmethod
    def pair() -> tuple[LocalLink, LocalLink]:
        """Create a link and return its two ends."""
        there, back = _Direction(), _Direction()
        return LocalLink(back, there), LocalLink(there, back)

    async def send(self, frame: bytes) -> None:
        outgoing = self._outgoing
        while not outgoing.is_closed and outgoing.is_full:
            await self._wait_for_change()
        if outgoing.is_closed:
            raise LinkBroken("the connection was closed")
        outgoing.frames.append(frame)
        outgoing.is_drained.clear()
        outgoing.wake_receiver.set()

    async def drain(self) -> None:
        """Wait until the other end has come back for more after the last frame, and so has finished with all frames."""
        await self._outgoing.is_drained.wait()

    async def receive(self) -> bytes | None:
        while not self._incoming.frames:
            if self._incoming.is_closed:
                return None
            self._incoming.is_drained.set()
            await self._wait_for_change()
        self._outgoing.wake_receiver.set()
        return self._incoming.frames.popleft()

    async def close(self) -> None:
        for direction in (self._incoming, self._outgoing):
            direction.is_closed = True
            direction.is_drained.set()
            direction.wake_receiver.set()

    async def _wait_for_change(self) -> None:
        self._incoming.wake_receiver.clear()
        await self._incoming.wake_receiver.wait()


class LocalDialer:
    """A `Dialer` that ignores the address and connects to a node in this process. Enter it with `async with`."""

    def __init__(self, serve: Callable[[Link, Purpose], Awaitable[None]]) -> None:
        """Create the dialer. `serve` runs in a new task with the node's end of each link."""
        self._serve = serve
        self._tasks = asyncio.TaskGroup()
        self._serving: dict[asyncio.Task[None], None] = {}

    async def __aenter__(self) -> Self:
        await self._tasks.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for task in self._serving:  # otherwise a service would wait for the results of abandoned calls
            task.cancel()
        # Pass on a cancellation, which the task group may have caused. Withhold other errors, which it would wrap
        # in an ExceptionGroup.
        is_cancelled = isinstance(error, asyncio.CancelledError)
        await self._tasks.__aexit__(*((kind, error, trace) if is_cancelled else (None, None, None)))

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        client_end, node_end = LocalLink.pair()
        task = self._tasks.create_task(
            self._serve_link(node_end, purpose), name=f"{purpose.value} of this process"
        )
        self._serving[task] = None
        task.add_done_callback(self._serving.pop)
        return client_end

    async def close(self) -> None:
        """Do nothing: each link ends when its client closes it."""

    async def _serve_link(self, link: LocalLink, purpose: Purpose) -> None:
        try:
            await self._serve(link, purpose)
        except LinkBroken, BadFrame:
            pass  # the client sees that the link is over
        finally:
            await link.close()


class ShortcutDialer:
    """A `Dialer` that uses `own` for the node in this process and `others` for all other nodes."""

    def __init__(self, is_own: Callable[[str], bool], own: Dialer, others: Dialer) -> None:
        self._is_own = is_own
        self._own = own
        self._others = others

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        return await (self._own if self._is_own(address) else self._others).dial(address, purpose)

    async def close(self) -> None:
        """Do nothing: the two underlying dialers belong to the caller."""
