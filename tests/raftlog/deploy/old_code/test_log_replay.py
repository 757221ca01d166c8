"""A replay outside a node gives each entry to its own code, and says what it could not verify."""

import importlib
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from raftlog.core.deployment import MARK, Record, Switch, encode_record
from raftlog.core.entry import Command, CommandId, Entry, EntryKind, create_entry, encode_commands
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.deploy.old_code.log_replay import UNCHECKED, DigestsDiffer, LogReplay, OldCodes
from raftlog.deploy.old_code.source_store import SourceStore, find_stored_code
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.machine.code.sources import code_of
from raftlog.machine.optional.undo import OriginalRun

SOURCE = """
import os
from datetime import timedelta
from raftlog import Context, Machine, command

class Points(Machine):
    total: int = 0
    {more}

    @command
    def add(self, count: int) -> int:
        self.total += count * {rate}
        return {result}

    @command
    def add_later(self, context: Context) -> None:
        context.call_after(timedelta(milliseconds=1), Points.add, 1)

    @command
    def add_bonus(self) -> None:
        self.total += int(os.environ.get("REPLAY_BONUS", 0))
"""
VERSIONS = {
    "one": {"rate": 1},
    "ten": {"rate": 10},
    "hundred": {"rate": 100},
    "reworded": {"rate": "(2 - 1)"},
    "extended": {"rate": 1, "more": "note: str = ''"},
    "same_results": {"rate": 2, "result": "self.total // 2"},
}


@pytest.fixture(scope="module")
def directory(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("data")


@pytest.fixture(scope="module")
def classes(directory, tmp_path_factory) -> Iterator[dict[str, type]]:
    """The versions of the class by name. A helper finds them only in the stored sources."""
    folder, found = tmp_path_factory.mktemp("modules"), {}
    for name, values in VERSIONS.items():
        (folder / f"points_{name}.py").write_text(
            SOURCE.format(**{"more": "", "result": "self.total", **values})
        )
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        for name in VERSIONS:
            found[name] = importlib.import_module(f"points_{name}").Points
            SourceStore(directory, found[name]).offer()
    yield found
    for name in VERSIONS:
        del sys.modules[f"points_{name}"]


@pytest.fixture
def old_codes(directory) -> Iterator[OldCodes]:
    with OldCodes(lambda group, code, scratch: find_stored_code(directory, group, code)) as codes:
        yield codes


class Log:
    """The log of a cluster, with the digests of its nodes."""

    def __init__(self, machine: type, **surroundings: str) -> None:
        self.entries: list[Entry] = []
        self._surroundings = tuple(surroundings.items())
        self._applier = Applier(machine)
        self._append(EntryKind.NO_OP, encode_record(Switch(None, self._surroundings, code_of(machine))))

    def call(self, name: str, *each: tuple) -> "Log":
        method = getattr(self._applier.class_versions.newest, name)
        commands = [Command(0, 0, 0, 1, 1, encode_call(method, *arguments)) for arguments in each or [()]]
        return self._append(EntryKind.COMMANDS, encode_commands(commands))

    def add(self, *counts: int) -> "Log":
        return self.call("add", *((count,) for count in counts))

    def record(self) -> "Log":
        self._append(EntryKind.NO_OP, MARK)
        return self._append(
            EntryKind.NO_OP, encode_record(Record(self._applier.gate.marked, self._surroundings))
        )

    def deploy(self, machine: type) -> "Log":
        self._append(EntryKind.NO_OP, MARK)
        marked, pieces, self._applier = self._applier.gate.marked, self.snapshot(), Applier(machine)
        self._applier.restore(pieces)
        return self._append(
            EntryKind.NO_OP, encode_record(Switch(marked, self._surroundings, code_of(machine)))
        )

    def snapshot(self) -> list[bytes]:
        return list(self._applier.write(self._applier.capture()))

    def _append(self, kind: EntryKind, payload: bytes) -> "Log":
        at = EntryId(1, len(self.entries) + 1)
        self.entries.append(
            create_entry(group=META_GROUP, at=at, kind=kind, log_time=at.index, payload=payload)
        )
        self._applier.apply(self.entries[-1])
        return self


def replay_with(machine: type, folder: Path, **options) -> LogReplay:
    return LogReplay(machine, group=META_GROUP, versions=None, folder=folder, **options)


def results_of(replay: LogReplay, entries: list[Entry]) -> list[int]:
    return [
        msgspec.msgpack.decode(result.body) for entry in entries for result in replay.apply(entry).results
    ]


def with_rollback(classes: dict[str, type]) -> Log:
    log = Log(classes["one"]).add(1).deploy(classes["ten"]).add(2).deploy(classes["one"]).add(3)
    return log.deploy(classes["hundred"]).add(4)


@pytest.mark.parametrize("own", ["one", "hundred", "extended"])
def test_each_given_class_runs_its_own_entries(classes, tmp_path, own) -> None:
    replay = replay_with(classes[own], tmp_path, classes=list(classes.values()))
    assert results_of(replay, with_rollback(classes).entries) == [1, 21, 24, 424]
    assert (type(replay.applier.machine), replay.doubts) == (classes["hundred"], [])


@pytest.mark.medium
def test_helpers_run_the_other_codes_and_their_state_can_be_read_anywhere(
    classes, tmp_path, old_codes
) -> None:
    entries = with_rollback(classes).entries
    with closing(replay_with(classes["hundred"], tmp_path, old_codes=old_codes)) as replay:
        totals = [replay.applier.machine.total for entry in entries if replay.apply(entry).results]
        assert (totals, replay.doubts, replay.foreign_state()) == ([1, 21, 24, 424], [], None)


@pytest.mark.medium
def test_a_helper_continues_a_snapshot_stops_within_an_entry_and_serves_an_undo(
    classes, tmp_path, old_codes
) -> None:
    log = Log(classes["extended"]).add(1)
    pieces = log.snapshot()
    *_, several, timer = log.add(10, 100, 1000).call("add_later").entries
    with closing(replay_with(classes["ten"], tmp_path, old_codes=old_codes)) as replay:
        replay.restore(lambda: pieces)
        replay.skipped, replay.undo = (CommandId(several.id, 1),), (undo := OriginalRun())
        replay.checks_digests_after = UNCHECKED
        for ordinal, total in ((1, 11), (2, 11), (None, 1011)):
            replay.apply(several, until=ordinal)
            assert replay.applier.machine.total == total
        replay.apply(timer)
        assert undo.pop_ids() == [{}, {}, {}, {"raftlog.timers": [1]}]
        [loss] = replay.losses
        assert "drops or changes Points.note" in loss
        assert b"note" in b"".join(replay.foreign_state().pieces()), "a backup keeps what the class lacks"


def test_a_snapshot_of_other_code_is_passed_on_unchanged(classes, tmp_path) -> None:
    pieces, replay = Log(classes["extended"]).add(1).snapshot(), replay_with(classes["one"], tmp_path)
    replay.restore(lambda: pieces)
    assert replay.foreign_state().pieces() == pieces


def test_a_class_that_stands_in_fails_on_other_results(classes, tmp_path) -> None:
    with pytest.raises(DigestsDiffer, match="up to 3 now give other results"):
        results_of(replay_with(classes["hundred"], tmp_path), with_rollback(classes).entries)


def test_an_unchecked_class_runs_all_commands(classes, tmp_path) -> None:
    replay = replay_with(classes["hundred"], tmp_path)
    replay.checks_digests_after = UNCHECKED
    assert results_of(replay, with_rollback(classes).entries) == [100, 300, 600, 1000]


def test_a_class_that_stands_in_is_in_doubt_until_a_record_confirms_its_state(classes, tmp_path) -> None:
    entries, replay = Log(classes["one"]).add(1).record().entries, replay_with(classes["reworded"], tmp_path)
    results_of(replay, entries[:-1])
    [doubt] = replay.doubts
    assert f"commands of the code {code_of(classes['one'])}, and no digest confirms" in doubt
    replay.apply(entries[-1])
    assert replay.doubts == []


@pytest.mark.parametrize("own", ["extended", "same_results"])
def test_a_class_that_stands_in_and_leaves_another_state_stays_in_doubt(classes, tmp_path, own) -> None:
    replay = replay_with(classes[own], tmp_path)
    assert results_of(replay, Log(classes["one"]).add(1).record().entries) == [1]
    [doubt] = replay.doubts
    assert "leaves another state than the log records" in doubt


def test_another_environment_is_an_error_before_the_last_record_and_a_doubt_after_it(
    classes, tmp_path, monkeypatch
) -> None:
    monkeypatch.setenv("REPLAY_BONUS", "5")
    surroundings = {"the environment variable REPLAY_BONUS": "#1234", "raftlog": "1"}
    entries = Log(classes["one"], **surroundings).call("add_bonus").record().entries
    monkeypatch.delenv("REPLAY_BONUS")
    replay = replay_with(classes["one"], tmp_path, runtime={"raftlog": "1"})
    results_of(replay, entries[:-1])
    [doubt] = replay.doubts
    assert doubt.endswith("Changed since: the environment variable REPLAY_BONUS")
    with pytest.raises(DigestsDiffer, match="another state"):
        replay.apply(entries[-1])


@pytest.mark.parametrize("library, doubts", [("psutil", 0), ("numpy", 1)])
def test_a_library_that_raftlog_now_requires_is_no_reason_for_doubt(
    classes, tmp_path, library, doubts
) -> None:
    replay = replay_with(classes["one"], tmp_path, runtime={"raftlog": "2"})
    results_of(replay, Log(classes["one"], **{library: "1.0"}).add(1).entries)
    assert len(replay.doubts) == doubts


def test_another_release_is_no_reason_for_doubt(classes, tmp_path) -> None:
    replay = replay_with(classes["one"], tmp_path, runtime={"raftlog": "2"})
    assert (results_of(replay, Log(classes["one"], raftlog="1").add(1).entries), replay.doubts) == ([1], [])
