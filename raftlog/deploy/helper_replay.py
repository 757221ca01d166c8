"""`HelperReplay`: a standby's replay of the log with a helper, and the verification of that replay."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from raftlog.core.deployment import (
    Code,
    Crossing,
    Deployment,
    Marked,
    record_in,
)
from raftlog.core.entry import Entry
from raftlog.core.ids import Index, Micros
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.deploy.codes import Helper
from raftlog.deploy.taking_over.old_state import Progress
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.builtin.secret_table import has_calls
from raftlog.machine.event import Emitted
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.node.results.expected_results import ExpectedResults, OtherHistory
from raftlog.node.state.replica_state import ReplicaState
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.storage.snapshots import Manifest

STORAGE_ERRORS: Final = DiskError, LogDamaged, CompactedLog, LocalFailure, OSError

type Approval = Callable[[AsyncIterator[bytes | SharedFile]], Awaitable[bool]]
_Withheld = deque[tuple[Index, Sequence[Emitted], int]]


class Unproved(OldCodeUnusable):
    """A replay cannot be shown to give what was acknowledged, so that repeating it is useless."""


class Differs(Unproved):
    """A replay contradicts what was acknowledged."""


class HelperReplay:
    """Applies a replica's entries with a helper, and tracks how much of the helper's state has been verified."""

    def __init__(
        self,
        replica: ReplicaState,
        helper: Helper,
        base: Manifest | None,
        expected: ExpectedResults | None,
        events: ReplayEvents,
        on_deployment: Callable[[Deployment | None], None],
    ) -> None:
        self._replica, self._context, self._queue = replica, replica.context, replica.apply_queue
        self._events = events
        self._on_deployment = on_deployment
        self.busy_since: Micros | None = None
        """When the helper got the entries that it is applying."""
        self.helper = helper
        self._expected = expected
        self._meta = None if base is None else base.meta
        """The last entry that the state includes; None for the initial state."""
        self._digest = 0 if base is None else base.digest
        self.marked: Marked | None = None
        self.next_code: Code | None = None
        """The code of the next entry, once the helper has refused that entry."""
        self.is_exact = True
        """Whether the helper has run all entries with their own sources and environment."""
        self._withheld = _Withheld()
        """The index, the events and their size, for each entry whose results have yet to be verified."""
        self.doubtful_at: Index = 0
        """The last entry with a failure that may be this host's alone."""
        self._last_command: Index = 0
        self.results_to = self.state_to = self.index
        """The indexes up to which a snapshot, the node's own records or the log's digests vouch for the replay."""

    @property
    def index(self) -> Index:
        return 0 if self._meta is None else self._meta.last.index

    @property
    def verified_to(self) -> Index:
        return min(self.results_to, self.state_to)

    @property
    def is_reliable(self) -> bool:
        """Whether the state may replace that of a node which has really run the commands."""
        return self.is_exact or self.verified_to >= self.index

    @property
    def trusted_to(self) -> Index:
        """The index up to which subscribers may get the events."""
        return self.index if self.is_exact and self.doubtful_at <= self.results_to else self.results_to

    def run_as(self, code: Code) -> None:
        """Note that the helper runs the entries of a code."""
        self.is_exact &= self.helper.code is not None and self.helper.code.may_run(code)

    def compare(self, marked: Marked | None, whose: str) -> None:
        """Compare the helper's digests at its last mark with digests that it has not seen. Raises Differs."""
        if marked is not None and self.marked is not None and (kind := self.marked.difference(marked)):
            raise Differs(f"the old code no longer gives {whose} {kind} here")
        self._confirm(marked, self.index)

    async def apply(self, entries: Sequence[Entry]) -> None:
        """Pass entries to the helper, check their outcome, and publish their events."""
        states = () if self._expected is None else self._expected.states
        self.busy_since = self._context.clock.monotonic()
        progress = await self.helper.apply(entries, [each.index for each in entries if each.index in states])
        self.busy_since, self.marked = None, progress.marked
        for entry, replayed in zip(entries, progress.replayed, strict=False):
            self._check(entry, progress, entry.index - entries[0].index)
            self._meta = SnapshotMeta(
                entry.id, self._replica.raft.state.membership_at(entry.index), entry.log_time
            )
            self._digest = replayed.digest
            if replayed.may_have_diverged:
                self.doubtful_at = entry.index
            self._queue.on_followed(entry.index)
            if self._queue.events is not None:
                self._withheld.append((entry.index, replayed.emitted, replayed.emitted_size))
            self._replica.report_applied(entry, replayed.digest, self._context.clock.monotonic())
        if progress.replayed and progress.deployment is not None:
            self.run_as(progress.deployment.code)
        if (
            progress.next_code is not None
            and (switch := record_in(entries[len(progress.replayed)])) is not None
        ):
            self._confirm(switch.marked, self.index)  # the helper compares the digests before the code
        self._events.publish(self._withheld, self.trusted_to)
        self._on_deployment(progress.deployment)
        if progress.groups is not None:
            self._replica.applier.adopt_group_list(progress.groups)
        self._context.schedule_full_run()
        # The entries before a difference were applied, so their progress is noted first.
        if progress.difference:
            raise Differs(progress.difference)
        if progress.needed_hash_seed:
            self._context.hash_seeds.learn(progress.needed_hash_seed)
            await asyncio.Event().wait()  # until the node restarts
        self.next_code = progress.next_code

    def needs_proof_to(self, crossing: Crossing) -> Index:
        """Return the index to verify. Nobody has seen the outcome of commands after a clean stop of all nodes."""
        return (crossing.is_complete and crossing.acknowledged_to) or self.index

    def describe_doubt(self, crossing: Crossing) -> str:
        """Say which acknowledged outcomes the leader's replay may have changed unnoticed, or return ""."""
        needed, verified_to = self.needs_proof_to(crossing), self.verified_to
        if not self._replica.raft.leads or self.is_exact or verified_to >= needed:
            return ""
        return (
            f"no node was running the code in force, so the entries {verified_to + 1} to {needed} were replayed in "
            "another environment. No recorded result has changed, but no digest confirms the state: check your data"
        )

    async def store(self, approve: Approval | None) -> Manifest | None:
        """Store the helper's state as a snapshot. Return None if `approve` returns False after reading the stream."""
        assert self._meta is not None, "the initial state needs no snapshot"
        snapshots = self._context.wal.snapshots
        writer = snapshots.begin(self._replica.applier.group, self._meta, id := snapshots.new_id())

        async def written() -> AsyncIterator[bytes | SharedFile]:
            async for piece in self.helper.write():
                await writer.write(piece)
                yield piece

        manifest = None
        try:
            if approve is None:
                async for _ in written():
                    pass
            elif not await approve(written()):
                return None
            # The entries that the snapshot covers are never replayed, so their events must be on disk first.
            self._events.publish(self._withheld, self.index)
            if self._queue.events is not None:
                await self._queue.events.flush()
            manifest = await writer.commit(self._digest)
        except STORAGE_ERRORS:
            await self._events.take_back(self.trusted_to)  # the next replay may have another outcome
            raise
        finally:
            if manifest is None:
                with suppress(DiskError):
                    await snapshots.remove_attempt(id)
        return manifest

    def _check(self, entry: Entry, progress: Progress, position: int) -> None:
        """Compare an entry's outcome with the node's own records. The helper has compared it with the log's."""
        replayed, expected = progress.replayed[position], self._expected
        self._advance(entry)
        if (record := record_in(entry)) is not None:
            self._confirm(record.marked, entry.index)
        if expected is None:
            return
        try:
            mismatch = expected.compare(entry, replayed.results, replayed.digest, replayed.state, {})
        except OtherHistory:
            self._expected = None
            return
        if mismatch is not None:
            raise Differs(f"{mismatch.text}. {self._replica.replay.describe_changes()}".removesuffix(". "))
        self.results_to = max(self.results_to, expected.results_equal_at)
        self.state_to = max(self.state_to, expected.state_equal_at)

    def _advance(self, entry: Entry) -> None:
        """Note the next entry. One without commands is as well verified as the entry before it."""
        if has_calls(entry):
            self._last_command = entry.index
        else:
            self.results_to += self.results_to == entry.index - 1
            self.state_to += self.state_to == entry.index - 1

    def _confirm(self, logged: Marked | None, at: Index) -> None:
        """Note that the replay, which is at the index `at`, was compared with the digests of a mark."""
        if logged is None or self.marked is None or self.marked.index < logged.index:
            return
        index = at if self._last_command < logged.index else logged.index
        if logged.results is not None:
            self.results_to = max(self.results_to, index)
        if self.marked.can_compare_state(logged):
            self.state_to = max(self.state_to, index)


class ReplayEvents:
    """Adds the events of a standby's replays to the node's stream, and removes those of a failed replay."""

    def __init__(self, replica: ReplicaState) -> None:
        self._queue = replica.apply_queue
        self._published_to: Index = 0
        """The last entry whose events a replay has added to the node's stream. A retry does not add them again."""

    def publish(self, withheld: _Withheld, last: Index) -> None:
        """Move the events up to an index to the node's stream."""
        while withheld and withheld[0][0] <= last and (events := self._queue.events) is not None:
            if (index := withheld[0][0]) == events.end.index:
                self._published_to = index
            events.add_events(*withheld.popleft())

    async def take_back(self, after: Index) -> None:
        """Remove a failed replay's events after an index. They come with the next replay, or with a peer's snapshot."""
        if self._published_to > after and self._queue.events is not None:
            await self._queue.events.take_back(after + 1)
