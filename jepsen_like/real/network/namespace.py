"""A Linux network namespace for one node, created by the `Switch`.

The namespace has two devices: a veth device for clients on this host, and a TUN device that leads through the
switch to the node's peers. A killed run needs no cleanup, because the kernel removes a namespace with its last
process and a TUN device with its last file descriptor.
"""

import asyncio
import fcntl
import os
import shutil
import struct
from asyncio.subprocess import PIPE, Process
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

TUN = Path("/dev/net/tun")
MTU = 1500
TOOLS = ("ip", "unshare", "nsenter")
_TUNSETIFF = 0x400454CA
_TUN_WITHOUT_HEADER = 0x1001
_TUN_QUEUE_LENGTH = 10_000
"""The length of the TUN device's packet queue.

The queue must cover times when the event loop is busy: the kernel drops packets on overflow, which would be an
unplanned fault.
"""


class NoNamespaces(Exception):
    """Network namespaces cannot be created on this host or by this user. The message says what is missing."""


def check_namespace_support() -> None:
    """Check that network namespaces can be created.

    Raises:
        NoNamespaces: the host is not Linux, the user is not root, or a required tool or the TUN device is missing.
    """
    if os.uname().sysname != "Linux":
        raise NoNamespaces("only Linux has network namespaces: run this with `--network streams`")
    if os.geteuid() != 0:
        raise NoNamespaces("network namespaces need root: run this as root, or without `--network packets`")
    if missing := [tool for tool in TOOLS if shutil.which(tool) is None]:
        raise NoNamespaces(
            f"network namespaces need {' and '.join(missing)}: install the packages iproute2 and util-linux"
        )
    if not TUN.exists():
        raise NoNamespaces(f"there is no {TUN}: this kernel, or this container, has no TUN devices")


class Namespace:
    """The network namespace of one node, as an async context manager.

    `within` is the command prefix that runs a process in the namespace. Packets to and from peers pass through
    `tun`.
    """

    def __init__(self, address: str, gateway: str, name: str) -> None:
        """Describe a namespace without creating it.

        Args:
            address: the node's IP address.
            gateway: this host's IP address, as seen by the node.
            name: the prefix of the device names, at most 14 characters.
        """
        self._address = address
        self._gateway = gateway
        self._name = name
        self._holder: Process
        self.tun = -1
        """The file descriptor of the TUN device, or -1 while the device is closed."""

    async def __aenter__(self) -> Namespace:
        # The holder process keeps the namespace alive while the node is down. The holder exits with this process,
        # because its standard input closes.
        self._holder = await asyncio.create_subprocess_exec(
            "unshare", "--net", "sh", "-c", "echo; exec cat", stdin=PIPE, stdout=PIPE, process_group=0
        )
        try:
            assert self._holder.stdout is not None, "the holder process was started with stdout=PIPE"
            if not await self._holder.stdout.readline():
                raise NoNamespaces(
                    "`unshare --net` was refused: this kernel, or this container, has no namespaces"
                )
            self.tun = open_tun(f"{self._name}p")
            await self._configure_devices()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        if self.tun >= 0:
            os.close(self.tun)
            self.tun = -1
        with suppress(ProcessLookupError):
            self._holder.kill()
        await self._holder.wait()

    @property
    def within(self) -> Sequence[str]:
        """The command prefix that runs a process in the namespace. `nsenter` execs the command, so the pid is kept."""
        return ("nsenter", f"--net=/proc/{self._holder.pid}/ns/net", "--")

    async def drop_client_packets(self, port: int, *, incoming: bool, outgoing: bool) -> None:
        """Replace the namespace's firewall rules, to drop packets between clients and a TCP port of the node."""
        await _run_script(
            (*self.within, "nft", "-f", "-"),
            "`nft` could not set the rules of a namespace",
            "add table ip lab",
            "flush table ip lab",
            "add chain ip lab incoming { type filter hook input priority 0; }",
            "add chain ip lab outgoing { type filter hook output priority 0; }",
            f"add rule ip lab incoming iifname clients tcp dport {port} drop" if incoming else "",
            f"add rule ip lab outgoing oifname clients tcp sport {port} drop" if outgoing else "",
        )

    async def _configure_devices(self) -> None:
        """Set up the devices, addresses and routes."""
        client_device, peer_device = f"{self._name}c", f"{self._name}p"
        # First, on the host: create the veth pair for clients, and move the TUN device into the namespace. Then, in
        # the namespace: route the rest of the subnet, which holds the peers, through the TUN device.
        prefix = self._gateway.rpartition(".")[0]
        await _ip(
            (),
            f"link add {client_device} type veth peer name clients netns {self._holder.pid}",
            f"address add {self._gateway}/32 peer {self._address}/32 dev {client_device}",
            f"link set {client_device} up",
            f"link set {peer_device} netns {self._holder.pid} name peers",
        )
        await _ip(
            self.within,
            "link set lo up",
            f"address add {self._address}/32 peer {self._gateway}/32 dev clients",
            "link set clients up",
            f"link set peers mtu {MTU} txqueuelen {_TUN_QUEUE_LENGTH} up",
            f"route add {prefix}.0/24 dev peers src {self._address}",
        )


def open_tun(name: str) -> int:
    tun = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
    try:
        fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_WITHOUT_HEADER))
    except OSError as error:
        os.close(tun)
        raise NoNamespaces(f"the device {name} cannot be made: {error.strerror}") from None
    return tun


async def _ip(within: Sequence[str], *lines: str) -> None:
    """Run `ip` commands as a batch, in the namespace that the command prefix `within` selects."""
    await _run_script((*within, "ip", "-batch", "-"), "`ip` could not connect a namespace", *lines)


async def _run_script(command: Sequence[str], failure: str, *lines: str) -> None:
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE)
    _, errors = await process.communicate("\n".join(lines).encode() + b"\n")
    if process.returncode:
        raise NoNamespaces(f"{failure}: {errors.decode(errors='replace').strip()}")
