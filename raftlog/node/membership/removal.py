"""Watches whether this node is a member of its cluster, is joining it, or was removed; a removed node stops."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from raftlog.core.ids import ClusterId, Micros, NodeId
from raftlog.core.settings import Settings

if TYPE_CHECKING:
    from raftlog.core.raft import Raft

STOPS_AFTER = 10
"""Election timeouts without a leader after which a node that was removed stops: it may be added again, or be told so
by mistake, and then a leader speaks to it."""


EXIT_CODE = 7
"""The exit code of `raftlog serve` for a removed node: a supervisor need not start it again."""


class Removed(Exception):
    """The node has stopped because it was removed from its cluster; the text says what to do."""


class MembershipWatch:
    """Checks the membership of group 0 after each turn.

    Invariant: once a committed membership has named the node, it is not joining any more.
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
        """No membership has named it yet: without a leader it waits, for as long as it takes."""

    def check_membership(self, now: Micros, is_needed: Callable[[], bool] = lambda: False) -> bool:
        """Whether it has just become a member. `is_needed`: whether another group still counts on its vote.

        Raises:
            Removed: it is not a member any more, and has not heard from a leader for long.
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
            raise Removed(f"{self.sentence}. It has stopped")
        return False

    @property
    def deadline(self) -> Micros | None:
        """When to check again if nothing else happens."""
        return None if self._alone_since is None else self._alone_since + self._stops_after

    @property
    def sentence(self) -> str:
        """The node's status if it is no member, in a sentence; empty for a member."""
        cluster = f"cluster {self._cluster:016x}"
        if self.joining:
            return f"{self._who} joins {cluster}: it has yet to hear from a leader which names it as a member"
        if self._raft.state.is_member:
            return ""
        return (
            f"{self._who} was removed from {cluster} and serves nobody: stop it; to use this machine again, empty the "
            "data directory and start it with --join"
        )
