"""`Standby`: what a replica does while its node's code is not in force."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import msgspec

from raftlog.core.deployment import (
    RELEASE,
    Code,
    Crossing,
    Deployment,
    Evidence,
    Marked,
    Stage,
    Switch,
    deployment_after,
    record_in,
)
from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Index, Micros, NodeId
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.deploy.codes import Codes, Helper, LocalHelper
from raftlog.deploy.takeover_check import MANUAL, Rejected, TakeoverCheck, advise_return
from raftlog.deploy.taking_over.old_state import Progress, Setup
from raftlog.deploy.taking_over.takeover import TakenOver
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.builtin.secret_table import has_calls
from raftlog.machine.event import Emitted
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import discard_machine, traits_of
from raftlog.machine.stored_values.approvals import Approved
from raftlog.node.applying.rounds import needs_another_round, pause_after_round
from raftlog.node.reporting.conditions import Notice
from raftlog.node.results.expected_results import ExpectedResults, OtherHistory
from raftlog.node.state.replica_state import ReplicaState
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.storage.snapshots import Manifest
from raftlog.transport.peer.connection_log import ERROR, WARNING, OnEvent
from raftlog.util.first_run import first_run, show

_RETRY_SECONDS: Final = 2.0
"""The delay after a failure of this node's disk or of a helper process."""
_MAX_ATTEMPTS: Final = 3
"""How often a helper is started before the node waits for a peer's state instead."""
_MAX_CATCH_UP_ROUNDS: Final = 10
"""The batches after which a helper that cannot keep up with the load counts as caught up. A crossing waits for it."""
_STALL_TIME: Final[Micros] = 300_000_000
"""How long a rehearsal may spend on one piece before the log is compacted in spite of it."""
_MIN_RECHECK_PAUSE: Final[Micros] = 2_000_000
_MAX_RECHECK_PAUSE: Final[Micros] = 16_000_000
"""The pause before a rejected class tries a later state doubles between these bounds."""
_RECHECK_FACTOR: Final = 10
"""The min pause before a rejected class tries again, in multiples of the failed attempt's duration."""
_UNPROVED: Final = "it runs in another environment here, and no digest of the state confirms its replay"
_SEARCH_BYTES: Final = 1 << 20
_STORAGE_ERRORS: Final = DiskError, LogDamaged, CompactedLog, LocalFailure, OSError


class _Unproved(OldCodeUnusable):
    """A replay cannot be shown to give what was acknowledged, so that repeating it is useless."""


class _Differs(_Unproved):
    """A replay contradicts what was acknowledged."""


class _Round(NamedTuple):
    """A rehearsal with the helper's state at an index."""

    at: Index
    duration: Micros
    ended_at: Micros
    committed: Index
    """The commit index when the rehearsal ended."""


class _Rejection(NamedTuple):
    """The node's class has failed to take over the state at an index. Commands and timers may remove the cause."""

    at: Index
    pause: Micros
    recheck_at: Micros


class _Replay:
    """A helper's state, and how much of it has been verified."""

    def __init__(self, helper: Helper, base: Manifest | None, expected: ExpectedResults | None) -> None:
        self.helper = helper
        self.expected = expected
        self.meta = None if base is None else base.meta
        """The last entry that the state includes; None for the initial state."""
        self.digest = 0 if base is None else base.digest
        self.marked: Marked | None = None
        self.next_code: Code | None = None
        """The code of the next entry, once the helper has refused that entry."""
        self.is_exact = True
        """Whether the helper has run all entries with their own sources and environment."""
        self.withheld = deque[tuple[Index, Sequence[Emitted], int]]()
        """The index, the events and their size, for each entry whose results have yet to be verified."""
        self.doubtful_at: Index = 0
        """The last entry with a failure that may be this host's alone."""
        self._last_command: Index = 0
        self.results_to = self.state_to = self.index
        """The indexes up to which a snapshot, the node's own records or the log's digests vouch for the replay."""

    @property
    def index(self) -> Index:
        return 0 if self.meta is None else self.meta.last.index

    @property
    def is_reliable(self) -> bool:
        """Whether the state may replace that of a node which has really run the commands."""
        return self.is_exact or min(self.results_to, self.state_to) >= self.index

    @property
    def trusted_to(self) -> Index:
        """The index up to which subscribers may get the events."""
        return self.index if self.is_exact and self.doubtful_at <= self.results_to else self.results_to

    def run_as(self, code: Code) -> None:
        """Note that the helper runs the entries of a code."""
        self.is_exact &= self.helper.code is not None and self.helper.code.may_run(code)

    def advance(self, entry: Entry) -> None:
        """Note the next entry. One without commands is as well verified as the entry before it."""
        if has_calls(entry):
            self._last_command = entry.index
        else:
            self.results_to += self.results_to == entry.index - 1
            self.state_to += self.state_to == entry.index - 1

    def confirm(self, logged: Marked | None, at: Index) -> None:
        """Note that the replay, which is at the index `at`, was compared with the digests of a mark."""
        if logged is None or self.marked is None or self.marked.index < logged.index:
            return
        index = at if self._last_command < logged.index else logged.index
        if logged.results is not None:
            self.results_to = max(self.results_to, index)
        if self.marked.can_compare_state(logged):
            self.state_to = max(self.state_to, index)


class Standby:
    """Follows the log with the code in force, until a switch lets the node's own class take over.

    Without a usable helper the standby has no state. It then takes snapshots from the leader. Only if no node can run
    the old code does the node's own class replay the log, and the result must be verified or accepted.

    Invariants: a snapshot of a helper's state is stored only at a switch or a crossing, and only if its digests agree
    with the leader's; the node's own class gets a state only if the next entry in the log names that class.
    """

    def __init__(
        self,
        replica: ReplicaState,
        on_event: OnEvent,
        on_own_turn: Callable[[Manifest, RestoredState | None], None],
        codes: Codes,
        *,
        accepts_replay: bool,
        approved: Approved,
    ) -> None:
        """`on_own_turn` gets the snapshot from which the own class goes on, and its state if that is restored."""
        self._replica = replica
        self._context = replica.context
        self._queue = replica.apply_queue
        self._state = replica.raft.state
        self._applier = replica.applier
        self._codes = codes
        self._on_event = on_event
        self._on_own_turn = on_own_turn
        self._accepts_replay = accepts_replay
        self._takeover = TakeoverCheck(replica, codes, approved)
        self._changed = asyncio.Event()
        self._base: Manifest | None = None
        self._replay: _Replay | None = None
        self._published_to: Index = 0
        """The last entry whose events a replay has added to the node's stream. A retry does not add them again."""
        self._doubted_to: Index = 0
        """The last entry for whose failure a replay was repeated."""
        self._tried: Code | None = None
        self._own_turn_after: Index = 0
        self._searched_to: Index = 0
        self._busy_since: Micros | None = None
        self._rehearsed_at: Micros | None = None
        """When the running rehearsal got its last piece, or was last seen to have converted more rows."""
        self._converted: tuple[str, float] | None = None
        self._traits = traits_of(replica.applier.class_versions.newest)
        self._last_round: _Round | None = None
        self._rejection: _Rejection | None = None
        self._crossed_state: RestoredState | None = None
        self._looked_at: EntryId | None = None
        """The entry after the base, once it is known not to be a switch to the node's own code."""
        self.deployment: Deployment | None = None
        """The newest deployment that the node knows of."""
        self.crossing: Crossing | None = None
        """The crossing that the leader asks for now."""
        self.may_prepare = False
        """Whether to rehearse, because the node's code may be the next."""
        self.has_heard_leader = False
        """Whether the node leads, or its leader has said which code is in force."""
        self.stage = Stage.PREPARING
        self.crossed: EntryId | None = None
        self.replayed: Marked | None = None
        """The digests of the state that has crossed, if no node could run the old code."""
        self.cannot_cross: EntryId | None = None
        self.crossing_time: Micros = 0
        self.why_no_state = ""
        """Why no helper follows the log; empty while one does or is starting."""
        self.has_differed = False
        """Whether a helper's replay has contradicted what was acknowledged."""
        self._unusable: dict[Code, str] = {}
        """Why, for each code whose helper has failed for good."""
        self._failure = ""
        self._witness: NodeId | None = None
        """The node that can best reproduce what was acknowledged, while `has_unproved_replay`."""
        self.has_unproved_replay = False
        """Whether the standby has failed because of a replay with its own class, and not because of a loss."""
        self._drops_helper = False
        self._has_deferred = False
        """Whether the standby has once left a crossing without the old code to a node that knows more."""
        self._dropped = ""
        """A warning about what the last crossing has dropped from the state."""

    # -- for the deployer

    @property
    def marked(self) -> Marked | None:
        """The helper's digests at the last mark."""
        return None if self._replay is None else self._replay.marked

    @property
    def crossed_results(self) -> Marked | None:
        """The digest of the results that the standby has crossed with, which a later replay must reproduce.

        No digest of the state is known if the node's own class has stood in for the old code.
        """
        base = self._base
        return Marked(self._base_index, base.digest) if base and base.meta.last == self.crossed else None

    @property
    def evidence(self) -> Evidence:
        """What the node knows of the acknowledged state, and how much its helper has verified."""
        known, replay = self._replica.evidence(self._base_index), self._replay
        return msgspec.structs.replace(
            known,
            results_verified_to=self._base_index
            if replay is None
            else max(replay.results_to, self._base_index),
            state_verified_to=self._base_index if replay is None else max(replay.state_to, self._base_index),
            is_exact=replay is not None and replay.is_exact,
        )

    @property
    def approved(self) -> Approved:
        """The losses with which the node's class may take over."""
        return self._takeover.approved

    @property
    def progress(self) -> str:
        """How much the running conversion of a table has done, or ""."""
        converted = self._takeover.converted
        return "" if converted is None else f"{converted[1]:.0%} of the table {converted[0]}"

    @property
    def problem(self) -> str:
        """A sentence about what needs an operator, or ""."""
        since = self._busy_since
        if since is not None and (seconds := (self._context.clock.monotonic() - since) // 1_000_000) >= 10:
            return (
                f"the old code has spent {seconds} s on the entries after {self._queue.applied}; if a command never "
                "ends, see `raftlog skip --help`"
            )
        if not (self._failure and self.has_unproved_replay):
            return self._failure
        if self.crossing is not None and self.crossing.at == self.cannot_cross:
            return f"{self._failure}. Wait, because another node may still take over the state"
        return f"{self._failure}. {self._remedy}"

    @property
    def _remedy(self) -> str:
        """The ways out of a failed replay. The witness may have been removed since, and any voter will do."""
        if not self._state.is_member:  # the voters that this replica remembers may have left too
            return "This node has left the group, so see `raftlog status` for the group's members"
        membership = self._state.membership
        member = membership.member(
            self._witness if self._witness in membership.voters else membership.voters[0]
        )
        in_force = None if self.deployment is None else self.deployment.code
        advice = advise_return((member and member.name) or "this node", in_force)
        return f"To keep that, {advice}. Or serve the new outcome with `raftlog accept` ({MANUAL})"

    def wake(self) -> None:
        """Look again at the log, at `crossing` and at `may_prepare`."""
        self._changed.set()

    def on_leader_has_state(self) -> None:
        """Prepare again after a failed replay with the node's own class, which is no longer needed."""
        if self.has_unproved_replay:
            self.stage, self._failure, self.has_unproved_replay = Stage.PREPARING, "", False

    def accept(self) -> None:
        """Prepare again, in spite of the failure. A new helper would make other nodes withdraw their failures."""
        if self.has_unproved_replay:
            self._accepts_replay = True
        else:
            self._takeover = self._takeover.with_approval()
        self.stage, self._failure, self.has_unproved_replay = Stage.PREPARING, "", False
        self.cannot_cross = None
        self._context.schedule_full_run()

    def drop_helper(self) -> None:
        """End the helper, whose replay must not decide a crossing."""
        self._drops_helper = True
        self.wake()

    def learn(self, deployment: Deployment | None) -> None:
        """Note a committed deployment."""
        if deployment is not None and (self.deployment is None or deployment.since >= self.deployment.since):
            self.deployment = deployment

    def continue_from(self, earlier: Standby) -> None:
        """Keep what the standby from before a fetched snapshot has found out."""
        self._discard(earlier._crossed_state)
        self.learn(earlier.deployment)
        self.stage, self.crossing_time, self._takeover = (
            earlier.stage,
            earlier.crossing_time,
            earlier._takeover,
        )
        self.crossing, self._unusable = earlier.crossing, earlier._unusable
        self.has_differed, self.has_unproved_replay = earlier.has_differed, earlier.has_unproved_replay
        self._witness, self._last_round = earlier._witness, earlier._last_round
        self._rejection = earlier._rejection
        self._failure = earlier._failure if earlier.stage is Stage.FAILED else ""

    async def run(self, base: Manifest | None, code: Code | None, own_turn_after: Index) -> None:
        """Go on from the snapshot `base` with a helper for `code`, or without a state if `code` is None.

        The log has a switch to other code at `own_turn_after`, so the node's class must not take over before that.
        """
        self._base, self._own_turn_after, attempts = base, own_turn_after, 0
        self._replica.stand_by(self._base_index)
        while True:
            try:
                if code is None:
                    await self._wait_without_state()
                    return
                if (code := await self._follow_from_base(code)) is None:
                    return
                attempts = 0
            except OldCodeUnusable as error:
                attempts += 1
                if isinstance(error, _Differs) and self._replay is not None:
                    await self._take_back_events(self._replay.results_to)
                if not isinstance(error, _Unproved) and await self._has_replaced_damaged_base():
                    return
                if isinstance(error, _Unproved) or self._replay is None or attempts >= _MAX_ATTEMPTS:
                    self._give_up_state(error)
                    code = None
                else:
                    self._on_event(f"the helper for the old code has failed: {error}", WARNING)
                    await asyncio.sleep(_RETRY_SECONDS)
            except _STORAGE_ERRORS as error:
                if isinstance(error, LogDamaged) and self._base is not None:
                    self._replica.replace_damaged(self._base, error)
                    return
                if isinstance(error, LocalFailure) and await self._has_replaced_damaged_base():
                    return
                self._failure = f"it cannot prepare for its new code, and tries again: {error}"
                self._on_event(self._failure, WARNING)
                await asyncio.sleep(_RETRY_SECONDS)
                self._failure = ""
            finally:
                if self._replay is not None:
                    self._replay.helper.close()
                self._replay = self._busy_since = None

    async def _has_replaced_damaged_base(self) -> bool:
        """Verify the files of the base's tables after a failure. If one is damaged, this standby ends."""
        if (base := self._base) is not None and self._replica.snapshot_schedule.space.has_table_files(base):
            try:
                await self._context.wal.snapshots.verify(base)
            except LogDamaged as damage:
                self._replica.replace_damaged(base, damage)
                return True
            except DiskError:
                pass  # the next attempt meets that error too
        return False

    # -- with a helper

    @property
    def _base_index(self) -> Index:
        return 0 if self._base is None else self._base.meta.last.index

    async def _follow_from_base(self, code: Code) -> Code | None:
        """Follow the log up to the next switch, and return its code; None if that is the node's own."""
        # A restored backup has no entries of its code: the first entry of the new history is a switch.
        while self._base_index + 1 == self._state.membership.new_history_at > self._state.log.last.index:
            await self._wait()
        code = await self._code_after(self._base_index) or code
        if (
            self._applier.gate.may_run(code)
            and self._base is not None
            and self._base_index >= self._own_turn_after
        ):
            self._on_own_turn(self._base, None)
            return None
        self._tried = code
        if code in self._unusable:
            raise OldCodeUnusable(self._unusable[code])
        replay = self._replay = await self._open(code)
        replay.run_as(code)
        replay.is_exact &= not self._applier.gate.ran_elsewhere(code)
        rounds = 0
        while replay.next_code is None:
            if await self._take_own_turn():
                return None
            if self._drops_helper:
                raise _Unproved("it runs in another environment here, and another node has a later snapshot")
            began = self._now
            if has_entries := bool(entries := self._queue.take_entries()):
                await self._apply_up_to_own_turn(replay, entries)
            rounds += replay.index >= self._queue.target_index or self._now - began < self._heartbeat
            if (
                self._is_asked_to_cross
                and self.crossing is not None
                and self.crossing.at.index == replay.index
            ):
                self._doubt_once(replay)
                await self._cross(self.crossing, replay)
            elif (rounds >= _MAX_CATCH_UP_ROUNDS or not has_entries) and self._is_round_due(replay):
                await self._rehearse(replay.helper.write(), replay.index, has_helper=True)
                rounds = 0
            elif not has_entries:
                await self._wait()
        if replay.index > self._base_index:
            if not replay.is_reliable:
                raise _Unproved(_UNPROVED)
            switch = await self._switch_after(replay.index)
            if switch is not None and switch.replayed is not None and switch.replayed.state is None:
                raise _Unproved(
                    "new code has run some of its commands, and no digest shows with what outcome"
                )
            await self._store(replay)
        if await self._take_own_turn():
            return None
        return replay.next_code

    def _doubt_once(self, replay: _Replay) -> None:
        """Make a leader repeat a replay with an unconfirmed failure, because its state will overrule all others."""
        if self._replica.raft.leads and replay.doubtful_at > max(replay.results_to, self._doubted_to):
            self._doubted_to = replay.doubtful_at
            raise OldCodeUnusable(f"entry {replay.doubtful_at} has a failure that may be this host's alone")

    async def _open(self, code: Code | None) -> _Replay:
        """Start a helper at the base snapshot. With None, the node's own class stands in for the old code."""
        applier, folder = self._applier, self._context.scratch
        setup = Setup(
            applier.group,
            code,
            applier.first_versions,
            applier.skipped,
            1 << 62 if code is None and self._accepts_replay else applier.gate.checks_digests_after,
            "" if folder is None else str(folder),
            applier.hash_seed,
        )
        if code is None:
            helper: Helper = LocalHelper(applier.class_versions.make, setup, self._context.offload)
        else:
            helper = await self._codes.open(setup)
        try:
            if self._base is not None:
                # What the old code loses in another environment, no comparison with the new code would show.
                changes = set() if code is None or helper.code is None else helper.code.differences(code)
                await helper.restore(
                    self._context.wal.snapshots.stream(self._base), bool(changes - {RELEASE})
                )
        except BaseException:
            helper.close()
            raise
        self._replica.stand_by(self._base_index)
        is_unchecked = code is None and self._accepts_replay
        expected = None if is_unchecked else self._replica.replay.expected_after(self._base_index)
        if expected is not None:
            expected.compares_writes = code is not None
        return _Replay(helper, self._base, expected)

    async def _apply_up_to_own_turn(self, replay: _Replay, entries: Sequence[Entry]) -> None:
        """Stop before a switch to the node's own code, which the helper may run too if only settings differ."""
        for position, entry in enumerate(entries):
            is_later = entry.index > max(self._own_turn_after, self._base_index + 1)
            if (
                is_later
                and isinstance(switch := record_in(entry), Switch)
                and self._applier.gate.may_run(switch.code)
            ):
                await self._apply(replay, entries[:position])
                if replay.next_code is None:
                    self._compare(replay, switch.marked, "the log's")
                    replay.next_code = switch.code
                return
        await self._apply(replay, entries)

    def _compare(self, replay: _Replay, marked: Marked | None, whose: str) -> None:
        """Compare the helper's digests at its last mark with digests that it has not seen. Raises _Differs."""
        if marked is not None and replay.marked is not None and (kind := replay.marked.difference(marked)):
            raise _Differs(f"the old code no longer gives {whose} {kind} here")
        replay.confirm(marked, replay.index)

    async def _apply(self, replay: _Replay, entries: Sequence[Entry]) -> None:
        """Pass entries to the helper, check their outcome, and publish their events."""
        states = () if replay.expected is None else replay.expected.states
        self._busy_since = self._now
        progress = await replay.helper.apply(
            entries, [each.index for each in entries if each.index in states]
        )
        self._busy_since, replay.marked = None, progress.marked
        for entry, replayed in zip(entries, progress.replayed, strict=False):
            self._check(replay, entry, progress, entry.index - entries[0].index)
            replay.meta = SnapshotMeta(entry.id, self._state.membership_at(entry.index), entry.log_time)
            replay.digest = replayed.digest
            if replayed.may_have_diverged:
                replay.doubtful_at = entry.index
            self._queue.on_followed(entry.index)
            if self._queue.events is not None:
                replay.withheld.append((entry.index, replayed.emitted, replayed.emitted_size))
            self._replica.report_applied(entry, replayed.digest, self._now)
        if progress.replayed and progress.deployment is not None:
            replay.run_as(progress.deployment.code)
        if (
            progress.next_code is not None
            and (switch := record_in(entries[len(progress.replayed)])) is not None
        ):
            replay.confirm(switch.marked, replay.index)  # the helper compares the digests before the code
        self._publish(replay, replay.trusted_to)
        self.learn(progress.deployment)
        if progress.groups is not None:
            self._applier.adopt_group_list(progress.groups)
        self._context.schedule_full_run()
        if progress.difference:
            raise _Differs(progress.difference)
        if progress.needed_hash_seed:
            self._context.hash_seeds.learn(progress.needed_hash_seed)
            await asyncio.Event().wait()  # until the node restarts
        replay.next_code = progress.next_code

    def _publish(self, replay: _Replay, last: Index) -> None:
        """Add the events up to an index to the node's stream."""
        while (
            replay.withheld and replay.withheld[0][0] <= last and (events := self._queue.events) is not None
        ):
            if (index := replay.withheld[0][0]) == events.end.index:
                self._published_to = index
            events.add_events(*replay.withheld.popleft())

    async def _take_back_events(self, after: Index) -> None:
        """Remove a failed replay's events after an index. They come with the next replay, or with a peer's snapshot."""
        if self._published_to > after and self._queue.events is not None:
            await self._queue.events.take_back(after + 1)

    def _check(self, replay: _Replay, entry: Entry, progress: Progress, position: int) -> None:
        """Compare an entry's outcome with the node's own records. The helper has compared it with the log's."""
        replayed, expected = progress.replayed[position], replay.expected
        replay.advance(entry)
        if (record := record_in(entry)) is not None:
            replay.confirm(record.marked, entry.index)
        if expected is None:
            return
        try:
            mismatch = expected.compare(entry, replayed.results, replayed.digest, replayed.state, {})
        except OtherHistory:
            replay.expected = None
            return
        if mismatch is not None:
            raise _Differs(f"{mismatch.text}. {self._replica.replay.describe_changes()}".removesuffix(". "))
        replay.results_to = max(replay.results_to, expected.results_equal_at)
        replay.state_to = max(replay.state_to, expected.state_equal_at)

    def _give_up_state(self, error: OldCodeUnusable) -> None:
        self.why_no_state = str(error)
        self.has_differed |= isinstance(error, _Differs)
        if self._tried is not None and self._tried not in self._unusable:
            self._unusable[self._tried] = str(error)
            self._on_event(f"cannot run the old code, and will take the state from a peer: {error}", {})

    # -- without a helper

    async def _wait_without_state(self) -> None:
        """Wait until the node's own class can take over. A fetched snapshot ends this standby, and starts another."""
        self._searched_to = max(self._searched_to, self._base_index)
        self.why_no_state = self.why_no_state or "the node has never had that code"
        self._context.schedule_full_run()
        while not await self._take_own_turn():
            crossing, base = self.crossing, self._base
            # An earlier code's state may have values that the code in force has dropped, which are no loss now.
            has_current_base = self.has_heard_leader and self._base_index >= self._rehearses_from
            if self._is_asked_to_cross and crossing is not None and crossing.at.index == self._base_index:
                await self._cross(crossing, None)
            elif self._is_asked_to_cross and crossing is not None and crossing.is_orphaned:
                await self._cross_without_old_code(crossing)
            elif self._replica.raft.leads and self._searched_to < self._searchable:
                await self._search_for_switches()
            elif self._should_rehearse and base is not None and has_current_base:
                await self._rehearse(self._context.wal.snapshots.stream(base), base.meta.last.index)
            else:
                await self._wait()

    @property
    def _searchable(self) -> Index:
        return min(self._state.committed, self._state.log.durable)

    @property
    def known_to(self) -> Index:
        """The index up to which `deployment` includes all switches."""
        return self._searched_to if self.why_no_state else self._queue.applied

    async def _search_for_switches(self) -> None:
        """Learn the code in force from the next entries, since a leader without a state has nobody to ask."""
        first, group = self._searched_to + 1, self._applier.group
        for entry in await self._context.wal.read(group, first, self._searchable, max_bytes=_SEARCH_BYTES):
            if isinstance(switch := record_in(entry), Switch) and entry.index > self._since:
                self.learn(deployment_after(self.deployment, entry, switch))
            self._searched_to = entry.index
        self._context.schedule_full_run()

    @property
    def wanted_snapshot(self) -> Index:
        """The min index of the snapshot that the standby needs from the leader now, or 0.

        Only a peer's snapshot lets it compact its log, since a helper's state is not verified at any time. A
        snapshot voids the node's own records, so it must include all that those cover.
        """
        wanted = self._needed_snapshot
        return wanted and max(wanted, self.evidence.results_known_to)

    @property
    def _needed_snapshot(self) -> Index:
        if not self.why_no_state or self.deployment is None:
            is_long = self.crossing is None and self._should_compact
            return self._base_index + 1 if is_long else 0
        crossing, last = self.crossing, self._state.log.last.index
        if crossing is not None and crossing.is_orphaned:
            return 0
        if self._is_asked_to_cross and crossing is not None:
            wanted = crossing.at.index
        elif self._applier.gate.may_run(self.deployment.code):
            wanted = max(self._since - 1, 1)
        elif self._should_rehearse:
            wanted = self._rehearses_from
        else:
            wanted = 0
        if self._should_compact:
            wanted = max(wanted, self._base_index + 1)
        return wanted if self._base_index < wanted <= last else 0

    @property
    def _should_compact(self) -> bool:
        """A fetched snapshot ends a rehearsal, so that a large state under load would never finish one."""
        converted = self._takeover.converted
        if self._rehearsed_at is not None and converted != self._converted:
            self._rehearsed_at, self._converted = self._now, converted
        is_rehearsing = self._rehearsed_at is not None and self._now - self._rehearsed_at < _STALL_TIME
        return not is_rehearsing and self._replica.snapshot_schedule.is_log_long

    @property
    def _since(self) -> Index:
        return 0 if self.deployment is None else self.deployment.since

    async def _cross_without_old_code(self, crossing: Crossing) -> None:
        """Replay the log with the node's own class: the only exception to the rule, so the result must be proved."""
        why_no_state = self.why_no_state
        try:
            replay = self._replay = await self._open(None)
            replay.is_exact = False
            while replay.index < crossing.at.index:
                if self.crossing is None or self.crossing.at != crossing.at:
                    return
                if entries := self._queue.take_entries(up_to=crossing.at.index):
                    await self._apply(replay, entries)
                else:
                    await self._wait()
            # Nobody has seen the outcome of the commands that followed a clean stop of all nodes.
            needed = (crossing.is_complete and crossing.acknowledged_to) or replay.index
            if min(replay.results_to, replay.state_to) < needed and not self._accepts_replay:
                if (
                    self.evidence.results_known_to < (crossing.acknowledged_to or 0)
                    and not self._has_deferred
                ):
                    self.cannot_cross, self._has_deferred = crossing.at, True
                    self._context.schedule_full_run()
                    return
                what = "results" if replay.results_to < needed else "state"
                raise _Unproved(f"no digest of the final {what} is recorded to compare with")
            if self._base is not None and not await self._rehearse(
                self._context.wal.snapshots.stream(self._base), self._base_index
            ):
                self.cannot_cross = crossing.at
                return
            await self._cross(crossing, replay)
        except OldCodeUnusable as error:
            if isinstance(error.__cause__, LocalFailure):  # this says nothing about the replay
                raise error.__cause__ from None
            self.cannot_cross, self.stage, self.has_unproved_replay = crossing.at, Stage.FAILED, True
            self._witness = crossing.witness
            self._fail(
                f"no node can run the code in force ({why_no_state}), and a replay with the new code is not known to "
                f"give what was acknowledged: {error}"
            )
        finally:
            self._replay = self._busy_since = None

    # -- taking over

    @property
    def _should_rehearse(self) -> bool:
        return self.may_prepare and (self.stage is Stage.PREPARING or self._is_recheck_due)

    @property
    def _standing_rejection(self) -> _Rejection | None:
        """The rejection that is the cause of the stage `FAILED`."""
        return self._rejection if self.stage is Stage.FAILED and not self.has_unproved_replay else None

    @property
    def _is_recheck_due(self) -> bool:
        """Whether a rejected class should try a later state. It stays rejected until that succeeds."""
        if (rejection := self._standing_rejection) is None or self.crossing is not None:
            return False
        return self._now >= rejection.recheck_at and self._state.committed > rejection.at

    @property
    def _rehearses_from(self) -> Index:
        """The min index of a state that is worth a rehearsal."""
        rejection = self._standing_rejection
        return self._since if rejection is None else max(self._since, rejection.at + 1)

    def _is_round_due(self, replay: _Replay) -> bool:
        """Return whether to rehearse with the helper's state, so that a crossing finds few rows changed."""
        last = self._last_round
        if last is not None and replay.index < last.committed:
            return False  # the round would be short only because it misses what was written during the last
        if (rejection := self._standing_rejection) is not None and replay.index <= rejection.at:
            return False
        if self._should_rehearse:
            return self._state.log.term_at(replay.index) == self._state.term  # no later switch is committed
        if last is None or self.crossing is not None or replay.next_code is not None:
            return False
        pause = pause_after_round(last.duration, is_linear=not self._traits.shares_rows)
        is_due = replay.index > last.at and self._now >= last.ended_at + pause
        # A rehearsal would share its objects with a state that has crossed, and may be about to take over.
        return is_due and self.may_prepare and self.stage is Stage.READY and self._crossed_state is None

    @property
    def _is_asked_to_cross(self) -> bool:
        crossing = self.crossing
        if crossing is None or crossing.at in (self.crossed, self.cannot_cross):
            return False
        takes_part = self.stage is Stage.READY or (crossing.is_orphaned and self.stage is not Stage.FAILED)
        return takes_part and self._applier.gate.may_run(crossing.code)

    async def _rehearse(
        self, pieces: AsyncIterator[bytes | SharedFile], at: Index, *, has_helper: bool = False
    ) -> bool:
        """Return whether the own class can take over the state at an index. A helper's may need further rounds."""

        async def watched() -> AsyncIterator[bytes | SharedFile]:
            async for piece in pieces:
                self._rehearsed_at = self._now
                yield piece

        began = self._now
        try:
            if await self._take_over(watched(), at, is_rehearsal=True) is None:
                return False
        finally:
            self._rehearsed_at = None
        if self._standing_rejection is not None:
            self.stage, self._failure, self._last_round = Stage.PREPARING, "", None
        earlier, self.crossing_time = self._last_round, self._now - began
        is_long = needs_another_round(self.crossing_time, earlier and earlier.duration)
        if (
            has_helper
            and self._traits.takes_over_changes
            and (self._traits.shares_rows or earlier or is_long)
        ):
            self._last_round = _Round(at, self.crossing_time, self._now, self._queue.target_index)
            if self.stage is Stage.READY or is_long:
                return True
        self.stage = Stage.READY
        self._on_event("its new code can take over the state", {"code": str(self._applier.gate.code)})
        self._context.schedule_full_run()
        return True

    async def _take_over(
        self, pieces: AsyncIterator[bytes | SharedFile], at: Index, *, is_rehearsal: bool = False
    ) -> TakenOver | None:
        """Restore the state at an index with the node's own class. If that fails, say why, and return None."""
        began, takeover = self._now, self._takeover
        try:
            return await takeover.restore(pieces, is_rehearsal=is_rehearsal)
        except Rejected as reason:
            if takeover is not self._takeover:  # an operator has approved the loss meanwhile
                return None
            earlier = self._rejection
            pause = _MIN_RECHECK_PAUSE if earlier is None else min(2 * earlier.pause, _MAX_RECHECK_PAUSE)
            recheck_at = self._now + max(pause, _RECHECK_FACTOR * (self._now - began))
            self.stage, self._rejection = Stage.FAILED, _Rejection(at, pause, recheck_at)
            code = self._applier.gate.code
            problem = f"its code {code} cannot take over the state, so the old code stays in force: {reason}"
            if problem != self._failure:
                self._fail(problem)
            return None

    def _fail(self, problem: str) -> None:
        self._failure = problem
        self._on_event(f"{problem}. {self._remedy}" if self.has_unproved_replay else problem, ERROR)
        self._context.schedule_full_run()

    async def _cross(self, crossing: Crossing, replay: _Replay | None) -> None:
        """Get the state at the mark into a snapshot and into the own class. Without `replay`, it is the base."""
        self.cannot_cross, self._dropped, taken = None, "", None
        doubt = "" if replay is None or self.why_no_state else self._describe_doubt(crossing, replay)
        # Without the old code, only the earlier base has what the new code drops.
        written_by_old_code = self._base if self.why_no_state else None
        unused, self._crossed_state = self._crossed_state, None
        self._discard(unused)

        async def restore(pieces: AsyncIterator[bytes | SharedFile]) -> bool:
            nonlocal taken
            taken = await self._take_over(pieces, crossing.at.index)
            if taken is None or not await self._agrees_with_leader(crossing, replay):
                return False
            if doubt:  # once the state is stored, it counts as verified, even if no switch follows
                self._on_event(doubt, WARNING)
                self._replica.replay.add_notice(Notice.STATE_UNVERIFIED, doubt)
                await self._context.wal.results.sync()
            return True

        try:
            if replay is None or replay.index == self._base_index:
                assert self._base is not None, "a mark is never the first entry"
                has_crossed = await restore(self._context.wal.snapshots.stream(self._base))
            else:
                has_crossed = await self._store(replay, restore)
            if has_crossed and taken is not None:
                old = written_by_old_code or self._base
                assert old is not None, "a crossing leaves a base"
                self._dropped = await self._takeover.keep_dropped(taken, old)
                if self._dropped:
                    self._on_event(self._dropped, WARNING)
                # The base may come from an abandoned crossing, in which new code has stood in for the old.
                self.replayed = await self._takeover.digests_of(taken.state) if crossing.is_orphaned else None
                self.crossed, self._crossed_state = crossing.at, taken.state
        except _Unproved:
            raise  # a snapshot of the leader's may yet come in time
        except BaseException:
            self.cannot_cross = crossing.at
            raise
        else:
            self.cannot_cross = None if has_crossed else crossing.at
        finally:
            self._context.schedule_full_run()
            if taken is not None and taken.state is not self._crossed_state:
                self._discard(taken.state)

    def _describe_doubt(self, crossing: Crossing, replay: _Replay) -> str:
        """Say which acknowledged outcomes the leader's replay may have changed unnoticed, or return ""."""
        needed = (crossing.is_complete and crossing.acknowledged_to) or replay.index
        verified_to = min(replay.results_to, replay.state_to)
        if not self._replica.raft.leads or replay.is_exact or verified_to >= needed:
            return ""
        return (
            f"no node was running the code in force, so the entries {verified_to + 1} to {needed} were replayed in "
            "another environment. No recorded result has changed, but no digest confirms the state: check your data"
        )

    def _discard(self, state: RestoredState | None) -> None:
        """Remove the files of a restored state that will not be used, in the background."""
        if state is not None:
            self._context.start_background(self._context.offload.run(partial(discard_machine, state.machine)))

    async def _agrees_with_leader(self, crossing: Crossing, replay: _Replay | None) -> bool:
        """Wait for the leader's digests, and compare the helper's. Return False if the crossing has ended."""
        if replay is None or replay.marked is None or crossing.is_orphaned:
            return True
        while (current := self.crossing) is not None and current.at == crossing.at:
            if current.marked is not None:
                if not self._replica.raft.leads:
                    self._compare(replay, current.marked, "the leader's")
                    if not replay.is_reliable:
                        raise _Unproved(_UNPROVED)
                return True
            await self._wait()
        return False

    async def _store(
        self,
        replay: _Replay,
        approve: Callable[[AsyncIterator[bytes | SharedFile]], Awaitable[bool]] | None = None,
    ) -> bool:
        """Store the helper's state as the new base, unless `approve` returns False after reading the stream."""
        assert replay.meta is not None, "the initial state needs no snapshot"
        snapshots = self._context.wal.snapshots
        writer = snapshots.begin(self._applier.group, replay.meta, id := snapshots.new_id())

        async def written() -> AsyncIterator[bytes | SharedFile]:
            async for piece in replay.helper.write():
                await writer.write(piece)
                yield piece

        manifest = None
        try:
            if approve is None:
                async for _ in written():
                    pass
            elif not await approve(written()):
                return False
            # The entries that the snapshot covers are never replayed, so their events must be on disk first.
            self._publish(replay, replay.index)
            if self._queue.events is not None:
                await self._queue.events.flush()
            manifest = self._base = await writer.commit(replay.digest)
        except _STORAGE_ERRORS:
            await self._take_back_events(replay.trusted_to)  # the next replay may have another outcome
            raise
        finally:
            if manifest is None:
                with suppress(DiskError):
                    await snapshots.remove_attempt(id)
        self._replica.snapshot_schedule.adopt(manifest)
        return True

    async def _take_own_turn(self) -> bool:
        """Hand the base snapshot to the node's own class if the next entry is a switch to it, and say whether it is."""
        base = self._base
        if base is None or self._state.log.last.index == self._base_index or self._looked_at == self._next_id:
            return False
        if self._base_index < self._own_turn_after:
            return False
        next_id = self._next_id
        code = await self._code_after(self._base_index)
        self._looked_at = next_id
        state, self._crossed_state = self._crossed_state, None
        if code is None or not self._applier.gate.may_run(code):
            self._discard(state)
            return False
        if self._dropped and state is not None:
            self._replica.replay.add_notice(Notice.VALUES_DROPPED, self._dropped)
            with first_run(self._replica.raft.leads):
                show(f"warning: {self._dropped}\n")
        self._on_own_turn(base, state if state is not None and state.at == base.meta.last else None)
        return True

    @property
    def _next_id(self) -> EntryId:
        index = self._base_index + 1
        return EntryId(self._state.log.term_at(index) or 0, index)

    async def _code_after(self, index: Index) -> Code | None:
        return None if (switch := await self._switch_after(index)) is None else switch.code

    async def _switch_after(self, index: Index) -> Switch | None:
        """Return the entry after `index`, if that entry is in the log and is a switch."""
        log, wal = self._state.log, self._context.wal
        if log.last.index <= index:
            return None
        entries = log.recent(index + 1, index + 1, 0)
        try:
            entries = entries or await wal.read(self._applier.group, index + 1, index + 1, max_bytes=1)
        except LogDamaged:
            return None  # the apply queue meets the damage too, and has it repaired
        return record if isinstance(record := record_in(entries[0]), Switch) else None

    async def _wait(self) -> None:
        await self._changed.wait()
        self._changed.clear()

    @property
    def _now(self) -> Micros:
        return self._context.clock.monotonic()

    @property
    def _heartbeat(self) -> Micros:
        return self._state.settings.heartbeat
