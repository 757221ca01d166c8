"""The objects that the parts of one server share: its options, data directory, clock, tasks and log."""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Never

from raftlog.clock import Clock
from raftlog.core.ids import Boot
from raftlog.node.applying.runner import Runner
from raftlog.server.access import Access
from raftlog.server.build import build
from raftlog.server.connections import Connections
from raftlog.server.directory import DataDirectory
from raftlog.server.disk_space import DiskSpace
from raftlog.server.followed_files import FollowedFiles
from raftlog.server.options import ServeOptions
from raftlog.server.start import Start
from raftlog.transport.nodes.events import OnEvent
from raftlog.transport.renewed_tls import ServerTls


@dataclass(slots=True, kw_only=True)
class ServerContext:
    """What the parts of one server share. An error in one of `tasks` ends the server."""

    options: ServeOptions
    directory: DataDirectory
    clock: Clock
    boot: Boot
    on_event: OnEvent
    runner: Callable[[], Runner]
    """Makes what runs a state machine."""
    owns_process: bool = False
    """See `Server`."""
    front_end_connections: int | None = None
    """Connections of the machine's front end; None: it has none."""
    front_end_remarks: dict[str, str] = field(default_factory=dict)
    """What the front end has to tell operators, by what it is about."""
    front_end_gauges: dict[str, tuple[str, str, Mapping[str, float]]] = field(default_factory=dict)
    """See `OwnNode.set_gauge`."""
    build: str = field(default_factory=build)
    """The code that this process runs."""
    connections: Connections = field(init=False)
    """Of clients, at all ports."""
    tasks: asyncio.TaskGroup = field(default_factory=asyncio.TaskGroup)
    start: Start = field(init=False)
    files: FollowedFiles = field(init=False)
    """Files to apply again when they change."""
    space: DiskSpace = field(init=False)
    """The free space under the data directory."""
    tls: ServerTls | None = field(init=False)
    """The credentials of the server's ports; None: without TLS."""
    access: Access = field(init=False)
    """What each caller may do, at all ports."""

    def __post_init__(self) -> None:
        """Raises BadTlsFiles or BadAccessList if a file does not serve."""
        self.connections = Connections(self.log)
        self.start = Start(self.clock, self.log)
        self.files = FollowedFiles(self.log)
        self.space = DiskSpace(self.options.data_dir)
        self.tls = None
        if files := self.options.tls:
            self.tls = ServerTls(files)
            self.files.add("certificates", files.paths, self.tls.reload)
        self.access = self.options.read_access()

    @property
    def described(self) -> str:
        """The node's id and name, for messages."""
        return f"node {self.directory.node:016x} ({self.options.display_name})"

    def log(self, text: str, **fields: object) -> None:
        """Pass an event of this node to the program's log."""
        self.on_event(text, {"node": f"{self.directory.node:016x}", **fields})

    def fail(self, error: BaseException) -> None:
        """End the server with `error`."""

        async def die() -> Never:
            raise error

        self.tasks.create_task(die(), name="service defect")
