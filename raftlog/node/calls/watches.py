"""`Watches`: holds the polls of watched queries at one replica until their results change.

A watcher sends its query again and again, each time as a linearizable read with the digest of the result that it has.
So the order of results, failovers and splits need no rules of their own: a node that is in any doubt lets go of its
polls, and the clients ask again.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final, cast

from raftlog.core.ids import Micros
from raftlog.core.versions import SANDBOXES_COMMANDS
from raftlog.machine.optional.leader_view import QueryCaller
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.sandbox.queries import report_clock_reads
from raftlog.machine.state_machine import MACHINE
from raftlog.node.applying.queries import QUERY_TIMEOUT, Answer, Answers, WaitingQuery, deliver_answer
from raftlog.node.calls.watch_budget import WatchBudget
from raftlog.node.reporting.metrics import GroupCounts
from raftlog.node.state.replica_state import ReplicaState
from raftlog.transport.client.watching import NOTHING, POLL_SECONDS, RESULT_KINDS, UNCHANGED, digest_of

_POLL_TIME: Final[Micros] = round(POLL_SECONDS * 1e6)
_SWEEP_TIME: Final[Micros] = 100_000
"""How much earlier than `_POLL_TIME` a poll may end, so that many end together."""
_CLOCK_INTERVAL: Final[Micros] = 250_000
"""How long the result of a query that has read a clock serves its watchers."""
_TIMER_RESOLUTION: Final[Micros] = 1_000
_BATCH_COST: Final[Micros] = 100
_DELIVERY_COST: Final[Micros] = 60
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


class _Poll:
    """One watcher's wait for a result with another digest than `seen`."""

    __slots__ = ("caller", "done", "ends_at", "is_overdue", "runs_before", "seen", "watch")

    def __init__(
        self, watch: _Watch, seen: int, caller: QueryCaller, done: Callable[[Result], None], ends_at: Micros
    ) -> None:
        self.watch = watch
        self.seen = seen
        self.caller = caller
        self.done: Callable[[Result], None] | None = done
        self.ends_at = ends_at
        self.is_overdue = False
        self.runs_before = watch.runs
        """The number of runs that began before the poll came, and so may have read too old a state."""


class _Watch:
    """A query with its arguments, which all its watchers share."""

    __slots__ = (
        "body",
        "digest",
        "is_outdated",
        "is_queued",
        "is_running",
        "polls",
        "reads_clock",
        "result",
        "runs",
        "took",
        "used_at",
    )

    def __init__(self, body: bytes, took: Micros) -> None:
        self.body = body
        self.polls: dict[_Poll, None] = {}
        self.result: Result | None = None
        self.digest = self.runs = 0
        self.is_outdated = True
        """Whether the state may have changed, in a way that matters, since the last run began."""
        self.is_queued = self.is_running = False
        self.reads_clock = False
        """Whether the last run has read a clock, so that its result holds only for the polls that came before it."""
        self.took = took
        self.used_at: Micros = 0


class Watches(QueryCaller):
    """The watched queries of one replica. As their `QueryCaller`, it has no role to write and holds no resources.

    Invariants:

    - Each poll is answered once: within `POLL_SECONDS`, or when the run ends that was under way by then.
    - A result is of a state that is not older than the state at the poll's arrival, and the same holds for its time.
    - A watch whose polls may have missed a change is queued or running, or waits in `_timed` for time to pass.
    - A result of an unconfirmed state leaves only after a quorum's confirmation, which may extend a poll.
    - The node's `WatchMemory` is charged for all that this object holds, until the object ends.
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
        self._polls: deque[_Poll] = deque()
        self._lanes = {False: deque[_Watch](), True: deque[_Watch]()}
        """The watches that wait to be run, in the lanes of `WatchBudget`."""
        self._held_bytes = 0
        """The memory for watches, polls and results. The tracker counts the memory for reads."""
        self._charged_bytes = 0
        self._swept_at: Micros = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: Micros = 0
        self._is_woken = self._awaits_idle = self._has_ended = False

    def add_poll(self, body: bytes, seen: int, caller: QueryCaller, done: Callable[[Result], None]) -> None:
        """Answer or hold a poll whose read index is applied. Call `refresh` first."""
        now = self._clock.monotonic()
        if (fault := self._budget.fault_of(body, now)) is not None and digest_of(fault) != seen:
            self._state.when_confirmed(partial(done, fault), partial(done, _ASK_AGAIN))
            self.wake()
            return
        if (watch := self._watches.pop(body, None)) is None:
            watch = _Watch(body, self._budget.estimate(body))
            self._charge(_WATCH_BYTES + len(body))
        self._charge(len(body))  # the poll's request has its own copy
        self._watches[body], watch.used_at = watch, now
        watch.polls[poll := _Poll(watch, seen, caller, done, now + _POLL_TIME)] = None
        self._polls.append(poll)
        self._counts.watches += 1
        if not (watch.is_outdated or watch.is_running) and watch.digest != seen:
            if watch.result is None:
                watch.is_outdated = _needs_own_run(poll)
            else:
                self._pay(self._lane_of(watch), self._answer(poll, watch.result))
        self._enqueue(watch)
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
            self._charge(0)
            untracked, self._untracked = self._untracked, {}
            for watch in (*untracked, *cast("list[_Watch]", outdated)):
                watch.is_outdated = True
                self._enqueue(watch)
        return True

    def drop_departed(self, *, frees_memory: bool) -> None:
        """End the polls of watchers who have left, which would otherwise count until their time is up.

        With `frees_memory`, also forget the watches without polls, although their watchers may be about to poll again.
        """
        is_small = len(self._polls) <= _MAX_BATCH and len(self._watches) <= _MAX_BATCH
        if (now := self._clock.monotonic()) >= self._swept_at + _SWEEP_TIME or is_small:
            self._swept_at = now
            for poll in [poll for poll in self._polls if not poll.caller.is_waiting()]:
                self._answer(poll, _ASK_AGAIN)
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
        self._charge(0)
        self._on_end()
        while self._polls:
            self._answer(self._polls.popleft(), _ASK_AGAIN)
        self._watches.clear()

    # -- as the caller of the queries

    def is_connected(self) -> bool:
        return False

    def may_write(self) -> bool:
        return False

    def is_waiting(self) -> bool:
        return not self._has_ended

    def observe(self, ask: Callable[[int, bytes], Result]) -> Callable[[int, bytes], Result]:
        def run(machine: int, body: bytes) -> Result:
            if (watch := self._watches.get(body)) is None:
                report_clock_reads(None)
                return ask(machine, body)
            # Below this level, a read of Python's clocks would go unnoticed.
            watch.reads_clock = self._state.applier.versions.level < SANDBOXES_COMMANDS
            report_clock_reads(partial(setattr, watch, "reads_clock", True))
            began, watch.took = self._clock.monotonic(), QUERY_TIMEOUT  # in case the run is abandoned
            try:
                return self._tracker.run(
                    watch, partial(ask, machine, body), self._budget.memory.room_for_reads()
                )
            finally:
                watch.took = self._clock.monotonic() - began

        return run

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
        times = [self._polls[0].ends_at if self._polls else now + _POLL_TIME]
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
        polls, is_due = self._polls, bool(self._polls) and self._polls[0].ends_at <= now + _TIMER_RESOLUTION
        while polls and (polls[0].done is None or (is_due and polls[0].ends_at <= now + _SWEEP_TIME)):
            # The next poll would be too new for the run, so a query that outlasts a poll would never yield.
            if (
                (poll := polls.popleft()).done
                and poll.watch.is_running
                and poll.runs_before < poll.watch.runs
            ):
                poll.ends_at, poll.watch.used_at = now + _POLL_TIME, now
                if self._watches.get(poll.watch.body) is poll.watch:
                    self._watches[poll.watch.body] = self._watches.pop(poll.watch.body)
                poll.is_overdue = True
                polls.append(poll)
            else:
                self._answer(poll, UNCHANGED)
        if len(polls) > 4 * self._counts.watches + 1024:  # answered polls wait behind a quiet one
            self._polls = deque(poll for poll in polls if poll.done is not None)
        while (
            self._watches and (oldest := next(iter(self._watches.values()))).used_at <= now - 2 * _POLL_TIME
        ):
            self._drop(oldest)

    def _drop(self, watch: _Watch) -> None:
        del self._watches[watch.body]
        self._keep(watch, None)
        self._forget_reads(watch)
        self._charge(-_WATCH_BYTES - len(watch.body))
        if not (watch.polls or watch.is_running):
            watch.body = b""  # a lane or an answered poll may refer to the watch for a while

    def _forget_reads(self, watch: _Watch) -> None:
        watch.reads_clock = False
        self._untracked.pop(watch, None)
        self._timed.pop(watch, None)
        self._tracker.forget(watch)
        self._charge(0)

    def _charge(self, held_bytes: int) -> None:
        """Add to the held memory, and update the node's account, also for changes of the tracker's size."""
        self._held_bytes += held_bytes
        size = 0 if self._has_ended else self._held_bytes + self._tracker.size
        self._budget.memory.used += size - self._charged_bytes
        self._charged_bytes = size

    def _lane_of(self, watch: _Watch) -> bool:
        return self._budget.lane_of(watch.took)

    def _enqueue(self, watch: _Watch) -> None:
        if watch.is_outdated and watch.polls and not (watch.is_queued or watch.is_running):
            watch.is_queued = True
            self._lanes[self._lane_of(watch)].append(watch)

    def _pay(self, lane: bool, cost: Micros) -> None:
        self._budget.pay(lane, cost, self._clock.monotonic())

    # -- running queries

    def _run_batch(self, lane: bool) -> None:
        batch: list[_Watch] = []
        while self._lanes[lane] and len(batch) < _MAX_BATCH:
            watch = self._lanes[lane].popleft()
            watch.is_queued = False
            if any(poll.caller.is_waiting() for poll in watch.polls):
                watch.is_running, watch.is_outdated, watch.runs = True, False, watch.runs + 1
                self._forget_reads(watch)
                batch.append(watch)
            else:
                for poll in list(watch.polls):
                    self._answer(poll, _ASK_AGAIN)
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
        for watch in reversed(batch[len(answers) :]):  # the time slice has ended
            watch.is_running, watch.is_outdated, watch.is_queued = False, True, True
            self._lanes[lane].appendleft(watch)
        self._pay(lane, _BATCH_COST + sum(watch.took for watch in batch[: len(answers)]))
        for watch, answer in zip(batch, answers, strict=False):
            since = None if isinstance(answer, Result) else self._clock.monotonic()
            deliver_answer(answer, partial(self._on_result, watch, position, since))

    def _on_result(self, watch: _Watch, position: object, late_since: Micros | None, result: Result) -> None:
        """Give a run's result to the polls that it is new enough for. `position` is that of the state at its start."""
        watch.is_running, result, cost = False, Result(result.kind, result.body), 0
        if late_since is not None:
            cost = min(self._clock.monotonic() - late_since, _MAX_BACKGROUND_COST)
            watch.took += cost
        self._budget.record(watch.body, watch.took, result)
        if not self.refresh():
            return
        self._counts.watch_runs += 1
        began = self._clock.monotonic()
        if result.kind not in RESULT_KINDS or self._watches.get(watch.body) is not watch:
            watch.is_outdated = True
            self._tracker.forget(watch)
        elif result.kind is Kind.FAULT or late_since is not None or not self._index_reads(watch):
            watch.is_outdated |= position != self._position
            self._untracked[watch] = None
        cost += self._clock.monotonic() - began
        watch.digest = digest_of(result)
        still_holds = not (watch.is_outdated or watch.reads_clock)
        self._keep(watch, result if still_holds else None)
        if watch.reads_clock and not watch.is_outdated:
            self._timed[watch] = self._clock.monotonic() + _CLOCK_INTERVAL
        for poll in list(watch.polls):
            if poll.seen != watch.digest and (poll.runs_before < watch.runs or still_holds):
                cost += self._answer(poll, result)
            elif poll.is_overdue:
                cost += self._answer(poll, UNCHANGED)
            elif poll.seen != watch.digest:
                watch.is_outdated |= _needs_own_run(poll)
        self._pay(self._lane_of(watch), cost)
        self._enqueue(watch)
        self.wake()

    def _index_reads(self, watch: _Watch) -> bool:
        """Charge for the reads of a run, and return whether the tracker knows them."""
        is_tracked = self._tracker.tracks(watch)
        self._charge(0)
        # Runs see the account as it was before their batch, so together they can overdraw it.
        if is_tracked and not self._budget.memory.admits(0, is_new=True):
            self._tracker.forget(watch)
            return False
        return is_tracked

    def _keep(self, watch: _Watch, result: Result | None) -> None:
        """Keep a result for watchers who arrive later, if there is room. Otherwise they need a run of their own."""
        self._charge(0 if watch.result is None else -len(watch.result.body))
        watch.result = None
        if result is not None and len(result.body) <= self._budget.memory.room_for_result():
            watch.result = result
            self._charge(len(result.body))

    def _answer(self, poll: _Poll, result: Result) -> Micros:
        """Answer a poll unless it has its answer, and return the estimated cost."""
        if (done := poll.done) is None:
            return 0
        poll.done = None
        del poll.watch.polls[poll]
        self._counts.watches -= 1
        self._charge(-len(poll.watch.body))
        if result is _ASK_AGAIN:
            done(result)
        else:
            self._state.when_confirmed(partial(done, result), partial(done, _ASK_AGAIN))
        return _DELIVERY_COST + len(result.body) // _BYTES_PER_MICROSECOND


def _needs_own_run(poll: _Poll) -> bool:
    """Return whether a poll that has missed the last result must not wait for the next regular run.

    A query may give another result each time that it reads a clock. If each poll caused a run, two watchers would keep
    making each other's results outdated.
    """
    return poll.seen == NOTHING or not poll.watch.reads_clock


def size_of_poll(body: bytes) -> int:
    """Return the max memory that `Watches.add_poll` charges for a query."""
    return _WATCH_BYTES + 2 * len(body)
