"""Whole nodes change between dicts, tables and atomic classes in virtual time."""

import asyncio
from contextlib import suppress

import msgspec
import pytest

from raftlog import Machine, MachineFault, Table, check_upgrade, command, query
from raftlog.core.deployment import Stage
from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.deploy import switching
from raftlog.deploy.standby import Standby
from tests.raftlog.deploy.support import crash_all, deployer_of, restart, wait_until_in_force
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import SMALL, client_of, leader_of, node_of, run_cluster, wait_for_equal_states
from tests.support.polling import until


class Calls(Machine):
    def __init__(self) -> None:
        self.counts = {}

    @command
    def add(self, amount: int, fails: bool) -> None:
        for key in range(50):
            self.counts[key] = self.counts.get(key, 0) + amount
        assert not fails

    @query
    def read(self) -> list[int]:
        return list(self.counts.values())


class InDict(Calls):
    name = "Counts"
    counts: dict[int, int]


class Atomic(InDict, atomic=True):
    name = "Counts"


class InTable(Calls):
    name = "Counts"
    counts: Table[int, int]


class Migrated(Calls, predecessor=InTable):
    name, version = "Counts", 2
    counts: Table[int, int]
    copies: Table[str, int]

    def migrate(self, old: InTable) -> None:
        self.copies.update((str(key), count) for key, count in old.counts.items())


class WithoutCopies(Calls):
    name, version = "Counts", 2
    counts: Table[int, int]


async def add(world) -> int:
    """Add 1, and 100 in a command that fails. Return the count that all keys have then."""
    async with client_of(world, "adder", deadline=30) as client:
        await client.call(Calls.add, 1, False)
        with suppress(MachineFault):
            await client.call(Calls.add, 100, True)
        counts = await client.call(Calls.read)
    assert counts == counts[:1] * 50
    return counts[0]


@pytest.mark.medium
@pytest.mark.parametrize(
    "level, counts",
    [(COMMANDS_ARE_ATOMIC - 1, (101, 102, 203, 204, 305, 406)), (COMMANDS_ARE_ATOMIC, range(1, 7))],
)
def test_a_failed_command_keeps_the_effect_that_it_had_under_its_own_code(level, counts):
    async def scenario(world):
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        assert await add(world) == counts[0]
        for machine, count in zip((Atomic, InDict, InTable, InDict, InDict), counts[1:], strict=True):
            await crash_all(world, machine)
            await wait_until_in_force(*world.hosts)
            assert await add(world) == count
            await wait_for_equal_states(world)

    run_cluster(scenario, machine=InDict, level=level)


@pytest.mark.medium
def test_a_table_is_migrated_and_later_dropped_in_rolling_restarts(tmp_path):
    async def scenario(world):
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        await add(world)
        await back_up_to(SimNodes(world), tmp_path / "backup")
        for machine, count in ((Migrated, 2), (WithoutCopies, 3)):
            await restart(world, machine, *world.hosts)
            await wait_until_in_force(*world.hosts)
            await until(
                lambda: all(node_of(host).replica(0).applier.machine.version == 2 for host in world.hosts), 30
            )
            assert await add(world) == count
            await wait_for_equal_states(world)
        kept = [msgspec.msgpack.decode(each) for host in world.hosts for each in host.codes.dropped]
        assert kept[:2] == [{"copies": {str(key): 1 for key in range(50)}}] * 2

    run_cluster(scenario, machine=InTable)
    check_upgrade(InTable, Migrated, backup=tmp_path / "backup")


@pytest.mark.medium
def test_a_slow_rehearsal_under_load_and_a_far_slower_crossing_both_end(monkeypatch):
    take_over, crossings = Standby._take_over, []

    async def slowly(self, pieces, at, *, is_rehearsal=False):
        taken = await take_over(self, pieces, at, is_rehearsal=is_rehearsal)
        crossings.extend([] if is_rehearsal else [self.crossing.at])
        await asyncio.sleep(4 if is_rehearsal else 13)
        return taken

    monkeypatch.setattr(Standby, "_take_over", slowly)
    monkeypatch.setattr(switching, "MIN_CROSSING_TIME", 0)

    async def scenario(world):
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        first, second = (host for host in world.hosts if host is not leader_of(world))
        world.machine = InTable
        await first.stop()
        await first.start()
        async with asyncio.timeout(10), client_of(world, "load") as client:
            while (standby := deployer_of(first).standby) is None or standby.stage is not Stage.READY:
                await client.call(Calls.add, 1, False)
                await asyncio.sleep(0.03)
        await second.stop()
        await second.start()
        await until(lambda: len(set(crossings)) > 1, 60)
        await wait_until_in_force(first, second)

    run_cluster(scenario, machine=InDict, retention=msgspec.structs.replace(SMALL, entries=20))
