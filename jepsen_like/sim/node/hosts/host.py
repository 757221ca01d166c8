"""A simulated host: starts, stops and kills its node's process, and checks that faults explain each crash."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextvars import Context
from functools import partial
from typing import NamedTuple

from jepsen_like.sim.machines.kv_v1 import DIVISION_ERRORS, LOCAL_ERRORS
from jepsen_like.sim.machines.library import LIBRARY
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.integrity import DiskIntegrity
from jepsen_like.sim.node.disks.snapshot_states import SnapshotStates
from jepsen_like.sim.node.hosts.hardware import DEFAULT_OUTAGE, Hardware
from jepsen_like.sim.node.hosts.observed_node import ObservedNode
from jepsen_like.sim.node.hosts.process import Process
from jepsen_like.sim.verdict import Violation
from raftlog.admin.members.discovery import MajorityWiped
from raftlog.core.entry import EntryKind
from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.core.membership import decode_membership
from raftlog.core.raft import Raft
from raftlog.core.versions import OutdatedRelease
from raftlog.node.membership import removal
from raftlog.recovery.archive_registry import ArchiveRegistry
from raftlog.recovery.extension import Recovery
from raftlog.server.errors import CannotServe
from raftlog.storage import DiskError, DiskFull, LogDamaged, StorageRefused
from raftlog.testing.disk import SimDisk
from raftlog.testing.server import SimServer
from raftlog.util.failpoints import FailpointCrash, FailpointError, Failpoints, Rule
from raftlog.util.tracebacks import leaf_errors


class RemovedDisk(NamedTuple):
    """A disk that was taken out of its host, with the id of its node."""

    id: NodeId
    disk: SimDisk
    integrity: DiskIntegrity


class Host(Hardware):
    """A simulated computer that runs one node.

    Invariants:
    - A host has at most one process at a time.
    - A host starts no process if it is `abandoned`, or lost for a reason other than a wipe.
    """

    def __init__(
        self,
        context: NodeTierContext,
        states: SnapshotStates,
        on_poison: Callable[[NodeId, GroupId, int, int], None],
        name: str,
        id: NodeId,
        *,
        non_member: bool = False,
    ) -> None:
        """Create a stopped host. `on_poison` is an `OnPoison` that gets the node's id first."""
        super().__init__(context, states, name, id, non_member=non_member)
        self._on_poison = on_poison
        self.lost_reason = ""
        """Why the host's node is permanently lost, or "" if the node is not lost."""
        self.abandoned = False
        """Whether the recovery phase deliberately leaves this host broken."""
        self.pause_faults: set[int] = set()
        """The serial numbers of the faults that pause the process. Killing the process clears them."""
        self.hang_faults: set[int] = set()
        """The serial numbers of the hangs and pauses that keep the process from reading the network."""
        self.may_find_majority_wiped = False
        """Whether most voters have lost their disks at some time, so that an empty node may give up."""
        self.has_lost_power = False
        self._boots = 0
        self._process: Process | None = None
        self._ending: asyncio.Task[None] | None = None
        """The task of a killed process, which may still be unwinding."""

    @property
    def is_running(self) -> bool:
        """Whether the host has a process, including a process that is starting or stopping."""
        return self._process is not None

    @property
    def node(self) -> ObservedNode | None:
        """The host's node, or None until the node is serving."""
        return None if self._process is None else self._process.node

    @property
    def server(self) -> SimServer | None:
        """The host's server, or None until the node is serving."""
        return None if self._process is None or self.node is None else self._process.server

    @property
    def archives(self) -> ArchiveRegistry | None:
        """The process's view of the cluster's archives, or None unless the node is serving."""
        return (
            None
            if self.server is None
            else next(each for each in self.server.extensions if isinstance(each, Recovery)).archives
        )

    @property
    def class_indexes(self) -> Mapping[GroupId, int]:
        """The index of the class that the process has loaded for each group."""
        return {} if self._process is None else self._process.class_indexes

    def core_of(self, group: GroupId) -> Raft | None:
        """Return the Raft core of a group, or None if this host is not serving the group."""
        node = self.node
        return node.core_of(group) if node is not None and node.serves(group) else None

    def start(self) -> None:
        """Start a process, unless the host already has a process, is lost or is abandoned."""
        if self._process is not None or (self.lost_reason and not self.wiped) or self.abandoned:
            return
        if self._boots:
            self.context.trace.count("event/restart")
        self._boots += 1
        self.context.trace.note(self.name, "start", "starts")
        process = self._process = Process(self, partial(self._on_poison, self.id))
        process.failpoints = self.failpoints.for_process(lambda name: self._crash_at(process, name))
        process.task = self.context.loop.create_task(
            process.run(self._ending), name=self.name, context=self.new_context()
        )
        process.task.add_done_callback(lambda task: self._on_exit(process, task))

    def run_in_background(self, work: Callable[[], Coroutine[object, object, None]]) -> None:
        """Run work as a background task of the node, which ends with the process."""
        assert self.node is not None, f"{self.name} does not run"
        self.new_context().run(self.node.start_background, work())

    def new_context(self) -> Context:
        """Return a context for a task that runs on this host."""
        context = self.context.loop.context_of(self.name)
        context.run(LOCAL_ERRORS.set, self.local_errors)
        context.run(DIVISION_ERRORS.set, self.division_errors)
        context.run(LIBRARY.set, self.library)
        return context

    # -- ends

    def stop(self) -> None:
        """Ask the process to shut down gracefully."""
        if self._process is not None:
            self._process.stop.set()

    async def wait_stopped(self) -> None:
        """Wait until the host has no process."""
        while (process := self._process) is not None and process.task is not None:
            await asyncio.wait((process.task,))
            await asyncio.sleep(0)

    async def wait_unwound(self) -> None:
        """Wait until the last killed process has finished unwinding."""
        if self._ending is not None:
            await asyncio.wait((self._ending,))
            await asyncio.sleep(0)

    def kill(self) -> None:
        """Kill the process immediately. Unsynced data survives in the page cache."""
        self._end_process()
        self.drive.process_ended()

    def lose_power(self) -> None:
        """Cut the power: kill the process, and randomly keep or lose unsynced data."""
        self._end_process()
        self.drive.lose_power()
        self.has_lost_power = True
        if not self.lost_reason:
            self.integrity.lost_power()

    def erase(self) -> None:
        """Kill the process and replace the disk with an empty disk."""
        self.lost_reason, self.wiped = "its disk was wiped", True
        self.moves, self.skipped, self.stored_codes = 0, {}, set()
        self._end_process()
        self.drive.erase()

    def replace_disk(self) -> RemovedDisk:
        """Kill the process, and install an empty disk, on which the next process is a new node."""
        self.kill()
        removed = RemovedDisk(self.id, self.drive.disk, self.integrity)
        self.id = NodeId(len(self.context.host_numbers) + 1)
        self.context.host_numbers[self.id] = self.number
        self.drive.install_empty_disk(self.id)
        self.stored_codes = set()
        return removed

    def restore_disk(self, removed: RemovedDisk) -> None:
        """Kill the process, and put back the disk that `replace_disk` has removed."""
        self.kill()
        self.id = removed.id
        self.drive.install(removed.disk, removed.integrity)

    def _end_process(self) -> None:
        context, name = self.context, self.name
        self.pause_faults.clear()
        self.hang_faults.clear()
        context.effects.paused.discard(name)
        context.effects.hung.discard(name)
        context.loop.resume(name)
        context.network.crash(name)
        process, self._process = self._process, None
        self.integrity.node_ended()
        if process is not None:
            self._ending = process.task
            process.kill()

    def _on_exit(self, process: Process, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if self._process is process:
            self._process = None
            self.integrity.node_ended()
            self.drive.process_ended()
        if error is not None:
            self._handle_errors(process, leaf_errors(error))
        elif not process.dead:
            self.context.trace.note(self.name, "crash", "has ended in good order")

    def _handle_errors(self, process: Process, errors: list[BaseException]) -> None:
        """Restart the node if injected faults explain the errors that ended its process. Otherwise fail the run."""
        context = self.context
        refused = [error for error in errors if isinstance(error, LogDamaged | StorageRefused)]
        expected = self._expected_errors(process, errors)
        # The cluster has outgrown the previous release, so the operator upgrades this host.
        if self.release < 0 and any(isinstance(error, OutdatedRelease | CannotServe) for error in errors):
            context.effects.count("outdated-release-refused")
            context.trace.note(self.name, "crash", "does not start: the operator installs this release")
            self.release = 0
            context.call_later(DEFAULT_OUTAGE, self.start)
            return
        # Refusing to start is a correct response to a damaged disk.
        if refused and self.integrity.damaged:
            self.lost_reason = str(refused[0])
            context.effects.count("damage-refused")
            context.trace.note(self.name, "crash", f"stays down: {refused[0]}")
            return
        for error in errors:
            if not isinstance(error, expected):
                oracle = "recovery" if error in refused else "assertion"
                problem = Violation(oracle, f"{self.name} ends: {type(error).__name__}: {error}")
                problem.__cause__ = error
                context.fail_run(problem)
                return
        if not process.dead:
            context.trace.note(self.name, "crash", f"ends by itself: {errors[0]}")
            down = max(process.expected_outage or 0, self.failpoints.outage(process.failpoints.fired, 0))
            context.call_later(down or DEFAULT_OUTAGE, self.start)

    def _expected_errors(
        self, process: Process, errors: list[BaseException]
    ) -> tuple[type[BaseException], ...]:
        """Return the exception types that the injected faults allow the process to exit with."""
        expected: tuple[type[BaseException], ...] = (FailpointCrash, asyncio.CancelledError)
        if process.dead or process.expected_outage is not None or process.failpoints.fired:
            expected += (DiskError, FailpointError)
        if self.may_find_majority_wiped and any(isinstance(error, MajorityWiped) for error in errors):
            expected += (MajorityWiped,)
            self.context.effects.count("majority-wiped")
        if self.wiped or (self.non_member and self.integrity.expected is None):
            expected += (DiskFull,)  # no space to write the identity of a new node
        if self.integrity.damaged_now and self.drive.full:
            expected += (DiskFull,)  # repairing a log takes a new segment
        if any(isinstance(error, removal.Removed) for error in errors) and self._was_removed:
            expected += (removal.Removed,)
            self.context.trace.count("event/removed-and-stopped")
        return expected

    @property
    def _was_removed(self) -> bool:
        """Whether any committed membership lacks this node; it may have been added again since."""
        changes = (entry for entry in self.context.committed_log() if entry.kind is EntryKind.MEMBERSHIP)
        return any(self.id not in decode_membership(entry.payload).ids for entry in changes)

    # -- faults that may end the process

    def expect_end(self, down: Micros) -> None:
        """Allow the process to exit because of a fault, and keep the host down for `down` if it does."""
        if self._process is not None:
            self._process.expected_outage = down

    def arm(self, rules: tuple[Rule, ...], down: Micros) -> None:
        """Arm failpoints. A crash that they cause keeps the host down for `down`."""
        self.failpoints.arm(rules, down, self._running_failpoints)

    def disarm(self) -> None:
        """Disarm all failpoints."""
        self.failpoints.disarm(self._running_failpoints)

    @property
    def _running_failpoints(self) -> Failpoints | None:
        return None if self._process is None else self._process.failpoints

    def _crash_at(self, process: Process, name: str) -> None:
        """Cut the power synchronously at a failpoint, as `Failpoints` requires, and schedule the restart."""
        if self._process is process:
            self.context.trace.note(self.name, "crash", f"loses power at {name}")
            down = self.failpoints.outage([name], DEFAULT_OUTAGE)
            self.lose_power()
            self.context.call_later(down, self.start)


def describe_hosts(hosts: Sequence[Host], group: GroupId) -> str:
    """Describe each host's role and log progress in a group, for a violation message."""
    return (f"group {group}: " if group else "") + "; ".join(_describe(host, group) for host in hosts)


def _describe(host: Host, group: GroupId) -> str:
    if (core := host.core_of(group)) is None:
        return f"{host.name} does not run{' it' if host.node else ''}{' (lost)' if host.lost_reason else ''}"
    status = core.status()
    return (
        f"{host.name} {status.role} term {status.term} leader {status.leader} committed {status.committed}"
        f" applied {status.applied} last {status.last}"
    )
