"""The file `cluster.json`, which lists the nodes of a cluster on the local host, and the choice of ports for them."""

import os
import socket
from contextlib import suppress
from pathlib import Path
from random import Random

import msgspec

from raftlog.util.clock import SystemClock
from raftlog.util.files.fsync import sync_file
from raftlog.util.text import decode_text, read_file

FILE = "cluster.json"
LOCATION_FILE = ".location"
"""Has the path at which the directory has last run its cluster."""
FORMAT = 1
DEFAULT_NODES = 3
LOCALHOST = "127.0.0.1"

_PORTS = range(21_000, 32_000)
"""Ports below Linux's ephemeral range, so that an outgoing connection cannot take the port of a stopped node."""


class ClusterFailed(Exception):
    """A local cluster could not be set up, started or reached. The message says why and where to look."""


class NodeEntry(msgspec.Struct, frozen=True):
    """One node in the cluster file."""

    name: str
    """The node's name, which is also the name of its data directory inside the cluster's directory."""
    address: str
    joins: bool = False
    """Whether the node was added to the running cluster, instead of being a founding member."""


class ClusterFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of `cluster.json`, through which clients and commands find a local cluster's nodes."""

    version: int
    nodes: tuple[NodeEntry, ...]
    machine: str | None = None

    @classmethod
    def read(cls, directory: Path) -> ClusterFile | None:
        """Read the cluster file in `directory`. Return None if the file does not exist.

        Raises:
            ClusterFailed: the file is unreadable, malformed or of an unknown version.
        """
        path = directory / FILE
        try:
            cluster_file = msgspec.json.decode(decode_text(read_file(path)), type=cls)
        except FileNotFoundError, NotADirectoryError:
            return None
        except (OSError, ValueError) as error:
            raise ClusterFailed(f"{path} is not a valid cluster file: {error}") from None
        if cluster_file.version != FORMAT:
            raise ClusterFailed(
                f"{path} is of version {cluster_file.version}, which this release does not know"
            )
        return cluster_file

    @classmethod
    def make(cls, directory: Path, nodes: int | None, machine: str | None) -> ClusterFile:
        """Describe a new cluster on free ports, with three nodes by default. Create the directory, but not the file.

        Raises:
            ClusterFailed: the directory is not empty or cannot be created.
        """
        # Imported late: clients only read the file, and should not load the storage package.
        from raftlog.storage.directory.identity import directory_contents
        from raftlog.storage.local_disk import make_directory

        try:
            make_directory(directory)
            if directory_contents(directory):
                raise ClusterFailed(f"{directory} is not empty and holds no {FILE}: take another directory")
        except OSError as error:
            raise ClusterFailed(f"{directory} cannot be used: {error.strerror}") from None
        addresses = reserve_addresses(DEFAULT_NODES if nodes is None else nodes)
        entries = (NodeEntry(f"n{n}", address) for n, address in enumerate(addresses, 1))
        return cls(FORMAT, tuple(entries), machine)

    def write(self, directory: Path) -> None:
        """Write the cluster file atomically and durably, because the nodes cannot be found without it.

        Raises:
            ClusterFailed: the file cannot be written.
        """
        from raftlog.storage.local_disk import sync_directory

        temporary = directory / (FILE + ".new")
        try:
            is_new = not (directory / FILE).exists()
            with temporary.open("wb") as file:
                file.write(msgspec.json.format(msgspec.json.encode(self), indent=2) + b"\n")
                file.flush()
                sync_file(file.fileno())
            temporary.replace(directory / FILE)
            if is_new:
                with suppress(OSError), (directory / ".gitignore").open("x") as ignored:
                    ignored.write("# The data of a local raftlog cluster.\n*\n")
            sync_directory(directory)
        except OSError as error:
            raise ClusterFailed(f"{directory} cannot be used: {error.strerror}") from None


def record_location(directory: Path) -> None:
    """Record that the addresses in a directory's cluster file belong to this directory, and not to its copies."""
    with suppress(OSError):
        (directory / LOCATION_FILE).write_bytes(os.fsencode(directory.resolve()))


def copy_warning(directory: Path) -> str | None:
    """Return a warning if a directory is a copy of a cluster that still exists, and has that cluster's addresses."""
    with suppress(OSError, ValueError, ClusterFailed):
        original = Path(os.fsdecode((directory / LOCATION_FILE).read_bytes()))
        if original.is_absolute() and not original.samefile(directory):
            files = filter(None, map(ClusterFile.read, (directory, original)))
            addresses = [node.address for file in files for node in file.nodes]
            if len(set(addresses)) < len(addresses):
                return (
                    f"{directory} is a copy of {original}, so its addresses can lead to that cluster: "
                    "`raftlog cluster --fresh` gives the copy an empty cluster of its own"
                )
    return None


def free_ports(count: int) -> list[int]:
    """Return loopback ports that are free now. Prefer `reserve_ports`: another process may choose the same ports."""
    random = Random(SystemClock().entropy())
    ports: list[int] = []
    while len(ports) < count:
        port = random.choice(_PORTS)
        with socket.socket() as probe, suppress(OSError):
            probe.bind((LOCALHOST, port))
            if port not in ports:
                ports.append(port)
    return ports


def reserve_ports(count: int) -> list[int]:
    """Return free loopback ports, which `free_ports` then skips for about a minute, in every process.

    Each port is left with a connection in TIME_WAIT, so a server must set `SO_REUSEADDR`, as gRPC and asyncio do.
    """
    ports = free_ports(count)
    for port in ports:
        with (
            suppress(OSError),  # a port that cannot be reserved is still free
            socket.create_server((LOCALHOST, port)) as listener,
            socket.create_connection((LOCALHOST, port), timeout=1),
        ):
            listener.settimeout(1)
            listener.accept()[0].close()  # the side that closes first enters TIME_WAIT
    return ports


def reserve_addresses(count: int) -> list[str]:
    """Return loopback addresses with ports from `reserve_ports`."""
    return [f"{LOCALHOST}:{port}" for port in reserve_ports(count)]
