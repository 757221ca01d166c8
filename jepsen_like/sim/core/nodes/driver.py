"""The driver of all simulated nodes: after each input of a core it performs what the core asks for (`Ready`)."""

from collections.abc import Sequence

from jepsen_like.sim.core.clients.oracle import Oracle
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nodes.applying import Applying
from jepsen_like.sim.core.nodes.delivery import Delivery
from jepsen_like.sim.core.nodes.disks import Disks
from jepsen_like.sim.core.nodes.host import NEVER, Host, PerformReady, Process
from jepsen_like.sim.core.nodes.snapshots import Snapshots
from jepsen_like.sim.event_text import event_text
from jepsen_like.sim.faults import NEXT_RELEASE
from jepsen_like.sim.image import Write
from jepsen_like.sim.ready import ReadyPerformer
from jepsen_like.sim.trace import Kind
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from raftlog.core.message import Message
from raftlog.core.ready import (
    STEPPED_DOWN,
    Event,
    Fenced,
    LeftGroup,
    MembershipChanged,
    Ready,
    ReleaseOutdated,
    RoleChanged,
    StatesDiffer,
    TransferEnded,
    Unfenced,
)


class Driver:
    """Everything is performed at once, except for syncs, reads from disk, applying and snapshots, which take time."""

    def __init__(self, context: CoreContext, oracle: Oracle) -> None:
        chance = context.plan.random("disks").random
        self._context = context
        self.ticks = Ticks(context, self.perform_ready)
        self.delivery = Delivery(context, self.perform_ready)
        self.snapshots = Snapshots(context, self.perform_ready)
        disks = Disks(context, self.perform_ready, self.delivery.send, chance)
        applying = Applying(context, self.perform_ready, self.snapshots, oracle, chance)
        self._performer: ReadyPerformer[Process] = ReadyPerformer(
            report=lambda process, events: record_events(context, process.host, events),
            check_message=self._check_message,
            check_write=self._check_write,
            send=lambda process, messages: self.delivery.send(messages),
            has_pending_writes=lambda process: bool(process.host.store.pending),
            write=disks.write,
            load=disks.load,
            install=self.snapshots.install,
            apply=applying.apply,
            answer=applying.answer,
            fetch=self.snapshots.fetch,
            take_snapshot=self.snapshots.request,
            mark=self.snapshots.mark,
        )

    def perform_ready(self, process: Process) -> None:
        """Perform what a core asks for until it asks for nothing more, and check the invariants."""
        core, host = process.core, process.host
        checks, trace = self._context.checks, self._context.trace
        before = checks.safety.commit_index(host.id)
        checks.after_input(host.id, self._context.timeline.now)
        rounds = 0
        while core.has_ready:
            self._performer.perform(process, _take_ready(process))
            rounds += 1
            assert rounds < 10_000, f"{host.name} never stops asking"
        process.crowded = False
        checks.safety.wrote_everything(host.id)
        if core.deadline < process.tick_shows:
            self.ticks.schedule(process)
        if trace.watch is not None and (committed := checks.safety.commit_index(host.id)) > before:
            trace.describe(host.name, "commit", f"{host.name} committed {committed}")

    def _check_message(self, process: Process, message: Message) -> None:
        self._context.checks.message_made(process, message, self._context.timeline.now)

    def _check_write(self, process: Process, write: Write) -> None:
        if self._context.checks.write_queued(process, write):
            self._context.counts["event/conflict-truncated"] += 1


MOST_TICKS = 3
"""Ticks at one moment: a single voter that steps down campaigns again at once, and no change needs more."""


class Ticks:
    """One tick at most is scheduled for a process that is not paused."""

    def __init__(self, context: CoreContext, perform_ready: PerformReady) -> None:
        self._context = context
        self._timeline = context.timeline
        self._perform_ready = perform_ready

    def schedule(self, process: Process) -> None:
        """Schedule the next tick, unless an earlier one is scheduled: that one schedules the next."""
        deadline = process.core.deadline
        if deadline < process.tick_shows and not process.paused:
            due = process.host.clock.true(deadline, self._timeline.now)
            process.tick_shows, process.tick_at = deadline, due
            self._timeline.at(due, self._tick, process, due)

    def reschedule(self, process: Process | None) -> None:
        """Schedule the tick anew: the clock has changed its rate, or the node was paused."""
        if process is not None:
            process.tick_at = process.tick_shows = NEVER
            self.schedule(process)

    def _tick(self, process: Process, due: Micros) -> None:
        if process.ended or process.tick_at != due:
            return
        process.tick_at = process.tick_shows = NEVER
        if not process.paused and not self._tick_if_due(process):
            self.schedule(process)

    def _tick_if_due(self, process: Process) -> bool:
        now, core, host, checks = self._timeline.now, process.core, process.host, self._context.checks
        shows = host.clock.monotonic(now)
        if core.deadline > shows:
            return False
        for _ in range(MOST_TICKS):
            self._context.trace.event("tick", host.id)
            checks.elections.before_tick(host.id)
            core.tick(shows, host.clock.wall(now))
            self._perform_ready(process)
            checks.elections.after_tick(host.id, now)
            checks.disk_space.after_tick(host.id, process.view)
            if core.deadline > shows:
                return True
        raise AssertionError(
            f"{host.name} is due at {core.deadline} again after {MOST_TICKS} ticks at {shows}"
        )


def record_events(context: CoreContext, host: Host, events: Sequence[Event]) -> None:
    """Record what a core has reported.

    Raises:
        Violation: it takes another replica's state for a different one. In this tier all states are equal.
    """
    for event in events:
        if isinstance(event, StatesDiffer | Fenced | Unfenced):
            raise Violation("I5", f"{host.name} takes equal states for different ones: {event}")
        _count(context, host, event)
        if isinstance(event, RoleChanged) and event.role == "leader":
            context.on_elected(host)
        kind: Kind = "role" if isinstance(event, RoleChanged) else "event"
        context.trace.describe(host.name, kind, event_text(host.id, event))


def _count(context: CoreContext, host: Host, event: Event) -> None:
    counts = context.counts
    match event:
        case MembershipChanged(at=index, membership=membership, committed=committed):
            if committed:
                context.checks.requested_changes.committed(index, membership)
            kind = "joint" if membership.joint else "membership"
            counts[f"event/{kind}-{'decided' if committed else 'in-force'}"] += 1
            if committed and membership.versions == NEXT_RELEASE:
                counts["event/level-risen"] += 1
        case LeftGroup():
            counts["event/left-group"] += 1
        case ReleaseOutdated():
            counts["event/stands-still"] += 1
        case TransferEnded() if not host.transfer_requested:
            counts["event/wish-followed"] += 1
        case TransferEnded(reason=reason):
            host.transfer_requested = False
            counts["event/hand-over-done" if reason == STEPPED_DOWN else "event/hand-over-failed"] += 1
        case _:
            pass


def _take_ready(process: Process) -> Ready:
    """A node takes one after its inputs, and asks for no second one."""
    ready = process.core.ready()
    assert not process.core.has_ready, f"{process.host.name} has effects that its Ready left out"
    return ready
