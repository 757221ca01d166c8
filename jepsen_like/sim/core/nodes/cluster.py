"""The simulated cluster of the core tier, which starts, crashes, pauses and resumes nodes.

The core tier is the simulator that runs bare Raft cores instead of whole nodes. `Cluster` builds a new core from a
node's durable state at each start, and decides which unsynced writes survive a crash. `Cluster` also damages and
wipes disks, and hangs nodes: a hung node keeps running, but does not read the network.
"""

from collections import deque

from jepsen_like.sim.core.checks import RESERVE
from jepsen_like.sim.core.clients.oracle import ClientOracle
from jepsen_like.sim.core.clients.requests import OutcomeUnknown
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nodes.driver import Driver
from jepsen_like.sim.core.nodes.host import Host, Postponed, Process, first_membership
from jepsen_like.sim.core.nodes.requests import RequestHandler
from jepsen_like.sim.core.registers import Registers
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.notation import hard_state_text
from raftlog.core.ids import GroupId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.persistent_state import empty_log
from raftlog.core.raft import Raft

GROUP = GroupId(7)


class Cluster:
    """The lifecycle of all nodes of a run, including non-members."""

    def __init__(self, context: CoreContext, oracle: ClientOracle) -> None:
        self._context = context
        self._timeline = context.timeline
        self._crashes = context.plan.random("crashes")
        self._resets = context.plan.random("resets")
        self.driver = Driver(context, oracle)
        self.request_handler = RequestHandler(context, self.driver.perform_ready)

    @property
    def leader(self) -> Host | None:
        """The leader with the highest term, or None. Stale leaders of earlier terms may exist too."""
        leading = [
            (host.process.view.state.term, host)
            for host in self._context.hosts.values()
            if host.process is not None and host.process.core.leads
        ]
        return max(leading, key=lambda pair: pair[0])[1] if leading else None

    @property
    def committed_membership(self) -> MembershipAt:
        """The newest committed membership."""
        return self._context.checks.safety.log.membership

    @property
    def possible_memberships(self) -> list[Membership]:
        """The newest committed membership, and all later memberships that may still be committed."""
        return self._context.checks.safety.possible_memberships()

    # -- start and crash

    def start_all(self) -> None:
        """Start the processes of all nodes."""
        for host in self._context.hosts.values():
            self.start(host)

    def start(self, host: Host) -> None:
        """Start a node's process from the durable contents of its disk."""
        assert host.process is None, f"{host.name} is up already"
        context, now = self._context, self._timeline.now
        host.transfer_requested = False
        host.boots += 1
        core = self._create_core(host)
        host.process = process = Process(host, core, CoreView(core), Registers(), host.boots)
        self.driver.snapshots.restore(process)
        context.trace.event("start", host.id)
        if host.boots > 1:
            context.counts["event/restart"] += 1
        disk = host.store.durable
        context.trace.describe(
            host.name, "start", f"{host.name} starts with {disk.last}, {hard_state_text(disk.hard_state)}"
        )
        context.checks.started(process, now)
        # The clock may have drifted past several deadlines of this core: the first tick tells it the time.
        self.driver.perform_ready(process)
        self.report_disk_space(host)

    def _create_core(self, host: Host) -> Raft:
        plan, recovered = self._context.plan, host.store.open()
        if recovered.last == 0 and recovered.hard_state.term == 0:
            recovered = empty_log(first_membership(plan))
        now = host.clock.monotonic(self._timeline.now)
        core = Raft(
            node=host.id,
            group=GROUP,
            recovered=recovered,
            settings=plan.settings,
            random=plan.random(f"{host.name}/{host.boots}"),
            now=now,
            versions=host.versions,
        )
        if plan.slot is not None:
            core.set_slot(plan.slot, now)
        return core

    def crash(self, host: Host, *, power: bool) -> None:
        """Kill a node's process. If the `power` fails, only a random prefix of the unsynced writes survives."""
        process, context = host.running, self._context
        pending = len(host.store.pending)
        keeping = self._crashes.randrange(pending + 1) if power else pending
        context.trace.event("crash", host.id, keeping, pending)
        lost = f", {pending - keeping} of {pending} writes lost" if pending else ""
        context.trace.describe(
            host.name, "crash", f"{host.name} {'loses power' if power else 'is killed'}{lost}"
        )
        host.process = None
        host.paused_until = host.hung_until = 0
        if host.store.crash(keeping):
            context.counts["effect/lost-writes"] += 1
        context.checks.safety.crashed(host.id)
        if power:
            host.clock.reboot(context.plan.started, self._timeline.now)
        reads = [*process.reads.values(), *(request for _, request in process.released)]
        commands = [request for at in process.proposals.values() for _, request in at]
        for request in reads + commands:
            context.respond(request, OutcomeUnknown())
        if context.plan.resets != "none" and not power:
            for observer in context.hosts.values():
                self.report_loss(observer, host)

    def report_loss(self, observer: Host, lost: Host) -> None:
        """Tell a node soon that it has lost its connections to a peer, which may be alive or back by then."""
        if observer.process is not None:
            delay = self._resets.randrange(self._resets.choice((1_000, 10_000, 300_000)))
            self._timeline.at(self._timeline.now + delay, self._deliver_loss, observer.process, lost)

    def _deliver_loss(self, process: Process, lost: Host) -> None:
        if process.defer_if_stopped(self._deliver_loss, process, lost) or process.core.leader != lost.id:
            return
        self._context.trace.event("reset", process.host.id, lost.id)
        self._context.counts["event/leader-lost" if lost.process is None else "event/live-leader-lost"] += 1
        process.core.peer_lost(lost.id, process.host.clock.monotonic(self._timeline.now))
        self.driver.perform_ready(process)

    def wipe(self, host: Host) -> None:
        """Destroy a node's disk permanently. The invariant checks still remember what the node has promised."""
        if host.process is not None:
            self.crash(host, power=True)
        host.wiped = True
        self._context.trace.event("wipe", host.id)

    def damage(self, host: Host, place: float) -> str:
        """Truncate the log of a stopped node at the fraction `place` of its length.

        Return a description of the lost entries, or an empty string if the log was empty.
        """
        disk = host.store.durable
        if not disk.entries:
            return ""
        first = disk.entries[min(int(place * len(disk.entries)), len(disk.entries) - 1)]
        last = disk.last
        self._context.checks.safety.damaged(host.id, disk.copy())
        disk.damage(first.index)
        self._context.trace.event("damage", host.id, first.index)
        return f"{host.name} loses {first.id} to {last}"

    def report_disk_space(self, host: Host) -> None:
        """Tell a node whether its disk is full, if that has changed. A paused node is told when it resumes."""
        process, now = host.process, self._timeline.now
        full = host.full_until > now
        if process is None or process.paused or full is (process.core.state.disk.room is not None):
            return
        self._context.trace.event("room", host.id, full)
        self._context.checks.disk_space.space_reported(host.id, full=full)
        process.core.disk_room(RESERVE if full else None, host.clock.monotonic(now))
        self.driver.perform_ready(process)

    # -- pause and hang

    def pause(self, host: Host) -> None:
        """Freeze a node. Incoming messages and completed work are queued until the node resumes."""
        host.running.paused = True
        self._context.trace.event("pause", host.id)

    def resume(self, host: Host) -> None:
        """Resume a paused node, which first handles its completed work and then the queued messages."""
        process = host.running
        process.paused = False
        self._context.trace.event("resume", host.id)
        self._run_postponed(process, process.waiting)
        self.report_disk_space(host)
        self.driver.ticks.reschedule(host.process)
        if not process.hung:
            self._run_postponed(process, process.unread)

    def hang(self, host: Host) -> None:
        """Stop a node from reading the network."""
        host.running.hung = True
        self._context.trace.event("hang", host.id)

    def unhang(self, host: Host) -> None:
        """Let a node read the network again, beginning with what has arrived meanwhile."""
        process = host.running
        process.hung = False
        self._context.trace.event("unhang", host.id)
        if not process.paused:
            self._run_postponed(process, process.unread)

    def _run_postponed(self, process: Process, queue: deque[Postponed]) -> None:
        while queue and not process.ended:
            act, arguments = queue.popleft()
            act(*arguments)
