"""`ApplicationTraffic`: decides which calls of one application are lost, and records all its calls."""

import asyncio
import math
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import TypeAlias

from jepsen_like.faults import ExpireSessions, FixtureFault, LoseRequest, LoseResponse
from jepsen_like.faults.text import short_fault_text
from jepsen_like.injection.timeline import Timeline, TimelineEvent
from jepsen_like.util.suggestions import did_you_mean
from raftlog import CallUnknown, Client, encode_call
from raftlog.core.ids import GroupId
from raftlog.extend import decode_result
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.state_machine import SESSIONS

Session: TypeAlias = tuple[GroupId, int]

NO_CALL = "the application made no call. It must connect to its own addresses, not to those of the cluster"
MAX_SESSION_SECONDS = 120
_EXPIRY_LAG_SECONDS = 1.2
"""Nodes end a session up to a second late."""
_MAX_LISTED_CALLS = 8


class FaultMissed(AssertionError):
    """A fault that was to lose a call has found no matching call, or never can, so the test has proved nothing.

    The error is raised at the end of the fault's `with` block, or at once for an evident typo in a method's name, or
    an HTTP request without `http=True`. You may name a method that the test deploys later. If that name looks like a
    typo of an existing method, import its class first.
    """


def call_of(fault: FixtureFault) -> str:
    """Return the call that a fault names, or "" if it names none."""
    match fault:
        case LoseRequest() | LoseResponse():
            return fault.call
        case ExpireSessions():
            return fault.during
        case _:
            return ""


@dataclass(slots=True)
class Request:
    """One attempt of a call, in any protocol."""

    names: tuple[str, ...]
    """The names by which a fault can select the call. The first is shown, and may be an HTTP method with its path."""
    is_write: bool
    arguments: str = ""
    session: Session | None = None
    sequence: int = 0
    """With `session`, what all attempts of a command have in common."""
    event: TimelineEvent | None = None
    losses: tuple[Loss, ...] = ()
    """The losses that were armed when the request was sent."""


class Loss:
    """An armed fault that waits for a matching call."""

    def __init__(self, fault: LoseRequest | LoseResponse | ExpireSessions, random: Random) -> None:
        self.fault = fault
        self._random = random
        self.call = call_of(fault)
        times, self._share = (1, 0.0) if isinstance(fault, ExpireSessions) else (fault.times, fault.share)
        self.left = math.inf if self._share else times
        self._spared = 0
        """The number of matching calls that were not among the share."""
        self._has_raised = False
        self.struck = asyncio.Event()
        self.seen: dict[str, None] = {}
        """The first few different calls since the fault was armed."""

    def matches(self, request: Request) -> bool:
        if not self.left:
            return False
        if not self.call:
            return request.is_write or self._share > 0
        if "/" in self.call:
            end = r"(?![^/?&])" if self.call[-1].isalnum() else ""  # `/kv/a` does not select `/kv/abc`
            return re.search(re.escape(self.call) + end, request.names[0], re.IGNORECASE) is not None
        return self.call.lower() in map(str.lower, request.names)

    def strike(self) -> bool:
        """Decide whether a matching call is lost, and count that call."""
        if self._share and self._random.random() >= self._share:
            self._spared += 1
            return False
        self.left -= 1
        self.struck.set()
        return True

    async def wait(self, timeout: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self.struck.wait()
        self.raise_if_missed()

    def raise_if_missed(self) -> None:
        __tracebackhide__ = True
        if not self.struck.is_set():
            self._has_raised = True
            raise FaultMissed(f"could not {short_fault_text(self.fault)}: {self._reason}")

    def why_missed(self) -> str:
        """Return why no call was lost, or "" if a call was lost or `FaultMissed` was raised."""
        return "" if self.struck.is_set() or self._has_raised else self._reason

    @property
    def _reason(self) -> str:
        if not self.seen:
            return NO_CALL
        if self._spared:
            return f"chance has spared all {self._spared} matching calls: make more calls, or raise the share"
        verb = "was sent" if isinstance(self.fault, LoseRequest) else "has run"
        suggestion = "" if self.call in self.seen else did_you_mean(self.call, self.seen)
        return f"no such call {verb}{suggestion}; its calls were {', '.join(self.seen)}"


class ApplicationTraffic:
    """The armed losses and the sessions of one application, across all its connections.

    Invariant: once an attempt of a command in a session is lost, all its retries are lost in the same way. Otherwise
    the client would hide the fault from the application.
    """

    def __init__(self, name: str, timeline: Timeline) -> None:
        self.name = name
        self._timeline = timeline
        self._losses: list[Loss] = []
        self._lost_requests = set[tuple[Session, int]]()
        self._lost_responses = set[tuple[Session, int]]()
        self.sessions: dict[Session, float] = {}
        """The TTL of each open session, in seconds."""
        self.expiring = set[Session]()
        self.queries = set[str]()
        """The names of the cluster's queries, for protocols in which a query looks like a command."""
        self.executed_calls = 0
        self._lost_faults: list[str] = []

    def arm(self, fault: LoseRequest | LoseResponse | ExpireSessions, random: Random) -> Loss:
        if isinstance(fault, ExpireSessions) and self.sessions:
            self.sessions_to_expire()  # rejects long sessions now, and not in the background
        self._losses.append(loss := Loss(fault, random))
        return loss

    def disarm(self, loss: Loss) -> None:
        loss.left = 0
        if loss in self._losses:
            self._losses.remove(loss)

    def may_lose(self, request: Request) -> bool:
        """Return whether an armed loss matches a request."""
        return any(loss.matches(request) for loss in self._losses)

    def passes_request(self, node: str, request: Request) -> bool:
        """Record a request, and return whether it reaches the node."""
        event = request.event = self._timeline.add_call(self.name, node, request.names[0] + request.arguments)
        request.losses = tuple(self._losses)
        for loss in request.losses:
            if len(loss.seen) < _MAX_LISTED_CALLS:
                loss.seen[request.names[0]] = None
        if request.session in self.expiring or self._is_lost(request, is_response=False):
            event.outcome = "request lost"
            return False
        return True

    def passes_response(self, request: Request, outcome: str, *, has_run: bool) -> bool:
        """Record a response, and return whether it reaches the application. A rejection or redirect always does."""
        assert request.event is not None, "a response follows its request"
        self.executed_calls += has_run
        is_lost = has_run and self._is_lost(request, is_response=True)
        self._timeline.end_call(request.event, f"{outcome}, response lost" if is_lost else outcome)
        if is_lost and outcome.startswith("fault"):
            call = request.names[0] + request.arguments
            self._lost_faults.append(f"the lost response to {self.name}'s {call} was a {outcome}")
        return not is_lost

    def pop_lost_faults(self) -> list[str]:
        """Return and forget a description of each lost response that reported an undeclared exception."""
        faults, self._lost_faults = self._lost_faults, []
        return faults

    def _is_lost(self, request: Request, *, is_response: bool) -> bool:
        lost_commands = self._lost_responses if is_response else self._lost_requests
        if (request.session, request.sequence) in lost_commands:
            return True
        for loss in request.losses:
            if isinstance(loss.fault, LoseRequest) != is_response and loss.matches(request) and loss.strike():
                if request.session is not None:
                    lost_commands.add((request.session, request.sequence))
                return True
        return False

    def sessions_to_expire(self) -> list[Session]:
        """Return the sessions whose TTL is short enough to wait for. Raises ValueError if there are none."""
        if short := [session for session, ttl in self.sessions.items() if ttl <= MAX_SESSION_SECONDS]:
            return short
        if not self.sessions:
            raise ValueError(f"{self.name} has no session: a client opens its session with its first command")
        raise ValueError(
            f"the sessions of {self.name} would take {min(self.sessions.values()):g} s to expire: create its client "
            f"with a session_ttl of at most {MAX_SESSION_SECONDS} s, such as session_ttl=timedelta(seconds=3)"
        )

    async def expire_sessions(self, connect: Callable[[GroupId], Client]) -> None:
        """Lose the sessions' commands and renewals until the nodes have ended the sessions."""
        ttls = {session: self.sessions[session] for session in self.sessions_to_expire()}
        waiting = list(ttls)
        self.expiring.update(ttls)
        try:
            # Time without a leader does not count, so ask. Asking renews a session that is still open.
            while waiting:
                await asyncio.sleep(max(ttls[session] for session in waiting) + _EXPIRY_LAG_SECONDS)
                waiting = [session for session in waiting if await _renew(connect, session)]
            for session in ttls:
                self.sessions.pop(session, None)
        finally:
            self.expiring.difference_update(ttls)


async def _renew(connect: Callable[[GroupId], Client], session: Session) -> bool:
    group, id = session
    async with connect(group) as client:
        calls = client.options(machine=SESSIONS, deadline=MAX_SESSION_SECONDS)
        try:
            return decode_result(Sessions.renew, await calls.execute(encode_call(Sessions.renew, id)))
        except CallUnknown:  # the connection broke, so the session may have been renewed
            return True
