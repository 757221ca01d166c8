"""`Standby`: what a replica does while its node's code is not in force."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Final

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
from raftlog.deploy.codes import Codes, Helper, LocalHelper
from raftlog.deploy.helper_replay import (
    STORAGE_ERRORS,
    Approval,
    Differs,
    HelperReplay,
    ReplayEvents,
    Unproved,
)
from raftlog.deploy.rehearsal_schedule import RehearsalSchedule, Rejection
from raftlog.deploy.takeover_check import MANUAL, Rejected, TakeoverCheck, advise_return
from raftlog.deploy.taking_over.old_state import Setup
from raftlog.deploy.taking_over.takeover import TakenOver
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import discard_machine
from raftlog.machine.stored_values.approvals import Approved
from raftlog.node.reporting.conditions import Notice
from raftlog.node.state.replica_state import ReplicaState
from raftlog.storage import DiskError, LogDamaged
from raftlog.storage.snapshots import Manifest
from raftlog.transport.peer.connection_log import ERROR, WARNING, OnEvent
from raftlog.util.first_run import first_run, show

_RETRY_SECONDS: Final = 2.0
"""The delay after a failure of this node's disk or of a helper process."""
_MAX_ATTEMPTS: Final = 3
"""How often a helper is started before the node waits for a peer's state instead."""
_MAX_CATCH_UP_ROUNDS: Final = 10
"""The batches after which a helper that cannot keep up with the load counts as caught up. A crossing waits for it."""
_UNPROVED: Final = "it runs in another environment here, and no digest of the state confirms its replay"
_SEARCH_BYTES: Final = 1 << 20


class Standby:
    """Follows the log with the code in force, until a switch lets the node's own class take over.

    Without a usable helper the standby has no state. It then takes snapshots from the leader. Only if no node can run
    the old code does the node's own class replay the log, and the result must be verified or accepted.

    `HelperReplay` applies and verifies the entries, and `RehearsalSchedule` times the rehearsals.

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
        self._replay: HelperReplay | None = None
        self._events = ReplayEvents(replica)
        self._doubted_to: Index = 0
        """The last entry for whose failure a replay was repeated."""
        self._tried: Code | None = None
        self._own_turn_after: Index = 0
        self._searched_to: Index = 0
        self._rehearsals = RehearsalSchedule(replica)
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
    def crossing_time(self) -> Micros:
        return self._rehearsals.duration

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
        since = None if self._replay is None else self._replay.busy_since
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
        previous = None if self.deployment is None or self._is_own_code_in_force else self.deployment.code
        advice = advise_return((member and member.name) or "this node", previous)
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
        self.stage, self._takeover, self._witness = earlier.stage, earlier._takeover, earlier._witness
        self.crossing, self._unusable = earlier.crossing, earlier._unusable
        self.has_differed, self.has_unproved_replay = earlier.has_differed, earlier.has_unproved_replay
        self._rehearsals.continue_from(earlier._rehearsals)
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
                if isinstance(error, Differs) and self._replay is not None:
                    await self._events.take_back(self._replay.results_to)
                if not isinstance(error, Unproved) and await self._has_replaced_damaged_base():
                    return
                if isinstance(error, Unproved) or self._replay is None or attempts >= _MAX_ATTEMPTS:
                    self._give_up_state(error)
                    code = None
                else:
                    self._on_event(f"the helper for the old code has failed: {error}", WARNING)
                    await asyncio.sleep(_RETRY_SECONDS)
            except STORAGE_ERRORS as error:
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
                self._replay = None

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
                raise Unproved("it runs in another environment here, and another node has a later snapshot")
            began = self._now
            if has_entries := bool(entries := self._queue.take_entries()):
                await self._apply_up_to_own_turn(replay, entries)
            # Only a batch that reaches the end of the log, or is quick, shows that the helper has caught up.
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
        # The next code starts from a snapshot, and a stored state counts as verified. So the replay must be proved.
        if replay.index > self._base_index:
            if not replay.is_reliable:
                raise Unproved(_UNPROVED)
            switch = await self._switch_after(replay.index)
            if switch is not None and switch.replayed is not None and switch.replayed.state is None:
                raise Unproved("new code has run some of its commands, and no digest shows with what outcome")
            await self._store(replay)
        if await self._take_own_turn():
            return None
        return replay.next_code

    def _doubt_once(self, replay: HelperReplay) -> None:
        """Make a leader repeat a replay with an unconfirmed failure, because its state will overrule all others."""
        if self._replica.raft.leads and replay.doubtful_at > max(replay.results_to, self._doubted_to):
            self._doubted_to = replay.doubtful_at
            raise OldCodeUnusable(f"entry {replay.doubtful_at} has a failure that may be this host's alone")

    async def _open(self, code: Code | None) -> HelperReplay:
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
        return HelperReplay(self._replica, helper, self._base, expected, self._events, self.learn)

    async def _apply_up_to_own_turn(self, replay: HelperReplay, entries: Sequence[Entry]) -> None:
        """Stop before a switch to the node's own code, which the helper may run too if only settings differ."""
        for position, entry in enumerate(entries):
            is_later = entry.index > max(self._own_turn_after, self._base_index + 1)
            if (
                is_later
                and isinstance(switch := record_in(entry), Switch)
                and self._applier.gate.may_run(switch.code)
            ):
                await replay.apply(entries[:position])
                if replay.next_code is None:
                    replay.compare(switch.marked, "the log's")
                    replay.next_code = switch.code
                return
        await replay.apply(entries)

    def _give_up_state(self, error: OldCodeUnusable) -> None:
        self.why_no_state = str(error)
        self.has_differed |= isinstance(error, Differs)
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
        elif self._is_own_code_in_force:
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
        is_rehearsing = self._rehearsals.is_progressing(self._takeover.converted)
        return not is_rehearsing and self._replica.snapshot_schedule.is_log_long

    @property
    def _is_own_code_in_force(self) -> bool:
        """Whether the standby only lacks the state from before the switch to its own code."""
        return self.deployment is not None and self._applier.gate.may_run(self.deployment.code)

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
                    await replay.apply(entries)
                else:
                    await self._wait()
            needed = replay.needs_proof_to(crossing)
            if self._is_own_code_in_force:  # the entries after the switch have run with their own code
                needed = min(needed, self._since - 1)
            if replay.verified_to < needed and not self._accepts_replay:
                # Another node has recorded more of the results, and may succeed where this node would fail.
                if (
                    self.evidence.results_known_to < (crossing.acknowledged_to or 0)
                    and not self._has_deferred
                ):
                    self.cannot_cross, self._has_deferred = crossing.at, True
                    self._context.schedule_full_run()
                    return
                what = "results" if replay.results_to < needed else "state"
                raise Unproved(f"no digest of the final {what} is recorded to compare with")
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
            self._replay = None

    # -- taking over

    @property
    def _should_rehearse(self) -> bool:
        return self.may_prepare and (self.stage is Stage.PREPARING or self._is_recheck_due)

    @property
    def _standing_rejection(self) -> Rejection | None:
        """The rejection that is the cause of the stage `FAILED`."""
        is_rejected = self.stage is Stage.FAILED and not self.has_unproved_replay
        return self._rehearsals.rejection if is_rejected else None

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

    def _is_round_due(self, replay: HelperReplay) -> bool:
        """Return whether to rehearse with the helper's state, so that a crossing finds few rows changed."""
        if self._rehearsals.is_behind_last_round(replay.index):
            return False
        if (rejection := self._standing_rejection) is not None and replay.index <= rejection.at:
            return False
        if self._should_rehearse:
            return self._state.log.term_at(replay.index) == self._state.term  # no later switch is committed
        if self.crossing is not None or replay.next_code is not None:
            return False
        is_due = self._rehearsals.is_next_round_due(replay.index)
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
        began = self._now
        with self._rehearsals.watching(pieces) as watched:
            if await self._take_over(watched, at, is_rehearsal=True) is None:
                return False
        if self._standing_rejection is not None:
            self.stage, self._failure = Stage.PREPARING, ""
            self._rehearsals.forget_rounds()
        # A long round means a long pause at the crossing, so the standby is ready only after a short one.
        round = self._rehearsals.note_success(at, began, has_helper=has_helper)
        if round is not None and (round.is_long or self.stage is Stage.READY):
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
            self._rehearsals.note_rejection(at, began)
            self.stage = Stage.FAILED
            code = self._applier.gate.code
            problem = f"its code {code} cannot take over the state, so the old code stays in force: {reason}"
            if problem != self._failure:
                self._fail(problem)
            return None

    def _fail(self, problem: str) -> None:
        self._failure = problem
        self._on_event(f"{problem}. {self._remedy}" if self.has_unproved_replay else problem, ERROR)
        self._context.schedule_full_run()

    async def _cross(self, crossing: Crossing, replay: HelperReplay | None) -> None:
        """Get the state at the mark into a snapshot and into the own class. Without `replay`, it is the base."""
        self.cannot_cross, self._dropped, taken = None, "", None
        doubt = "" if replay is None or self.why_no_state else replay.describe_doubt(crossing)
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
        except Unproved:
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

    def _discard(self, state: RestoredState | None) -> None:
        """Remove the files of a restored state that will not be used, in the background."""
        if state is not None:
            self._context.start_background(self._context.offload.run(partial(discard_machine, state.machine)))

    async def _agrees_with_leader(self, crossing: Crossing, replay: HelperReplay | None) -> bool:
        """Wait for the leader's digests, and compare the helper's. Return False if the crossing has ended."""
        if replay is None or replay.marked is None or crossing.is_orphaned:
            return True
        while (current := self.crossing) is not None and current.at == crossing.at:
            if current.marked is not None:
                if not self._replica.raft.leads:
                    replay.compare(current.marked, "the leader's")
                    if not replay.is_reliable:
                        raise Unproved(_UNPROVED)
                return True
            await self._wait()
        return False

    async def _store(self, replay: HelperReplay, approve: Approval | None = None) -> bool:
        """Store the helper's state as the new base, unless `approve` rejects it."""
        if (manifest := await replay.store(approve)) is not None:
            self._base = manifest
            self._replica.snapshot_schedule.adopt(manifest)
        return manifest is not None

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
