"""The handshake that opens a stream between nodes, and the rules for admitting a peer.

The dialing node sends a `Hello`. The receiver's `Admission` checks the protocol version, the cluster id, both node
ids and the sender's boot id, and responds with a `Welcome` or a rejection. The dialing node then validates the
welcome with `check_welcome`. This module does no I/O, so the gRPC and the simulated transports share it.
"""

from collections import deque
from collections.abc import Iterable
from enum import Enum
from typing import TypeAlias

import msgspec

from raftlog.core.ids import Boot, ClusterId, NodeId
from raftlog.transport.limits import Lane
from raftlog.transport.peer.port import Inbox

PROTOCOL_VERSION = 1
"""The newest peer protocol version that this release supports.

Two nodes use the newest version that both support, so a release that adds a version must keep the previous version.
"""
OLDEST_PROTOCOL = 1
"""The oldest peer protocol version that this release supports."""

NO_CLUSTER = ClusterId(0)
"""The cluster id of a node that has not been initialised. Such a node connects to no peers."""

_MAX_STALE_BOOTS = 64
_MAX_EARLY_CALLERS = 16


class ProtocolRange(msgspec.Struct, frozen=True):
    """The contiguous range of protocol versions that a release supports."""

    latest: int = PROTOCOL_VERSION
    oldest: int = OLDEST_PROTOCOL

    def latest_common(self, other: ProtocolRange) -> int | None:
        """Return the newest version in both ranges, or None if the ranges do not overlap."""
        latest = min(self.latest, other.latest)
        return latest if latest >= max(self.oldest, other.oldest) else None

    def __str__(self) -> str:
        return f"{self.latest}" if self.oldest == self.latest else f"{self.oldest} to {self.latest}"


SUPPORTED_PROTOCOLS = ProtocolRange()
"""The protocol versions that this release supports."""


class WireIdentity(msgspec.Struct, frozen=True):
    """A node's identity in the handshake. `cluster` is `NO_CLUSTER` until the node is initialised."""

    node: NodeId
    cluster: ClusterId
    boot: Boot
    speaks: ProtocolRange = SUPPORTED_PROTOCOLS
    """The supported protocol versions. Only tests override them, to imitate another release."""


class Hello(msgspec.Struct, frozen=True):
    """The first message on a stream, sent by the node that opens the stream."""

    protocol_version: int
    """The newest protocol version that the sender supports."""
    cluster: ClusterId
    sender: NodeId
    to: NodeId
    boot: Boot
    """The boot id of the sender's process: a random number that changes with every start."""
    lane: Lane
    address: str = ""
    """The sender's address, for a receiver whose membership lacks the sender or has an outdated address."""
    oldest_protocol: int = 0
    """The oldest protocol version that the sender supports, or 0 if it supports only `protocol_version`."""

    @property
    def speaks(self) -> ProtocolRange:
        """The range of protocol versions that the sender supports."""
        return ProtocolRange(self.protocol_version, self.oldest_protocol or self.protocol_version)


class Welcome(msgspec.Struct, frozen=True):
    """The receiver's response to an admitted hello, after which the sender may send frames."""

    protocol_version: int
    """The protocol version negotiated for this stream."""
    node: NodeId
    boot: Boot


class RejectReason(Enum):
    """The reason for rejecting a stream, as a value for code and tests. Logs use `StreamRefused.reason`."""

    PROTOCOL = "protocol"
    WAITING = "waiting"
    """The receiver has not been initialised yet."""
    CLUSTER = "cluster"
    NODE = "node"
    """The dialed address belongs to a different node."""
    NON_MEMBER = "non-member"
    """The sender is not among the receiver's peers."""
    STALE = "stale"
    """The sender's process has been superseded by a restart of the same node."""
    COPY = "copy"
    """The sender runs on a copy of a peer's data directory: a different process responds at that peer's address."""


class StreamRefused(msgspec.Struct, frozen=True):
    """The rejection of a stream. `reason` is a sentence that names both nodes and explains the cause."""

    cause: RejectReason
    reason: str


Verdict: TypeAlias = Welcome | StreamRefused


class Admission:
    """Decides which incoming streams a node accepts. All transports use this class, so they reject the same peers.

    Boot ids are random, so their order has to be observed. A boot id is *confirmed* when its process sends frames
    after a welcome, and the peer's previously confirmed boot ids then become *stale*. A hello alone makes nothing
    stale: a hello that a dead process left in a buffer would otherwise lock out its successor.

    If someone starts a copy of a data directory, two processes have the same node id. The process that responds at
    the peer's address is then admitted and the other process is rejected, whichever started later.

    Invariants: a peer's confirmed boot id is never stale; only allowed peers have a confirmed boot id.
    """

    def __init__(self, identity: WireIdentity) -> None:
        self.address = ""
        """The address at which peers reach this node, or "" while it is unknown."""
        self._identity = identity
        self._allowed: frozenset[NodeId] = frozenset()
        self._non_members: frozenset[NodeId] = frozenset()
        self._confirmed: dict[NodeId, Boot] = {}
        self._announced: dict[NodeId, str] = {}
        """For each peer, the address in the hello of its confirmed process."""
        self._stale: dict[NodeId, deque[Boot]] = {}
        self._outgoing_boots: dict[NodeId, list[Boot]] = {}
        """For each peer, the boot id in the welcome of every open outgoing stream."""
        self.early_callers: dict[NodeId, Hello] = {}
        """The last hello of the latest nodes that dialed while this node belonged to no cluster."""

    @property
    def identity(self) -> WireIdentity:
        """This node's identity."""
        return self._identity

    def join(self, cluster: ClusterId) -> None:
        """Set the cluster id once the node has been initialised. The id cannot change afterwards."""
        assert cluster != NO_CLUSTER, "the cluster id must not be `NO_CLUSTER`"
        assert self._identity.cluster in (NO_CLUSTER, cluster), (
            f"{self._identity} belongs to a cluster already and cannot join {cluster:016x}"
        )
        self._identity = msgspec.structs.replace(self._identity, cluster=cluster)

    def allow(self, peers: Iterable[NodeId], non_members: Iterable[NodeId] = ()) -> None:
        """Replace the set of admitted peers. `non_members` are the peers that this node's membership lacks."""
        self._allowed = frozenset(peers) - {self._identity.node}
        self._non_members = frozenset(non_members)
        for removed in self._confirmed.keys() - self._allowed:
            del self._confirmed[removed], self._announced[removed]

    def hello(self, to: NodeId, lane: Lane) -> Hello:
        """Build the hello that opens a stream to the node `to`."""
        identity = self._identity
        address = "" if to in self._non_members else self.address
        speaks = identity.speaks
        return Hello(
            speaks.latest, identity.cluster, identity.node, to, identity.boot, lane, address, speaks.oldest
        )

    def admit(self, hello: Hello) -> Verdict:
        """Return a `Welcome` if the sender of `hello` may open a stream, or else a `StreamRefused`."""
        cause = self._reject_reason(hello)
        if cause is RejectReason.WAITING:
            self.early_callers[hello.sender] = hello
            if len(self.early_callers) > _MAX_EARLY_CALLERS:
                del self.early_callers[next(iter(self.early_callers))]
        if cause is not None:
            return StreamRefused(cause, self._describe_rejection(cause, hello))
        version = self._identity.speaks.latest_common(hello.speaks)
        assert version is not None, f"{hello} was admitted without a common protocol"
        return Welcome(version, self._identity.node, self._identity.boot)

    def report_rejection(self, hello: Hello, refused: StreamRefused, inbox: Inbox) -> None:
        """Notify the inbox if the rejected sender is a non-member of this cluster or a copy of a peer.

        A non-member may have been added by an entry that this node has not received yet, and may even be the
        leader. This node then needs to connect to the non-member in order to catch up.
        """
        if hello.sender == self._identity.node or not hello.address:
            return
        if refused.cause is RejectReason.NON_MEMBER:
            inbox.non_member_refused(hello.sender, hello.address)
        elif refused.cause is RejectReason.COPY:
            inbox.copy_refused(hello.sender, hello.address)

    def recheck(self, hello: Hello) -> StreamRefused | None:
        """Check an open stream's hello again. Return the rejection, or None if the stream is still admitted."""
        verdict = self.admit(hello)
        return verdict if isinstance(verdict, StreamRefused) else None

    def confirm(self, hello: Hello) -> bool:
        """Confirm the sender's boot id when its first frames arrive.

        Return True if an earlier boot id became stale. The caller must then end the streams that `recheck` rejects.
        """
        previous_boot = self._confirmed.get(hello.sender)
        if previous_boot == hello.boot:
            return False
        self._confirmed[hello.sender], self._announced[hello.sender] = hello.boot, hello.address
        if previous_boot is None:
            return False
        stale = self._stale.setdefault(hello.sender, deque(maxlen=_MAX_STALE_BOOTS))
        if hello.boot in stale:
            stale.remove(hello.boot)  # this process responds at the peer's address: its successor was a copy
        stale.append(previous_boot)
        return True

    def announced_address(self, peer: NodeId) -> str:
        """Return the address from a peer's hello, or "" while an outgoing stream to the peer is open."""
        return "" if peer in self._outgoing_boots else self._announced.get(peer, "")

    def outgoing_opened(self, peer: NodeId, boot: Boot) -> None:
        """Record which process welcomed an outgoing stream. Call `outgoing_closed` when the stream ends."""
        self._outgoing_boots.setdefault(peer, []).append(boot)

    def outgoing_closed(self, peer: NodeId, boot: Boot) -> None:
        """Record that an outgoing stream to a peer has ended."""
        boots = self._outgoing_boots[peer]
        boots.remove(boot)
        if not boots:
            del self._outgoing_boots[peer]

    def _reject_reason(self, hello: Hello) -> RejectReason | None:
        identity = self._identity
        if identity.speaks.latest_common(hello.speaks) is None:
            return RejectReason.PROTOCOL
        if identity.cluster == NO_CLUSTER:
            return RejectReason.WAITING
        if hello.cluster != identity.cluster:
            return RejectReason.CLUSTER
        if hello.to != identity.node:
            return RejectReason.NODE
        if hello.sender not in self._allowed:
            return RejectReason.NON_MEMBER
        # The process that responds at the peer's address is the real peer, even if its boot id is considered stale.
        if answering := self._outgoing_boots.get(hello.sender):
            return None if hello.boot in answering else RejectReason.COPY
        if hello.boot in self._stale.get(hello.sender, ()):
            return RejectReason.STALE
        return None

    def _describe_rejection(self, cause: RejectReason, hello: Hello) -> str:
        identity = self._identity
        summary = (
            f"node {hello.sender:016x} of cluster {hello.cluster:016x} was rejected by node "
            f"{identity.node:016x}"
        )
        match cause:
            case RejectReason.PROTOCOL:
                return (
                    f"{summary}: it speaks protocol version {hello.speaks}, here is {identity.speaks}; "
                    "run compatible releases"
                )
            case RejectReason.WAITING if hello.to != identity.node:
                return (
                    f"{summary}, which has an empty data directory in place of node {hello.to:016x}: unless it has "
                    "--cluster or --replace, see `raftlog member replace`"
                )
            case RejectReason.WAITING:
                return f"{summary}, which waits to be initialised and belongs to no cluster yet"
            case RejectReason.CLUSTER:
                return (
                    f"{summary}, which belongs to cluster {identity.cluster:016x}; "
                    "check the addresses of both clusters"
                )
            case RejectReason.NODE:
                return f"{summary}: it asked for node {hello.to:016x}, which is not here; check that node's address"
            case RejectReason.NON_MEMBER:
                return f"{summary}, whose membership does not name it: it was removed, or added just now"
            case RejectReason.STALE:
                return f"{summary}: its boot {hello.boot:016x} was followed by a later start of the same node"
            case RejectReason.COPY:
                return (
                    f"{summary}: another process responds as this node at the address that the cluster has "
                    "for it, so a copy of its data directory runs here; stop this process and delete its "
                    "directory"
                )


def check_welcome(hello: Hello, welcome: Welcome) -> StreamRefused | None:
    """Validate a welcome on the dialing side. Return None if the expected node responded in a supported version."""
    summary = f"node {hello.to:016x} was asked for, and node {welcome.node:016x} responded"
    if not hello.speaks.oldest <= welcome.protocol_version <= hello.speaks.latest:
        mismatch = f"{summary} in protocol version {welcome.protocol_version}, not {hello.speaks}"
        return StreamRefused(RejectReason.PROTOCOL, f"{mismatch}; run compatible releases")
    if welcome.node != hello.to:
        return StreamRefused(RejectReason.NODE, f"{summary}; check the address of node {hello.to:016x}")
    return None
