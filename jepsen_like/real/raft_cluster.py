"""A cluster of real node processes with a blocking API, which implements the pytest fixture `raft_cluster`.

The event loop that manages the processes runs in a background thread. Every method blocks until it is done, and can
be called from a synchronous test or from any thread. `jepsen_like.real.async_cluster` has the form for asyncio.

`raft_cluster` starts a `RaftCluster`. `SharedClusters` lets consecutive tests reuse a cluster.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Literal, NamedTuple, TypeAlias, TypeVar

import msgspec

from jepsen_like.faults import FixtureFault
from jepsen_like.injection.methods import ClusterFaults, micros
from jepsen_like.injection.missed_faults import report_misses
from jepsen_like.injection.timeline import Timeline
from jepsen_like.injection.unseen_exceptions import (
    UnseenException,
    UnseenExceptions,
    describe_unseen,
    warn_unseen,
)
from jepsen_like.real.faults.controller import HEAL_SECONDS, FaultController
from jepsen_like.real.faults.node_names import NodeNames
from jepsen_like.real.handles import ActiveFault, Application, BlockingEndpoints, Chaos, Handles, result_of
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.nodes.cluster_base import TIMEOUT
from jepsen_like.real.nodes.coordinator import LabCoordinator
from jepsen_like.real.nodes.credentials import Credentials, Roles
from jepsen_like.real.nodes.host import Host
from jepsen_like.real.outside_calls import serve_outside_calls
from jepsen_like.real.runs.log_check import differences, read_logs
from jepsen_like.real.state_check import compare_states
from jepsen_like.real.system import ErrorWithLogs, HostFailed
from jepsen_like.util.coverage_support import measuring_nodes
from jepsen_like.util.suggestions import check_option_names, did_you_mean
from raftlog import StateMachine
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.handlers import known_handlers
from raftlog.checks.debugging import show_output
from raftlog.core.group_list import MAX_SHARDS
from raftlog.extend import Duration
from raftlog.machine.routing.naming import MachineFlag, default_name, why_invalid_name, why_not_importable
from raftlog.machine.routing.sharding import why_not_shardable
from raftlog.machine.shard_key import ShardKey
from raftlog.node.reporting.conditions import Problem
from raftlog.server import BadMachine, load_machine
from raftlog.server.machine_loader import check_servable
from raftlog.util.annotations import signature_of
from raftlog.util.clock import keep_time_running
from raftlog.util.first_run import OUTPUT_FILE, OUTPUT_VARIABLE

T = TypeVar("T")
Side: TypeAlias = str | Sequence[str]
"""One side of a partition: a node name or a list of node names. `leader` names the current leader."""
Given: TypeAlias = type[StateMachine] | str
"""A state machine, given as its class or as a value for `raftlog serve --machine`."""

_DISKS = ("local", "volatile", "unsynced")
_EXCEPTIONS_FILE = "unseen-exceptions.jsonl"
_REMEDY = (
    "A command must not depend on its host, on id() or on anything else outside the state. A difference in "
    "'client sessions' means that a command has returned different results. `jepsen_like.simulate` finds the line; "
    "see `raftlog docs state-machines#common-mistakes`."
)


class NotEqual(ErrorWithLogs, AssertionError):
    """Two nodes hold different states or committed entries. The message names the attributes, or the index."""


class RaftCluster(ClusterFaults[ActiveFault], BlockingEndpoints):
    """A cluster of nodes `n1`, `n2` and so on, each a process with its own directory. Created by `raft_cluster`.

    In place of a node name, `leader` means the current leader of the first state machine, `leader:sql` means the
    leader of the state machine named `sql`, and `leader:carts.3` means the leader of a shard. All nodes exit when
    the process that started them exits.

    Under `coverage run -m pytest` or `pytest --cov`, the report includes the code that ran on the nodes, even on killed
    nodes, without configuration or `coverage combine`. A node that crashes by itself loses its coverage data, and the
    nodes' lines have no dynamic context.

    With several state machines, a number for `shards` or `replicas` applies to the first. Name the others, as in
    `replicas={"sql": 3}`. In `roles`, a client has one role, a list of roles, or `[]` for none. The fixture issues
    certificates, but no tokens. An exception of an `outside` function reaches the handler with its class and message.

    A shared cluster keeps its state, its applications and its advanced time for later tests, and gets its removed
    nodes back. Under pytest-xdist, each worker has its own clusters.

    Example:
        def test_failover(raft_cluster):
            old = raft_cluster.leader()
            raft_cluster.kill(old)
            assert raft_cluster.leader() != old
            raft_cluster.check()
    """

    def __init__(
        self,
        cluster: ProcessCluster,
        directory: Path,
        loop: asyncio.AbstractEventLoop,
        first: str = "",
        seed: int | None = None,
    ) -> None:
        """Wrap a `cluster` that was entered on `loop`, an event loop that runs in another thread.

        `first` names the state machine that `leader` refers to, by default the state machine of group 0. `seed` is
        the option of `raft_cluster`.
        """
        super().__init__(cluster)
        self._loop = loop
        self._names = NodeNames(cluster, first)
        self._faults = FaultController(cluster, self._names)
        self._handles = Handles(self._faults, loop, seed)
        self._is_split = False
        self._unseen = UnseenExceptions()
        self._unreported: list[str] = []
        self._shown_bytes = 0
        self.directory = directory
        """The directory that holds each node's data directory (`n1`) and log file (`n1.log`)."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes, including removed nodes."""
        return self._cluster.names

    def leader(self, machine: str = "", *, key: ShardKey | None = None) -> str:
        """Wait until a state machine (by default the first) has a leader, and return the leader's node name.

        A partitioned leader still counts as the leader until a new leader is elected. Each shard has its own
        leader, so name a shard (`carts.3`), or pass a `key` that the shard stores.

        Raises:
            HostFailed: there is no leader within 30 seconds.
            ValueError: no state machine is named `machine`, or the call selects no single shard.
        """
        return self._wait(self._names.leader(machine, key))

    def nodes_of(self, machine: str = "", *, key: ShardKey | None = None) -> tuple[str, ...]:
        """Return the names of the voters of a state machine or shard, including nodes that are down.

        Takes the same arguments, waits and raises like `leader`.

        Example:
            raft_cluster.kill(*raft_cluster.nodes_of(key="ada"))
        """
        view = self._wait(self._names.led_group(machine, key))
        voters = set(map(view.name_of, view.newest.voters))
        return tuple(name for name in self.names if name in voters)

    def split(self, shards: int, *, machine: str = "", replicas: int = 0) -> None:
        """Split a state machine (by default the first) like `raftlog machine split`, and wait until that has finished.

        Clients keep working meanwhile. `replicas` applies to a state machine that was on all nodes; by default each
        shard is on up to 3 nodes. Afterwards, `leader` without a shard or key means the leader of shard 0.

        Raises:
            ValueError: the state machine cannot be split into this number of shards. The message says why.
            HostFailed: the split has not finished within two minutes.

        Example:
            raft_cluster.split(4)
            raft_cluster.kill(raft_cluster.leader(key="ada"))
        """
        name = machine or self._names.first
        self.timeline.note(f"split {name} into {shards} shards")
        self._is_split = True
        self._wait(self._cluster.split(name, shards, replicas))

    def deploy(self, to: Given | None = None, *, accept_code: str = "results") -> None:
        """Restart the nodes one at a time with changed code, and wait until that code is in force.

        Clients keep working meanwhile. While a fault is in effect, the method does not wait for the new code.

        Args:
            to: the class that replaces the class of the same `name`. By default the nodes keep their classes, and
                import the files as they are now.
            accept_code: the value of `raftlog serve --accept-code`. With "", a node rejects code that changes what
                recent commands do.

        Raises:
            HostFailed: a node has rejected the code, and the message says why. The other nodes keep running. The
                node runs its former class again if `to` was given; otherwise fix the files and deploy again.

        Example:
            raft_cluster.deploy(FixedShop)
        """
        self.timeline.note("deploy new code")
        self._wait(self._faults.deploy(to, accept_code))

    def advance_time(self, by: Duration) -> None:
        """Move the cluster's time forward, and wait until the timers that become due have fired, each at its time.

        TTLs, leases and idempotency keys age by the same duration, and the nodes' wall clocks stay ahead. Open
        sessions are renewed, as their clients would have done. Handlers may still be running when the call returns.
        A daily timer that sets itself again fires seven times in `"7d"`. The new time applies to all state machines,
        and survives restarts and leader changes.

        Raises:
            HostFailed: a state machine had no working leader for two minutes.

        Example:
            client.call(Seats.reserve, "7a")
            raft_cluster.advance_time("15min")
        """
        duration = micros(by)
        self.timeline.note(f"advance the time by {by}")
        self._wait(self._cluster.advance_time(duration))

    # -- members

    def remove_node(self, node: str) -> str:
        """Remove a node from the cluster, delete its data, and return its name.

        The node may be running or down. Its placed replicas are on other nodes when the call returns. Neither
        `start` nor `heal` brings the node back, only `add_node`.

        Raises:
            HostFailed: the cluster rejected the removal, or the replicas did not move within two minutes.
        """
        (name,) = self._wait(self._names.resolve([node]))
        self._wait(self._cluster.remove_member(name))
        self._wait(self._faults.revive((), Host.start))  # ends an outage of that node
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

    def application(self, name: str = "app") -> Application:
        """Return an application's own addresses for the cluster, and the faults that affect only those addresses.

        The same name returns the same addresses.

        Example:
            app = raft_cluster.application()
            with app.client(deadline=2) as client, app.lose_response(), pytest.raises(CallUnknown):
                client.call(KeyValue.put, "k", b"v")
        """
        return Application(self._handles, name)

    def chaos(self, *faults: str, seed: int | None = None, interval: Duration = "2s") -> Chaos:
        """Inject one fault after another in the background, for the duration of a `with` block.

        `crash`, `damage`, `wipe` and `squall` occur only if you name them. Upgrades and the faults of sessions and
        subscribers never occur. `--chaos-seed`, or the mark's `seed`, also repeats the random numbers of `squall`,
        `jitter` and `share`.

        Args:
            faults: the names of the methods to use, such as `"kill"` or `"lose_response"`. By default, all that keep
                the nodes' files except `squall`, including those of the applications that exist already.
            seed: selects the schedule. By default the value of `--chaos-seed`, or else a random number.
            interval: the mean time from one fault to the next.
        """
        return Chaos(self._handles, faults, seed, interval)

    def start(self, *nodes: str) -> tuple[str, ...]:
        """Start the given nodes (by default all that are down), without waiting for them to respond."""
        return self._wait(self._faults.revive(self._or_all(nodes), Host.start))

    def resume(self, *nodes: str) -> tuple[str, ...]:
        """Resume the given nodes (by default all) with SIGCONT."""
        return self._wait(self._faults.revive(self._or_all(nodes), Host.resume))

    def heal(self) -> None:
        """End all faults, start all members, and wait until the replicas of each group agree on a leader.

        Raises:
            HostFailed: the nodes do not agree on a leader within two minutes.
        """
        self._wait(self._faults.heal())

    @property
    def has_faults(self) -> bool:
        """Whether a fault has not ended, or a node is paused or down."""
        return bool(self._faults.active) or any(
            host.paused or not host.runs for host in self._cluster.members
        )

    @property
    def timeline(self) -> Timeline:
        """The faults of this test, and the calls of its applications."""
        return self._faults.timeline

    def _inject(self, *faults: FixtureFault) -> ActiveFault:
        __tracebackhide__ = True
        return self._handles.inject(faults)

    def _members(self) -> Sequence[str]:
        return [host.name for host in self._cluster.members]

    # -- checks

    def check(self) -> None:
        """Heal the cluster, wait for the handlers and the nodes to catch up, and compare their states and their logs.

        Call this method last in a test, because it stops all nodes until the next `heal`. Faults that never
        fired cause a `FaultMissedWarning`, and exceptions that no caller saw an `UnseenExceptionWarning`.

        The comparison is that of `raftlog compare`, and covers every state machine, including tables and SQL. A
        cluster of one node has nothing to compare.

        Raises:
            FaultMissed: a fault names a call that the cluster does not have.
            HostFailed: the cluster does not heal, a handler has events left after two minutes, a state cannot be
                compared, or the nodes do not converge within 30 seconds.
            NotEqual: two replicas have different states, or had until the nodes repaired that, or two logs hold
                different entries at the same committed index. The nodes keep running if their states differ.
        """
        __tracebackhide__ = True
        self._wait(self._settle())
        differences, omissions = self._wait(compare_states(self._cluster))
        if differences:
            raise NotEqual(
                "\n".join(("the nodes' states differ:", *differences, *omissions, _REMEDY)),
                logs=self.last_words(),
            )
        if omissions:
            raise HostFailed(
                "\n".join(("the nodes' states could not be compared:", *omissions)), logs=self.last_words()
            )
        if mismatches := self._wait(self._compare_logs()):
            raise NotEqual(
                "\n".join((*mismatches, f"the logs are in {self.directory}")), logs=self.last_words()
            )
        self._report()

    def _report(self) -> None:
        """Report the state machines' output, the unseen exceptions and the faults that never fired, each once."""
        __tracebackhide__ = True
        output = self._unshown_output()
        self._shown_bytes += len(output)
        show_output(output.decode(errors="replace").rstrip(), "on the nodes")
        outcomes = self._handles.watch.pop_outcomes(has_new_code=self._faults.is_upgraded)
        texts, self._unreported = self._unseen_texts(), []
        warn_unseen(texts, stacklevel=4)
        report_misses(outcomes.values())

    def _unshown_output(self) -> bytes:
        with suppress(FileNotFoundError), (self.directory / OUTPUT_FILE).open("rb") as file:
            file.seek(self._shown_bytes)
            return file.read()
        return b""

    def _unseen_texts(self) -> list[str]:
        """Return a description of each exception that no caller has seen, and that has caused no warning yet."""
        with suppress(FileNotFoundError):
            *lines, _unfinished = (self.directory / _EXCEPTIONS_FILE).read_bytes().split(b"\n")
            for line in lines:
                self._unseen.add(msgspec.json.decode(line, type=UnseenException))
        self._unreported += (exception.text for exception in self._unseen.pop_new())
        for proxies in list(self._faults.applications.values()):
            self._unreported += proxies.traffic.pop_lost_faults()
        return self._unreported

    def _problems(self) -> list[str]:
        """Return what has gone wrong on the nodes, which may be the cause of a failed test."""
        problems = [describe_unseen(self._unseen_texts())]
        for host in self._cluster.members:
            if host.exit_code is not None:
                last_line = host.last_words().rstrip().rpartition("\n")[2]
                problems.append(f"{host.name} has exited by itself with code {host.exit_code}: {last_line}")
        nodes_by_sentence: dict[str, dict[str, None]] = {}
        for name, status in self._wait(self._cluster.statuses()).items():
            for condition in status.conditions:
                if condition.name in set(Problem):
                    nodes_by_sentence.setdefault(condition.sentence, {})[name] = None
        problems += (f"{', '.join(names)}: {sentence}" for sentence, names in nodes_by_sentence.items())
        return list(filter(None, problems))

    def last_words(self) -> str:
        """Return the end of each node's log file."""
        hosts = self._cluster.hosts.values()
        return "\n".join(f"--- {host.name} ({host.log})\n{host.last_words()}" for host in hosts)

    # -- in the event loop's thread

    def _wait(self, work: Coroutine[Any, Any, T]) -> T:
        __tracebackhide__ = True
        return _wait(self._loop, work)

    async def _are_handlers_idle(self) -> bool:
        statuses = (await self._cluster.statuses()).values()
        reported = [each for status in statuses for each in status.handlers]
        committed = {view.name: view.newest.committed for view in group_views(statuses)} if reported else {}
        return all(
            not each.backlog and each.applied >= committed.get(each.machine, 0)
            for each in known_handlers(statuses)
        )

    async def _settle(self) -> None:
        await self._faults.heal()
        await self._cluster.wait_until_balanced()
        await self._cluster.until(
            "the handlers have handled all events", self._are_handlers_idle, HEAL_SECONDS
        )

    async def _compare_logs(self) -> Sequence[str]:
        """Stop the nodes once they have caught up, and return the differences between their logs."""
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
    direct: bool = False,
    tls: bool = False,
    roles: Roles | None = None,
) -> Iterator[RaftCluster]:
    """Start a cluster of node processes for the duration of a `with` block.

    Args:
        directory: a directory for this cluster alone. The nodes' files are left there afterwards.
        machine: the state machine, or a list of state machines. Each is a class that another process can import, or
            a value for `raftlog serve --machine`, such as `module:Class` or `archive=sql`.
        nodes: the number of nodes, at least 1.
        disk: with `volatile`, a killed node loses its unsynced writes.
        seed: the seed of `squall`, of jitter and of shares of lost calls. By default a random number.
        http: whether the nodes also serve HTTP, at `RaftCluster.http_urls`.
        shards: the number of shards of the first state machine, or the numbers by the state machines' names.
        replicas: the number of nodes that store the state machine or each of its shards, given like `shards`. By
            default a shard is on up to 3 nodes, and any other state machine is on all nodes.
        outside: the functions through which handlers reach the outside world, such as `"shop.send_mail"`. The nodes
            send their calls to this process, where the test replaces the functions with `monkeypatch.setattr`.
        direct: whether the nodes offer direct connections to clients.
        tls: whether the nodes require mutual TLS. The cluster's own clients have an administrator's certificate.
        roles: the roles of further clients by name, as in `{"report": "read"}`. Implies `tls`. `RaftCluster.tls`
            returns their certificates.

    Raises:
        BadMachine: a state machine cannot be served or sharded. The message says why.
        ValueError: an option is out of range, or has an unknown name or value.
        HostFailed: the nodes did not form a cluster within 30 seconds. The message includes the end of their logs.

    Example:
        with raft_cluster(tmp_path, nodes=3) as cluster, cluster.client() as client:
            client.call(KeyValue.put, "k", b"v")
            cluster.kill("leader")
    """
    if disk not in _DISKS:
        raise ValueError(f"there is no disk {disk!r}{did_you_mean(disk, _DISKS)}: use 'local' or 'volatile'")
    if type(nodes) is not int or nodes < 1:
        raise ValueError(f"nodes={nodes!r}: give the number of nodes, at least 1")
    plan = plan_machines(machine, shards, replicas=replicas, nodes=nodes)
    with (
        serve_outside_calls(outside) as outside_socket,
        measuring_nodes(directory / "coverage") as coverage,
        background_loop() as loop,
    ):
        cluster = ProcessCluster(
            directory,
            next(iter(plan.specs.values())),
            random=Random(0),  # each random fault sets its own seed
            nodes=nodes,
            disk=disk,
            direct=direct,
            environment=node_environment() | {OUTPUT_VARIABLE: str(directory.absolute() / OUTPUT_FILE)},
        )
        cluster.set_machines(plan.specs, plan.placed)
        for host in cluster.hosts.values():
            host.setting = msgspec.structs.replace(
                host.setting,
                outside=tuple(outside),
                outside_socket=outside_socket,
                exceptions_file=str(directory.absolute() / _EXCEPTIONS_FILE),
                coverage=coverage,
            )
        if tls or roles is not None:
            credentials = Credentials(directory.absolute() / "credentials")
            credentials.create(roles or {})
            cluster.enable_tls(credentials)
        if http:
            cluster.enable_http()
        _wait(loop, cluster.__aenter__())
        try:
            # `ProcessCluster` waits only for a leader of group 0. A node may connect later, and so may other groups.
            all_follow = partial(_all_have_leaders, cluster, len(plan.specs) - len(plan.placed))
            _wait(loop, cluster.until("all state machines have a leader", all_follow))
            for name in plan.placed:
                flag = MachineFlag.parse(f"{name}={plan.specs[name]}")
                _wait(
                    loop,
                    cluster.add_placed(
                        flag, shards=plan.shards.get(name, 0), replicas=plan.replicas.get(name, 0)
                    ),
                )
            blocking = RaftCluster(cluster, directory, loop, plan.first, seed)
            try:
                yield blocking
            finally:
                _wait(loop, blocking._faults.close())
        finally:
            _wait(loop, cluster.__aexit__(None, None, None))
    blocking._report()


class MachinePlan(NamedTuple):
    """The state machines of a test's cluster."""

    specs: dict[str, str]
    """The `module:Class` of each state machine by name, beginning with that of group 0."""
    first: str
    """The state machine that the test has named first. If all are placed, group 0 runs another."""
    placed: list[str]
    shards: dict[str, int]
    replicas: dict[str, int]


def plan_machines(
    machine: Given | Sequence[Given],
    shards: int | Mapping[str, int],
    *,
    replicas: int | Mapping[str, int],
    nodes: int,
) -> MachinePlan:
    """Validate these options of `raft_cluster`. Raises BadMachine or ValueError."""
    specs = _specs_by_name([machine] if isinstance(machine, str | type) else machine)
    shards = _counts_by_name("shards", shards, list(specs), MAX_SHARDS)
    replicas = _counts_by_name("replicas", replicas, list(specs), nodes)
    for name in shards:
        if reason := why_not_shardable(load_machine(specs[name])):
            raise BadMachine(reason)
    placed = [name for name in specs if name in shards or name in replicas]
    unplaced = {name: spec for name, spec in specs.items() if name not in placed}
    unplaced = unplaced or _specs_by_name([LabCoordinator])
    return MachinePlan(unplaced | specs, next(iter(specs)), placed, shards, replicas)


def check_options(options: Mapping[str, object], *further: str) -> None:
    """Raise TypeError if the name of an option is neither one of `raft_cluster` nor among `further`."""
    _directory, *names = signature_of(raft_cluster).parameters
    check_option_names(options, [*names, *further], "raft_cluster")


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
        loaded = check_servable(load_machine(flag.spec))
        name = flag.name or default_name(loaded.name)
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
    """Return whether every node knows the leaders of at least `count` groups."""
    led = [
        sum(bool(group.leader) for group in status.groups) for status in (await cluster.statuses()).values()
    ]
    return len(led) == len(cluster.hosts) and min(led) >= count


def _wait[T](loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    __tracebackhide__ = True
    return result_of(asyncio.run_coroutine_threadsafe(work, loop))


def node_environment() -> dict[str, str]:
    """Return the environment for node processes, with `sys.path` as PYTHONPATH so they can import tests."""
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


@contextmanager
def background_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Run a new event loop in a background thread for the duration of a `with` block."""
    loop = asyncio.new_event_loop()
    keep_time_running(loop)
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
        self.defaults: Mapping[str, Any] = {}
        self.on_start: Callable[[], object] = lambda: None
        """Called when a cluster or a test has started."""

    def __call__(self, **options: Any) -> RaftCluster:
        """Return the cluster with these `raft_cluster` options, starting the cluster on first use."""
        check_options(options := {**self.defaults, **options})
        bound = signature_of(raft_cluster).bind(None, **options)
        bound.apply_defaults()
        for arguments, cluster in self._running:
            if arguments == bound.arguments:
                return cluster
        cluster = self._stack.enter_context(raft_cluster(self._make_directory(), **options))
        self._running.append((bound.arguments, cluster))
        self.on_start()
        return cluster

    def __iter__(self) -> Iterator[RaftCluster]:
        return (cluster for _, cluster in self._running)

    def heal(self) -> None:
        """End the faults that a test left behind, and add the nodes that it removed.

        Raises:
            HostFailed: a cluster did not recover.
        """
        for options, cluster in list(self._running):
            if (
                cluster._faults.is_upgraded or cluster._is_split
            ):  # the next test expects what its options name
                self._running.remove((options, cluster))
            elif cluster.has_faults or cluster.removed:
                # Drop the cluster from the cache while it heals. If healing fails, only this test fails, and the
                # next test gets a new cluster.
                self._running.remove((options, cluster))
                cluster.heal()
                for name in cluster.removed:
                    cluster.add_node(name)
                self._running.append((options, cluster))
            cluster._handles.begin_test()

    def report(self) -> None:
        """Report the unseen exceptions and the missed faults of the test that has just ended."""
        __tracebackhide__ = True
        for cluster in self:
            cluster._report()

    def close(self) -> None:
        """Stop all clusters."""
        self._running.clear()
        self._stack.close()
