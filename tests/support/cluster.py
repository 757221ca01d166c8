"""`SimulatedCluster`, a cluster of production servers in one process, and the helpers that tests use with it.

Disks and network are simulated, time is virtual, and one seed decides every random choice. `cluster_test` starts a
cluster, waits for a leader and passes the cluster to the test, by convention as `world`. The functions below the
classes submit commands, open clients and wait for leaders and states.

Example:
    @cluster_test(seed=2)
    async def test_a_follower_catches_up(world: SimulatedCluster) -> None:
        follower = follower_of(world)
        await follower.crash()
        await add(world, 10)
        await follower.start()
        await wait_for_equal_counters(world, 10)
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import msgspec

from raftlog.admin import Operator
from raftlog.client import Client
from raftlog.core.entry import Command, CommandId
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.core.settings import Settings
from raftlog.core.versions import LEVEL, OLDEST_LEVEL, Versions
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.node import Node
from raftlog.node.replay import SnapshotBuilder
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.archive_registry import ArchiveRegistry
from raftlog.recovery.extension import Recovery
from raftlog.server import load_machine
from raftlog.server.address import Address
from raftlog.storage import DirectoryIdentity, DiskError, Wal
from raftlog.storage.directory.restored import load_restored
from raftlog.storage.directory.skipped_commands import save_skipped
from raftlog.storage.snapshots import PART_SIZE
from raftlog.testing.admin_port import SimAdminPort
from raftlog.testing.client_link import SimDialer
from raftlog.testing.clock import SimClock
from raftlog.testing.codes import SimCodes
from raftlog.testing.disk import SimDisk
from raftlog.testing.loop import SimLoop, run
from raftlog.testing.network import NetworkConditions, SimNetwork
from raftlog.testing.server import SimOptions, SimPorts, SimServer
from raftlog.transport.client.consistency import Level
from raftlog.util.failpoints import INERT, FailpointCrash, Failpoints, OnHit
from tests.support.polling import until
from tests.support.scenarios import simulated
from tests.support.tally import Tally

CLUSTER = ClusterId(77)
SEGMENT = 64 << 10
"""The size of a log segment in bytes; small, so that tests fill several segments."""
EVENT_BYTES = 4 << 20
"""The events that a group keeps; small, because a simulated disk has each preallocated file in memory twice."""

TIMEOUT = 20.0
"""The timeout of this module's waits, in virtual seconds."""

SMALL = Retention(entries=50, keep_entries=20)
"""A retention policy that takes a snapshot and compacts the log after a few entries."""


class SimulatedCluster:
    """The hosts, the network and all random choices of a simulated cluster."""

    def __init__(
        self,
        seed: int,
        *,
        machine: Callable[[], StateMachine],
        weather: NetworkConditions,
        nodes: int = 3,
        non_members: int = 0,
        settings: Settings | None = None,
        retention: Retention | None = None,
        cluster: ClusterId = CLUSTER,
        snapshot_builder: SnapshotBuilder | None = None,
        groups: tuple[GroupId, ...] = (META_GROUP,),
        level: int = LEVEL,
        first_level: int | None = None,
    ) -> None:
        """Create the hosts without starting their nodes.

        Args:
            weather: the latency and faults of the network.
            non_members: the number of extra hosts, which `start` leaves stopped.
            level: the feature level that nodes support from their next start on.
            first_level: the feature level with which the log begins; by default at most the previous release's.
        """
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop), "a world needs virtual time"
        self.random = Random(seed)
        self.loop = loop
        loop.early = self.random.choice((0, 400, 1_000))
        self.clock = SimClock(loop, Random(self.random.getrandbits(64)))
        self.network = SimNetwork(Random(self.random.getrandbits(64)), loop, weather)
        self.settings = settings or Settings()
        self.retention = retention or Retention()
        if self.retention.event_bytes == Retention().event_bytes:
            self.retention = msgspec.structs.replace(self.retention, event_bytes=EVENT_BYTES)
        self.machine = machine
        self.snapshot_builder = snapshot_builder
        self.groups = groups
        self.cluster = cluster
        self.level = level
        self._versions = Versions(first_level or min(level, OLDEST_LEVEL))
        self.part_size = PART_SIZE
        """The size of snapshot parts, for nodes from their next start on."""
        self.log: list[str] = []
        self.hosts = [Host(self, NodeId(n)) for n in range(1, nodes + non_members + 1)]
        self.founders = self.hosts[:nodes]

    def load_machine(self, listed: ListedGroup) -> Callable[[], StateMachine]:
        """Return the state machine class of a group that was added to the cluster."""
        return load_machine(listed.spec)

    @property
    def machine_class(self) -> type[StateMachine]:
        """The class of `machine`, which may be a factory."""
        return self.machine if isinstance(self.machine, type) else type(self.machine())

    def operator(self) -> Operator:
        """Return an admin client on a host of its own."""
        return Operator(port=SimAdminPort(self.network, "operator"))

    def latency(self, operation: str, size: int) -> float:
        """Return the duration of a disk operation in seconds. Only syncs take time, and some are slow."""
        if operation != "sync":
            return 0.0
        return self.random.choice((0.0002, 0.0003, 0.0005, 0.002, 0.02))

    async def start(self) -> None:
        """Bootstrap and start the founding nodes."""
        for host in self.founders:
            await host.bootstrap(self.membership)
            await host.start()

    @property
    def membership(self) -> Membership:
        """The initial membership, in which all founding nodes are voters."""
        members = tuple(map(as_member, self.founders))
        return Membership(
            voters=tuple(member.id for member in members), members=members, versions=self._versions
        )

    async def stop(self) -> None:
        """Shut down all nodes cleanly."""
        for host in self.hosts:
            await host.stop()

    async def crash(self) -> None:
        """Cut the power of all nodes."""
        for host in self.hosts:
            await host.crash()

    async def start_again(self) -> None:
        """Start all nodes from their disks, after `stop` or `crash`."""
        for host in self.hosts:
            await host.start()

    def note(self, host: str, text: str, fields: Mapping[str, object]) -> None:
        """Add an event to `log`, which is shown when a test fails."""
        self.log.append(f"{self.loop.time():.6f} {host} {text} {dict(fields)}")


class Host:
    """A simulated host: a disk that survives restarts, and a node while that node runs."""

    def __init__(self, world: SimulatedCluster, id: NodeId) -> None:
        self.id = id
        self.name = f"h{id}"
        self.disk = SimDisk(world.random, latency=world.latency)
        self.node: Node | None = None
        self.boots = 0
        self.zone = ""
        self.skipped: Mapping[GroupId, Sequence[CommandId]] = {}
        self.free_bytes: int | None = None
        self.codes = SimCodes()
        self.hash_seed: int | None = None
        """The hash seed of the next process; None for an embedded node."""
        self.wanted_hash_seed = 0
        """The seed with which the running process has asked to be restarted, or 0."""
        self.rules = ""
        """The failpoints of the next start, in the notation of `raftlog.util.failpoints`."""
        self.on_hit: OnHit | None = None
        self.failpoints = INERT
        """The failpoints of the current process."""
        self.server: SimServer | None = None
        """The server of the current or the last process."""
        self._world = world
        self._life: asyncio.Task[None] | None = None
        self._up = asyncio.Event()
        self._stop = asyncio.Event()

    async def bootstrap(self, membership: Membership) -> None:
        """Initialise the disk as `raftlog init` does, for a founding member or a joining node."""
        identity = DirectoryIdentity(
            self.id, None, self._world.machine_class.name, joining=membership.member(self.id) is None
        )
        await Wal.bootstrap(
            self.disk,
            identity=identity,
            cluster_id=self._world.cluster,
            groups=dict.fromkeys(self._world.groups, membership),
            restored=await load_restored(self.disk),
            segment_size=SEGMENT,
            entropy=self._world.clock.entropy,
            failpoints=self._armed(),
        )

    def _armed(self) -> Failpoints:
        world = self._world

        def lose_power(name: str) -> None:
            world.note(self.name, f"loses power at {name}", {})
            world.network.crash(self.name)
            self.disk.power_off()

        self.failpoints = Failpoints(
            self.rules, on_hit=self.on_hit, crash=lose_power, stall=world.loop.spend, random=world.random
        )
        return self.failpoints

    @property
    def ended(self) -> bool:
        """Whether the node has ended by itself, and `forget` was not called yet."""
        return self._life is not None and self._life.done()

    async def start(self) -> None:
        """Start the node and wait until the node runs."""
        assert self._life is None, f"{self.name} runs already"
        self.boots += 1
        self._up.clear()
        self._stop.clear()
        self._life = asyncio.get_running_loop().create_task(self._live(), name=self.name)
        up = asyncio.get_running_loop().create_task(self._up.wait())
        await asyncio.wait((up, self._life), return_when=asyncio.FIRST_COMPLETED)
        up.cancel()
        if self._life.done():
            self._life.result()

    async def _live(self) -> None:
        world = self._world
        if self.skipped:
            await save_skipped(self.disk, self.skipped)
        options = SimOptions(
            name=self.name,
            listen=Address(self.name, 2),
            zone=self.zone,
            machine=world.machine_class,
            load_class=world.load_machine,
            settings=world.settings,
            retention=world.retention,
            failpoints=self._armed(),
            level=world.level,
        )
        self.server = SimServer(
            options, _HostPorts(world, self), clock=world.clock, on_event=partial(world.note, self.name)
        )
        self.wanted_hash_seed = 0
        self.server._on_restart_due = partial(setattr, self, "wanted_hash_seed")
        async with self.server:
            self.node = self.server.node
            self._up.set()
            await self._stop.wait()
        self.disk = self.disk.after_kill()  # the server has closed the disk

    @property
    def joins(self) -> bool:
        """Whether the node has yet to join the cluster, according to its data directory."""
        return self.server.context.directory.identity.joining

    @property
    def archives(self) -> ArchiveRegistry:
        """The node's registry of archives."""
        return next(each for each in self.server.extensions if isinstance(each, Recovery)).archives

    async def crash(self) -> None:
        """Lose power: unsynced data survives or is lost at random, and connections are not closed."""
        assert self._life is not None, f"{self.name} does not run"
        self._world.note(self.name, "crashes", {})
        self._world.network.crash(self.name)
        self.disk = self.disk.after_crash()
        self.node = None
        self._life.cancel()
        if self.server is not None:
            self.server.abort()
        await asyncio.wait((self._life,))
        if not self._life.cancelled() and (error := self._life.exception()) is not None:
            _only_of_the_disk(error)
        self._life = None

    def forget(self) -> None:
        """Prepare for a new start after the node has ended by itself."""
        self.node = self._life = None
        self.disk = self.disk.after_kill()

    async def death(self) -> BaseException:
        """Wait until the node fails by itself, and return its error."""
        assert self._life is not None, f"{self.name} does not run"
        await asyncio.wait((self._life,))
        error = self._life.exception()
        assert error is not None, f"{self.name} was shut down cleanly"
        self.node = self._life = None
        self.disk = self.disk.after_kill()
        return error

    async def stop(self) -> None:
        """Shut down cleanly."""
        if self._life is None:
            return
        self._stop.set()
        await self._life
        self.node = self._life = None


class _HostPorts(SimPorts):
    segment_size = SEGMENT

    def __init__(self, world: SimulatedCluster, host: Host) -> None:
        super().__init__(world.network, host.name, host.disk)
        self._machine = world.machine
        self.part_size = world.part_size
        self.builder = world.snapshot_builder
        self.free_bytes = lambda: host.free_bytes
        self.declared_codes = host.codes
        self.hash_seed = host.hash_seed

    def create_node(self, *, machines: Mapping[GroupId, object], **arguments: Any) -> Node:
        """Create the node with the cluster's `machine`, which may be a factory instead of a class."""
        return Node(machines=dict.fromkeys(machines, self._machine), **arguments)


def _only_of_the_disk(error: BaseException) -> None:
    """Re-raise `error` unless a power loss explains it: a disk error, a cancellation or a failpoint crash."""
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            _only_of_the_disk(each)
    elif not isinstance(error, DiskError | asyncio.CancelledError | FailpointCrash):
        raise error


def as_member(host: Host) -> Member:
    """Return the membership record of a host."""
    return Member(host.id, host.name, f"{host.name}:2", f"{host.name}:2")


class SteppedTally(StateMachine):
    """A Tally that calls a test's function in the middle of each command."""

    name = "stepping"

    def __init__(self, step: Callable[[], None] = lambda: None) -> None:
        self._tally = Tally()
        self.step = step

    def apply(self, command: bytes, context: Context) -> Result:
        """Apply the command, then call `step`, so that the state has already changed if `step` raises."""
        result = self._tally.apply(command, context)
        self.step()
        return result

    def query(self, query: bytes) -> Result:
        return self._tally.query(query)

    def capture(self) -> object:
        return self._tally.capture()

    def write(self, view: Any) -> Iterator[bytes]:
        return self._tally.write(view)

    def restore(self, chunks: Any, version: int) -> None:
        self._tally.restore(chunks, version)


class Answers:
    """A callback that collects the results of one batch of commands."""

    def __init__(self) -> None:
        self.results: list[Result] | None = None
        self.at: float | None = None
        self._there = asyncio.Event()

    def __call__(self, results: Sequence[Result]) -> None:
        assert self.results is None, f"answered twice: {self.results}, then {list(results)}"
        self.results = list(results)
        self.at = asyncio.get_running_loop().time()
        self._there.set()

    async def wait(self) -> list[Result]:
        """Wait for the results, and return them in the order of the commands."""
        async with asyncio.timeout(TIMEOUT):
            await self._there.wait()
        assert self.results is not None, "woken without an answer"
        return self.results


def additions(count: int = 1, name: str = "x") -> list[Command]:
    """Return `count` commands without a session, each of which adds one to a counter."""
    return [Command(0, 0, 0, 1, 1, encode_call(Tally.add, name, 1)) for _ in range(count)]


def submit(node: Node, commands: Sequence[Command], group: GroupId = META_GROUP) -> Answers:
    """Submit commands to a node, and return the collector of their results."""
    answers = Answers()
    node.submit(group, commands, answers)
    return answers


async def read(node: Node, name: str = "x", level: Level = Level.LINEARIZABLE) -> Result:
    """Read a counter at one node."""
    released: asyncio.Future[Result | None] = asyncio.get_running_loop().create_future()

    def done(refused: Result | None) -> None:
        if not released.done():  # the caller may have timed out
            released.set_result(refused)

    node.read(META_GROUP, level, done)
    async with asyncio.timeout(TIMEOUT):
        refused = await released
    return refused or node.query(META_GROUP, 1, encode_call(Tally.read, name))


def value(result: Result) -> int:
    """Decode the counter value in a result."""
    return decode_result(Tally.read, result)


def sim_loop() -> SimLoop:
    """The loop in virtual time."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop), "a simulation"
    return loop


def node_of(host: Host) -> Node:
    """Return the node of a host, which must be running."""
    assert host.node is not None, f"{host.name} does not run"
    return host.node


def machine_of(host: Host) -> Any:
    """Return the current state machine of a host's first group."""
    return node_of(host).replicas[META_GROUP].applier.machine


def kinds(results: Sequence[Result]) -> set[Kind]:
    return {result.kind for result in results}


def current_leader(world: SimulatedCluster) -> Host | None:
    """Return the host that leads in the highest term, or None if no node leads."""
    led = {
        host.node.term(META_GROUP): host
        for host in world.hosts
        if host.node is not None and host.node.replica(META_GROUP).raft.leads
    }
    return led[max(led)] if led else None


def leader_of(world: SimulatedCluster) -> Host:
    """Return the leader's host; fail if no node leads."""
    leader = current_leader(world)
    assert leader is not None, "no node leads"
    return leader


def followers_of(world: SimulatedCluster) -> list[Host]:
    return [host for host in world.hosts if host is not leader_of(world)]


def follower_of(world: SimulatedCluster) -> Host:
    """Return the first host that is not the leader."""
    return next(host for host in world.hosts if host is not leader_of(world))


async def add(world: SimulatedCluster, count: int, *, size: int = 1) -> None:
    """Commit `count` entries, each of which adds one to the counter whose name has `size` letters."""
    for _ in range(count):
        await call(world, encode_call(Tally.add, "x" * size, 1))


async def call(world: SimulatedCluster, body: bytes) -> None:
    """Commit one command in an entry of its own, and assert that the command succeeds."""
    [result] = await submit(node_of(leader_of(world)), [Command(0, 0, 0, 1, 1, body)]).wait()
    assert result.kind is Kind.OK


async def wait_for_equal_states(world: SimulatedCluster) -> None:
    """Wait until all nodes serve and have the same applied index and digest."""
    for _ in range(60):
        await asyncio.sleep(0.25)
        if all(host.node is not None and host.node.serving for host in world.hosts):
            statuses = [node_of(host).status() for host in world.hosts]
            if len({(status.applied, status.digest) for status in statuses}) == 1:
                return
    raise AssertionError([host.node and host.node.status() for host in world.hosts])


async def wait_for_leader(world: SimulatedCluster, *, among: Sequence[Host] = ()) -> Host:
    """Wait until the hosts `among` (by default all) agree on a leader among them, and return that leader."""
    hosts = among or world.hosts

    def agreed_leader() -> Host | None:
        statuses = [node_of(host).status() for host in hosts]
        leaders = {status.leader for status in statuses}
        found = [host for host, s in zip(hosts, statuses, strict=True) if s.role == "leader"]
        if len(found) == 1 and leaders == {found[0].id} and statuses[0].committed > 0:
            return found[0]
        return None

    return await until(agreed_leader, TIMEOUT, what="a leader that all hosts follow", interval=0.02)


async def wait_for_log_line(world: SimulatedCluster, text: str) -> None:
    """Wait until a node has logged this text."""
    await until(
        lambda: any(text in line for line in world.log), TIMEOUT, what=f"{text!r} in the log", interval=0.02
    )


async def wait_for_equal_counters(world: SimulatedCluster, count: int, name: str = "x") -> None:
    """Wait until every running node has the counter at `count` and all states are equal."""
    hosts = [host for host in world.hosts if host.node is not None]

    def states_are_equal() -> bool:
        statuses = [node_of(host).status() for host in hosts]
        return len({(status.last, status.applied, status.digest) for status in statuses}) == 1

    await until(states_are_equal, TIMEOUT, what="equal states on all running nodes", interval=0.02)
    for host in hosts:
        assert value(await read(node_of(host), name)) == count, f"{host.name}\n" + "\n".join(world.log)


@asynccontextmanager
async def client_of(
    world: SimulatedCluster, name: str, hosts: Sequence[Host] = (), **options: Any
) -> AsyncIterator[Client]:
    """Open a client on a simulated host called `name`, with the addresses of `hosts` (by default all)."""
    dialer = SimDialer(world.network, name)
    addresses = [f"{host.name}:2" for host in hosts or world.hosts]
    random = Random(world.random.getrandbits(64))
    async with Client(addresses, dialer=dialer, random=random, **{"deadline": 5.0, **options}) as client:
        yield client
    await dialer.close()


def run_cluster(
    scenario: Callable[[SimulatedCluster], Any],
    *,
    seed: int = 1,
    machine: Callable[[], StateMachine] = Tally,
    weather: NetworkConditions | None = None,
    **options: Any,
) -> Any:
    """Run a scenario in virtual time on a new cluster that has a leader. `options` go to `SimulatedCluster`."""
    last_events: list[str] = []

    async def main() -> Any:
        world = SimulatedCluster(seed, machine=machine, weather=weather or NetworkConditions(), **options)
        try:
            await world.start()
            await wait_for_leader(world, among=world.founders)
            result = await scenario(world)
            await world.stop()
        finally:
            last_events.extend(world.log[-80:])
        return result

    # Add the note outside the loop, which raises a deadlock or the time limit past `main`.
    try:
        return run(main(), seed=seed)
    except BaseException as error:
        error.add_note("\n".join(last_events))
        raise


cluster_test = simulated(run_cluster, provided=1)
"""The decorator that turns a scenario into a test: `@cluster_test(seed=2)`. Arguments go to `run_cluster`."""
