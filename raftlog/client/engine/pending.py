"""Calls of a client that have no outcome yet, alone or in bulk. The client's engine makes and resolves them."""

import asyncio
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Final

import msgspec

from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Refusal, Result
from raftlog.transport.clients.levels import Level

COMMAND: Final = None
"""Stands in the place of a query's level where a call is a command."""


class CallState(Enum):
    """The state of a call."""

    QUEUED = 1
    """Waiting to be sent, for the first time or again."""
    SENT = 2
    """On the present link, unanswered."""
    DELAYED = 3
    """Refused for now; queued again after a delay."""
    DONE = 4
    """Has its outcome, or its caller was cancelled."""


_DONE = CallState.DONE


class PendingCall(msgspec.Struct, eq=False, weakref=False):
    """One call that has no outcome yet.

    Invariants: it gets at most one outcome, on entering `DONE`; `sequence` is 0 or was taken from session `client_id`;
    while `uncertain` it is sent again only with the same sequence in the same session.
    """

    body: bytes
    level: Level | None
    """A query's level, or `COMMAND`."""
    machine: int
    version: int
    deadline: float
    """On the loop's clock."""
    size: int
    method: Call | None = None
    """The method that the body calls, if it is known."""
    answer: asyncio.Future[Result] | None = None
    bulk: "CallBatch | None" = None
    position: int = 0
    """In its bulk."""
    on_result: Callable[[Result], None] | None = None
    """Takes the result of a call that has neither `answer` nor `bulk`, such as opening a session."""
    state: CallState = CallState.QUEUED
    client_id: int = 0
    sequence: int = 0
    uncertain: bool = False
    """An earlier attempt may have happened."""
    known_result: Result | None = None
    """The result to give if the answer is lost: the command is known to have happened."""
    tries: int = 0
    """How often in a row the call was refused for now."""
    last_refusal: Refusal | None = None
    """The last refusal."""
    tick: int = 0


def give_outcomes(calls: Sequence[PendingCall], results: Sequence[Result]) -> None:
    """Give each caller its outcome, and free the bodies."""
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

    __slots__ = ("answer", "calls", "deadline", "missing", "results", "tick")

    def __init__(self, count: int, deadline: float, answer: asyncio.Future[list[Result]]) -> None:
        self.calls: list[PendingCall] = []
        self.deadline = deadline
        self.answer = answer
        self.results: list[Result] = [_NO_RESULT] * count
        self.missing = count
        self.tick = 0

    def set_result(self, position: int, result: Result) -> None:
        """Store the outcome of one call."""
        self.results[position] = result
        self.missing -= 1
        if not self.missing and not self.answer.done():
            self.answer.set_result(self.results)


_NO_RESULT = Result(Kind.UNKNOWN)
