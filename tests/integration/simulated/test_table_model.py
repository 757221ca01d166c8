"""Random commands on tables match a dict model on a simulated cluster, whose scratch files are real."""

import asyncio
import importlib
import inspect
import sys
from collections import Counter
from random import Random

import pytest

from jepsen_like.sim.machines.shelf_model import ShelfModel, outcome_of
from jepsen_like.sim.machines.shelves import Noted, Shelves
from jepsen_like.sim.node.disks.table_files import FILE_READS, damage_records, small_buffers
from raftlog import shard_of_key
from raftlog.core.ids import META_GROUP
from raftlog.core.raft import Raft
from raftlog.machine.atomic.store import store_of
from raftlog.machine.event import BEGINNING
from raftlog.node.snapshots.retention import Retention
from raftlog.shards.extension import Shards
from tests.support.healing import FIRST_THREE, HealingCluster, run_healing
from tests.support.polling import until

KEYS = [f"k{number}" for number in range(25)]
PHASE_SECONDS = 2.0
TIMEOUT = 120.0


class ModelRun:
    """Sends commands during each of a series of disturbances, and then compares every replica with the model."""

    def __init__(self, world: HealingCluster, counts: Counter[str], batches: int) -> None:
        """Each phase has `batches` commands for every key."""
        self.world, self.counts, self.batches = world, counts, batches
        self.options = {
            "machine": Shelves,
            "retention": Retention(entries=min(2 * batches, 150), keep_entries=2),
        }
        self.random = Random(1)
        self.models = {key: ShelfModel(key) for key in KEYS}
        self.events = {key: [] for key in KEYS}
        self.groups, self.fields = [META_GROUP], 0

    async def run(self, disturbances) -> None:
        await self.world.form(**self.options)
        async with self.world.client() as client, asyncio.TaskGroup() as tasks:
            subscriber = tasks.create_task(self.collect_events(client))
            for disturb in disturbances:
                sender = tasks.create_task(self.send_commands(client))
                await asyncio.sleep(PHASE_SECONDS / 4)
                await disturb(self)
                await sender
                await self.check_replicas()
            subscriber.cancel()

    async def send_commands(self, client) -> None:
        for _ in range(self.batches):
            programs = [model.generate(self.random, 2) for model in self.models.values()]
            for program, outcome in zip(programs, await client.outcomes(Shelves.run, programs), strict=True):
                self.models[program.key], expected = self.models[program.key].after(program)
                has_failed = isinstance(outcome, Exception)
                assert outcome_of(outcome if has_failed else outcome.value) == expected, program
                self.counts["failed" if has_failed else "succeeded"] += 1
            await asyncio.sleep(PHASE_SECONDS / self.batches)

    async def collect_events(self, client) -> None:
        subscription = client.subscribe(Noted, start=BEGINNING)
        try:
            while True:
                for event in (await subscription.batch()).events:
                    self.events[event.key].append(event.number)
        finally:
            await subscription.close()

    async def check_replicas(self) -> None:
        def is_quiet(group) -> bool:
            appliers = [self.replica(host, group).applier for host in FIRST_THREE]
            return len({each.applied for each in appliers}) == 1 and not any(appliers[0].timers.in_order())

        await self.world.until_ready(*FIRST_THREE, timeout=TIMEOUT)
        await self.world.until_complete()
        await self.wait(lambda: all(map(is_quiet, self.groups)), "all replicas have run all timers")
        for shard, group in enumerate(self.groups):
            owned = {
                key: model if shard_of_key(key, len(self.groups)) == shard else ShelfModel(key)
                for key, model in self.models.items()
            }
            for host in FIRST_THREE:
                machine = self.replica(host, group).applier.machine
                for key, model in owned.items():
                    assert machine.read_shelf(key) == model.shelf, (host, key)
                assert len(machine.boxes) == sum(len(model.boxes) for model in owned.values())
        events = {key: list(model.events) for key, model in self.models.items()}
        await self.wait(lambda: all(len(self.events[key]) >= len(events[key]) for key in KEYS), "all events")
        assert self.events == events

    # -- disturbances

    async def restart_leader(self) -> None:
        await self.world.kill(host := await self.leader())
        await asyncio.sleep(PHASE_SECONDS)
        await self.world.start(host, **self.options)

    async def restart_all(self) -> None:
        assert all(self.replica(host).raft.status().first > 1 for host in FIRST_THREE), (
            "a start needs no snapshot"
        )
        await self.world.kill(*FIRST_THREE)
        await self.world.start(*FIRST_THREE, **self.options)

    async def diverge(self) -> None:
        """Give one replica a row that no result shows, so that only a comparison finds it."""
        replica = self.replica(self.random.choice(FIRST_THREE))
        replica.applier.machine.ring("stray", 1)
        assert replica.applier.machine.read_shelf("stray").rung
        await self.world.servers[await self.leader()].node.request(self.groups[0], Raft.compare_states)
        await self.wait(lambda: not replica.applier.machine.read_shelf("stray").rung, "the repair")

    async def flip_bits(self) -> None:
        await self.damage(await self.leader(), "flip")

    async def lose_records(self) -> None:
        await self.damage(self.random.choice(FIRST_THREE), "lose")

    async def damage(self, host, how) -> None:
        store = store_of(self.replica(host).applier.machine)
        assert damage_records(store, how)
        await self.wait(lambda: store_of(self.replica(host).applier.machine) is not store, "new files")
        assert "damaged" in store.files.failure

    async def wipe(self) -> None:
        await self.world.kill(host := await self.leader(), wipe=True)
        await self.world.start(host, **self.options)

    async def deploy(self) -> None:
        """Add a field to the rows of a table, one node at a time."""
        self.add_field()
        for host in FIRST_THREE:
            await self.world.kill(host)
            await self.world.start(host, **self.options)
            await self.world.until_ready(host, timeout=TIMEOUT)
        await self.wait_for_new_code()

    async def deploy_through_power_failures(self) -> None:
        self.add_field()
        for _ in range(4):
            await self.world.kill(*FIRST_THREE)
            await self.world.start(*FIRST_THREE, **self.options)
            await asyncio.sleep(self.random.uniform(0, PHASE_SECONDS))
        await self.wait_for_new_code()

    async def split(self) -> None:
        node = self.world.servers[await self.leader()].node
        first = (await node.extension(Shards).splits.begin("shelves", 2)).first_child
        await self.wait(lambda: not node.machines.listed.is_splitting, "the end of the split")
        assert not node.machines.listed.cancelled_splits
        self.groups = [first, first + 1]

    # -- helpers

    def add_field(self) -> None:
        self.fields += 1
        last = "    marks: list[int] = field(default_factory=list)\n"
        added = "".join(f"    added_{number}: int = {number}\n" for number in range(self.fields))
        source = inspect.getsource(inspect.getmodule(Shelves)).replace(last, last + added)
        (self.world.files / f"{(name := f'wider_shelves_{self.fields}')}.py").write_text(source)
        importlib.invalidate_caches()
        sys.modules.pop(name, None)
        self.options["machine"] = importlib.import_module(name).Shelves

    async def wait_for_new_code(self) -> None:
        await self.world.until_ready(*FIRST_THREE, timeout=TIMEOUT)
        places = [(host, group) for host in FIRST_THREE for group in self.groups]
        await self.wait(
            lambda: not any(self.replica(*each).state.keeper.standby for each in places), "the switch"
        )
        assert {type(self.replica(*each).applier.machine) for each in places} == {self.options["machine"]}

    def replica(self, host, group=None):
        return self.world.servers[host].node.replica(self.groups[0] if group is None else group)

    async def leader(self) -> str:
        return (
            await self.wait(
                lambda: [host for host in FIRST_THREE if self.replica(host).raft.leads], "a leader"
            )
        )[0]

    async def wait(self, condition, what):
        return await until(condition, TIMEOUT, what=what, interval=0.1)


BEFORE_SPLIT = (
    ModelRun.restart_leader,
    ModelRun.flip_bits,
    ModelRun.deploy,
    ModelRun.diverge,
    ModelRun.wipe,
    ModelRun.restart_all,
    ModelRun.deploy_through_power_failures,
)
AFTER_SPLIT = (
    ModelRun.lose_records,
    ModelRun.diverge,
    ModelRun.deploy,
    ModelRun.wipe,
    ModelRun.restart_all,
    ModelRun.deploy_through_power_failures,
    ModelRun.flip_bits,
    ModelRun.restart_leader,
)


@pytest.mark.parametrize(
    "commands", [pytest.param(3_200, marks=pytest.mark.slow), pytest.param(100_000, marks=pytest.mark.accept)]
)
def test_random_commands_match_the_model(commands: int, tmp_path, monkeypatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    counts, disturbances = Counter[str](), (*BEFORE_SPLIT, ModelRun.split, *AFTER_SPLIT)

    async def scenario(world: HealingCluster) -> None:
        world.files = tmp_path
        await ModelRun(world, counts, commands // len(KEYS) // len(disturbances)).run(disturbances)

    with small_buffers(counts, buffer_bytes=1_500):
        run_healing(scenario)
    assert counts["succeeded"] + counts["failed"] == commands
    assert 0.22 < counts["failed"] / commands < 0.28
    assert counts[FILE_READS] > commands
