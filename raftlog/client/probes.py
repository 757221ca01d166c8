"""The streams on which a client asks further nodes for their leader: to confirm reads, or to replace a silent leader.

Probes have streams of their own, so that no large result delays them, and closing such a stream fails no call.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeAlias

from raftlog.client.options import ClientLimits
from raftlog.core.ids import GroupId
from raftlog.transport.client.frames import (
    MAX_PROBED_GROUPS,
    LeaderReport,
    Probe,
    decode_report_frame,
    encode_probe_frame,
)
from raftlog.transport.client.link import (
    BlockingDialer,
    BlockingLink,
    Dialer,
    Link,
    LinkBroken,
    close_quickly,
)
from raftlog.transport.struct_codec import BadFrame
from raftlog.transport.tls import BadTlsFiles
from raftlog.util.event_loop import Wakeup, call_soon_if_open
from raftlog.util.process.fork_safety import fork_count

OnReport: TypeAlias = Callable[[LeaderReport | None], None]
"""Receives a node's report, or None if the node cannot be reached or declines."""

IDLE_SECONDS = 30.0
"""How long a stream stays open after its last witnessed read."""
_CHECK_SECONDS = 1.0
"""The interval at which idle and silent streams are closed, and the min time between two dials of one address."""
_MIN_BLOCKING_LINKS = 4
"""The limit of blocking links to one node if `ClientLimits.blocking_links` is lower, which counts per group."""


class ProbeStreams:
    """A client's probe streams, at most one per node, which all its groups share."""

    def __init__(self, dialer: Dialer, tasks: asyncio.TaskGroup, limits: ClientLimits) -> None:
        self._dialer = dialer
        self._tasks = tasks
        self._limits = limits
        self._streams: dict[str, ProbeStream] = {}
        self._is_closed = False

    def stream_to(self, address: str) -> ProbeStream:
        """Return the stream to a node, and dial in the background if necessary. The stream may have ended."""
        if (stream := self._streams.get(address)) is None or stream.may_be_replaced:
            stream = self._streams[address] = ProbeStream(address, self._dialer, self._limits)
            if self._is_closed:
                stream.end()
            else:
                self._tasks.create_task(stream.run(), name=f"probe {address}")
        return stream

    def is_responsive(self, address: str) -> bool:
        """Return whether a stream to a node is open, and has no overdue probe."""
        return address in self._streams and self._streams[address].is_responsive

    def close(self) -> None:
        self._is_closed = True
        for stream in self._streams.values():
            stream.end()


class ProbeStream:
    """Dials a node, sends probes to that node, and passes each report to its callback. Never reconnects.

    Invariants: each callback is called once; a callback gets only the report for a probe that was sent after `ask`.
    """

    def __init__(self, address: str, dialer: Dialer, limits: ClientLimits) -> None:
        self.address = address
        self._dialer = dialer
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._forks_at_open = fork_count()
        self._opened_at = self._loop.time()
        self._unsent: list[tuple[GroupId, OnReport]] = []
        self._sent: deque[tuple[int, float, Sequence[tuple[GroupId, OnReport]]]] = deque()
        """The unanswered probes, each with its number and its send time."""
        self._has_unsent = Wakeup()
        self._ended = asyncio.Event()
        self._dial_timeout: asyncio.Timeout | None = None
        self._wants_blocking = asyncio.Event()
        self._blocking: tuple[BlockingProbes, ...] = ()
        """The direct connections for callers' threads. Only the event loop replaces the tuple."""
        self.is_responsive = False
        """Set by each report, and cleared by whoever has waited for a report in vain."""
        self.keep_until = 0.0
        """Until when witnessed reads keep the stream open. Any thread may set this time."""
        self._is_used = False

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set()

    @property
    def may_be_replaced(self) -> bool:
        return self.has_ended and self._loop.time() >= self._opened_at + _CHECK_SECONDS

    def ask(self, group: GroupId, on_report: OnReport) -> None:
        """Add a group to the next probe. Never calls `on_report` before returning."""
        if self._ended.is_set():
            self._loop.call_soon(on_report, None)
        else:
            self._unsent.append((group, on_report))
            self._has_unsent.set()

    def ask_blocking(self, group: GroupId) -> BlockingProbes | None:
        """Send a probe from a caller's thread, and return the borrowed connection.

        If no connection is free, return None, and open a further connection in the background.
        """
        for link in self._blocking:
            if link.try_ask(group):
                return link
        if not self._wants_blocking.is_set():
            call_soon_if_open(self._loop, self._wants_blocking.set)
        return None

    def end(self) -> None:
        """Fail the unanswered probes, and make `run` return. Idempotent."""
        self._ended.set()
        self.is_responsive = False
        if self._dial_timeout is not None and not self._dial_timeout.expired():
            self._dial_timeout.reschedule(self._loop.time())
        for _, on_report in [*(row for _, _, rows in self._sent for row in rows), *self._unsent]:
            self._loop.call_soon(on_report, None)
        self._sent.clear()
        self._unsent.clear()

    async def run(self) -> None:
        try:
            if not self.has_ended and (link := await self._dial()) is not None:
                await self._use_link(link)
        finally:
            self.end()

    async def _dial(self) -> Link | None:
        try:
            async with asyncio.timeout(self._limits.dial_timeout) as self._dial_timeout:
                return await self._dialer.dial(self.address)
        except LinkBroken, TimeoutError, BadTlsFiles:
            return None
        finally:
            self._dial_timeout = None

    async def _use_link(self, link: Link) -> None:
        async with asyncio.TaskGroup() as tasks:
            loops = self._send(link), self._receive(link), self._watch(), self._keep_blocking_links()
            running = [tasks.create_task(loop) for loop in loops]
            await self._ended.wait()
            await close_quickly(link)
            for task in running:
                task.cancel()

    async def _send(self, link: Link) -> None:
        number = 0
        with suppress(LinkBroken):
            while fork_count() == self._forks_at_open:  # after a fork, the link belongs to the parent
                if not self._unsent:
                    self._has_unsent.clear()
                    await self._has_unsent.wait()
                    continue
                rows, self._unsent = self._unsent[:MAX_PROBED_GROUPS], self._unsent[MAX_PROBED_GROUPS:]
                number, self._is_used = number + 1, True
                self._sent.append((number, self._loop.time(), rows))
                await link.send(encode_probe_frame(Probe(number, [group for group, _ in rows])))
            return
        self.end()

    async def _receive(self, link: Link) -> None:
        try:
            while (frame := await link.receive()) is not None:
                report = decode_report_frame(frame)
                if report is None:
                    self.end()
                elif self._sent and report.number == self._sent[0][0]:  # otherwise a duplicate
                    if len(report.groups) != len(self._sent[0][2]):
                        return
                    self.is_responsive = True
                    for (_, on_report), group_report in zip(
                        self._sent.popleft()[2], report.groups, strict=True
                    ):
                        on_report(group_report)
        except LinkBroken, BadFrame:
            pass
        finally:
            self.end()

    async def _watch(self) -> None:
        """End the stream once the node is silent, or nobody needs the stream."""
        while not self.has_ended:
            self._is_used = False
            await asyncio.sleep(_CHECK_SECONDS)
            if self._sent:
                if self._loop.time() - self._sent[0][1] >= self._limits.silence_timeout:
                    self.end()
            elif not self._is_used and self._loop.time() >= self.keep_until:
                self.end()

    async def _keep_blocking_links(self) -> None:
        """Open a blocking link whenever a thread has found none free, and close the links that threads abandoned."""
        dialer, limit = self._dialer, max(self._limits.blocking_links, _MIN_BLOCKING_LINKS)
        admitted_by: dict[BlockingProbes, Link] = {}

        async def close(links: Sequence[BlockingProbes]) -> None:
            self._blocking = tuple(link for link in self._blocking if link not in links)
            for link in links:
                link.shut_down()
                await admitted_by.pop(link).close()

        try:
            while isinstance(dialer, BlockingDialer):
                await self._wants_blocking.wait()
                await close([link for link in self._blocking if link.is_abandoned])
                if len(self._blocking) >= limit or not dialer.reaches_directly(self.address):
                    await asyncio.sleep(_CHECK_SECONDS / 10)
                else:
                    try:
                        link, stream = await dialer.dial_blocking(self.address)
                    except LinkBroken, BadTlsFiles:
                        await asyncio.sleep(IDLE_SECONDS)
                    else:
                        admitted_by[BlockingProbes(link, self._loop.time)] = stream
                        self._blocking = tuple(admitted_by)
                self._wants_blocking.clear()
        finally:
            await close(list(admitted_by))


class BlockingProbes:
    """A probe connection that one caller's thread at a time borrows, from `try_ask` until `receive` returns.

    A thread that is interrupted in between never returns the connection, which may hold half a frame. The stream then
    replaces the connection.
    """

    def __init__(self, link: BlockingLink, time: Callable[[], float]) -> None:
        self._link = link
        self.shut_down = link.shut_down
        self._time = time
        self._free = [True]
        """Has one item while the connection is not borrowed. A signal handler could deadlock on a lock."""
        self._asked_at = 0.0
        self._number = 0

    @property
    def is_abandoned(self) -> bool:
        return not self._free and self._time() - self._asked_at > 2 * _CHECK_SECONDS

    def try_ask(self, group: GroupId) -> bool:
        """Borrow the connection and send a probe. Return False if the connection is already borrowed."""
        try:
            self._free.pop()
        except IndexError:
            return False
        self._asked_at = self._time()
        self._number += 1
        self._link.send(encode_probe_frame(Probe(self._number, [group])))
        return True

    def receive(self, timeout: float) -> LeaderReport | None:
        """Return the report for the last probe, or None if that report does not arrive within `timeout` seconds."""
        try:
            while (frame := self._link.receive(timeout)) is not None:
                if (report := decode_report_frame(frame)) is None or len(report.groups) != 1:
                    return None
                if report.number == self._number:  # otherwise the late report for an earlier probe
                    self._free.append(True)
                    return report.groups[0]
        except LinkBroken, BadFrame:
            return None
        self._free.append(True)
        return None
