"""The `Transport` interface, which sends frames between nodes without blocking and without delivery guarantees.

This module also defines the frames other than Raft messages: forwarded commands, their results and coalesced
heartbeats.
"""

from collections.abc import Collection, Mapping
from typing import Protocol, TypeAlias

import msgspec

from raftlog.core.deployment import CodeNotice, CodeReport
from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId, Index, Micros, NodeId, RequestId
from raftlog.core.membership import MembershipAt
from raftlog.core.message import Message
from raftlog.core.placement import NodeReport, ReportRequest
from raftlog.transport.limits import Lane


class Inbox(Protocol):
    """The receiver of a transport's incoming frames and notifications."""

    def receive(self, peer: NodeId, lane: Lane, frame: bytes) -> None:
        """Handle a frame from an authenticated peer of this cluster. This method must not block or raise."""
        ...

    def non_member_refused(self, node: NodeId, address: str) -> None:
        """Handle the rejection of a node at `address` that belongs to this cluster but is not a peer.

        The rejected node keeps retrying, and is admitted once `Transport.connect` lists it in `peers` and
        `non_members`.
        """
        ...

    def copy_refused(self, node: NodeId, address: str) -> None:
        """Handle the rejection of a process at `address` that runs on a copy of the data directory of peer `node`.

        The rejected process keeps retrying.
        """
        ...

    def stream_opened(self, peer: NodeId) -> None:
        """Handle a new stream to or from a peer. Frames may have been lost with the previous stream."""
        ...

    def peer_lost(self, peer: NodeId) -> None:
        """Handle the loss of all connections to a peer that cannot be reconnected. The peer may still be alive."""
        ...


class Transport(Protocol):
    """Carries frames between the nodes of one cluster. Frames may be lost, delayed, duplicated and reordered.

    The handshake ensures that a frame is never delivered to the wrong node. Frames are `bytes`, so nodes never
    share mutable state.
    """

    def bind(self, inbox: Inbox) -> None:
        """Set the inbox for received frames. Call this once, before the first `connect`."""
        ...

    def connect(self, peers: Mapping[NodeId, str], non_members: Collection[NodeId] = ()) -> None:
        """Replace the set of peers and their addresses, and close the streams of removed peers.

        `non_members` are the peers that this node's membership lacks (see `Inbox.non_member_refused`).
        """
        ...

    def send(self, peer: NodeId, lane: Lane, frame: bytes) -> bool:
        """Queue a frame.

        Return False if the frame was dropped because the queue is full or the peer is disconnected.
        """
        ...

    @property
    def connected(self) -> frozenset[NodeId]:
        """The peers to which both streams are open. A peer that has vanished may still count for some seconds."""
        ...

    def announced_address(self, peer: NodeId) -> str:
        """Return the address from a peer's hello, or "" while an outgoing stream to the peer is open."""
        ...

    async def close(self) -> None:
        """Close every stream. Frames still queued are dropped."""
        ...


class Forward(msgspec.Struct, frozen=True):
    """Client commands that a follower forwards to the leader, at most once.

    The follower never resends a lost `Forward`, and reports the outcome of its commands as unknown.
    """

    group: GroupId
    id: RequestId
    commands: bytes
    """The commands as the clients sent them, in the format of `encode_commands`."""
    knows_groups: bool = False
    """Whether the sender knows that there are several groups.

    If not, it lets calls for any state machine into group 0.
    """
    signatures: bytes = b""
    """The signatures of the sender's class, if the sender has checked some of the commands against that class."""
    logic: int = 0
    """With `signatures`, the `Code.logic` of the sender's class."""


class ForwardReply(msgspec.Struct, frozen=True):
    """The leader's results for a `Forward`, one per command, in order."""

    group: GroupId
    id: RequestId
    replies: bytes
    """A MessagePack array of results, which the transport does not decode."""
    applied: Index = 0
    """The sender's applied index. The results reflect no later entry."""


class Pulses(msgspec.Struct, frozen=True):
    """The coalesced heartbeats of all idle groups that the sender leads, plus heartbeat acknowledgements."""

    vote_span: Micros
    """How long after receipt the receiver must refuse votes, as in a full `Heartbeat`."""
    beats: tuple[int, ...]
    """The heartbeats, as flattened (group, term, round) triples."""
    answers: tuple[int, ...]
    """The acknowledgements, as flattened (group, term, round) triples. Round 0 requests a full `Heartbeat`."""
    revocable: tuple[int, ...] = ()
    """The groups whose heartbeats are revocable, as in a full `Heartbeat`."""


Frame: TypeAlias = (
    Message
    | Forward
    | ForwardReply
    | Pulses
    | GroupList
    | MembershipAt
    | ReportRequest
    | NodeReport
    | CodeReport
    | CodeNotice
)
