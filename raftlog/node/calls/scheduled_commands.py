"""The commands that a leader proposes by itself as time passes: to fire timers, and to expire sessions.

Both go through the log, so that every replica changes its state at the same index.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.core.raft import Raft
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import TICK, Timer, Timers, command_to_fire
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import SESSIONS
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.calls.proposals import ProposalQueue
from raftlog.node.reporting.conditions import Condition, Notice, Problem
from raftlog.node.state.replica_state import ReplicaState

MAX_TIMERS_PER_ENTRY: Final = 256
"""The max number of timers proposed together, so that clients' commands can run between two such batches."""
MIN_TICK: Final[Micros] = 1_000_000
MAX_TICK: Final[Micros] = 60_000_000
"""The bounds on how long the log stays idle while timers are pending: a tenth of the time to the next timer."""
RETRY_DELAY: Final[Micros] = 100_000
"""The delay after a rejected proposal, for example because of a full disk."""
MIN_SPACE_PAUSE: Final[Micros] = 1_000_000
MAX_SPACE_PAUSE: Final[Micros] = 60_000_000
"""The bounds on the pause after a timer has found no space again."""
_MIN_WAIT: Final[Micros] = 1_000
_NEVER: Final[Micros] = 1 << 63


class TimerSchedule:
    """Proposes `Timers.fire` for each due timer, and `Timers.tick` while the log is idle and timers are pending.

    The schedule sees only applied entries. An in-flight command may cancel or postpone a timer, so `fire` checks
    again when it is applied. At most one proposal is pending.

    Timer durations exclude the time between one leader's last entry and the next leader's first. Without ticks, a
    leader change after an idle day would delay every timer by a day.
    """

    def __init__(self, state: ReplicaState, proposals: ProposalQueue) -> None:
        self._state = state
        self._context, self._raft, self._applier = state.context, state.raft, state.applier
        self._proposals = proposals
        self._proposed = False
        self._retry_at: Micros = 0
        self._space_retries = SpaceRetries()
        self._first_due: Micros | None = None
        """The log time at which the earliest timer is due, as last seen while this node led."""
        self.deadline: Micros | None = None
        """When `propose_due` must be called next; None if only another input can make a timer due."""

    @property
    def _are_all_held(self) -> bool:
        return self._applier.timers.is_unsorted_backup(self._raft.state.membership.restored_at)

    def conditions(self) -> Iterator[Condition]:
        if self._are_all_held or self._applier.timers.held_count:
            yield Condition(
                Problem.TIMERS_HELD,
                "the timers of the backup wait, since they may have run in the old cluster: list them with `raftlog "
                "timers list`, and let them run with `raftlog timers resume`",
            )
        if (failed := self._applier.timers.first_failed) is not None:
            yield Condition(
                Problem.TIMERS_HELD,
                f"timers from before the upgrade have failed, and are held: {self._applier.timers.failed_count:,}. "
                f"The command {method_name_in(failed.call) or 'of the first'} may break a rule of the new "
                "feature level, and the node's log has its error. Correct the class, deploy it, and run `raftlog "
                "timers resume`",
            )
        # With a limit for tables, `TableSpace` reports the waiting timers.
        if (waiting := self._applier.timers.waiting_count) and not self._applier.gate.table_limit:
            yield Condition(
                Notice.TABLES_NEED_SPACE,
                f"the leader's disk is nearly full; timers that wait for space: {waiting:,}. Remove rows, or free "
                "some space",
            )

    @property
    def overdue(self) -> Micros:
        """How long the earliest timer has been due; 0 unless this node leads."""
        log_time = self._raft.role.log_time_at(self._context.clock.monotonic())
        return 0 if log_time is None or self._first_due is None else max(0, log_time - self._first_due)

    def propose_due(self, now: Micros) -> bool:
        """Queue the commands for due timers, or else set `deadline`. Return whether any command was queued."""
        self.deadline = None
        if not self._applier.timers.since or not self._raft.leads or self._are_all_held or self._applier.seal:
            self._first_due = None
            return False
        if self._proposed or not self._state_is_current or self._applier.outbox.full:
            return False
        if self._proposals.handlers.is_draining:
            return False
        log_time, timers = self._raft.role.log_time_at(now), self._applier.timers
        assert log_time is not None, "a leader has a log time"
        first = next(timers.running_in_order(), None)
        self._first_due = None if first is None else timers.log_time_of(first)
        wait = _NEVER if self._first_due is None else min(self._first_due, self._next_tick()) - log_time
        if timers.waiting_count:
            wait = min(wait, self._space_retries.next_time(timers, self._room, now) - now)
        elif first is None:
            return False
        wait = max(wait, self._retry_at - now)
        if wait > 0:
            self.deadline = now + max(wait, _MIN_WAIT)  # if log time runs slower, the wait repeats
            self._context.schedule_full_run_at(self.deadline, now)
            return False
        due = self._space_retries.next_batch(timers, now)
        due += timers.due_by(log_time, MAX_TIMERS_PER_ENTRY - len(due))
        self._propose([command_to_fire(timer) for timer in due] or [TICK])
        return True

    @property
    def _room(self) -> float:
        """The bytes by which the tables may grow."""
        limit = self._applier.gate.table_limit
        return limit - self._state.apply_queue.table_watch.size if limit else math.inf

    @property
    def _state_is_current(self) -> bool:
        """Whether the state may be read, and has applied an entry of the current term."""
        if self._state.apply_queue.running or not self._state.may.run_timers:
            return False
        return self._applier.applied.term == self._raft.state.term

    def _next_tick(self) -> Micros:
        """Return the log time at which an idle log needs its next tick."""
        timers, last_entry = self._applier.timers, self._applier.log_time
        if (first := timers.first_by_monotonic) is None:
            return _NEVER
        remaining = timers.log_time_of(first) - last_entry
        return last_entry + min(max(remaining // 10, MIN_TICK), MAX_TICK)

    def _propose(self, commands: Sequence[Command]) -> None:
        self._proposed = True
        self._proposals.submit(commands, self._on_answer)

    def _on_answer(self, results: Sequence[Result]) -> None:
        self._proposed = False
        if any(result.kind in (Kind.FAILED, Kind.UNKNOWN) for result in results):
            self._retry_at = self._context.clock.monotonic() + RETRY_DELAY
        self._context.schedule_run()


class SpaceRetries:
    """Chooses when the leader fires the timers that wait for space again, so that a full disk costs little work.

    The timers are tried in rounds, in order of due time, so a large timer does not block a small one. A batch that
    has run is followed at once by one of twice its size. After any other batch, a single timer is tried after a
    pause, which doubles with each round. More room than the round began with starts a new round, with a short pause.
    """

    def __init__(self) -> None:
        self._batch: Sequence[Timer] = ()
        """The timers that were proposed last, until `next_time` has seen their outcome."""
        self._last: Timer | None = None
        """The timer after which the round goes on."""
        self._batch_size = 1
        self._room = self._room_of_round = -math.inf
        self._pause = MIN_SPACE_PAUSE
        self._failed_at: Micros | None = None

    def next_time(self, timers: Timers, room: float, now: Micros) -> Micros:
        """Return when the next batch is due, given the bytes by which the tables may grow. No batch may be pending."""
        self._room = room
        if batch := self._batch:
            self._batch = ()
            if any(map(timers.is_waiting, batch)):
                self._batch_size, self._failed_at = 1, now
            else:
                self._batch_size = min(2 * len(batch), MAX_TIMERS_PER_ENTRY // 2)
                self._failed_at, self._pause = None, MIN_SPACE_PAUSE
        if room > self._room_of_round:
            self._last, self._room_of_round, self._pause = None, room, MIN_SPACE_PAUSE
        return now if self._failed_at is None else self._failed_at + self._pause

    def next_batch(self, timers: Timers, now: Micros) -> list[Timer]:
        """Return the waiting timers to fire now, if any."""
        if not timers.waiting_count or (self._failed_at is not None and now < self._failed_at + self._pause):
            return []
        if not (batch := timers.waiting_after(self._last, self._batch_size)):
            batch = timers.waiting_after(None, self._batch_size)
            self._room_of_round, self._pause = self._room, min(2 * self._pause, MAX_SPACE_PAUSE)
        self._batch, self._last = tuple(batch), batch[-1]
        return batch


CHECK_INTERVAL: Micros = 1_000_000
"""The interval between two checks for expired sessions, which is also how late a session may expire."""

_EXPIRE = Command(0, 0, 0, SESSIONS, Sessions.version, encode_call(Sessions.expire))


class SessionExpiry:
    """Proposes `Sessions.expire` only when a session is due, so that an idle cluster writes nothing.

    The check sees only applied entries. An in-flight command may renew the session, so `expire` checks again when
    it is applied. At most one proposal is pending.
    """

    def __init__(
        self, raft: Raft, submit: Callable[[Sequence[Command], Callable[[Sequence[Result]], None]], None]
    ) -> None:
        self._raft = raft
        self._submit = submit
        self._next_check: Micros = 0
        self._proposed = False

    def expire_sessions(self, applier: Applier, now: Micros) -> None:
        """Propose an expiry if this node leads and a session is due. Checks at most once per `CHECK_INTERVAL`."""
        if now < self._next_check or self._proposed or not self._raft.leads:
            return
        self._next_check = now + CHECK_INTERVAL
        if self.is_due(applier, now):
            self._proposed = True
            self._submit((_EXPIRE,), self._on_answer)

    def is_due(self, applier: Applier, now: Micros) -> bool:
        """Return whether an entry proposed now would expire a session. False until an entry of this term is applied."""
        due, log_time = applier.sessions.due, self._raft.role.log_time_at(now)
        if due is None or log_time is None or applier.seal or applier.applied.term != self._raft.state.term:
            return False
        return due <= applier.sessions.time + log_time - applier.log_time

    def _on_answer(self, results: Sequence[Result]) -> None:
        self._proposed = False
