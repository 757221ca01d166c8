"""What is done with an archive: looking, listing, finding, running again, restoring; and with a damaged one."""

import asyncio
import shutil
import subprocess
from pathlib import Path

import pytest

from raftlog import Archive, CallFailed, Machine, MachineError, command, query
from raftlog.archive import ArchiveDamaged, ArchiveError, NotArchived, ReplayFailed
from raftlog.core.entry import Command
from raftlog.machine.calls import encode_call
from raftlog.recovery.archive.files.encryption import Keys, WrongKey, new_key
from raftlog.recovery.backup.reader import check_backup
from raftlog.testing.loop import run
from raftlog.testing.network import NetworkConditions
from statemachines.kv import KeyValue
from tests.raftlog.recovery.archive.samples import SAMPLE_ARCHIVE
from tests.raftlog.recovery.archive.sim_archivers import SECOND, Archiver, archiving, counted, damage_in
from tests.support.cluster import (
    SimulatedCluster,
    add,
    cluster_test,
    leader_of,
    node_of,
    submit,
    wait_for_leader,
)
from tests.support.seeds import sampled


class SoldOut(MachineError):
    item: str


class Shop(Machine):
    stock: int = 0
    steps: int = 0

    @command
    def add(self, count: int) -> int:
        self.steps += 1
        self.stock += count
        return self.stock

    @command(errors=[SoldOut])
    def sell(self, item: str) -> int:
        if not self.stock:
            raise SoldOut(item)
        self.steps += 1
        self.stock -= 1
        return self.stock

    @query
    def left(self) -> int:
        return self.stock


class Generous(Shop):
    name = "Shop"

    @command
    def add(self, count: int) -> int:
        return Shop.add(self, count + (count == 7))


SIZES = [1, 1, 150, 2, *[1] * 140, 3]
"""Commands in each entry that adds 2. Before them come `add(7)` and eight `sell`, in one entry."""


@pytest.fixture(scope="module")
def shop(tmp_path_factory) -> Path:
    place = tmp_path_factory.mktemp("shop")

    async def fill() -> None:
        world = SimulatedCluster(1, machine=Shop, weather=NetworkConditions())
        await world.start()
        await wait_for_leader(world)
        first = [encode_call(Shop.add, 7), *[encode_call(Shop.sell, "tea\x1b[2J")] * 8]
        async with archiving(world, place, snapshot_every=4 * SECOND):
            for bodies in (first, *([encode_call(Shop.add, 2)] * each for each in SIZES)):
                await submit(
                    node_of(leader_of(world)), [Command(0, 0, 0, 1, 1, each) for each in bodies]
                ).wait()
                await asyncio.sleep(1.1 if len(bodies) > 2 else 0.05)
        await world.stop()

    run(fill())
    return place


def ids(place: Path) -> list[str]:
    return [each.id for each in Archive(place).commands(answers=False)]


@pytest.mark.medium
def test_commands_are_listed_with_arguments_and_answers(shop) -> None:
    archive, every = Archive(shop), ids(shop)
    found = list(archive.commands(f"after {every[0]}", f"before {every[10]}"))
    assert [each.id for each in found] == every[1:10]
    assert [(each.method, each.arguments, each.outcome, each.answer) for each in found[-3:]] == [
        ("sell", {"item": "tea\x1b[2J"}, "ok", 0),
        ("sell", {"item": "tea\x1b[2J"}, "error", {"error": "SoldOut", "item": "tea\x1b[2J"}),
        ("add", {"count": 2}, "ok", 2),
    ]
    assert len(list(archive.commands(method="Shop.SELL"))) == len(list(archive.commands(text="TEA"))) == 8


def test_the_state_between_two_commands_of_one_entry_can_be_read_and_restored(shop, tmp_path) -> None:
    archive, every = Archive(shop), ids(shop)
    with archive.at(f"before {every[3]}", Shop) as past:
        assert (past.state.stock, past.state.left(), past.call(Shop.left)) == (5, 5, 5)
        with pytest.raises(CallFailed, match="read-only"):
            past.call(Shop.add, 1)
    for name, moment in (("a", f"before {every[3]}"), ("b", f"after {every[2]}"), ("c", f"after {every[3]}")):
        archive.write_backup(tmp_path / name, moment)
        check_backup(tmp_path / name)
    assert (tmp_path / "a").read_bytes() == (tmp_path / "b").read_bytes() != (tmp_path / "c").read_bytes()
    with pytest.raises(NotArchived, match="that entry has 9"):
        archive.at(f"before {every[0].rpartition('.')[0]}.9")


@pytest.mark.medium
@pytest.mark.parametrize(
    "steps", sampled([1, 2, 8, 9, 10, 11, 12, 75, 160, 161, 163, 250, 302, 303, 305], [1, 10, 161, 305])
)
def test_the_search_finds_what_a_walk_through_all_commands_does(shop, steps) -> None:
    archive = Archive(shop)
    changing = [each for each in archive.commands() if each.outcome == "ok"]
    assert archive.find(Shop, lambda past: past.state.steps >= steps) == changing[steps - 1]


def test_the_search_finds_a_state_that_came_and_went_between_two_snapshots(shop) -> None:
    archive = Archive(shop)
    found = archive.find(Shop, lambda past: not 200 <= past.state.steps < 210)
    assert found.answer == 2 * (210 - 8)
    assert archive.find(Shop, lambda past: True) is None
    with pytest.raises(ArchiveError, match="does not hold at latest"):
        archive.find(Shop, lambda past: False)


def test_without_one_command_what_came_after_it_stays(shop, tmp_path) -> None:
    archive, every = Archive(shop), ids(shop)
    found = archive.replay(without=[every[6]])
    assert [(each.command.id, each.was, each.now) for each in found.changed] == [
        (every[7], "0", "1"),
        (every[8], "the error SoldOut", "0"),
    ]
    assert found.parts == []
    assert archive.replay(without=[every[0]]).failing == 7
    with pytest.warns(UserWarning, match="of 1 of the later commands of shop, and makes 0 fail"):
        [restored] = archive.write_backup(tmp_path / "b", without=[every[-2]])
    assert (restored.differences.count, restored.differences.parts) == (1, ["steps", "stock"])
    with pytest.raises(ArchiveError, match="not a command from before that moment"):
        archive.write_backup(tmp_path / "c", f"before {every[3]}", without=[every[3]])


@cluster_test(machine=KeyValue)
async def test_an_undo_keeps_the_versions_of_other_keys(world: SimulatedCluster, tmp_path) -> None:
    updates = [encode_call(KeyValue.set_if_version, "visits", version, b"") for version in (0, 2, 3)]
    bodies = [encode_call(KeyValue.put, "color", b"mistake"), *updates]
    async with archiving(world, tmp_path / "a"):
        await submit(node_of(leader_of(world)), [Command(0, 0, 0, 1, 1, each) for each in bodies]).wait()
        await asyncio.sleep(2)
    archive = Archive(tmp_path / "a")
    mistake, *later = archive.commands()
    assert [each.answer for each in later] == [2, 3, 4]
    assert archive.replay(without=[mistake.id]).count == 0


def test_a_class_that_answers_otherwise_than_the_cluster_did_is_found_out(shop) -> None:
    moment = f"before {ids(shop)[12]}"
    with (
        pytest.raises(ReplayFailed, match="returns different results than it did in the cluster"),
        Archive(shop).at(moment, Generous),
    ):
        pass
    with Archive(shop, checked=False).at(moment, Generous) as past:
        assert past.state.stock == 6


@pytest.mark.medium
@pytest.mark.parametrize("harm", ["flip", "cut", "empty", "remove"])
def test_each_damaged_or_missing_file_is_named_and_no_wrong_state_is_given(shop, tmp_path, harm) -> None:
    shutil.copytree(shop, tmp_path, dirs_exist_ok=True)
    moments, named = ["latest", f"before {ids(shop)[200]}"], 0

    def stocks() -> list[int]:
        archive, found = Archive(tmp_path, on_note=lambda text: None), []
        for moment in moments:
            with archive.at(moment, Shop) as past:
                found.append(past.state.stock)
        return found

    right = stocks()
    for file in sorted(tmp_path.glob("groups/0/*/*")):
        content = file.read_bytes()
        middle = len(content) // 2
        flipped = content[:middle] + bytes([content[middle] ^ 4]) + content[middle + 1 :]
        file.unlink()
        if harm != "remove":
            file.write_bytes({"flip": flipped, "cut": content[:-3], "empty": b""}[harm])
        said = " ".join(damage_in(tmp_path))
        assert file.name in said or (harm == "remove" and "/entries/, before" in said), file
        try:
            assert stocks() == right
        except ArchiveDamaged:
            named += 1
        except NotArchived:
            assert harm == "remove"
        file.write_bytes(content)
    assert named


@pytest.mark.medium
@cluster_test()
async def test_an_encrypted_archive_is_written_without_the_secret_and_read_by_age(
    world: SimulatedCluster, tmp_path
) -> None:
    (secret, public), place, key = new_key(), tmp_path / "archive", tmp_path / "key"
    for _ in range(2):
        async with archiving(world, place, Keys([public]), snapshot_every=2 * SECOND):
            await add(world, 2)
    with pytest.raises(ArchiveError, match="is encrypted: give its public key"):
        await Archiver(world, place).start().task
    files = [each for kind in ("entries", "parts") for each in place.glob(f"groups/0/{kind}/*")]
    assert {each.read_bytes()[:21] for each in files} == {b"age-encryption.org/v1"}
    key.write_text(f"\ufeff# a comment\r\n{new_key()[0]}\r\n", encoding="utf-8")
    for archive, says in ((Archive(place), "--key"), (Archive(place, key=key), "for another key")):
        with pytest.raises(WrongKey, match=says):
            counted(archive, "latest")
    key.write_text(key.read_text(encoding="utf-8") + secret.lower(), encoding="utf-16")
    assert (counted(Archive(place, key=key), "latest"), damage_in(place, key=key)) == (4, [])
    if shutil.which("age") and shutil.which("zstd"):
        key.write_text(secret)
        plain = subprocess.run(
            f"age -d -i key < {files[0]} | zstd -d", shell=True, cwd=tmp_path, capture_output=True, check=True
        )
        assert b"entries" in plain.stdout
    files[0].write_bytes(files[0].read_bytes()[:-1])
    assert files[0].name in damage_in(place, key=key)[0]


@pytest.mark.usefixtures("archived_tally")
def test_an_archive_of_format_1_opens() -> None:
    archive = Archive(SAMPLE_ARCHIVE)
    assert [(each.method, each.answer) for each in archive.commands()] == [("add", 1), ("add", 2), ("add", 3)]
    assert counted(archive, "latest") == 3
