"""The engine's retry policy, `retryable_refusal`, and the `RetryQueue` in which calls wait for a delayed retry."""

import asyncio
import heapq
from collections.abc import Callable, Iterator

import msgspec

from raftlog.client.engine.pending_calls import COMMAND, CallState, PendingCall
from raftlog.machine.call_errors import is_invalid_argument, is_not_in_force
from raftlog.machine.releases.command_catalog import downgrade_call
from raftlog.machine.result import Kind, Refusal, Result, UnknownCallRefusal

_MIN_DELAY = 1
"""The delay in microseconds for an immediate retry. A delay of 0 would select exponential backoff."""
read_refusal = msgspec.msgpack.Decoder(UnknownCallRefusal).decode
_COALESCE_SECONDS = 0.001
"""The window within which due calls are retried together."""


def retryable_refusal(call: PendingCall, result: Result, responder: str, *, follows: bool) -> Refusal | None:
    """Return the rejection that says where or when to retry a call, or None if `result` is final.

    `responder` is the address of the node that responded, and `follows` says whether the client may move to other
    nodes. This function also marks the call `uncertain` if it may have taken effect, and drops arguments that the
    nodes do not know from its body.
    """
    match result.kind:
        case Kind.FAILED:
            return _retry_failed(call, read_refusal(result.body), responder)
        case Kind.BAD_COMMAND:
            return _retry_bad_command(call, read_refusal(result.body), responder)
        case Kind.FAULT:
            return _retry_fault(call, result, responder) if follows and call.sequence else None
        case Kind.UNKNOWN:
            # The command may have been applied. A retry with the same sequence number gets the stored result.
            call.uncertain = call.level is COMMAND and call.sequence > 0
            return read_refusal(result.body)
        case _:
            return None


def _retry_failed(call: PendingCall, refusal: UnknownCallRefusal, responder: str) -> Refusal | None:
    """Decide on a retry after a `FAILED` result, which means that this attempt had no effect."""
    if drop_unknown_arguments(call, refusal):
        return Refusal(refusal.reason, refusal.leader, _MIN_DELAY)
    if is_not_in_force(refusal.reason) and call.method is not None and not call.uncertain:
        return None  # a deployment takes longer than a caller should wait, and may never come
    names_other_leader = refusal.leader is not None and refusal.leader != responder
    # An uncertain call must keep trying: this rejection says nothing about the earlier attempt.
    return refusal if refusal.retry_after or names_other_leader or call.uncertain else None


def _retry_bad_command(call: PendingCall, refusal: UnknownCallRefusal, responder: str) -> Refusal | None:
    """Decide on a retry after a `BAD_COMMAND` result, which nodes with an older state machine class may return.

    The mismatch may be temporary, during an upgrade, or the nodes may accept the call with fewer arguments.
    """
    if refusal.retry_after:
        return _retry_failed(call, refusal, responder)
    if call.uncertain and is_invalid_argument(refusal.reason):
        return refusal  # a validator may have passed the earlier attempt, on another node or at another time
    if call.level is not COMMAND and drop_unknown_arguments(call, refusal):
        # Only queries: a command may already be in the log, and nodes with a newer class would apply both versions.
        return Refusal(refusal.reason, refusal.leader, _MIN_DELAY)
    return None


def _retry_fault(call: PendingCall, result: Result, responder: str) -> Refusal | None:
    """Decide on a retry after a `FAULT` result.

    A fault that names another leader means that the result was too large to forward, so the client asks the leader
    directly. Any other fault is final.
    """
    refusal = read_refusal(result.body) if result.body else None
    if refusal is None or refusal.leader in (None, responder):
        return None
    call.known_result, call.uncertain = result, True
    return refusal


def drop_unknown_arguments(call: PendingCall, refusal: UnknownCallRefusal) -> bool:
    """Drop the arguments that the nodes do not know, if all of them have default values.

    Return whether the body changed.
    """
    if refusal.known is None or call.method is None:
        return False
    body = downgrade_call(call.method, call.body, refusal.known)
    if body is None:
        return False
    call.rewrite(body, call.method)
    return True


class RetryQueue:
    """A heap of calls that wait for a retry, driven by a single event loop timer.

    Invariants: the `retry` callback receives each waiting call once, at its due time or up to a millisecond
    earlier. Calls that were resolved meanwhile are skipped, and do not pile up because delays are short.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, retry: Callable[[list[PendingCall]], None]) -> None:
        self._loop = loop
        self._requeue = retry
        self._heap: list[tuple[float, int, PendingCall]] = []
        self._count = 0
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._heap)

    def __iter__(self) -> Iterator[PendingCall]:
        return (call for _, _, call in self._heap if call.state is CallState.DELAYED)

    def retry_after(self, call: PendingCall, delay: float) -> None:
        """Pass a call to the `retry` callback after `delay` seconds."""
        call.state = CallState.DELAYED
        self._count += 1
        heapq.heappush(self._heap, (self._loop.time() + delay, self._count, call))
        if self._heap[0][2] is call:
            self._arm()

    def stop(self) -> list[PendingCall]:
        """Empty the queue, and return the waiting calls in order of their due times."""
        calls = [call for _, _, call in sorted(self._heap, key=lambda row: row[:2])]
        self._heap.clear()
        self._arm()
        return [call for call in calls if call.state is CallState.DELAYED]

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._heap:
            self._timer = self._loop.call_at(self._heap[0][0], self._wake)

    def _wake(self) -> None:
        until = self._loop.time() + _COALESCE_SECONDS
        due: list[PendingCall] = []
        while self._heap and self._heap[0][0] <= until:
            call = heapq.heappop(self._heap)[2]
            if call.state is CallState.DELAYED:
                due.append(call)
        self._arm()
        self._requeue(due)
