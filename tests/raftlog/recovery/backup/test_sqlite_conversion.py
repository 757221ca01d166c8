"""SQLite files become backups that a cluster starts from, and backups become SQLite files."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raftlog import SqlMachine, command
from raftlog.machine.applying.applier import Applier
from raftlog.recovery.backup.format import BackupRefused
from raftlog.recovery.backup.reader import BackupReader
from raftlog.recovery.backup.sqlite_conversion import NoDatabase, export_database, import_database
from raftlog.recovery.backup.writer import CannotWrite
from raftlog.util.clock import SystemClock
from tests.raftlog.recovery.backup import samples
from tests.support.processes import raftlog, serving_node


class Shelf(SqlMachine):
    """Its second version adds a column."""

    migrations = ("create table books (title text)", "alter table books add column pages integer default 1")

    @command
    def put(self, title: str) -> None:
        self.db.execute("insert into books (title) values (?)", (title,))


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """In WAL mode and still open elsewhere, with pages of another size."""
    file = tmp_path / "books.db"
    with closing(sqlite3.connect(file)) as made:
        made.executescript(
            "pragma page_size = 1024; pragma journal_mode = wal; pragma user_version = 1;"
            "create table books (title text); insert into books values ('Momo')"
        )
    return file


def import_file(file: Path, machine: type[SqlMachine], backup: Path) -> None:
    asyncio.run(import_database(file, machine, backup, clock=SystemClock()))


@pytest.mark.medium
def test_a_machine_goes_on_with_a_database_of_its_first_version(file: Path, tmp_path: Path) -> None:
    backup, copy = tmp_path / "b", tmp_path / "copy.db"
    import_file(file, Shelf, backup)
    with backup.open("rb") as source:
        [(_, parts)] = [(manifest, list(parts)) for manifest, parts in BackupReader(source, "b").groups()]
    applier = Applier(Shelf, folder=tmp_path)
    applier.restore(parts)
    applier.machine.put("Jim")
    assert applier.machine.db.execute("select * from books").fetchall() == [("Momo", 1), ("Jim", 1)]
    assert export_database(backup, copy) == copy.stat().st_size
    with closing(sqlite3.connect(copy)) as found:
        assert found.execute("select * from books").fetchall() == [("Momo", 1)]
        assert found.execute("pragma integrity_check").fetchone() == ("ok",)


@pytest.mark.medium
@pytest.mark.real
def test_a_node_starts_from_an_sqlite_file(file: Path, tmp_path: Path) -> None:
    backup, node = tmp_path / "b", tmp_path / "n1"
    assert raftlog("backup", "import", file, "--to", backup).code == 0
    assert raftlog("restore", backup, "--data-dir", node).code == 0
    with serving_node(node, "--machine", "statemachines.sql:Sql") as address:
        assert raftlog("init", address).code == 0
        assert raftlog("backup", address, "--to", tmp_path / "later").code == 0
    assert raftlog("backup", "export", tmp_path / "later", tmp_path / "later.db").code == 0
    with closing(sqlite3.connect(tmp_path / "later.db")) as found:
        assert found.execute("select * from books").fetchall() == [("Momo",)]


def test_a_refused_import_or_export_leaves_no_file(file: Path, tmp_path: Path) -> None:
    text, taken, counter = tmp_path / "text", tmp_path / "taken", tmp_path / "counter"
    text.write_text("no database, but long enough to be looked at as one" * 20)
    taken.write_text("kept")
    samples.write(counter)
    with pytest.raises(NoDatabase, match="file is not a database"):
        import_file(text, Shelf, tmp_path / "b")
    with pytest.raises(NoDatabase, match="unable to open"):
        import_file(tmp_path / "absent", Shelf, tmp_path / "b")
    with closing(sqlite3.connect(file)) as other:
        other.execute("pragma user_version = 0")
    with pytest.raises(NoDatabase, match="table books already exists"):
        import_file(file, Shelf, tmp_path / "b")
    with pytest.raises(CannotWrite, match="exists"):
        export_database(counter, taken)
    with pytest.raises(BackupRefused, match="of the state machine Counter, which keeps no SQLite database"):
        export_database(counter, tmp_path / "b")
    assert {path.name for path in tmp_path.iterdir()} <= {
        "books.db",
        "books.db-wal",
        "books.db-shm",
        "text",
        "taken",
        "counter",
    }
    assert taken.read_text() == "kept"
