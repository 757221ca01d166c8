"""Which states a restore chooses: for state machines that must fit together, and without several commands."""

import asyncio
from pathlib import Path

import pytest

from raftlog import Archive, Machine, command
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.backup.reader import check_backup
from tests.integration.groups.machines import Notes, Purse, add_machine
from tests.raftlog.recovery.archive.sim_archivers import SECOND, archiving, count, now
from tests.support.cluster import SimulatedCluster, client_of, cluster_test


class Copies(Machine):
    """Counts lines of the state machine `notes`, and is ahead while it has more than `notes` has."""

    consistency_check = f"{__name__}:copies_ahead"
    after_undo = f"{__name__}:forget_copies"
    lines: int = 0

    @command
    def copy(self) -> None:
        self.lines += 1


def copies_ahead(name, pasts):
    if "notes" in pasts and pasts[name].state.lines > len(pasts["notes"].state.lines):
        yield name, "notes"


def forget_copies(name, copies, undone):
    if "notes" in undone:
        copies.lines = 0


async def archive_copy_before_its_note(world: SimulatedCluster, place: Path) -> Moment:
    """Return a moment at which group 0 is ahead of `notes`, and has added `purse` since it got ahead."""
    await add_machine(world, "notes", Notes)
    async with archiving(world, place), client_of(world, "c") as client:
        await client.call(Copies.copy)
        await add_machine(world, "purse", Purse)
        await asyncio.sleep(3)
        moment = now(world)
        await asyncio.sleep(1)
        await client.call(Notes.note, "late")
    return moment


@pytest.mark.medium
@cluster_test(machine=Copies)
async def test_a_machine_is_left_out_when_group_0_goes_back_to_before_its_add(
    world: SimulatedCluster, tmp_path
) -> None:
    moment = await archive_copy_before_its_note(world, tmp_path / "archive")
    machines = Archive(tmp_path / "archive").write_backup(tmp_path / "backup", moment)
    assert [each.name for each in machines[1:]] == ["notes"]
    assert check_backup(tmp_path / "backup").header.groups == (0, 1)


@pytest.mark.medium
@cluster_test(machine=Copies)
async def test_the_command_that_names_the_moment_stays_and_the_others_catch_up(
    world: SimulatedCluster, tmp_path
) -> None:
    await archive_copy_before_its_note(world, tmp_path / "archive")
    archive = Archive(tmp_path / "archive")
    (copy,) = archive.commands(machine=Copies, method="copy")
    copies, notes = archive.write_backup(tmp_path / "backup", f"after {copy.id}")
    with archive.at(f"before {copies.before}", Copies) as past:
        assert past.state.lines == 1
    with archive.at(f"before {notes.before}", Notes) as past:
        assert past.state.lines == ["late"]


@pytest.mark.medium
@cluster_test()
async def test_the_order_in_which_omitted_commands_are_named_does_not_matter(
    world: SimulatedCluster, tmp_path
) -> None:
    async with archiving(world, tmp_path / "archive", snapshot_every=2 * SECOND):
        await count(world, 5)
    archive = Archive(tmp_path / "archive")
    first, *_, last = (each.id for each in archive.commands(answers=False))
    for name, without in (("ascending", [first, last]), ("descending", [last, first])):
        with pytest.warns(UserWarning, match="3 of the later commands"):
            (restored,) = Archive(tmp_path / "archive").write_backup(tmp_path / name, without=without)
        assert [(each.was, each.now) for each in restored.differences.changed] == [
            ("2", "1"),
            ("3", "2"),
            ("4", "3"),
        ]
    assert (tmp_path / "ascending").read_bytes() == (tmp_path / "descending").read_bytes()


@pytest.mark.medium
@cluster_test(machine=Copies)
async def test_a_machine_learns_which_others_lost_commands(
    world: SimulatedCluster, tmp_path, monkeypatch
) -> None:
    await archive_copy_before_its_note(world, tmp_path / "archive")
    archive, written = Archive(tmp_path / "archive"), []
    monkeypatch.setattr(
        "raftlog.recovery.archive.archive.write_cut",
        lambda cut, *_, **__: written.append(cut.pasts[0].state.lines),
    )
    (note,) = archive.commands(machine=Notes, method="note")
    for without in ([], [note.id]):
        archive.write_backup(tmp_path / "backup", without=without)
    assert written == [1, 0]
