"""`StateRecorder`: records digests of a user's state, for the changes that no result reveals.

A command such as `self.total += cents * RATE` may return nothing. Its results then replay perfectly at any rate.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from raftlog.core.entry import COMPARE, COMPARE_PARTS, EntryKind
from raftlog.core.ids import GroupId, Index, Micros
from raftlog.machine.applying.state_parts import (
    AttributeDigest,
    capture_attributes,
    digest_attributes,
    has_stable_digest,
)
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.optional.protocols import KeepsTimes
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.node.background.fork import ForkFailed
from raftlog.node.context import GroupContext
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.results.digest_budget import BYTES_PER_MICROSECOND, digest_cost
from raftlog.node.state.apply_queue import Applied, ApplyQueue
from raftlog.node.state.quarantine import Quarantine
from raftlog.node.state.replay_check import ReplayCheck
from raftlog.transport.peer.connection_log import WARNING, OnEvent
from raftlog.util.text import describe_error

SMALL_STATE: Final = 256 << 10
"""The max bytes of a state that is digested before results are sent."""
_MAX_CAPTURED: Final = 4 << 20
"""The max bytes of a state that is captured and then digested in a thread. A larger state needs a fork."""
_POLL_SECONDS = 0.25
_CHECK = "state_digest"


class StateRecorder:
    """Digests one replica's state as often as the node's `DigestBudget` allows, and when the node stops.

    Only users' classes are digested, and only if raftlog serializes them: a ready-made state machine reads nothing
    but its commands, and a user's own `write` may produce different bytes for equal states.
    """

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        queue: ApplyQueue,
        check: ReplayCheck,
        is_trusted: Callable[[], bool],
        quarantine: Quarantine,
        on_event: OnEvent,
    ) -> None:
        """`is_trusted` returns whether the state may be captured now. Only confirmed states are recorded."""
        self._context = context
        self._group = group
        self._budget = context.digest_budget
        self._queue = queue
        self._applier = queue.applier
        self._check = check
        self._is_trusted = is_trusted
        self._quarantine = quarantine
        self._on_event = on_event
        newest = context.wal.snapshots.newest(group)
        self._size = 0 if newest is None else newest.size
        """An estimate of the state's bytes: those at the last digest, plus those of the later entries."""
        self._last_took: Micros = 0
        self._is_dirty = True
        self._is_waiting = False
        self._last: tuple[object, int, int] | None = None
        """At the last digest: the session table, which identifies the state, the number of queries, and the digest."""
        self.is_enabled = check.records_states and has_stable_digest(self._applier.class_versions.newest)
        if self.is_enabled and self._size <= SMALL_STATE:
            check.digest_unwitnessed_states()

    def on_applied(self, entries: Sequence[Applied], now: Micros) -> None:
        """Record the state after a time slice that may have changed it: at once if that is cheap, or else later."""
        for applied in entries:
            entry = applied.entry
            if entry.kind is not EntryKind.NO_OP or entry.payload not in (b"", COMPARE, COMPARE_PARTS):
                self._is_dirty = True
            elif not self._is_dirty:  # a new term shifts the stored times
                self._is_dirty = isinstance(self._applier.machine, KeepsTimes)
            self._size = self._size + entry.size if applied.state is None else applied.state.size
        if self._size > SMALL_STATE:
            self._size = self._queue.table_watch.state.digested_size(self._size)
        if self._is_dirty:
            self._last = None
            self._record_if_cheap(now)
        if self._is_dirty and not self._is_waiting:
            self._is_waiting = True
            self._context.start_background(self._record_later())

    def before_applying(self, now: Micros) -> None:
        """Check that no query has changed the state since the last digest, if that is cheap."""
        if self._may_be_changed_by_queries and self._budget.spend(digest_cost(self._size), now):
            self._check_queries()

    def close(self) -> None:
        """Record the final state of a node that stops, unless that would take too long."""
        if not self.is_enabled or not self._can_record:
            return
        if self._may_be_changed_by_queries:
            self._check_queries()
        elif self._is_dirty and self._budget.spend_at_exit(digest_cost(self._size)):
            self._record_now()

    @property
    def warning(self) -> str:
        """The warning for operators once a query has changed the state."""
        return (
            f"a query of {self._applier.class_versions.name} has changed the state, which only commands may do: "
            "replicas differ, and a restart checks only the results. Fix the query"
        )

    def conditions(self) -> Iterator[Condition]:
        if self._check.queries_write:
            yield Condition(Problem.QUERY_CHANGED_STATE, self.warning)

    @property
    def _can_record(self) -> bool:
        return self._check.records_states and self._is_trusted()

    def _record_if_cheap(self, now: Micros) -> None:
        if (
            self._size <= SMALL_STATE
            and self._can_record
            and self._budget.spend(digest_cost(self._size), now)
        ):
            self._record_now()

    def _record_now(self) -> None:
        applier, self._is_dirty = self._applier, False
        began = self._context.clock.monotonic()
        try:
            digest = self._digest()
        except (*USER_ERRORS, LocalFailure) as error:
            self._report_failure(describe_error(error))
        else:
            self._context.skipped_checks.clear(_CHECK, self._group)
            digest = self._weigh(digest, self._context.clock.monotonic() - began)
            self._size, self._last = digest.size, (applier.sessions, applier.queries.count, digest.digest)
            self._quarantine.hold(
                partial(self._record, self._line, applier.applied.index, digest), self._discard
            )

    @property
    def _line(self) -> tuple[int, int]:
        """The epoch and the code that a record names, which may change while a digest waits for a quorum."""
        return self._check.epoch, self._applier.gate.origin.code

    def _record(self, line: tuple[int, int], index: Index, digest: AttributeDigest) -> None:
        if line == self._line and self._check.records_states:
            self._check.record_state(index, digest)

    def _discard(self) -> None:
        """Ask for another digest, because no quorum has confirmed the state of the last one."""
        self._is_dirty = True

    def _digest(self) -> AttributeDigest:
        return self._applier.run_isolated(
            lambda machine: capture_attributes(machine)(), self._applier.machine
        )

    def _report_failure(self, reason: str) -> None:
        cause = f"the state was not digested, so a restart checks only the results: {reason}"
        self._context.skipped_checks.report(_CHECK, cause, self._group)

    def _weigh(self, digest: AttributeDigest, took: Micros) -> AttributeDigest:
        """Count a state as larger if it has blocked the event loop twice for longer than its size suggests."""
        slowest, self._last_took = min(took, self._last_took), took
        return AttributeDigest(digest.digest, max(digest.size, slowest * BYTES_PER_MICROSECOND))

    async def _record_later(self) -> None:
        try:
            while True:
                await asyncio.sleep(_POLL_SECONDS)
                if not self._is_dirty or not self._check.records_states or self._queue.stopped:
                    return
                now = self._context.clock.monotonic()
                if self._size <= SMALL_STATE:
                    self._record_if_cheap(now)
                elif self._can_record and self._budget.is_background_free(now):
                    await self._record_in_background(now)
        finally:
            self._is_waiting = False

    async def _record_in_background(self, now: Micros) -> None:
        applier, forker = self._applier, self._context.copies
        machine, index, line, estimate = applier.machine, applier.applied.index, self._line, self._size
        digest, took = None, self._last_took
        is_confirmed = self._quarantine.confirmation()
        try:
            if estimate <= _MAX_CAPTURED:
                self._budget.spend_in_background(digest_cost(estimate), now)
                self._is_dirty = False
                compute = applier.run_isolated(capture_attributes, machine)
                took = self._context.clock.monotonic() - now
                digest = await self._context.offload.run(lambda: applier.run_isolated(compute))
            elif forker is not None and not forker.is_available:
                self._report_failure("it needs a fork, which is unsafe while other threads may use NumPy")
            elif forker is not None and not self._context.runs_state_machine_code:
                self._budget.spend_in_background(digest_cost(estimate), now)
                self._is_dirty = False
                encoded = await forker.begin(lambda: msgspec.msgpack.encode(self._digest()))
                digest = msgspec.msgpack.decode(encoded, type=AttributeDigest)
        except ForkFailed as error:
            self._is_dirty = True  # try again when the budget allows
            self._report_failure(str(error))
        except (*USER_ERRORS, LocalFailure) as error:
            self._report_failure(describe_error(error))
        if digest is not None and not await is_confirmed:
            self._discard()
        elif digest is not None and applier.machine is machine and line == self._line:
            self._context.skipped_checks.clear(_CHECK, self._group)
            digest = self._weigh(digest, took)
            self._size += digest.size - estimate
            self._check.record_state(index, digest)

    @property
    def _may_be_changed_by_queries(self) -> bool:
        if self._last is None or not self._can_record:
            return False
        sessions, queries, _ = self._last
        return sessions is self._applier.sessions and queries != self._applier.queries.count

    def _check_queries(self) -> None:
        """Stop recording if the state has changed without an entry. Each restart would be a false alarm."""
        applier, last = self._applier, self._last
        digest = applier.run_isolated(digest_attributes, applier.machine)
        if last is not None and digest is not None and digest.digest == last[-1]:
            self._last = applier.sessions, applier.queries.count, digest.digest
        else:
            self._check.stop_recording_states()
            self._on_event(self.warning, WARNING)
