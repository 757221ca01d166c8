"""`raftlog cluster --faults`: runs a local cluster on the laboratory's nodes, and serves `raftlog fault`."""

import asyncio
import shlex
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import msgspec
from rich.text import Text

from jepsen_like.cli import fault_protocol as protocol
from jepsen_like.cli.fault_protocol import ApplicationAddresses, FaultResponse
from jepsen_like.real.faults.controller import FaultController
from jepsen_like.real.faults.node_names import NodeNames
from jepsen_like.real.handles import Endpoints
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.raft_cluster import node_environment
from jepsen_like.real.system import HostFailed
from raftlog import BlockingClient
from raftlog.admin.local_cluster import LocalCluster
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.status import settled_status
from raftlog.cli.commands.develop.cluster import until_serving
from raftlog.cli.commands.status import as_document, as_table
from raftlog.cli.invocation import Invocation
from raftlog.cli.machine_choice import read_directory
from raftlog.cli.machines import DEFAULT_MACHINE, find_machine, find_machines
from raftlog.cli.node_output import NodeOutput
from raftlog.cli.output import typed_command
from raftlog.cli.terminal import print_note, spinner
from raftlog.client.cluster_file import FORMAT, ClusterFailed, ClusterFile, NodeEntry
from raftlog.machine.routing.naming import MachineFlag, why_invalid_name
from raftlog.server import BadMachine
from raftlog.transport.address import Address

_RESTART_SECONDS = 0.5
_USER_ERRORS = (ValueError, HostFailed, BadMachine, ClusterFailed, OSError)


async def run_cluster(
    local: LocalCluster,
    invocation: Invocation,
    machines: Sequence[str],
    milliseconds: Mapping[str, int | None],
    first_ports: tuple[int, int],
    *,
    direct: bool,
) -> None:
    """Run a cluster until Ctrl-C. `first_ports` are the application's ports for HTTP and the front end, or 0.

    Raises:
        ClusterFailed: the nodes do not start.
    """
    try:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context((output := NodeOutput(local.variables)).shown())
            with spinner("starting the nodes"):
                cluster = await stack.enter_async_context(
                    await _prepare(local, machines, milliseconds, direct=direct)
                )
                controller = FaultController(cluster, NodeNames(cluster))
                stack.push_async_callback(controller.close)
                server = _FaultServer(controller, local.directory)
                await server.add_application(protocol.APPLICATION, _numbered_ports(cluster, *first_ports))
                for folder in sorted(local.directory.glob("apps/*/")):
                    if ClusterFile.read(folder) is not None:
                        await server.add_application(folder.name, {})
                await controller.heal()
                await stack.enter_async_context(server.listening())
            await server.announce(invocation)
            await server.supervise()
            output.close_debugger(for_good=True)
            print_note("stopping")
            # An ordinary start must not meet a wiped node or two classes.
            await controller.heal()
            await asyncio.gather(*(host.stop() for host in cluster.members))
    except (HostFailed, OSError) as error:
        raise ClusterFailed(str(error)) from error


async def _prepare(
    local: LocalCluster, flags: Sequence[str], milliseconds: Mapping[str, int | None], *, direct: bool
) -> ProcessCluster:
    """Let ordinary nodes create, check or resize the cluster. Return the laboratory's nodes for its directory."""
    async with local:
        await until_serving(local)
        first = group_views(await local.statuses())[0].name
        further = await asyncio.to_thread(_further_machines, local.addresses)
    listed = ClusterFile.read(local.directory)
    assert listed is not None, "the cluster has just run"
    specs = {first: MachineFlag.parse(listed.machine or DEFAULT_MACHINE).spec, **further}
    find_machine(specs[first])  # puts the working directory on the module path
    given = {
        name: MachineFlag.parse(flag).spec for name, flag in zip(find_machines(flags), flags, strict=True)
    }
    cluster = ProcessCluster(
        local.directory,
        specs[first],
        random=Random(0),
        direct=direct,
        environment=node_environment() | local.variables,
        existing={node.name: node.address for node in listed.nodes},
    )
    cluster.set_machines(
        {name: given.get(name, spec) for name, spec in specs.items()}, further.keys() - given
    )
    cluster.enable_http()
    timing = {field: value * 1000 for field, value in milliseconds.items() if value is not None}
    for host in cluster.members:
        host.setting = msgspec.structs.replace(host.setting, timing=timing)
    return cluster


def _further_machines(addresses: Sequence[str]) -> dict[str, str]:
    with BlockingClient(addresses) as client:
        directory = read_directory(client)
    return {machine.machine_name: machine.spec for machine in directory.machines[1:]}


def _numbered_ports(cluster: ProcessCluster, http: int, front_end: int) -> dict[str, int]:
    return {
        address: first + int(host.name[1:]) - 1
        for host in cluster.members
        for address, first in ((host.setting.http, http), (host.setting.front_end, front_end))
        if first
    }


class _FaultServer:
    """Answers `raftlog fault` on a socket that only this user can open."""

    def __init__(self, controller: FaultController, directory: Path) -> None:
        self._controller = controller
        self._cluster = controller.cluster
        self._directory = directory
        self._applications: dict[str, ApplicationAddresses] = {}
        controller.timeline.on_note = print_note

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        link = self._directory / protocol.SOCKET_LINK
        with TemporaryDirectory(prefix="raftlog-") as folder:
            server = await asyncio.start_unix_server(self._serve, f"{folder}/s")
            link.unlink(missing_ok=True)
            link.symlink_to(f"{folder}/s")
            try:
                yield
            finally:
                link.unlink(missing_ok=True)
                server.close()

    async def add_application(self, name: str, ports: Mapping[str, int]) -> None:
        """Open an application's ports. Its gRPC ports stay the same in later runs."""
        if reason := why_invalid_name(name):
            raise ValueError(reason.replace("state machine", "application"))
        folder, hosts = self._directory / "apps" / name, self._cluster.hosts
        earlier = ClusterFile.read(folder)
        kept = {
            hosts[node.name].address: Address.parse(node.address).port
            for node in (earlier.nodes if earlier else ())
            if node.name in hosts
        }
        own = Endpoints(self._cluster, (await self._controller.application(name, {**kept, **ports})).routes)
        folder.mkdir(parents=True, exist_ok=True)
        ClusterFile(FORMAT, tuple(map(NodeEntry, hosts, own.addresses))).write(folder)
        self._applications[name] = ApplicationAddresses(
            str(folder), own.addresses, own.http_urls, own.front_ends
        )

    async def announce(self, invocation: Invocation) -> None:
        answers = await settled_status(self._cluster.operator, list(self._cluster.addresses))
        program, flag = typed_command(), f"--dir {shlex.quote(str(self._directory))}"
        invocation.report(
            {
                "dir": str(self._directory),
                **as_document(answers),
                "applications": msgspec.to_builtins(self._applications),
            },
            as_table(answers),
            Text(f"Connect your application here:\n{self._applications[protocol.APPLICATION]}"),
            Text(
                f"\nThe console, on any node: {'  '.join(self._cluster.http_urls)}\n"
                "The cluster runs until Ctrl-C. From another terminal:\n"
                f"  {program} fault partition leader --for 10s {flag}\n"
                f"  {program} fault lose_response {flag}\n"
                f"  {program} fault heal {flag}",
                style="dim",
            ),
        )

    async def supervise(self) -> None:
        """Restart the nodes that exit without a fault, until SIGINT or SIGTERM. A second signal ends the process."""
        stop, loop = asyncio.Event(), asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop.set)
        exited = set[str]()
        while not stop.is_set():
            await asyncio.sleep(_RESTART_SECONDS)
            # Wait for one round, in which an upgrade or a repair sees the exit first.
            due, exited = exited, {host.name for host in self._cluster.members if host.exit_code is not None}
            for host in (self._cluster.hosts[name] for name in sorted(due & exited)):
                if host.exit_code is not None and not self._controller.is_kept_down(host):
                    print_note(f"{host.name} ended with {host.exit_code}; starting it again, see {host.log}")
                    await host.wait()
                    await host.start()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.remove_signal_handler(number)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def respond(response: FaultResponse) -> None:
            response.active = tuple(
                str(each) for each in self._controller.active if not each.loss or each.loss.left
            )
            writer.write(msgspec.json.encode(response) + b"\n")

        try:
            response, end = await self._handle(
                msgspec.json.decode(await reader.readline(), type=protocol.FaultRequest)
            )
            respond(response)
            if end is not None:
                with suppress(ConnectionError):
                    await reader.read()
                await end()
                respond(FaultResponse(done=f"ended: {response.done}"))
        except _USER_ERRORS as error:
            respond(FaultResponse(error=str(error)))
        except asyncio.CancelledError:  # asyncio would log the cancellation of a connection's task
            respond(FaultResponse(error="the cluster has stopped"))
        finally:
            writer.close()

    async def _handle(
        self, request: protocol.FaultRequest
    ) -> tuple[FaultResponse, Callable[[], Awaitable[None]] | None]:
        """Return the response, and the function that ends a held fault."""
        controller = self._controller
        match request:
            case protocol.Inject():
                injection = await controller.begin(request.faults, request.seed)
                return FaultResponse(done=str(injection)), partial(
                    controller.end, injection
                ) if request.is_held else None
            case protocol.RunChaos():
                run = await controller.start_chaos(request.kinds, request.seed, request.interval)
                return FaultResponse(done=f"chaos with seed {request.seed}"), partial(
                    controller.stop_chaos, run
                )
            case protocol.Heal():
                await controller.heal()
                return FaultResponse(done="all faults have ended"), None
            case protocol.AddApplication():
                await self.add_application(request.name, {})
                return FaultResponse(applications=self._applications), None
            case protocol.Describe():
                return FaultResponse(nodes=self._cluster.names, timeline=str(controller.timeline)), None
