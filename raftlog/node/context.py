"""The interfaces through which a node's components reach shared ports, schedule runs, start tasks and send frames."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from pathlib import Path
from typing import Protocol, TypeAlias

from raftlog.core.deployment import Code
from raftlog.core.ids import Boot, ClusterId, GroupId, Index, Micros, NodeId
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.state_machine import StateMachine
from raftlog.node.applying.watch_memory import WatchMemory
from raftlog.node.background.fork import Forker
from raftlog.node.background.offload import Offload
from raftlog.node.hash_seeds import HashSeeds
from raftlog.node.log_writer import LogWriter
from raftlog.node.replay import SnapshotBuilder
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.node.results.digest_budget import DigestBudget
from raftlog.node.scheduler import Scheduler
from raftlog.storage import Wal
from raftlog.storage.snapshots import SnapshotId
from raftlog.transport.peer.bulk import Bulk
from raftlog.transport.peer.port import Frame
from raftlog.util.clock import Clock
from raftlog.util.failpoints import Failpoints

Tasks: TypeAlias = dict[asyncio.Task[object], None]
"""A set of tasks, ordered by start so that simulations are deterministic."""


class NodeContext(Protocol):
    """The interface that `Node` offers to its node-wide components."""

    clock: Clock
    wal: Wal
    writer: LogWriter
    boot: Boot
    level: int
    """The feature level of this release."""
    bulk: Bulk
    offload: Offload
    snapshot_builder: SnapshotBuilder | None
    copies: Forker | None
    """Forks the process to work on a frozen view of the state. If None, the state is captured instead."""
    scratch: Path | None
    """The directory where state machines may keep files while their instances live, if there is one."""
    log_needed_after: Callable[[GroupId], Index | None]
    """Returns the index after which an extension still needs a group's log, or None if none does."""
    surroundings: Callable[[type], Mapping[str, str]]
    """Returns the versions of what a state machine class depends on, such as Python and libraries, by name."""
    free_bytes: Callable[[], int | None]
    """Returns the free disk space, or None if that is unknown."""
    explains_faults: bool
    """Whether callers get the text and the line of an undeclared exception."""
    has_access_list: bool
    """Whether some callers may not read all stored data."""
    started_at: Micros
    """The wall-clock time at which the node was started."""
    hash_seeds: HashSeeds
    digest_budget: DigestBudget
    watch_memory: WatchMemory
    skipped_checks: SkippedChecks
    failpoints: Failpoints
    scheduler: Scheduler
    restored_states: dict[tuple[SnapshotId, object], RestoredState]
    """The states that a split has restored for its children, by snapshot and by the factory of the state machine."""
    snapshot_slots: asyncio.Semaphore
    """Held while a snapshot is built, to limit how many groups build snapshots concurrently."""
    any_leader_changed: asyncio.Event
    """Wakes its current waiters when the role, term or leader of any replica changes."""

    @property
    def cluster_id(self) -> ClusterId: ...

    @property
    def runs_state_machine_code(self) -> bool:
        """Whether a command or query of any group is running concurrently with the event loop."""
        ...

    def table_needs(self) -> list[tuple[int, int]]:
        """Return the bytes of each replica's tables, and the free disk space that those need."""
        ...

    def identify(self, machine: Callable[[], StateMachine]) -> Code | None:
        """Return the identity of a class; None if the class may run the entries of any code."""
        ...

    def schedule_full_run(self) -> None:
        """Schedule a full run of every replica."""
        ...

    def send(self, frame: Frame, to: NodeId) -> bool:
        """Encode and queue a frame for a peer. Return False if the frame was dropped."""
        ...

    def start(self, work: Coroutine[object, object, None]) -> None:
        """Run a coroutine as a task that the node waits for on exit."""
        ...

    def start_background(
        self, work: Coroutine[object, object, object], among: Tasks | None = None
    ) -> asyncio.Task[object] | None:
        """Run a coroutine as a background task that is cancelled on exit. `among` holds the task while it runs."""
        ...


class GroupContext:
    """The node as one replica's components see it: scheduled runs and tasks belong to that replica's group."""

    def __init__(self, node: NodeContext, group: GroupId) -> None:
        self._node = node
        self._group = group
        self._scheduler = node.scheduler
        self._tasks: Tasks = {}
        self.clock = node.clock
        self.wal = node.wal
        # Each replica numbers its requests from 1, and a placed group may return to a running node. With the same
        # ids, leaders would drop forwards as duplicates, and a late response could answer the wrong request.
        listed = node.wal.listed
        self.boot = node.boot if listed.placement_of(group) is None else Boot(node.boot ^ listed.changes)
        self.level = node.level
        self.bulk = node.bulk
        self.offload = node.offload
        self.snapshot_builder = node.snapshot_builder
        self.snapshot_slots = node.snapshot_slots
        self.any_leader_changed = node.any_leader_changed
        self.copies = node.copies
        self.restored_states = node.restored_states
        self.log_needed_after = node.log_needed_after
        self.surroundings = node.surroundings
        self.free_bytes = node.free_bytes
        self.table_needs = node.table_needs
        self.identify = node.identify
        self.explains_faults = node.explains_faults
        self.has_access_list = node.has_access_list
        self.started_at = node.started_at
        self.hash_seeds = node.hash_seeds
        self.digest_budget = node.digest_budget
        self.watch_memory = node.watch_memory
        self.skipped_checks = node.skipped_checks
        self.failpoints = node.failpoints
        self.send = node.send
        self.schedule_run = partial(node.scheduler.schedule, group)
        """Schedules a run of the replica, to process messages, requests and finished writes."""
        self.schedule_run_at = partial(node.scheduler.schedule_at, group)
        self.scratch = group_folder(node, group)

    @property
    def writer(self) -> LogWriter:
        return self._node.writer

    @property
    def cluster_id(self) -> ClusterId:
        return self._node.cluster_id

    @property
    def runs_state_machine_code(self) -> bool:
        """Whether a command or query of any group is running concurrently with the event loop."""
        return self._node.runs_state_machine_code

    def schedule_full_run(self) -> None:
        """Schedule a full run of the replica."""
        self._scheduler.schedule_full(self._group)

    def schedule_full_run_at(self, due: Micros, now: Micros) -> None:
        """Schedule a full run of the replica no later than `due`."""
        self._scheduler.schedule_full_at(self._group, due, now)

    def start_background(self, work: Coroutine[object, object, object]) -> asyncio.Task[object] | None:
        """Run a coroutine as a background task that is cancelled when the group is removed or the node exits."""
        return self._node.start_background(work, self._tasks)

    async def cancel_tasks(self) -> None:
        """Cancel the group's tasks, including any that start meanwhile, and wait for them to end."""
        while tasks := list(self._tasks):
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


def group_folder(node: NodeContext, group: GroupId) -> Path | None:
    """Return a group's scratch directory: the node's own for group 0, and a subdirectory for other groups."""
    return node.scratch / f"group-{group}" if node.scratch and group else node.scratch
