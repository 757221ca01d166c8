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
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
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
from jepsen_like.real.nodes.coordinator import LabCoordinator
from jepsen_like.real.nodes.host import Host
from jepsen_like.real.outside_calls import serve_outside_calls
from jepsen_like.real.runs.log_check import differences, read_logs
from raftlog import BlockingClient, StateMachine
from raftlog.admin.group_view import GroupView, group_views
from raftlog.admin.handlers import known_handlers
from raftlog.client.cluster_file import LOCALHOST, reserve_ports
from raftlog.core.group_list import MAX_SHARDS, without_shard
from raftlog.machine.naming import MachineFlag, default_name, why_invalid_name, why_not_importable
from raftlog.machine.shard_key import ShardKey, shard_of_key
from raftlog.machine.sharding import why_not_shardable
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

    In place of a node name, `leader` means the current leader of the first state machine, `leader:sql` means the
    leader of the state machine named `sql`, and `leader:carts.3` means the leader of a shard. All nodes exit when
    the process that started them exits.

    Example:
        def test_failover(raft_cluster):
            old = raft_cluster.leader()
            raft_cluster.kill(old)
            assert raft_cluster.leader() != old
            raft_cluster.check()
    """

    def __init__(
        self, cluster: ProcessCluster, directory: Path, loop: asyncio.AbstractEventLoop, first: str = ""
    ) -> None:
        """Wrap a `cluster` that was entered on `loop`, an event loop that runs in another thread.

        `first` names the state machine that `leader` refers to, by default the state machine of group 0.
        """
        self._cluster = cluster
        self._first = first
        self._loop = loop
        self._is_cut = False
        self.directory = directory
        """The directory that holds each node's data directory (`n1`) and log file (`n1.log`)."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes, including removed nodes."""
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
    def http_urls(self) -> tuple[str, ...]:
        """The URL of each node's HTTP port, such as `http://127.0.0.1:8001`. Empty without the option `http=True`."""
        return self._cluster.http_urls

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

    def leader(self, machine: str = "", *, key: ShardKey | None = None) -> str:
        """Wait until a state machine (by default the first) has a leader, and return the leader's node name.

        A partitioned leader still counts as the leader until a new leader is elected. Each shard has its own
        leader, so name a shard (`carts.3`), or pass a `key` that the shard stores.

        Raises:
            HostFailed: there is no leader within 30 seconds.
            ValueError: no state machine is named `machine`, or the call selects no single shard.
        """
        return self._wait(self._leader(machine, key))

    def nodes_of(self, machine: str = "", *, key: ShardKey | None = None) -> tuple[str, ...]:
        """Return the names of the voters of a state machine or shard, including nodes that are down.

        Takes the same arguments, waits and raises like `leader`.

        Example:
            raft_cluster.kill(*raft_cluster.nodes_of(key="ada"))
        """
        view = self._wait(self._led_group(machine, key))
        voters = set(map(view.name_of, view.newest.voters))
        return tuple(name for name in self.names if name in voters)

    # -- members

    def remove_node(self, node: str) -> str:
        """Remove a node from the cluster, delete its data, and return its name.

        The node may be running or down. Its placed replicas are on other nodes when the call returns. Neither
        `start` nor `heal` brings the node back, only `add_node`.

        Raises:
            HostFailed: the cluster rejected the removal, or the replicas did not move within two minutes.
        """
        (name,) = self._wait(self._resolve_names([node]))
        self._wait(self._cluster.remove_member(name))
        return name

    def add_node(self, node: str) -> None:
        """Let a removed node join as a new, empty member, and wait until it has its share of the placed replicas.

        Raises:
            HostFailed: the node did not join, or the replicas did not move within two minutes.
            ValueError: the node was not removed.
        """
        if node not in self.removed:
            raise ValueError(
                f"{node!r} is not a removed node: start with more nodes, and call remove_node first"
            )
        self._wait(self._cluster.change_member(node, "grow"))
        self._wait(self._cluster.wait_until_balanced())

    @property
    def removed(self) -> tuple[str, ...]:
        """The names of the nodes that `remove_node` has removed."""
        return tuple(name for name, host in self._cluster.hosts.items() if host.wiped)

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
        """End partitions and pauses, start all members, and wait until the replicas of each group agree on a leader.

        Raises:
            HostFailed: the nodes do not agree on a leader within two minutes.
        """
        self._wait(self._heal())

    @property
    def has_faults(self) -> bool:
        """Whether the cluster is partitioned, or has a node that is paused or down."""
        return self._is_cut or any(host.paused or not host.runs for host in self._cluster.members)

    # -- checks

    def check(self) -> None:
        """Heal the cluster, wait for the handlers and the nodes to catch up, stop the nodes, and compare their logs.

        Call this method last in a test, because all nodes stay down until the next `heal`.

        Raises:
            HostFailed: the cluster does not heal, a handler has events left after two minutes, or the nodes do not
                converge within 30 seconds.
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

    async def _leader(self, machine: str, key: ShardKey | None = None) -> str:
        leader = (await self._led_group(machine, key)).leader
        assert leader is not None, "`_led_group` waits for a leader"
        return leader.node.name

    async def _led_group(self, machine: str, key: ShardKey | None) -> GroupView:
        """Wait until a state machine or shard has a leader, and return the view of its group."""
        led: list[GroupView] = []

        async def is_led() -> bool:
            statuses = (await self._cluster.statuses()).values()
            if not (views := group_views(statuses)):
                return False
            name = machine or self._first or views[0].name
            named = [view for view in views if name in (view.name, without_shard(view.name))]
            if not named and any(status.serving for status in statuses):
                raise ValueError(
                    f"there is no state machine {name!r}, only {', '.join(view.name for view in views)}"
                )
            if len(named) > 1:
                if key is None:
                    raise ValueError(
                        f"{name} has {len(named)} shards, each with its own leader and nodes: name a shard, as in "
                        f"'leader:{name}.0' or leader('{name}.0'), or a key, as in leader('{name}', key=...)"
                    )
                named = [named[shard_of_key(key, len(named))]]
            led.extend(view for view in named if view.leader is not None)
            return bool(led)

        await self._cluster.until("a leader is known", is_led)
        return led[0]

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
            if node in self.removed:
                raise ValueError(f"{node} was removed from the cluster: add_node({node!r}) brings it back")
        return tuple(dict.fromkeys(names))

    async def _for_each_node(
        self,
        nodes: Sequence[str],
        do: Callable[[Host], Coroutine[Any, Any, None]],
        *,
        together: bool = True,
    ) -> tuple[str, ...]:
        """Run `do` on the given nodes (by default all), concurrently if `together` is true, and return their names."""
        names = await self._resolve_names(nodes) or tuple(host.name for host in self._cluster.members)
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
        agree_on_leaders = partial(self._cluster.replicas_agree, lambda status: status.leader)
        await self._cluster.until("all nodes know one leader", agree_on_leaders, _HEAL_SECONDS)

    async def _are_handlers_idle(self) -> bool:
        statuses = (await self._cluster.statuses()).values()
        reported = [each for status in statuses for each in status.handlers]
        committed = {view.name: view.newest.committed for view in group_views(statuses)} if reported else {}
        return all(
            not each.backlog and each.applied >= committed.get(each.machine, 0)
            for each in known_handlers(statuses)
        )

    async def _check(self) -> Sequence[str]:
        await self._heal()
        await self._cluster.wait_until_balanced()
        await self._cluster.until(
            "the handlers have handled all events", self._are_handlers_idle, _HEAL_SECONDS
        )
        await self._cluster.settled()
        stored = {host.name: await read_logs(host.directory) for host in self._cluster.members}
        mismatches: list[str] = []
        for group, applied in self._cluster.applied.items():
            logs = {name: groups[group] for name, groups in stored.items() if group in groups}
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
    http: bool = False,
    shards: int | Mapping[str, int] = 0,
    replicas: int | Mapping[str, int] = 0,
    outside: Sequence[str] = (),
) -> Iterator[RaftCluster]:
    """Start a cluster of node processes for the duration of a `with` block.

    Args:
        directory: a directory for this cluster alone. The nodes' files are left there afterwards.
        machine: the state machine, or a list of state machines. Each is a class that another process can import, or
            a value for `raftlog serve --machine`, such as `module:Class` or `archive=sql`.
        nodes: the number of nodes, at least 1.
        disk: with `volatile`, a killed node loses its unsynced writes.
        seed: the seed of the network's random delays.
        http: whether the nodes also serve HTTP, at `RaftCluster.http_urls`.
        shards: the number of shards of the first state machine, or the numbers by the state machines' names.
        replicas: the number of nodes that store the state machine or each of its shards, given like `shards`. By
            default a shard is on up to 3 nodes, and any other state machine is on all nodes.
        outside: the functions through which handlers reach the outside world, such as `"shop.send_mail"`. The nodes
            send their calls to this process, where the test replaces the functions with `monkeypatch.setattr`.

    Raises:
        BadMachine: a state machine cannot be served or sharded. The message says why.
        ValueError: `shards` or `replicas` is out of range, or has an unknown name.
        HostFailed: the nodes did not form a cluster within 30 seconds. The message includes the end of their logs.

    Example:
        with raft_cluster(tmp_path, nodes=3) as cluster, cluster.client() as client:
            client.call(KeyValue.put, "k", b"v")
            cluster.kill("leader")
    """
    specs = _specs_by_name([machine] if isinstance(machine, str | type) else machine)
    shards = _counts_by_name("shards", shards, list(specs), MAX_SHARDS)
    replicas = _counts_by_name("replicas", replicas, list(specs), nodes)
    for name in shards:
        if reason := why_not_shardable(load_machine(specs[name])):
            raise BadMachine(reason)
    placed = [name for name in specs if name in shards or name in replicas]
    unplaced = {name: spec for name, spec in specs.items() if name not in placed}
    (name, spec), *further = (unplaced or _specs_by_name([LabCoordinator])).items()
    has_front_end = any(
        getattr(load_machine(machine_spec), "tcp_front_end", "") for machine_spec in specs.values()
    )
    seed = SystemClock().entropy() if seed is None else seed
    with serve_outside_calls(outside) as outside_socket, _event_loop() as loop:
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
                host.setting,
                machine_name=name,
                further_machines=dict(further),
                outside=tuple(outside),
                outside_socket=outside_socket,
            )
        if http:
            cluster.enable_http()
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
                        "all state machines have a leader", partial(_all_have_leaders, cluster, len(unplaced))
                    ),
                )
            for name in placed:
                flag = MachineFlag.parse(f"{name}={specs[name]}")
                _wait(
                    loop, cluster.add_placed(flag, shards=shards.get(name, 0), replicas=replicas.get(name, 0))
                )
            yield RaftCluster(cluster, directory, loop, next(iter(specs)))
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


def _counts_by_name(
    option: str, given: int | Mapping[str, int], names: Sequence[str], limit: int
) -> dict[str, int]:
    """Validate the option `shards` or `replicas`, and return its nonzero numbers by state machine."""
    counts = given if isinstance(given, Mapping) else {names[0]: given}
    for name, count in counts.items():
        if name not in names:
            raise ValueError(f"{option}: there is no state machine {name!r}, only {', '.join(names)}")
        if not 0 <= count <= limit:
            raise ValueError(f"{name} can have 1 to {limit:,} {option} in this cluster, not {count:,}")
    return {name: count for name, count in counts.items() if count}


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
        """End the faults that a test left behind, and add the nodes that it removed.

        Raises:
            HostFailed: a cluster did not recover.
        """
        for options, cluster in list(self._running):
            if cluster.has_faults or cluster.removed:
                # Drop the cluster from the cache while it heals. If healing fails, only this test fails, and the
                # next test gets a new cluster.
                self._running.remove((options, cluster))
                cluster.heal()
                for name in cluster.removed:
                    cluster.add_node(name)
                self._running.append((options, cluster))

    def close(self) -> None:
        """Stop all clusters."""
        self._running.clear()
        self._stack.close()
