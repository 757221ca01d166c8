"""`BlockingAttempts`, which makes the first attempt of a blocking call in the caller's own thread.

A call that passes through the client's event loop thread wakes two threads, which costs more than a round trip on a
direct connection. So a caller borrows a `BlockingLink`, sends its call in the engine's session, and reads the
response itself. If the node did not execute the call, the engine takes the call over (`Engine.resume`). Sessions,
retries and routing therefore remain the engine's.

A `BlockingClient` opens such links after its first ten requests, except under gevent or eventlet and after a fork.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias

from raftlog.client.engine import pending_calls
from raftlog.client.engine.engine import EXECUTED, Engine
from raftlog.client.engine.pending_calls import PendingCall
from raftlog.client.engine.watchdog import Verdict, Watchdog
from raftlog.client.engine.witnessed_reads import BUSY_PAUSE, BlockingRound
from raftlog.client.options import ClientLimits
from raftlog.machine.result import Result
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import NodeFrame, Routing, decode_node_frame, decode_runs, result_in
from raftlog.transport.client.link import BlockingDialer, LinkBroken
from raftlog.transport.client.pieces import MAX_WHOLE_BYTES, BlockingEnd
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

    link: BlockingEnd
    routing: Routing
    """The engine's routing when the link was opened."""
    closing: asyncio.Event
    """Set on the event loop to close the link."""
    call_number: int = 0
    """The number of the latest call on the link. A result with another number is a duplicate."""
    is_draining: bool = False
    """Whether the engine has left the node, so that the link only serves to finish its call."""

    @property
    def is_ending(self) -> bool:
        return self.is_draining or self.closing.is_set()


class BlockingAttempts:
    """The blocking links of one engine.

    A signal handler can raise in a caller's thread at any point, or call the client again. Callers therefore hold
    no lock, and change shared state only in single steps.

    Invariants: at most one caller uses a link; a link is idle only while no result is outstanding on the link; all
    links close or drain when the engine loses its own link.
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
        self._open: dict[asyncio.Event, _PooledLink] = {}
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
            if pooled.is_ending or not is_routed_here():
                self._call_soon(pooled.closing.set)
                return None
            if call.size > MAX_WHOLE_BYTES and not pooled.link.has_response:
                self._idle[pooled] = None  # the engine's link sends such a call in pieces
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
            if round_ is None:
                response, result = self._await_response(pooled, call)
            else:
                response, result = self._await_witnessed(pooled, call, round_)
            if response is not None:
                self._idle[pooled] = None
                if pooled.is_draining:
                    self._call_soon(pooled.closing.set)
                elif response.offer and reads is not None:
                    reads.record_ordinary_read(response.offer, engine.time - sent_at)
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

    def _await_witnessed(
        self, pooled: _PooledLink, call: PendingCall, round_: BlockingRound
    ) -> tuple[NodeFrame | None, Result | None]:
        """Like `_await_response`, but return the response without its result unless the read is confirmed."""
        is_confirmed, confirmed_at = round_.wait(), self._engine.time
        response, result = self._await_response(pooled, call)
        if response is None:
            return response, result
        if is_confirmed:
            round_.record(confirmed_at)
        asked_at = self._engine.time
        while is_confirmed is None:
            pooled.call_number += 1
            pooled.link.send(self._engine.confirmation_frame(pooled.routing, pooled.call_number))
            confirmation, outcome = self._await_response(pooled, call)
            if confirmation is None:
                return None, outcome
            is_confirmed = round_.choice.is_confirmed_by(confirmation, outcome, self._engine.time - asked_at)
            if is_confirmed is None:
                with suppress(LinkBroken, BadFrame):  # the next attempt finds that out
                    pooled.link.receive(BUSY_PAUSE)
        return response, result if is_confirmed else None

    def _await_response(
        self, pooled: _PooledLink, call: PendingCall
    ) -> tuple[NodeFrame | None, Result | None]:
        """Wait for the response to the link's last frame. If there is none, close the link.

        Return the response and its result; only a result if the call's deadline has passed; or neither if the link
        was lost.
        """
        engine, link, now = self._engine, pooled.link, self._engine.time
        address, delay_reason, result = engine.address, "", None
        watchdog, check_at = Watchdog(self._limits, link.progress, now), now + self._limits.ping_after
        with suppress(LinkBroken, BadFrame):
            while now < call.deadline:
                if (received := link.receive(min(check_at, call.deadline) - now)) is not None:
                    response = decode_node_frame(received)
                    if (
                        own_result := result_in(decode_runs(response.replies), pooled.call_number)
                    ) is not None:
                        engine.record_progress(response)
                        if (response.leader or response.members) and not pooled.is_draining:
                            self._call_soon(engine.connection.follow_hints, response)
                        return response, own_result
                    watchdog.record_applied(response.applied)
                    delay_reason = response.held_up_by
                if (now := engine.time) >= check_at:
                    can_resend = engine.can_resend(call)
                    verdict = watchdog.check(
                        now,
                        has_commands=call.level is pending_calls.COMMAND,
                        unrepeatable_bytes=0 if can_resend else call.size,
                    )
                    self._call_soon(self._follow_verdict, pooled, verdict)
                    is_drained = pooled.is_draining and can_resend and not watchdog.is_transferring(now)
                    if verdict.silent_seconds or is_drained:
                        break
                    if verdict.should_ping:
                        link.send(engine.ping_frame)
                    check_at = now + verdict.pause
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
        pooled = _PooledLink(BlockingEnd(link, self._loop.time), self._engine.routing, closing)
        try:
            self._open[closing], self._idle[pooled] = pooled, None
            await closing.wait()
        finally:
            closing.set()
            del self._open[closing]
            self._idle.pop(pooled, None)
            link.shut_down()
            await stream.close()

    def close_idle_links(self) -> None:
        for pooled in self._idle.copy():
            pooled.closing.set()

    def _close_links(self) -> None:
        """Close the links. A call in flight goes on if the engine has only moved, or while its transfer proceeds."""
        engine = self._engine
        for closing in self._owners.values():
            if (pooled := self._open.get(closing)) is not None and not engine.is_closed:
                pooled.is_draining = True
                is_useful = engine.connection.draining or pooled.link.progress.is_transferring(
                    engine.time, self._limits.ping_after
                )
                if is_useful and pooled not in self._idle:
                    continue
            closing.set()

    def _follow_verdict(self, pooled: _PooledLink, verdict: Verdict) -> None:
        """Have the engine's connection act, instead of waiting out the same trouble on its own link."""
        if not pooled.is_ending:
            self._engine.connection.follow_verdict(verdict)
