"""Backups and salvages at every stage of a split, and restores with more shards."""

import asyncio
import json
from functools import partial

import pytest

from raftlog.machine.routing.naming import spec_of_class
from raftlog.recovery.archive.resharding import multiply_shards
from raftlog.recovery.backup.format import BackupRefused
from raftlog.recovery.backup.online import BackupOptions
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.salvage import CannotSalvage, salvage
from raftlog.util.clock import SystemClock
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, offline_node_of
from tests.support.cluster import cluster_test, leader_of, run_cluster
from tests.support.placement import add_placed, begin_split, group_list, hosts_of, split_machine
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.splitting import (
    STUCK,
    Visits,
    copy_directory,
    finish_split,
    restored_counts,
    seals_of,
    split_half,
    visit,
    without_builders,
)
from tests.support.tally import Tally

pytestmark = pytest.mark.medium


def salvaged(directory, first=Tally, **options):
    async def main():
        offline, clock = await offline_node_of(directory), SystemClock()
        await salvage(
            directory, offline, file, machine=first, load_machine=lambda group: Visits, clock=clock, **options
        )

    file = directory.with_suffix(".salvaged")
    asyncio.run(main())
    return file


@pytest.fixture(scope="module")
def stages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("stages")

    async def scenario(world):
        async def save(stage):
            await back_up_to(SimNodes(world), folder / f"{stage}.latest", BackupOptions(latest=True))
            await copy_directory(world.hosts[2], folder / stage)
            await back_up_to(SimNodes(world), folder / f"{stage}.online")

        await add_placed(world, "visits", Visits, shards=2)
        await visit(world)
        await visit(world, users=STUCK)
        with without_builders():
            await begin_split(world, "visits", 4)
            await until(lambda: all(seals_of(world, 1)))
            await save("sealed")
        await until(lambda: group_list(world).splits[0].seals, 60, interval=0.1)
        await split_half(world)
        await save("half")
        await finish_split(world)
        await save("finished")

    run_cluster(scenario)
    return folder


@pytest.mark.parametrize("kind", ["online", "latest", "salvaged"])
@pytest.mark.parametrize("stage, shards", [("sealed", 2), ("half", 4), ("finished", 4)])
def test_every_stage_of_a_split_restores_each_key_once(stages, stage, shards, kind):
    file = salvaged(stages / stage) if kind == "salvaged" else stages / f"{stage}.{kind}"
    assert restored_counts(file) == (shards, {1})


@cluster_test()
async def test_a_backup_starts_over_if_a_parent_releases_its_state(world, tmp_path):
    [parent] = await add_placed(world, "visits", Visits)

    class Nodes(SimNodes):
        async def snapshot(self, address, group, **options):
            if group == parent:
                await split_machine(world, "visits", 2)
                await until(lambda: all(seal.is_released for seal in seals_of(world, parent)))
            return await super().snapshot(address, group, **options)

    backup = await back_up_to(Nodes(world), tmp_path / "b")
    assert [group.name for group in backup.groups[1:]] == ["visits~1", "visits.0", "visits.1"]


def test_a_salvage_builds_children_that_the_survivor_lacks_from_their_parent(tmp_path):
    async def scenario(world):
        await visit(world)
        survivor = next(host for host in world.hosts if host is not leader_of(world))
        survivor.node.machines._reconcile = lambda listed: asyncio.Event().wait()
        groups = await split_machine(world, "visits", 2)
        await until(lambda: all(seal.is_released for seal in seals_of(world, 0)))
        assert survivor not in hosts_of(world, groups[0])
        await copy_directory(survivor, tmp_path / "voter")
        other = next(host for host in world.hosts if not group_list(world).is_on(groups[0], host.id))
        # As in a crash: a clean stop drops the outdated keys of children that belong on other nodes.
        other.node.replica(0).state.snapshot_before_stop = partial(asyncio.sleep, 0)
        await copy_directory(other, tmp_path / "other")

    run_cluster(scenario, machine=Visits, nodes=4)
    assert restored_counts(salvaged(tmp_path / "voter", Visits)) == (2, {1})
    with pytest.raises(CannotSalvage, match=r"no current replica of visits\.0"):
        salvaged(tmp_path / "other", Visits)
    assert restored_counts(salvaged(tmp_path / "other", Visits, accept_loss=["visits"])) == (2, {1})


def multiplied(file, target, **shards):
    asyncio.run(
        multiply_shards(file, check_backup(file), target, shards, classes={"visits": Visits, "tally": Tally})
    )
    return target


def test_a_restore_multiplies_the_shards_equally_on_every_node(stages, tmp_path):
    one, other = (multiplied(stages / "finished.online", tmp_path / name, visits=8) for name in "ab")
    assert one.read_bytes() == other.read_bytes()
    assert restored_counts(one) == (8, {1})


def test_a_restore_shards_the_first_state_machine(tmp_path, monkeypatch):
    async def scenario(world):
        await visit(world)
        await asyncio.sleep(2)
        await back_up_to(SimNodes(world), tmp_path / "b")

    run_cluster(scenario, machine=Visits)
    assert restored_counts(multiplied(tmp_path / "b", tmp_path / "more", visits=5)) == (5, {1})

    monkeypatch.syspath_prepend(tmp_path)  # commands change the path, and this restores it
    words = "restore", tmp_path / "b", "--data-dir", tmp_path / "node", "--shards", "visits=2"
    assert "name its class with --machine" in raftlog(*words).err
    result = raftlog(*words, "--machine", spec_of_class(Visits), "--json")
    assert [group["name"] for group in json.loads(result.out)["groups"]] == [
        "visits~1",
        "visits.0",
        "visits.1",
    ]


@pytest.mark.parametrize(
    "stage, shards, problem",
    [
        ("finished", {"visits": 6}, "choose 8, 12, 16"),
        ("finished", {"carts": 2}, "it has: tally, visits"),
        ("finished", {"tally": 2}, "Tally"),
        ("half", {"visits": 8}, "restore it without --shards"),
        ("sealed", {"visits": 6}, "visits.1 cannot be divided: .*does not divide"),
    ],
)
def test_an_impossible_multiplication_leaves_no_file(stages, tmp_path, stage, shards, problem):
    with pytest.raises(BackupRefused, match=problem):
        multiplied(stages / f"{stage}.online", tmp_path / "more", **shards)
    assert not list(tmp_path.iterdir())
