"""A user-space switch that drops, delays, duplicates and reorders packets, for `real --network packets`.

Every node runs in its own network namespace, and this process forwards all packets between the namespaces. The
switch therefore does not need netem, which many kernels are built without.

netem also acts on interfaces rather than on pairs of nodes, and leaves devices behind when a run is killed.
"""

import asyncio
import math
import os
import socket
import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path as File
from random import Random

from jepsen_like.faults.links import Link
from jepsen_like.real.control import DIRECT_PORT
from jepsen_like.real.network.namespace import MTU, Namespace, check_namespace_support
from jepsen_like.real.network.path import LinkPath

PORT = 7001
GATEWAY = 254
"""The last octet of this host's address in a run's subnet."""
NETWORKS = tuple(f"198.{18 + number // 256}.{number % 256}" for number in range(512))
"""The /24 subnets for runs. RFC 2544 reserves this range for network tests, so no real host uses it."""
BURST = 64
"""The max packets to read from one node at a time, so that a busy node cannot starve the others."""
_TIE_BREAK_SECONDS = 1e-6
"""The seconds added between packets that are due at the same time, because equal timers fire in any order."""


class Switch:
    """A `Carrier` that forwards every packet between the nodes' namespaces."""

    def __init__(self, addresses: Mapping[str, str], paths: Mapping[Link, LinkPath], random: Random) -> None:
        """Create a switch for node addresses that were allocated by `free_addresses`."""
        self._addresses = {name: address.rpartition(":")[0] for name, address in addresses.items()}
        self._by_address = {IPv4Address(address).packed: name for name, address in self._addresses.items()}
        self._paths = paths
        self._random = random
        self._namespaces: dict[str, Namespace] = {}
        self._wires: dict[Link, Wire] = {}
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Switch:
        check_namespace_support()
        async with AsyncExitStack() as stack:
            for name, address in self._addresses.items():
                prefix, _, number = address.rpartition(".")
                device = f"lab{prefix.partition('.')[2].replace('.', '')}-{number}"
                namespace = Namespace(address, f"{prefix}.{GATEWAY}", device)
                self._namespaces[name] = await stack.enter_async_context(namespace)
            self._wires = {
                link: Wire(path, self._random, partial(_write, self._namespaces[link[1]]))
                for link, path in self._paths.items()
            }
            loop = asyncio.get_running_loop()
            for name, namespace in self._namespaces.items():
                loop.add_reader(namespace.tun, self._read, name, namespace)
                stack.callback(loop.remove_reader, namespace.tun)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def routes(self, origin: str) -> dict[str, str]:
        """Return no routes: nodes dial each other's real addresses."""
        return {}

    def within(self, host: str) -> Sequence[str]:
        """Return the command prefix that starts a process in the node's namespace."""
        return self._namespaces[host].within

    async def settled(self) -> None:
        """Return immediately, because a change to a path applies to the next packet."""

    def _read(self, origin: str, namespace: Namespace) -> None:
        for _ in range(BURST):
            try:
                packet = os.read(namespace.tun, 2 * MTU)
            except OSError:  # no more packets for now, or the device is going down
                return
            # Forward only IPv4 packets addressed to a peer. The rest is the kernel's IPv6 neighbour discovery.
            if packet[0] >> 4 == 4 and (target := self._by_address.get(packet[16:20])) not in (None, origin):
                assert target is not None, "the condition above excludes None"
                self._wires[origin, target].send(packet, ignore_cut=self._ignores_cuts(packet))

    def _ignores_cuts(self, packet: bytes) -> bool:
        return False


class DirectPortSwitch(Switch):
    """A `Switch` whose cuts block only the direct ports, like a firewall that allows only gRPC.

    A node that is cut off from all its peers in a direction also loses its clients' direct packets in that direction.
    """

    async def settled(self) -> None:
        """Apply the cuts to the clients, whose packets bypass the switch."""
        for name, namespace in self._namespaces.items():
            cut = [link for link, path in self._paths.items() if path.cut]
            peers = [peer for peer in self._namespaces if peer != name]
            await namespace.drop_client_packets(
                DIRECT_PORT,
                incoming=bool(cut) and all((peer, name) in cut for peer in peers),
                outgoing=bool(cut) and all((name, peer) in cut for peer in peers),
            )

    def _ignores_cuts(self, packet: bytes) -> bool:
        protocol, header_bytes = packet[9], 4 * (packet[0] & 0x0F)
        return protocol != socket.IPPROTO_TCP or DIRECT_PORT not in struct.unpack_from(
            "!HH", packet, header_bytes
        )


class Wire:
    """One direction between two nodes. Each packet suffers the faults that the path has when the packet is sent."""

    def __init__(self, path: LinkPath, random: Random, deliver: Callable[[bytes], None]) -> None:
        self._path = path
        self._random = random
        self._deliver = deliver
        self._last_arrival = -math.inf
        """The arrival time of the last packet that must stay in order."""

    def send(self, packet: bytes, *, ignore_cut: bool = False) -> None:
        """Drop, delay, duplicate or deliver a packet, according to the faults of the path."""
        if self._path.cut and not ignore_cut:
            self._path.blocked_count += 1
        elif not self._happens(self._path.loss):
            for _ in range(2 if self._happens(self._path.duplicate) else 1):
                self._schedule(packet)

    def _schedule(self, packet: bytes) -> None:
        path, loop = self._path, asyncio.get_running_loop()
        now = loop.time()
        due = now + path.delay + path.jitter * self._random.random()
        if not self._happens(path.reorder):
            due = self._last_arrival = (
                due if due > self._last_arrival else self._last_arrival + _TIE_BREAK_SECONDS
            )
        if due > now:
            loop.call_at(due, self._arrive, packet)
        else:
            self._arrive(packet)

    def _arrive(self, packet: bytes) -> None:
        self._path.bytes_delivered += len(packet)
        self._deliver(packet)

    def _happens(self, chance: float) -> bool:
        return chance > 0.0 and self._random.random() < chance


def _write(namespace: Namespace, packet: bytes) -> None:
    with suppress(OSError):  # the run is over, and the device is gone
        os.write(namespace.tun, packet)


def free_addresses(names: Sequence[str], routes: File = File("/proc/net/route")) -> dict[str, str]:
    """Allocate an address for each node, in a subnet that no other run on this host is using."""
    route_table = routes.read_text(encoding="ascii").split() if routes.exists() else []
    first = os.getpid() % len(NETWORKS)
    for network in (*NETWORKS[first:], *NETWORKS[:first]):
        addresses = {name: f"{network}.{number}" for number, name in enumerate(names, 1)}
        # The kernel's route table lists addresses as little-endian hex.
        if not any(
            IPv4Address(address).packed[::-1].hex().upper() in route_table for address in addresses.values()
        ):
            return {name: f"{address}:{PORT}" for name, address in addresses.items()}
    raise AssertionError(f"{len(NETWORKS)} subnets are all in use by other runs on this host")
