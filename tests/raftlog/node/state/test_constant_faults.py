"""Backups, splits and deployments go on while faulting commands keep a state in quarantine."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

import pytest

from raftlog import ByKey, Machine, command, query
from raftlog.core.entry import Command
from raftlog.machine.calls import encode_call
from raftlog.recovery.backup.reader import check_backup
from raftlog.shards.admin.splits import plan_split
from raftlog.testing.network import NetworkConditions
from tests.raftlog.deploy.support import restart, wait_until_in_force
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    SimulatedCluster,
    client_of,
    cluster_test,
    current_leader,
    machine_of,
    submit,
)
from tests.support.placement import split_machine
from tests.support.splitting import operator_of

pytestmark = pytest.mark.accept


class Points(Machine):
    points: Annotated[dict[str, int], ByKey]

    def __init__(self) -> None:
        self.points = {}

    @command(shard_by="user")
    def double(self, user: str) -> None:
        self.points[user] *= 2

    @command(shard_by="user")
    def join(self, user: str) -> None:
        self.points[user] = 1

    @query(shard_by="user")
    def of(self, user: str) -> int:
        return self.points[user]


class Edited(Points):
    name = "Points"


faulting_test = cluster_test(machine=Points, nodes=3, weather=NetworkConditions(delay=(15_000, 20_000)))


@asynccontextmanager
async def constant_faults(world: SimulatedCluster) -> AsyncIterator[None]:
    async def fail_for_ever() -> None:
        while True:
            if (leader := current_leader(world)) is not None and leader.node is not None:
                submit(leader.node, [Command(0, 0, 0, 1, 1, encode_call(Points.double, "nobody"))])
            await asyncio.sleep(0.01)

    async with client_of(world, "before") as client:
        await client.call(Points.join, "ada")
    failing = asyncio.create_task(fail_for_ever())
    try:
        await asyncio.sleep(0.3)
        async with asyncio.timeout(30):
            yield
    finally:
        failing.cancel()
    async with client_of(world, "after") as client:
        assert await client.call(Points.of, "ada") == 1


@faulting_test
async def test_a_backup_and_its_snapshot_are_taken(world: SimulatedCluster, tmp_path: Path) -> None:
    async with constant_faults(world):
        await back_up_to(SimNodes(world), tmp_path / "backup")
    check_backup(tmp_path / "backup")


@faulting_test
async def test_a_split_and_its_dry_run_finish(world: SimulatedCluster) -> None:
    members = await operator_of(world)
    async with constant_faults(world):
        await plan_split(members, "points", 2)
        assert len(await split_machine(world, "points", 2)) == 2


@faulting_test
async def test_a_deployment_comes_into_force(world: SimulatedCluster) -> None:
    async with constant_faults(world):
        await restart(world, Edited, *world.hosts)
        await wait_until_in_force(*world.hosts)
    assert {type(machine_of(host)) for host in world.hosts} == {Edited}
