"""`ServerExtension`: the hooks of `raftlog.node.extension`, and those around the node in a server."""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, NamedTuple

from raftlog.core.ids import GroupId
from raftlog.node import Node
from raftlog.node.extension import Extension
from raftlog.node.group_manager import DeclaredMachines
from raftlog.node.reporting.conditions import Condition
from raftlog.storage import Wal
from raftlog.transport.peer.bulk import SnapshotRequest


class AdminMethods(NamedTuple):
    """The parts of `OperatorService` that the admin methods of an add-on use."""

    running: Callable[[GroupId], Node]
    """Returns the running node, or raises `CallRefused` if there is none or it does not serve the group."""
    read_piece: Callable[[SnapshotRequest], Awaitable[bytes | None]]
    """Reads part of a snapshot, subject to the node's rate limit."""


class ServerExtension(Extension):
    """An add-on's part in one server, created from the `ServerContext`. The hooks are in the order of a start."""

    async def on_directory_opened(self) -> None:
        """The server has locked its data directory. The node may belong to no cluster yet."""

    async def on_log_opened(self, wal: Wal) -> None:
        """A member has recovered its log. Raise `CannotServe` to keep the node from starting."""

    def declare(self, machines: DeclaredMachines) -> DeclaredMachines:
        """Return the state machines of the node that is about to be created."""
        return machines

    async def on_serving(self, node: Node) -> None:
        """The node runs, and the ports are about to admit clients."""

    async def on_stopping(self) -> None:
        """The requests in flight have ended, and the node is about to stop."""

    def admin_methods(self, service: AdminMethods) -> object:
        """Return an object that executes further methods of `raftlog.admin.methods`, each by its name in snake case."""
        return None

    def status_fields(self, node: Node | None) -> Mapping[str, Any]:
        """Return the add-on's fields of `NodeStatus`."""
        return {}

    def conditions(self) -> Iterator[Condition]:
        """Yield the add-on's conditions that concern the whole node, while the node runs."""
        yield from ()
