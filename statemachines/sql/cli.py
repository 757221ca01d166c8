"""The command `raftlog sql`: an interactive shell for the replicated SQLite database, which also runs scripts.

`Shell` handles dot commands and output, and passes SQL statements to `script_runner.ScriptRunner`.
"""

import base64
import os
import re
import shlex
import sqlite3
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from secrets import randbits
from typing import Any, BinaryIO, cast

import click
from rich.cells import cell_len

from raftlog import BlockingClient, CallError, CallForbidden, Invocation, Level
from raftlog.extend import BlockingCalls, NotText, SqlScript, SqlStatement, printable
from statemachines.cli_arguments import TextCommand, level_option
from statemachines.sql import Blob, Rows, Sql, SqlError, Statement, Value
from statemachines.sql.csv_import.importer import CannotImport, import_csv
from statemachines.sql.csv_output import CsvPrinter
from statemachines.sql.dump import CannotDump, dump_file, read_script
from statemachines.sql.script_runner import ScriptRunner, StatementRejected
from statemachines.sql.subscribers import INTERNAL_TABLES
from statemachines.sql.transactions.transaction_steps import CHANGE_VERBS

_HELP = """\
select ...;                     a statement ends with a semicolon, and may have several lines
begin; ...; commit;             the statements in between run atomically at the commit; rollback; discards them
.tables                         tables and views
.schema [TABLE]                 the statements that created them
.import FILE TABLE [ENCODING]   add the rows of a CSV file; the table is created if it is missing
.dump                           the database as SQL statements (up to 4 MiB)
.backup FILE                    the database as an SQLite file (up to 4 MiB; for larger ones: raftlog backup export)
.quit                           exit the shell"""
_COMMAND = re.compile(r"^[ \t]*(\.[a-z].*)", re.IGNORECASE | re.MULTILINE)
_QUIT = (".quit", ".exit")
_END = re.compile(r";|\*/")
"""Matches in a line that may complete a statement, or the comment that follows a statement."""
_HISTORY = Path("~/.raftlog_sql_history")
_HISTORY_LINES = 1000
_MAX_LOCK_WAIT = 70.0
"""Seconds that a write waits for the write lock. A holder loses the lock once others have waited for 60."""
_EPILOG = """\
Results: --json prints a list with the `columns`, `rows`, `changes` and `last_id` of each statement. A blob is
{"base64": ...}. If a statement fails, the list has the earlier results, and the error follows on the next line.

--csv prints each result with a header, in UTF-8, and an empty line between results. NULL is an empty cell, but a row
of only NULL begins with \\N. An empty text is "", a text that looks like a number is quoted, and a blob is x'00ff'.
Text that a spreadsheet would evaluate, such as =1+1, gets a leading apostrophe, which `.import` removes again. Infinity
is 9.0e+999. A column that mixes numbers with other types has its name in quotes, so that `.import` keeps each value.

Writes wait for the write lock of an open transaction, and go ahead without the lock after 70 seconds. Consecutive
writes may be sent in one request. If its response is lost, the shell names these statements: all or none have run.

Scripts are UTF-8 or have a byte-order mark, and may have shell commands on lines of their own. Dumps from sqlite3,
DB Browser, SQLiteStudio, DBeaver, phpLiteAdmin and rqlite work, and so does the SQL that Alembic and Django print.
`vacuum` and pragmas such as `journal_mode` are skipped with a notice. A dump of FTS5 with content='' is rejected:
use `raftlog backup import` for such a database.

A script stops at its first error, and the command says which statements are done. A dump is usually one transaction,
so load a dump of more than 1 MB into an SQLite file, and convert that file with `raftlog backup import`.

Each of these parts of a script runs atomically, and is limited to 1 MB:

\b
- `begin` to `commit`, or an outer `savepoint` to its `release`.
- `pragma foreign_keys = off` to `= on`. Foreign key actions are disabled,
  and references are checked at the end, except those to a dropped table.
- The whole script, if it drops and recreates a table outside a transaction
  and before any `pragma foreign_keys`. The referring rows are kept.
- The rest of the script, if a row comes before the row that it references.

CSV files for .import may use commas, semicolons, tabs or bars. If two of them fit equally well, the file is rejected
until a first line such as `sep=;` sets the separator. A title, rows of empty cells, and a footer below an empty line
are skipped and reported. Any other last row that is labelled as a total is rejected with its line, as is a row that may
be either data or a total, or either the header or a title. Unless the file is UTF-8 or has a byte-order mark, name the
encoding: `.import stock.csv stock cp1252`.
A new table gets integer, real or boolean columns where that preserves every value, and otherwise text columns:

\b
- 1,5 and 1.234,50 and 1'234.50 and 5.00- are numbers, if the column shows
  which character is the decimal separator.
- 1,500 and 1.500 are 1.5 or 1500 if the file's other numbers show which.
  If none do, they are rejected, except that 1.500 is 1.5 in a
  comma-separated file.
- Unless the file is comma-separated, 1.10 stays text beside decimal commas,
  or if all numbers with a point may be days and months.
- 01067, 1E5, 50%, dates, very long numbers, and 3.9 with 3.10 stay text.
- TRUE and FALSE, also in other languages, become 1 and 0.
- An empty cell and \\N are null, as are NULL, NA and NaN among numbers.
- "" is an empty text, or null if the file quotes every cell.
- An unnamed first column is called id, or index if id is taken. A repeated
  name gets a suffix such as _2.

To choose the types yourself, create the table first; the header may name its columns in any order. A malformed row,
or a value that its column would change, rejects the file before any row is added. Rows are then inserted 1,000 at a
time. If a constraint, Ctrl-C or a timeout stops the import, delete the inserted rows before you import again.
"""


@click.command(cls=TextCommand, epilog=_EPILOG)
@click.argument("statements", nargs=-1)
@click.option(
    "--file", "file", type=click.File("rb"), help="Run the statements in a file; - is standard input."
)
@click.option("--csv", is_flag=True, help="Print results as CSV, for spreadsheets.")
@level_option
@click.pass_obj
def sql(
    raftlog: Invocation, statements: tuple[str, ...], file: BinaryIO | None, level: Level, csv: bool = False
) -> None:
    """Run SQL STATEMENTS on a replicated SQLite database, or read them from a file or standard input.

    On a terminal and without statements, start an interactive shell. The cluster must serve the state machine
    `sql`. You can also pass a shell command, as in `raftlog sql .import data.csv people`. `raftlog sql .help` lists
    the commands.
    """
    if statements == ("-",) and file is None:
        statements, file = (), sys.stdin.buffer
    if statements and file is not None:
        raise click.UsageError("give the statements either as arguments or with --file")
    if csv and raftlog.json:
        raise click.UsageError("give --csv or --json, not both")
    if statements == (".help",):
        click.echo(_HELP)
        return
    try:
        with raftlog.connect(Sql) as client:
            shell = Shell(client, level, raftlog, csv=csv)
            if statements and statements[0].startswith("."):
                shell.command(statements)
            elif file is None and not statements and sys.stdin.isatty():
                shell.run_interactively()
                shell.run(";")
            else:
                shell.run("\n;\n".join(statements) or _text(file or sys.stdin.buffer))
    except StatementRejected as rejection:
        raise raftlog.refuse(str(rejection)) from rejection


def _text(file: BinaryIO) -> str:
    try:
        return read_script(file.read())
    except NotText as error:
        raise StatementRejected(f"{error}; nothing was done") from error


def split_script(script: str) -> Iterator[str]:
    """Split a script into statements and dot commands.

    A dot command is a line that starts with `.` between statements.
    """
    place = 0
    while (start := _end_of_gap(script, place)) < len(script):
        line = script.rfind("\n", place, start) + 1
        is_alone = (line > 0 or place == 0) and not script[line:start].strip()
        if command := _COMMAND.match(script, line) if is_alone else None:
            yield command[1].strip()
            place = command.end()
        else:
            start, place = next(SqlScript.spans(script, start))
            yield script[start:place]


def _end_of_gap(script: str, place: int) -> int:
    """Return the offset of the next statement, skipping whitespace, semicolons and comments."""
    return next(
        (token.start() for token in SqlStatement(script).tokens(place) if token[0] != ";"), len(script)
    )


def _words(command: str) -> list[str]:
    try:
        return shlex.split(command)
    except ValueError as error:
        raise StatementRejected(f"{command} has an unclosed quote") from error


class Shell:
    """Runs SQL statements and dot commands, and prints their results."""

    def __init__(
        self, client: BlockingClient, level: Level, raftlog: Invocation, *, csv: bool = False
    ) -> None:
        self._client = client if raftlog.past else cast(BlockingCalls, LockingClient(client))
        self._reader = client.at(level)
        self._raftlog = raftlog
        self._csv = CsvPrinter() if csv else None
        self._runner = self._new_runner()

    def _new_runner(self, foreign_keys: str = "") -> ScriptRunner:
        return ScriptRunner(
            self._client, self._reader, self._print, with_ids=self._raftlog.json, foreign_keys=foreign_keys
        )

    def _print(self, statements: Sequence[str], answers: Sequence[Rows]) -> None:
        """Print each result set, followed by the total number of changed rows."""
        if self._raftlog.json:
            return  # all results are printed at the end
        for rows in answers:
            if rows.columns and self._csv:
                self._csv.print(rows)
            elif rows.columns:
                for line in _table(rows):
                    click.echo(line)
        pairs = zip(statements, answers, strict=True)
        changes = [
            rows.changes
            for statement, rows in pairs
            if SqlStatement.of(statement).verb in CHANGE_VERBS and not rows.columns
        ]
        if changes:
            self._summarize(None, f"{sum(changes):,} row{'s'[sum(changes) == 1 :]} changed")

    def _summarize(self, value: object, words: str) -> None:
        """Print what a statement or command did. With `--csv`, standard output is reserved for the data."""
        if self._csv:
            click.echo(words, err=True)
        else:
            self._raftlog.answer(value, words)

    def run(self, script: str, *, typed: bool = False) -> None:
        """Run a script's statements and dot commands in order.

        With `typed`, a transaction may stay open for more input.

        Raises:
            StatementRejected: a statement failed and changed nothing. Earlier transactions stay committed.
            CallError: a request failed, or its outcome is unknown.
        """
        parts = list(takewhile(lambda part: part not in _QUIT, split_script(script)))
        commands = [at for at, part in enumerate(parts) if _COMMAND.match(part)]
        if self._raftlog.json and commands:
            if len(parts) > 1:
                raise StatementRejected(
                    f"with --json, {parts[commands[0]]} must be run alone; nothing was done"
                )
            self.command(_words(parts[0]))
            return
        if not parts and not typed and not self._runner.is_open:
            click.echo("there are no statements", err=True)
        answers, next_part = list[Rows](), 0
        if not self._runner.is_open:
            self._runner = self._new_runner(self._runner.foreign_keys)
        try:
            for at in commands:
                self._runner.run(parts[next_part:at], more=True, upcoming=parts[at + 1 :])
                self.command(_words(parts[at]))
                next_part = at + 1
            answers = self._runner.run(parts[next_part:], more=typed)
        except (StatementRejected, CallError) as error:
            # Report how far the script got, so that the user can resume it.
            if self._runner.last_completed:
                click.echo(f"the statements up to {self._runner.last_completed} are done", err=True)
            first, last = self._runner.sent_range
            if isinstance(error, CallError) and self._runner.last_completed < first < last:
                together = f"statements {first} to {last} were sent together: either all or none are done"
                click.echo(together, err=True)
            raise
        finally:
            for note in self._runner.notes:
                click.echo(printable(note), err=True)
            self._runner.notes.clear()
            if self._csv and self._csv.escaped:
                note = "cells that got a leading apostrophe, so that spreadsheets do not run them as formulas"
                click.echo(f"{note}: {self._csv.escaped:,}", err=True)
                self._csv.escaped = 0
            if self._raftlog.json:
                self._raftlog.answer([_as_json(rows) for rows in answers], None)

    def command(self, words: Sequence[str]) -> None:
        """Run a dot command such as `.tables`.

        Raises:
            StatementRejected: the command failed. It changed nothing, unless the message says otherwise.
            CallError: a request failed, or its outcome is unknown.
        """
        try:
            match words:
                case [".help"]:
                    click.echo(_HELP)
                case [".tables"]:
                    self._list(
                        "select name from sqlite_schema where type in ('table', 'view') "
                        f"and name not like 'sqlite~_%' escape '~' and name not in {INTERNAL_TABLES} order by name",
                        one_line_each=True,
                    )
                case [".schema"]:
                    self._list("select sql || ';' from sqlite_schema where sql is not null")
                case [".schema", table]:
                    self._list(
                        "select sql || ';' from sqlite_schema where sql is not null and tbl_name = ? collate nocase",
                        table,
                    )
                case [".import", file, table, *encoding] if len(encoding) < 2:
                    summary = import_csv(self._client, Path(file), table, *encoding)
                    self._summarize(summary, str(summary))
                case [".dump"]:
                    for line in dump_file(self._reader.call(Sql.file)):
                        click.echo(printable(line) if sys.stdout.isatty() else line)
                case [".backup", file]:
                    content = self._reader.call(Sql.file)
                    with open(file, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as target:
                        target.write(content)
                    size = len(content)
                    self._summarize({"file": file, "bytes": size}, f"wrote {size:,} bytes")
                case _:
                    raise StatementRejected(f"{shlex.join(words)} is not a command: .help lists the commands")
        except SqlError as error:
            raise StatementRejected(error.reason) from error
        except (CannotImport, CannotDump) as error:
            raise StatementRejected(str(error)) from error

    def _list(self, query: str, *parameters: Value, one_line_each: bool = False) -> None:
        [rows] = self._reader.call(Sql.select, [Statement(query, list(parameters))])
        texts = [str(text) for (text,) in rows.rows]
        if parameters and not texts:
            raise StatementRejected(f"there is no table {parameters[0]!r}")
        lines = texts if one_line_each else [line for text in texts for line in text.splitlines()]
        self._raftlog.answer(texts, "\n".join(map(printable, lines)) or None)

    def run_interactively(self) -> None:
        """Read and run input from the terminal, until `.quit` or end of file."""
        click.echo("A statement ends with a semicolon. .help lists the commands, .quit leaves.")
        typed = ""
        with _history(_HISTORY.expanduser()):
            while True:
                try:
                    line = input("...> " if typed or self._runner.is_open else "sql> ")
                except KeyboardInterrupt:
                    click.echo()
                    typed = ""
                    continue
                except EOFError:
                    click.echo()
                    break
                if not typed and line.strip() in _QUIT:
                    break
                typed += line + "\n"
                if not typed.strip():
                    typed = ""
                elif _COMMAND.match(typed) or (_END.search(line) and sqlite3.complete_statement(typed)):
                    self._run_and_print_errors(typed)
                    typed = ""

    def _run_and_print_errors(self, text: str) -> None:
        """Run statements or a command; errors are printed, and the shell continues."""
        try:
            self.run(text, typed=True)
        except KeyboardInterrupt:
            click.echo("interrupted: a statement that writes may have run", err=True)
        except (StatementRejected, CallError, OSError, ValueError) as error:
            click.echo(f"error: {printable(str(error))}", err=True)


class LockingClient:
    """Sends each command under the write lock, so that the command does not make an open transaction fail."""

    def __init__(self, client: BlockingCalls) -> None:
        self._client = client
        self._knows_leader = False

    def call(self, method: Any, /, *args: Any) -> Any:
        """Call a method of `Sql`. A query does not wait for the lock."""
        if method.call.is_query:
            return self._client.call(method, *args)
        # Only the leader's lock counts, and any response names the leader.
        self._knows_leader = self._knows_leader or self._release(0)
        if not self._knows_leader:
            return self._client.call(method, *args)  # a cluster that is down fails after the usual timeout
        writer = randbits(47) | 1
        try:
            self._acquire(writer)
            return self._client.call(method, *args)
        finally:
            self._release(writer)

    def _acquire(self, writer: int) -> None:
        try:
            self._client.options(level=Level.LOCAL, deadline=_MAX_LOCK_WAIT).call(Sql.admit, writer)
        except CallForbidden:
            pass  # A role may allow writes only.
        except CallError as error:
            # After the longest wait the command goes ahead: open transactions are validated when they commit.
            if not error.timed_out:
                raise

    def _release(self, writer: int) -> bool:
        """Release the lock or leave its queue. Return whether a node responded."""
        with suppress(CallError):  # The leader evicts an idle holder by itself.
            self._client.options(level=Level.LOCAL, deadline=1.0).call(Sql.leave, writer)
            return True
        return False


def _table(rows: Rows) -> Iterator[str]:
    """Yield the lines of a result set formatted as a table, with numbers aligned right."""
    values = [list[Value](rows.columns), *rows.rows]
    cells = [[_cell_text(value) for value in row] for row in values]
    widths = [max(map(cell_len, column)) for column in zip(*cells, strict=True)]
    for number, (row, texts) in enumerate(zip(values, cells, strict=True)):
        aligned = []
        for value, text, width in zip(row, texts, widths, strict=True):
            gap = " " * (width - cell_len(text))
            aligned.append(gap + text if isinstance(value, int | float) else text + gap)
        yield "  ".join(aligned).rstrip()
        if number == 0:
            yield "  ".join("-" * width for width in widths)


def _cell_text(value: Value) -> str:
    """Format a value on one line, without control characters."""
    if value is None:
        return "NULL"
    return f"x'{value.data.hex()}'" if isinstance(value, Blob) else printable(str(value))


def _as_json(rows: Rows) -> dict[str, object]:
    """Convert a result to JSON values. A blob becomes `{"base64": ...}`."""

    def shown(value: Value) -> object:
        return {"base64": base64.b64encode(value.data).decode()} if isinstance(value, Blob) else value

    values = [list(map(shown, row)) for row in rows.rows]
    return {"columns": rows.columns, "rows": values, "changes": rows.changes, "last_id": rows.last_id}


@contextmanager
def _history(file: Path) -> Iterator[None]:
    """Enable line editing, with a history that is saved in a file that only its owner can read."""
    try:
        import readline
    except ImportError:
        yield
        return
    with suppress(OSError):
        file.touch(mode=0o600)
        readline.read_history_file(file)
    readline.set_history_length(_HISTORY_LINES)
    try:
        yield
    finally:
        with suppress(OSError):
            readline.write_history_file(file)
