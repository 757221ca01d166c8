"""Snapshots in the core tier: taking, fetching and restoring them, and compacting the log.

The core tier is the simulator that runs bare Raft cores instead of whole nodes. A core does no I/O, so `Snapshots`
does this work in virtual time and reports the results to the core. A crash drops unfinished work, a pause or a disk
stall defers the work, and some fetches fail at random.
"""

from collections.abc import Callable, Sequence

from jepsen_like.sim.core.clients.requests import OutcomeUnknown
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nodes.host import Host, PerformReady, Process
from jepsen_like.sim.core.registers import Registers
from jepsen_like.sim.disk_image import Snapshot
from jepsen_like.sim.notation import node_text
from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Micros
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.ready import Fetch, Ready

FETCH_FAILURE_RATE = 0.1
"""The probability that a snapshot fetch fails."""
MAX_REPORT_DELAY = 5_000
"""The max delay between storing a fetched snapshot and telling the core, which leaves room for a crash."""


class Snapshots:
    """The component that takes, transfers and installs the snapshots of all simulated nodes.

    A snapshot is durable once it is complete; a crash loses an incomplete snapshot.

    Invariants: a host writes one snapshot at a time; the state in a snapshot never changes.
    """

    def __init__(self, context: CoreContext, perform_ready: PerformReady) -> None:
        self._context = context
        self._timeline, self._counts = context.timeline, context.counts
        self._perform_ready = perform_ready
        self._policy = context.plan.snapshot
        self._random = context.plan.random("snapshots")
        self._max_transfer_time: Micros = self._policy.slow
        """The max transfer time of a fetched snapshot."""

    # -- taking

    def snapshot_if_due(self, process: Process, last: Entry) -> None:
        """Begin a snapshot if one is due now that the host has applied all entries up to `last`."""
        every = self._policy.entries
        is_due = process.snapshot_wanted or (every and last.index - process.captured >= every)
        if process.capturing or not is_due:
            return
        process.snapshot_wanted = False
        membership = process.core.state.membership_at(last.index)
        snapshot = Snapshot(
            SnapshotMeta(last.id, membership, last.log_time), process.machine.digest, process.machine.copy()
        )
        process.capturing, process.captured = True, last.index
        self._timeline.at(self._completion_time(process.host), self._finish_writing, process, snapshot)

    def request(self, process: Process) -> None:
        """Take a snapshot now if there are newly applied entries, or else after the next entry is applied."""
        process.snapshot_wanted = True
        last = process.host.store.written.entry_at(process.machine.applied)
        if last is not None and last.index > process.captured:
            self.snapshot_if_due(process, last)

    def _finish_writing(self, process: Process, snapshot: Snapshot) -> None:
        if self._postponed(process, self._finish_writing, snapshot):
            return
        process.capturing = False
        host, at = process.host, snapshot.meta.last
        self._context.trace.event("snapshot", host.id, at.index)
        self._counts["event/snapshot-taken"] += 1
        self._describe(host, f"{host.name} has a snapshot at {at}")
        self._store(host, snapshot)
        process.core.snapshot_taken(at, host.clock.monotonic(self._timeline.now))
        self._compact(process)
        self._perform_ready(process)

    def _compact(self, process: Process) -> None:
        """Compact the log, except for the entries that the plan retains or that connected followers still need.

        A log that has grown too long is compacted even if a follower needs the entries.
        """
        core, host = process.core, process.host
        if host.name in self._policy.whole:
            return
        log = host.store.written
        target = core.state.snapshot.index - self._policy.keep
        if len(log.entries) <= self._policy.most:
            target = min(target, core.role.needed_from - 1)
        entry = log.entry_at(target)
        if entry is not None:
            self._counts["event/log-compacted"] += 1
            core.compact(target, entry.log_time, host.clock.monotonic(self._timeline.now))

    # -- fetching

    def end_slow_transfers(self) -> None:
        """Make all future snapshot transfers instantaneous. Transfers in progress keep their delay."""
        self._max_transfer_time = 0

    def fetch(self, process: Process, fetch: Fetch) -> None:
        """Begin to fetch the snapshot that a core asks for."""
        host = process.host
        self._describe(host, f"{host.name} fetches the state at {fetch.last} from {node_text(fetch.peer)}")
        self._timeline.at(self._completion_time(host), self._start_transfer, process, fetch)

    def _start_transfer(self, process: Process, fetch: Fetch) -> None:
        if self._postponed(process, self._start_transfer, fetch):
            return
        host = process.host
        sources = self._sources(host, fetch.last)
        if not sources or self._random.random() < FETCH_FAILURE_RATE:
            self._context.trace.event("fetch-failed", host.id, fetch.last.index)
            self._counts["event/fetch-failed"] += 1
            process.core.fetch_failed(host.clock.monotonic(self._timeline.now))
            self._perform_ready(process)
            return
        source = self._random.choice(sources)
        snapshot = source.store.durable.snapshot
        assert snapshot is not None, f"{source.name} has no snapshot"
        if not self._max_transfer_time:
            self._finish_transfer(process, source, snapshot)
            return
        due = self._timeline.now + self._random.randrange(self._max_transfer_time)
        self._timeline.at(due, self._finish_transfer, process, source, snapshot)

    def _finish_transfer(self, process: Process, source: Host, snapshot: Snapshot) -> None:
        """Store a fetched snapshot. The source may be down by now, since any other node could have sent the rest."""
        if self._postponed(process, self._finish_transfer, source, snapshot):
            return
        host = process.host
        self._context.trace.event("fetched", host.id, source.id, snapshot.meta.last.index)
        self._describe(host, f"{host.name} has got the state at {snapshot.meta.last} from {source.name}")
        self._store(host, snapshot)
        late = self._random.choice((0, MAX_REPORT_DELAY))
        due = self._timeline.now + self._random.randint(0, late)
        self._timeline.at(due, self._inform_core, process, snapshot)

    def _inform_core(self, process: Process, snapshot: Snapshot) -> None:
        if self._postponed(process, self._inform_core, snapshot):
            return
        host = process.host
        self._context.trace.event("heard", host.id, snapshot.meta.last.index)
        process.fetched = snapshot
        process.core.snapshot_fetched(
            snapshot.meta, snapshot.digest, host.clock.monotonic(self._timeline.now)
        )
        self._perform_ready(process)

    def _sources(self, host: Host, wanted: EntryId) -> Sequence[Host]:
        """Return the running, reachable nodes that have a snapshot at or after `wanted`."""
        link = self._context.network.link
        return [
            source
            for source in self._context.hosts.values()
            if source is not host
            and source.process is not None
            and not (source.process.paused or source.process.hung)
            and source.store.durable.snapshot_index >= max(wanted.index, 1)
            and not link(host.name, source.name).cuts
            and not link(source.name, host.name).cuts
        ]

    def _store(self, host: Host, snapshot: Snapshot) -> None:
        self._context.checks.safety.snapshot_stored(host.id, snapshot)
        host.store.store_snapshot(snapshot)

    # -- restoring

    def restore(self, process: Process) -> None:
        """Restore the state machine of a starting process from its newest snapshot."""
        host = process.host
        snapshot = host.store.durable.snapshot
        if snapshot is not None:
            process.machine, process.captured = _state(snapshot), snapshot.meta.last.index
            now = host.clock.monotonic(self._timeline.now)
            process.core.applied(process.machine.applied, process.machine.digest, now)

    def install(self, process: Process, meta: SnapshotMeta) -> None:
        """Replace the state machine of a running process with the state of the fetched snapshot.

        A snapshot does not contain the results of its commands, so waiting clients get an unknown outcome.
        """
        host, snapshot = process.host, process.fetched
        assert snapshot is not None, f"{host.name} must restore {meta.last}, but has fetched no snapshot"
        assert snapshot.meta == meta, f"{host.name} must restore {meta.last}, but has {snapshot.meta.last}"
        self._counts["event/snapshot-installed"] += 1
        self._describe(host, f"{host.name} restores the state at {meta.last}")
        machine = process.machine = _state(snapshot)
        process.captured = machine.applied
        process.unapplied.clear()
        for index in [index for index in process.proposals if index <= machine.applied]:
            for _, request in process.proposals.pop(index):
                self._context.respond(request, OutcomeUnknown())
        process.respond_to_released_reads(self._context.respond)

    def mark(self, process: Process, ready: Ready) -> None:
        """Record that a node that had lost entries has all committed entries again.

        A `Ready` can also ask to fence a node for a wrong state, which must never happen in the core tier.
        """
        assert ready.healed, f"{process.host.name} is fenced: {ready.fenced}"
        self._counts["event/impaired-healed"] += 1
        process.host.store.heal()
        self._context.checks.safety.healed(process.host.id)

    # -- time

    def _completion_time(self, host: Host) -> Micros:
        return max(self._timeline.now + self._random.choice(self._policy.takes), host.stalled_until)

    def _postponed(self, process: Process, act: Callable[..., None], *arguments: object) -> bool:
        """Return whether `act` must not run now. A crash drops the call; a pause or a disk stall defers it."""
        if process.defer_if_stopped(act, process, *arguments):
            return True
        stalled_until = process.host.stalled_until
        if stalled_until > self._timeline.now:
            self._timeline.at(stalled_until, act, process, *arguments)
            return True
        return False

    def _describe(self, host: Host, text: str) -> None:
        self._context.trace.describe(host.name, "event", text)


def _state(snapshot: Snapshot) -> Registers:
    state = snapshot.state
    assert isinstance(state, Registers), f"expected registers in the snapshot, got {state}"
    return state.copy()
