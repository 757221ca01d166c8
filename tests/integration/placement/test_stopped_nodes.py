"""Salvage and inspection of data directories that have only some of the groups."""

import asyncio
import json
from itertools import groupby

import pytest

from raftlog import check_upgrade
from raftlog.shards.extension import Shards
from raftlog.testing.loop import run
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, restored
from tests.support.cluster import run_cluster
from tests.support.placement import add_placed, hosts_of, increment, wait_until_balanced
from tests.support.processes import raftlog, succeed
from tests.support.tally import Tally

WIDE, SINGLE = 1, 2


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Copies of directories, and a backup from the time when both groups had counted to 2. They now count 3.

    `wide` is on all three nodes. `single` counted to 1 on the first node, of which `outdated` is a copy. It then moved
    to the node `left`, and back to the first node, `returned`.
    """
    folder = tmp_path_factory.mktemp("stopped")

    async def copy(host, name):
        await asyncio.sleep(0.5)
        await host.stop()
        (folder / name).mkdir()
        for file in await host.disk.names():
            (folder / name / file).write_bytes(await host.disk.read(file, 0, await host.disk.size(file)))
        await host.start()

    async def scenario(world):
        async def count():
            for group in (WIDE, SINGLE):
                await increment(world, group)

        async def move_to(host):
            listed, placer = await first.node.machines.changeable_list(), first.node.extension(Shards).placer
            moved = listed.placement_of(SINGLE).moved_to([host.id], listed.changes + 1)
            await placer._commit(listed, listed.policy, {SINGLE: moved})
            await wait_until_balanced(world)
            await asyncio.sleep(0.5)

        await add_placed(world, "wide", Tally)
        await add_placed(world, "single", Tally, replicas=1)
        [first] = hosts_of(world, SINGLE)
        second = next(host for host in world.hosts if host is not first)
        await count()
        await copy(first, "outdated")
        await asyncio.sleep(3)
        await move_to(second)
        await count()
        await back_up_to(SimNodes(world), folder / "earlier")
        await move_to(first)
        await count()
        await copy(first, "returned")
        await copy(second, "left")

    run_cluster(scenario)
    return folder


@pytest.fixture(autouse=True)
def in_folder(folder, monkeypatch):
    async def no_member_runs(survivors, tls):
        """The simulated addresses must not be dialed."""

    monkeypatch.setattr("raftlog.recovery.commands.salvage._require_members_stopped", no_member_runs)
    monkeypatch.syspath_prepend(folder)  # commands change the path, and this restores it
    monkeypatch.chdir(folder)


def salvage(words, *more):
    return raftlog("salvage", *words.split(), "--machine", "tests.support.tally:Tally", *more)


@pytest.mark.parametrize(
    "words, coverage, counts",
    [
        ("left --with returned", ["complete", "complete"], [3, 3]),
        ("outdated --with returned --with-backup earlier", ["minority", "complete"], [3, 3]),
        ("left --with-backup earlier", ["minority", "missing"], [3, 2]),
        ("left --accept-loss single", ["minority", "missing"], [3, 0]),
        ("left --with outdated --accept-loss single", ["complete", "outdated"], [3, 1]),
        ("left --with outdated --with-backup earlier", ["complete", "outdated"], [3, 2]),
    ],
)
def test_salvage_takes_the_best_source_of_each_group(tmp_path, words, coverage, counts):
    result = salvage(words, "--to", tmp_path / "saved", "--json")
    assert result.code == 0, result
    assert [group["coverage"] for group in json.loads(result.out)["placed"]] == coverage

    async def restored_counts():
        world = await restored(tmp_path / "saved", 1)
        await world.start()
        found = [await increment(world, group) - 1 for group in (WIDE, SINGLE)]
        await world.stop()
        return found

    assert run(restored_counts(), seed=1) == counts


@pytest.mark.parametrize(
    "words, loss", [("left", "MISSING"), ("left --with outdated --accept-loss wide", "may be far OUTDATED")]
)
def test_salvage_names_a_lost_group_and_writes_nothing(tmp_path, words, loss):
    assert f"single: {loss}" in salvage(words).out
    result = salvage(words, "--to", tmp_path / "saved")
    assert result.code == 1
    assert "no current replica of single" in result.err
    assert not list(tmp_path.iterdir())


def test_log_distinguishes_deleted_replicas():
    output = succeed("log", "verify", "left")
    assert "stored on other nodes only: single" in output
    assert "begun at the next start" not in output
    for directory, phases in [("outdated", [None]), ("left", ["deleted"]), ("returned", ["deleted", None])]:
        records = map(json.loads, raftlog("log", "dump", directory, "--json").out.splitlines())
        marks = (
            record.get("replica")
            for record in records
            if record["kind"] == "entry" and record["group"] == SINGLE
        )
        assert [mark for mark, _ in groupby(marks)] == phases


def test_tools_say_that_a_directory_has_no_replica():
    assert "has no replica of single" in raftlog("skip", "left", "3.0", "--machine", "single").error
    with pytest.raises(LookupError, match="left has no replica of single"):
        check_upgrade(Tally, Tally, backup="left", machine="single")
