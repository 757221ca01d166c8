"""Simulated streams between clients and nodes: `SimLink`, the client's `SimDialer` and the node's `SimLinkServer`."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextvars import copy_context
from itertools import count
from types import TracebackType
from typing import Self, TypeAlias

from raftlog.testing.network import DeliveryQueue, SimNetwork, host_of
from raftlog.transport.client.link import Link, LinkBroken, Purpose
from raftlog.transport.limits import FRAME_OVERHEAD
from raftlog.transport.struct_codec import BadFrame

OnLink: TypeAlias = Callable[[Link, str], Awaitable[None]]
"""A handler that serves one link, given the link and the client's host. The link is closed cleanly when it returns."""

LANES = {Purpose.CALLS: "client", Purpose.EVENTS: "events"}
"""The lane name that a network observer sees for each kind of link."""

WINDOW = 1 << 20
"""The flow control window: the max number of bytes in flight or unread per direction before `send` blocks."""


class SimLink:
    """One end of a simulated link between a client and a node.

    Frames are never lost or reordered. A bad network delays them, and a long partition breaks the link. As in gRPC,
    a client's `close` ends only its own direction, so responses still arrive; the node's `close` ends the whole
    link; and cancelling a client's `send` or `receive` breaks the link.

    Invariants: a broken link stays broken; after the other end's `close`, `receive` returns only None.
    """

    def __init__(
        self,
        network: SimNetwork,
        local_host: str,
        remote_host: str,
        *,
        at_node: bool,
        purpose: Purpose = Purpose.CALLS,
    ) -> None:
        self._network = network
        self._lane = LANES[purpose]
        self._at_node = at_node
        self.ends = (local_host, remote_host)
        self._out: DeliveryQueue = network.direction(local_host, remote_host, lossy=False)
        self._frames: deque[bytes] = deque()
        self._unread = 0
        self._changed = asyncio.Event()
        self._room = asyncio.Event()
        self._other_end: SimLink | None = None
        self._broken_reason: str | None = None
        self._closed_locally = False
        self._closed_remotely = False

    @staticmethod
    def pair(
        network: SimNetwork, client: str, node: str, purpose: Purpose = Purpose.CALLS
    ) -> tuple[SimLink, SimLink]:
        """Create a link and return its client end and its node end."""
        client_end = SimLink(network, client, node, at_node=False, purpose=purpose)
        node_end = SimLink(network, node, client, at_node=True, purpose=purpose)
        client_end._other_end, node_end._other_end = node_end, client_end
        network.watch(client_end)
        return client_end, node_end

    def set_lane(self, lane: str) -> None:
        """Let a network observer see this link's later frames, in both directions, under another name."""
        assert self._other_end is not None, "a link has two ends"
        self._lane = self._other_end._lane = lane

    async def send(self, frame: bytes) -> None:
        assert isinstance(frame, bytes), f"a frame is bytes, not {type(frame).__name__}"
        charge = len(frame) + FRAME_OVERHEAD
        # Flow control: wait for room in the window. A frame larger than the window is sent once nothing is pending.
        while (
            self._pending()
            and self._pending() + charge > WINDOW
            and not (self._broken_reason or self.ended_cleanly)
        ):
            self._room.clear()
            await self._wait(self._room)
        self._raise_if_broken()
        if self._closed_locally or self.ended_cleanly:
            raise LinkBroken("the connection was closed")
        self._put(charge, frame, lambda other_end: other_end._receive_frame(frame))

    async def receive(self) -> bytes | None:
        while not self._frames:
            if self._closed_remotely or self.ended_cleanly:
                return None
            self._raise_if_broken()
            self._changed.clear()
            await self._wait(self._changed)
        frame = self._frames.popleft()
        self._unread -= len(frame)
        if self._other_end is not None:
            self._other_end._room.set()
        return frame

    async def wait_readable(self) -> None:
        """Wait until `receive` would not wait. Unlike `receive`, this may be cancelled without breaking the link."""
        while not (self._frames or self._closed_remotely or self.ended_cleanly or self._broken_reason):
            self._changed.clear()
            await self._changed.wait()

    async def close(self) -> None:
        self.close_direction()

    def close_direction(self) -> None:
        """Close the sending direction cleanly. Idempotent."""
        if self._closed_locally or self._broken_reason is not None:
            return
        self._closed_locally = True
        self._put(0, b"", SimLink._on_closed_remotely)
        self._release()

    def sever(self, reason: str) -> None:
        assert self._other_end is not None, "a link has two ends"
        self._break(reason)
        self._other_end._break(reason)

    def reset(self, reason: str) -> None:
        """Break this end, as when its process dies. The other end finds out by a reset or its keepalive timeout."""
        other_end, (local_host, remote_host) = self._other_end, self.ends
        assert other_end is not None, "a link has two ends"
        self._break(reason)
        self._network.carry(local_host, remote_host, lambda: other_end._break(reason))
        self._network.later(2 * self._network.conditions.patience, other_end._break, reason)

    def drain(self) -> None:
        """Make `receive` return None after the frames already received, ignoring whatever the other end sends later."""
        self._closed_remotely = True
        self._changed.set()

    def _put(self, charge: int, frame: bytes, arrive: Callable[[SimLink], None]) -> None:
        network, conditions, other_end = self._network, self._network.conditions, self._other_end
        assert other_end is not None, "a link has two ends"
        if network.chance(conditions.breaks):
            return network.later(0, self.sever, "the connection broke")

        observer, (local_host, remote_host) = network.observer, self.ends
        frame_id = observer.sent(local_host, remote_host, self._lane, frame) if observer is not None else 0

        def land() -> None:
            self._room.set()
            if other_end._broken_reason is None:
                if observer is not None:
                    observer.arrived(frame_id, local_host, remote_host, self._lane, frame)
                arrive(other_end)
                other_end._changed.set()

        self._out.put(charge, land, extra=conditions.retransmission if network.chance(conditions.loss) else 0)
        return None

    def _receive_frame(self, frame: bytes) -> None:
        if not self._closed_remotely:
            self._frames.append(frame)
            self._unread += len(frame)

    @property
    def has_frames_in_flight(self) -> bool:
        """Whether a frame is on its way in either direction."""
        return bool(self._out.bytes or (self._other_end is not None and self._other_end._out.bytes))

    def _pending(self) -> int:
        return self._out.bytes + (self._other_end._unread if self._other_end is not None else 0)

    def _on_closed_remotely(self) -> None:
        self._closed_remotely = True
        self._release()

    def _release(self) -> None:
        """Unregister from the network if the link has ended or is broken."""
        if self.ended_cleanly or self._broken_reason is not None:
            self._out.abandon()
            self._network.unwatch(self)
            self._room.set()

    @property
    def ended_cleanly(self) -> bool:
        """Whether the link has ended cleanly."""
        ended_by_node = self._closed_locally if self._at_node else self._closed_remotely
        return self._broken_reason is None and ended_by_node

    async def _wait(self, event: asyncio.Event) -> None:
        try:
            await event.wait()
        except asyncio.CancelledError:
            if not self._at_node:
                self.reset("a call on it was cancelled")
            raise

    def _break(self, reason: str) -> None:
        if self._broken_reason is None and not self.ended_cleanly:
            self._broken_reason = reason
            self._release()
            self._changed.set()

    def _raise_if_broken(self) -> None:
        if self._broken_reason is not None:
            raise LinkBroken(self._broken_reason)


class SimDialer:
    """The `Dialer` of a simulated client. Its links break when `host` crashes."""

    def __init__(self, network: SimNetwork, host: str, *, timeout: float = 2.0) -> None:
        self._network = network
        self._host = host
        self._timeout = timeout
        self._links: list[SimLink] = []
        self._link_numbers = count(1)
        network.add_component(host, self)

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        network, node_host = self._network, host_of(address)
        answer: asyncio.Future[SimLink | str] = asyncio.get_running_loop().create_future()

        def arrive() -> None:
            listener = network.listener("client", address)
            if isinstance(listener, SimLinkServer) and listener.serves(purpose):
                client_end, node_end = SimLink.pair(network, self._host, node_host, purpose)
                if purpose is Purpose.CALLS:  # the calls of two links may have the same numbers
                    client_end.set_lane(f"{LANES[purpose]}/{next(self._link_numbers)}")
                listener.accept(node_end, self._host, purpose)
                network.carry(node_host, self._host, lambda: _complete_dial(answer, client_end))
            else:
                network.carry(node_host, self._host, lambda: _complete_dial(answer, "connection refused"))

        network.carry(self._host, node_host, arrive)
        try:
            async with asyncio.timeout(self._timeout):
                link_or_reason = await answer
        except TimeoutError:
            raise LinkBroken(f"{address} did not respond in {self._timeout} s") from None
        if isinstance(link_or_reason, str):
            raise LinkBroken(f"no connection to {address}: {link_or_reason}")
        self._links = [link for link in self._links if not link.ended_cleanly]
        self._links.append(link_or_reason)
        return link_or_reason

    @property
    def links(self) -> Sequence[SimLink]:
        """The links that this dialer has opened. Some may have ended."""
        return self._links

    async def close(self) -> None:
        for link in self._links:
            link.close_direction()
        self._network.remove_component(self._host, self)

    def crash(self) -> None:
        for link in self._links:
            link.reset(f"{self._host} is gone")


def _complete_dial(future: asyncio.Future[SimLink | str], outcome: SimLink | str) -> None:
    if not future.done():
        future.set_result(outcome)
    elif isinstance(outcome, SimLink):
        outcome.reset("the caller had stopped waiting")


class SimLinkServer:
    """An async context manager that accepts simulated links at `address` and serves each in its own task.

    `on_link` serves request links, and the optional `on_events` serves event links. A handler that raises
    LinkBroken or BadFrame ends only its link. Any other exception is a bug and propagates to the owner.
    """

    def __init__(
        self, network: SimNetwork, address: str, on_link: OnLink, on_events: OnLink | None = None
    ) -> None:
        self._network = network
        self._address = address
        self._handlers = {Purpose.CALLS: on_link, Purpose.EVENTS: on_events}
        self._group = asyncio.TaskGroup()
        self._context = copy_context()
        self._links: dict[SimLink, asyncio.Task[None]] = {}
        self.is_open = True
        """Whether new links are accepted."""

    async def __aenter__(self) -> Self:
        await self._group.__aenter__()
        self._network.listen("client", self._address, self)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop_listening()
        for link in list(self._links):
            link.drain()
        await self._group.__aexit__(kind, error, trace)

    async def close(self, grace: float) -> None:
        """Stop accepting links, let open links finish the requests received, and break them after `grace` seconds."""
        self._stop_listening()
        for link in list(self._links):
            link.drain()
        tasks = list(self._links.values())
        if tasks:
            await asyncio.wait(tasks, timeout=grace)
        for link, task in list(self._links.items()):
            link.reset(f"{host_of(self._address)} has closed")
            task.cancel()  # as the gRPC port does: a handler may wait for a result that never comes

    def serves(self, purpose: Purpose) -> bool:
        """Return whether the server accepts links of this purpose."""
        return self.is_open and self._handlers[purpose] is not None

    def accept(self, link: SimLink, peer: str, purpose: Purpose = Purpose.CALLS) -> None:
        """Start a task that serves a new link from the host `peer`."""
        on_link = self._handlers[purpose]
        assert on_link is not None, f"nothing serves links for {purpose.name} at {self._address}"
        # Run the task in the server's context, so that it belongs to this host and not to the caller's.
        self._links[link] = self._group.create_task(
            self._serve(on_link, link, peer), name=f"link of {peer}", context=self._context.copy()
        )

    def crash(self) -> None:
        self._stop_listening()
        for link in list(self._links):
            link.reset(f"{host_of(self._address)} is gone")

    def _stop_listening(self) -> None:
        self._network.stop_listening("client", self._address, self)
        self._network.remove_component(host_of(self._address), self)

    async def _serve(self, on_link: OnLink, link: SimLink, peer: str) -> None:
        try:
            await on_link(link, peer)
            link.close_direction()
        except (LinkBroken, BadFrame) as error:
            link.reset(str(error))
        except asyncio.CancelledError:
            link.reset("the node stopped serving")
            raise
        finally:
            del self._links[link]
