"""`ReplicaReads`: takes one replica's reads from their arrival, through the read index, to their queries."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from raftlog.core.ids import Micros
from raftlog.core.ready import Read, ReadRefused, ReadReleased
from raftlog.core.witnesses import Witnesses
from raftlog.machine.optional.leader_view import QueryCaller
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE
from raftlog.node.applying.queries import Answer, Ask, WaitingQuery, deliver_answer
from raftlog.node.calls.error_replies import ErrorReplies
from raftlog.node.calls.read_queue import ReadDone, ReadQueue
from raftlog.node.membership.leadership_transfer import TransferTracker
from raftlog.node.reporting.metrics import GroupCounts
from raftlog.node.state.replica_state import ReplicaState
from raftlog.transport.client.consistency import Level
from raftlog.util.event_loop import future_of_callback

_ORDINARY_READ_FAILPOINTS: Final = ("reads.before_ask", "reads.before_release", "reads.before_answer")
"""The failpoints that a witnessed read would bypass."""


class ReplicaReads:
    """Connects a `ReadQueue` with the core, and runs queries if the state's standing allows that."""

    def __init__(
        self,
        state: ReplicaState,
        transfer: TransferTracker,
        errors: ErrorReplies,
        counts: GroupCounts,
        limit: int,
    ) -> None:
        self._state = state
        self._context, self._raft, self._apply_queue = state.context, state.raft, state.apply_queue
        self._failpoints = state.context.failpoints
        self._transfer = transfer
        self._errors = errors
        self._counts = counts
        self.queue = ReadQueue(state.context.boot, limit, timeout=state.raft.state.settings.election_timeout)

    def read(self, level: Level, done: ReadDone) -> bool:
        """Answer or queue a read that has just arrived, and return whether the replica needs a run."""
        if self.queue.full:
            done(self._errors.busy("too many reads wait here already"))
        else:
            self.queue.add_read(level, done, self._context.clock.monotonic())
        return bool(self.queue)

    def read_witnessed(self, witnesses: Witnesses, done: ReadDone) -> bool:
        """Answer or queue a linearizable read without a heartbeat round. Return False if the read needs that round."""
        if self.queue.full or (index := self._raft.role.witnessed_index(witnesses)) is None:
            return False
        if self._failpoints.armed and any(map(self._failpoints.has_rule, _ORDINARY_READ_FAILPOINTS)):
            return False
        self._counts.witnessed_reads += 1
        self.queue.add_witnessed(index, done, self._raft.state.now)
        if self.queue:
            self._context.schedule_run()
        return True

    def request_indexes(self, now: Micros) -> None:
        for request in self.queue.pop_requests(now) if self._transfer.vacant_until is None else ():
            if self._failpoints.armed:
                self._failpoints.hit_now("reads.before_ask")
            # Read the clock again: since this run began, the lease may have expired and a new read may have
            # arrived.
            self._raft.read_index(request.id, self._context.clock.monotonic(), lease=request.lease)
            # The core now has a timeout for the read.
            self._context.schedule_full_run_at(self._raft.role.timeout, now)

    def on_read_index(self, read: Read) -> None:
        """Take the core's response to a request for a read index."""
        match read:
            case ReadReleased() if self._failpoints.armed and self._failpoints.fails("reads.before_release"):
                self.queue.reject(read.id, self._errors.not_leader())
            case ReadReleased():
                self.queue.release(read.id, read.index)
            case ReadRefused() if self._transfer.is_changing_leader:
                self.queue.requeue(read.id)
            case ReadRefused():
                self.queue.reject(read.id, self._errors.not_leader(known=read.leader is not None))

    def answer_applied(self, now: Micros) -> None:
        """Answer the reads whose index is applied. If the disk is full or hangs, reject those that wait for it."""
        if self._failpoints.armed and self.queue:
            self._failpoints.hit_now("reads.before_answer")
        self.queue.answer_up_to(self._apply_queue.applied)
        core = self._raft.state
        if core.disk.room is not None or core.disk.stalled(now):
            self.queue.reject_beyond(core.log.durable, self._errors.lags_behind())

    def query(
        self,
        machine: int,
        body: bytes,
        ask_again: Ask,
        caller: QueryCaller,
        count: Callable[[Result], None],
    ) -> Answer:
        """Run or reject a query. `count` gets the result at once, and the caller once the state is confirmed."""
        may, queue = self._state.may, self._apply_queue
        is_allowed = may.query or (machine == MACHINE and self._state.may_query_as_last_resort)
        answer = (
            queue.queries.ask(machine, body, ask_again, caller)
            if is_allowed and not queue.running
            else self.refusal()
        )
        deliver_answer(answer, count)
        if may.vouch or not is_allowed:
            return answer
        return future_of_callback(
            lambda done: self._state.when_confirmed(
                partial(deliver_answer, answer, done), partial(done, self._errors.quarantined())
            )
        )

    @property
    def can_run_at_once(self) -> bool:
        """Whether queries may run now."""
        return self._state.may.query and not self._apply_queue.running

    def refusal(self) -> Result:
        """Return the error reply to a query that cannot run."""
        reason = self._state.why_hidden
        return self._errors.fenced(reason) if reason else self._errors.cannot_apply()

    def query_later(self, ask: Callable[[], Answer]) -> asyncio.Future[Result]:
        """Call `ask` once the running command or query has finished, and return a future of the result."""
        return future_of_callback(
            lambda done: self._apply_queue.queries.waiting.append(
                WaitingQuery(lambda: deliver_answer(ask(), done), lambda: done(self._errors.cannot_apply()))
            )
        )
