"""`OrderedEngine`, the engine of a pipeline, whose commands are applied in call order or not at all.

The nodes enforce the order: an ordered session rejects a command that arrives before its predecessor. The engine
holds rejected commands until nothing is in flight, and then resends them in sequence order.
"""

import asyncio
from collections.abc import Sequence

import msgspec

from raftlog.client.engine.engine import Engine
from raftlog.client.engine.pending_calls import (
    MAY_HAVE_HAPPENED,
    CallBatch,
    CallState,
    PendingCall,
    session_lost,
)
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.transport.client.frames import Routing

_INITIAL_BACKOFF = 0.02
_MAX_BACKOFF = 0.25
_NEVER_SENT = 1 << 64
"""A sort key that is larger than every sequence number."""
_KEEPS_ORDER = (Kind.OK, Kind.ERROR, Kind.FAULT, Kind.BAD_COMMAND)
"""The result kinds after which the session table accepts the next sequence number."""
_SPLIT = (
    "the pipeline has stopped, because its group was split into shards; open a new pipeline for each shard"
)


class OrderedEngine(Engine):
    """An engine that keeps commands in order, even across retries.

    Invariants: no command is sent while a command is held; retries are sent in sequence order, before new commands;
    after an outcome that leaves a gap in the order, no more commands are sent.
    """

    ordered = True

    _backoff = _INITIAL_BACKOFF
    _release_timer: asyncio.TimerHandle | None = None
    _broken_reason: str | None = None
    """The reason why the pipeline sends no more commands, or None while it works."""

    def abandon(self, work: PendingCall | CallBatch) -> None:
        """Abandon a cancelled caller's commands. A numbered command still runs, because later commands depend on it."""
        for call in work.calls if isinstance(work, CallBatch) else (work,):
            if call.state is CallState.DONE:
                continue
            if call.sequence:
                call.answer = call.bulk = None
            else:
                self._cancel_call(call)

    async def close(self, timeout: float = 0.5) -> None:
        self._broken_reason = self._broken_reason or "the pipeline was closed"
        held, self._frames.held = self._frames.held, []
        for call in held:
            if call.state is not CallState.DONE:
                self._resolve(call, self._broken_result(call))
        await super().close(timeout)
        if self._release_timer is not None:
            self._release_timer.cancel()

    async def run_with_key(self, key: str, *call: object, is_probe: bool = False) -> Result:
        raise ValueError(
            "a pipeline cannot order commands with idempotency keys: call them on the client itself"
        )

    def _enqueue(self, call: PendingCall) -> None:
        if self._broken_reason is not None:
            call.state = CallState.SENT  # so that `_resolve` does not count it as queued
            self._resolve(call, refusal(Kind.FAILED, self._broken_reason))
        else:
            super()._enqueue(call)

    # Gaps in the order.

    def _resolve(self, call: PendingCall, result: Result) -> None:
        in_session = self._queues.in_session(call)
        super()._resolve(call, result)
        if in_session and result.kind not in _KEEPS_ORDER and self._broken_reason is None:
            self._break(
                "an earlier command of the pipeline failed or has an unknown outcome, so the pipeline has stopped"
            )

    def _resolve_all(self, calls: Sequence[PendingCall], results: Sequence[Result]) -> None:
        if any(
            call.sequence and result.kind in _KEEPS_ORDER for call, result in zip(calls, results, strict=True)
        ):
            self._backoff = _INITIAL_BACKOFF
        super()._resolve_all(calls, results)

    def _break(self, reason: str) -> None:
        """Stop the pipeline permanently, and resolve all held and queued commands."""
        self._broken_reason = reason
        held, self._frames.held = self._frames.held, []
        for call in [*held, *self._queues.commands]:
            if call.state is not CallState.DONE:
                self._resolve(call, self._broken_result(call))

    def _broken_result(self, call: PendingCall) -> Result:
        """Return the result for a command that a broken pipeline will not send."""
        if call.uncertain:
            return refusal(Kind.UNKNOWN, f"{self._broken_reason}: {MAY_HAVE_HAPPENED}")
        return refusal(Kind.FAILED, f"{self._broken_reason}: this command has not happened and will not")

    def can_resend(self, call: PendingCall) -> bool:
        return super().can_resend(call) and (self._broken_reason is None or not self._queues.in_session(call))

    def redirect(self, group: GroupId | str, *, is_split: bool = False) -> None:
        """Send the commands to `group`, now that the cluster is known to have several state machines.

        The pipeline breaks if `group` is an error message, or if its session is already open in a different group.
        `is_split` says that the pipeline's present group was split.
        """
        self._frames.routing = Routing.BY_DIRECTORY
        if not isinstance(group, str) and self._sessions.current is None and self._frames.group == META_GROUP:
            self._frames.group = group
        elif is_split:
            self._sessions.renewal.stop()
            self._break(_SPLIT)
        elif group != self._frames.group:
            reason = (
                group
                if isinstance(group, str)
                else "the state machine has been replaced: open a new pipeline"
            )
            self._break(reason)

    def _handle_misrouted(self, call: PendingCall) -> None:
        if self._broken_reason is None:
            self._retry(call, Refusal("the cluster has several state machines"))
        else:
            self._resolve(call, self._broken_result(call))

    # Retries, in order.

    def _handle_failure(self, call: PendingCall, result: Result) -> None:
        if result.kind is Kind.OUT_OF_ORDER:  # an earlier command was refused, and is sent again too
            expected = msgspec.msgpack.decode(result.body, type=int)
            self._retry(call, Refusal(f"it came before command {expected} of its pipeline"))
        else:
            super()._handle_failure(call, result)

    def _handle_lost_session(self, call: PendingCall, result: Result) -> None:
        """Resolve the command without a retry, because a new session could not preserve the order."""
        if result.body:
            result = session_lost(call)
        elif not call.uncertain:
            reason = (
                "the pipeline's session is gone: it has not happened and will not, so begin another pipeline"
            )
            result = refusal(Kind.FAILED, reason)
        self._resolve(call, result)

    def _retry(self, call: PendingCall, reason: Refusal) -> None:
        if not self._queues.in_session(call) and self._broken_reason != _SPLIT:
            super()._retry(call, reason)
        elif self._broken_reason is not None:
            self._resolve(call, self._broken_result(call))
        else:
            call.last_refusal = reason
            call.state = CallState.DELAYED
            self._frames.held.append(call)
            if not self.connection.follow_refusal(reason):
                self._backoff = max(self._backoff, reason.retry_after / 1_000_000)

    def receive(self, frame: bytes) -> None:
        super().receive(frame)
        self._release_later()

    def on_link_lost(self) -> None:
        super().on_link_lost()
        self._release_later()

    def _release_later(self) -> None:
        """Schedule resending the held commands, with backoff, once no calls are in flight."""
        if self._frames.held and not self._in_flight.calls and self._release_timer is None:
            pause = 0.0 if self.connection.draining else self._backoff * (0.75 + self._random.random() / 2)
            self._backoff = min(self._backoff * 2, _MAX_BACKOFF)
            self._release_timer = self._loop.call_later(pause, self._release)

    def _release(self) -> None:
        """Merge the held commands back into the queue in sequence order."""
        self._release_timer = None
        held, self._frames.held = self._frames.held, []
        queued = [call for call in self._queues.commands if call.state is CallState.QUEUED]
        self._queues.commands.clear()
        self._queues.finished = 0
        to_resend = [call for call in held if call.state is CallState.DELAYED]
        for call in to_resend:
            call.state = CallState.QUEUED
        # Calls without a sequence were never sent: they follow, in the order they were made.
        self._queues.commands.extend(
            sorted([*to_resend, *queued], key=lambda call: call.sequence or _NEVER_SENT)
        )
        self.connection.wake()
