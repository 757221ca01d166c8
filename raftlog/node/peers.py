"""`Peers`: manages a node's connections to other nodes, and dispatches their frames to the replicas.

Three helpers cover special cases: `JoiningNodes` tracks nodes that connect without being members, `LeaderAddress`
finds a leader that has moved, and `DirectoryCopies` warns of processes that run a copy of a member's data
directory.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from raftlog.core.deployment import CodeNotice, CodeReport
from raftlog.core.entry import Command, decode_commands
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId
from raftlog.core.membership import Member, MembershipAt
from raftlog.core.message import AppendRequest, Envelope, Heartbeat
from raftlog.core.placement import NodeReport, ReportRequest
from raftlog.core.settings import Settings
from raftlog.machine.releases.call_signatures import check_declarations
from raftlog.node.coalesced_heartbeats import HeartbeatCoalescer
from raftlog.node.context import NodeContext
from raftlog.node.replica import Replica
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.storage.directory.new_addresses import NewAddresses
from raftlog.transport.limits import Lane
from raftlog.transport.peer.codec import decode_frame
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.transport.peer.port import Forward, ForwardReply, Frame, Pulses, Transport
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.failpoints import FailpointCrash

DUPLICATE_EXPIRY = 5
"""Election timeouts (of at least a second each) after which a copy that stopped connecting is forgotten."""
_SECOND: Micros = 1_000_000


MAX_JOINING_NODES = 16
"""The max number of tracked non-members. A new node evicts the node that has been silent longest."""
JOINING_NODE_EXPIRY = 20
"""Election timeouts of silence after which a joining node is forgotten."""


ADDRESS_ATTEMPT_TIMEOUTS = 2
"""Election timeouts for which one of the leader's two addresses is dialed before the other is tried."""


class Peers:
    """Dispatches frames from other nodes to the replicas, and keeps the connections in line with the membership.

    Invariant: the unprocessed frames of a lane total at most `limit` bytes, unless there is only one frame.
    """

    def __init__(
        self,
        context: NodeContext,
        transport: Transport,
        replicas: Mapping[GroupId, Replica],
        heartbeats: HeartbeatCoalescer,
        *,
        settings: Settings,
        limit: int,
        new_addresses: Callable[[], NewAddresses],
        draining: Callable[[], bool],
        on_group_list: Callable[[GroupList], None],
        on_other_frame: Callable[[NodeId, Frame], None] = lambda peer, frame: None,
        on_event: OnEvent,
    ) -> None:
        """Create the dispatcher.

        Args:
            new_addresses: returns the address changes that are not committed yet.
            draining: returns whether the node has stopped accepting commands.
            on_group_list: called with the group list sent by a peer that considers this node a non-member.
            on_other_frame: called with the frames that are meant for extensions.
        """
        self._context = context
        self._transport = transport
        self._replicas = replicas
        self._heartbeats = heartbeats
        self._limit = limit
        self._new_addresses = new_addresses
        self._draining = draining
        self._on_group_list = on_group_list
        self._on_other_frame = on_other_frame
        self._list_interval = settings.election_timeout
        self._list_due: Micros = 0
        self._on_event = on_event
        self._failed = False
        """Whether a replica has raised. The replica may have lost a write, so it must not make another."""
        self._waiting_bytes: dict[Lane, int] = {}
        self._joining_nodes = JoiningNodes(settings.election_timeout)
        self._copies = DirectoryCopies(settings.election_timeout)
        self._leader_address = LeaderAddress(settings.election_timeout)
        self._former_members: dict[NodeId, str] = {}
        self._connected: object = None
        """The contacts and addresses that were last passed to the transport."""

    def receive(self, peer: NodeId, lane: Lane, frame: bytes) -> None:
        """Pass a frame to its replica, or drop the frame if the lane has too many unprocessed bytes."""
        waiting = self._waiting_bytes.get(lane, 0)
        if self._failed or (waiting and waiting + len(frame) > self._limit):
            return
        try:
            if self._context.failpoints.armed and self._context.failpoints.fails("node.before_receive"):
                return
            changed = self._deliver(peer, frame)
        except BadFrame as problem:
            self._on_event(f"dropped a frame: {problem}", {"peer": f"{peer:016x}"})
            return
        except (Exception, FailpointCrash) as error:  # noqa: BLE001 - stop the node, not just the connection
            self._failed = True
            self._context.start(_raise(error))
            return
        if self._joining_nodes:
            self._joining_nodes.frame_received(peer, self._context.clock.monotonic())
        if changed is not None:
            self._waiting_bytes[lane] = waiting + len(frame)
            changed.context.schedule_run()

    def non_member_refused(self, node: NodeId, address: str) -> None:
        """Temporarily accept a non-member of this cluster that tried to connect, since it may be needed."""
        self._joining_nodes.non_member_refused(node, address, self._context.clock.monotonic())
        self._context.scheduler.schedule_full(META_GROUP)

    def copy_refused(self, node: NodeId, address: str) -> None:
        """Record that a copy of a peer's data directory runs at `address`."""
        self._copies.record_refused(node, address, self._context.clock.monotonic())

    def stream_opened(self, peer: NodeId) -> None:
        """Let clients repeat the commands that were forwarded to `peer`, instead of waiting for a lost reply."""
        for replica in self._replicas.values():
            replica.proposals.abandon_repeatable_forwards(peer)

    def peer_lost(self, peer: NodeId) -> None:
        """Let the groups that `peer` leads elect a successor, if this node still reaches a quorum.

        Otherwise the fault is more likely on this side, or in a proxy that all nodes share.
        """
        reached = self._transport.connected | {self._replicas[META_GROUP].raft.state.node}
        for replica in self._replicas.values():
            if not replica.membership.quorum.agrees(reached.__contains__):
                replica.raft.quorum_lost(self._context.clock.monotonic())
                replica.context.schedule_full_run()
            elif replica.raft.leader == peer:
                replica.on_leader_lost(peer)

    def conditions(self) -> Iterator[Condition]:
        names = {member.id: member.name for member in self._replicas[META_GROUP].raft.contacts}
        for warning in self._copies.warnings(names, self._context.clock.monotonic()):
            yield Condition(Problem.COPIED_DIRECTORY, warning)

    def _deliver(self, peer: NodeId, encoded: bytes) -> Replica | None:
        """Decode and dispatch a frame. Return the replica that now needs a run, if any."""
        frame = decode_frame(encoded)
        if isinstance(frame, Pulses):
            if META_GROUP in frame.beats[::3]:
                self._leader_address.leader_message_received(peer)
            self._heartbeats.receive(peer, frame)
        elif isinstance(frame, GroupList):
            self._on_group_list(frame)
        elif isinstance(frame, MembershipAt):
            if self._replicas[META_GROUP].raft.state.learn_membership(frame):
                self._context.schedule_full_run()
        elif isinstance(frame, (ReportRequest, NodeReport)):
            self._on_other_frame(peer, frame)
        # Ignore frames for unknown groups: nodes learn of new and removed groups at different times.
        elif (replica := self._replicas.get(frame.group)) is not None:
            match frame:
                case Envelope():
                    if frame.sender != peer:
                        raise BadFrame(f"it claims to come from {frame.sender:016x}")
                    if isinstance(frame, (AppendRequest, Heartbeat)) and frame.group == META_GROUP:
                        self._leader_address.leader_message_received(peer)
                    return replica if replica.receive(frame) else None
                case Forward():
                    refused = replica.closing() if self._draining() else None
                    replica.proposals.submit_forwarded(peer, frame, _decode_commands(frame), refused)
                case ForwardReply():
                    replica.proposals.deliver_reply(peer, frame)
                case CodeReport() | CodeNotice():
                    self._on_other_frame(peer, frame)
            return replica
        return None

    def frames_processed(self) -> None:
        """Reset the count of unprocessed bytes, because the replicas are about to run."""
        self._waiting_bytes.clear()

    def connect(self, now: Micros) -> None:
        """Update the transport's connections to match the current memberships.

        The peers are the members of group 0, former members that other groups still have, and joining nodes.
        """
        # Collect the nodes to stay connected to, and the addresses that differ from those in the membership.
        members = self._replicas[META_GROUP].raft.contacts
        contacts = members if len(self._replicas) == 1 else self._all_contacts(members)
        former = (
            [member.id for member in contacts if member not in members]
            if len(contacts) > len(members)
            else ()
        )
        joining = (
            self._joining_nodes.active_addresses([member.id for member in contacts], now)
            if self._joining_nodes
            else {}
        )
        moved = self._leader_address.choose(self._transport.announced_address, now)
        if former:
            moved = {**self._addresses_of_former_members(former), **moved}
        # Reconfigure the transport only if something has changed.
        if (contacts, joining, moved) != self._connected:
            self._connected = contacts, joining, moved
            new = self._new_addresses()
            addresses = {member.id: new.address_of(member) for member in contacts} | joining
            addresses |= {node: address for node, address in moved.items() if node in addresses}
            self._transport.connect(addresses, joining)
            self._context.bulk.connect(addresses)
        # Tell non-members that they are not members here, and which groups exist.
        for node in self._joining_nodes.due_notices(now):
            for replica in self._replicas.values():
                replica.raft.non_member_connected(node, now)
            self._context.schedule_full_run()
        if (former or joining) and now >= self._list_due:
            self._list_due = now + self._list_interval
            self._inform_non_members([*former, *joining])

    def _inform_non_members(self, non_members: Sequence[NodeId]) -> None:
        """Send the groups and the members to non-members, which no longer apply group 0.

        A group that was created with such a node as a voter may need its vote to elect the leader that removes the
        node. If all voters of a group were removed, one of them must make the current members voters.
        """
        state = self._replicas[META_GROUP].raft.state
        members = state.membership_at(state.committed)
        if (listed := self._context.wal.listed).changes:
            for node in non_members:
                self._context.send(listed, node)
                self._context.send(members, node)

    def _addresses_of_former_members(self, former: Sequence[NodeId]) -> dict[NodeId, str]:
        """Return the announced addresses of nodes that have left group 0, since no command can update those."""
        self._former_members = {
            node: address
            for node in former
            if (address := self._transport.announced_address(node) or self._former_members.get(node))
        }
        return self._former_members

    def _all_contacts(self, members: Sequence[Member]) -> tuple[Member, ...]:
        """Return the contacts of all groups, preferring the addresses in group 0.

        Groups that do not include this node yet are ignored, because they may hold the addresses of an earlier
        cluster.
        """
        contacts = {member.id: member for member in members}
        known = {self._replicas[META_GROUP].raft.state.node, *contacts}
        for replica in self._replicas.values():
            state = replica.raft.state
            is_committed = state.memberships[-1].index <= state.committed
            if not (is_committed and known.issuperset(state.membership.ids)) and state.is_member:
                contacts = {member.id: member for member in replica.raft.contacts} | contacts
        return tuple(contacts[node] for node in sorted(contacts))


async def _raise(error: BaseException) -> None:
    raise error


def _decode_commands(forward: Forward) -> list[Command]:
    try:
        if forward.signatures:
            check_declarations(forward.signatures)
        return list(decode_commands(forward.commands))
    except (ValueError, RecursionError) as error:
        raise BadFrame(f"cannot decode the forwarded commands: {error}") from None


class JoiningNodes:
    """Tracks nodes of this cluster that recently connected although no local membership includes them.

    Such a node may have been added by an entry that has not arrived here, and may even lead by now, so it must be
    accepted and answered. Or the node was removed and needs to be told. This node cannot tell which.

    Invariants: at most `MAX_JOINING_NODES` are tracked; a silent node is forgotten, so that none is dialed forever.
    """

    def __init__(self, election_timeout: Micros) -> None:
        self._timeout = election_timeout
        self._addresses: dict[NodeId, str] = {}
        self._last_frames: dict[NodeId, Micros] = {}
        self._notified_at: Micros = 0

    def __bool__(self) -> bool:
        return bool(self._addresses)

    def non_member_refused(self, node: NodeId, address: str, now: Micros) -> None:
        """Start tracking a non-member whose connection was rejected, so that its next attempt is accepted."""
        if node not in self._addresses and len(self._addresses) >= MAX_JOINING_NODES:
            self._forget(min(self._last_frames, key=lambda tracked: (self._last_frames[tracked], tracked)))
        self._addresses[node] = address
        self._last_frames[node] = now

    def frame_received(self, node: NodeId, now: Micros) -> None:
        """Record the time of a frame from `node`, if that node is tracked."""
        if node in self._last_frames:
            self._last_frames[node] = now

    def active_addresses(self, members: Collection[NodeId], now: Micros) -> dict[NodeId, str]:
        """Forget nodes that are silent or have become members, and return the addresses of the rest."""
        for node, last_frame in tuple(self._last_frames.items()):
            if node in members or now - last_frame >= JOINING_NODE_EXPIRY * self._timeout:
                self._forget(node)
        return dict(sorted(self._addresses.items()))

    def due_notices(self, now: Micros) -> tuple[NodeId, ...]:
        """Return the nodes to notify that they are not members here: all of them, once per election timeout."""
        if not self._addresses or now - self._notified_at < self._timeout:
            return ()
        self._notified_at = now
        return tuple(sorted(self._addresses))

    def _forget(self, node: NodeId) -> None:
        del self._addresses[node], self._last_frames[node]


class LeaderAddress:
    """Chooses between the leader's address in the membership and the address that the leader announced.

    A node that lost the tail of its log, or was down for long, may have outdated addresses for all members. The
    node then receives from the leader but cannot respond, so it never gets the entries with the new addresses.

    Only a leader's announcement is trusted, in whatever term, because a majority elected the leader at that
    address. Any other node might be a copy of a member's directory, which must get neither votes nor entries.
    """

    def __init__(self, election_timeout: Micros) -> None:
        self._timeout = election_timeout
        self._sender: NodeId | None = None
        """The last node that sent a leader's message since `choose` was called."""
        self._leader: NodeId | None = None
        self._last_message: Micros = 0
        self._chosen = ""
        """The address to dial; empty for the address in the membership."""
        self._dialed_since: Micros = 0
        """When the leader was last reached, or the chosen address was first dialed."""

    def leader_message_received(self, sender: NodeId) -> None:
        """Record that `sender` has sent a message that only leaders send."""
        self._sender = sender

    def choose(self, announced_address: Callable[[NodeId], str], now: Micros) -> dict[NodeId, str]:
        """Return `{leader: address}` to dial the leader at its announced address, or `{}` to use the membership's.

        `announced_address` is `Transport.announced_address`.
        """
        sender, self._sender = self._sender, None
        if sender is not None:
            self._last_message = now
        elif now - self._last_message < self._timeout:
            sender = self._leader
        if sender != self._leader:
            self._leader, self._chosen, self._dialed_since = sender, "", now
        if self._leader is None:
            return {}
        announced = announced_address(self._leader)
        if not announced:
            self._dialed_since = now
        elif now - self._dialed_since >= ADDRESS_ATTEMPT_TIMEOUTS * self._timeout:
            self._chosen, self._dialed_since = "" if self._chosen else announced, now
        return {self._leader: self._chosen} if self._chosen else {}


class DirectoryCopies:
    """Remembers recently rejected processes that run a copy of a member's data directory, one per member.

    A copy is harmless while it is rejected. But if the member stops, the copy may take its place with an outdated
    log.
    """

    def __init__(self, election_timeout: Micros) -> None:
        self._expiry = DUPLICATE_EXPIRY * max(election_timeout, _SECOND)
        self._refused: dict[NodeId, tuple[str, Micros]] = {}

    def record_refused(self, node: NodeId, address: str, now: Micros) -> None:
        """Record that a process at `address` was rejected for running a copy of `node`'s directory."""
        self._refused[node] = address, now

    def warnings(self, names: Mapping[NodeId, str], now: Micros) -> Iterator[str]:
        """Yield a warning for each copy that still tries to connect. `names` has the members' names."""
        for node, (address, refused_at) in sorted(self._refused.items()):
            if node in names and now - refused_at < self._expiry:
                yield (
                    f"a copy of the data directory of {names[node]} runs at {address}, and is rejected: "
                    "stop it and delete that copy"
                )
