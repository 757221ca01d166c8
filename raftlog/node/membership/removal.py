"""`MembershipWatch`: detects when this node has joined its cluster, and stops the node after it was removed."""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from raftlog.core.ids import ClusterId, Micros, NodeId
from raftlog.core.settings import Settings
from raftlog.node.reporting.conditions import Condition, Notice

if TYPE_CHECKING:
    from raftlog.core.raft import Raft

STOPS_AFTER = 10
"""Election timeouts without a leader after which a removed node stops.

The delay lets a leader make contact if the node is added again, or was told of its removal by mistake.
"""


EXIT_CODE = 7
"""The exit code of `raftlog serve` for a removed node: a supervisor need not start it again."""


class Removed(Exception):
    """The node has stopped because it was removed from its cluster. The message says what to do."""


class MembershipWatch:
    """Checks after each full run whether this node is a member of group 0.

    Invariant: once a committed membership has included the node, the node is no longer joining.
    """

    def __init__(
        self, node: NodeId, cluster: ClusterId, raft: "Raft", settings: Settings, *, joining: bool
    ) -> None:
        self._who = f"node {node:016x}"
        self._cluster = cluster
        self._node = node
        self._raft = raft
        self._stops_after = STOPS_AFTER * settings.election_timeout
        self._alone_since: Micros | None = None
        self.joining = joining
        """Whether no committed membership has included the node yet. A joining node waits for a leader indefinitely."""

    def check_membership(self, now: Micros, is_needed: Callable[[], bool] = lambda: False) -> bool:
        """Return whether the node has just joined. `is_needed` returns whether another group still needs its vote.

        Raises:
            Removed: the node is no longer a member, and has had no leader for `STOPS_AFTER` election timeouts.
        """
        raft = self._raft
        if self.joining:
            self.joining = (
                raft.state.membership_at(raft.state.committed).membership.member(self._node) is None
            )
            return not self.joining
        if raft.leader is not None or raft.state.is_member or is_needed():
            self._alone_since = None
        elif self._alone_since is None:
            self._alone_since = now
        elif now - self._alone_since >= self._stops_after:
            raise Removed(f"{self.status_message}. It has stopped")
        return False

    @property
    def deadline(self) -> Micros | None:
        """The time at which a removed node stops; None unless the node is removed and has no leader."""
        return None if self._alone_since is None else self._alone_since + self._stops_after

    @property
    def status_message(self) -> str:
        """A status message for a node that is joining or was removed; empty for a member."""
        cluster = f"cluster {self._cluster:016x}"
        if self.joining:
            return f"{self._who} joins {cluster}: it has yet to hear from a leader which names it as a member"
        if self._raft.state.is_member:
            return ""
        return (
            f"{self._who} was removed from {cluster} and serves nobody: stop it; to use this host again, empty the "
            "data directory and start it with --join"
        )

    def conditions(self) -> Iterator[Condition]:
        if message := self.status_message:
            yield Condition(Notice.JOINING if self.joining else Notice.REMOVED, message)
