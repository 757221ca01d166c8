"""The engine's records of unresolved calls, and the results that the engine gives to calls that no node answered."""

import asyncio
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Final, Protocol

import msgspec

from raftlog.machine.call_errors import DEADLINE_PASSED, SESSION_LOST
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import MISROUTED

COMMAND: Final = None
"""The value of `PendingCall.level` that marks a call as a command instead of a query."""


class CallState(Enum):
    """The stage of a call's lifecycle in the engine."""

    QUEUED = 1
    """The call is waiting to be sent or resent."""
    SENT = 2
    """The call is in flight on the current link."""
    DELAYED = 3
    """The call was rejected temporarily, and is queued again after a delay."""
    DONE = 4
    """The call has its outcome, or its caller was cancelled."""


_DONE = CallState.DONE


class Round(Protocol):
    """The confirmation that the results of some queries wait for (`witnessed_reads.ProbeRound`)."""

    is_confirmed: bool | None

    def call_at_end(self, callback: Callable[[], None]) -> None: ...


class PendingCall(msgspec.Struct, eq=False, weakref=False):
    """A command or query that has no outcome yet.

    Invariants: a call gets at most one outcome, when it enters `DONE`; `sequence` is 0 or belongs to the session
    `client_id`; an `uncertain` call is resent only with the same session and sequence number.
    """

    body: bytes
    level: Level | None
    """The consistency level of a query, or `COMMAND`."""
    machine: int
    version: int
    deadline: float
    """When the call times out, on the event loop's clock; 0 for never."""
    size: int
    method: Call | None = None
    """The method that `body` calls, or None for a raw or internal call."""
    answer: asyncio.Future[Result] | None = None
    bulk: CallBatch | None = None
    position: int = 0
    """The call's index in its `CallBatch`."""
    on_result: Callable[[Result], None] | None = None
    """The result callback of a call that has no future and no batch, such as opening a session."""
    state: CallState = CallState.QUEUED
    client_id: int = 0
    sequence: int = 0
    uncertain: bool = False
    """Whether an earlier attempt may have taken effect."""
    known_result: Result | None = None
    """The fallback result of a command that is known to have been applied, used if a retry gets no result."""
    tries: int = 0
    """The number of delayed retries so far, which determines the backoff."""
    send_by: float = 0.0
    """The latest time for another attempt of a rejected command; 0 for no limit."""
    last_refusal: Refusal | None = None
    """The most recent rejection, which explains a timeout."""
    key_call_hash: int = 0
    """The hash of a command with an idempotency key. Its `client_id` and `sequence` are the hash of the key."""
    sender_fields: tuple[object, ...] = ()
    """The further fields of an `AuthenticatedCommand`, which only a client inside a node sends."""
    round: Round | None = None
    """The probes that must confirm the result of a query's latest attempt, if that attempt has named witnesses."""
    original: tuple[bytes, Call] | None = None
    """The caller's `body` and `method`, while the call is rewritten for nodes with another class."""
    seen: int | None = None
    """The `Query.seen` of a poll."""

    def rewrite(self, body: bytes, method: Call) -> None:
        """Replace what the next attempt sends. The call must not be in flight."""
        assert self.method is not None, "only a typed call is rewritten"
        self.original = self.original or (self.body, self.method)
        self.body, self.size, self.method = body, len(body), method


def deliver_results(calls: Sequence[PendingCall], results: Sequence[Result]) -> None:
    """Mark calls as done, deliver their results to the callers, and free their bodies."""
    for call, result in zip(calls, results, strict=True):
        assert call.state is not _DONE, f"a second outcome: {result.kind.name}"
        call.state = _DONE
        call.body = b""
        if (answer := call.answer) is not None:
            if not answer.done():  # its caller may have been cancelled in this pass of the loop
                answer.set_result(result)
        elif call.bulk is not None:
            call.bulk.set_result(call.position, result)
        elif call.on_result is not None:
            call.on_result(result)


class CallBatch:
    """Calls that share a deadline and one future."""

    __slots__ = ("answer", "calls", "pending_count", "results")

    def __init__(self, count: int, answer: asyncio.Future[list[Result]]) -> None:
        self.calls: list[PendingCall] = []
        self.answer = answer
        self.results: list[Result] = [_NO_RESULT] * count
        self.pending_count = count

    def set_result(self, position: int, result: Result) -> None:
        """Store one call's result, and complete the future once all results are in."""
        self.results[position] = result
        self.pending_count -= 1
        if not self.pending_count and not self.answer.done():
            self.answer.set_result(self.results)


_NO_RESULT = Result(Kind.UNKNOWN)


MAY_HAVE_HAPPENED = "it may have happened, or may yet: read before you call it again"
OTHER_LOOP = (
    "this client belongs to the event loop that it was entered in, which is not this one: enter one in each, or use a"
    " BlockingClient, from any thread. Client needs asyncio, and does not work under trio"
)
EXPIRED = Result(Kind.SESSION_EXPIRED)
CANCELLED = refusal(Kind.UNKNOWN, "its caller was cancelled")
MACHINE_REMOVED = refusal(
    Kind.UNKNOWN, "its state machine was removed from the cluster before the response arrived"
)
SPLIT_MEANWHILE = refusal(
    Kind.UNKNOWN,
    f"its group was split before the response arrived, and it fits no single shard: {MAY_HAVE_HAPPENED}",
)
SENT_TO_FIRST = refusal(
    Kind.UNKNOWN,
    f"it went to the first state machine before others were known, and got no response: {MAY_HAVE_HAPPENED}",
)
CLOSED = refusal(Kind.FAILED, "the client is closed, so nothing was sent: open a new one")


def too_large(call: PendingCall) -> Result:
    """Return the result for a call that exceeds the max message size."""
    return refusal(
        Kind.FAILED,
        f"{call.size} bytes do not fit into one message to a node, so nothing was sent: make several calls",
    )


def deadline_passed(call: PendingCall, cause: str) -> Result:
    """Return the result for a call that timed out: unknown for a command that may have been applied, else failed."""
    leader = call.last_refusal.leader if call.last_refusal else None
    reason = f"{DEADLINE_PASSED}: {cause}"
    if call.level is not COMMAND:
        return refusal(Kind.FAILED, f"{reason}; a query changes nothing, so ask again", leader=leader)
    if call.uncertain or call.state is CallState.SENT:
        return refusal(Kind.UNKNOWN, f"{reason}; it was sent, so {MAY_HAVE_HAPPENED}", leader=leader)
    return refusal(Kind.FAILED, f"{reason}; it has not happened and will not, so call again", leader=leader)


def no_response(address: str, delay_reason: str) -> str:
    """Return the cause of a sent call's timeout. `delay_reason` is the node's explanation, if the node gave any."""
    return f"{address} has not responded{f', for {delay_reason}' if delay_reason else ''}"


def link_lost(disconnected_reason: str) -> Result:
    """Return the unknown result for a command that was in flight on a lost link and cannot be resent."""
    return refusal(Kind.UNKNOWN, f"{disconnected_reason} before the response arrived: {MAY_HAVE_HAPPENED}")


def client_closed(call: PendingCall) -> Result:
    """Return the result for a call that was still pending when the client closed."""
    reason = "the client was closed"
    if call.level is COMMAND and (call.uncertain or call.state is CallState.SENT):
        return refusal(Kind.UNKNOWN, f"{reason} before the response arrived: {MAY_HAVE_HAPPENED}")
    return refusal(Kind.FAILED, f"{reason} first: it has not happened and will not")


def session_lost(call: PendingCall) -> Result:
    """Return the result for a command whose session expired together with state that was bound to the session."""
    return EXPIRED if call.uncertain else SESSION_LOST


def no_session(call: PendingCall, result: Result) -> Result:
    """Return the result for a command that cannot be sent because the nodes rejected opening a session."""
    if call.uncertain:
        return EXPIRED
    if result is MISROUTED:
        return result
    if result.kind in (Kind.BAD_COMMAND, Kind.FAILED, Kind.UNKNOWN):
        return Result(Kind.FAILED, result.body)
    cause = Refusal(f"no session could be opened: the result was {result.kind.name}")
    return Result(Kind.FAILED, msgspec.msgpack.encode(cause))
