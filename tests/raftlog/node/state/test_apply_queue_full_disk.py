"""A state machine with files of its own, such as SQLite's, on a disk without space."""

import resource
import sqlite3
from contextlib import closing
from pathlib import Path

from raftlog import SqlMachine, command, encode_call
from raftlog.core.ids import META_GROUP
from raftlog.machine.applying.applier import Applier
from raftlog.node.state import apply_queue
from raftlog.node.state.apply_queue import ApplyQueue
from raftlog.testing.offload import InlineRunner
from raftlog.util.clock import SystemClock
from tests.support.logs import Log, sessionless


class Notes(SqlMachine):
    migrations = ("create table notes (text text)",)

    @command
    def add(self, text: str) -> None:
        self.db.execute("insert into notes values (?)", (text,))


def test_state_is_rebuilt_once_there_is_space(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(apply_queue, "REBUILD_DELAY", 0)
    clock = SystemClock()
    tried = ApplyQueue(Notes, META_GROUP, clock, lambda text, fields: None, InlineRunner(), folder=tmp_path)
    entry = Log().entry(sessionless(encode_call(Notes.add, "x" * 1_100_000)))
    tried.target_index = entry.index
    tried.add_entries([entry])
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1000, limit[1]))
    try:
        assert not tried.step(clock.monotonic() + 10**9, lambda entry: None)
        assert not tried.retry(clock.monotonic())
        assert tried.stopped
        assert list(tmp_path.iterdir()) == [], "the state that is given up takes the room"
        assert "scratch file" in (tried.problem or "")
        assert "free some space" in (tried.problem or "")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)
    assert tried.retry(clock.monotonic())
    tried.add_entries([entry])
    assert tried.step(clock.monotonic() + 10**9, lambda entry: None)
    assert tried.problem is None


def test_sqlite_uses_the_scratch_folder_for_sorting(tmp_path: Path) -> None:
    applier = Applier(Notes, folder=tmp_path)
    applier.apply(Log().entry(sessionless(encode_call(Notes.add, "a note"))))
    with closing(sqlite3.connect(":memory:")) as other:
        assert other.execute("pragma temp_store_directory").fetchall() == [(str(tmp_path),)]
