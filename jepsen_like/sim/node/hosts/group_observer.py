"""`GroupObserver`: reports what one replica of a simulated node does to the checker of its group."""

from collections.abc import Callable

from jepsen_like.sim.image import Write
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.expected import ExpectedDisk
from jepsen_like.sim.node.disks.integrity import DiskIntegrity
from jepsen_like.sim.node.group import SimGroup
from raftlog.core.digests import UNKNOWN_ORIGIN
from raftlog.core.ids import NodeId
from raftlog.core.message import AppendRequest, Message, VoteRequest
from raftlog.core.raft import Raft
from raftlog.core.ready import Ready
from raftlog.core.versions import LEVEL


class GroupObserver:
    """No method raises: a violation ends the run."""

    def __init__(
        self, context: NodeTierContext, group: SimGroup, node: NodeId, core: Raft, integrity: DiskIntegrity
    ) -> None:
        self._context = context
        self._group = group
        self._checker = group.checker
        self._id = node
        self._core = core
        self._integrity = integrity
        self._expected: ExpectedDisk
        self.silent = False
        """The process is dead, or the run has failed."""
        self._risen = False
        """The next release's level is in force."""
        self._current = False
        """This release's level has come into force after that of the last one."""

    def start(self) -> None:
        """The node begins to run the group."""
        self._check(self._start)

    def _start(self) -> None:
        self._expected = self._integrity.opened(self._group.id)
        self._checker.started(self._id, self._core, self._expected)
        self._integrity.group_started(self._group.id)

    def observe(self) -> None:
        """The node has had a turn."""
        self._check(self._observe)

    def _observe(self) -> None:
        self._checker.observe(self._id)
        state = self._core.state
        level = state.membership.versions.level
        if level > LEVEL and not self._risen:
            self._risen = True
            self._context.trace.count("event/level-risen")
        elif level == LEVEL and self._context.plan.last_release and not self._current:
            self._current = True
            self._context.trace.count("event/last-release-left")
        if not self._core.has_ready:
            self._checker.wrote_everything(self._id)
        # The origin is unknown while a state is being restored.
        if state.origin != UNKNOWN_ORIGIN and not self._context.diverged:
            self._checker.applied(self._id, state.applied, state.digest, state.origin)

    def sent(self, message: Message) -> None:
        """A message leaves the node."""
        self._check(self._check_sent, message)

    def _check_sent(self, message: Message) -> None:
        if isinstance(message, AppendRequest) and message.entries:
            self._learn_entries(message)
        self._checker.message_sent(message)

    def _learn_entries(self, message: AppendRequest) -> None:
        """A leader's new entries exist once they are sent, which is before it writes them to its own disk."""
        entries = message.entries
        at = len(entries)
        while at > 0 and entries[at - 1].term == message.term:
            at -= 1
        self._checker.observe(self._id)
        self._checker.learn_entries(entries[at:], entries[at - 1].term if at else message.prev.term)

    def writes(self, ready: Ready) -> Write:
        """A write is queued for the log."""
        write = Write(ready.hard_state, ready.entries, base=ready.base, impaired=bool(ready.impaired))
        if not self.silent:
            for message in ready.messages_after_sync:
                if isinstance(message, VoteRequest):
                    self._check(self._checker.vote_requested, message)
            self._check(self._check_write, write)
            if ready.install is not None:
                self._context.trace.count("event/snapshot-installed")
            elif ready.base is not None:
                self._context.trace.count("event/log-compacted")
        return write

    def _check_write(self, write: Write) -> None:
        self._checker.observe(self._id)
        self._checker.wrote(self._id, write)
        self._expected.write_queued(write)

    def synced(self, write: Write, *, healed: bool) -> None:
        """A write is durable; with `healed` the log says that no entries are missing any more."""
        self._check(lambda: self._expected.write_synced(write))
        self._check(self._checker.synced, self._id)
        if healed:
            self._check(self._integrity.healed, self._group.id)

    def vote_synced(self, write: Write) -> None:
        """Term and vote of a write are durable before its entries."""
        self._check(lambda: self._expected.hard_state_synced(write))
        self._check(self._checker.synced, self._id)

    def _check(self, check: Callable[..., None], *subject: object) -> None:
        if self.silent:
            return
        try:
            check(*subject)
        except AssertionError as problem:
            self.silent = True
            self._context.fail_run(self._group.with_name(problem))
