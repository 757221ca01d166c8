"""`TableExport`: writes the tables of a state machine to an SQLite file (`raftlog export`)."""

import os
import sqlite3
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple

from raftlog.core.ids import Index
from raftlog.machine.declared_tables import declared_tables
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.backup.table_columns import Cell, TableColumns, unique_names
from raftlog.recovery.backup.writer import PROVISIONAL_SUFFIX, CannotWrite
from raftlog.storage.local_disk import sync_directory
from raftlog.util.files.fsync import sync_file

SOURCES: Final = "raftlog_export"
"""The table that says which state the file has, in one row for each shard."""
_PROGRESS_ROWS: Final = 1000


class CannotExport(Exception):
    """The tables cannot be exported, and no file was written. The message says why."""


class Source(NamedTuple):
    """The state of a state machine or of one shard, after one log entry."""

    name: str
    log_index: Index
    log_time: datetime


class ExportedTable:
    """A table of the exported SQLite file."""

    def __init__(self, attribute: str, name: str, columns: TableColumns) -> None:
        self.attribute = attribute
        self.name = name
        """The name in SQLite, which is the attribute's unless SQLite cannot use that."""
        self.columns = columns
        self.rows = 0


class TableExport:
    """Copies the tables of one instance, or of one instance for each shard, row by row into a database."""

    def __init__(
        self,
        database: sqlite3.Connection,
        *,
        wanted: Collection[str] = (),
        has_shards: bool = False,
        with_secrets: bool = False,
    ) -> None:
        """`database` comes from `new_database`. `wanted` names the tables, by default all."""
        self._database = database
        self._wanted = wanted
        self._has_shards = has_shards
        self._with_secrets = with_secrets
        self._class: type[StateMachine] | None = None
        self.tables: list[ExportedTable] = []
        self.left_out: list[str] = []
        """The tables that are not exported, because their names begin with an underscore."""
        self.sources: list[Source] = []

    def add(
        self,
        machine: StateMachine,
        source: Source,
        on_progress: Callable[[str, int, int], None] = lambda table, done, total: None,
    ) -> None:
        """Add the rows of one instance. Raises CannotExport, or what reading the rows raises."""
        if self._class is None:
            self._class = type(machine)
            self._create_tables(self._class)
        elif type(machine) is not self._class:
            raise CannotExport(
                "some shards have migrated and others have not: try again after the deployment"
            )
        for table in self.tables:
            rows = getattr(machine, table.attribute)
            insert = f"insert into {_quoted(table.name)} values ({', '.join('?' * len(table.columns.names))})"
            total = len(rows)
            for done, (key, value) in enumerate(rows.items()):
                if not done % _PROGRESS_ROWS:
                    on_progress(table.attribute, done, total)
                self._insert(table, insert, table.columns.cells(key, value, source.name))
            table.rows += total
        self.sources.append(source)
        self._database.execute(
            f"insert into {SOURCES} values (?, ?, ?)",
            (source.name, source.log_index, source.log_time.isoformat()),
        )

    def _create_tables(self, machine: type[StateMachine]) -> None:
        types = declared_tables(machine)
        if not self._with_secrets:
            self.left_out = [name for name in types if name.startswith("_") and not self._wanted]
        attributes = select_tables(machine, self._wanted, with_secrets=self._with_secrets)
        # SQLite reserves the names that begin with `sqlite_`.
        names = [f"_{name}" if name.lower().startswith("sqlite_") else name for name in attributes]
        _, *names = unique_names([SOURCES, *names], [True] * (len(names) + 1))
        self._database.execute(f"create table {SOURCES} (source TEXT, log_index INTEGER, log_time TEXT)")
        for attribute, name in zip(attributes, names, strict=True):
            columns = TableColumns(
                *types[attribute], has_shards=self._has_shards, with_secrets=self._with_secrets
            )
            self.tables.append(ExportedTable(attribute, name, columns))
            self._create_table(name, columns)

    def _create_table(self, name: str, columns: TableColumns) -> None:
        quoted = list(map(_quoted, columns.names))
        definitions = (
            f"{column} {kind}".rstrip() for column, kind in zip(quoted, columns.declared_types, strict=True)
        )
        key = ", ".join(quoted[: columns.key_count])
        self._database.execute(
            f"create table {_quoted(name)} ({', '.join(definitions)}, primary key ({key}))"
        )

    def _insert(self, table: ExportedTable, insert: str, cells: Sequence[Cell]) -> None:
        columns = table.columns
        if columns.has_wide_integers:
            typed = [each for each in sorted(columns.has_wide_integers) if columns.declared_types[each]]
            columns.has_wide_integers.clear()
            if typed:
                self._drop_declared_types(table, typed)
        self._database.execute(insert, cells)

    def _drop_declared_types(self, table: ExportedTable, positions: Iterable[int]) -> None:
        """Rebuild a table so that these columns keep text as it is. An INTEGER column would round it to a float."""
        for position in positions:
            table.columns.declared_types[position] = ""
        name, former = _quoted(table.name), _quoted("before the rebuild")
        self._database.execute(f"alter table {name} rename to {former}")
        self._create_table(table.name, table.columns)
        self._database.execute(f"insert into {name} select * from {former}")
        self._database.execute(f"drop table {former}")


def select_tables(machine: type[StateMachine], wanted: Collection[str], *, with_secrets: bool) -> list[str]:
    """Return the attributes to export, by default all. Raises CannotExport if there are none, or one is missing."""
    if not (declared := declared_tables(machine)):
        raise CannotExport(
            f"{machine.name} has no tables: only a class with a raftlog.Table has. For an SQL database, use "
            "`raftlog backup export`"
        )
    visible = [name for name in declared if with_secrets or not name.startswith("_")]
    for name in wanted if visible else wanted or declared:
        if name not in declared:
            raise CannotExport(f"{machine.name} has no table {name!r}; it has: {', '.join(declared)}")
        if name not in visible:
            raise CannotExport(f"the table {name} is private: add --with-secrets to export it")
    return [name for name in visible if name in wanted or not wanted]


@contextmanager
def new_database(file: Path, *, replace: bool = False) -> Iterator[sqlite3.Connection]:
    """Open a private, temporary database, and name it `file` once the block has succeeded and the data is durable.

    Raises:
        CannotWrite: the file exists and `replace` is false, or the file cannot be written.
    """
    _check_target(file, replace=replace)
    with _write_errors(file):
        descriptor, name = tempfile.mkstemp(PROVISIONAL_SUFFIX, f"{file.name}.", file.parent)
    try:
        try:
            with closing(sqlite3.Connection(name, autocommit=True)) as database:
                # A failed export is deleted, so it needs no journal.
                database.executescript("pragma journal_mode = off; pragma synchronous = off; begin")
                yield database
                database.execute("commit")
        except sqlite3.Error as error:
            raise CannotWrite(f"{file} cannot be written: {error}") from error
        _check_target(file, replace=replace)
        with _write_errors(file):
            sync_file(descriptor)
            (os.replace if replace else os.link)(name, file)  # unlike a rename, a link replaces nothing
            Path(name).unlink(missing_ok=True)
            sync_directory(file.parent)
    finally:
        os.close(descriptor)
        with suppress(OSError):
            os.unlink(name)


def _check_target(file: Path, *, replace: bool) -> None:
    if os.path.lexists(file) and not replace:
        raise CannotWrite(f"{file} exists: give another name, or add --replace")
    if file.exists() and not file.is_file():
        raise CannotWrite(f"{file} is not a regular file: give another name")
    # SQLite would apply the former database's journal to the new file.
    for journal in (f"{file}-wal", f"{file}-journal"):
        if os.path.exists(journal):
            raise CannotWrite(
                f"{journal} exists: close the program that has opened {file}, or give another name"
            )


@contextmanager
def _write_errors(file: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CannotWrite(f"{file} cannot be written: {error.strerror}") from error


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
