"""`Listener`, the port at which peers, clients and operators reach a server.

The adapters are `raftlog.server.grpc.port.GrpcPort` and `raftlog.testing.server.SimListener`.
"""

from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from raftlog.core.ids import ClusterId
from raftlog.server.address import Address
from raftlog.server.monitoring.status import DirectLinks
from raftlog.server.options import ServeOptions
from raftlog.server.services import EventService, Service
from raftlog.transport.address import host_of
from raftlog.transport.peer.bulk import Bulk
from raftlog.transport.peer.handshake import Admission
from raftlog.transport.peer.port import Transport


class Listener(Protocol):
    """Accepts connections, and enforces the callers' roles. A server calls the methods in the order of this class."""

    @property
    def address(self) -> Address:
        """The listening address, with the actual port once `bind` has returned."""
        ...

    @property
    def advertised(self) -> str:
        """The address at which clients and peers reach this node."""
        ...

    @property
    def transport(self) -> Transport:
        """The node's streams to and from its peers."""
        ...

    @property
    def admission(self) -> Admission:
        """Decides which peers may connect."""
        ...

    @property
    def bulk(self) -> Bulk:
        """The node's snapshot transfers."""
        ...

    @property
    def direct_links(self) -> DirectLinks | None:
        """The links that use direct connections, if any."""
        ...

    def bind(self) -> None:
        """Reserve the address, or raise `CannotServe`."""
        ...

    async def start(self) -> None:
        """Start serving operators."""
        ...

    def running(self) -> AbstractAsyncContextManager[object]:
        """Return the scope of the connections' tasks. An error in such a task cancels the block."""
        ...

    def join(self, cluster: ClusterId, is_paced: Callable[[], bool]) -> None:
        """Admit the peers of a cluster. `is_paced` returns whether all of them acknowledge packets."""
        ...

    def open(self, service: Service, events: EventService) -> None:
        """Start serving clients, because the node runs."""
        ...

    def set_serving(self, serving: bool) -> None:
        """Set what the health check of the client service reports."""
        ...

    def set_ready(self, is_ready: bool) -> None:
        """Set what the health check of the whole node reports."""
        ...

    def begin_shutdown(self) -> None:
        """Make health checks fail from now on."""
        ...

    async def end_streams(self) -> None:
        """Reject new clients, send the responses that are ready, and end all clients' streams within a second."""
        ...

    async def close(self) -> None:
        """Abort the remaining requests, and release the address."""
        ...


def node_hosts(options: ServeOptions, advertised: str, peers: Collection[str]) -> Collection[str]:
    """Return the hosts whose certificates identify nodes: the peers', or else the configured cluster's.

    The node's own host counts too, because the node asks itself for its status like any other member.
    """
    configured = options.initial or options.cluster
    return {*(peers or (configured.hosts if configured else ())), host_of(advertised)}
