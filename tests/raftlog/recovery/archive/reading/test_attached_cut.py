"""Restores of spread topics from an archive that was written while transactions ran."""

import asyncio
from types import SimpleNamespace

import pytest

from raftlog import Archive
from raftlog.archive import ArchiveError
from raftlog.recovery.archive.moments import LATEST, Moment
from raftlog.recovery.archive.reading.history import MachineHistory
from raftlog.testing.loop import run
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Committed
from statemachines.topics.messages import Commit
from statemachines.topics.record_group import RecordGroup
from tests.integration.spreading.copier import copied_in, front_ends, spread_topics, start_restored
from tests.raftlog.recovery.archive.sim_archivers import SECOND, archiving, now
from tests.support.cluster import run_cluster
from tests.support.tally import Tally

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module", params=[Topics, pytest.param(Tally, marks=pytest.mark.slow)])
def recorded(request, tmp_path_factory):
    """An archive of six transactions in quick succession, an offset beyond its end, and a topic's deletion."""
    place = tmp_path_factory.mktemp("spread") / "archive"

    async def scenario(world):
        async with spread_topics(world) as copier, archiving(world, place):
            await copier.call(0, Topics.create, "doomed", 1, {})
            await copier.call(
                0, Topics.commit, "eager", "", -1, None, [Commit("in", 0, Committed(99, 0, ""))]
            )
            await asyncio.sleep(3)
            await copier.run(6)
            await copier.call(0, Topics.delete, "doomed")

    run_cluster(scenario, machine=request.param)
    return place, request.param


@pytest.fixture
def case(recorded, tmp_path):
    (place, first), notes, file = recorded, [], tmp_path / "backup"
    archive = Archive(place, on_note=notes.append)

    def restore(moment, *, is_cut=True, **options):
        if not is_cut:
            with pytest.raises(ArchiveError, match=r"no consistent cut.*--accept-torn"):
                archive.write_backup(file, moment, replace=True, **options)
        archive.write_backup(file, moment, replace=True, accept_torn=not is_cut, **options)
        assert any("no consistent cut" in note for note in notes) != is_cut, notes
        return run(copied_in(file, first, is_cut=is_cut), seed=1)

    def commands(name, method):
        return list(archive.commands(machine=name, method=method, answers=False))

    return SimpleNamespace(
        archive=archive, restore=restore, commands=commands, notes=notes, first=first, file=file
    )


@pytest.mark.parametrize("skew", [SECOND, -SECOND])
def test_record_groups_move_to_the_home_whatever_their_clocks_say(case, monkeypatch, skew):
    def locate(self, moment, original=MachineHistory.locate):
        return original(
            self, Moment(moment.time + skew * (-1) ** self.shard) if self.place.is_attached else moment
        )

    commit = case.commands("topics", "end_transaction")[2]
    monkeypatch.setattr(MachineHistory, "locate", locate)
    assert [case.restore(f"{side} {commit.id}") for side in ("before", "after")] == [2, 3]
    assert ["group eager in partition 0 of in" in note for note in case.notes] == [True]


def test_an_offset_beyond_the_end_pulls_in_no_later_records(case):
    commit = case.commands("topics", "end_transaction")[2]
    *_, last = case.archive.write_backup(case.file, f"after {commit.id}")
    with case.archive.at(f"before {last.before}", RecordGroup, name="topics.3") as past:
        assert {0: 3} in past.call(RecordGroup.ends).values()


@pytest.mark.parametrize("name, skew", [("topics.2", SECOND), ("topics.2", -SECOND), ("topics.3", SECOND)])
def test_the_home_moves_to_a_record_groups_command(case, monkeypatch, name, skew):
    append, home = case.commands(name, "append")[3], case.archive.history.choose(LATEST, "topics")
    monkeypatch.setattr(
        home, "locate", lambda moment: MachineHistory.locate(home, Moment(moment.time + skew))
    )
    assert case.restore(f"before {append.id}") == 3


@pytest.mark.parametrize(
    "name, limit, copied", [("topics.1", 10, 3), ("topics.3", 10, 3), ("topics.1", 0, 6)]
)
def test_the_home_moves_back_a_little_for_an_archive_that_ends_early(case, monkeypatch, name, limit, copied):
    history = case.archive.history.choose(LATEST, name)
    last = history.entry(int(case.commands(name, "append")[3].id.partition(":")[2].partition(".")[0]) - 1)
    spans = [history.catalog.spans()[-1]._replace(last=last.index, end=last.log_time)]
    monkeypatch.setattr(history.catalog, "spans", lambda: spans)
    monkeypatch.setattr(history.catalog, "last_contiguous", lambda index: last.index)
    monkeypatch.setattr("raftlog.recovery.archive.reading.consistent_cut.MAX_SKEW", limit * SECOND)
    assert case.restore(LATEST, is_cut=bool(limit)) == copied


def test_a_record_group_without_a_snapshot_moves_the_home_back_or_gets_a_warning(case, monkeypatch):
    del case.archive.history.machines[case.archive.history.choose(LATEST, "topics.3").group]
    case.archive.write_backup(case.file)
    assert ["to match what the archive has of topics.3" in note for note in case.notes] == [True]
    monkeypatch.setattr("raftlog.recovery.archive.reading.consistent_cut.MAX_SKEW", SECOND)
    assert case.restore(LATEST, is_cut=False) == 6


def test_an_undo_warns_and_never_brings_back_an_empty_topic(case):
    (delete,) = case.commands("topics", "delete")
    with pytest.raises(ArchiveError, match="partition 0 of the topic doomed would be empty"):
        case.restore(LATEST, without=[delete.id])
    assert case.restore(LATEST, without=[case.commands("topics.1", "append")[-1].id], is_cut=False) == 6


def test_names_select_the_home_or_one_record_group(case):
    assert len(case.commands("topics", "append")) == 3 * len(case.commands("topics.2", "append")) == 18
    with case.archive.at(LATEST, Topics) as past:
        assert [topic.name for topic in past.call(Topics.topics)] == ["out", "in"]
    with pytest.raises(ArchiveError, match=r"it has topics\.1 to topics\.3"):
        case.archive.at(LATEST, "topics.4")


def test_the_archive_of_a_restored_cluster_has_cuts_before_and_after_the_reset(case, tmp_path):
    async def scenario():
        world = await start_restored(case.file, case.first)
        await asyncio.sleep(15)  # the new cluster's clock starts before the backup's last entry
        async with archiving(world, tmp_path / "second"):
            await asyncio.sleep(5)
            before = now(world)
            async with front_ends(world, int(case.first is not Topics)) as copier:
                copier.copied = 3
                await copier.run(2)
        await world.stop()
        return before

    case.archive.write_backup(case.file, f"after {case.commands('topics', 'end_transaction')[2].id}")
    for moment, copied in ((run(scenario(), seed=1), 3), (LATEST, 5)):
        Archive(tmp_path / "second", on_note=case.notes.append).write_backup(case.file, moment, replace=True)
        assert run(copied_in(case.file, case.first), seed=1) == copied
    assert not any("no consistent cut" in note for note in case.notes)
