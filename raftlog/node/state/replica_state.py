"""`ReplicaState`: applies, verifies, saves and replaces one replica's state, and decides what it may be used for."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from raftlog.core.deployment import Deployment, Evidence
from raftlog.core.digests import STANDBY_CODE, Origin
from raftlog.core.entry import Command, CommandId, Entry
from raftlog.core.ids import EntryId, GroupId, Index, Micros
from raftlog.core.persistent_state import Recovered, SnapshotMeta
from raftlog.core.raft import Raft
from raftlog.core.ready import Fetch, LoadEntries
from raftlog.core.versions import Versions
from raftlog.machine.applying.faults import OtherCode, ReplayDiffers
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.context import GroupContext
from raftlog.node.extension import CodeKeeper
from raftlog.node.limits import NodeLimits
from raftlog.node.reporting.conditions import Condition
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.schedule import SnapshotSchedule
from raftlog.node.snapshots.transfer import SnapshotFetcher
from raftlog.node.state.apply_queue import APPLY_SLICE, Applied, ApplyQueue
from raftlog.node.state.level_gate import LevelGate
from raftlog.node.state.log_feeder import LogFeeder
from raftlog.node.state.marks import Marks
from raftlog.node.state.quarantine import Quarantine
from raftlog.node.state.replay_check import ReplayCheck
from raftlog.node.state.restorer import StateRestorer
from raftlog.node.state.standing import Permissions, Standing, standings_of
from raftlog.node.state.state_recorder import StateRecorder
from raftlog.storage.snapshots import Manifest
from raftlog.transport.peer.connection_log import OnEvent

_POLL_SECONDS: Final = 0.01


class ReplicaState:
    """Applies, verifies, saves and replaces the state, and keeps the core informed about it.

    Everything outside this package asks `may` before it uses the state, and changes the standing only through the
    methods of this class.
    """

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        create_core: Callable[..., Raft],
        recovered: Recovered,
        machine: Callable[[], StateMachine],
        *,
        limits: NodeLimits,
        retention: Retention,
        skipped: Sequence[CommandId],
        quorum_timeout: Micros,
        on_event: OnEvent,
    ) -> None:
        """`create_core` is `Raft` with the arguments that do not depend on the state."""
        self.context = context
        self.group = group
        # The state machine, the queue that applies entries to it, and the stream of its events.
        self.apply_queue = ApplyQueue(
            machine,
            group,
            context.clock,
            on_event,
            context.offload.runner(),
            context.failpoints,
            versions=recovered.base.membership.membership.versions,
            skipped=skipped,
            folder=context.scratch,
            code=context.identify(machine),
            explains_faults=context.explains_faults,
        )
        self.keeper = CodeKeeper(self)
        """Takes over whenever the state belongs to other code. An extension may replace it before `start`."""
        self.apply_queue.on_late = context.schedule_run
        self.applier = self.apply_queue.applier
        self.applier.queries.wall_clock = self._present_log_time
        self.applier.hash_seed = context.hash_seeds.enforced
        newest = self.applier.class_versions
        if newest.emits:
            ring = context.wal.ring(group, retention.event_bytes)
            self.apply_queue.events = EventStream(
                ring,
                group=group,
                max_bytes=limits.events,
                on_event=on_event,
                first_unconfirmed=lambda: self._quarantine.first_unconfirmed,
            )
        # What was applied is committed, so the replay needs no leader to reach the last recorded entry.
        self.replay = ReplayCheck(context, group, self.apply_queue, recovered, on_event)
        if self.replay.verify_to > recovered.hard_state.commit:
            hard_state = msgspec.structs.replace(recovered.hard_state, commit=self.replay.verify_to)
            recovered = msgspec.structs.replace(recovered, hard_state=hard_state)
        self._confirmed_at_start = self.replay.verify_to
        versions = Versions(context.level, newest.version)
        self.raft = raft = create_core(recovered=recovered, versions=versions, calls=newest.encoded_catalog)
        self._fence = raft.state.fence
        # The components that verify the state, save it in snapshots, and restore it.
        queue = self.apply_queue
        self._quarantine: Quarantine = Quarantine(raft, queue, context.clock, quorum_timeout)
        self.when_confirmed = self._quarantine.hold
        """Calls its first argument once the current state is known to be the quorum's, or else its second."""
        self.confirmation = self._quarantine.confirmation
        self._recorder = StateRecorder(
            context, group, queue, self.replay, self._can_record, self._quarantine, on_event
        )
        self.snapshot_schedule = schedule = SnapshotSchedule(
            context,
            group,
            raft,
            retention,
            machine,
            self.applier,
            on_event,
            events=queue.events,
            confirmed=self._quarantine.wait_for_quorum,
            is_wrong=lambda: self._fence.active,
        )
        self.level_gate = LevelGate(raft, queue, schedule, on_event)
        self.marks = Marks(context, raft, queue, self.replay, schedule, recovered)
        self._restorer = StateRestorer(context, group, raft, queue, schedule, self.marks, on_event, retention)
        self._feeder = LogFeeder(context, group, raft, queue, self._restorer, limits.apply, on_event)
        self.fetcher = SnapshotFetcher(
            context, raft.state.node, group, raft, on_event, queue.events, self._needs_events
        )
        self.replay_to: Index = max(recovered.hard_state.commit, raft.state.snapshot.index)
        """The commit index at startup."""
        self.is_catching_up = False
        """Whether the core was told that the state has not caught up yet."""
        self._stepped_down = False
        """Whether the replica has given up leading because it cannot apply entries."""
        self._origin: Origin | None = None
        """The code that produced the state, as last reported to the core."""
        self._standby_origin = Origin(STANDBY_CODE, raft.state.node)
        """An origin that no other node has: helpers err alike, and must not outvote anyone. Marks compare them."""

    def _present_log_time(self) -> Micros:
        """Return the time that a command would get now. Only the leader knows it, and others use their wall clock."""
        clock = self.context.clock
        return self.raft.role.log_time_at(clock.monotonic()) or clock.wall()

    # -- the standing

    def _derive(self) -> tuple[frozenset[Standing], Permissions]:
        # Only the table's result is cached. The state machine's thread changes some of these facts.
        queue, is_halted = self.apply_queue, self.replay.mismatch is not None
        return standings_of(
            self._fence.reason != "",  # FENCED
            self._fence.differs is not None and self.raft.state.is_disputed,  # DISPUTED
            queue.is_standby,  # STANDBY
            is_halted,  # HALTED
            queue.has_failed and not is_halted,  # STOPPED
            queue.awaits_state,  # RESTORING
            not self.applier.gate.has_own_state,  # TAKING_OVER
            queue.applied < queue.max_applied,  # REPLAYING
            not self.marks.is_verified,  # UNVERIFIED
            bool(self._quarantine),  # QUARANTINED
            self.replay.has_fault,  # OLD_FAULT
            queue.lacks_hash_seed,  # OTHER_HASH_SEED
            self.level_gate.is_closed,  # OLD_LEVEL
        )

    @property
    def may(self) -> Permissions:
        """What the replica may do now. Whatever reads the state must also wait while a call is `running`."""
        return self._derive()[1]

    @property
    def standings(self) -> frozenset[Standing]:
        """The standings that hold now, for messages and for the code that ends a standing."""
        return self._derive()[0]

    @property
    def can_capture(self) -> bool:
        """Whether the state may be saved, and no entry is half applied."""
        return self.apply_queue.is_between_entries and self.may.save

    def _can_record(self) -> bool:
        may, seeds = self.may, self.context.hash_seeds
        # `__init__` has run under the seed of this process, and may give another state under the cluster's seed.
        if self.marks.has_no_past and seeds.may_restart and seeds.of_cluster != seeds.own:
            return False
        return may.save and may.attest and self.apply_queue.is_between_entries

    @property
    def may_query_as_last_resort(self) -> bool:
        """Whether only the disk has stopped the replica, between two commands, and no leader could answer instead."""
        is_only_stopped = self.standings <= {Standing.STOPPED, Standing.QUARANTINED, Standing.OLD_FAULT}
        return is_only_stopped and self.raft.leader is None and self.apply_queue.has_stopped_intact

    @property
    def has_replayed(self) -> bool:
        """Whether the state includes every entry that was known to be committed at startup."""
        return self.may.end_reads and self.applied >= self.replay_to

    @property
    def is_to_be_replaced(self) -> bool:
        """Whether the core wants the leader's state instead."""
        return self._fence.needs_replacement

    @property
    def has_diverged(self) -> bool:
        """Whether the replica is fenced, or its digests differ from the leader's."""
        return self._fence.active or bool(self._fence.differs)

    @property
    def why_fenced(self) -> str:
        return self._fence.reason

    @property
    def why_hidden(self) -> str:
        """Why the replica is fenced or disputed, or ""."""
        if self._fence.active or self._fence.differs is None or not self.raft.state.is_disputed:
            return self._fence.reason
        return f"its state differs from the leader's {self._fence.differs.where}"

    @property
    def applied(self) -> Index:
        """The index of the last applied entry."""
        return self.apply_queue.applied

    @property
    def deadline(self) -> Micros | None:
        """When the oldest withheld result times out, if there is one."""
        return self._quarantine.deadline

    @property
    def has_confirmed_results(self) -> bool:
        """Whether a quorum has just confirmed an entry, so that a run would release its results."""
        first = self._quarantine.first_unconfirmed
        return first is not None and first <= self._fence.agreed

    def conditions(self) -> Iterator[Condition]:
        for reporter in (
            self.apply_queue,
            self.replay,
            self._recorder,
            self.snapshot_schedule,
            self.level_gate,
            self.keeper,
        ):
            yield from reporter.conditions()

    # -- the replica's life and runs

    def start(self) -> None:
        """Begin restoring the state."""
        self._restorer.keeper = self.keeper
        self._restorer.begin()
        if traits_of(self.applier.class_versions.newest).shares_rows:
            self.context.start_background(self._restorer.check_tables_for_ever())
        if self.apply_queue.events is not None:
            self.context.start_background(self.apply_queue.events.run())

    def record_final_state(self) -> None:
        """Record the state of a node that stops without an error."""
        self._recorder.close()
        self.replay.close()

    def close(self) -> None:
        """Interrupt the running call, and reject the results that wait."""
        self.apply_queue.close()
        self._quarantine.close()

    def start_full_run(self, now: Micros) -> None:
        """Do the work that elapsed time has made due, before commands are proposed."""
        self.fetcher.remove_incomplete(now, is_fenced=bool(self.raft.state.fence.reason))
        self._report_origin(now)
        # Tell the core when the state starts or stops restoring, so that other nodes lead meanwhile.
        if (is_catching_up := not self.has_replayed) != self.is_catching_up:
            self.is_catching_up = is_catching_up
            self.raft.state_restoring(self.is_catching_up, now)
        # If applying had stopped and its retry is due, rebuild the state from a snapshot and the log.
        if self.apply_queue.retry(now):
            self.raft.state_rebuilt()
            self._restorer.begin()
        # After the retry, so that this run sees the stop and gives up leading.
        self.apply_queue.stop_if_tables_failed()

    def end_run(self, now: Micros, *, full: bool) -> None:
        """Release what a quorum has confirmed meanwhile. In a full run, start a snapshot if one is due."""
        if self._quarantine:
            self._quarantine.release_confirmed(now)
            if self.apply_queue.events is not None:
                self.apply_queue.events.wake_readers()
        if self.level_gate.is_closed and self.level_gate.advance():
            self.context.schedule_full_run()
        if full:
            self.level_gate.log_rejections()
            if self.raft.state.fetching is None:
                self.replay.after_fetch()
            self._take_snapshot(now)

    # -- applying

    def apply(
        self,
        now: Micros,
        commands_of: Callable[[Entry], Sequence[Command] | None],
        on_applied: Callable[[Sequence[Applied], Micros], None],
    ) -> bool:
        """Apply entries for one time slice, pass them to `on_applied` once recorded, and say if there were any."""
        queue, has_applied, is_waiting = self.apply_queue, False, False
        self._feeder.feed_apply_queue()
        deadline = now + APPLY_SLICE
        # Alternate between applying entries and running the queries that waited for the state machine.
        while queue.busy and not (is_waiting := self._waits_for_snapshot(now)):
            if self._recorder.is_enabled:
                self._recorder.before_applying(now)
            if entries := queue.step(deadline, commands_of):
                needs_quorum = self._record(entries, now)
                if self.applier.is_at_checkpoint and self.can_capture and self.may.compact:
                    self.snapshot_schedule.capture_checkpoint(now)
                on_applied(entries, now)
                if needs_quorum:
                    self.raft.confirm_applied(now)
                has_applied = True
            if queue.queries.waiting and not queue.running:
                queue.queries.run_waiting()
            self._feeder.feed_apply_queue()
            if self.context.clock.monotonic() >= deadline:
                break
        if queue.queries.waiting and not queue.running:
            queue.queries.run_waiting()  # a query has ended
        if isinstance(queue.refused, ReplayDiffers):
            self.replay.on_log_differs(queue.refused)
            self.context.schedule_full_run()
        elif queue.refused is not None:
            self._on_other_code(queue.refused)
        if self.raft.state.disputed is not None:
            self.replay.dispute(self.raft.state.disputed)
        if queue.busy and not is_waiting:
            self.context.schedule_run()
        elif is_waiting and not self.snapshot_schedule.progress.writing:
            self.context.schedule_full_run()  # which begins the snapshot
        return has_applied

    def _waits_for_snapshot(self, now: Micros) -> bool:
        """Return whether a snapshot has to free space before the next entry."""
        return self.snapshot_schedule.is_urgent(now) and self.can_capture and self.may.compact

    def _record(self, entries: Sequence[Applied], now: Micros) -> bool:
        """Record what a time slice has produced, and return whether it has added unconfirmed entries.

        This comes before any result is sent, also after a quarantine.
        """
        self.marks.note_commands(entries, now)
        if self.level_gate.is_closed:
            self.level_gate.note_applied(entries)
        # Nobody sees the results of an unverified follower, and a restart must not take them for acknowledged.
        is_seen = self.marks.is_verified or entries[0].entry.term <= self.apply_queue.led_term
        record = self.replay.record if is_seen else lambda entries: None
        # A fault that was recorded before a restart had been confirmed, and `ReplayCheck` has compared it again.
        faults = [
            place
            for place, applied in enumerate(entries)
            if applied.has_fault and applied.entry.index > self._confirmed_at_start
        ]
        if faults:
            if not self._quarantine and faults[0]:
                record(entries[: faults[0]])
            for place in faults:
                self._quarantine.add_unconfirmed(entries[place].entry.index, now)
            self.raft.constrain(other_surroundings=frozenset())  # any quorum may overrule a withheld result
        if self._quarantine:
            self._quarantine.hold(partial(record, entries), lambda: None)
        else:
            record(entries)
        if self._recorder.is_enabled:
            self._recorder.on_applied(entries, now)
        return bool(faults)

    def report_applied(self, entry: Entry, digest: int, now: Micros) -> None:
        """Tell the core of an entry that the node's class or a standby's helper has applied."""
        if entry.index >= self.raft.state.applied:
            self._report_origin(now)
            self.raft.applied(entry.index, digest, now)

    def _report_origin(self, now: Micros) -> None:
        """Tell the core if the history of the code that produced the state (`Origin`) has changed."""
        is_standby = self.apply_queue.is_standby
        origin = self._standby_origin if is_standby else self.apply_queue.origin
        # A fetched snapshot resets the core's origin, and a standby restores nothing that would change its own.
        if origin is not self._origin or (is_standby and origin is not self.raft.state.origin):
            self._origin, self._quarantine.origin_changed_at = origin, now
            self.raft.state_origin(origin, now)

    def step_down_if_stopped(self, now: Micros) -> bool:
        """Give up leading while entries cannot be applied, and return whether that is so."""
        queue = self.apply_queue
        if queue.unreadable_index is not None:
            self.raft.entry_damaged(queue.unreadable_index, now)
            return True
        if queue.stopped:
            self._stepped_down, mismatch = True, self.replay.mismatch
            self.raft.constrain(unreproduced=None if mismatch is None else mismatch.recorded)
            self.raft.allow_leading(False, "it cannot apply what it decides", now)
            return True
        if self._stepped_down and self.may.inspect:
            self._stepped_down = False
            self.raft.constrain(unreproduced=None)
            self.raft.allow_leading(True, "", now)
        return False

    def resume_if_repaired(self) -> None:
        """Go on applying if a leader has replaced the unreadable entry."""
        if self.apply_queue.unreadable_index is not None and self.raft.state.hole is None:
            self.apply_queue.on_entry_readable(self.apply_queue.unreadable_index)

    def load(self, load: LoadEntries) -> None:
        """Read entries for a lagging follower in the background. An unreadable entry stops applying too."""
        self.context.start_background(self._feeder.load(load))

    def require_index(self, index: Index) -> None:
        """Serve no state before `index`, because the node has acted on that entry."""
        self.apply_queue.max_applied = max(self.apply_queue.max_applied, index)

    def accept_replay(self) -> list[str]:
        """Accept a replay that differs from what was acknowledged, and return a description of each difference."""
        self.raft.cancel_snapshot_request()
        self.raft.constrain(unreproduced=None)
        return self.replay.accept(self.raft.state.snapshot.index, self.raft.state.log.last.index)

    # -- replacing the state

    def rebuild(self) -> None:
        """Begin again from the newest usable snapshot."""
        self._restorer.begin()

    def check_file(self, snapshot: Manifest, number: int) -> None:
        """Verify a file of tables that a peer fetches. If it is damaged, no later snapshot would help that peer."""
        if self.snapshot_schedule.space.shares_rows:
            self.context.start_background(self._restorer.check_file(snapshot, number))

    def replace_damaged(self, snapshot: Manifest, damage: Exception) -> None:
        """Set a damaged snapshot aside, and rebuild the state without it."""
        self._restorer.replace_damaged(snapshot, damage)

    def stand_by(self, index: Index) -> None:
        """Give up the state, and keep the entries after `index` for a standby's helper."""
        self.marks.on_replaced()
        self.apply_queue.stand_by(index)

    def take_over(self, base: Manifest, state: RestoredState | None) -> None:
        """Go on from a snapshot of other code, after which the log has a switch to the node's own code."""
        self.raft.cancel_snapshot_request()
        self._restorer.take_over(base, state)

    def _on_other_code(self, refusal: OtherCode) -> None:
        if self.applier.gate.deployment is None:
            # The entries so far belong to that code too, so the state that they have given here is void.
            self.replay.on_code_named(refusal.needed)
            self.raft.state_rebuilt()
            self._restorer.begin()
        elif not self.applier.gate.has_own_state:  # the switch to the own code was not committed after all
            self._restorer.begin()
        else:
            self.keeper.on_superseded(self.applier.gate.deployment, refusal, self._restorer.usable_snapshot)

    def evidence(self, snapshot: Index) -> Evidence:
        """Return what the replica knows at first hand, given its snapshot. A wrong state proves nothing."""
        return Evidence() if self._fence.active else self.replay.evidence(snapshot)

    def request_repair(self, in_force: Deployment | None) -> None:
        """Ask for the leader's snapshot, if the replica has halted and that would help."""
        if self.replay.mismatch is not None:
            has_diverged = self.marks.is_cleared or self._fence.active
            if index := self.replay.snapshot_that_helps(in_force, has_diverged=has_diverged):
                self.raft.request_snapshot(index)

    def fetch(self, fetch: Fetch, now: Micros) -> None:
        """Fetch the snapshot that the core asks for, unless that would skip the check of the replay."""
        if self.replay.may_fetch():
            self.replay.before_fetch(fetch.last.index)
            self.fetcher.begin(fetch)
        else:
            self.raft.fetch_failed(now)

    def _needs_events(self) -> bool:
        """Return whether to copy a peer's events with its snapshot. A fenced replica would delete them."""
        # In a deployment every node may go through a snapshot, and then none would have the events before it.
        is_deploying = bool(self.standings & {Standing.STANDBY, Standing.HALTED})
        is_placed = self.context.wal.listed.placement_of(self.group) is not None
        return (is_deploying or is_placed) and not self._fence.active

    def install(self, meta: SnapshotMeta) -> None:
        """Restore the fetched snapshot in place of the current state."""
        fetched = self.fetcher.last_fetched
        assert fetched is not None, "the core requests an install, but no snapshot was fetched"
        assert fetched.meta == meta, f"{meta} is to be installed, fetched was {fetched}"
        self._restorer.install(fetched)
        self.replay.on_install(meta.last.index)

    # -- saving

    def snapshot_for_crossing(self, at: EntryId) -> None:
        """Take a snapshot at a crossing's mark, for the standbys that cannot run the old code."""
        if (
            self.applied == at.index > self.raft.state.snapshot.index
            and not self.snapshot_schedule.progress.writing
        ):
            self.snapshot_schedule.request(by_capture=True)

    async def snapshot_before_stop(self) -> None:
        """Stop applying a user's class, and take a snapshot of all that was applied.

        The next start may have other code, libraries or settings, in which no replay is sure to give this state.
        """
        queue, schedule = self.apply_queue, self.snapshot_schedule
        # Until the log names its code, nothing would compare the snapshot with the class that restores it.
        if self.applier.gate.deployment is None or not (
            self.applier.gate.checks_code and self.applier.gate.code.id
        ):
            return
        if self.marks.has_no_past and self.context.hash_seeds.awaits_restart:
            return  # `__init__` must run again, under the cluster's hash seed
        await self._apply_whole_log()
        queue.is_frozen = True
        if len(self.raft.state.membership.quorum.voters) > 1:
            self.raft.allow_leading(False, "it is stopping", self.context.clock.monotonic())
            self.context.schedule_full_run()
        schedule.abort()  # a snapshot of an earlier state would only delay this one
        while not (queue.is_between_entries and not schedule.progress.writing):
            if self._is_unsavable:
                return
            await asyncio.sleep(_POLL_SECONDS)
        if not self._is_unsavable and self.applied > self.raft.state.snapshot.index:
            await schedule.take_last(self.replay.last_state)
            self.replay.on_stop_snapshot(self.applied)
        if not self._is_unsavable and self.applied == self.raft.state.snapshot.index:
            self.replay.on_clean_stop()

    async def _apply_whole_log(self) -> None:
        """As a leader, append nothing more, such as timers, and apply what the next release would have to replay."""
        state, clock = self.raft.state, self.context.clock
        self.raft.constrain(holds_log=True)
        until = clock.monotonic() + 2 * state.settings.election_timeout  # the followers may be stopping too
        while self.raft.leads and self.applied < state.log.last.index and not self.apply_queue.stopped:
            if self._is_unsavable or clock.monotonic() >= until:
                return
            await asyncio.sleep(_POLL_SECONDS)

    @property
    def _is_unsavable(self) -> bool:
        return not (self.may.save and self.may.compact) or self.apply_queue.overruns(
            self.context.clock.monotonic()
        )

    def _take_snapshot(self, now: Micros) -> None:
        schedule, may, work = self.snapshot_schedule, self.may, None
        if may.share and not self.apply_queue.is_frozen and (work := schedule.begin_copy(now)) is not None:
            self.context.start_background(work)
        if work is not None or not may.save or self.apply_queue.is_frozen:
            return
        if not may.compact:
            if self.apply_queue.is_between_entries:
                work = schedule.begin_export(now, self.replay.last_state)
        elif schedule.due(now) and self.apply_queue.is_between_entries:
            work = schedule.begin_snapshot(now, self.replay.last_state)
        if work is not None:
            self.context.start_background(work)
