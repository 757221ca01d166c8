"""Sessions and subscriptions in a simulated cluster."""

import asyncio
from collections.abc import Awaitable, Callable

from raftlog.client import Client, Subscription
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.event import Event
from raftlog.machine.method import command, query
from raftlog.machine.state_machine import SESSIONS, Context
from raftlog.machine.typed_machine import Machine
from raftlog.node.snapshots.retention import Retention
from tests.support import cluster
from tests.support.cluster import Host, SimulatedCluster, client_of, node_of, submit, value
from tests.support.scenarios import simulated

TTL = 5
"""Seconds."""


def session_table(host: Host) -> Sessions:
    """The session table of a node."""
    return node_of(host).replicas[META_GROUP].applier.sessions


def session_call(body: bytes) -> Command:
    """A call of the session table."""
    return Command(0, 0, 0, SESSIONS, 1, body)


async def open_session(host: Host) -> int:
    """Open a session whose client never calls again."""
    [result] = await submit(
        node_of(host), [session_call(encode_call(Sessions.open, False, TTL * 1_000))]
    ).wait()
    return value(result)


SMALL = Retention(entries=50, keep_entries=20, event_bytes=64 << 10)


class Said(Event):
    word: str


class Hushed(Event):
    word: str


class Speaker(Machine, emits=[Said, Hushed]):
    """Says words, each several times over, and remembers how many."""

    words: int = 0

    @command
    def say(self, context: Context, word: str, times: int = 1) -> int:
        self.words += times
        for _ in range(times):
            context.emit(Said(word), word)
        return self.words

    @command
    def hush(self, context: Context, word: str) -> None:
        context.emit(Hushed(word), word)

    @query
    def count(self) -> int:
        return self.words


Scenario = Callable[[SimulatedCluster, Client], Awaitable[None]]


def run_scenario(scenario: Scenario, *, seed: int) -> None:
    """Run a scenario with one client."""

    async def with_client(world: SimulatedCluster) -> None:
        async with client_of(world, "c1", deadline=10.0) as client:
            await scenario(world, client)

    cluster.run_cluster(with_client, seed=seed, machine=Speaker, retention=SMALL)


scenario_test = simulated(run_scenario, provided=2)


async def say(client: Client, first: int, last: int) -> None:
    for number in range(first, last + 1):
        await client.call(Speaker.say, f"w{number}")


async def next_words(subscription: Subscription[Said], count: int) -> list[str]:
    """The words that come next."""
    async with asyncio.timeout(60):
        return [(await anext(subscription)).word for _ in range(count)]


def words(first: int, last: int) -> list[str]:
    return [f"w{number}" for number in range(first, last + 1)]
