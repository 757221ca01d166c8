"""`Watches`: holds the polls of watched queries at one replica until their results change.

A watcher sends its query again and again, each time as a linearizable read with the digest of the result that it has.
So the order of results, failovers and splits need no rules of their own: a node that is in any doubt lets go of its
polls, and the clients ask again.

Polls arrive, run and leave in batches, because the checks around a cheap query cost more than the query.

Equal watches share a run within a budget (`watch_budget`), and a query on tables reruns only for what it has read
(`raftlog.machine.atomic.read_tracker`). When memory or time is short, a record of reads covers more keys than were
read, and never fewer.
"""

import asyncio
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Final, Protocol, TypeAlias, cast

import msgspec

from raftlog.core.ids import Micros
from raftlog.core.versions import SANDBOXES_COMMANDS
from raftlog.machine.optional.leader_view import QueryCaller
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.sandbox.queries import report_clock_reads
from raftlog.machine.state_machine import MACHINE
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.applying.queries import QUERY_TIMEOUT, Answer, Answers, WaitingQuery, deliver_answer
from raftlog.node.calls.watch_budget import WatchBudget
from raftlog.node.reporting.metrics import GroupCounts
from raftlog.node.state.apply_queue import APPLY_SLICE
from raftlog.node.state.replica_state import ReplicaState
from raftlog.transport.client.frames import Query
from raftlog.transport.client.watching import NOTHING, POLL_SECONDS, RESULT_KINDS, UNCHANGED, digest_of

_POLL_TIME: Final[Micros] = round(POLL_SECONDS * 1e6)
_SWEEP_TIME: Final[Micros] = 100_000
"""How much earlier than `_POLL_TIME` a poll may end, so that many end together."""
_CLOCK_INTERVAL: Final[Micros] = 250_000
"""How long the result of a query that has read a clock serves its watchers."""
_TIMER_RESOLUTION: Final[Micros] = 1_000
_BATCH_COST: Final[Micros] = 2_500
"""The charge for the frames of a batch and for the read index of the next polls, on all nodes and the client.

With a lower charge, each entry is followed by a small batch, and writers lose half of their rate to these fixed costs.
"""
_DELIVERY_COST: Final[Micros] = 10
"""The estimated time of sending a result and of receiving the next poll."""
_BYTES_PER_MICROSECOND: Final = 500
_MAX_BACKGROUND_COST: Final[Micros] = 1_000_000
"""The max cost of a query that goes on outside the state machine's thread. It may only have been waiting."""
_MAX_BATCH: Final = 128
_WATCH_BYTES: Final = 1024
"""The memory for a watch, without its arguments, reads and result."""
_ASK_AGAIN: Final = refusal(
    Kind.FAILED, "this node has stopped watching the query: ask again", retry_after=1_000
)


class Poller(Protocol):
    """The sender of some polls, which it tells apart by their numbers."""

    def is_waiting(self, number: int) -> bool: ...

    def on_replies(self, replies: Sequence[Reply]) -> None: ...


class Poll(msgspec.Struct, frozen=True):
    """A request for a query's result, once that result has another digest than `seen`."""

    poller: Poller
    number: int
    query: Query
    seen: int


Reply: TypeAlias = tuple[Poll, Result]


class LonePoller(Poller):
    """The sender of a single poll."""

    def __init__(self, caller: QueryCaller, done: Callable[[Result], None]) -> None:
        self._caller = caller
        self._done = done

    def is_waiting(self, number: int) -> bool:
        return self._caller.is_waiting()

    def on_replies(self, replies: Sequence[Reply]) -> None:
        [(_, result)] = replies
        self._done(result)


class _Wait(msgspec.Struct, eq=False):
    """The time that a poll spends at its watch."""

    watch: _Watch
    runs_before: int
    """The number of runs that began before the poll came, and so may have read too old a state."""
    ends_at: Micros
    is_overdue: bool = False


class _Watch:
    """A query with its arguments, which all its watchers share."""

    __slots__ = (
        "body",
        "digest",
        "is_outdated",
        "is_queued",
        "is_running",
        "method",
        "polls",
        "reads_clock",
        "result",
        "runs",
        "took",
        "used_at",
    )

    def __init__(self, body: bytes, budget: WatchBudget) -> None:
        self.body = body
        self.method = method_name_in(body)
        self.polls: dict[_Wait, Poll] = {}
        """The unanswered polls."""
        self.result: Result | None = None
        self.digest = self.runs = 0
        self.is_outdated = True
        """Whether the state may have changed, in a way that matters, since the last run began."""
        self.is_queued = self.is_running = False
        self.reads_clock = False
        """Whether the last run has read a clock, so that its result holds only for the polls that came before it."""
        self.took = budget.estimate(self.method, body)
        self.used_at: Micros = 0

    def on_clock_read(self) -> None:
        self.reads_clock = True


class Watches(QueryCaller):
    """The watched queries of one replica. As their `QueryCaller`, it has no role to write and holds no resources.

    Invariants:

    - Each poll is answered once: within `POLL_SECONDS`, or when the run ends that was under way by then.
    - A result is of a state that is not older than the state at the poll's arrival, and the same holds for its time.
    - A watch whose polls may have missed a change is queued or running, or waits in `_timed` for time to pass.
    - A result of an unconfirmed state leaves only after a quorum's confirmation, which may extend a poll.
    - The node's `WatchMemory` is charged for all that this object holds, until the object ends.
    - `_replies` is empty between two calls.
    """

    def __init__(
        self,
        state: ReplicaState,
        counts: GroupCounts,
        budget: WatchBudget,
        run_queries: Callable[[Sequence[tuple[int, bytes]], QueryCaller], Answers | None],
        may_serve: Callable[[], bool],
        on_end: Callable[[], None],
    ) -> None:
        """Begin to watch the present state machine under the present leadership.

        `may_serve` returns whether this node may answer the group's queries. `on_end` is called when the object has
        answered all its polls, and takes no more.
        """
        self._state, self._queue, self._clock = state, state.apply_queue, state.context.clock
        self._counts = counts
        self._budget = budget
        self._run_queries = run_queries
        self._may_serve = may_serve
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._machine, self._leadership = state.applier.machine, state.raft.leadership
        self._position = self._queue.position
        self._tracker = state.applier.track_reads()
        self._watches: dict[bytes, _Watch] = {}
        """The least recently used watch is first."""
        self._untracked: dict[_Watch, None] = {}
        """The watches that any entry makes outdated."""
        self._timed: OrderedDict[_Watch, Micros] = OrderedDict()
        """The watches that have read a clock, in the order of the times at which they become outdated."""
        self._waits: deque[_Wait] = deque()
        """The waits of all polls and of some answered polls, in the order of their ends."""
        self._replies: list[Reply] = []
        self._lanes = {False: deque[_Watch](), True: deque[_Watch]()}
        """The watches that wait to be run, in the lanes of `WatchBudget`."""
        self._held_bytes = 0
        """The memory for watches, polls and results. The tracker counts the memory for reads."""
        self._charged_bytes = 0
        self._ran_until: Micros = 0
        """When the last query has ended. Within a query's scope, the clock is too costly to read twice."""
        self._swept_at: Micros = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: Micros = 0
        self._is_woken = self._awaits_idle = self._has_ended = False

    def add_polls(self, polls: Sequence[Poll]) -> None:
        """Answer or hold polls whose read index is applied. Call `refresh` first."""
        now, watches, budget = self._clock.monotonic(), self._watches, self._budget
        has_faults, ends_at = budget.has_faults(now), now + _POLL_TIME
        for poll in polls:
            body = poll.query.body
            if has_faults and (fault := budget.fault_of(body)) is not None and digest_of(fault) != poll.seen:
                self._replies.append((poll, fault))
                continue
            if (watch := watches.pop(body, None)) is None:
                watch = _Watch(body, budget)
                self._held_bytes += _WATCH_BYTES + len(body)
            self._held_bytes += len(body)  # the poll's request has its own copy
            watches[body], watch.used_at = watch, now
            watch.polls[wait := _Wait(watch, watch.runs, ends_at)] = poll
            self._waits.append(wait)
            self._counts.watches += 1
            if not (watch.is_outdated or watch.is_running) and watch.digest != poll.seen:
                if watch.result is None:
                    watch.is_outdated = _needs_own_run(poll, watch)
                else:
                    budget.pay(budget.lane_of(watch.took), self._answer(wait, watch.result), now)
            if watch.is_outdated:
                self._enqueue(watch)
        self._send_replies()
        self.wake()

    def refresh(self) -> bool:
        """Find the watches that new entries have made outdated. Return False if this object has ended."""
        state = self._state
        if self._has_ended:
            return False
        is_same = state.applier.machine is self._machine and state.raft.leadership is self._leadership
        if not (is_same and state.may.query and self._may_serve()):
            self.end()
            return False
        if (position := self._queue.position) != self._position:
            began = self._budget.changed_at = self._clock.monotonic()
            self._position = position
            outdated = self._tracker.pop_outdated(matches_keys=self._budget.may_match(began))
            now = self._clock.monotonic()
            self._budget.pay_matching(now - began, now)
            self._update_account()
            untracked, self._untracked = self._untracked, {}
            for watch in (*untracked, *cast("list[_Watch]", outdated)):
                watch.is_outdated = True
                self._enqueue(watch)
        return True

    def drop_departed(self, *, frees_memory: bool) -> None:
        """End the polls of watchers who have left, which would otherwise count until their time is up.

        With `frees_memory`, also forget the watches without polls, although their watchers may be about to poll again.
        """
        is_small = len(self._waits) <= _MAX_BATCH and len(self._watches) <= _MAX_BATCH
        if (now := self._clock.monotonic()) >= self._swept_at + _SWEEP_TIME or is_small:
            self._swept_at = now
            self._send_back(
                wait
                for wait in self._waits
                if (poll := wait.watch.polls.get(wait)) and not poll.poller.is_waiting(poll.number)
            )
            for watch in list(self._watches.values()) if frees_memory else ():
                if not (watch.polls or watch.is_running):
                    self._drop(watch)

    def wake(self) -> None:
        """Look for work soon, after the callers of the commands that were just applied have their results."""
        if not self._is_woken:
            self._is_woken = True
            self._loop.call_soon(self._run)

    def end(self) -> None:
        """Send all watchers back to their first step, which finds the node and the class that serve them."""
        if self._has_ended:
            return
        self._has_ended = True
        if self._timer is not None:
            self._timer.cancel()
        self._tracker.close()
        self._on_end()
        self._send_back(wait for wait in self._waits if wait in wait.watch.polls)
        self._waits.clear()
        self._watches.clear()

    # -- as the caller of the queries

    def is_connected(self) -> bool:
        return False

    def may_write(self) -> bool:
        return False

    def is_waiting(self) -> bool:
        return not self._has_ended

    def observe(self, ask: Callable[[int, bytes], Result]) -> Callable[[int, bytes], Result]:
        watches, run_tracked, monotonic = self._watches, self._tracker.run, self._clock.monotonic
        max_bytes = self._budget.memory.room_for_reads()
        # Below this level, a read of Python's clocks would go unnoticed.
        assumes_clock = self._state.applier.versions.level < SANDBOXES_COMMANDS
        self._ran_until = monotonic()

        def run(machine: int, body: bytes) -> Result:
            if (watch := watches.get(body)) is None:
                report_clock_reads(None)
                result, self._ran_until = ask(machine, body), monotonic()
                return result
            watch.reads_clock = assumes_clock
            report_clock_reads(watch.on_clock_read)
            began, watch.took = self._ran_until, QUERY_TIMEOUT  # in case the run is abandoned
            try:
                return run_tracked(watch, partial(ask, machine, body), max_bytes)
            finally:
                self._ran_until = monotonic()
                watch.took = self._ran_until - began

        return run

    def begin_slice(self, now: Callable[[], Micros], length: Micros) -> Callable[[], bool]:
        # Each slice costs a frame and a read index, so watches get as much time as commands.
        until = self._ran_until + APPLY_SLICE
        return lambda: self._ran_until >= until

    # -- scheduling

    def _run(self) -> None:
        self._is_woken = False
        if not self.refresh():
            return
        now = self._clock.monotonic()
        self._expire(now)
        if not self._watches:
            self.end()
            return
        while self._timed and next(iter(self._timed.values())) <= now + _TIMER_RESOLUTION:
            watch, _ = self._timed.popitem(last=False)
            watch.is_outdated = True
            self._enqueue(watch)
        waiting = [lane for lane, queue in self._lanes.items() if queue]
        if waiting and self._budget.opens_at(lane := min(waiting, key=self._budget.opens_at)) <= now:
            if not self._queue.running:
                self._run_batch(lane)
            elif not self._awaits_idle:
                self._awaits_idle = True
                self._queue.queries.waiting.append(WaitingQuery(self._on_idle, self._on_stuck))
        self._set_timer(now)

    def _on_idle(self) -> None:
        self._awaits_idle = False
        self._run()  # at once, or the next entry would come first

    def _on_stuck(self) -> None:
        self._awaits_idle = False
        self.end()

    def _set_timer(self, now: Micros) -> None:
        times = [self._waits[0].ends_at if self._waits else now + _POLL_TIME]
        times += islice(self._timed.values(), 1)
        times += [
            self._budget.opens_at(lane)
            for lane, queue in self._lanes.items()
            if queue and not self._awaits_idle
        ]
        if not self._has_ended and (self._timer is None or min(times) < self._timer_at):
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = min(times)
            delay = 0 if self._timer_at <= now else max(self._timer_at - now, _TIMER_RESOLUTION)
            self._timer = self._loop.call_later(delay / 1e6, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._run()

    def _expire(self, now: Micros) -> None:
        """End the polls that have waited long enough, and forget the watches that nobody has polled since."""
        waits, is_due = self._waits, bool(self._waits) and self._waits[0].ends_at <= now + _TIMER_RESOLUTION
        while waits:
            watch = (wait := waits[0]).watch
            if wait not in watch.polls:
                waits.popleft()
            elif not is_due or wait.ends_at > now + _SWEEP_TIME:
                break
            elif watch.is_running and wait.runs_before < watch.runs:
                # The next poll would be too new for the run, so a query that outlasts a poll would never yield.
                wait.ends_at, wait.is_overdue, watch.used_at = now + _POLL_TIME, True, now
                if self._watches.get(watch.body) is watch:
                    self._watches[watch.body] = self._watches.pop(watch.body)
                waits.rotate(-1)
            else:
                self._answer(waits.popleft(), UNCHANGED)
        if len(waits) > 4 * self._counts.watches + 1024:  # answered polls wait behind a quiet one
            self._waits = deque(wait for wait in waits if wait in wait.watch.polls)
        if self._replies:
            self._send_replies()
        while (
            self._watches and (oldest := next(iter(self._watches.values()))).used_at <= now - 2 * _POLL_TIME
        ):
            self._drop(oldest)

    def _drop(self, watch: _Watch) -> None:
        del self._watches[watch.body]
        self._keep(watch, None)
        self._forget_reads(watch)
        self._held_bytes -= _WATCH_BYTES + len(watch.body)
        self._update_account()
        if not (watch.polls or watch.is_running):
            watch.body, watch.method = (
                b"",
                "",
            )  # a lane or an answered poll may refer to the watch for a while

    def _forget_reads(self, watch: _Watch) -> None:
        watch.reads_clock = False
        self._untracked.pop(watch, None)
        self._timed.pop(watch, None)
        self._tracker.forget(watch)

    def _update_account(self) -> None:
        """Charge the node's account for the changes of `_held_bytes` and of the tracker's size."""
        size = 0 if self._has_ended else self._held_bytes + self._tracker.size
        self._budget.memory.used += size - self._charged_bytes
        self._charged_bytes = size

    def _enqueue(self, watch: _Watch) -> None:
        """Queue an outdated watch if a poll needs its result."""
        if watch.polls and not (watch.is_queued or watch.is_running):
            watch.is_queued = True
            self._lanes[self._budget.lane_of(watch.took)].append(watch)

    # -- running queries

    def _run_batch(self, lane: bool) -> None:
        batch: list[_Watch] = []
        departed: list[_Wait] = []
        queue = self._lanes[lane]
        while queue and len(batch) < _MAX_BATCH:
            watch = queue.popleft()
            watch.is_queued = False
            for poll in watch.polls.values():
                if poll.poller.is_waiting(poll.number):
                    watch.is_running, watch.is_outdated, watch.runs = True, False, watch.runs + 1
                    self._forget_reads(watch)
                    batch.append(watch)
                    break
            else:
                departed += watch.polls
        self._send_back(departed)
        if not batch:
            return
        on_answers = partial(self._on_answers, lane, batch, self._position)
        if (answers := self._run_queries([(MACHINE, watch.body) for watch in batch], self)) is None:
            self.end()
        elif isinstance(answers, list):
            on_answers(answers)
        else:
            answers.add_done_callback(lambda late: on_answers(late.result()))

    def _on_answers(
        self, lane: bool, batch: list[_Watch], position: object, answers: Sequence[Answer]
    ) -> None:
        while len(batch) > len(answers):  # the time slice has ended
            watch = batch.pop()
            watch.is_running, watch.is_outdated, watch.is_queued = False, True, True
            self._lanes[lane].appendleft(watch)
        now = self._clock.monotonic()
        self._budget.pay(lane, _BATCH_COST + sum([watch.took for watch in batch]), now)
        runs = list(zip(batch, cast("Sequence[Result]", answers), strict=True))
        if not isinstance(answers[-1], Result):
            deliver_answer(answers[-1], partial(self._on_late_result, runs.pop()[0], position, now))
        self._on_results(lane, runs, position)

    def _on_late_result(self, watch: _Watch, position: object, since: Micros, result: Result) -> None:
        now = self._clock.monotonic()
        watch.took += (cost := min(now - since, _MAX_BACKGROUND_COST))
        self._budget.pay(lane := self._budget.lane_of(watch.took), cost, now)
        self._tracker.forget(watch)  # the tracker has not seen what the query has read in the end
        self._on_results(lane, [(watch, Result(result.kind, result.body))], position)

    def _on_results(self, lane: bool, runs: Sequence[tuple[_Watch, Result]], position: object) -> None:
        """Give each result to the polls that it is new enough for. `position` is that of the state at the start."""
        for watch, result in runs:
            self._budget.record(watch.method, watch.body, watch.took, result)
        if not self.refresh():
            return
        self._counts.watch_runs += len(runs)
        began, cost = self._clock.monotonic(), 0
        for (watch, result), is_tracked in zip(runs, self._index_reads(runs), strict=True):
            watch.is_running = False
            if result.kind not in RESULT_KINDS or self._watches.get(watch.body) is not watch:
                watch.is_outdated = True
                self._tracker.forget(watch)
            elif not is_tracked or result.kind is Kind.FAULT:
                watch.is_outdated |= position != self._position
                self._untracked[watch] = None
            digest = watch.digest = digest_of(result)
            still_holds = not (watch.is_outdated or watch.reads_clock)
            self._keep(watch, result if still_holds else None)
            if watch.reads_clock and not watch.is_outdated:
                self._timed[watch] = began + _CLOCK_INTERVAL
            for wait, poll in [*watch.polls.items()]:
                if poll.seen != digest and (wait.runs_before < watch.runs or still_holds):
                    cost += self._answer(wait, result)
                elif wait.is_overdue:
                    cost += self._answer(wait, UNCHANGED)
                elif poll.seen != digest:
                    watch.is_outdated |= _needs_own_run(poll, watch)
            if watch.is_outdated:
                self._enqueue(watch)
        self._send_replies()
        now = self._clock.monotonic()
        self._budget.pay(lane, cost + now - began, now)
        self.wake()

    def _index_reads(self, runs: Sequence[tuple[_Watch, Result]]) -> list[bool]:
        """Charge for the reads of some runs, and return for each run whether the tracker knows them."""
        are_tracked = [self._tracker.tracks(watch) for watch, _ in runs]
        # Runs see the account as it was before their batch, so together they can overdraw it.
        for at, (watch, _) in enumerate(runs):
            if are_tracked[at]:
                self._update_account()
                if self._budget.memory.admits(0, is_new=True):
                    break
                self._tracker.forget(watch)
                are_tracked[at] = False
        return are_tracked

    def _keep(self, watch: _Watch, result: Result | None) -> None:
        """Keep a result for watchers who arrive later, if there is room. Otherwise they need a run of their own."""
        if watch.result is not None:
            self._held_bytes -= len(watch.result.body)
            watch.result = None
        if result is not None:
            self._update_account()
            if len(result.body) <= self._budget.memory.room_for_result():
                watch.result = result
                self._held_bytes += len(result.body)

    # -- replying

    def _answer(self, wait: _Wait, result: Result) -> Micros:
        """End a wait, and return the estimated cost of its reply. Call `_send_replies` before the state changes."""
        poll = wait.watch.polls.pop(wait)
        self._counts.watches -= 1
        self._held_bytes -= len(poll.query.body)
        self._replies.append((poll, result))
        return _DELIVERY_COST + len(result.body) // _BYTES_PER_MICROSECOND

    def _take_replies(self) -> list[Reply]:
        self._update_account()
        replies, self._replies = self._replies, []
        return replies

    def _send_replies(self) -> None:
        if replies := self._take_replies():
            rejections = ((poll, _ASK_AGAIN) for poll, _ in replies)
            self._state.when_confirmed(
                partial(deliver_replies, replies), partial(deliver_replies, rejections)
            )

    def _send_back(self, waits: Iterable[_Wait]) -> None:
        """Ask watchers to poll again, which says nothing about the state and so needs no confirmation."""
        for wait in waits:
            self._answer(wait, _ASK_AGAIN)
        deliver_replies(self._take_replies())


def deliver_replies(replies: Iterable[Reply]) -> None:
    """Pass each poller its replies in one call."""
    by_poller: defaultdict[Poller, list[Reply]] = defaultdict(list)
    for reply in replies:
        by_poller[reply[0].poller].append(reply)
    for poller, own_replies in by_poller.items():
        poller.on_replies(own_replies)


def _needs_own_run(poll: Poll, watch: _Watch) -> bool:
    """Return whether a poll that has missed the last result must not wait for the next regular run.

    A query may give another result each time that it reads a clock. If each poll caused a run, two watchers would keep
    making each other's results outdated.
    """
    return poll.seen == NOTHING or not watch.reads_clock


def size_of_polls(polls: Sequence[Poll]) -> int:
    """Return the max memory that `Watches.add_polls` charges."""
    return _WATCH_BYTES * len(polls) + 2 * sum([len(poll.query.body) for poll in polls])
