"""`BlockingAttempts`, which makes the first attempt of a blocking call in the caller's own thread.

A call that passes through the client's event loop thread wakes two threads, which costs more than a round trip on a
direct connection. So a caller borrows a `BlockingLink`, sends its call in the engine's session, and reads the
response itself. If the node did not execute the call, the engine takes the call over (`Engine.resume`). Sessions,
retries and routing therefore remain the engine's.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias

from raftlog.client.engine import pending_calls
from raftlog.client.engine.connection import PING_GRACE
from raftlog.client.engine.engine import EXECUTED, Engine
from raftlog.client.engine.pending_calls import PendingCall
from raftlog.client.options import ClientLimits
from raftlog.machine.result import Result
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import NodeFrame, Routing, decode_node_frame, decode_runs
from raftlog.transport.client.link import BlockingDialer, BlockingLink, LinkBroken
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.event_loop import call_soon_if_open

RunOnLoop: TypeAlias = Callable[[Coroutine[Any, Any, Result]], Result]
"""A function that runs a coroutine on the engine's event loop, and blocks until the coroutine ends."""

CALLS_BEFORE_LINK = 10
"""How many calls must have found no link before a link is opened, so that a short program opens none."""
_REDIAL_SECONDS = 10.0


@dataclass(eq=False, slots=True)
class _PooledLink:
    """A blocking link to the node that the engine is connected to."""

    link: BlockingLink
    routing: Routing
    """The engine's routing when the link was opened."""
    closing: asyncio.Event
    """Set on the event loop to close the link."""
    call_number: int = 0
    """The number of the latest call on the link. A result with another number is a duplicate."""


class BlockingAttempts:
    """The blocking links of one engine.

    A signal handler can raise in a caller's thread at any point, or call the client again. Callers therefore hold
    no lock, and change shared state only in single steps.

    Invariants: at most one caller uses a link; a link is idle only while no result is outstanding on the link; all
    links close when the engine loses its own link.
    """

    def __init__(
        self,
        engine: Engine,
        dialer: BlockingDialer,
        limits: ClientLimits,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._engine = engine
        self._dialer = dialer
        self._limits = limits
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._idle: dict[_PooledLink, None] = {}
        self._owners: dict[asyncio.Task[None], asyncio.Event] = {}
        """The task that owns each link, and the event that closes the link."""
        self._misses = 0
        self._dial_after = 0.0
        engine.use_several_links()
        engine.on_disconnect = self._close_links

    # The following methods run in callers' threads.

    def run(
        self,
        call: PendingCall,
        is_routed_here: Callable[[], bool],
        run_on_loop: RunOnLoop,
    ) -> Result | None:
        """Run a call and return its result. Return None if nothing was sent, so that the engine must send the call."""
        engine, pooled = self._engine, None
        # The link is borrowed inside the `try`: a link that an interrupt left neither idle nor closed would count
        # against `blocking_links` for as long as the engine stays connected.
        try:
            try:
                pooled, _ = self._idle.popitem()
            except KeyError:
                self._count_miss()
                return None
            # Check the route again, because the link may have been opened for a newer directory than the caller saw.
            if pooled.closing.is_set() or not is_routed_here():
                self._call_soon(pooled.closing.set)
                return None
            pooled.call_number += 1
            reads = engine.witnessed_reads if call.level == Level.LINEARIZABLE else None
            round_ = None if reads is None else reads.begin_blocking_round()
            witnesses = b"" if round_ is None else round_.choice.encoded
            if (frame := engine.frame_of(call, pooled.routing, pooled.call_number, witnesses)) is None:
                if round_ is not None:
                    round_.cancel()
                self._idle[pooled] = None
                return None
            sent_at = engine.time
            pooled.link.send(frame)
            is_in_doubt = round_ is not None and not round_.wait()
            response, result = self._await_response(pooled, call)
            if response is not None and response.offer and reads is not None:
                reads.record_ordinary_read(response.offer, engine.time - sent_at)
            if response is not None and is_in_doubt:
                result = None
            if result is not None and (response is None or result.kind in EXECUTED):
                engine.release(call)
                return result
            try:
                if not engine.is_closed:
                    return run_on_loop(engine.resume(call, pooled.routing, response, result))
            except RuntimeError:  # the event loop has ended
                if not engine.is_closed:
                    raise
            return pending_calls.client_closed(call)
        except BaseException:
            if pooled is not None:
                self._call_soon(engine.abandon, call)
                self._call_soon(pooled.closing.set)
            raise

    def _await_response(
        self, pooled: _PooledLink, call: PendingCall
    ) -> tuple[NodeFrame | None, Result | None]:
        """Wait for the response to a call that was just sent, and return or close the link.

        Return the response and its result; only a result if the call's deadline has passed; or neither if the link
        was lost.
        """
        engine, link, limits = self._engine, pooled.link, self._limits
        address, delay_reason, result = engine.address, "", None
        now = received_at = engine.time
        pings = 0
        with suppress(LinkBroken, BadFrame):
            while now < call.deadline:
                pause = limits.ping_after * (PING_GRACE if pings else 1 / 2)
                received = link.receive(min(pause, call.deadline - now))
                now = engine.time
                if received is not None:
                    response = decode_node_frame(received)
                    if (own_result := _result_in(response, pooled.call_number)) is not None:
                        engine.record_progress(response)
                        self._idle[pooled] = None
                        if response.leader or response.members:
                            self._call_soon(engine.follow_hints, response)
                        return response, own_result
                    received_at, delay_reason, pings = now, response.held_up_by, 0
                elif now - received_at >= limits.silence_timeout:
                    self._call_soon(self._leave_silent_node, pooled)
                    break
                elif now - received_at >= limits.ping_after:
                    if pings == 1:
                        self._call_soon(engine.suspect_leader)
                    link.send(engine.ping_frame)
                    pings += 1
            else:
                result = pending_calls.deadline_passed(call, pending_calls.no_response(address, delay_reason))
        self._call_soon(pooled.closing.set)
        return None, result

    def _count_miss(self) -> None:
        self._misses += 1
        if self._misses >= CALLS_BEFORE_LINK:
            self._misses = 0
            if self._can_dial():
                self._call_soon(self._open_link)

    def _can_dial(self) -> bool:
        return (
            len(self._owners) < self._limits.blocking_links
            and self._engine.is_connected
            and self._engine.time >= self._dial_after
            and self._dialer.reaches_directly(self._engine.address)
        )

    def _call_soon(self, callback: Callable[..., object], *arguments: object) -> None:
        call_soon_if_open(self._loop, callback, *arguments)

    # The following methods run on the event loop.

    def _open_link(self) -> None:
        if self._can_dial():
            closing = asyncio.Event()
            owner = self._tasks.create_task(self._own_link(closing), name="blocking link")
            self._owners[owner] = closing
            owner.add_done_callback(self._owners.pop)

    async def _own_link(self, closing: asyncio.Event) -> None:
        """Open a link, offer the link to callers until `closing` is set, and close the link."""
        try:
            link, stream = await self._dialer.dial_blocking(self._engine.address)
        except LinkBroken:
            self._dial_after = self._engine.time + _REDIAL_SECONDS
            return
        pooled = _PooledLink(link, self._engine.routing, closing)
        try:
            self._idle[pooled] = None
            await closing.wait()
        finally:
            closing.set()
            self._idle.pop(pooled, None)
            link.shut_down()
            await stream.close()

    def close_idle_links(self) -> None:
        for pooled in self._idle.copy():
            pooled.closing.set()

    def _close_links(self) -> None:
        for closing in self._owners.values():
            closing.set()

    def _leave_silent_node(self, pooled: _PooledLink) -> None:
        """Make the engine try another node, instead of waiting out the same silence on its own link."""
        if not pooled.closing.is_set():
            self._engine.disconnect(f"the node was silent for {self._limits.silence_timeout:g} s")


def _result_in(response: NodeFrame, call_number: int) -> Result | None:
    """Return the result of the call with this number, or None if the response has no such result."""
    for first, results in decode_runs(response.replies):
        if 0 <= call_number - first < len(results):
            return results[call_number - first]
    return None
