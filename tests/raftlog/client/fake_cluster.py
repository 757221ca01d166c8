"""An in-memory cluster for tests of clients: real streams and session table, and answers that a test can replace."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from random import Random
from types import SimpleNamespace
from typing import Any

from raftlog.client import Client
from raftlog.core.entry import Command
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import ClusterId, GroupId
from raftlog.machine.builtin.sessions import Session, SessionLimits, Sessions
from raftlog.machine.errors import MachineError
from raftlog.machine.event import Position
from raftlog.machine.method import command, query
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.directory import MachineDirectory, ServedMachine
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine
from raftlog.node.applying.watch_memory import WatchMemory
from raftlog.server.services import Service
from raftlog.testing.loop import run
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import NodeFrame, Query
from raftlog.transport.client.link import Link, LinkBroken, Purpose
from tests.raftlog.server.services.memory_link import MemoryConnection
from tests.support.scenarios import simulated

Done = Callable[[Sequence[Result]], None]
META = GroupId(0)


class Taken(MachineError):
    """The name is in use."""

    by: str


class Register(Machine):
    """Remembers every command that was ever applied, so that a second time shows."""

    applied: list[str]

    def __init__(self) -> None:
        self.applied = []

    @command(errors=[Taken])
    def add(self, name: str) -> int:
        """Note a name; its place."""
        if name.startswith("taken"):
            raise Taken(by=name)
        if name.startswith("break"):
            raise ZeroDivisionError(name)
        self.applied.append(name)
        return len(self.applied)

    @command
    def bind(self, context: Context, name: str) -> int:
        """Note a name for as long as the session lasts."""
        self.applied.append(name)
        return context.session

    @query
    def count(self) -> int:
        """How many names there are."""
        return len(self.applied)

    @query
    def has(self, name: str) -> bool:
        """Whether a name was noted."""
        return name in self.applied


class Log:
    """The committed log, applied to the machine and the session table."""

    def __init__(self, limits: SessionLimits | None = None, machine: Machine | None = None) -> None:
        self.sessions = Sessions(limits)
        self.register = Register()
        self.machine = machine or self.register
        self.index = 0

    def apply(self, commands: Sequence[Command]) -> list[Result]:
        """Commit and apply one entry."""
        self.index += 1
        return [self._apply_one(command, ordinal) for ordinal, command in enumerate(commands)]

    def _apply_one(self, command: Command, ordinal: int) -> Result:
        context = Context(
            group=META,
            index=self.index,
            ordinal=ordinal,
            session=command.client_id,
            bind=self.sessions.bind,
        )
        if not command.client_id:
            return self._run(command, context)
        admitted = self.sessions.admit(command, self.index)
        if not isinstance(admitted, Session):
            return admitted
        result = self._run(command, context)
        self.sessions.store_answer(admitted, command.sequence, result)
        return result

    def _run(self, command: Command, context: Context) -> Result:
        machine = self.machine if command.machine else self.sessions
        try:
            return machine.apply(command.body, context)
        except ZeroDivisionError:
            return Result(Kind.FAULT)

    def forget_sessions(self) -> None:
        """Drop all sessions, as a full session table may."""
        self.sessions = Sessions()


class FakeNode:
    """One node of the cluster; `intercept` may answer a batch in its place, or leave it unanswered."""

    def __init__(self, log: Log, name: str) -> None:
        self.cluster_id = ClusterId(77)
        only = ServedMachine(group=META, name="register", classes=(Register.name,))
        self.machines = SimpleNamespace(
            directory=MachineDirectory((only,)), awaited=[], listed=NO_GROUPS, class_of=lambda group: Register
        )
        self.watch_memory = WatchMemory(lambda: 0)
        self.log = log
        self.name = name
        self.batches: list[Sequence[Command]] = []
        self.delay: Callable[[], float] = lambda: 0.001
        self.intercept: Callable[[Sequence[Command], Done], bool] = lambda commands, done: False
        self.scripted: deque[Callable[[Sequence[Command], Done], None]] = deque()
        """Answers to the next batches of users' commands; see `FakeCluster.answer_next`."""
        self.named = ""
        self.belong: tuple[str, ...] = ()
        """The leader's address that its frames carry."""
        self.intercept_read: Callable[[Level], Result | None] = lambda level: None
        self.levels: list[Level] = []
        """Of the reads that it was asked for."""
        self.ahead = 0
        """How far the leader whose answers it passes on is ahead of it."""

    def leader(self, group: GroupId) -> str:
        return ""

    def stands_by(self, group: GroupId) -> bool:
        return False

    def is_sealed(self, group: GroupId) -> bool:
        return False

    def up_to_seal(self, group: GroupId, index: int) -> int:
        return index

    def replica(self, group):
        return SimpleNamespace(call_observer=None, signatures=SimpleNamespace(removed=frozenset()))

    def serves(self, group: GroupId) -> bool:
        return group == META

    def routing_rejection(self, group: GroupId, routing: int) -> None:
        return None

    def no_group_reply(self, group: GroupId, *, expected: bool) -> Result:
        return refusal(Kind.FAILED, f"this node has no group {group}")

    def stamp(self, group: GroupId, commands: Sequence[Command], signatures: bytes) -> Sequence[Command]:
        return commands

    def check_queries(self, group: GroupId, queries: Sequence[Query], signatures: bytes) -> tuple[Any, Any]:
        return queries, {}

    def rejections(self, group: GroupId, commands: Sequence[Command]) -> dict[int, Result]:
        return {}

    def check(self, group: GroupId, command: Command) -> Result | None:
        return None

    def submit(self, group: GroupId, commands: Sequence[Command], done: Done) -> None:
        self.batches.append(commands)
        if commands[0].machine and self.scripted:
            self.scripted.popleft()(commands, done)
        elif not self.intercept(commands, done):
            asyncio.get_running_loop().call_later(self.delay(), lambda: done(self.log.apply(commands)))

    def read(self, group: GroupId, level: Level, done: Callable[[Result | None], None]) -> None:
        self.levels.append(level)
        asyncio.get_running_loop().call_later(self.delay(), lambda: done(self.intercept_read(level)))

    def query(self, group: GroupId, machine: int, body: bytes, caller=None) -> Result:
        return self.log.machine.query(body)

    def on_caller_left(self, group: GroupId) -> None:
        pass

    def query_many(self, group: GroupId, calls: object, caller=None) -> None:
        return None

    def position(self, group: GroupId) -> Position:
        return Position(self.status_frame(group).applied + 1)

    def status_frame(self, group: GroupId) -> NodeFrame:
        return NodeFrame(
            group=group,
            cluster_id=self.cluster_id,
            members=self.belong,
            leader=self.named,
            applied=self.log.index,
            reflected=self.log.index + self.ahead,
        )


class FakeCluster:
    """Nodes by name, and a dialer to them. Use with `async with`."""

    def __init__(
        self, *names: str, limits: SessionLimits | None = None, machine: Machine | None = None
    ) -> None:
        self.log = Log(limits, machine)
        self.nodes = {name: FakeNode(self.log, name) for name in names or ("a",)}
        self.down: set[str] = set()
        """Nobody answers there."""
        self.silent: set[str] = set()
        """Connects, then says nothing."""
        self.dialed: list[str] = []
        self.connections: list[MemoryConnection] = []
        self.room = 1_000
        self._served: list[asyncio.Task[None]] = []

    @property
    def node(self) -> FakeNode:
        """The first node."""
        return next(iter(self.nodes.values()))

    @property
    def applied(self) -> list[str]:
        """The names noted so far."""
        return self.log.register.applied

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        self.dialed.append(address)
        await asyncio.sleep(0.001)
        if address in self.down or address not in self.nodes:
            raise LinkBroken("connection refused")
        connection = MemoryConnection(self.room)
        self.connections.append(connection)
        if address not in self.silent:
            served = Service(self.nodes[address]).serve_link(connection.node)
            self._served.append(asyncio.get_running_loop().create_task(served))
        return connection.client

    async def close(self) -> None:
        """See `Dialer.close`."""

    def answer_next(
        self,
        result: Result,
        *,
        applied: bool = False,
        forget: bool = False,
        cut: bool = False,
        times: int = 1,
    ) -> None:
        """Have the first node answer the next batches of users' commands with `result`.

        `applied`: they happen all the same. `forget`: all sessions are lost then. `cut`: the links break, so that the
        answer does not arrive.
        """

        def answer(commands: Sequence[Command], done: Done) -> None:
            if applied:
                self.log.apply(commands)
            if forget:
                self.log.forget_sessions()
            if cut:
                self.cut()
            done([result] * len(commands))

        self.node.scripted.extend([answer] * times)

    def cut(self) -> None:
        """Every link breaks; what was sent and not received is lost."""
        for connection in self.connections:
            connection.cut()
        self.connections.clear()

    async def __aenter__(self) -> "FakeCluster":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.cut()
        for served in self._served:
            served.cancel()
        if self._served:
            await asyncio.wait(self._served)
        for served in self._served:
            if not served.cancelled() and (error := served.exception()) is not None:
                raise error


def refuse(result: Result, *, seconds: float = 0.001) -> Callable[[Sequence[Command], Done], bool]:
    """An `intercept` that answers everything with one result."""

    def intercept(commands: Sequence[Command], done: Done) -> bool:
        asyncio.get_running_loop().call_later(seconds, lambda: done([result] * len(commands)))
        return True

    return intercept


def chaos(cluster: FakeCluster, random: Random) -> None:
    """Every node answers late, in any order, and now and then refuses, leaves open, or breaks the link."""
    names = list(cluster.nodes)
    for node in cluster.nodes.values():
        node.delay = lambda: random.choice((0.0, 0.001, 0.01, 0.1, 1.0))

        def intercept(commands: Sequence[Command], done: Done, node: FakeNode = node) -> bool:
            loop = asyncio.get_running_loop()
            leader = random.choice((None, *names))
            match random.randrange(12):
                case 0:
                    done(
                        [refusal(Kind.FAILED, "no leader", leader=leader, retry_after=1_000)] * len(commands)
                    )
                case 1:
                    done([refusal(Kind.UNKNOWN, "lost it", leader=leader)] * len(commands))
                case 2:  # it happens all the same, later
                    done([refusal(Kind.UNKNOWN, "left office", leader=leader)] * len(commands))
                    loop.call_later(node.delay(), cluster.log.apply, commands)
                case 3:  # it happens, the answer is lost
                    cluster.log.apply(commands)
                    cluster.cut()
                    done([Result(Kind.OK)] * len(commands))
                case 4:  # it never arrives
                    cluster.cut()
                    done([refusal(Kind.FAILED, "too late")] * len(commands))
                case 5:
                    if random.random() < 0.1:
                        cluster.log.forget_sessions()
                    return False
                case _:
                    return False
            return True

        node.intercept = intercept


Scenario = Callable[[FakeCluster, Client], Coroutine[Any, Any, None]]


def run_scenario(
    scenario: Scenario, *names: str, table: SessionLimits | None = None, seed: int = 1, **options: Any
) -> FakeCluster:
    """Run a scenario with a client of a fresh cluster, in virtual time."""

    async def main() -> FakeCluster:
        async with FakeCluster(*names, limits=table) as cluster:
            addresses = options.pop("addresses", list(cluster.nodes))
            async with Client(addresses, dialer=cluster, random=Random(seed), **options) as client:
                await scenario(cluster, client)
        return cluster

    return run(main(), seed=seed)


client_test = simulated(run_scenario, provided=2)
"""A test of a cluster and its client; its arguments are those of `run_scenario`."""


def now() -> float:
    """Virtual seconds."""
    return asyncio.get_running_loop().time()


def user_commands(batches: Sequence[Sequence[Command]]) -> list[list[Command]]:
    """The batches without the session table's own commands."""
    return [kept for batch in batches if (kept := [command for command in batch if command.machine])]
