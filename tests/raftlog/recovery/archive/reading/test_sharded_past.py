"""Reading, restoring and pruning the archive of a sharded state machine."""

import asyncio
import json
import shutil
from types import SimpleNamespace

import pytest

from raftlog import Archive, CallFailed, query
from raftlog.archive import ArchiveError, Past
from raftlog.core.entry import Command
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.shard_key import shard_of_key
from raftlog.machine.state_machine import MACHINE
from raftlog.recovery.archive.moments import time_text
from raftlog.recovery.archive.reading.comparison import Differences
from raftlog.recovery.archive.writing.retention import KeepRule
from raftlog.recovery.backup.reader import check_backup
from statemachines.kv import KeyValue
from tests.integration.groups.machines import remove_machine
from tests.raftlog.recovery.archive.sim_archivers import Archiver, damage_in, now, run_once
from tests.support.cluster import cluster_test, submit
from tests.support.placement import add_placed, group_leader
from tests.support.processes import raftlog, succeed
from tests.support.tally import Tally

pytestmark = pytest.mark.medium

SHARDS = 3
KEYS = [f"k{number:02}" for number in range(12)]
HOME = shard_of_key("k00", SHARDS)
FOREIGN = next(key for key in KEYS if shard_of_key(key, SHARDS) != HOME)


class Carts(KeyValue):
    @query
    def is_empty(self) -> bool:
        """A query with neither a shard key nor `merge`."""
        return not self.count()


async def put_all(world, groups, value):
    """Write all keys, and return the moment afterwards."""
    for key in KEYS:
        group = groups[shard_of_key(key, len(groups))]
        command = Command(0, 0, 0, MACHINE, KeyValue.version, encode_call(KeyValue.put, key, value))
        [result] = await submit(group_leader(world, group).node, (command,), group).wait()
        decode_result(KeyValue.put, result)
        await asyncio.sleep(0.02)
    moment = now(world)
    await asyncio.sleep(0.02)
    return moment


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    sample = SimpleNamespace(place=tmp_path_factory.mktemp("archive"))

    @cluster_test()
    async def write(world):
        sample.before = now(world)
        await asyncio.sleep(1)
        groups = await add_placed(world, "carts", Carts, shards=SHARDS, replicas=1)
        sample.old = await put_all(world, groups, b"old")
        await put_all(world, groups, b"new")
        await run_once(world, sample.place)

    write()
    return sample


def test_a_query_rebuilds_only_its_shard_or_merges_all_shards(sample):
    with Archive(sample.place).at(sample.old, KeyValue) as past:
        assert (past.call(KeyValue.get, "k00").value, list(past.opened)) == (b"old", [HOME])
        assert [(item.key, item.value) for item in past.call(KeyValue.scan).items] == [
            (k, b"old") for k in KEYS
        ]
        assert past.log_time == max(shard.log_time for shard in past.opened.values())


def test_requests_that_would_give_a_partial_result_are_rejected(sample):
    archive = Archive(sample.place)
    with archive.at("latest", "carts") as past:
        with pytest.raises(ArchiveError, match=r"name one of carts\.0 to carts\.2"):
            _ = past.state
        with pytest.raises(CallFailed, match="no shard key"):
            past.call(Carts.is_empty)
    with (
        archive.at("latest", f"carts.{HOME}") as past,
        pytest.raises(CallFailed, match="the key is in shard"),
    ):
        past.call(KeyValue.get, FOREIGN)
    for moment, name, reason in (
        ("latest", "carts.3", "no shard 'carts.3'"),
        ("before 3.0", "carts", "each may have a command 3.0"),
        ("before carts:3.0", "", "each may have a command"),
        (sample.before, "carts", "no entry yet"),
    ):
        with pytest.raises(ArchiveError, match=reason):
            archive.at(moment, name)
    with pytest.raises(ArchiveError, match="a search needs a query with one key"):
        archive.find("carts", lambda past: past.call(KeyValue.count))


def test_commands_are_merged_and_replayed_across_shards(sample, tmp_path):
    archive = Archive(sample.place)
    commands = list(archive.commands(machine="carts"))
    assert [command.arguments["key"] for command in commands] == KEYS * 2
    assert archive.replay("carts", sample.old).commands == len(KEYS)
    without = [commands[KEYS.index(key)].id for key in ("k00", FOREIGN)]
    separately = sum(archive.replay(without=[id]).commands for id in without)
    assert archive.replay(without=without).commands == separately > 0
    restored = archive.write_backup(tmp_path / "backup", without=without)
    assert sum(machine.differences.commands for machine in restored if machine.differences) == separately
    assert [machine.differences.count for machine in restored if machine.differences] == [0, 0]


def test_the_differences_of_shards_add_up():
    total = Differences(machine="carts", count=2, failing=1)
    total.include(Differences(machine="carts.1", count=3, failing=2))
    assert (total.count, total.failing) == (5, 3)


def test_the_command_line_routes_by_key(sample):
    place = "--in", sample.place
    assert succeed("at", "latest", *place, "kv", "count").split()[0] == "12"
    assert succeed("at", "latest", *place, "kv", "range").count("k0") == 10
    found = json.loads(succeed("history", "find", *place, "--json", "kv", "get", FOREIGN))
    assert (found["before"], found["command"]["arguments"]["key"]) == ("old", FOREIGN)
    before = f"before {found['command']['id']}"
    assert [succeed("at", before, *place, "kv", "get", key).strip() for key in ("k00", FOREIGN)] == [
        "new",
        "old",
    ]
    assert succeed("at", before, *place, "call", "count").strip() == "12"


def test_a_restore_opens_one_shard_at_a_time(sample, tmp_path, monkeypatch):
    opened, counts, enter = [], [], Past.__enter__

    def counting_enter(past):
        opened.append(enter(past))
        counts.append(sum(each.history.place.is_numbered and hasattr(each, "applier") for each in opened))
        return past

    monkeypatch.setattr(Past, "__enter__", counting_enter)
    restored = Archive(sample.place).write_backup(tmp_path / "backup", sample.old)
    assert counts == [0, 1, 1, 1]
    groups = check_backup(tmp_path / "backup").groups[1:]
    assert [machine.before for machine in restored[1:]] == [
        f"carts.{shard}:{group.last.index + 1}.0" for shard, group in enumerate(groups)
    ]


def reject_new_value(name, pasts):
    if (item := pasts[f"carts.{HOME}"].call(KeyValue.get, "k00")) and item.value == b"new":
        yield f"carts.{HOME}", name


def test_a_consistency_check_can_move_a_shard_back(sample, tmp_path, monkeypatch):
    archive = Archive(sample.place, checked=False)
    monkeypatch.setattr(Tally, "consistency_check", f"{__name__}:reject_new_value")
    [_, second] = archive.commands(machine="carts", text="k00")
    assert archive.write_backup(tmp_path / "backup")[1 + HOME].before == second.id


def test_a_lost_shard_is_never_taken_for_an_empty_shard(sample, tmp_path):
    place, notes = shutil.copytree(sample.place, tmp_path / "archive"), []
    shutil.rmtree(place / f"groups/{1 + HOME}")
    assert damage_in(place)
    shutil.rmtree(place / "marks")
    archive = Archive(place, on_note=notes.append)
    with archive.at("latest", "carts") as past:
        assert past.call(KeyValue.get, FOREIGN).value == b"new"
        with pytest.raises(ArchiveError, match=f"carts.{HOME}"):
            past.call(KeyValue.count)
    archive.write_backup(tmp_path / "backup")
    assert any("carts is incomplete" in note for note in notes)


def test_forget_takes_a_state_machine_or_a_shard(sample, tmp_path):
    place = shutil.copytree(sample.place, tmp_path / "archive")
    forget = "archive", "forget", place, "--yes", "--machine"

    def groups_with_entries():
        return sorted({file.parent.parent.name for file in place.glob("groups/*/entries/*")})

    assert "needs all its shards" in raftlog(*forget, "carts.1").err
    succeed(*forget, "carts.1", "--until", time_text(sample.old.time))
    assert (groups_with_entries(), damage_in(place)) == (["0", "1", "3"], [])
    succeed(*forget, "carts")
    assert groups_with_entries() == ["0"]
    assert [machine.before for machine in Archive(place).write_backup(tmp_path / "backup")[1:]] == [
        ""
    ] * SHARDS


@cluster_test(nodes=1)
async def test_many_shards_are_removed_and_their_name_is_reused(world, tmp_path):
    groups = await add_placed(world, "carts", KeyValue, shards=10, replicas=1)
    await run_once(world, tmp_path)
    old = await put_all(world, groups, b"old")
    await remove_machine(world, "carts")
    new = await put_all(world, await add_placed(world, "carts", KeyValue, shards=2, replicas=1), b"new")
    await run_once(world, tmp_path)
    archive = Archive(tmp_path, on_note=lambda text: None)
    for moment, value in ((old, b"old"), (new, b"new")):
        with archive.at(moment, "carts") as past:
            assert [item.value for item in past.call(KeyValue.scan).items] == [value] * len(KEYS)
    assert len(list(archive.commands(machine="carts", answers=False))) == 2 * len(KEYS)


@cluster_test(nodes=2)
async def test_retention_and_leaving_out_apply_to_all_shards(world, tmp_path):
    groups = await add_placed(world, "carts", KeyValue, shards=2, replicas=1)
    options = {"keep": (KeepRule.parse("1min"),), "snapshot_every": 1_000_000}
    for value in (b"old", b"new"):
        moment = await put_all(world, groups, value)
        await asyncio.sleep(2)
        await run_once(world, tmp_path, **options)
    await asyncio.sleep(65)
    await run_once(world, tmp_path, **options)
    archive = Archive(tmp_path)
    assert all(archive.history.machines[group].catalog.snapshots[0].last for group in groups)
    with archive.at(moment, "carts") as past:
        assert (past.call(KeyValue.count), damage_in(tmp_path)) == (len(KEYS), [])
    mark = await run_once(world, tmp_path, leave_out=frozenset({"carts"}))
    assert [group for group in sorted(mark.groups) if mark.groups[group].left_out] == groups
    with pytest.raises(ArchiveError, match=r"carts.0 is a part of a state machine: name carts as a whole$"):
        await run_once(world, tmp_path, leave_out=frozenset({"carts.0"}))


@cluster_test()
async def test_a_shard_whose_archived_log_ends_early_is_named(world, tmp_path):
    groups = await add_placed(world, "carts", Carts, shards=SHARDS, replicas=1)
    await put_all(world, groups, b"old")
    archiver = Archiver(world, tmp_path / "a").start()
    await asyncio.sleep(5)
    await group_leader(world, groups[1]).crash()
    await asyncio.sleep(25)
    await archiver.kill()
    for read in (
        lambda archive: list(archive.commands(machine="carts")),
        lambda archive: list(archive.commands(until=now(world), machine="carts")),
        lambda archive: archive.write_backup(tmp_path / "b"),
    ):
        notes = []
        read(Archive(tmp_path / "a", on_note=notes.append))
        [note] = notes
        assert note.startswith("carts.1 is archived only up to ")
