"""The state of one simulated node: `Host` survives a crash, and `Process` does not."""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from jepsen_like.faults import WallJump
from jepsen_like.sim.core.clients.requests import Done, Request, Response
from jepsen_like.sim.core.environment.clock import Callback, Clock
from jepsen_like.sim.core.environment.disk import SimulatedDisk
from jepsen_like.sim.core.registers import Registers
from jepsen_like.sim.disk_image import DiskImage, Snapshot
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.notation import node_text
from jepsen_like.sim.plan import Plan
from raftlog.core.ids import NOTHING, EntryId, Index, Micros, NodeId, RequestId
from raftlog.core.membership import Member, Membership, MembershipAt
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.core.raft import Raft
from raftlog.core.ready import IndexRange
from raftlog.core.versions import FIRST_RELEASE, LEVEL, Versions

Postponed: TypeAlias = tuple[Callback, tuple[Any, ...]]
"""A deferred call: the function and its arguments."""

NEVER: Micros = 1 << 62


@dataclass(slots=True)
class Process:
    """The volatile state of a simulated node: the Raft core, the state machine and all work in progress.

    Invariants: `waiting` is empty unless the process is paused; `unread` is empty unless the process is paused or
    hung.
    """

    host: Host
    core: Raft
    view: CoreView
    machine: Registers
    boot: int
    syncing: int = 0
    """The number of pending writes that the current sync covers."""
    tick_at: Micros = NEVER
    """The true time of the next scheduled tick."""
    tick_deadline: Micros = NEVER
    """The reading of the node's monotonic clock at the next scheduled tick."""
    paused: bool = False
    hung: bool = False
    waiting: deque[Postponed] = field(default_factory=deque)
    """Completions of the node's own work, such as syncs, that are deferred while the process is paused."""
    unread: deque[Postponed] = field(default_factory=deque)
    """Messages and requests that have arrived and were not read."""
    in_message_batch: bool = False
    """Whether the core got several messages in one batch, so that its output need not respond to the last message."""
    unapplied: deque[IndexRange] = field(default_factory=deque)
    applying: bool = False
    proposals: dict[Index, list[tuple[EntryId, Request]]] = field(default_factory=dict)
    """Requests that wait for the entry at an index. A node that led twice may have proposed twice at one index."""
    reads: dict[RequestId, Request] = field(default_factory=dict)
    """Reads that the core has not released yet."""
    released: list[tuple[Index, Request]] = field(default_factory=list)
    """Reads that wait until the state machine has applied an index."""
    read_count: int = 0
    captured: Index = 0
    """The last index of the newest snapshot that was restored or begun."""
    capturing: bool = False
    """Whether a snapshot is being written."""
    snapshot_wanted: bool = False
    fetched: Snapshot | None = None
    """The last fetched snapshot reported to the core. The disk may hold a newer snapshot that the core did not want."""

    @property
    def ended(self) -> bool:
        """Whether the process has crashed. The host may already run a new process."""
        return self.host.process is not self

    def defer_if_stopped(self, act: Callback, *arguments: Any) -> bool:
        """Return whether a callback must not run now, because the process is crashed or paused.

        A crashed process drops the call. A paused process queues the call until it resumes.
        """
        if self.ended:
            return True
        if self.paused:
            self.waiting.append((act, arguments))
        return self.paused

    def respond_to_released_reads(self, answer: Callable[[Request, Response], None]) -> None:
        """Answer the released reads whose index the state machine has applied."""
        if not self.released:
            return
        values, applied = self.machine.values, self.machine.applied
        due = [request for index, request in self.released if index <= applied]
        self.released = [pair for pair in self.released if pair[0] > applied]
        for request in due:
            answer(request, Done(value=values.get(request.key)))


@dataclass(slots=True)
class Host:
    """The state of a simulated node that survives a crash: its clock, its disk and the active faults."""

    id: NodeId
    name: str
    clock: Clock
    store: SimulatedDisk
    process: Process | None = None
    boots: int = 0
    sent: int = 0
    """The number of messages sent, including lost messages."""
    versions: Versions = FIRST_RELEASE
    """The versions that the host's next process supports."""
    transfer_requested: bool = False
    """Whether an operator, rather than the node itself, started the current leadership transfer."""
    wiped: bool = False
    """Whether the disk is permanently lost. The node never restarts; `store` remains for the invariant checks."""
    down_until: Micros = 0
    paused_until: Micros = 0
    hung_until: Micros = 0
    stalled_until: Micros = 0
    full_until: Micros = 0
    slow_until: Micros = 0
    latency: Micros = 0
    """The duration of a sync while the disk is slow."""
    drifts_until: Micros = 0

    @property
    def running(self) -> Process:
        """The process of a host that is known to be up."""
        assert self.process is not None, f"{self.name} is down"
        return self.process


PerformReady: TypeAlias = Callable[[Process], None]
"""A callback that performs all effects that a core requests after an input (`Driver.perform_ready`)."""


def first_membership(plan: Plan) -> Membership:
    """Return the membership that the cluster of a plan starts with."""
    ids = [NodeId(number) for number in range(1, plan.voters + plan.learners + 1)]
    priorities = dict(zip(ids, plan.priorities, strict=False))
    members = tuple(Member(id, f"n{id}", "", "", priority=priorities.get(id, 0)) for id in ids)
    # Log time follows a clock that is set, and nodes act on resets, only in the current release.
    sets_clocks = any(isinstance(fault, WallJump) for fault in plan.faults)
    versions = Versions(LEVEL) if sets_clocks or plan.resets != "none" else FIRST_RELEASE
    return Membership(tuple(ids[: plan.voters]), (), tuple(ids[plan.voters :]), members, versions=versions)


def create_hosts(plan: Plan) -> Mapping[NodeId, Host]:
    """Create the hosts of a plan, with empty disks. Non-members also know the first membership."""
    random, membership = plan.random("clocks"), first_membership(plan)
    hosts = {}
    for node in map(NodeId, range(1, len(plan.names) + 1)):
        image = DiskImage(SnapshotMeta(NOTHING, MembershipAt(0, membership)), HardState())
        clock = Clock(
            plan.started + random.randrange(1_000_000), wall_ahead=random.randrange(-500_000, 500_000)
        )
        hosts[node] = Host(node, node_text(node), clock, SimulatedDisk(image), versions=membership.versions)
    return hosts
