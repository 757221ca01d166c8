"""The network namespace of a node: one device leads to clients on this machine, another through the `Switch` to peers.

The `Switch` makes one for each node.
Nothing has to be cleaned up after a run that is killed: the kernel removes a namespace with its last process, and a TUN
device with its last descriptor.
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
_QUEUE = 10_000
"""Packets that wait while the event loop is busy. The kernel drops further ones, a loss that no fault asked for."""


class NoNamespaces(Exception):
    """This machine or this user cannot make network namespaces; the text says what is missing."""


def check() -> None:
    """Check that network namespaces can be made here.

    Raises:
        NoNamespaces: they cannot.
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
    """Entered with `async with`; then `within` starts commands inside, and `tun` has the packets for other nodes."""

    def __init__(self, address: str, gateway: str, name: str) -> None:
        """`gateway` is this machine's address; `name`, of at most 14 characters, is that of the devices."""
        self._address = address
        self._gateway = gateway
        self._name = name
        self._holder: Process
        self.tun = -1
        """The descriptor of the TUN device."""

    async def __aenter__(self) -> "Namespace":
        # The holder keeps the namespace while no node runs in it. It ends with this process, because its input does.
        self._holder = await asyncio.create_subprocess_exec(
            "unshare", "--net", "sh", "-c", "echo; exec cat", stdin=PIPE, stdout=PIPE, process_group=0
        )
        try:
            assert self._holder.stdout is not None, "its output is a pipe"
            if not await self._holder.stdout.readline():
                raise NoNamespaces(
                    "`unshare --net` was refused: this kernel, or this container, has no namespaces"
                )
            self.tun = _open_tun(f"{self._name}p")
            await self._connect()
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
        """The words before a command that run it inside. `nsenter` becomes that command, under the same process id."""
        return ("nsenter", f"--net=/proc/{self._holder.pid}/ns/net", "--")

    async def _connect(self) -> None:
        here, peers = f"{self._name}c", f"{self._name}p"
        prefix = self._gateway.rpartition(".")[0]
        await _ip(
            (),
            f"link add {here} type veth peer name clients netns {self._holder.pid}",
            f"address add {self._gateway}/32 peer {self._address}/32 dev {here}",
            f"link set {here} up",
            f"link set {peers} netns {self._holder.pid} name peers",
        )
        await _ip(
            self.within,
            "link set lo up",
            f"address add {self._address}/32 peer {self._gateway}/32 dev clients",
            "link set clients up",
            f"link set peers mtu {MTU} txqueuelen {_QUEUE} up",
            f"route add {prefix}.0/24 dev peers src {self._address}",
        )


def _open_tun(name: str) -> int:
    tun = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
    try:
        fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_WITHOUT_HEADER))
    except OSError as error:
        os.close(tun)
        raise NoNamespaces(f"the device {name} cannot be made: {error.strerror}") from None
    return tun


async def _ip(within: Sequence[str], *lines: str) -> None:
    process = await asyncio.create_subprocess_exec(
        *within, "ip", "-batch", "-", stdin=PIPE, stdout=PIPE, stderr=PIPE
    )
    _, errors = await process.communicate("\n".join(lines).encode() + b"\n")
    if process.returncode:
        raise NoNamespaces(f"`ip` could not connect a namespace: {errors.decode(errors='replace').strip()}")
