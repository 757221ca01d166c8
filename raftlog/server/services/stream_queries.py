"""The queries of one client's stream: they wait for their level of consistency, and are answered in slices."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Protocol, cast

from raftlog.core.ids import GroupId
from raftlog.machine.event import Position
from raftlog.machine.result import Kind, Result, refusal
from raftlog.node import Node
from raftlog.node.applying.queries import SLICE_BYTES, Answer, Answers, LateResult
from raftlog.server.access import AccessRole
from raftlog.server.services.answers import too_large
from raftlog.server.services.call_checks import CallChecks, Received
from raftlog.server.services.limits import ServiceLimits
from raftlog.transport.clients.client_frames import Query
from raftlog.transport.clients.levels import Level, Promise

_SLICE_QUERIES = 128
"""Queries answered in a row before other tasks run."""

_level, _machine_and_body = attrgetter("level", "bound"), attrgetter("machine", "body")


class TakeAnswers(Protocol):
    """Takes the results of the calls from `first` on; for queries with where the state stood that they have seen."""

    def __call__(
        self, received: Received, first: int, results: Sequence[Result], seen: Position | None = None
    ) -> None: ...


class StreamQueries:
    """Invariant: each query is answered once, as long as `answer_some` is called while any are `ready`."""

    def __init__(
        self,
        node: Node,
        limits: ServiceLimits,
        checks: CallChecks,
        answer: TakeAnswers,
        wake: Callable[[], None],
    ) -> None:
        """`wake` is called when queries have become `ready`."""
        self._node = node
        self._limits = limits
        self._checks = checks
        self._answer = answer
        self._wake = wake
        self.ready: deque[tuple[Received, int, Sequence[Query]]] = deque()
        """Those that the present state may answer, with the first one's number."""

    def submit(self, received: Received, first: int, queries: Sequence[Query]) -> None:
        """Have the queries, which are the calls from `first` on, wait for what their levels promise."""
        for (number, bound), run in groupby(queries, key=_level):
            same_level = list(run)
            try:
                level = Level(Promise(number), bound)
            except ValueError:
                refused = refusal(Kind.FAILED, f"level {number} is not one that this node knows")
                self._answer(received, first, [refused] * len(same_level))
            else:
                self._node.read(
                    received.group, level, partial(self._queue_queries, received, first, same_level)
                )
            first += len(same_level)

    def _queue_queries(
        self, received: Received, first: int, queries: Sequence[Query], refused: Result | None
    ) -> None:
        if refused is not None:
            self._answer(received, first, [refused] * len(queries))
            return
        self.ready.append((received, first, queries))
        self._wake()

    def answer_some(self) -> None:
        """Ask a slice of those that are `ready`.

        Only when the answers can be sent: a slow client delays its own queries, and does not fill the node's memory.
        """
        received, first, queries = self.ready.popleft()
        if received.routing and (refused := self._checks.routing_refusal(received.group, received.routing)):
            # While they waited for the read index, this node has heard of other machines.
            self._answer(received, first, [refused] * len(queries))
            return
        take = partial(self._take_answers, received, first, queries, self._node.position(received.group))
        if isinstance(answers := self._ask(received, queries[:_SLICE_QUERIES]), list):
            take(answers)
        else:
            answers.add_done_callback(lambda late: take(late.result()))

    def _ask(self, received: Received, queries: Sequence[Query]) -> Answers:
        group = received.group
        forbidden = self._checks.forbidden(group, AccessRole.READ, queries)
        if len(queries) > 1 and not forbidden and received.size <= self._limits.command_bytes:
            if (together := self._node.query_many(group, list(map(_machine_and_body, queries)))) is not None:
                return together
        answers: list[Answer] = []
        size = 0
        for at, query in enumerate(queries):
            answers.append(answer := forbidden[at] if at in forbidden else self._query(group, query))
            if not isinstance(answer, Result) or (size := size + len(answer.body)) > SLICE_BYTES:
                break
        return answers

    def _take_answers(
        self,
        received: Received,
        first: int,
        queries: Sequence[Query],
        seen: Position,
        answers: Sequence[Answer],
    ) -> None:
        """Queue the answers to the first of these queries, and the rest to be asked."""
        results, last = cast(list[Result], answers[:-1]), answers[-1]
        if isinstance(last, Result):
            results.append(last)
        else:
            last.add_done_callback(partial(self._answer_late, received, first + len(results), seen))
        if results:
            self._answer(received, first, self._within_limit(results), seen)
        if rest := queries[len(answers) :]:
            self.ready.appendleft((received, first + len(answers), rest))
            self._wake()

    def _answer_late(
        self, received: Received, number: int, seen: Position, late: "asyncio.Future[Result]"
    ) -> None:
        if isinstance(result := late.result(), LateResult):
            seen, result = result.position, Result(result.kind, result.body)
        self._answer(received, number, self._within_limit([result]), seen)

    def _query(self, group: GroupId, query: Query) -> Answer:
        if len(query.body) > self._limits.command_bytes:
            return self._checks.over_limit(query.body)
        return self._node.query(group, query.machine, query.body)

    def _within_limit(self, results: Sequence[Result]) -> list[Result]:
        limit = self._limits.frame_bytes - 1024
        return [each if len(each.body) <= limit else too_large(len(each.body), limit) for each in results]
