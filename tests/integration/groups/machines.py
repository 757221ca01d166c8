"""Machines for clusters with several, and how tests add them and wait for their leaders."""

import asyncio
import time
from collections import Counter

from msgspec.structs import replace

from raftlog import Context, Event, Machine, command, query
from raftlog.core.ids import GroupId
from raftlog.core.membership_change import AddLearner
from raftlog.core.ready import Proposed
from tests.support.cluster import Host, SimulatedCluster, as_member, client_of, leader_of, node_of
from tests.support.polling import until


class Written(Event):
    line: str


class Notes(Machine, emits=[Written]):
    lines: list[str]

    def __init__(self) -> None:
        self.lines = []

    @command
    def note(self, context: Context, line: str) -> int:
        self.lines.append(line)
        context.emit(Written(line))
        return len(self.lines)

    @query
    def all(self) -> list[str]:
        return self.lines


class Purse(Machine):
    """Its methods are called like those of `Tally`, the first machine of these clusters, and take the same."""

    coins: int = 0

    @command
    def add(self, name: str, amount: int) -> int:
        self.coins += 100 * amount
        return self.coins

    @query
    def read(self, name: str) -> int:
        return self.coins


def running(world: SimulatedCluster) -> list[Host]:
    return [host for host in world.hosts if host.node is not None]


def leader_in(world: SimulatedCluster, group: int) -> Host | None:
    """The leader of the group's highest term that has one."""
    statuses = [(host.node.status(group), host) for host in running(world) if host.node.serves(group)]
    led = {status.term: host for status, host in statuses if status.role == "leader"}
    return led[max(led)] if led else None


def leaders(world: SimulatedCluster) -> Counter[str]:
    """How many groups each host leads."""
    found = (leader_in(world, group) for group in node_of(running(world)[0]).groups())
    return Counter(host.name for host in found if host is not None)


async def add_machine(world: SimulatedCluster, name: str, machine: type[Machine]) -> GroupId:
    """Add a machine, and wait until it has a leader."""
    node = node_of(leader_of(world))
    await until(lambda: node.status().membership.versions.level >= world.level)
    await until(lambda: node.status().committed_membership_index == node.status().membership_index)
    group = await node.machines.add(name, f"{machine.__module__}:{machine.__name__}", machine)
    await until(lambda: leader_in(world, group) is not None)
    return group


async def remove_machine(world: SimulatedCluster, name: str) -> None:
    """Remove a machine, and wait until the running nodes have closed it."""
    group = await node_of(leader_of(world)).machines.remove(name)
    await until(lambda: all(group not in host.node.wal.groups() for host in running(world)))


async def with_idle_groups(world: SimulatedCluster, count: int) -> None:
    for number in range(1, count):
        await add_machine(world, f"purse{number}", Purse)
    await until(lambda: len(leaders(world)) == len(world.hosts))
    await asyncio.sleep(1)


async def change(world: SimulatedCluster, *changes) -> None:
    answer = await node_of(leader_of(world)).request(
        0, lambda raft, now: raft.propose_membership(changes, now)
    )
    assert isinstance(answer, Proposed), answer


async def join(world: SimulatedCluster, host: Host, **wishes) -> None:
    await host.bootstrap(world.membership)
    await host.start()
    await change(world, AddLearner(replace(as_member(host), **{"promote_when_ready": True, **wishes})))


async def with_two_machines(world: SimulatedCluster) -> None:
    await add_machine(world, "notes", Notes)
    await add_machine(world, "more", Notes)
    async with client_of(world, "c", world.founders) as client:
        await client.call(Notes.note, "kept")


async def assert_kept(world: SimulatedCluster, hosts: list[Host]) -> None:
    async with client_of(world, "d", hosts) as client:
        assert await client.call(Notes.all) == ["kept"]


class Spinning(Machine):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total

    @command
    def spin(self) -> None:
        self.total += 100
        while True:
            time.sleep(0.001)
