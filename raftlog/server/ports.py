"""`Ports`, through which a server reaches its host: files, threads, processes, DNS and outgoing connections.

Incoming connections arrive at a `Listener`, and time comes from a `Clock`. `raftlog.testing.server` has the in-memory
adapters, with which simulations run the same `Server`.
"""

import asyncio
import shutil
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from raftlog.admin.port import AdminPort, GrpcAdminPort
from raftlog.machine.code.sources import pinned_imports
from raftlog.node import Node
from raftlog.node.applying.machine_thread import Runner, ThreadRunner
from raftlog.node.background.fork import Forker, ProcessForker
from raftlog.node.background.offload import Offload, ThreadOffload
from raftlog.node.hash_seeds import HashSeeds
from raftlog.node.replay import ReplaySnapshotBuilder, SnapshotBuilder
from raftlog.server.access import Access
from raftlog.server.handlers.loop import HandlerLoop
from raftlog.server.options import ServeOptions
from raftlog.server.runtime.build_info import surroundings
from raftlog.storage import Disk
from raftlog.storage.directory.identity import reject_foreign_files
from raftlog.storage.segments.format import SEGMENT_SIZE
from raftlog.storage.snapshots import PART_SIZE
from raftlog.transport.address import resolve_name
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.client.link import Dialer
from raftlog.transport.tls_reload import OutgoingTls
from raftlog.util.clock import Clock
from raftlog.util.files.private_files import FOLDER_MODE
from raftlog.util.process import hash_seed
from raftlog.util.process.process_limits import MemoryUse, memory_use

T = TypeVar("T")
_MEASURE_TIMEOUT = 0.5


class Ports:
    """The adapters of a real host. `raftlog.testing.server.SimPorts` replaces each of them."""

    segment_size = SEGMENT_SIZE
    part_size = PART_SIZE
    """The sizes of new log segments and snapshot parts, in bytes."""
    stops_on_internal_error = False
    """Whether an unexpected error in a request handler stops the server, so that a test cannot miss it."""

    def __init__(
        self,
        options: ServeOptions,
        runner: Callable[[], Runner] = ThreadRunner,
        *,
        owns_process: bool = False,
    ) -> None:
        """Create the ports. `Server` explains the arguments."""
        self._options = options
        self._runner = runner
        self._owns_process = owns_process
        self._forker: ProcessForker | None = None

    # -- files

    def open_disk(self) -> Disk:
        """Open and lock the data directory.

        Raises:
            StorageRefused, DiskError: the directory is in use, unreadable, or holds other files.
        """
        reject_foreign_files(self._options.data_dir)
        return self._options.disk_factory(self._options.data_dir)

    def disk_space(self) -> DiskSpace:
        """Return the gauge of the data directory's file system."""
        return DiskSpace(self._options.data_dir)

    def scratch(self, folder: Path | None) -> Path | None:
        """Empty and return the folder for state that replay can rebuild. `folder` is the data directory's path."""
        if folder is None:
            return None
        scratch = folder / "scratch"
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir(mode=FOLDER_MODE, exist_ok=True)
        return scratch

    def sources_folder(self, folder: Path | None) -> Path | None:
        """Return the directory that keeps the sources of classes. `folder` is the data directory's path."""
        return folder

    def pinned_imports(self) -> AbstractContextManager[object]:
        """Return a context manager within which editing a class's files changes nothing."""
        return pinned_imports()

    def access(self) -> Access:
        """Load the access policy, or raise `BadAccessList`."""
        return self._options.read_access()

    def surroundings(self, machine: type) -> Mapping[str, str]:
        """Return the versions of everything besides its class that a state machine's results may depend on."""
        return surroundings(machine)

    # -- the network

    def admin_port(self, tls: OutgoingTls | None) -> AdminPort:
        """Return a new port for admin requests."""
        return GrpcAdminPort(tls)

    def dialer(self, tls: OutgoingTls | None, timeout: float) -> Dialer:
        """Return a new dialer, with which the node is a client of other nodes."""
        return GrpcDialer(tls=tls, timeout=timeout)

    async def resolve(self, host: str, port: int) -> list[str]:
        """Return the sorted `ip:port` addresses of a DNS name, or raise OSError."""
        return await resolve_name(host, port)

    # -- threads and processes

    async def run_blocking(self, work: Callable[[], T]) -> T:
        """Run a function that blocks, without blocking the event loop."""
        return await asyncio.to_thread(work)

    def memory_use(self) -> MemoryUse | None:
        """Return the memory of this process, or None if it has no limit."""
        return memory_use()

    def offload(self) -> Offload:
        """Return the threads for the node's state machines and slow work."""
        return ThreadOffload(self._runner)

    def forker(self) -> Forker | None:
        """Return what forks this process to compute state digests."""
        self._forker = ProcessForker(owns_process=self._owns_process)
        return self._forker

    def handler_loop(self) -> HandlerLoop:
        """Return the event loop for the handlers of events."""
        if self._forker is not None:
            self._forker.owns_process = False  # users' code now runs at any time
        return HandlerLoop()

    def snapshot_builder(self, folder: Path | None, clock: Clock) -> SnapshotBuilder | None:
        """Return what makes snapshots in a subprocess. `folder` is the data directory's path."""
        return None if folder is None else ReplaySnapshotBuilder(folder, entropy=clock.entropy)

    def hash_seeds(self, on_known: Callable[[int], None]) -> HashSeeds:
        """Return the hash seed of this process. An embedded node offers its cluster the seed of its operator."""
        if self._owns_process and hash_seed.may_restart():
            return HashSeeds(hash_seed.secret(), may_restart=True, on_known=on_known)
        return HashSeeds(hash_seed.current(), on_known=on_known)

    async def store_hash_seed(self, seed: int) -> None:
        """Keep the cluster's hash seed for the next start. Raises OSError."""
        await asyncio.to_thread(hash_seed.write, self._options.data_dir, seed)

    def watchdog(self, node: Node) -> AbstractContextManager[object]:
        """Return a context manager that logs the node's slow commands and queries."""
        return node.report_long_calls()

    def create_node(self, **arguments: Any) -> Node:
        """Create the node. A simulation returns a subclass that reports to its checkers."""
        return Node(**arguments)


class Space(NamedTuple):
    """The size and free space of a file system, in bytes."""

    size: int
    free: int
    """Bytes available to the node's user."""


class DiskSpace:
    """Measures disk space in a daemon thread, so that a hung disk blocks neither the node nor its shutdown."""

    on_measured: Callable[[str], None] | None = None
    """Called on the event loop after each measurement, with the reason why it failed, or with ""."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._newest: Space | None = None
        self._failure = ""
        self._pending: asyncio.Future[Space | None] | None = None

    async def measure(self) -> Space | None:
        """Measure the disk space. Return None if that fails or takes more than half a second."""
        measurement = self._pending or self._measure_again()
        await asyncio.wait([measurement], timeout=_MEASURE_TIMEOUT)
        return measurement.result() if measurement.done() else None

    def recent(self) -> Space | None:
        """Return the last measurement (None if there is none yet), and start a new one in the background."""
        if self._pending is None:
            _ = self._measure_again()
        return self._newest

    def _measure_again(self) -> asyncio.Future[Space | None]:
        measurement = self._pending = asyncio.get_running_loop().create_future()
        measurement.add_done_callback(self._store_result)
        try:
            threading.Thread(
                target=self._measure, args=(measurement,), name="disk space", daemon=True
            ).start()
        except RuntimeError as error:  # out of threads: fall back to the last measurement
            self._failure = str(error)
            measurement.set_result(self._newest)
        return measurement

    def _store_result(self, measurement: asyncio.Future[Space | None]) -> None:
        self._pending, self._newest = None, measurement.result()
        if self.on_measured is not None:
            self.on_measured(self._failure)

    def _measure(self, measurement: asyncio.Future[Space | None]) -> None:
        try:
            usage = shutil.disk_usage(self._directory)
            # Some file systems report 0 blocks. Their free space is unknown, and not 0.
            space = Space(usage.total, usage.free) if usage.total else None
            self._failure = "" if usage.total else "the file system reports no size"
        except OSError as error:
            space, self._failure = None, str(error)
        try:
            measurement.get_loop().call_soon_threadsafe(measurement.set_result, space)
        except RuntimeError:
            return  # the loop has ended meanwhile
