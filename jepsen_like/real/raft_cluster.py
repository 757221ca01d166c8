"""A cluster of real node processes with a blocking API, which implements the pytest fixture `raft_cluster`.

The event loop that manages the processes runs in a background thread. Every method blocks until it is done, and can
be called from a synchronous test or from any thread. In an `async def` test, use `await
asyncio.to_thread(raft_cluster.kill, "leader")`.

`raft_cluster` starts a `RaftCluster`. `SharedClusters` lets consecutive tests reuse a cluster.
"""

import asyncio
import inspect
import os
import sys
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Literal, TypeAlias, TypeVar

import msgspec

from jepsen_like.faults import LEADER
from jepsen_like.faults.links import between
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.nodes.cluster_base import TIMEOUT
from jepsen_like.real.nodes.host import Host
from jepsen_like.real.runs.log_check import differences, read_log
from raftlog import BlockingClient, StateMachine
from raftlog.client.cluster_file import LOCALHOST, reserve_ports
from raftlog.core.ids import META_GROUP
from raftlog.machine.naming import MachineFlag, default_name, why_invalid_name, why_not_importable
from raftlog.server import BadMachine, load_machine
from raftlog.util.clock import SystemClock

T = TypeVar("T")
Side: TypeAlias = str | Sequence[str]
"""One side of a partition: a node name or a list of node names. `leader` names the current leader."""
Given: TypeAlias = type[StateMachine] | str
"""A state machine, given as its class or as a value for `raftlog serve --machine`."""

_HEAL_SECONDS = 120.0
"""The timeout of `heal`. Restarted nodes must replay their logs first, possibly on a busy host."""


class NotEqual(AssertionError):
    """Two nodes hold different committed entries. The message names the index and includes each node's log output."""


class RaftCluster:
    """A cluster of nodes `n1`, `n2` and so on, each a process with its own directory. Created by `raft_cluster`.

    In place of a node name, `leader` means the current leader of the first state machine, and `leader:sql` means
    the leader of the state machine named `sql`. All nodes exit when the process that started them exits.

    Example:
        def test_failover(raft_cluster):
            old = raft_cluster.leader()
            raft_cluster.kill(old)
            assert raft_cluster.leader() != old
            raft_cluster.check()
    """

    def __init__(self, cluster: ProcessCluster, directory: Path, loop: asyncio.AbstractEventLoop) -> None:
        """Wrap a `cluster` that was entered on `loop`, an event loop that runs in another thread."""
        self._cluster = cluster
        self._loop = loop
        self._is_cut = False
        self.directory = directory
        """The directory that holds each node's data directory (`n1`) and log file (`n1.log`)."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes."""
        return self._cluster.names

    @property
    def addresses(self) -> tuple[str, ...]:
        """The client addresses of all nodes, including nodes that are down, as `raftlog.Client` takes them."""
        return self._cluster.addresses

    @property
    def url(self) -> str:
        """The SQLAlchemy URL of a cluster that runs `statemachines.sql:Sql`.

        Append `&machine=NAME` to choose a database.
        """
        return "raftlog:///?" + "&".join(f"host={address}" for address in self.addresses)

    @property
    def front_ends(self) -> tuple[str, ...]:
        """The address of each node's TCP front end, or an empty tuple if no state machine has a front end."""
        return tuple(
            host.setting.front_end for host in self._cluster.hosts.values() if host.setting.front_end
        )

    def client(self, **options: Any) -> BlockingClient:
        """Return a `raftlog.BlockingClient` for all nodes, created with these options.

        Example:
            with raft_cluster.client() as client:
                client.call(KeyValue.put, "k", b"v")
        """
        return BlockingClient(self.addresses, **options)

    def leader(self, machine: str = "") -> str:
        """Wait until a state machine (by default the first) has a leader, and return the leader's node name.

        A partitioned leader still counts as the leader until a new leader is elected.

        Raises:
            HostFailed: there is no leader within 30 seconds.
            ValueError: no state machine is named `machine`.
        """
        return self._wait(self._leader(machine))

    # -- faults

    def kill(self, *nodes: str) -> tuple[str, ...]:
        """Send SIGKILL to the given nodes (by default all) at the same time, and return their names.

        The nodes stay down until `start` or `heal`. With `disk="volatile"`, the nodes lose unsynced writes, as in a
        power failure.
        """
        return self._wait(self._for_each_node(nodes, Host.kill))

    def stop(self, *nodes: str) -> tuple[str, ...]:
        """Stop the given nodes (by default all) one at a time with SIGTERM, and return their names."""
        return self._wait(self._for_each_node(nodes, Host.stop, together=False))

    def start(self, *nodes: str) -> tuple[str, ...]:
        """Start the given nodes (by default all that are down), without waiting for them to respond."""
        return self._wait(self._for_each_node(nodes, Host.start))

    def pause(self, *nodes: str) -> tuple[str, ...]:
        """Suspend the given nodes (by default all) with SIGSTOP, until `resume` or `heal`."""
        return self._wait(self._for_each_node(nodes, Host.pause))

    def resume(self, *nodes: str) -> tuple[str, ...]:
        """Resume the given nodes (by default all) with SIGCONT."""
        return self._wait(self._for_each_node(nodes, Host.resume))

    def partition(self, *sides: Side) -> tuple[tuple[str, ...], ...]:
        """Cut all links between the sides in both directions until `heal`, and return the node names of each side.

        A single side is cut off from all other nodes. With several sides, a node that is on no side reaches all
        nodes. Clients always reach every node.

        Example:
            raft_cluster.partition("leader")
            raft_cluster.heal()
            raft_cluster.partition(["n1"], ["n2", "n3"])
        """
        return self._wait(self._partition(sides))

    def heal(self) -> None:
        """End partitions and pauses, start all nodes, and wait until the nodes agree on a leader.

        Raises:
            HostFailed: the nodes do not agree on a leader within two minutes.
        """
        self._wait(self._heal())

    @property
    def has_faults(self) -> bool:
        """Whether the cluster is partitioned, or has a node that is paused or down."""
        hosts = self._cluster.hosts.values()
        return self._is_cut or any(host.paused or not host.runs for host in hosts)

    # -- checks

    def check(self) -> None:
        """Heal the cluster, wait for the nodes to converge, stop them, and compare their logs on disk.

        Call this method last in a test, because all nodes stay down until the next `heal`.

        Raises:
            HostFailed: the cluster does not heal, or the nodes do not converge within 30 seconds.
            NotEqual: two logs hold different entries at the same committed index.
        """
        mismatches = self._wait(self._check())
        if mismatches:
            raise NotEqual("\n".join((*mismatches, f"the logs are in {self.directory}", self.last_words())))

    def last_words(self) -> str:
        """Return the end of each node's log file."""
        hosts = self._cluster.hosts.values()
        return "\n".join(f"--- {host.name} ({host.log})\n{host.last_words()}" for host in hosts)

    # -- in the event loop's thread

    def _wait(self, work: Coroutine[Any, Any, T]) -> T:
        return _wait(self._loop, work)

    async def _leader(self, machine: str) -> str:
        leading: list[tuple[int, str]] = []

        async def is_led() -> bool:
            statuses = await self._cluster.statuses()
            names = {info.name: info.group for status in statuses.values() for info in status.machines}
            if machine and machine not in names and any(status.serving for status in statuses.values()):
                raise ValueError(f"there is no state machine {machine!r}, only {', '.join(names)}")
            leading.extend(
                (group.term, name)
                for name, status in statuses.items()
                for group in status.groups
                if group.group == (names.get(machine) if machine else META_GROUP) and group.role == "leader"
            )
            return bool(leading)

        await self._cluster.until("a leader is known", is_led)
        return max(leading)[1]

    async def _resolve_names(self, nodes: Iterable[str]) -> tuple[str, ...]:
        """Return the distinct names of the given nodes, with `leader` resolved to the current leader.

        Raises:
            ValueError: a name is not the name of a node.
        """
        names = []
        for node in nodes:
            word, _, machine = node.partition(":")
            names.append(await self._leader(machine) if word == LEADER else node)
        for node in names:
            if node not in self.names:
                raise ValueError(f"there is no node {node!r}, only {', '.join(self.names)} and {LEADER!r}")
        return tuple(dict.fromkeys(names))

    async def _for_each_node(
        self,
        nodes: Sequence[str],
        do: Callable[[Host], Coroutine[Any, Any, None]],
        *,
        together: bool = True,
    ) -> tuple[str, ...]:
        """Run `do` on the given nodes (by default all), concurrently if `together` is true, and return their names."""
        names = await self._resolve_names(nodes) or self.names
        hosts = [self._cluster.hosts[name] for name in names]
        if together:
            await asyncio.gather(*(do(host) for host in hosts))
        else:
            for host in hosts:
                await do(host)
        return names

    async def _partition(self, sides: Sequence[Side]) -> tuple[tuple[str, ...], ...]:
        resolved = [await self._resolve_names([side] if isinstance(side, str) else side) for side in sides]
        if len(resolved) == 1:
            resolved.append(tuple(name for name in self.names if name not in resolved[0]))
        on_two_sides = [name for name in self.names if sum(name in side for side in resolved) > 1]
        if on_two_sides or not all(resolved):
            raise ValueError(f"each of the sides {resolved} needs a node, and no node may be on two of them")
        self._is_cut = True
        self._cluster.network.cut(list(between([list(side) for side in resolved])))
        return tuple(resolved)

    async def _heal(self) -> None:
        self._cluster.network.heal()
        self._is_cut = False
        await self._for_each_node((), Host.resume)
        await self._for_each_node((), Host.start)
        await self._cluster.until("all nodes know one leader", self._agree_on_leader, _HEAL_SECONDS)

    async def _agree_on_leader(self) -> bool:
        statuses = await self._cluster.statuses()
        views = {
            tuple((group.group, group.leader) for group in status.groups) for status in statuses.values()
        }
        is_led = all(view and all(leader for _, leader in view) for view in views)
        return len(statuses) == len(self.names) and len(views) == 1 and is_led

    async def _check(self) -> Sequence[str]:
        await self._heal()
        await self._cluster.settled()
        mismatches: list[str] = []
        for group, applied in self._cluster.applied.items():
            logs = {host.name: await read_log(host.directory, group) for host in self._cluster.hosts.values()}
            mismatches += (
                f"group {group}: {message}" if group else message for message in differences(logs, applied)
            )
        return mismatches


@contextmanager
def raft_cluster(
    directory: Path,
    *,
    machine: Given | Sequence[Given] = "statemachines.kv:KeyValue",
    nodes: int = 3,
    disk: Literal["local", "volatile"] = "local",
    seed: int | None = None,
) -> Iterator[RaftCluster]:
    """Start a cluster of node processes for the duration of a `with` block.

    Args:
        directory: a directory for this cluster alone. The nodes' files are left there afterwards.
        machine: the state machine, or a list of state machines. Each is a class that another process can import, or
            a value for `raftlog serve --machine`, such as `module:Class` or `archive=sql`.
        nodes: the number of nodes, at least 1.
        disk: with `volatile`, a killed node loses its unsynced writes.
        seed: the seed of the network's random delays.

    Raises:
        BadMachine: a state machine cannot be served. The message says why.
        HostFailed: the nodes did not form a cluster within 30 seconds. The message includes the end of their logs.

    Example:
        with raft_cluster(tmp_path, nodes=3) as cluster, cluster.client() as client:
            client.call(KeyValue.put, "k", b"v")
            cluster.kill("leader")
    """
    specs = _specs_by_name([machine] if isinstance(machine, str | type) else machine)
    (name, spec), *further = specs.items()
    has_front_end = any(
        getattr(load_machine(machine_spec), "tcp_front_end", "") for machine_spec in specs.values()
    )
    seed = SystemClock().entropy() if seed is None else seed
    with _event_loop() as loop:
        cluster = ProcessCluster(
            directory,
            spec,
            random=Random(seed),
            nodes=nodes,
            disk=disk,
            environment=_environment(),
        )
        for host in cluster.hosts.values():
            host.setting = msgspec.structs.replace(
                host.setting, machine_name=name, further_machines=dict(further)
            )
        if has_front_end:
            for host, port in zip(cluster.hosts.values(), reserve_ports(nodes), strict=True):
                host.setting = msgspec.structs.replace(host.setting, front_end=f"{LOCALHOST}:{port}")
        _wait(loop, cluster.__aenter__())
        try:
            # `ProcessCluster` waits only for group 0. The other state machines' groups start later.
            if further:
                _wait(
                    loop,
                    cluster.until(
                        "all state machines have a leader", partial(_all_have_leaders, cluster, len(specs))
                    ),
                )
            yield RaftCluster(cluster, directory, loop)
        finally:
            _wait(loop, cluster.__aexit__(None, None, None))


def _specs_by_name(machines: Sequence[Given]) -> dict[str, str]:
    """Return the `module:Class` spec of each state machine, by name.

    Raises:
        BadMachine: there is no state machine, a class is not importable, or a name is invalid or used twice.
    """
    specs: dict[str, str] = {}
    for machine in machines:
        flag = MachineFlag.parse(
            machine if isinstance(machine, str) else f"{machine.__module__}:{machine.__qualname__}"
        )
        if reason := why_not_importable(flag.spec):
            raise BadMachine(reason)
        name = flag.name or default_name(load_machine(flag.spec).name)
        if name in specs:
            raise BadMachine(
                f"two state machines are called {name}: give one of them a different name, as in "
                f"'other={flag.spec}'"
            )
        if name_error := why_invalid_name(name):
            raise BadMachine(name_error)
        specs[name] = flag.spec
    if not specs:
        raise BadMachine("a cluster needs at least one state machine")
    return specs


async def _all_have_leaders(cluster: ProcessCluster, count: int) -> bool:
    """Return whether every node knows the leaders of `count` groups."""
    led = [
        sum(bool(group.leader) for group in status.groups) for status in (await cluster.statuses()).values()
    ]
    return led == [count] * len(cluster.hosts)


def _wait(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    return asyncio.run_coroutine_threadsafe(work, loop).result()


def _environment() -> dict[str, str]:
    """Return the environment for node processes, with `sys.path` as PYTHONPATH so they can import tests."""
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


@contextmanager
def _event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Run a new event loop in a background thread for the duration of a `with` block."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=partial(_run_loop, loop), name="raft cluster", daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(TIMEOUT)


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    try:
        loop.run_forever()
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


class SharedClusters:
    """A cache of running clusters that consecutive tests share, with one cluster per set of options."""

    def __init__(self, make_directory: Callable[[], Path]) -> None:
        self._make_directory = make_directory
        self._running: list[tuple[dict[str, Any], RaftCluster]] = []
        self._stack = ExitStack()

    def __call__(self, **options: Any) -> RaftCluster:
        """Return the cluster with these `raft_cluster` options, starting the cluster on first use."""
        bound = inspect.signature(raft_cluster).bind(None, **options)
        bound.apply_defaults()
        for arguments, cluster in self._running:
            if arguments == bound.arguments:
                return cluster
        cluster = self._stack.enter_context(raft_cluster(self._make_directory(), **options))
        self._running.append((bound.arguments, cluster))
        return cluster

    def __iter__(self) -> Iterator[RaftCluster]:
        return (cluster for _, cluster in self._running)

    def heal(self) -> None:
        """End the faults that a test left behind.

        Raises:
            HostFailed: a cluster did not recover.
        """
        for options, cluster in list(self._running):
            if cluster.has_faults:
                # Drop the cluster from the cache while it heals. If healing fails, only this test fails, and the
                # next test gets a new cluster.
                self._running.remove((options, cluster))
                cluster.heal()
                self._running.append((options, cluster))

    def close(self) -> None:
        """Stop all clusters."""
        self._running.clear()
        self._stack.close()
