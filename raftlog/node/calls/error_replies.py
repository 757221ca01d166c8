"""`ErrorReplies`: builds a replica's replies to rejected requests. Each says why, and which node to ask instead."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId
from raftlog.core.raft import Raft
from raftlog.machine.result import Kind, Result, refusal, unknown_call_refusal
from raftlog.node.calls.batches import CommandBatch
from raftlog.node.reporting.rejection_types import (
    BusyReply,
    ClosingReply,
    ErrorReply,
    NoLeaderReply,
    NoSpaceReply,
    NoStateReply,
    NotLeaderReply,
    OutdatedReply,
)


class ErrorReplies:
    """Builds one replica's error replies. Each reply guarantees that the request had no effect."""

    def __init__(
        self,
        node: NodeId,
        group: GroupId,
        raft: Raft,
        retry_after: Micros,
        apply_problem: Callable[[], str | None],
    ) -> None:
        """`apply_problem` returns the reason why this node cannot apply entries now, or None."""
        self._apply_problem = apply_problem
        self._node = node
        self._group = group
        self._raft = raft
        self._retry_after = retry_after

    @property
    def leader_address(self) -> str | None:
        """The leader's client address; None if the leader is this node or unknown."""
        leader = self._raft.leader
        member = None if leader in (None, self._node) else self._raft.state.membership.member(leader)
        return None if member is None else member.client_address

    @property
    def own_address(self) -> str | None:
        """This node's client address; None if this node is not a member."""
        member = self._raft.state.membership.member(self._node)
        return None if member is None else member.client_address

    def not_leader(self, *, known: bool = True) -> Result:
        """Return a redirect to the leader, or the reply that no leader is known."""
        address = self.leader_address if known else None
        if address is None and not self._raft.state.is_member:
            return self._not_a_member()
        if address is None:
            problem = self._apply_problem()
            likely_cause = "a majority of the nodes cannot be reached, or an election is under way"
            cause = f"on this node {problem}" if problem else likely_cause
            reason = f"no leader is known: {cause}"
        else:
            reason = f"this node does not lead; the leader is at {address}"
        result = refusal(Kind.FAILED, reason, leader=address, retry_after=self._retry_after)
        return NoLeaderReply.of(result) if address is None else NotLeaderReply.of(result)

    def closing(self) -> Result:
        """Return the reply that this node is shutting down."""
        return ClosingReply.of(self.rejected("this node is shutting down; ask another", self._retry_after))

    def _not_a_member(self) -> Result:
        """Return a redirect to any member, for a node that was removed or has not joined yet."""
        members = (member for member in self._raft.state.membership.members if member.id != self._node)
        address = next((member.client_address for member in members), None)
        # A member of the cluster is outside another group while a replica moves to it or away from it.
        scope = "the cluster" if self._group == META_GROUP else "this state machine's group"
        reason = f"this node is not a member of {scope}; ask {address or 'one that is'}"
        return NotLeaderReply.of(refusal(Kind.FAILED, reason, leader=address, retry_after=self._retry_after))

    def cannot_apply(self) -> Result:
        """Return the reply that this node cannot serve its state because applying is stopped or blocked."""
        problem = self._apply_problem() or "it cannot apply the log at the moment"
        return NoStateReply.of(
            self.rejected(
                f"this node cannot serve this state machine, because {problem}; ask another",
                self._retry_after,
            )
        )

    def lags_behind(self) -> Result:
        """Return the reply that this node lacks committed entries because its disk is full or hangs."""
        reason = "this node's disk is full or hangs, and it lacks what was committed since; ask another"
        return NoStateReply.of(self.rejected(reason, self._retry_after))

    def index_not_applied(self) -> Result:
        """Return the reply that the requested index was not applied in time."""
        reason = "this node has not applied the requested index yet; ask another, or the leader"
        return NoStateReply.of(self.rejected(reason, self._retry_after))

    def fenced(self, reason: str) -> Result:
        """Return the reply that this node is fenced because its state is wrong or lost."""
        return NoStateReply.of(
            self.rejected(f"this node is fenced: {reason}; ask another", self._retry_after)
        )

    def quarantined(self) -> Result:
        """Return the reply that this node's state is quarantined: it may be wrong, and no quorum has confirmed it."""
        reason = "a command failed on this node, and no quorum has confirmed this node's state yet"
        return NoStateReply.of(self.rejected(f"{reason}; ask another", self._retry_after))

    def unreachable(self) -> Result:
        """Return the reply that the leader is unreachable, without a redirect that could send clients in circles."""
        reason = f"the leader, {self.leader_address}, cannot be reached from this node"
        return NoLeaderReply.of(refusal(Kind.FAILED, reason, retry_after=self._retry_after))

    def rejected(self, reason: str, retry_after: Micros = 0) -> Result:
        """Return a rejection with a custom reason and the leader's address."""
        return ErrorReply.of(
            refusal(Kind.FAILED, reason, leader=self.leader_address, retry_after=retry_after)
        )

    def no_space(self, nodes: Sequence[NodeId], retry_after: Micros) -> Result:
        """Return the reply that the disks of `nodes` are too full for commands."""
        names = [self._name(node) for node in nodes]
        disks = f"the disk of {names[0]} is" if len(names) == 1 else f"the disks of {', '.join(names)} are"
        reason = (
            f"{disks} full: free some space there; reads continue, and writes resume as soon as there is "
            "space"
        )
        return NoSpaceReply.of(self.rejected(reason, retry_after))

    def upgrade_pending(
        self, version: int, group_version: int, subject: str, known: Mapping[str, list[Any]] | None = None
    ) -> Result:
        """Return the reply that some members must be upgraded first. For `known`, see `UnknownCallRefusal`."""
        outdated_nodes = [
            peer.id
            for peer in self._raft.role.peers
            if peer.versions and peer.versions.command_version < version
        ]
        missing = (
            f"{', '.join(map(self._name, outdated_nodes))} to run it"
            if outdated_nodes
            else "every member to run it"
        )
        reason = (
            f"{subject} speaks version {version} of the state machine, the cluster {group_version}: "
            f"it waits for {missing}"
        )
        if known is None:
            return OutdatedReply.of(self.rejected(reason, self._retry_after))
        return OutdatedReply.of(
            unknown_call_refusal(
                Kind.FAILED, reason, known, leader=self.leader_address, retry_after=self._retry_after
            )
        )

    def _name(self, node: NodeId) -> str:
        member = self._raft.state.membership.member(node)
        return f"{node:016x}" if member is None or not member.name else member.name

    def busy(self, reason: str, retry_after: Micros | None = None) -> Result:
        """Return the reply that too many requests are pending."""
        retry_after = retry_after or self._retry_after
        return BusyReply.of(refusal(Kind.FAILED, f"busy: {reason}; try again", retry_after=retry_after))


def reject_all(parts: Sequence[CommandBatch], result: Result) -> None:
    """Answer every command of every batch with the same error reply."""
    for part in parts:
        part.reject(result)
