"""`ServerContext`, the state that all parts of a server share.

The context owns a `FileReloader`, which reloads certificates and the access list when their files change.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Never, TypeVar

from raftlog.admin import Operator
from raftlog.core.ids import Boot
from raftlog.machine.releases.command_catalog import encode_catalog
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.server.access import Access
from raftlog.server.data_directory import DataDirectory
from raftlog.server.extension import ServerExtension
from raftlog.server.options import ServeOptions
from raftlog.server.ports import DiskSpace, Ports
from raftlog.server.runtime.build_info import source_digest
from raftlog.server.runtime.connection_limit import ConnectionLimit
from raftlog.server.runtime.internal_errors import InternalErrors
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.server.services.gateway import Gateway
from raftlog.server.services.subscriptions import EventService
from raftlog.server.startup.startup_progress import StartupProgress
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.transport.tls_reload import OutgoingTls, ServerTls
from raftlog.util.clock import Clock
from raftlog.util.files.file_watcher import WatchedFiles

CHECK_SECONDS = 0.5
T = TypeVar("T")


@dataclass(slots=True, kw_only=True)
class ServerContext:
    """The state that all parts of one server share. An error in any of `tasks` stops the server."""

    options: ServeOptions
    directory: DataDirectory
    clock: Clock
    boot: Boot
    on_event: OnEvent
    ports: Ports
    events: EventService | None = None
    """Serves the subscribers; None until the node runs."""
    front_end_connections: int | None = None
    """The number of open front-end connections; None if there is no front-end port."""
    front_end_warnings: dict[str, str] = field(default_factory=dict)
    """The front end's current warnings for operators, by subject."""
    front_end_gauges: dict[str, tuple[str, str, Mapping[str, float]]] = field(default_factory=dict)
    """The front end's gauges by name, each as (help text, label name, values by label value)."""
    front_end_figures: dict[str, dict[int, Sequence[Any]]] = field(default_factory=dict)
    """The rows that front ends last reported, by `Figures.key` and by the group id of the front end's state machine."""
    build: str = field(default_factory=source_digest)
    """The digest of the raftlog sources, taken at startup."""
    catalog: bytes = field(init=False)
    """The encoded commands of group 0's class. Encoding them for each status would take milliseconds."""
    connections: ConnectionLimit = field(init=False)
    """The limit on client connections across all ports."""
    tasks: asyncio.TaskGroup = field(default_factory=asyncio.TaskGroup)
    start: StartupProgress = field(init=False)
    files: FileReloader = field(init=False)
    """Reloads certificates and the access list when their files change."""
    space: DiskSpace = field(init=False)
    """Measures the free space of the data directory's file system."""
    tls: ServerTls | None = field(init=False)
    """The TLS credentials with which the node serves and dials; None without TLS."""
    access: Access = field(init=False)
    """The access policy of all ports."""
    internal_errors: InternalErrors = field(init=False)
    """Receives the unexpected errors of request handlers, which do not stop the server."""
    skipped_checks: SkippedChecks = field(init=False)
    """The checks that the server or its node could not run."""
    dispatcher: Dispatcher = field(init=False, repr=False)
    """Admits and runs the calls of every entrance. Set once the node runs."""
    extensions: Sequence[ServerExtension] = ()
    """The add-ons' parts in this server."""
    gateway: Gateway = field(init=False, repr=False)
    """Forwards calls of placed groups. Set once the node runs."""

    def __post_init__(self) -> None:
        """Create the helpers, and load the TLS files and the access list.

        Raises:
            BadTlsFiles, BadAccessList: a file is unreadable or invalid.
        """
        self.catalog = encode_catalog(self.options.machine)
        self.connections = ConnectionLimit(self.log)
        self.internal_errors = InternalErrors(
            self.log, self.fail, is_strict=self.ports.stops_on_internal_error
        )
        self.skipped_checks = SkippedChecks(lambda text, fields: self.log(text, **fields))
        self.start = StartupProgress(self.clock, self.log)
        self.files = FileReloader(self.log)
        self.space = self.ports.disk_space()
        self.space.on_measured = partial(self.skipped_checks.update, "disk_space")
        self.tls = None if self.options.tls is None else ServerTls(self.options.tls)
        self.access = self.ports.access()

    @property
    def node_label(self) -> str:
        """The node's id and name, for messages."""
        return f"node {self.directory.node:016x} ({self.options.display_name})"

    def log(self, text: str, **fields: object) -> None:
        """Send an event, tagged with this node's id, to the program's log."""
        self.on_event(text, {"node": f"{self.directory.node:016x}", **fields})

    def operator(self, *, server_name: str | None = None) -> Operator:
        """Return a new admin client with this node's credentials. Close it with `async with`.

        `server_name` is the name that other nodes' certificates must have, if it is not the host that is dialed.
        """
        return Operator(port=self.ports.admin_port(self.outgoing_tls(server_name)))

    def outgoing_tls(self, server_name: str | None = None) -> OutgoingTls | None:
        """Return the credentials for a dialer. Never dial with `options.tls`: the node may have rejected its files."""
        return None if self.tls is None else self.tls.outgoing(server_name)

    async def resolve(self, host: str, port: int) -> list[str]:
        """Return the sorted `ip:port` addresses of a DNS name.

        Raises:
            OSError: the name cannot be resolved.
        """
        return await self.ports.resolve(host, port)

    async def run_blocking(self, work: Callable[[], T]) -> T:
        """Run a function that blocks, such as the import of a class, without blocking the event loop."""
        return await self.ports.run_blocking(work)

    def fail(self, error: BaseException) -> None:
        """Stop the server by raising `error` in its task group."""

        async def die() -> Never:
            raise error

        self.tasks.create_task(die(), name="service defect")


class _FileSet:
    """A set of files that are reloaded together."""

    def __init__(
        self, label: str, paths: Sequence[Path], apply: Callable[[], Awaitable[None] | None]
    ) -> None:
        self.label = label
        self.apply = apply
        self.watched = WatchedFiles(paths)
        self.must_apply = False
        self.problem = ""


class FileReloader:
    """Polls files, and reloads them once they have been unchanged for half a second.

    The delay matters because a certificate and its key are replaced one after the other.

    Invariant: if new files cannot be loaded, the previous contents stay in force.
    """

    def __init__(self, log: Callable[[str], None]) -> None:
        self._log = log
        self._file_sets: list[_FileSet] = []

    def add(self, label: str, paths: Sequence[Path], apply: Callable[[], Awaitable[None] | None]) -> None:
        """Call `apply` after each change of `paths`. `apply` raises ValueError if the files are unusable.

        `label` is a plural noun that names the files in the log.
        """
        self._file_sets.append(_FileSet(label, paths, apply))

    def conditions(self) -> Iterator[Condition]:
        for file_set in self._file_sets:
            if file_set.problem:
                yield Condition(Problem.RELOAD_FAILED, file_set.problem)

    async def run(self) -> None:
        """Poll for changes until cancelled. Return at once if no files were added."""
        async with (
            asyncio.TaskGroup() as tasks
        ):  # a slow trial of certificates must not delay a change of roles
            for file_set in self._file_sets:
                tasks.create_task(self._poll(file_set), name=f"reload {file_set.label}")

    async def _poll(self, file_set: _FileSet) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            if file_set.watched.have_changed():
                file_set.must_apply = True
            elif file_set.must_apply:
                file_set.must_apply = False
                await self._apply(file_set)

    async def _apply(self, file_set: _FileSet) -> None:
        try:
            if (applying := file_set.apply()) is not None:
                await applying
        except ValueError as error:
            file_set.must_apply = True  # retry: a lack of memory or file descriptors is transient
            problem = f"{file_set.label} stay as they were, because the new ones cannot be used: {error}"
            if problem != file_set.problem:
                file_set.problem = problem
                self._log(problem)
        else:
            file_set.problem = ""
            self._log(f"{file_set.label} were read again")
