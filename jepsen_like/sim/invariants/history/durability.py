"""Checks that each committed entry stays durable on a quorum of disks, allowing for damaged disks (I7, W4)."""

from collections import deque
from typing import Protocol

from jepsen_like.sim.disk_image import DiskImage, Write
from jepsen_like.sim.invariants import safety
from jepsen_like.sim.invariants.history.committed_log import CommittedLog
from jepsen_like.sim.verdict import violation
from raftlog.core.ids import EntryId, Index, NodeId
from raftlog.core.membership import Membership
from raftlog.core.message import Message, PreVoteRequest, PreVoteResponse, VoteRequest, VoteResponse


class Disk(Protocol):
    """A node's disk as the checks see it: `durable` would survive a crash now, and `written` is what a read finds."""

    durable: DiskImage
    written: DiskImage
    pending: deque[Write]
    """Writes that were handed over and are not durable yet, oldest first."""


class Durability:
    """The disks of all nodes, and the checks that committed entries are on a quorum of them.

    An impaired node is a node whose disk has lost entries. Such a node counts with what it had before the damage,
    since a majority exists to survive the loss of one copy. Once the node reports that it is healed, it counts with
    what it really has.
    """

    def __init__(self, log: CommittedLog) -> None:
        self.disks: dict[NodeId, Disk] = {}
        self.quorum_of: Membership | None = None
        """The membership whose quorum committed the newest entry."""
        self.deleted: dict[NodeId, list[DiskImage]] = {}
        """The replicas that each node has deleted. They count for no quorum."""
        self._log = log
        self._before_damage: dict[NodeId, DiskImage] = {}
        self._committed_before_damage: dict[NodeId, Index] = {}

    def holds(self, node: NodeId, position: EntryId) -> bool:
        """Return whether a node's disk has an entry, or had the entry before the disk was damaged."""
        if self.disks[node].durable.holds(position):
            return True
        before = self._before_damage.get(node)
        return before is not None and before.holds(position)

    def has_acknowledged(self, node: NodeId, position: EntryId) -> bool:
        """Return whether a node's replica, or a replica that the node has deleted, may have acknowledged an entry."""
        return self.holds(node, position) or any(
            image.holds(position) for image in self.deleted.get(node, ())
        )

    def replica_deleted(self, node: NodeId) -> None:
        if (disk := self.disks.pop(node, None)) is not None:
            self.deleted.setdefault(node, []).append(disk.durable)
        self._before_damage.pop(node, None)
        self._committed_before_damage.pop(node, None)
        self.check_newest(node)

    def committed(self, node: NodeId, membership: Membership) -> None:
        """Check that the entry that a node has just committed is durable on a quorum of `membership`."""
        self.quorum_of = membership
        self.check(node, self._log.positions[-1][0], membership)

    def check(self, node: NodeId | None, position: EntryId, membership: Membership) -> None:
        """Check that a committed entry is durable on a quorum of `membership` (I7)."""
        holders = [peer for peer in self.disks if self.holds(peer, position)]
        safety.committed_on_quorum(node, position, [membership], holders)

    def check_newest(self, node: NodeId | None = None) -> None:
        """Check that the newest committed entry is still durable on a quorum."""
        if self.quorum_of is not None:
            self.check(node, self._log.positions[-1][0], self.quorum_of)

    # -- damaged disks

    def damaged(self, node: NodeId, before: DiskImage) -> None:
        """Record that a node's disk has lost entries. `before` is the disk before the damage."""
        self._before_damage.setdefault(node, before)
        self._committed_before_damage[node] = len(self._log)

    def has_lost(self, node: NodeId) -> bool:
        """Return whether a node has lost entries and has not reported yet that it is healed."""
        return node in self._before_damage

    def healed(self, node: NodeId) -> None:
        """Check that a node that reports itself healed has every entry that was committed before its loss (W4)."""
        self._before_damage.pop(node, None)
        committed, disk = self._committed_before_damage.pop(node, 0), self.disks[node].durable
        if committed and not disk.holds(self._log.positions[committed - 1][0]):
            raise violation(
                "W4",
                node,
                f"reports itself healed at {disk.last}, but {committed} was committed before its loss",
            )
        self.check_newest(node)

    def message_made(self, message: Message) -> None:
        """Check that a node that has lost entries neither requests nor grants votes (W4)."""
        if message.sender not in self._before_damage:
            return
        asks = isinstance(message, PreVoteRequest | VoteRequest)
        if asks or (isinstance(message, PreVoteResponse | VoteResponse) and message.granted):
            raise violation(
                "W4", message.sender, f"has lost entries and is not healed yet, but sends {message}"
            )
