"""`python -m bench.scale.large_cluster`: the idle traffic, the directory and a repair in a large simulated cluster.

The nodes are whole servers on a simulated network and simulated disks. Computing takes no virtual time and the shards
are empty, so the times show the steps of the protocol, not the speed of a host.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from random import Random

import click
import msgspec

from bench.harness.command import command, json_option, print_result, table
from raftlog.core.ids import ClusterId, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.core.placement import PlacementChange
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.routing.naming import SHORT_NAMES
from raftlog.node.node import Node
from raftlog.server.address import Address
from raftlog.server.data_directory import DataDirectory
from raftlog.shards.extension import Shards
from raftlog.storage import DirectoryIdentity
from raftlog.storage.directory.identity import save_identity
from raftlog.testing.clock import SimClock
from raftlog.testing.disk import SimDisk
from raftlog.testing.loop import SimLoop, run
from raftlog.testing.network import SimNetwork
from raftlog.testing.server import SimOptions, SimPorts, SimServer
from raftlog.testing.transport import SimTransport
from raftlog.transport.limits import Lane
from raftlog.transport.peer.handshake import WireIdentity
from statemachines.counter import Counter as CounterMachine
from statemachines.kv import KeyValue

_CLUSTER = ClusterId(1)
_VOTERS = 5
_SEGMENT_BYTES = 2 << 20
_IDLE_SECONDS = 10
"""Long enough for two polls of the placer, and for whole cycles of coalesced and full heartbeats."""
_REPAIR_AFTER = 4_000_000


class CountingTransport(SimTransport):
    frames = 0
    sent_bytes = 0

    def send(self, peer: NodeId, lane: Lane, frame: bytes) -> bool:
        self.frames += 1
        self.sent_bytes += len(frame)
        return super().send(peer, lane, frame)


class CountingPorts(SimPorts):
    segment_size = _SEGMENT_BYTES
    counted: CountingTransport

    def transport(self, identity: WireIdentity, address: str) -> SimTransport:
        self.counted = CountingTransport(self.network, identity, address)
        return self.counted


async def _create_server(
    network: SimNetwork, member: Member, membership: Membership
) -> tuple[SimServer, CountingPorts]:
    clock, listen = SimClock(network.loop, Random(member.id)), Address.parse(member.peer_address)
    ports = CountingPorts(network, listen.host, SimDisk(Random(member.id)))
    options = SimOptions(
        name=member.name, listen=listen, machine=CounterMachine, load_class=lambda listed: KeyValue
    )
    # `raftlog init` creates no learners.
    await save_identity(ports.disk, DirectoryIdentity(member.id, None))
    directory = DataDirectory(options, ports, clock)
    await directory.read()
    await directory.begin_cluster(_CLUSTER, membership)
    return SimServer(options, ports, clock=clock), ports


async def _seconds_until(what: str, holds: Callable[[], object]) -> float:
    """Wait for a condition in virtual time. A simulation allows no thread, so a line replaces the progress bar."""
    click.echo(f"waiting until {what}", err=True)
    for tenths in range(6_000):
        if holds():
            return tenths / 10
        await asyncio.sleep(0.1)
    raise click.ClickException(f"timed out waiting until {what}")


def _led_groups(nodes: Sequence[Node]) -> int:
    return len({group for node in nodes for group in node.groups() if node.replica(group).raft.leads})


async def _simulate(loop: SimLoop, count: int, shards: int) -> dict[str, float]:
    random = Random(1)
    network = SimNetwork(random, loop)
    ids = sorted(NodeId(random.getrandbits(64)) for _ in range(count))
    members = tuple(
        Member(id, f"n{number}", f"node-{number}:7001", f"node-{number}:7001")
        for number, id in enumerate(ids, 1)
    )
    membership = Membership(
        voters=tuple(ids[:_VOTERS]), learners=tuple(ids[_VOTERS:]), members=members, versions=Versions(LEVEL)
    )
    servers, ports = zip(
        *[await _create_server(network, member, membership) for member in members], strict=True
    )
    figures: dict[str, float] = {}
    async with AsyncExitStack() as stack:
        for server in servers[:-1]:
            await stack.enter_async_context(server)
        async with servers[-1]:
            nodes = [server.node for server in servers]
            await _seconds_until("the nodes serve", lambda: all(node.serving for node in nodes))
            await asyncio.sleep(1)
            placer, machines = nodes[0].extension(Shards).placer, nodes[0].machines
            await placer.add("kv", SHORT_NAMES["kv"], KeyValue, shards=shards)
            figures["seconds until all new shards have a leader"] = await _seconds_until(
                "all shards have a leader", lambda: _led_groups(nodes) > shards
            )
            await placer.change(PlacementChange(repair_after=_REPAIR_AFTER))
            await asyncio.sleep(1)
            figures |= await _idle_traffic([each.counted for each in ports])
            figures["bytes of the group list"] = len(msgspec.msgpack.encode(machines.listed))
            figures["bytes of a client's directory"] = len(msgspec.msgpack.encode(machines.directory))
            network.crash(ports[-1].host)  # the node is lost, and hands over nothing
        return figures | await _repair(nodes[:-1], ids[-1], shards)


async def _idle_traffic(transports: Sequence[CountingTransport]) -> dict[str, float]:
    for transport in transports:
        transport.frames = transport.sent_bytes = 0
    await asyncio.sleep(_IDLE_SECONDS)
    frames = [transport.frames / _IDLE_SECONDS for transport in transports]
    return {
        "idle frames per second, mean node": sum(frames) / len(frames),
        "idle frames per second, busiest node": max(frames),
        "idle bytes per second, busiest node": max(transport.sent_bytes for transport in transports)
        / _IDLE_SECONDS,
    }


async def _repair(survivors: Sequence[Node], lost: NodeId, shards: int) -> dict[str, float]:
    machines = survivors[0].machines
    before = machines.listed

    def replicas() -> Counter[NodeId]:
        return Counter(node for placement in machines.listed.placements.values() for node in placement.nodes)

    figures: dict[str, float] = {"replicas of the lost node": replicas()[lost]}
    figures["seconds until its shards have leaders again"] = await _seconds_until(
        "the lost node's shards have a leader", lambda: _led_groups(survivors) > shards
    )
    await _seconds_until("the repair begins", lambda: machines.listed is not before)
    figures["seconds from the start of the repair to its end"] = await _seconds_until(
        "the repair ends", lambda: not replicas()[lost]
    )
    figures["changes of the group list during the repair"] = machines.listed.changes - before.changes
    figures["fewest replicas on a node afterwards"] = min(replicas().values())
    figures["most replicas on a node afterwards"] = max(replicas().values())
    return figures


@command()
@click.option("--nodes", "count", type=click.IntRange(_VOTERS + 1), default=100, show_default=True)
@click.option("--shards", type=click.IntRange(1), default=1000, show_default=True)
@json_option
def main(count: int, shards: int, wants_json: bool) -> None:
    """Simulate a cluster that adds a sharded key-value store with three replicas, idles, and loses a node."""
    loop = SimLoop()
    figures = run(_simulate(loop, count, shards), loop=loop)
    shown = table(f"{count} simulated nodes, {shards:,} shards", ["figure"], ["value"])
    for name, value in figures.items():
        shown.add_row(name, f"{round(value, 1):,}")
    print_result(figures, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
