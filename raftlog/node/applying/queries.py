"""`Queries`: runs a group's queries on the state machine's thread, and interrupts overdue queries."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeAlias, cast

from raftlog.core.ids import Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.command_runner import FAULT
from raftlog.machine.applying.faults import CallInterrupted
from raftlog.machine.event import Position
from raftlog.machine.optional.leader_view import PATIENT_CALLER, QueryCaller
from raftlog.machine.optional.protocols import HasLongQueries
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_kinds import for_other_threads
from raftlog.machine.state_machine import MACHINE, AnswerBeside, AnswerLater
from raftlog.node.applying.machine_thread import INTERRUPT_SECONDS, Runner
from raftlog.util.clock import Clock
from raftlog.util.event_loop import future_of_callback
from raftlog.util.first_run import first_run, observer
from raftlog.util.process.resource_errors import describe_shortage

QUERY_TIMEOUT: Final[Micros] = 30_000_000
"""How long a query may take before it is interrupted."""
MAX_PROCESSOR_SECONDS: Final = 2.25
"""The max processor time of a query. The query blocks its state machine, and a retry would block the next node's."""
LONG_QUERY_TIMEOUT: Final[Micros] = 900_000_000
"""How long a query is exempt from both limits if its state machine asks for that (`HasLongQueries`)."""
MAX_ABANDONED: Final = 8
"""The number of abandoned threads at which calls of the methods that are stuck in them are rejected."""

_SLICE: Final[Micros] = 4_000
"""The time after which no further query of a batch is started. A split batch splits its callers' next frames too."""
SLICE_BYTES: Final = 256 << 10
"""The size of results after which no further query of a batch is started."""

Answer: TypeAlias = "Result | asyncio.Future[Result]"
Answers: TypeAlias = "list[Answer] | asyncio.Future[list[Answer]]"
"""The answers to the first queries of a batch, at least one. Only the last answer may be a future."""
Ask: TypeAlias = Callable[[int, bytes], Answer]
"""Runs a query, given the machine number and the encoded call."""

ASK_AGAIN = refusal(Kind.FAILED, "this node has cancelled the waiting query: ask again", retry_after=100_000)
_CANCELLED = refusal(
    Kind.FAILED, "this node has replaced or closed the queried state: ask again", retry_after=100_000
)


def deliver_answer(answer: Answer, done: Callable[[Result], None]) -> None:
    """Call `done` with a query's result, now or when it is ready. A cancelled query never calls `done`."""
    if isinstance(answer, Result):
        done(answer)
    else:
        answer.add_done_callback(lambda ready: None if ready.cancelled() else done(ready.result()))


class LateResult(Result, frozen=True, array_like=True, gc=False):
    """The result of a postponed query, which ran against a later state. Must not be encoded as it is."""

    position: Position = Position(0)
    """The position of the state that the query saw."""


class _Query:
    """A batch of queries that has started to run."""

    __slots__ = (
        "answers",
        "ask_again",
        "begun_at",
        "caller",
        "calls",
        "done",
        "interrupted_at",
        "is_cancelled",
        "is_debugged",
    )

    def __init__(
        self, calls: Sequence[tuple[int, bytes]], begun_at: Micros, ask_again: Ask, caller: QueryCaller
    ) -> None:
        self.caller = caller
        self.calls = calls
        self.ask_again = ask_again
        self.begun_at = begun_at
        self.interrupted_at: Micros | None = None
        self.is_cancelled = self.is_debugged = False
        self.answers: list[Result | AnswerBeside | AnswerLater] = []
        self.done: Callable[[list[Answer]], None] | None = None
        """The callback for the answers; None while the caller still waits for `ask` to return."""


class WaitingQuery(NamedTuple):
    """A waiting query, as one callback that runs it and one that rejects it."""

    ask: Callable[[], object]
    refuse: Callable[[], object]


class Queries:
    """The queries of one group.

    An overdue query is interrupted. A query that waits in C code does not notice that, so after `QUERY_TIMEOUT` it is
    answered with a fault and its thread is abandoned. The thread gets the exception if it ever returns to Python.

    Invariant: `ask` is called only while nothing runs except abandoned queries.
    """

    def __init__(
        self,
        applier: Applier,
        runner: Runner,
        clock: Clock,
        on_end: Callable[[], object],
        on_abandoned: Callable[[str], object] = lambda method: None,
    ) -> None:
        """`on_end` is called after a long query has ended, `on_abandoned` before that if its thread still runs."""
        self._applier = applier
        self._runner = runner
        self._clock = clock
        self._on_end = on_end
        self._on_abandoned = on_abandoned
        self._abandoned: dict[_Query, str] = {}
        """The method of each query whose thread was abandoned and still runs."""
        self.running: _Query | None = None
        self.waiting: list[WaitingQuery] = []
        """The queries to run once no command or query is running."""
        self._postponed: list[WaitingQuery] = []
        """The queries that the state machine has postponed by raising `AnswerLater`."""

    @property
    def problem(self) -> str | None:
        """A sentence for operators while abandoned queries still run."""
        if not self._abandoned:
            return None
        methods = ", ".join(sorted(set(self._abandoned.values())))
        return (
            f"abandoned queries still hold threads ({len(self._abandoned)}, in {methods}): "
            "fix the query so that it cannot block, and restart the node"
        )

    def run_waiting(self) -> None:
        """Run the waiting queries in order. If one query is slow, the rest keep waiting."""
        waiting, self.waiting = deque(self.waiting), []
        while waiting and self.running is None:
            waiting.popleft().ask()
        self.waiting[:0] = waiting

    def reject_waiting(self) -> None:
        """Reject all waiting and postponed queries."""
        waiting, self.waiting, self._postponed = self.waiting + self._postponed, [], []
        for query in waiting:
            query.refuse()

    def ask(
        self, machine: int, body: bytes, ask_again: Ask | None = None, caller: QueryCaller = PATIENT_CALLER
    ) -> Answer:
        """Run a query, and return its result or a future. `ask_again` reruns the query if it is postponed."""
        query = self._begin([(machine, body)], ask_again or self.ask, caller)
        if self.running is None:
            return self._last_answer(query)

        def tell(done: Callable[[Result], None]) -> None:
            query.done = lambda answers: deliver_answer(answers[0], done)

        return future_of_callback(tell)

    def ask_many(
        self, calls: Sequence[tuple[int, bytes]], ask_again: Ask, caller: QueryCaller = PATIENT_CALLER
    ) -> Answers:
        """Run as many queries as fit in one time slice. Switching threads costs more than most single queries."""
        query = self._begin(calls, ask_again, caller)
        if self.running is None:
            return self._answers_of(query)
        return future_of_callback(partial(setattr, query, "done"))

    def _begin(self, calls: Sequence[tuple[int, bytes]], ask_again: Ask, caller: QueryCaller) -> _Query:
        query = self.running = _Query(calls, self._clock.monotonic(), ask_again, caller)
        self._applier.leader_view.caller = caller
        if self._runner.run(partial(self._answer, query), partial(self._end, query)):
            self.running = None
        return query

    def _answer(self, query: _Query) -> None:
        try:
            with first_run():
                self._applier.queries.run_batch(partial(self._answer_slice, query))
        except (AnswerBeside, AnswerLater) as deferral:
            query.answers.append(deferral)
        except CallInterrupted:
            pass  # between two queries

    def _answer_slice(self, query: _Query, ask: Callable[[int, bytes], Result]) -> None:
        """Run queries until the slice is full. An interrupt may hit anywhere, so each result is appended atomically."""
        # The slice begins here: on a crowded host, this thread may have waited a whole slice for a processor.
        size, ask = 0, query.caller.observe(ask)
        is_over = query.caller.begin_slice(self._clock.monotonic, _SLICE)
        is_at_limit = len(self._abandoned) >= MAX_ABANDONED
        for machine, body in query.calls:
            result = (self._rejection(machine, body) if is_at_limit else None) or ask(machine, body)
            query.answers.append(result)
            if (size := size + len(result.body)) > SLICE_BYTES or is_over():
                return

    def _rejection(self, machine: int, body: bytes) -> Result | None:
        """Return an error reply if the query's method is stuck in an abandoned thread, or else None."""
        method = self._applier.machine.method_of(body)
        if machine != MACHINE or method not in tuple(self._abandoned.values()):
            return None
        return refusal(Kind.FAILED, f"this node rejects the query {method}, because {self.problem}")

    def _end(self, query: _Query) -> None:
        if query is not self.running:  # it was answered when it was interrupted or abandoned
            self._abandoned.pop(query, None)
            return
        self.running = None
        if not query.answers:  # interrupted before the state machine's method began, or just after it
            query.answers.append(FAULT)
        if query.is_cancelled:  # the interruption may have turned into a declared error
            query.answers = [
                _CANCELLED
                if isinstance(answer, Result) and answer.kind in (Kind.FAULT, Kind.ERROR)
                else answer
                for answer in query.answers
            ]
        assert query.done is not None, "a query that ends late must have a callback"
        query.done(self._answers_of(query))
        self._on_end()

    def end_overdue(self, now: Micros) -> None:
        """Interrupt a query that has taken too long, or abandon a query that has ignored its interruption."""
        if (query := self.running) is None:
            return
        query.is_debugged |= bool(observer.stopped_at)
        if query.is_debugged and query.interrupted_at is None:
            return
        has_timed_out = now >= query.begun_at + QUERY_TIMEOUT
        if query.interrupted_at is None:
            machine = self._applier.machine
            is_long = (
                isinstance(machine, HasLongQueries) and for_other_threads(machine).is_long_query_running()
            )
            if is_long and now < query.begun_at + LONG_QUERY_TIMEOUT:
                return
            if has_timed_out or self._runner.processor_seconds >= MAX_PROCESSOR_SECONDS:
                self.interrupt()
        elif has_timed_out and now >= query.interrupted_at + INTERRUPT_SECONDS * 1e6:
            method = self._abandoned[query] = self._applier.queries.abandon()
            self._on_abandoned(method)
            self.fail_running()

    def interrupt(self) -> None:
        """Interrupt the running query, if there is one. The query stays `running` until it ends or is abandoned."""
        if (query := self.running) is not None and query.interrupted_at is None:
            query.interrupted_at = self._clock.monotonic()
            if self._runner.interrupt():
                self._end(query)

    def cancel_running(self) -> None:
        """Interrupt the running query, whose state is being replaced or closed, and let its client retry."""
        if (query := self.running) is not None and query.interrupted_at is None:
            query.is_cancelled = True
            self.interrupt()

    def fail_running(self) -> None:
        """Answer the running query, if there is one, with a fault, without waiting for its thread."""
        if (query := self.running) is not None:
            # A copy, because the thread may still append answers that were computed concurrently with commands.
            self.running = failed = _Query(query.calls, query.begun_at, query.ask_again, query.caller)
            failed.answers += [answer for answer in tuple(query.answers) if isinstance(answer, Result)]
            if len(failed.answers) < len(query.calls):
                failed.answers.append(FAULT)
            failed.done, failed.is_cancelled = query.done, query.is_cancelled
            self._end(failed)

    def _answers_of(self, query: _Query) -> list[Answer]:
        return [*cast(list[Result], query.answers[:-1]), self._last_answer(query)]

    def _last_answer(self, query: _Query) -> Answer:
        """Return the answer to a finished batch's last query, which may continue in another thread or be postponed."""
        match query.answers[-1]:
            case AnswerBeside(work=work):
                try:
                    return asyncio.get_running_loop().run_in_executor(None, work)
                except RuntimeError as error:
                    if (shortage := describe_shortage(error)) is None:
                        raise
                    return refusal(Kind.FAILED, shortage, retry_after=1_000_000)
            case AnswerLater() as later:
                return self._ask_later(
                    partial(query.ask_again, *query.calls[len(query.answers) - 1]), later, query.caller
                )
            case answer:
                return answer

    def _ask_later(
        self, ask: Callable[[], Answer], later: AnswerLater, caller: QueryCaller
    ) -> asyncio.Future[Result]:
        """Postpone a query until the state machine wakes it or the wait times out, then run the query again."""
        loop, loop_thread = asyncio.get_running_loop(), threading.get_ident()

        def postpone(done: Callable[[Result], None]) -> None:
            is_dismissed = False

            def ask_again(*, timed_out: bool) -> None:
                if timed_out and caller.is_waiting():
                    later.on_timeout()  # not in the timer's callback, which could race with a command
                deliver_answer(ask() if caller.is_waiting() and not is_dismissed else ASK_AGAIN, done)

            def end_wait(timed_out: bool) -> None:
                timer.cancel()
                if question in self._postponed:
                    self._postponed.remove(question)
                    self.waiting.append(
                        WaitingQuery(partial(ask_again, timed_out=timed_out), question.refuse)
                    )
                    self._on_end()

            def wake(*, dismiss: bool = False) -> bool:
                nonlocal is_dismissed
                is_dismissed |= dismiss
                if threading.get_ident() == loop_thread:
                    end_wait(False)
                else:
                    loop.call_soon_threadsafe(end_wait, False)
                return caller.is_waiting()

            question = WaitingQuery(partial(ask_again, timed_out=False), lambda: done(ASK_AGAIN))
            self._postponed.append(question)
            timer = loop.call_later(later.seconds, end_wait, True)
            later.wait(wake)

        return future_of_callback(postpone)
