"""`LocalCluster`: runs a cluster on this host as child processes, which it can kill, restart, add and remove.

Each node is a `NodeProcess`, which exits when its parent does. `raftlog cluster` and tests use this module.
"""

import asyncio
import fcntl
import os
import re
import shutil
import signal
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Self

from raftlog.admin import Operator, StatusReply, Unreachable
from raftlog.admin.bootstrap import CannotInitialise, plan_bootstrap, require_statuses, write_record
from raftlog.admin.chosen_ports import ChosenPorts
from raftlog.admin.codec import read_start
from raftlog.admin.members import ChangeNotDone, ChangeUnknown, Members, Unled, commands
from raftlog.admin.members.placement import drain
from raftlog.admin.node_process import Launch, launch
from raftlog.admin.node_process import NodeProcess as NodeProcess
from raftlog.admin.reports.deployments import why_not_in_force, why_rejected
from raftlog.admin.reports.group_view import group_views, select_groups
from raftlog.admin.reports.redundancy import wait_for_verdict
from raftlog.admin.values import StartProgress
from raftlog.client.cluster_file import (
    DEFAULT_NODES,
    FORMAT,
    LOCALHOST,
    ClusterFile,
    NodeEntry,
    copy_warning,
    record_location,
    reserve_addresses,
)
from raftlog.client.cluster_file import ClusterFailed as ClusterFailed
from raftlog.core.ids import ClusterId, NodeId
from raftlog.machine.routing.naming import SHORT_NAMES, MachineFlag, spec_of_class, why_not_importable
from raftlog.node.membership.removal import EXIT_CODE
from raftlog.node.reporting.conditions import Problem
from raftlog.storage.directory.identity import nesting_warning
from raftlog.storage.local_disk import is_locked
from raftlog.util.clock import SystemClock, keep_time_running, monotonic_seconds
from raftlog.util.event_loop import require_asyncio
from raftlog.util.files.private_files import make_private
from raftlog.util.first_run import OUTPUT_FILE, OUTPUT_VARIABLE
from raftlog.util.process import hash_seed
from raftlog.util.units import Duration, to_seconds
from raftlog.util.waiting import QUIET_SECONDS, WaitReporter
from raftlog.util.worker import refuse_if_importing

ACCEPT_FILE = "accept-code"
"""While this file is in a cluster's directory, nodes start with its text as a further value of `--accept-code`."""
_NODE_FILE = re.compile(r"n[0-9]+(\.log)?")
_READY_SECONDS = 2.0
_POLL_SECONDS = 0.05
_QUICK_POLL_SECONDS = 0.01
_STATUS_SECONDS = 1.0
_START_SECONDS = 60.0
"""How long a starting node may show no progress before the start counts as failed."""
_STOP_SECONDS = 60.0
"""How long a node may take to stop, which includes the snapshot of a user's class."""
_CHANGE_SECONDS = 60.0
_RESIZE_SECONDS = 3600.0
"""The timeout for resizing a cluster. Old nodes may have gigabytes to read, and new nodes gigabytes to fetch."""
_MAX_PORT = 65_535


class ReplayDiffers(ClusterFailed):
    """A node runs, but does not serve until an operator undoes a change or runs `raftlog accept`."""


class CodeRejected(ClusterFailed):
    """A node runs, but its code cannot take over the state. The old code stays in force."""


class LocalCluster:
    """A cluster whose nodes are child processes. `async with` starts the nodes, and stops them at the end.

    The directory contains each node's data (`n1`, ...), each node's log (`n1.log`, ...) and `cluster.json`.
    `output.log` has what the state machines print and raise, and callers get an undeclared exception with its line.
    Using the same directory again restarts the same cluster. The children exit when this process does, however it
    exits and even if they are stopped, because each holds a pipe from it (see `raftlog.server.process`). Ctrl-C in
    the terminal reaches only this process.

    Nodes are numbered from 0, and keep their numbers when other nodes are added or removed.

    Invariant: a child is restarted automatically only if `supervised` is set, all nodes have started once, and this
    object did not kill, stop or remove it. If a child exits earlier, for example because its port or directory is
    in use, the start fails.

    Example:
        async with LocalCluster("demo") as cluster:
            await cluster.until_serving()
            leader = await cluster.leader()
            cluster.kill(leader)
            await cluster.restart(leader)
    """

    def __init__(
        self,
        directory: Path | str,
        *,
        nodes: int | None = None,
        machine: str | Sequence[str] | None = None,
        flags: Sequence[str] = (),
        front_end_port: int | None = None,
        own_front_ends: Iterable[str] = (),
        http_port: int | None = None,
        accept_code: str = "",
        fresh: bool = False,
        supervised: bool = False,
        on_event: Callable[[str], None] = lambda text: None,
    ) -> None:
        """Store the settings; nothing is read or started before the `async with`.

        Args:
            directory: the cluster's directory, which is created if it is missing.
            nodes: the number of nodes; an existing cluster is resized to it. None: the existing number, or three.
            machine: one or more state machines as `module:Class`, like `raftlog serve --machine`. None: the state
                machine that last ran in the directory, or the key-value store.
            flags: more flags for every `raftlog serve`, such as `("--election-timeout", "300ms")`, or in tests
                `("--disk-factory", "module:callable")`, which opens the data directory in place of `LocalDisk`.
            front_end_port: the first node's port for the state machine's front end; each later node uses the next
                port. 0: any free ports, which a restart keeps if they are still free. None: there is no front end.
            own_front_ends: names of further state machines whose front ends get free ports of their own.
            http_port: like `front_end_port`, for the console and the HTTP API.
            accept_code: the value of `raftlog serve --accept-code`, such as `results`.
            fresh: delete the data of the cluster in `directory` first. Its addresses and class are kept.
            supervised: restart a node that exits unexpectedly.
            on_event: called with a message whenever a process starts or exits.
        """
        machines = [machine] if isinstance(machine, str) or callable(machine) else list(machine or ())
        if (machine_class := next(filter(callable, machines), None)) is not None:
            reason = (
                why_not_importable(spec_of_class(machine_class)) if isinstance(machine_class, type) else None
            )
            raise TypeError(
                reason
                or f"nodes import the class by its name: instead of {machine_class!r} write 'module:Class' as a text"
            )
        self.directory = Path(directory)
        self._nodes = nodes
        self.machines: Sequence[str] = [str(MachineFlag.parse(flag)) for flag in machines]
        """The values of `--machine` for the nodes that start from now on. Empty for the key-value store."""
        self.variables = {OUTPUT_VARIABLE: str(self.directory.absolute() / OUTPUT_FILE)}
        """Further environment variables of the nodes."""
        self.launch: Launch = partial(launch, variables=self.variables)
        self._is_fresh = fresh
        self._on_trial: NodeProcess | None = None
        """The node that `deploy` is restarting. Its exit is the deployment's failure, and no cause for a restart."""
        self._flags = tuple(flags)
        self._accept_code = accept_code
        self._front_end_port = front_end_port
        self._http_port = http_port
        self.own_front_ends = sorted(own_front_ends)
        self._free_ports = ChosenPorts(self.directory)
        self._supervised = supervised
        self._on_event = on_event
        self._processes: list[NodeProcess] = []
        self._wiped: Sequence[str] = ()
        self._restarts = False
        """Whether nodes that exit unexpectedly are restarted."""
        self._operator = Operator(tls=False)
        self._stack = AsyncExitStack()

    # -- start and stop

    async def __aenter__(self) -> Self:
        require_asyncio("LocalCluster", "start the nodes with `raftlog cluster`")
        refuse_if_importing()
        keep_time_running(asyncio.get_running_loop())
        for flag in self.machines:
            if reason := why_not_importable(MachineFlag.parse(flag).spec):
                raise ClusterFailed(reason)
        cluster_file = self._load_cluster_file()
        for path in self.directory.iterdir():  # also the logs, and the directories of removed nodes
            if _NODE_FILE.fullmatch(path.name):
                make_private(path)
        if (warning := copy_warning(self.directory)) is None:
            record_location(self.directory)
        else:
            self._on_event(f"warning: {warning}")
        (self.directory / ACCEPT_FILE).unlink(missing_ok=True)  # left by a `raftlog restart` that was killed
        if (warning := nesting_warning(self.directory)) is not None:
            self._on_event(f"warning: {warning}")
        self.machines = self.machines or list(filter(None, [cluster_file.machine]))
        self._processes = [NodeProcess(self.directory, entry) for entry in cluster_file.nodes]
        async with AsyncExitStack() as stack:
            stack.callback(os.close, self._lock_directory(fcntl.LOCK_SH))
            stack.push_async_callback(self._stop_all)
            await stack.enter_async_context(self._operator)
            for node in self._processes:
                self._start(node)
            with self._changing_class(cluster_file):
                await self._initialise()
            if self._supervised:
                tasks = await stack.enter_async_context(asyncio.TaskGroup())
                stack.callback(tasks.create_task(self._supervise(), name="supervisor").cancel)
                self._restarts = True
            await self._resize()
            self._stack = stack.pop_all()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        return await self._stack.__aexit__(kind, error, trace)

    async def _stop_all(self) -> None:
        """Stop every node with SIGTERM, and kill the nodes that do not exit in time."""
        for node in self._processes:
            node.should_run = False
            node.send_signal(signal.SIGCONT)
            node.send_signal(signal.SIGTERM)
        deadline = monotonic_seconds() + _STOP_SECONDS
        # Poll, because waiting for a process to exit would take a thread per process.
        while any(node.pid for node in self._processes) and monotonic_seconds() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_SECONDS)
        for node in self._processes:
            node.kill()

    # -- status

    def __len__(self) -> int:
        return len(self._processes)

    @property
    def first_size(self) -> int:
        """The number of nodes that `async with` will start at once. Raises ClusterFailed."""
        stored = ClusterFile.read(self.directory)
        return len(stored.nodes) if stored else self._nodes or DEFAULT_NODES

    @property
    def first_machines(self) -> Sequence[str]:
        """The values of `--machine` with which `async with` will start the nodes. Raises ClusterFailed."""
        stored = ClusterFile.read(self.directory)
        return self.machines or [(stored and stored.machine) or SHORT_NAMES["kv"]]

    @property
    def members(self) -> tuple[int, ...]:
        """The numbers of the nodes that were not removed, whether or not they are running."""
        return tuple(number for number, node in enumerate(self._processes) if not node.removed)

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes: `n1`, `n2`, ..."""
        return tuple(node.entry.name for node in self._processes)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The `host:port` of every node, whether or not it is running."""
        return tuple(node.entry.address for node in self._processes)

    @property
    def front_ends(self) -> tuple[str, ...]:
        """The `host:port` of the state machine's front end on each node. Empty if there is no front end."""
        return tuple(filter(None, (self._front_end(node.entry) for node in self._processes)))

    def front_ends_of(self, machine: str) -> tuple[str, ...]:
        """Return each member's front-end address for a state machine: its own port, or else the general one."""
        entries = (self._processes[node].entry for node in self.members)
        return tuple(filter(None, (self._front_end(entry, machine) for entry in entries)))

    @property
    def urls(self) -> tuple[str, ...]:
        """The URL of each node's console and HTTP API. Empty without `http_port`."""
        return tuple(f"http://{address}" for node in self._processes if (address := self._http(node.entry)))

    @property
    def pids(self) -> tuple[int | None, ...]:
        """The process id of each node, or None for a node that is not running."""
        return tuple(node.pid for node in self._processes)

    def log_of(self, node: int) -> Path:
        """Return the path of the file that has a node's output."""
        return self._processes[node].log

    async def statuses(self) -> tuple[StatusReply | None, ...]:
        """Return each node's status.

        The status is None for a node that does not respond within a second, or is still reading its log.
        """
        return tuple(
            status if status is None or status.groups or not status.cluster_id else None
            for status in await self._ask_statuses()
        )

    async def _ask_statuses(self) -> tuple[StatusReply | None, ...]:
        answers = await self._operator.statuses(self.addresses, timeout=_STATUS_SECONDS)
        return tuple(
            answer if isinstance(answer, StatusReply) else None
            for answer in (answers[address] for address in self.addresses)
        )

    async def leader(self, machine: str | None = None) -> int | None:
        """Return the number of the node that leads a state machine (by default the first), or None if none leads.

        If several nodes claim leadership, the highest term wins. Name a shard as `carts.3`; `carts` means `carts.0`.

        Raises:
            NoSuchMachine: the responding nodes have no state machine of that name.
        """
        statuses = await self._ask_statuses()
        if not (views := group_views(statuses)):
            return None
        leader = select_groups(views, machine)[0].leader
        return None if leader is None else statuses.index(leader.node)

    async def until_serving(
        self, nodes: Iterable[int] | None = None, *, seconds: Duration = _START_SECONDS
    ) -> None:
        """Wait until the nodes (by default all running nodes) have replayed, checked their classes and know a leader.

        Raises:
            ClusterFailed: one of the nodes exited, has halted its replay or has code that cannot take over the
                state, or no node made progress for `seconds`.
        """
        seconds = to_seconds(seconds)
        awaited = (
            nodes if nodes is not None else (n for n, node in enumerate(self._processes) if node.should_run)
        )
        serving_since: dict[str, float] = {}

        def is_serving(node: NodeProcess, status: StatusReply | None) -> bool:
            for condition in () if status is None or status.serving else status.conditions:
                if condition.name == Problem.REPLAY_DIFFERS:
                    raise ReplayDiffers(f"{node.entry.name}: {condition.sentence}")
            if status is not None and (cause := why_rejected(status)):
                raise CodeRejected(f"{node.entry.name}: {cause}")
            if status is None or not status.serving:
                return False
            # Health checks follow a moment later, or never if the node has a fault.
            since = serving_since.setdefault(node.entry.name, monotonic_seconds())
            return not status.why_not_ready or monotonic_seconds() >= since + _READY_SECONDS

        if late := await self._wait_for_nodes(awaited, is_serving, seconds=seconds):
            names = ", ".join(self.names[node] for node in late)
            raise ClusterFailed(
                f"{names} did not start serving within {seconds:g} s; see {self.log_of(late[0])}"
            )

    async def _wait_for_nodes(
        self,
        nodes: Iterable[int],
        reached: Callable[[NodeProcess, StatusReply | None], bool],
        *,
        seconds: float = _START_SECONDS,
    ) -> Sequence[int]:
        """Poll the nodes until `reached` is true for each, and return the nodes for which it is still false.

        Gives up when no starting node has made progress for `seconds`. Raises ClusterFailed if an awaited node
        exits.
        """
        pending, starts, waiting = list(nodes), _StartProgress(), WaitReporter(self._on_event)
        while True:
            asked_at = monotonic_seconds()
            statuses = await self._ask_statuses()
            pending = [node for node in pending if not reached(self._processes[node], statuses[node])]
            for node in (self._processes[node] for node in pending):
                if node.pid is None and not self._is_restarted(node):
                    raise ClusterFailed(f"{node.entry.name} ended: {node.last_error()}")
            starts.add(status for node in pending if (status := statuses[node]) is not None)
            if not pending or monotonic_seconds() - starts.progress_at > seconds:
                return pending
            waiting.report("; ".join(describe_start(self.names[node], statuses[node]) for node in pending))
            # Poll less often when the nodes are slow to respond.
            await asyncio.sleep(_POLL_SECONDS / 2 + min(monotonic_seconds() - asked_at, 1.0))

    # -- kill, restart, add and remove nodes

    def kill(self, node: int, number: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal to a node. After any signal except SIGSTOP and SIGCONT, the node stays down until `restart`."""
        if number not in (signal.SIGSTOP, signal.SIGCONT):
            self._processes[node].should_run = False
        self._processes[node].send_signal(number)

    async def gone(self, node: int) -> int:
        """Wait until a node's process has exited. Return its exit code, which is negative for a signal."""
        while (code := self._processes[node].exit_code) is None:  # noqa: ASYNC110 - as in `_stop_all`
            await asyncio.sleep(_QUICK_POLL_SECONDS)
        return code

    async def restart(self, node: int) -> None:
        """Wait for a node's process to exit, start the node again, and wait until it responds.

        Raises:
            ClusterFailed: the node does not start.
        """
        await self.gone(node)
        self._start(self._processes[node])
        await self._until_answering([node])

    async def deploy(self, *, seconds: Duration = _CHANGE_SECONDS) -> None:
        """Restart the members one at a time with the files as they are now, and wait until that code is in force.

        A serving node stops only once `raftlog may-stop` allows that, unless the cluster is too small to ever allow it.

        Raises:
            ClusterFailed: a node rejected the new code or could not be stopped, and the remaining nodes run
                unchanged; or a step took longer than `seconds`.
        """
        seconds = to_seconds(seconds)
        statuses = await self._ask_statuses()
        if not any(status is not None and status.serving for status in statuses):
            await self.restart_together(
                self.members
            )  # no node could serve before a majority has the new code
        else:
            for node in sorted(self.members, key=lambda node: restart_rank(statuses[node])):
                if (status := statuses[node]) is not None and status.serving:
                    await self._until_may_stop(self.names[node], seconds)
                self._on_trial = self._processes[node]
                try:
                    await self.restart_together([node])
                    await self.until_serving([node], seconds=seconds)
                finally:
                    self._on_trial = None
        await self.until_serving(seconds=seconds)
        deadline, waiting = monotonic_seconds() + seconds, WaitReporter(self._on_event)
        while pending := why_not_in_force(await self._ask_statuses()):
            if monotonic_seconds() > deadline:
                raise ClusterFailed(f"the new code is not in force after {seconds:g} s: {pending}")
            waiting.report(pending)
            await asyncio.sleep(_POLL_SECONDS)
        self._write_cluster_file()

    async def _until_may_stop(self, name: str, seconds: float) -> None:
        deadline, waiting = monotonic_seconds() + seconds, WaitReporter(self._on_event)
        while True:
            verdict, answers = await wait_for_verdict(self._operator, self.addresses, [name])
            if verdict.may_stop or verdict.is_permanent:
                return
            if monotonic_seconds() > deadline:
                raise ClusterFailed(str(verdict))
            replies = (answer for answer in answers.values() if isinstance(answer, StatusReply))
            causes = [f"{reply.name}: {problem}" for reply in replies for problem in reply.impairments]
            waiting.report(". ".join([str(verdict), *causes[:1]]))
            await asyncio.sleep(_POLL_SECONDS)

    async def restart_together(self, nodes: Sequence[int]) -> None:
        """Stop some nodes in good order, whatever that does to the majority, start them, and wait until they respond.

        Raises:
            ClusterFailed: a node does not start.
        """
        for node in nodes:
            self.kill(node, signal.SIGTERM)
        for node in nodes:
            try:
                async with asyncio.timeout(_STOP_SECONDS):
                    await self.gone(node)
            except TimeoutError:
                self._on_event(
                    f"{self.names[node]} has not stopped within {_STOP_SECONDS:g} s, and is killed"
                )
                self._processes[node].kill()
            self._start(self._processes[node])
        await self._until_answering(nodes)

    async def wipe(self, node: int) -> None:
        """Wait for a node's process to exit, delete its data, and start an empty node that replaces the member.

        Raises:
            ClusterFailed: the node does not start.
        """
        await self.gone(node)
        await asyncio.to_thread(shutil.rmtree, self.directory / self.names[node])
        self._wiped = (*self._wiped, self.addresses[node])
        await self.restart(node)

    async def set_own_front_ends(self, machines: Iterable[str]) -> None:
        """Change `own_front_ends`. If the names differ, the members are restarted one after the other.

        Raises:
            ClusterFailed: a node does not start.
        """
        if (names := sorted(machines)) == self.own_front_ends:
            return
        self.own_front_ends = names
        for node in self.members:
            await self.restart_together([node])

    async def add(self, *, seconds: Duration = _CHANGE_SECONDS) -> int:
        """Start a new node, add it to the cluster, and wait until it votes in every group. Return the node's number.

        Raises:
            ClusterFailed: the node did not become a voter in time. It keeps running, and may become a voter later.
        """
        seconds = to_seconds(seconds)
        names = (f"n{number}" for number in range(1, len(self) + 1_000))
        name = next(name for name in names if name not in self.names and not (self.directory / name).exists())
        (address,) = reserve_addresses(1)
        process = NodeProcess(self.directory, NodeEntry(name, address, joins=True))
        self._processes.append(process)
        self._write_cluster_file()
        self._start(process)
        node = len(self) - 1
        await self._until_answering([node])
        id = NodeId((await self._operator.status(process.entry.address)).node_id)
        await self._change(Members(self._operator, self.addresses).until_voter(id, patience=seconds))
        self._on_event(f"{name} has joined")
        return node

    async def remove(self, node: int, *, seconds: Duration = _CHANGE_SECONDS) -> None:
        """Remove a node from every group, whether or not it is running, and then stop it. Its directory is kept.

        Raises:
            ClusterFailed: the cluster rejected the change or did not finish it in time. Repeat the call to resume.
        """
        seconds = to_seconds(seconds)
        process = self._processes[node]
        members = Members(self._operator, self.addresses)
        await self._change(commands.remove(members, [process.entry.name], force=False, timeout=seconds))
        self._mark_removed(process)
        process.send_signal(signal.SIGTERM)
        self._on_event(f"{process.entry.name} is removed")

    async def _change(self, work: Awaitable[object]) -> None:
        try:
            await work
        except (ChangeNotDone, ChangeUnknown, Unled, Unreachable) as error:
            raise ClusterFailed(str(error)) from None

    def _mark_removed(self, node: NodeProcess) -> None:
        node.removed, node.should_run = True, False
        self._write_cluster_file()

    def _write_cluster_file(self) -> None:
        entries = tuple(node.entry for node in self._processes if not node.removed)
        ClusterFile(FORMAT, entries, self._first_machine).write(self.directory)

    async def _resize(self) -> None:
        """Add or remove nodes until the cluster has the requested size."""
        if self._nodes is None or self._nodes == len(self._processes):
            return
        await self.until_serving(seconds=_RESIZE_SECONDS)
        while len(self._processes) < self._nodes:
            await self.add(seconds=_RESIZE_SECONDS)
        if leaving := self.names[self._nodes :]:
            await self._change(self._drain(leaving))
        for node in reversed(range(self._nodes, len(self._processes))):
            await self.remove(node)

    async def _drain(self, names: Sequence[str]) -> None:
        """Drain nodes together, so that no replica moves to a node that leaves next."""
        members = Members(self._operator, self.addresses)
        view = await members.wait_for_leader()
        nodes = [member.id for member in view.membership.members if member.name in names]
        if view.has_placed_groups and nodes:
            self._on_event(f"moving the replicas off {', '.join(names)}")
            await drain(members, nodes, timeout=_CHANGE_SECONDS, patience=_RESIZE_SECONDS)

    async def _initialise(self) -> None:
        """Initialise the nodes unless they are a cluster already; an interrupted initialisation is completed."""
        await self._until_answering(range(len(self._processes)))
        refuse_foreign_nodes(dict(zip(self.names, await self._ask_statuses(), strict=True)))
        founders = [node.entry.address for node in self._processes if not node.entry.joins]
        statuses = await require_statuses(self._operator, founders)
        if all(status.cluster_id for status in statuses.values()):
            return  # from now on, its members are changed by `add` and `remove` only
        try:
            plan = plan_bootstrap(statuses, ClusterId(SystemClock().entropy()))
        except CannotInitialise:
            wiped = [address for address, status in statuses.items() if not status.cluster_id]
            if 2 * len(wiped) >= len(self._processes):
                raise
            await self._replace_wiped(wiped)
            return
        await write_record(plan, self._operator, concurrently=True)
        if plan.waiting:
            self._on_event(f"initialised cluster {plan.cluster:016x} of {len(plan.membership.voters)} nodes")
        if len(founders) == 1:  # it needs no election, so programs use it without `until_serving`
            with suppress(ClusterFailed):
                await self.until_serving(seconds=_READY_SECONDS)

    async def _replace_wiped(self, addresses: Sequence[str]) -> None:
        """Restart nodes that have lost their data, so that each replaces its former self."""
        self._wiped = addresses
        for node in map(self.addresses.index, addresses):
            self._on_event(f"{self.names[node]} has lost its data, and rejoins the cluster")
            await self.restart_together([node])

    async def _until_answering(self, nodes: Sequence[int]) -> None:
        """Wait until the nodes have read their logs and respond, for as long as they make progress."""

        def answers(node: NodeProcess, status: StatusReply | None) -> bool:
            # Another process may listen on its port.
            return (
                status is not None
                and status.pid == node.pid
                and (bool(status.groups) or not status.cluster_id)
            )

        await self._until_listening(nodes)
        if late := await self._wait_for_nodes(nodes, answers):
            raise ClusterFailed(f"{self.names[late[0]]} does not respond; see {self.log_of(late[0])}")

    async def _until_listening(self, nodes: Sequence[int]) -> None:
        """Wait a few seconds for the nodes' ports. After a refused connection, gRPC would back off for longer."""
        deadline = monotonic_seconds() + QUIET_SECONDS
        for node in (self._processes[node] for node in nodes):
            while node.pid and not node.is_listening() and monotonic_seconds() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(_QUICK_POLL_SECONDS)

    # -- processes

    @property
    def _first_machine(self) -> str | None:
        return next(iter(self.machines), None)

    def _load_cluster_file(self) -> ClusterFile:
        """Read `cluster.json`, or create it for a new cluster."""
        cluster_file = ClusterFile.read(self.directory)
        if cluster_file is None:
            cluster_file = ClusterFile.make(self.directory, self._nodes, self._first_machine)
        elif self._is_fresh:
            self._delete_data()
            founders = tuple(NodeEntry(node.name, node.address) for node in cluster_file.nodes[: self._nodes])
            if copy_warning(self.directory) is not None:
                moved = zip(founders, reserve_addresses(len(founders)), strict=True)
                founders = tuple(NodeEntry(node.name, address) for node, address in moved)
            cluster_file = ClusterFile(FORMAT, founders, self._first_machine or cluster_file.machine)
        else:
            return cluster_file
        cluster_file.write(self.directory)
        return cluster_file

    def _delete_data(self) -> None:
        """Delete the directories and logs of all nodes, also of removed nodes. Raises ClusterFailed if a node runs."""
        paths = [path for path in self.directory.iterdir() if _NODE_FILE.fullmatch(path.name)]
        if running := sorted(path.name for path in paths if is_locked(path)):
            raise ClusterFailed(
                f"nothing was deleted, because {running[0]} runs in {self.directory}: stop it first"
            )
        lock = self._lock_directory(fcntl.LOCK_EX)  # a running cluster's nodes may be between two starts
        try:
            for path in paths:
                shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()
        finally:
            os.close(lock)

    def _lock_directory(self, kind: int) -> int:
        """Return a descriptor that holds a lock on the directory: shared to run nodes, or exclusive to delete them."""
        descriptor = os.open(self.directory, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(descriptor)
            raise ClusterFailed(
                f"nothing was changed, because {self.directory} is in use: stop its cluster first"
            ) from None
        except OSError:  # some network file systems lock no directories. The nodes' own locks remain
            pass
        return descriptor

    @contextmanager
    def _changing_class(self, cluster_file: ClusterFile) -> Iterator[None]:
        """Record another class once the nodes have started with it. Only they know if the class has merely moved."""
        if self._first_machine in (None, cluster_file.machine or SHORT_NAMES["kv"]):
            yield
            return
        try:
            yield
        except ClusterFailed as error:
            raise ClusterFailed(
                f"{self.directory} holds a cluster that runs {cluster_file.machine or 'the key-value store'}, not "
                f"{self._first_machine}: {error}. To delete that cluster's data, run `raftlog cluster` with --fresh"
            ) from error
        self._write_cluster_file()

    def _is_restarted(self, node: NodeProcess) -> bool:
        """Return whether the supervisor starts a node again after its exit."""
        return self._restarts and node.should_run and node is not self._on_trial

    def _choose_hash_seed(self) -> None:
        """Give the next processes the cluster's hash seed, so that they need not restart for it."""
        self.variables.update(hash_seed.variables_for_nodes(self.directory.glob("*/")))

    def _start(self, node: NodeProcess) -> None:
        self._choose_hash_seed()
        flags = list(self._flags)
        if accepted := self._accepted_codes():
            flags += ["--accept-code", accepted]
        if node.entry.address in self._wiped:
            flags += ["--cluster", ",".join(self.addresses)]
        elif node.entry.joins:  # means nothing to a node that has joined
            others = (other.entry.address for other in self._processes if other is not node)
            flags += [part for address in others for part in ("--join", address)]
        flags += [f"--machine={machine}" for machine in self.machines]
        if front_end := self._front_end(node.entry):
            flags += ["--front-end", front_end]
        for name in self.own_front_ends:
            flags += ["--machine-front-end", f"{name}={self._front_end(node.entry, name)}"]
        if http := self._http(node.entry):
            flags += ["--http", http, "--http-on-demand"]
        node.start(flags, self.launch)

    def _accepted_codes(self) -> str:
        """Return the value of `--accept-code` for a node that starts now, or "" to leave out the flag."""
        accepted = [self._accept_code]
        with suppress(FileNotFoundError):
            accepted.append((self.directory / ACCEPT_FILE).read_text())
        return ",".join(filter(None, accepted))

    def _front_end(self, entry: NodeEntry, machine: str = "") -> str:
        if machine in self.own_front_ends:
            return self._address(entry, f"front end of {machine}", 0)
        return self._address(entry, "front end", self._front_end_port)

    def _http(self, entry: NodeEntry) -> str:
        return self._address(entry, "http", self._http_port)

    def _address(self, entry: NodeEntry, purpose: str, first_port: int | None) -> str:
        if first_port != 0:
            return _numbered_address(first_port, entry)
        return f"{LOCALHOST}:{self._free_ports.port(f'{entry.name} {purpose}', self.addresses)}"

    async def _supervise(self) -> None:
        """Restart nodes that exit unexpectedly, with increasing backoff."""
        due: dict[NodeProcess, float] = {}
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            for node in self._processes:
                name = node.entry.name
                if node.pid is not None or not self._is_restarted(node):
                    due.pop(node, None)
                elif node.exit_code == EXIT_CODE:
                    self._on_event(f"{name} was removed, and has stopped")
                    self._mark_removed(node)
                elif node not in due:
                    delay = node.restart_delay()
                    due[node] = monotonic_seconds() + delay
                    self._on_event(f"{name} {node.describe_exit()}; starting it again in {delay:g} s")
                elif monotonic_seconds() >= due[node]:
                    del due[node]
                    self._start(node)
                    self._on_event(f"{name} runs again as process {node.pid}")


class _StartProgress:
    """Tracks when a node that is replaying its log last made progress."""

    def __init__(self) -> None:
        self._known: dict[str, StartProgress] = {}
        self.progress_at = monotonic_seconds()

    def add(self, statuses: Iterable[StatusReply]) -> None:
        """Record the latest status of each node."""
        starts = {status.name: start for status in statuses if (start := read_start(status)) is not None}
        if any(start.has_advanced_since(self._known.get(name)) for name, start in starts.items()):
            self._known |= starts
            self.progress_at = monotonic_seconds()


def describe_start(name: str, status: StatusReply | None) -> str:
    """Say what keeps a starting node from serving."""
    if status is None:
        return f"{name} does not respond yet"
    if (start := read_start(status)) is not None:
        return ": ".join([f"{name} {start}", *status.impairments[:1]])
    return f"{name}: {next(iter(status.impairments), '') or status.why_not_ready or 'it knows no leader'}"


def restart_rank(node: StatusReply | None) -> tuple[bool, int]:
    """Return a node's sort key for a rolling restart: nodes that do not serve come first, and leaders last."""
    if node is None:
        return False, 0
    return node.serving, sum(group.role == "leader" for group in node.groups)


def refuse_foreign_nodes(nodes: Mapping[str, StatusReply | None]) -> None:
    """Check that the nodes, keyed by directory name, can be one cluster. Nodes without a status are ignored.

    Raises:
        ClusterFailed: a data directory is a copy of another one, or belongs to a different cluster.
    """
    of_clusters: dict[int, list[str]] = {}
    seen: dict[int, str] = {}
    for name, node in nodes.items():
        if node is None:
            continue
        if node.cluster_id:
            of_clusters.setdefault(node.cluster_id, []).append(name)
        if (other := seen.setdefault(node.node_id, name)) != name:
            raise ClusterFailed(
                f"{name} is a copy of {other}: put the directory {name} back as it was, or take another directory for "
                "the cluster"
            )
    if len(of_clusters) > 1:
        listed = ", ".join(
            f"{' and '.join(names)} to {cluster:016x}" for cluster, names in of_clusters.items()
        )
        raise ClusterFailed(
            f"the nodes belong to different clusters, {listed}: put the directories back where they were"
        )


def _numbered_address(first_port: int | None, entry: NodeEntry) -> str:
    """Return a node's address, with a port counted from `first_port` by the node's name (n1, n2, ...).

    A node thus keeps its port when other nodes are removed.
    """
    if first_port is None:
        return ""
    if (port := first_port + int(entry.name[1:]) - 1) > _MAX_PORT:
        raise ClusterFailed(
            f"{entry.name} would get port {port}, which does not exist: begin below {first_port}"
        )
    return f"{LOCALHOST}:{port}"
