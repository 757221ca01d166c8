"""The driver of an explored node, which applies one input, performs the core's effects and checks each step.

There is no I/O: the disk is a value, and sent messages are collected in a list. `Steps` uses this driver to
explore, and `ScriptWriter` to follow a path.
"""

from collections.abc import Sequence
from typing import Final

from jepsen_like.sim.core.environment.disk import entries_that_fit
from jepsen_like.sim.disk_image import Write
from jepsen_like.sim.explore.nodes import checks
from jepsen_like.sim.explore.nodes.copier import (
    AFTER_TIMEOUT,
    NO_RANDOM,
    NOW,
    PAUSE,
    WALL_OFFSET,
    check_plans,
    copy_core,
    explored_settings,
    reset_times,
)
from jepsen_like.sim.explore.nodes.disk import ExploredDisk, meta_at
from jepsen_like.sim.explore.nodes.node import Node
from jepsen_like.sim.explore.scope import Disk, InitialState, Scope
from jepsen_like.sim.invariants import safety
from jepsen_like.sim.notation import changes, entry
from jepsen_like.sim.ready import ReadyPerformer
from jepsen_like.sim.verdict import Violation, violation
from raftlog.core.entry import Entry
from raftlog.core.ids import Boot, GroupId, Index, NodeId, RequestId
from raftlog.core.membership import MembershipAt
from raftlog.core.message import AppendRequest, Message
from raftlog.core.persistent_state import HardState
from raftlog.core.raft import Raft
from raftlog.core.ready import (
    Event,
    Fetch,
    Forgot,
    IndexRange,
    LoadEntries,
    MessageRefused,
    Missing,
    Read,
    ReadReleased,
)
from raftlog.core.settings import Settings

GROUP: Final = GroupId(7)
INPUT_TIME: Final = NOW + PAUSE
"""The time of every input except an election timeout."""


class NodeInput:
    """A mutable copy of a node that processes one input.

    Call one input method, and then `end` for the new node state. Each method raises `Violation` if the node breaks
    an invariant.
    """

    def __init__(self, before: Node, disk: Disk) -> None:
        self.before = before
        self.boot = before.boot
        self.core = copy_core(before.core)
        self.store = before.store
        self.pending = list(before.pending)
        self.read_count = before.read_count
        self.fetch = before.fetch
        self.disk_mode = disk
        self.syncs = 0
        """The number of writes that completed without a separate sync action."""
        self.received_entries: set[Entry] = set()
        """The entries that the node received in this input."""
        self.sent: list[Message] = []
        self.reads: list[tuple[RequestId, Index | None]] = []
        """The reads that ended, each with its read index, or None if the read was rejected."""

    # -- inputs

    def deliver(self, message: Message) -> None:
        """Deliver a message to the node."""
        if isinstance(message, AppendRequest):
            self.received_entries.update(message.entries)
        self.core.step(message, INPUT_TIME)
        self._perform_ready()
        checks.check_after_message(self.core, message)

    def time_out(self) -> None:
        """Let an election timeout pass without messages: a leader steps down, and any other node campaigns."""
        self.core.tick(AFTER_TIMEOUT, AFTER_TIMEOUT + WALL_OFFSET)
        reset_times(self.core)
        self._perform_ready()

    def heartbeat(self) -> None:
        """Tick the node so that a leader sends its heartbeats."""
        self.core.tick(INPUT_TIME, INPUT_TIME + WALL_OFFSET)
        self._perform_ready()

    def propose(self, payload: bytes) -> None:
        """Propose a client's command."""
        self.core.propose(payload, INPUT_TIME)
        self._perform_ready()

    def change(self, words: Sequence[str]) -> None:
        """Force a membership change, given in the notation of golden scripts."""
        self.core.propose_membership(changes(words), INPUT_TIME, force=True)
        self._perform_ready()

    def read(self) -> RequestId:
        """Begin a linearizable read and return its id."""
        self.read_count += 1
        id = RequestId(Boot(self.before.id * 1000 + self.boot), self.read_count)
        self.core.read_index(id, INPUT_TIME)
        self._perform_ready()
        return id

    def snapshot(self) -> None:
        """Take a snapshot at the applied index, and compact the log up to that index."""
        last = self.store.entries[self.core.state.applied - 1]
        self.store = self.store.with_snapshot(self.store.entries[: last.index])
        self.core.snapshot_taken(last.id, INPUT_TIME)
        self.core.compact(last.index, last.log_time, INPUT_TIME)
        self._perform_ready()

    def fetched(self, snapshot: tuple[Entry, ...]) -> None:
        """Complete a fetch with a durable snapshot. An empty snapshot means that the fetch has failed."""
        self.fetch = None
        if snapshot:
            self.store = self.store.with_snapshot(snapshot)
            self.core.snapshot_fetched(meta_at(snapshot, len(snapshot), self._first), 0, INPUT_TIME)
        else:
            self.core.fetch_failed(INPUT_TIME)
        self._perform_ready()

    def sync(self) -> None:
        """Make the oldest pending write durable."""
        self._sync_one()
        self._perform_ready()

    def crash(self, keeping: int) -> None:
        """Crash and restart the node. The first `keeping` pending writes survive."""
        for write in self.pending[:keeping]:
            self._perform_write(write)
        self.pending.clear()
        self.boot += 1
        self.read_count = 0
        self.fetch = None
        self.store = self.store.opened()
        self.core = start_core(self.before.id, self.store, self._first, self.before.core.state.settings)
        self._perform_ready()

    # -- what the core asks for

    @property
    def _first(self) -> MembershipAt:
        """The membership that the group began with; later ones are found in the entries."""
        return self.before.core.state.memberships[0]

    def end(self) -> Node:
        """Check the invariants and return the node's state after the input."""
        reset_times(self.core)
        after = Node(
            self.before.id, self.boot, self.core, self.store, tuple(self.pending), self.read_count, self.fetch
        )
        checks.check_after_input(self.before, after)
        return after

    def _perform_ready(self) -> None:
        for _ in range(200):
            if self.core.has_ready:
                PERFORMER.perform(self, self.core.ready())
            elif self.pending and self._completes(self.pending[0]):
                self.syncs += 1
                self._sync_one()
            else:
                return
        raise Violation("storm", f"n{self.before.id} never stops producing effects")

    def _completes(self, write: Write) -> bool:
        """Return whether a write completes without a separate sync action."""
        match self.disk_mode:
            case "prompt":
                return True
            case "entries":
                return not write.entries and write.base is None
            case "held":
                return not write.changes_disk

    # -- the parts of a `Ready`

    def _report(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, MessageRefused):
                raise Violation(
                    "refused", f"n{self.before.id} refuses a message of n{event.sender}: {event.reason}"
                )
            if isinstance(event, Forgot):
                raise Violation("W19", f"n{self.before.id} believes that it has lost {event.acknowledged}")

    def _check_write(self, write: Write) -> None:
        durable = len(self.store.entries)
        checks.check_queued_write(
            self.before.id, self.core, write.hard_state, write.entries, durable, self.received_entries
        )

    def _load(self, load: LoadEntries) -> None:
        entries: Missing | tuple[Entry, ...] = Missing.COMPACTED
        if load.first > self.store.base:
            entries = entries_that_fit(self.store.entries[load.first - 1 : load.last], load.max_bytes)
        self.core.entries_loaded(load.peer, load.first, entries, INPUT_TIME)

    def _finish_read(self, read: Read) -> None:
        self.reads.append((read.id, read.index if isinstance(read, ReadReleased) else None))

    def _fetch(self, fetch: Fetch) -> None:
        self.fetch = fetch

    def _sync_one(self) -> None:
        write = self.pending.pop(0)
        self._perform_write(write)
        self._send(write.after)
        if write.changes_disk:
            self.core.storage_done(write.hard_state, write.last, INPUT_TIME)

    def _perform_write(self, write: Write) -> None:
        if write.hard_state is not None:
            safety.term_and_vote_are_kept(self.before.id, self.store.hard, write.hard_state, "durable ")
        self.store = self.store.with_write(write)

    def _send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            checks.check_sent_message(message, self.store.hard, len(self.store.entries))
        self.sent.extend(messages)

    def _apply(self, span: IndexRange) -> None:
        last = span.last
        if last > len(self.store.entries):
            raise violation("I8", self.before.id, f"applies {last}, durable is {len(self.store.entries)}")
        self.core.applied(last, None, INPUT_TIME)  # digests would only multiply the states


PERFORMER: Final[ReadyPerformer[NodeInput]] = ReadyPerformer(
    report=NodeInput._report,
    check_message=lambda turn, message: safety.message_has_own_term(message, turn.core.state.term),
    check_write=NodeInput._check_write,
    send=NodeInput._send,
    has_pending_writes=lambda turn: bool(turn.pending),
    write=lambda turn, write: turn.pending.append(write),
    load=NodeInput._load,
    install=lambda turn, meta: checks.check_restored_state(turn.before.id, meta, turn.store.snapshot),
    apply=NodeInput._apply,
    finish_read=NodeInput._finish_read,
    fetch=NodeInput._fetch,
    take_snapshot=lambda turn: None,  # nodes are neither impaired nor fenced here
    mark=lambda turn, ready: None,
)


def start_core(id: NodeId, store: ExploredDisk, first: MembershipAt, settings: Settings) -> Raft:
    """Start a core from a disk, in a group whose initial membership is `first`."""
    recovered = store.recovered(first)
    core = Raft(node=id, group=GROUP, recovered=recovered, settings=settings, random=NO_RANDOM, now=NOW)
    check_plans(core)
    return core


def first_node(scope: Scope, id: NodeId) -> Node:
    """Return the initial state of a node as the scope defines it."""
    past = scope.pasts[id - 1] if scope.pasts else InitialState()
    entries = tuple(entry(f"{index}@{term}", GROUP) for index, term in enumerate(past.log, 1))
    store = ExploredDisk(HardState(past.term, past.vote, past.commit), entries)
    core = start_core(id, store, MembershipAt(0, scope.membership), explored_settings(scope.max_append))
    reset_times(core)
    turn = NodeInput(Node(id, 1, core, store, (), 0, None), "prompt")
    turn._perform_ready()
    return turn.end()
