"""`Server`, which runs one node of a cluster inside an asyncio program.

The server opens the data directory, binds the gRPC, HTTP and front-end ports, and starts the node through
`NodeRunner`. A new node first becomes a cluster member through `Enrollment`.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from raftlog.add_ons import offered
from raftlog.admin import Joining
from raftlog.admin.bootstrap import plan_initial_cluster
from raftlog.core.ids import Boot, ClusterId, GroupId, NodeId, Term
from raftlog.core.membership import Membership
from raftlog.machine.routing.directory import NoSuchMachine
from raftlog.node import Node
from raftlog.node.applying.machine_thread import Runner, ThreadRunner
from raftlog.server.address import Address
from raftlog.server.admin_service import AlreadyInitialised
from raftlog.server.context import ServerContext
from raftlog.server.data_directory import open_directory
from raftlog.server.enrollment import Enrollment
from raftlog.server.errors import CannotServe
from raftlog.server.extension import ServerExtension
from raftlog.server.front_end import FrontEndPort
from raftlog.server.grpc.port import GrpcPort
from raftlog.server.leadership import leading
from raftlog.server.listener import Listener
from raftlog.server.monitoring.status import NodeStatus, node_status, status_reply
from raftlog.server.node_runner import NodeRunner
from raftlog.server.options import ServeOptions
from raftlog.server.ports import Ports
from raftlog.server.services.routing import MachineNotReady, find_machine
from raftlog.storage import Wal
from raftlog.storage.directory.identity import nested_nodes_warning, nesting_warning
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.client.local_link import LocalDialer, ShortcutDialer
from raftlog.transport.peer.connection_log import OnEvent, ignore
from raftlog.util.clock import Clock, SystemClock
from raftlog.util.process.process_limits import enlarge_thread_stacks
from raftlog.util.units import to_seconds

if TYPE_CHECKING:
    from raftlog.client import Client
    from raftlog.server.http_listener import HttpListener


class Server:
    """A node of a cluster, served over gRPC for the duration of an `async with` block.

    With an empty data directory, the server reports its status and rejects client requests until it is a member:
    `raftlog init` makes it part of a new cluster, or a running cluster adds it (`ServeOptions.join`, `raftlog
    member add`); `ServeOptions.cluster` does either, as needed. The node then starts in the same process. With
    `ServeOptions.single_node`, the node forms a cluster by itself; unset that once you have added members, or the node
    would start a second, empty cluster after losing its directory. `ServeOptions.initial` only forms a new cluster,
    once all its nodes are up. A node that already belongs to a cluster ignores these options.

    Entering the block locks the data directory, binds the ports and recovers the log. This can raise `CannotServe`,
    `StorageRefused`, `LogDamaged`, `DiskError`, `BadTlsFiles` or `BadAccessList`. Leaving the block rejects new
    requests, waits up to `ServeOptions.drain_seconds` for those in flight, and marks the end of the log.

    If the node fails (a failed sync, a broken invariant), it stops responding, the block's body is cancelled, and
    `async with` raises the cause in an ExceptionGroup. The next start recovers from the disk.

    The node shares the process with your program:

    - `sys.setswitchinterval(0.0005)` and uvloop make the node faster. `raftlog serve` uses both.
    - A full garbage collection pauses the node in proportion to the size of the heap. To keep the pauses short, wrap
      the program in `async with raftlog.node.gc_tuning.GcTuner():`.
    - Sets have the same order on all nodes only if you start every process with the same secret `PYTHONHASHSEED`.
    - The server raises `threading.stack_size`, because SQLite can recurse deeply. This uses address space, not memory.
    - Once an hour, the node forks to compute a digest of its state. The node captures the state on the event loop
      instead if a command or query is running, or if NumPy is loaded, because OpenBLAS deadlocks when a process
      forks during a computation. See `owns_process`. Your `os.register_at_fork` handlers run at each fork.

    One program can run several servers, each with its own directory and port. To run one process per node, use
    `raftlog.admin.local_cluster.LocalCluster`.

    Example:
        async with Server(ServeOptions(data_dir=Path("n1"), machine=Counter)) as server:
            print("listening at", server.address)
            await stop.wait()
    """

    def __init__(
        self,
        options: ServeOptions,
        *,
        clock: Clock | None = None,
        on_event: OnEvent = ignore,
        runner: Callable[[], Runner] = ThreadRunner,
        owns_process: bool = False,
    ) -> None:
        """Configure the server. Files and ports are opened only by `async with`.

        Args:
            options: the node's configuration.
            clock: the source of time and entropy.
            on_event: called with the message and the fields of each log event; must not block.
            runner: creates the `Runner` that executes a state machine.
            owns_process: the program runs no threads of its own, so the node may fork although NumPy is loaded.

        Raises:
            CannotServe: Python was started with -O.
        """
        refuse_optimised()
        self.options = options
        self._clock = clock or SystemClock()
        self._on_event = on_event
        self._ports = Ports(options, runner, owns_process=owns_process)
        self._boot = Boot(self._clock.entropy())
        self._stack = AsyncExitStack()
        self._context: ServerContext
        self._port: Listener
        self._http: HttpListener | None = None
        self._front_ends: list[FrontEndPort] = []
        self._runner: NodeRunner | None = None
        self._enrollment: Enrollment
        self._on_restart_due: Callable[[int], None] = lambda seed: None

    # -- for the program that runs the server

    @property
    def address(self) -> Address:
        """The address of the gRPC port, with the actual port number."""
        return self._port.address

    @property
    def http_address(self) -> Address | None:
        """The address of the HTTP port, with the actual port number; None without HTTP."""
        return None if self._http is None else self._http.address

    @property
    def advertised(self) -> str:
        """The address at which clients and peers reach this node."""
        return self._port.advertised

    @property
    def node_id(self) -> NodeId:
        """The node's id, generated when its data directory was created."""
        return self._context.directory.node

    @property
    def waiting(self) -> bool:
        """Whether the node belongs to no cluster yet."""
        return self._context.directory.waiting

    @property
    def node(self) -> Node | None:
        """The running node; None until it has started.

        The node's `submit`, `read` and `query` take encoded calls and use no sessions. Most programs want `client`.
        """
        return None if self._runner is None else self._runner.node

    @asynccontextmanager
    async def client(self, **options: Any) -> "AsyncIterator[Client]":
        """Open a client of the cluster that reaches this node in process, without gRPC.

        `options` are passed to `Client`. The client follows the leader to other nodes, with this node's credentials.
        This node's access list does not apply to the client. Close the client before the server.

        Example:
            async with server.client() as client:
                await client.call(Counter.add, 1)
        """
        from raftlog.client import Client  # few nodes need it

        def is_own(address: str) -> bool:  # until the node runs, use gRPC, which reports why
            return address == self.advertised and self.node is not None

        async with AsyncExitStack() as stack:
            grpc_dialer = GrpcDialer(tls=self._context.outgoing_tls())
            stack.push_async_callback(grpc_dialer.close)
            local_dialer = await stack.enter_async_context(LocalDialer(self._grpc.log.serve_local))
            client = Client(
                [self.advertised], dialer=ShortcutDialer(is_own, local_dialer, grpc_dialer), **options
            )
            yield await stack.enter_async_context(client)

    def leading(self, machine: str = "") -> AbstractAsyncContextManager[Term]:
        """Wait until this node leads a state machine, and run an `async with` block for as long as it does.

        A leader that is cut off notices that only after an election timeout, or later if its process was paused. So
        the blocks of two nodes can overlap. The block receives the term, which is higher for each later leader and can
        serve as a fencing token.

        Args:
            machine: the name of a state machine or of one shard; by default the cluster's first state machine.
                A sharded state machine stands for its shard 0. A split ends the block like a change of leader.

        Raises:
            LeadershipLost: this node has stopped leading or is shutting down, so the block was cancelled.
            ValueError: the cluster has no such state machine.

        Example:
            while True:
                with suppress(LeadershipLost):
                    async with server.leading():
                        await run_scheduler()
        """

        def find() -> tuple[Node, GroupId] | None:
            if (node := self.node) is None:
                return None
            try:
                found = find_machine(node, machine)
            except MachineNotReady:
                return None
            except NoSuchMachine as error:
                raise ValueError(str(error)) from None
            return node, node.machines.listed.topology.heirs(found.group)[0]

        return leading(find, ends_at_seal=True)

    async def __aenter__(self) -> Self:
        enlarge_thread_stacks()
        async with AsyncExitStack() as stack:
            stack.enter_context(self._ports.pinned_imports())
            directory = await stack.enter_async_context(
                open_directory(self.options, self._ports, self._clock)
            )
            self._context = ServerContext(
                options=self.options,
                directory=directory,
                clock=self._clock,
                boot=self._boot,
                on_event=self._on_event,
                ports=self._ports,
            )
            self._context.extensions = self._create_extensions()
            for extension in self.extensions:
                await extension.on_directory_opened()
            if (folder := directory.folder) is not None:
                for warning in filter(None, (nesting_warning(folder), nested_nodes_warning(folder))):
                    self._context.log(warning, level="warning")
            # Bind all ports before reading the log, so that a port conflict fails at once.
            self._port = self._create_listener()
            stack.push_async_callback(self._port.close)
            self._port.bind()
            runner = self._runner = NodeRunner(self._context, self._port)
            runner.on_restart_due = self._on_restart_due
            self._enrollment = Enrollment(
                self._context, runner, self.advertised, self._port.admission.early_callers.values
            )
            if self.options.http is not None:
                await self._open_http(self.options.http, stack)
            for name, address in (("", self.options.front_end), *self.options.machine_front_ends.items()):
                if address is not None:
                    front_end = FrontEndPort(address, self._context, lambda: self.node, name)
                    await front_end.open()
                    stack.push_async_callback(front_end.close)
                    self._front_ends.append(front_end)
            wal: Wal | None = None
            if not self.waiting:  # reading the log may take minutes, so serve status requests meanwhile
                await self._port.start()
                wal = await directory.open_log(self._context.start.on_read)
                await runner.check_log(wal)
            # Enter the task group only now, so that the startup errors above are not wrapped in an ExceptionGroup.
            await stack.enter_async_context(self._context.tasks)
            await stack.enter_async_context(self._port.running())
            if wal is not None:
                await runner.start(wal)
            else:
                await self._port.start()
            reloader = self._context.tasks.create_task(self._context.files.run(), name="followed files")
            stack.callback(reloader.cancel)
            guard = self._context.tasks.create_task(
                directory.raise_when_deleted(self._context.skipped_checks), name="data directory"
            )
            stack.callback(guard.cancel)
            for front_end in self._front_ends:
                front_end.start()
            stack.push_async_exit(self._stop)
            if self.waiting and self.options.single_node:
                plan = plan_initial_cluster({self.advertised: status_reply(self.status())}, 1)
                await self._enrollment.initialise(plan.cluster, plan.membership)
            # Startup succeeded: leave the cleanup to `__aexit__`.
            self._stack = stack.pop_all()
        self._announce_and_enroll()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        return await self._stack.__aexit__(kind, error, trace)

    def _create_extensions(self) -> list[ServerExtension]:
        return [extension(self._context) for extension in offered("Extension")]

    def _create_listener(self) -> Listener:
        """Return the listener. `raftlog.testing.server.SimServer` replaces it, and `_ports`."""
        return GrpcPort(self._context, self)

    @property
    def _grpc(self) -> GrpcPort:
        assert isinstance(self._port, GrpcPort), "HTTP and in-process clients need a real host"
        return self._port

    async def _open_http(self, listen: Address, stack: AsyncExitStack) -> None:
        from raftlog.server.http_listener import HttpListener  # few need it

        self._http = HttpListener(listen, self._context, self._grpc, self)
        stack.push_async_callback(self._http.close)
        await self._http.open()

    def _announce_and_enroll(self) -> None:
        """Log the server's state, and start joining or forming a cluster if the options ask for that."""
        log, join = self._context.log, self.options.join
        if not self.waiting:
            log("started")
            if join is not None:
                cluster = self._context.directory.identity.cluster
                log("belongs to a cluster already: there is nothing to join", cluster=f"{cluster:016x}")
        elif join is not None:
            log("waiting to join")
            self._enrollment.join(join, end_if_refused=True)
        elif self.options.cluster is not None:
            log("looking for its cluster")
            self._enrollment.find_cluster(self.options.cluster)
        elif self.options.initial is not None:
            log("waiting for the other nodes of the initial cluster")
            self._enrollment.form_cluster_with(self.options.initial)
        else:
            log(
                "waiting for `raftlog init` with the addresses of all nodes, or for `raftlog member add` or `replace`"
            )

    async def _stop(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Shut down in order: finish requests in flight, end the streams, stop the node. The gRPC port closes later."""
        assert self._runner is not None, "a server that stops was started"
        self._runner.begin_shutdown()
        if self._http is not None:
            await self._http.close()
        await self._enrollment.close()
        if error is None:
            await self._runner.drain(to_seconds(self.options.drain_seconds))
        for front_end in self._front_ends:
            await front_end.close()  # kept open while draining, to redirect its clients
        await self._port.end_streams()
        await self._runner.stop()

    # -- for operators: see `raftlog.server.admin_service.Administration`

    @property
    def why_waiting(self) -> str:
        """The error message for requests that need a running node while there is none."""
        if not self.waiting:
            return f"{self._context.node_label} is starting, and {self._context.start.progress(None)}; ask another node"
        if self._enrollment.sought_by or self.options.cluster is not None:
            advice = (
                self._enrollment.problem
                or f"see `raftlog member replace {self.options.display_name} {self.advertised}`"
            )
            return (
                f"{self._context.node_label} has an empty data directory and belongs to no cluster: {advice}"
            )
        return (
            f"{self._context.node_label} waits to be initialised and belongs to no "
            "cluster: run `raftlog init` with the "
            "addresses of all its nodes, or `raftlog member add` to have a running cluster add it"
        )

    @property
    def extensions(self) -> Sequence[ServerExtension]:
        """The add-ons' parts in this server."""
        return self._context.extensions

    async def initialise(self, cluster_id: ClusterId, membership: Membership) -> NodeId:
        """Make the waiting node a voter of a new cluster, and return the node's id. Idempotent.

        Raises:
            AlreadyInitialised: the node belongs to a different cluster or membership, is a member that is still
                starting, or has `ServeOptions.cluster` and might begin a second cluster.
            ValueError: this node is not among the voters, or cannot run with the membership's versions.
            DiskError: a write failed; the node is still waiting to be initialised.
        """
        if not self.waiting and self.node is None:
            raise AlreadyInitialised(f"{self.why_waiting}: it belongs to a cluster already")
        if reason := self._enrollment.why_not_initialisable(membership):
            raise AlreadyInitialised(reason)
        await self._enrollment.initialise(cluster_id, membership)
        return self.node_id

    def join(self, joining: Joining) -> NodeId:
        """Start joining a running cluster in the background, and return the node's id.

        Raises:
            AlreadyInitialised: the node already belongs to a cluster.
        """
        self._enrollment.join(joining, end_if_refused=False)
        return self.node_id

    def status(self) -> NodeStatus:
        """Return the current status of the node and its groups."""
        http_url = "" if self._http is None else self._http.url
        return node_status(
            self._context,
            self.node,
            self.advertised,
            self._enrollment.problem,
            http_url,
            self._port.direct_links,
            connected=self._port.transport.connected,
            forming=self._enrollment.forming,
            sought_by=self._enrollment.sought_by,
        )


def refuse_optimised() -> None:
    """Refuse to run without assertions, which are part of what keeps the log safe.

    Raises:
        CannotServe: Python was started with -O or PYTHONOPTIMIZE.
    """
    if not __debug__:
        raise CannotServe(
            "raftlog does not serve under python -O, because its assertions guard the log: start it without -O and "
            "without PYTHONOPTIMIZE"
        )
