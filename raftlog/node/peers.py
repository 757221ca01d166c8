"""`Peers`: a node's connections to the other nodes, whose frames it hands to the replicas."""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from raftlog.core.entry import Command
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId
from raftlog.core.membership import Member
from raftlog.core.message import AppendRequest, Envelope, Heartbeat
from raftlog.core.settings import Settings
from raftlog.failpoints import FailpointCrash
from raftlog.node.context import NodeContext
from raftlog.node.membership.copies import DirectoryCopies
from raftlog.node.membership.joining_nodes import JoiningNodes
from raftlog.node.membership.leader_address import LeaderAddress
from raftlog.node.pulses import PulseExchange
from raftlog.node.replica import Replica
from raftlog.storage.directory.new_addresses import NewAddresses
from raftlog.transport.nodes.codec import decode_frame
from raftlog.transport.nodes.events import OnEvent
from raftlog.transport.nodes.frames import Forward, ForwardReply, Pulses
from raftlog.transport.nodes.port import Lane, Transport
from raftlog.transport.protobuf import BadFrame

_commands = msgspec.msgpack.Decoder(list[Command])


class Peers:
    """Hands the frames of other nodes to the replicas, and keeps the connections in line with the membership.

    Invariant: frames of one lane that no turn has taken yet have at most `limit` bytes, or are a single one.
    """

    def __init__(
        self,
        context: NodeContext,
        transport: Transport,
        replicas: Mapping[GroupId, Replica],
        pulses: PulseExchange,
        *,
        settings: Settings,
        limit: int,
        new_addresses: Callable[[], NewAddresses],
        draining: Callable[[], bool],
        on_group_list: Callable[[GroupList], None],
        on_event: OnEvent,
    ) -> None:
        """`new_addresses` are those not committed yet; `draining` says whether the node takes no more commands.

        `on_group_list` is called with the list of a node that takes this one for no member.
        """
        self._context = context
        self._transport = transport
        self._replicas = replicas
        self._pulses = pulses
        self._limit = limit
        self._new_addresses = new_addresses
        self._draining = draining
        self._on_group_list = on_group_list
        self._list_interval = settings.election_timeout
        self._list_due: Micros = 0
        self._on_event = on_event
        self._failed = False
        """A replica may have lost a write. It must not make the next one before the node has ended."""
        self._waiting_bytes: dict[Lane, int] = {}
        self._joining_nodes = JoiningNodes(settings.election_timeout)
        self._copies = DirectoryCopies(settings.election_timeout)
        self._leader_address = LeaderAddress(settings.election_timeout)
        self._former_members: dict[NodeId, str] = {}
        self._connected: object = None
        """The nodes that the transport was told of last."""

    def receive(self, peer: NodeId, lane: Lane, frame: bytes) -> None:
        """Hand a frame to its replica; it is dropped if too many bytes have not been processed yet."""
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
        except (Exception, FailpointCrash) as error:  # noqa: BLE001 - the transport is not to blame: the node ends
            self._failed = True
            self._context.start(_raise(error))
            return
        if self._joining_nodes:
            self._joining_nodes.frame_received(peer, self._context.clock.monotonic())
        if changed is not None:
            self._waiting_bytes[lane] = waiting + len(frame)
            changed.context.schedule_turn()

    def non_member_refused(self, node: NodeId, address: str) -> None:
        """A node of this cluster that is no peer tries to connect: accept it for now, since it may be needed."""
        self._joining_nodes.non_member_refused(node, address, self._context.clock.monotonic())
        self._context.turns.schedule_full(META_GROUP)

    def copy_refused(self, node: NodeId, address: str) -> None:
        """A copy of a peer's data directory runs at `address`."""
        self._copies.record_refused(node, address, self._context.clock.monotonic())

    @property
    def copies(self) -> tuple[str, ...]:
        """What to do about running copies of members' data directories, a sentence each."""
        names = {member.id: member.name for member in self._replicas[META_GROUP].raft.contacts}
        return tuple(self._copies.sentences(names, self._context.clock.monotonic()))

    def _deliver(self, peer: NodeId, encoded: bytes) -> Replica | None:
        """Returns the replica that has something to do then."""
        frame = decode_frame(encoded)
        if isinstance(frame, Pulses):
            if META_GROUP in frame.beats[::3]:
                self._leader_address.leader_message_received(peer)
            self._pulses.receive(peer, frame)
        elif isinstance(frame, GroupList):
            self._on_group_list(frame)
        # Nodes hear at different times that a group is born, or has ended.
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
            return replica
        return None

    def frames_processed(self) -> None:
        """The replicas are about to process the received frames: there is room for more."""
        self._waiting_bytes.clear()

    def connect(self, now: Micros) -> None:
        """Stay connected to the members of group 0, to those that other groups still have, and to joining nodes."""
        members = self._replicas[META_GROUP].raft.contacts
        contacts = members if len(self._replicas) == 1 else self._all_contacts(members)
        former = [each.id for each in contacts if each not in members] if len(contacts) > len(members) else ()
        joining = (
            self._joining_nodes.present([member.id for member in contacts], now)
            if self._joining_nodes
            else {}
        )
        moved = self._leader_address.choose(self._transport.announced_address, now)
        if former:
            moved = {**self._addresses_of_former_members(former), **moved}
        if (contacts, joining, moved) != self._connected:
            self._connected = contacts, joining, moved
            new = self._new_addresses()
            addresses = {member.id: new.address_of(member) for member in contacts} | joining
            addresses |= {node: address for node, address in moved.items() if node in addresses}
            self._transport.connect(addresses, joining)
            self._context.bulk.connect(addresses)
        for node in self._joining_nodes.due_notices(now):
            for replica in self._replicas.values():
                replica.raft.non_member_connected(node, now)
            self._context.schedule_full_turn()
        if (former or joining) and now >= self._list_due:
            self._list_due = now + self._list_interval
            self._send_group_list([*former, *joining])

    def _send_group_list(self, non_members: Sequence[NodeId]) -> None:
        """A removed node applies nothing more of group 0, and has no other way to hear that groups begin or end.

        A group that was born with it as a voter may need its vote to elect the leader that takes it out.
        """
        if (listed := self._context.wal.listed).changes:
            for node in non_members:
                self._context.send(listed, node)

    def _addresses_of_former_members(self, former: Sequence[NodeId]) -> dict[NodeId, str]:
        """Where those that only further groups still have say they are: no command can change their addresses."""
        self._former_members = {
            node: address
            for node in former
            if (address := self._transport.announced_address(node) or self._former_members.get(node))
        }
        return self._former_members

    def _all_contacts(self, members: Sequence[Member]) -> tuple[Member, ...]:
        """Addresses are those of group 0. A group that does not name this node yet may know an earlier cluster's."""
        found = {member.id: member for member in members}
        known = {self._replicas[META_GROUP].raft.state.node, *found}
        for replica in self._replicas.values():
            state = replica.raft.state
            settled = state.memberships[-1].index <= state.committed
            if not (settled and known.issuperset(state.membership.ids)) and state.is_member:
                found = {member.id: member for member in replica.raft.contacts} | found
        return tuple(found[node] for node in sorted(found))


async def _raise(error: BaseException) -> None:
    raise error


def _decode_commands(forward: Forward) -> list[Command]:
    try:
        return _commands.decode(forward.commands)
    except (ValueError, RecursionError) as error:
        raise BadFrame(f"a forward without commands: {error}") from None
