"""`Marks`: puts digests of the state into the log, and decides when a replica has verified its own replay.

A node's own records (`ReplayCheck`) cannot help a node that starts empty, or a restore. So the leader appends
a mark now and then, and afterwards a record of the digests on which the replicas agree. `Applier` checks each record.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from raftlog.core.deployment import (
    MARK,
    CodeReport,
    Marked,
    Record,
    Stage,
    Surroundings,
    encode_record,
    record_in,
)
from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Index, Micros, NodeId, Term
from raftlog.core.persistent_state import Recovered
from raftlog.core.raft import Raft
from raftlog.core.ready import Proposed
from raftlog.machine.applying.state_parts import digest_for_mark
from raftlog.machine.builtin.secret_table import has_calls
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.node.background.fork import ForkFailed
from raftlog.node.context import GroupContext
from raftlog.node.results.digest_budget import digest_cost
from raftlog.node.snapshots.schedule import SnapshotSchedule
from raftlog.node.state.apply_queue import Applied, ApplyQueue
from raftlog.node.state.replay_check import ReplayCheck
from raftlog.node.state.state_recorder import SMALL_STATE

MARK_INTERVAL: Final[Micros] = 60_000_000
"""The min time between a command and a mark that no replica has asked for."""
_SHARE: Final = 300
"""Such marks take at most one part in this many of the time."""
_DOUBTFUL_SHARE: Final = 30
"""The same limit while a helper replays in another environment, and can be verified only by the log."""
_REPLAY_BUDGET: Final[Micros] = 1_000_000
"""How long a replay may spend on the digests of old marks. At further marks it compares only the results."""
_TIMEOUT: Final[Micros] = 10_000_000
"""How long the leader waits for digests, on top of four times their estimated cost."""
_encode = msgspec.msgpack.encode


class Marks:
    """One replica's digests at marks and, while it leads, the marks and records that it appends.

    A replica that is new, or whose surroundings differ from the leader's, is *unverified* from its first command that
    its own records do not cover. It serves again once it has passed a record that covers all commands up to the point
    where it caught up.
    """

    def __init__(
        self,
        context: GroupContext,
        raft: Raft,
        queue: ApplyQueue,
        replay: ReplayCheck,
        schedule: SnapshotSchedule,
        recovered: Recovered,
    ) -> None:
        self._context = context
        self._raft, self._state = raft, raft.state
        self._queue, self._applier = queue, queue.applier
        self._replay = replay
        self._schedule = schedule
        self.surroundings: Surroundings = tuple(
            sorted(context.surroundings(self._applier.class_versions.newest).items())
        )
        first = recovered.base.membership
        self.is_founder = first.index == 0 and first.membership.member(raft.state.node) is not None
        self._is_newcomer = not recovered.last and not self.is_founder
        self._replay_cost: Micros = 0
        self._digested_at: Index = 0
        """The last mark for whose digest applying has waited."""
        self._last_command: Index = 0
        """The last entry with commands that the node's own records do not cover."""
        self._checked_to: Index = 0
        """The last mark whose record this replica has passed."""
        self._caught_up_at: Index | None = None
        self.is_cleared = not self._applier.gate.checks_code
        """Whether the replica has caught up, and its replay so far is known to be right."""
        self.own: Marked | None = None
        """This replica's digests at a mark of the current term that has no record yet."""
        self.pending: EntryId | None = None
        """The mark that this node has appended, and has not followed with a record."""
        self._confirmed: tuple[Term, Marked] | None = None
        self._is_wanted = False
        self._deadline: Micros = 0
        self._asked_again_at: Micros = 0
        self._changed_at: Micros | None = None
        """When the first command since the last mark was applied."""
        self.has_no_past = True
        """Whether this replica has applied the log from its beginning, and has met no command."""
        self._applier.gate.digests_mark = self._digests_at_once

    # -- on every replica

    @property
    def is_verified(self) -> bool:
        """Whether the state may be served."""
        if self.is_cleared:
            return True
        deployment = self._applier.gate.deployment
        if deployment is None or not deployment.code.id or not self._is_in_doubt:
            return True
        return self._checked_to >= min(self._last_command, self._caught_up_at or self._last_command)

    @property
    def _is_in_doubt(self) -> bool:
        deployment = self._applier.gate.deployment
        is_elsewhere = deployment is not None and deployment.surroundings != self.surroundings
        return not self.is_cleared and (self._is_newcomer or is_elsewhere)

    @property
    def wants_record(self) -> bool:
        return self._caught_up_at is not None and not self.is_verified

    def note_progress(self, *, has_caught_up: bool) -> None:
        """End the doubt about a replica that has caught up, once it is verified."""
        if not self.is_cleared and has_caught_up:
            self._caught_up_at = self._caught_up_at or self._queue.applied
            self.is_cleared = self.is_verified

    def on_replaced(self) -> None:
        """Start afresh, because a snapshot replaces the state."""
        self.own, self._last_command, self._checked_to, self._caught_up_at = None, 0, 0, None
        self.has_no_past &= not self._state.snapshot.index

    def note_commands(self, entries: Sequence[Applied], now: Micros) -> None:
        """Note the commands of a time slice, before anything uses the state that they have left."""
        for applied in entries:
            if has_calls(applied.entry):
                if applied.entry.index > self._replay.verify_to:
                    self._last_command = applied.entry.index
                self._changed_at, self.has_no_past = self._changed_at or now, False

    def on_no_op(self, entry: Entry, *, has_caught_up: bool) -> None:
        """Note a no-op that the node's own class has applied. A no-op ends its time slice."""
        if entry.payload == MARK:
            self._changed_at = self.own = None
            if entry.term == self._state.term:
                self._digest_own_state(has_caught_up=has_caught_up)
        elif (record := record_in(entry)) is not None:
            self.own, own = None, self._applier.gate.marked
            if (logged := record.marked) is not None and own is not None and own.index == logged.index:
                if logged.state is None or self._digested_at == own.index:
                    self._checked_to = logged.index
            self._context.schedule_full_run()

    def _digests_at_once(self, index: Index) -> bool:
        """Decide, on the state machine's thread, whether applying waits for the digest of a mark."""
        if self._replay.queries_write or index <= self._applier.gate.checks_digests_after:
            self._digested_at = index  # there is nothing to compare
            return False
        if self._caught_up_at is not None:
            is_digested = self._size <= SMALL_STATE or not self.is_verified
        else:
            self._replay_cost += digest_cost(self._size)
            is_digested = self._replay_cost <= _REPLAY_BUDGET
        self._digested_at = index if is_digested else self._digested_at
        return is_digested

    def _digest_own_state(self, *, has_caught_up: bool) -> None:
        applier, marked = self._applier, self._applier.gate.marked
        assert marked is not None, "a mark was applied"
        is_users = applier.gate.deployment is not None and bool(applier.gate.deployment.code.id)
        if marked.index == self._digested_at or self._replay.queries_write or not is_users:
            self._set_own(marked)
            return
        if not has_caught_up:
            return  # nobody waits for the digest of an old mark
        machine, forker = applier.machine, self._context.copies
        digesting: Callable[[], Awaitable[bytes]] | None = None
        with suppress(*USER_ERRORS):
            can_fork = (
                forker is not None and forker.is_available and not self._context.runs_state_machine_code
            )
            if forker is not None and can_fork and traits_of(type(machine)).can_fork:
                forked = forker.begin(
                    lambda: _encode(self._capture()()), urgent=self._state.constraints.holds_log
                )
                digesting = lambda: forked  # noqa: E731
            else:
                compute = self._capture()
                digesting = partial(self._context.offload.run, lambda: _encode(compute()))
        self._context.start_background(self._await_digest(marked, digesting))

    def _capture(self) -> Callable[[], int | None]:
        applier = self._applier
        compute = applier.run_isolated(digest_for_mark, applier.machine)
        return partial(applier.run_isolated, compute)

    async def _await_digest(self, marked: Marked, digesting: Callable[[], Awaitable[bytes]] | None) -> None:
        state = None
        with suppress(ForkFailed, LocalFailure):
            state = None if digesting is None else msgspec.msgpack.decode(await digesting(), type=int | None)
        if self._applier.gate.marked is marked:
            self._set_own(msgspec.structs.replace(marked, state=state))

    def _set_own(self, marked: Marked) -> None:
        self.own = marked
        self._context.schedule_full_run()

    @property
    def _size(self) -> int:
        """An estimate of the state's bytes."""
        newest = self._context.wal.snapshots.newest(self._applier.group)
        return (0 if newest is None else newest.size) + self._schedule.bytes_since_snapshot

    # -- on the leader

    @property
    def confirmed(self) -> Marked | None:
        """The last digests of this leader that a quorum has shared in the current term."""
        return self._confirmed[1] if self._confirmed and self._confirmed[0] == self._state.term else None

    def request(self) -> None:
        """Append a mark soon."""
        self._is_wanted = True

    def append_mark(self, now: Micros) -> EntryId | None:
        """Append a mark, and return its id; None if the leader is handing over."""
        if not isinstance(outcome := self._raft.propose_no_op(MARK, now), Proposed):
            return None
        self.pending, self._deadline = outcome.id, now + _TIMEOUT + 4 * digest_cost(self._size)
        return outcome.id

    def lead(self, reports: Mapping[NodeId, CodeReport], now: Micros) -> None:
        """Append a mark or a record if one is due. `reports` includes this node's own."""
        if self.pending is not None and self.pending.term == self._state.term:
            if (marked := self._agreed(self.pending.index, reports, now)) is not None:
                record = encode_record(Record(marked, self.surroundings))
                if isinstance(self._raft.propose_no_op(record, now), Proposed):
                    self.pending = None
            else:
                self._context.schedule_full_run_at(self._deadline, now)
            return
        self.pending, deployment = None, self._applier.gate.deployment
        if deployment is None or not deployment.code.id or self._state.disk.full:
            return
        interval = max(MARK_INTERVAL, _SHARE * digest_cost(self._size))
        if any(each.has_state and each.evidence and not each.evidence.is_exact for each in reports.values()):
            interval = max(self._state.settings.heartbeat, _DOUBTFUL_SHARE * digest_cost(self._size))
        is_due = self._changed_at is not None and now >= self._changed_at + interval
        # A replica that is still unverified after a record has stopped, or will say so before the next is due.
        is_asked = now >= self._asked_again_at and not all(each.is_verified for each in reports.values())
        if is_due or is_asked or self._is_wanted:
            self._is_wanted = False
            self._asked_again_at = now + self._state.settings.election_timeout
            self.append_mark(now)

    def _agreed(self, index: Index, reports: Mapping[NodeId, CodeReport], now: Micros) -> Marked | None:
        """Return the digests to record at a mark, or None to wait for more reports.

        A digest needs a quorum, or else no dissent among the verified replicas that have reported. The leader has
        acknowledged its results, so neither a helper nor a replica that it outranks can dissent.
        """
        found = {
            node: report.marked
            for node, report in reports.items()
            if report.marked is not None and report.marked.index == index
        }
        if (own := found.get(self._state.node)) is None:
            return Marked(index) if now >= self._deadline else None
        if self._state.membership.quorum.agrees(lambda node: found.get(node) == own):
            self._confirmed = self._state.term, own
            return own
        silent = {peer.id for peer in self._raft.role.peers if peer.silent}
        awaited = (node for node in self._state.membership.voters if node not in found and node not in silent)
        if now < self._deadline and any(node not in reports or reports[node].has_state for node in awaited):
            return None
        trusted = [marked for node, marked in found.items() if reports[node].is_verified]
        if reports[self._state.node].is_verified:
            constraints = self._state.constraints
            outranked = constraints.other_surroundings if constraints.is_state_confirmed else frozenset()
            trusted = [
                marked
                for node, marked in found.items()
                if reports[node].is_verified and reports[node].stage is Stage.RUNS and node not in outranked
            ]
        trusted = trusted or list(found.values())
        results, states = (
            {each.results for each in trusted},
            {(each.state, each.serializer) for each in trusted},
        )
        if len(results) > 1:
            return Marked(index)
        return trusted[0] if len(states) == 1 else Marked(index, trusted[0].results)
