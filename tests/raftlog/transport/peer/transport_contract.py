"""Test scenarios that every `Transport` must pass: the gRPC one and the simulated one."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol, TypeAlias

from raftlog.core.ids import Boot, ClusterId, NodeId
from raftlog.transport.limits import Lane, TransportLimits
from raftlog.transport.peer.handshake import NO_CLUSTER, WireIdentity
from raftlog.transport.peer.port import Transport

CLUSTER = ClusterId(0xC1)
OTHER_CLUSTER = ClusterId(0xC2)
N1, N2, N3 = NodeId(0xA1), NodeId(0xA2), NodeId(0xA3)

LIMITS = TransportLimits(
    urgent_bytes=64 << 10,
    bulk_bytes=1 << 20,
    packet_bytes=64 << 10,
    message_bytes=512 << 10,
    handshake_timeout=2.0,
)

TIMEOUT = 30.0
"""Seconds until a scenario that hangs fails; none waits for it to pass."""


class ChangeNotifier:
    """Lets a test wait until a condition holds, which is checked after each `notify`."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()

    def notify(self) -> None:
        self._changed.set()

    async def until(self, true: Callable[[], bool], what: object = "") -> None:
        try:
            async with asyncio.timeout(TIMEOUT):
                while not true():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            raise AssertionError(f"it did not happen: {what}") from None


@dataclass(slots=True)
class Mailbox(ChangeNotifier):
    """An Inbox that keeps what it gets."""

    frames: list[tuple[NodeId, Lane, bytes]] = field(default_factory=list)
    non_members: list[tuple[NodeId, str]] = field(default_factory=list)
    copies: list[tuple[NodeId, str]] = field(default_factory=list)
    lost: list[NodeId] = field(default_factory=list)
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

    def stream_opened(self, peer: NodeId) -> None:
        self.notify()

    def peer_lost(self, peer: NodeId) -> None:
        self.lost.append(peer)
        self.notify()

    def receive(self, peer: NodeId, lane: Lane, frame: bytes) -> None:
        self.frames.append((peer, lane, frame))
        self.notify()

    def non_member_refused(self, node: NodeId, address: str) -> None:
        self.non_members.append((node, address))
        self.notify()

    def copy_refused(self, node: NodeId, address: str) -> None:
        self.copies.append((node, address))
        self.notify()

    async def until_received(self, count: int) -> None:
        await self.until(lambda: len(self.frames) >= count, f"{count} frames, there are {len(self.frames)}")

    def frames_of(self, lane: Lane | None = None) -> list[bytes]:
        return [frame for _, at, frame in self.frames if lane in (None, at)]


@dataclass(slots=True)
class EventRecorder(ChangeNotifier):
    """Takes the transport's events."""

    lines: list[str] = field(default_factory=list)
    on_line: Callable[[str], object] = lambda line: None
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

    def write(self, text: str, fields: Mapping[str, object]) -> None:
        self.lines.append(f"{text} [{fields['lane']}]")
        self.on_line(self.lines[-1])
        self.notify()

    async def until_reported(self, *fragments: str, times: int = 1) -> None:
        def is_reported() -> bool:
            return sum(all(part in line for part in fragments) for line in self.lines) >= times

        await self.until(is_reported, f"{fragments} in {self.lines}")


class Joinable(Transport, Protocol):
    """A transport of a node that may have been initialised late."""

    def join(self, cluster: ClusterId) -> None: ...


@dataclass(slots=True)
class RunningNode:
    """One node of a scenario, up and reachable."""

    id: NodeId
    address: str
    transport: Joinable
    inbox: Mailbox
    events: EventRecorder
    stop: Callable[[], Awaitable[None]]
    """Close the transport, then whatever it was reachable by."""

    def connect_to(self, *others: "RunningNode") -> None:
        self.transport.connect({other.id: other.address for other in others})

    async def until_connected_to(self, other: "RunningNode", *, times: int = 1) -> None:
        """Both lanes are connected, for the `times`th time."""
        for lane in Lane:
            await self.events.until_reported(
                f"connected to node {other.id:016x}", f"[{lane.value}]", times=times
            )


class TransportEnvironment(Protocol):
    """Starts nodes that can reach each other."""

    async def start(self, identity: WireIdentity, address: str | None = None) -> RunningNode: ...

    async def start_hanging_peer(self, node: NodeId, friend: RunningNode) -> "HangingPeer":
        """A peer that welcomes the streams of `friend`; once it hangs it reads nothing."""
        ...


@dataclass(frozen=True, slots=True)
class HangingPeer:
    """A peer that will hang."""

    address: str
    hang: Callable[[], None]
    end: Callable[[], Awaitable[None]]


Scenario: TypeAlias = Callable[[TransportEnvironment], Awaitable[None]]
SCENARIOS: list[Scenario] = []


def scenario(function: Scenario) -> Scenario:
    SCENARIOS.append(function)
    return function


def identity_of(node: NodeId, *, cluster: ClusterId = CLUSTER, boot: int = 1) -> WireIdentity:
    return WireIdentity(node, cluster, Boot(boot))


async def address_of_a_stopped_node(world: TransportEnvironment) -> str:
    """An address where nobody answers."""
    gone = await world.start(identity_of(N3, boot=3))
    await gone.stop()
    return gone.address


async def connected_pair(world: TransportEnvironment) -> tuple[RunningNode, RunningNode]:
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    one.connect_to(two)
    two.connect_to(one)
    await one.until_connected_to(two)
    await two.until_connected_to(one)
    return one, two


@scenario
async def frames_arrive_in_order_within_a_lane(world: TransportEnvironment) -> None:
    one, two = await connected_pair(world)
    sent = [number.to_bytes(4, "big") * (1 + number % 50) for number in range(300)]
    for frame in sent:
        for lane in Lane:
            assert one.transport.send(N2, lane, frame)
    await two.inbox.until_received(600)
    assert two.inbox.frames_of(Lane.URGENT) == sent
    assert two.inbox.frames_of(Lane.BULK) == sent
    assert {peer for peer, _, _ in two.inbox.frames} == {N1}
    assert one.inbox.frames == []


@scenario
async def frames_are_dropped_before_the_handshake_and_for_unknown_peers(world: TransportEnvironment) -> None:
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    assert not one.transport.send(N2, Lane.URGENT, b"not named")
    two.connect_to(one)
    one.connect_to(two)
    assert not one.transport.send(N2, Lane.URGENT, b"no stream yet")
    assert not one.transport.send(N3, Lane.URGENT, b"a stranger")
    assert not one.transport.send(N1, Lane.URGENT, b"to itself")
    await one.until_connected_to(two)
    assert one.transport.send(N2, Lane.URGENT, b"now")
    await two.inbox.until_received(1)
    assert two.inbox.frames_of() == [b"now"]


@scenario
async def a_frame_larger_than_a_message_is_refused_at_once(world: TransportEnvironment) -> None:
    one, two = await connected_pair(world)
    assert not one.transport.send(N2, Lane.BULK, bytes(LIMITS.frame_bytes + 1))
    assert one.transport.send(N2, Lane.BULK, bytes(LIMITS.frame_bytes))
    await two.inbox.until_received(1)
    assert two.inbox.frames_of() == [bytes(LIMITS.frame_bytes)]


@scenario
async def another_cluster_is_refused_by_name(world: TransportEnvironment) -> None:
    one = await world.start(identity_of(N1))
    two = await world.start(identity_of(N2, cluster=OTHER_CLUSTER, boot=2))
    one.connect_to(two)
    two.connect_to(one)
    await one.events.until_reported(
        f"node {N1:016x} of cluster {CLUSTER:016x} was rejected by node {N2:016x}", "[urgent]"
    )
    await two.events.until_reported(
        f"node {N1:016x} of cluster {CLUSTER:016x} was rejected by node {N2:016x}"
    )
    await one.events.until_reported(
        f"node {N2:016x} of cluster {OTHER_CLUSTER:016x} was rejected by node {N1:016x}"
    )
    assert not one.transport.send(N2, Lane.URGENT, b"?")
    assert one.inbox.frames == two.inbox.frames == []


@scenario
async def a_non_member_is_refused_until_the_membership_names_it(world: TransportEnvironment) -> None:
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    one.connect_to(two)
    two.connect_to()
    await one.events.until_reported(
        f"node {N1:016x}", f"rejected by node {N2:016x}, whose membership does not name it"
    )
    two.connect_to(one)
    await one.until_connected_to(two)
    assert one.transport.send(N2, Lane.URGENT, b"hello")
    await two.inbox.until_received(1)


@scenario
async def a_refused_non_member_is_reported_with_its_address_and_can_be_admitted(
    world: TransportEnvironment,
) -> None:
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    one.connect_to(two)
    two.connect_to()
    await two.inbox.until(lambda: (N1, one.address) in two.inbox.non_members, "a refused non-member")
    two.transport.connect({N1: one.address}, non_members=[N1])
    await one.until_connected_to(two)
    await two.until_connected_to(one)


@scenario
async def a_hello_to_a_non_member_has_no_address(world: TransportEnvironment) -> None:
    """Or two nodes that were removed would let each other in for ever."""
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    one.connect_to()
    two.transport.connect({N1: one.address}, non_members=[N1])
    await two.events.until_reported(f"rejected by node {N1:016x}, whose membership does not name it")
    assert one.inbox.non_members == []


@scenario
async def a_removed_node_is_hung_up_on_and_refused(world: TransportEnvironment) -> None:
    one, two = await connected_pair(world)
    two.connect_to()
    await one.events.until_reported(
        f"rejected by node {N2:016x}, whose membership does not name it", "[urgent]"
    )
    await one.events.until_reported(
        f"rejected by node {N2:016x}, whose membership does not name it", "[bulk]"
    )
    assert not one.transport.send(N2, Lane.URGENT, b"?")
    assert not two.transport.send(N1, Lane.URGENT, b"?")
    assert two.inbox.frames == []


@scenario
async def a_waiting_node_refuses_streams_until_it_joins(world: TransportEnvironment) -> None:
    one, two = (
        await world.start(identity_of(N1)),
        await world.start(identity_of(N2, cluster=NO_CLUSTER, boot=2)),
    )
    one.connect_to(two)
    await one.events.until_reported(f"rejected by node {N2:016x}, which waits to be initialised")
    two.transport.join(CLUSTER)
    two.connect_to(one)
    await one.until_connected_to(two)
    await two.until_connected_to(one)
    assert two.transport.send(N1, Lane.URGENT, b"initialised")
    await one.inbox.until_received(1)


@scenario
async def a_peer_that_restarts_at_its_address_is_found_again(world: TransportEnvironment) -> None:
    one, two = await connected_pair(world)
    await two.stop()
    await one.events.until_reported(f"node {N2:016x}", "[urgent]", times=2)
    assert not one.transport.send(N2, Lane.URGENT, b"to nobody")
    again = await world.start(identity_of(N2, boot=22), two.address)
    again.connect_to(one)
    await one.until_connected_to(again, times=2)
    await again.until_connected_to(one)
    assert one.transport.send(N2, Lane.URGENT, b"welcome back")
    assert again.transport.send(N1, Lane.BULK, b"thank you")
    await again.inbox.until_received(1)
    await one.inbox.until_received(1)
    assert again.inbox.frames_of() == [b"welcome back"]
    assert two.inbox.frames == []


@scenario
async def an_earlier_boot_is_stale_once_a_later_one_has_spoken(world: TransportEnvironment) -> None:
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    two.transport.connect({N1: await address_of_a_stopped_node(world)})
    one.connect_to(two)
    await one.until_connected_to(two)
    assert one.transport.send(N2, Lane.URGENT, b"early")
    await two.inbox.until_received(1)
    later = await world.start(identity_of(N1, boot=11))
    # The earlier one still lives here and fights for its stream until the later one gets a word in.
    later.events.on_line = lambda line: later.transport.send(N2, Lane.URGENT, b"late")
    later.connect_to(two)
    await two.inbox.until_received(2)
    await one.events.until_reported(
        "boot 0000000000000001 was followed by a later start of the same node", "[urgent]"
    )
    await one.events.until_reported(
        "boot 0000000000000001 was followed by a later start of the same node", "[bulk]"
    )
    assert not one.transport.send(N2, Lane.URGENT, b"?")
    assert set(two.inbox.frames_of()) == {b"early", b"late"}


@scenario
async def a_copy_of_a_node_is_refused_while_the_node_itself_answers(world: TransportEnvironment) -> None:
    two, copy = await world.start(identity_of(N2, boot=2)), await world.start(identity_of(N1, boot=11))
    two.transport.connect({N1: await address_of_a_stopped_node(world)})
    copy.connect_to(two)
    await copy.until_connected_to(two)
    assert copy.transport.send(N2, Lane.URGENT, b"copy")  # the copy came first, and was believed
    await two.inbox.until_received(1)
    one = await world.start(identity_of(N1))
    two.connect_to(one)
    one.connect_to(two)
    await two.until_connected_to(one)
    await one.until_connected_to(two)
    for lane in Lane:
        await copy.events.until_reported("a copy of its data directory runs here", f"[{lane.value}]")
    assert (N1, copy.address) in two.inbox.copies
    assert not copy.transport.send(N2, Lane.URGENT, b"?")
    assert one.transport.send(N2, Lane.URGENT, b"original")
    await two.inbox.until_received(2)
    assert two.inbox.frames_of() == [b"copy", b"original"]


@scenario
async def the_address_in_a_peers_hello_is_known_while_the_peer_is_not_reached(
    world: TransportEnvironment,
) -> None:
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    two.transport.connect({N1: await address_of_a_stopped_node(world)})
    assert two.transport.announced_address(N1) == ""
    one.connect_to(two)
    await one.until_connected_to(two)
    assert one.transport.send(N2, Lane.URGENT, b"I have moved")
    await two.inbox.until_received(1)
    assert two.transport.announced_address(N1) == one.address
    two.connect_to(one)
    await two.until_connected_to(one)
    assert two.transport.announced_address(N1) == ""


@scenario
async def a_hung_peer_fills_its_own_queues_only(world: TransportEnvironment) -> None:
    one, two = await world.start(identity_of(N1)), await world.start(identity_of(N2, boot=2))
    start_hanging_peer = await world.start_hanging_peer(N3, one)
    two.connect_to(one)
    one.transport.connect({N2: two.address, N3: start_hanging_peer.address})
    await one.until_connected_to(two)
    for lane in Lane:
        await one.events.until_reported(f"connected to node {N3:016x}", f"[{lane.value}]")
    start_hanging_peer.hang()
    frame = bytes(32 << 10)
    most = (LIMITS.bulk_bytes + (32 << 20)) // len(frame)  # what is queued, and more than gRPC may buffer
    taken = 0
    for lane in (Lane.BULK, Lane.URGENT):
        refused = 0
        while refused < 3:
            if one.transport.send(N3, lane, frame):
                taken += 1
                refused = 0
                await asyncio.sleep(0)
            else:
                refused += 1
                assert one.transport.send(N2, Lane.URGENT, b"while it hangs")
                await two.inbox.until_received(len(two.inbox.frames) + 1)
            assert taken < 2 * most, "a hung peer takes without bound"
    assert one.transport.send(N2, Lane.BULK, frame)
    await two.inbox.until(
        lambda: two.inbox.frames_of(Lane.BULK) == [frame], "the bulk lane to the other peer"
    )
    await start_hanging_peer.end()


@scenario
async def a_peer_that_moves_is_dialed_at_its_new_address(world: TransportEnvironment) -> None:
    one, two = await connected_pair(world)
    await two.stop()
    moved = await world.start(identity_of(N2, boot=22))
    assert moved.address != two.address
    moved.connect_to(one)
    one.connect_to(moved)
    await one.events.until_reported(f"connected to node {N2:016x} at {moved.address}", "[urgent]")
    assert one.transport.send(N2, Lane.URGENT, b"found you")
    await moved.inbox.until_received(1)


@scenario
async def a_peer_that_stops_is_reported_as_lost(world: TransportEnvironment) -> None:
    one, two = await connected_pair(world)
    await two.stop()
    await one.inbox.until(lambda: one.inbox.lost == [N2], "the loss")
    assert two.inbox.lost == []


@scenario
async def a_closed_transport_sends_nothing(world: TransportEnvironment) -> None:
    one, two = await connected_pair(world)
    await one.transport.close()
    await one.transport.close()
    assert not one.transport.send(N2, Lane.URGENT, b"?")
    await two.events.until_reported(f"node {N1:016x}", "[urgent]", times=2)
    assert two.inbox.frames == []
