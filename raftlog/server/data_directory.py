"""Opens a node's data directory: its identity, its write-ahead log, and the small files next to the log."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from raftlog.admin.values import Invitation
from raftlog.core.ids import META_GROUP, ClusterId, NodeId
from raftlog.core.membership import Membership
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.server.errors import CannotServe
from raftlog.server.options import ServeOptions
from raftlog.server.ports import Ports
from raftlog.storage import DirectoryIdentity, DiskError, LocalDisk, Wal, check_machine_name, load_or_create
from raftlog.storage.directory.identity import FILE, record_joined, save_identity
from raftlog.storage.directory.new_addresses import NewAddresses, load_new_addresses
from raftlog.storage.directory.restored import Restored, load_restored
from raftlog.storage.directory.skipped_commands import Skipped, load_all_skipped
from raftlog.storage.failpoints import with_failpoints
from raftlog.storage.wal.recovery import OnRead
from raftlog.util.clock import Clock
from raftlog.util.event_loop import require_asyncio

_DELETION_POLL_SECONDS = 0.5


class DataDirectory:
    """A node's open, locked data directory. Create one with `open_directory`.

    Invariant: while the identity has no cluster, the directory has no log.
    """

    def __init__(self, options: ServeOptions, ports: Ports, clock: Clock) -> None:
        disk = ports.open_disk()
        self._options = options
        self._ports = ports
        self._clock = clock
        self.disk = with_failpoints(disk, options.failpoints)
        self.folder = disk.directory if type(disk) is LocalDisk else None
        """The directory's path, or None on a simulated disk."""
        self.identity: DirectoryIdentity
        self.new_addresses = NewAddresses()
        self.skipped: Skipped = ()
        self._identity_lock = asyncio.Lock()
        self.first_names: list[str] = []
        """The files that the directory had when it was opened."""
        self.restored: Restored | None = None
        """The state restored from a backup, with which the node will start its new cluster."""

    async def read(self) -> None:
        """Load the directory's metadata files, creating an identity if the node is new.

        Raises:
            StorageRefused, LogDamaged, DiskError: the directory is incompatible, damaged or unreadable.
        """
        self.identity = await load_or_create(self.disk, self._clock)
        self.new_addresses = await load_new_addresses(self.disk)
        self.skipped = await load_all_skipped(self.disk)
        self.first_names = await self.disk.names()
        if self.waiting:
            self.restored = await load_restored(self.disk)
        if not self.waiting or self.identity.machine:  # a restored node has a machine before it has a cluster
            machine = self._options.machine.name
            self.identity = await check_machine_name(self.disk, self.identity, machine)

    @property
    def node(self) -> NodeId:
        """The node's id, generated when the directory was created."""
        return self.identity.node

    @property
    def waiting(self) -> bool:
        """Whether the node belongs to no cluster yet."""
        return self.identity.cluster is None

    async def open_log(self, on_read: OnRead | None = None) -> Wal:
        """Open and recover the write-ahead log, reporting progress to `on_read`. The caller closes the log.

        Raises:
            CannotServe: the cluster needs a higher feature level or state machine version than this node has.
            LogDamaged, DiskError: the log is damaged beyond repair, or unreadable.
        """
        wal = await Wal.open(
            self.disk,
            identity=self.identity,
            entropy=self._clock.entropy,
            segment_size=self._ports.segment_size,
            part_size=self._ports.part_size,
            repair=True,
            on_read=on_read,
        )
        if reason := self._options.can.why_unsupported(wal.recovered(META_GROUP).versions):
            await wal.close()
            raise CannotServe(
                f"node {self.node:016x} ({self._options.display_name}) was not started: {reason}"
            )
        return wal

    async def begin_cluster(self, cluster: ClusterId, membership: Membership) -> None:
        """Write the bootstrap record of a new cluster, including any state restored from a backup.

        Raises:
            StorageRefused: a log already exists, or the restored state is incomplete or does not fit this cluster.
            DiskError: a write failed; the node is still waiting to be initialised.
        """
        identity = DirectoryIdentity(self.node, None, self._options.machine.name)
        await self._bootstrap(identity, cluster, membership, self.restored)

    async def join_cluster(self, invitation: Invitation) -> None:
        """Write the bootstrap record of a running cluster that has added this node.

        The identity is written first, marked as joining. If a crash left a log without that flag, the node would
        look as if it had been removed.

        Raises:
            StorageRefused, DiskError: a write failed; either the node is still waiting, or its next start finds a
                log.
        """
        identity = DirectoryIdentity(self.node, None, self._options.machine.name, joining=True, is_new=True)
        await save_identity(self.disk, identity)
        await self._bootstrap(identity, invitation.cluster, invitation.first.membership, None)

    async def _bootstrap(
        self,
        identity: DirectoryIdentity,
        cluster: ClusterId,
        membership: Membership,
        restored: Restored | None,
    ) -> None:
        self.identity = await Wal.bootstrap(
            self.disk,
            identity=identity,
            cluster_id=cluster,
            groups={META_GROUP: membership},
            restored=restored,
            segment_size=self._ports.segment_size,
            entropy=self._clock.entropy,
        )

    async def raise_when_deleted(self, skipped_checks: SkippedChecks) -> None:
        """Poll a real directory, and raise `DiskError` once its files are gone.

        Writes and syncs of an unlinked log still succeed, so the node would go on counting toward majorities.
        """
        while (file := self.disk.path(FILE)) is not None:
            await asyncio.sleep(_DELETION_POLL_SECONDS)
            try:
                await self.disk.size(FILE)
            except DiskError as error:
                if isinstance(error.__cause__, FileNotFoundError):
                    raise DiskError(
                        f"the data directory {file.parent} was deleted or moved while the node ran, so nothing that "
                        "the node writes would be durable. Move the directory back, or replace the node: see "
                        "`raftlog docs membership`"
                    ) from error
                skipped_checks.report("data_directory", str(error))
            else:
                skipped_checks.clear("data_directory")

    async def record_joined(self, *, is_ready: bool = False) -> None:
        """Record that a committed membership includes this node and, with `is_ready`, that the node has been ready."""
        async with self._identity_lock:
            if self.identity.joining or (is_ready and self.identity.is_new):
                self.identity = await record_joined(self.disk, self.identity, is_ready=is_ready)


@asynccontextmanager
async def open_directory(options: ServeOptions, ports: Ports, clock: Clock) -> AsyncIterator[DataDirectory]:
    """Open, lock and read the data directory for the duration of an `async with` block.

    Raises:
        StorageRefused, LogDamaged, DiskError: the directory is in use, incompatible, damaged or unreadable.
    """
    require_asyncio("Server", "run the node as a separate process with `raftlog serve`")
    directory = DataDirectory(options, ports, clock)
    try:
        await directory.read()
        yield directory
    finally:
        await directory.disk.close()
