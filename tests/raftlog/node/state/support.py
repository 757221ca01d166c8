"""`Till`, a state machine that depends on something outside the log, and helpers to restart a simulated cluster."""

import asyncio
from collections import defaultdict
from unittest.mock import AsyncMock

from raftlog import Machine, command, query
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.result import Kind
from raftlog.transport.client.consistency import Level
from tests.support.cluster import TIMEOUT, node_of, submit
from tests.support.polling import until

OUTSIDE = {"rate": 2}


class Till(Machine):
    total: int = 0
    reads: int = 0
    sold: dict[str, int]
    padding: bytes = b""

    def __init__(self):
        self.sold = defaultdict(int)

    @command
    def note(self) -> int:
        return 0

    @command
    def sell(self, cents: int) -> int:
        self.total += cents * OUTSIDE["rate"]
        return self.total

    @command
    def sell_quietly(self, cents: int) -> None:
        self.total += cents * OUTSIDE["rate"]

    @command
    def count(self, item: str) -> None:
        self.sold[item] += OUTSIDE["rate"]

    @command
    def grow(self, size: int) -> None:
        self.padding = bytes(size)

    @command
    def fail(self) -> None:
        raise ZeroDivisionError

    @query
    def read(self) -> int:
        return self.total

    @query
    def count_of(self, item: str) -> int:
        return self.sold[item]

    @query
    def read_and_count(self) -> int:
        self.reads += 1
        return self.total

    @query
    def read_past_the_barrier(self) -> int:
        dict.__setitem__(self.sold, "reads", self.sold.get("reads", 0) + 1)
        return self.total


async def run(world, *calls, group=META_GROUP):
    """Commit one entry with a command for each (method, arguments...), and return the results."""
    commands = [Command(0, 0, 0, 1, 1, encode_call(*call)) for call in calls]
    nodes = [host.node for host in world.hosts if host.node]
    leader = await until(
        lambda: next((node for node in nodes if node.status(group).role == "leader"), None),
        TIMEOUT,
        interval=0.02,
    )
    return await submit(leader, commands, group).wait()


async def stop(host, how):
    """End a node as SIGTERM, SIGKILL or a power failure does. With "unsaved", a clean stop gets no snapshot."""
    if how == "unsaved":
        for group in node_of(host).groups():
            node_of(host).replica(group).state.snapshot_before_stop = AsyncMock()
    if how in ("term", "unsaved"):
        await host.stop()
        return
    survivor = host.disk.after_kill() if how == "kill" else None
    await host.crash()
    host.disk = survivor or host.disk


async def restart(world, how="unsaved", **outside):
    """Stop all nodes, change what is outside, and start them."""
    await asyncio.gather(*(stop(host, how) for host in world.hosts))
    OUTSIDE.clear()
    OUTSIDE.update(outside)
    await world.start_again()


async def totals_served(world, seconds=8.0):
    """Return every total that any node answers at the weakest level, until the cluster has had time to settle."""
    totals = set()
    for _ in range(int(seconds / 0.05)):
        for host in world.hosts:
            node_of(host).read(META_GROUP, Level.LOCAL, lambda refusal: None)
            result = node_of(host).query(META_GROUP, 1, encode_call(Till.read))
            result = await result if isinstance(result, asyncio.Future) else result
            if result.kind is Kind.OK:
                totals.add(decode_result(Till.read, result))
        await asyncio.sleep(0.05)
    return totals


def warnings_of(host):
    return " ".join(node_of(host).impairments)


def all_serve(world):
    return all(node_of(host).serving and not node_of(host).impairments for host in world.hosts)


class FailingOnce(dict[str, int]):
    """Counters of a node whose file system fails at one name, once."""

    def __setitem__(self, name: str, count: int) -> None:
        if name == "unlucky" and name not in self:
            super().__setitem__(name, 0)
            raise OSError(5, "it may be this node alone")
        super().__setitem__(name, count)
