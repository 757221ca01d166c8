"""`SimServer`: the production `Server` on a simulated host, behind `SimPorts` and a `SimListener`.

Startup, enrollment, status, readiness, roles and the admin service are the code that a real node runs. A simulated host
has no HTTP port, no front ends and no TLS, and does not compare changed classes, which takes real processes.
"""

import errno
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from raftlog.add_ons import offered
from raftlog.admin.methods import AdminMethod
from raftlog.admin.port import AdminPort, Forbidden, error_for_status
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import ClusterId
from raftlog.deploy.codes import Codes
from raftlog.deploy.extension import Deploy
from raftlog.machine.state_machine import StateMachine
from raftlog.node import Node
from raftlog.node.background.offload import Offload
from raftlog.node.hash_seeds import HashSeeds
from raftlog.node.replay import SnapshotBuilder
from raftlog.server.access import Access, Caller, Permit
from raftlog.server.access.grpc_guard import ROLES
from raftlog.server.address import Address
from raftlog.server.admin_service import Administration, OperatorService, answer_operator
from raftlog.server.context import ServerContext
from raftlog.server.extension import ServerExtension
from raftlog.server.grpc.log_service import LOG, status_for_error
from raftlog.server.listener import Listener, node_hosts
from raftlog.server.options import ServeOptions
from raftlog.server.ports import DiskSpace, Ports, Space
from raftlog.server.server import Server
from raftlog.server.services import EventService, Service
from raftlog.storage import Disk
from raftlog.testing.admin_port import Outcome, SimAdminPort, SimAdminServer
from raftlog.testing.client_link import OnLink, SimDialer, SimLinkServer
from raftlog.testing.codes import SimCodes
from raftlog.testing.handler_loop import SimHandlerLoop
from raftlog.testing.network import SimNetwork
from raftlog.testing.offload import InlineOffload
from raftlog.testing.transport import SimBulk, SimTransport
from raftlog.transport.client.link import Dialer, Link, LinkBroken, Purpose
from raftlog.transport.peer.connection_log import OnEvent, ignore
from raftlog.transport.peer.handshake import NO_CLUSTER, Admission, WireIdentity
from raftlog.transport.tls_reload import OutgoingTls
from raftlog.util.clock import Clock
from raftlog.util.process.process_limits import MemoryUse

T = TypeVar("T")
_CLOSE_SECONDS = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SimOptions(ServeOptions):
    """The options of a simulated node, whose classes may be faulty on purpose and need not be importable."""

    data_dir: Path = Path("simulated")
    insecure: bool = True
    drain_seconds: float = 1.0
    load_class: Callable[[ListedGroup], Any] | None = None
    """Returns the class of an added group, instead of importing the group's spec."""

    def class_of(self, listed: ListedGroup) -> type[StateMachine]:
        return ServeOptions.class_of(self, listed) if self.load_class is None else self.load_class(listed)

    def _check_classes(self) -> None:
        """Accept every class, because finding its faults is the job of the simulation."""


class SimPorts(Ports):
    """The in-memory ports of one process on a simulated host. Subclasses add faults and observers."""

    stops_on_internal_error = True

    def __init__(self, network: SimNetwork, host: str, disk: Disk) -> None:
        self.network = network
        self.host = host
        self.disk = disk
        self.former_addresses: Sequence[str] = ()
        """Further addresses at which clients reach the node, as they would through a DNS name."""
        self.scratch_folder: Path | None = None
        """A real, empty folder for state machines that keep their state in files."""
        self.access_list: Path | None = None
        self.builder: SnapshotBuilder | None = None
        self.declared_codes: Codes = SimCodes()
        """The host's classes. A later process can run them in a helper if it gets the same object."""
        self.free_bytes: Callable[[], int | None] = lambda: None
        self.hash_seed: int | None = None
        """The hash seed that the process pretends to have, or None if the process cannot restart."""

    def open_disk(self) -> Disk:
        return self.disk

    def disk_space(self) -> DiskSpace:
        return _SimDiskSpace(self.free_bytes)

    def memory_use(self) -> MemoryUse | None:
        return None

    def scratch(self, folder: Path | None) -> Path | None:
        return self.scratch_folder

    def pinned_imports(self) -> AbstractContextManager[object]:
        return nullcontext()

    def access(self) -> Access:
        return Access(self.access_list)

    def caller(self, host: str) -> Caller:
        """Return the credentials of a host that connects: a certificate for its name."""
        return Caller(frozenset({host}))

    def surroundings(self, machine: type) -> Mapping[str, str]:
        return {}  # a run must not depend on what is installed

    def admin_port(self, tls: OutgoingTls | None) -> AdminPort:
        return SimAdminPort(self.network, self.host)

    def dialer(self, tls: OutgoingTls | None, timeout: float) -> Dialer:
        return SimDialer(self.network, self.host, timeout=timeout)

    async def resolve(self, host: str, port: int) -> list[str]:
        if not (hosts := self.network.dns.get(host, [host])):
            raise OSError(errno.ENOENT, "Name or service not known")
        return [f"{name}:{port}" for name in sorted(hosts)]

    def transport(self, identity: WireIdentity, address: str) -> SimTransport:
        """Return the node's transport, which listens from now on."""
        return SimTransport(self.network, identity, address)

    def bulk(self, admission: Admission, address: str) -> SimBulk:
        """Return the node's port for snapshot transfers, which listens from now on."""
        return SimBulk(self.network, admission, address)

    async def run_blocking(self, work: Callable[[], T]) -> T:
        return work()

    def offload(self) -> Offload:
        return InlineOffload()

    def forker(self) -> None:
        return None

    def handler_loop(self) -> SimHandlerLoop:
        return SimHandlerLoop()

    def snapshot_builder(self, folder: Path | None, clock: Clock) -> SnapshotBuilder | None:
        return self.builder

    def hash_seeds(self, on_known: Callable[[int], None]) -> HashSeeds:
        return HashSeeds(self.hash_seed or 0, may_restart=self.hash_seed is not None, on_known=on_known)

    async def store_hash_seed(self, seed: int) -> None:
        """Do nothing: whoever starts the next process sets its `hash_seed`."""

    def watchdog(self, node: Node) -> AbstractContextManager[object]:
        return nullcontext()


class SimServer(Server):
    """A `Server` on a simulated host.

    Example:
        options = SimOptions(name="n1", listen=Address("n1", 2), machine=Counter, single_node=True)
        async with SimServer(options, SimPorts(network, "n1", SimDisk(random)), clock=clock):
            status = await Operator(port=SimAdminPort(network, "operator")).status("n1:2")
    """

    def __init__(
        self, options: ServeOptions, ports: SimPorts, *, clock: Clock, on_event: OnEvent = ignore
    ) -> None:
        super().__init__(options, clock=clock, on_event=on_event)
        self._ports = self._sim_ports = ports

    @property
    def context(self) -> ServerContext:
        """The state that the server's parts share."""
        return self._context

    def abort(self) -> None:
        """End the node at once, as a kill does. The caller also crashes the host, and cancels the server's task."""
        if self._runner is not None:
            self._runner.abort()

    def _create_extensions(self) -> list[ServerExtension]:
        context, codes = self._context, self._sim_ports.declared_codes
        return [Deploy(context, codes) if kind is Deploy else kind(context) for kind in offered("Extension")]

    def _create_listener(self) -> Listener:
        return SimListener(self._context, self, self._sim_ports)


class SimListener:
    """The `Listener` of a simulated host. Unexpected errors of handlers stop the server."""

    direct_links = None

    def __init__(self, context: ServerContext, server: Administration, ports: SimPorts) -> None:
        options, directory = context.options, context.directory
        self._context = context
        self._ports = ports
        self.address: Address = options.listen
        self.advertised = str(options.advertise or options.listen)
        cluster = directory.identity.cluster or NO_CLUSTER
        identity = WireIdentity(directory.node, cluster, context.boot, options.speaks)
        self.transport = ports.transport(identity, self.advertised)
        self.admission = self.transport.admission
        self.bulk = ports.bulk(self.admission, self.advertised)
        context.access.nodes = lambda: node_hosts(options, self.advertised, self.transport.hosts)
        self._operators = OperatorService(server, self.bulk.read_piece)
        self._admin: SimAdminServer | None = None
        self._services: dict[Purpose, Service | EventService] = {}
        self._link_servers: list[SimLinkServer] = []

    def bind(self) -> None:
        """Do nothing: the network rejects a second listener at an address."""

    async def start(self) -> None:
        self._admin = SimAdminServer(self._ports.network, self.advertised, self._answer)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for address in dict.fromkeys((*self._ports.former_addresses, self.advertised)):
                handlers = self._link_handler(Purpose.CALLS), self._link_handler(Purpose.EVENTS)
                links = SimLinkServer(self._ports.network, address, *handlers)
                links.is_open = False
                self._link_servers.append(await stack.enter_async_context(links))
            yield

    def join(self, cluster: ClusterId, is_paced: Callable[[], bool]) -> None:
        self.transport.join(cluster)

    def open(self, service: Service, events: EventService) -> None:
        self._services = {Purpose.CALLS: service, Purpose.EVENTS: events}
        for links in self._link_servers:
            links.is_open = True

    def set_serving(self, serving: bool) -> None:
        """Do nothing: simulated callers read the node's status instead of a health check."""

    def set_ready(self, is_ready: bool) -> None:
        """Do nothing, like `set_serving`."""

    def begin_shutdown(self) -> None:
        """Do nothing, like `set_serving`."""

    async def end_streams(self) -> None:
        for links in self._link_servers:
            await links.close(_CLOSE_SECONDS)

    async def close(self) -> None:
        if self._admin is not None:
            await self._admin.close()
        await self.bulk.close()
        await self.transport.close()

    def _link_handler(self, purpose: Purpose) -> OnLink:
        async def serve(link: Link, host: str) -> None:
            if (denial := self._why_denied(host, f"/{LOG}/{purpose.value}")) is not None:
                raise LinkBroken(denial)
            access = self._context.access
            permit = Permit(access, self._ports.caller(host)) if access.restricted else None
            await self._services[purpose].serve_link(link, permit, host)

        return serve

    async def _answer(self, method: AdminMethod[Any, Any], request: bytes, host: str) -> Outcome:
        if (denial := self._why_denied(host, method.path)) is not None:
            return Forbidden(f"{self.advertised} rejected the request: {denial}")
        try:
            return await answer_operator(self._operators, method.name, request)
        except Exception as error:  # noqa: BLE001 - reported
            return error_for_status(self.advertised, *status_for_error(error, self._report_error))

    def _why_denied(self, host: str, path: str) -> str | None:
        return self._context.access.why_denied_within(self._ports.caller(host), ROLES[path])

    def _report_error(self, error: BaseException) -> None:
        self._context.internal_errors.report("admin", error)


class _SimDiskSpace(DiskSpace):
    def __init__(self, free_bytes: Callable[[], int | None]) -> None:
        self._free_bytes = free_bytes

    async def measure(self) -> Space | None:
        return self.recent()

    def recent(self) -> Space | None:
        return None if (free := self._free_bytes()) is None else Space(free, free)
