"""`import_csv`, which loads a CSV file into a table for `.import` in `raftlog sql`.

The file is read twice: first to validate it and infer the column types, then to insert the rows.
"""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO, NamedTuple

import click
import msgspec
from rich.console import Console
from rich.progress import Progress

from raftlog import CallUnknown
from raftlog.extend import BlockingCalls, printable
from statemachines.sql import Blob, Sql, SqlError, Statement, Value, quoted
from statemachines.sql.csv_import.cells import kind_of
from statemachines.sql.csv_import.columns import CellReader, CellValue, Column, file_format
from statemachines.sql.csv_import.footer import (
    MAX_FOOTER_ROWS,
    check_last_row,
    check_totals,
    gap,
    has_total_word,
    is_worded_like_footer,
)
from statemachines.sql.csv_import.notation import BLOB
from statemachines.sql.csv_import.rows import (
    MAX_ROW_SIZE,
    BadCell,
    BadQuote,
    CannotImport,
    Quoted,
    Quotes,
    Row,
    Text,
)
from statemachines.sql.csv_import.sheet import Sheet

__all__ = ["CannotImport", "Imported", "import_csv"]

_MAX_BATCH_ROWS = 1000
_MAX_BATCH_BYTES = 256 << 10
"""The approximate size limit of a batch. A batch is one command, which is limited to 1 MiB."""


class Imported(msgspec.Struct):
    """The summary of a finished import."""

    table: str
    rows: int
    """The number of rows that the table has accepted."""
    above: int
    """The number of skipped lines above the header, such as a title."""
    last: int | None = None
    """The last line of the table if a footer follows it, or else None."""
    ignored: int = 0
    """The number of rows that a conflict clause or a trigger has kept out of the table."""
    empty: int = 0
    """The number of skipped rows whose cells are all empty."""
    kept_as_text: list[str] = []
    """The new columns that are text although they may be numeric."""

    def __str__(self) -> str:
        parts = [f"{_rows(self.rows)} into {printable(self.table)}"]
        if self.ignored:
            parts.append(f"a conflict clause or a trigger ignored or redirected {_rows(self.ignored)}")
        if self.empty:
            parts.append(f"skipped {_rows(self.empty)} of empty cells")
        if self.above:
            parts.append(f"the header is in line {self.above + 1}, and the lines above it were skipped")
        if self.last:
            parts.append(f"the table ends in line {self.last}, and the lines below it were skipped")
        if self.kept_as_text:
            parts.append(
                f"{printable(', '.join(self.kept_as_text))} stayed text, to keep each cell's spelling"
            )
        return "; ".join(parts)


def _rows(count: int) -> str:
    return f"{count:,} row{'s'[count == 1 :]}"


class _Plan(NamedTuple):
    """The result of validating a file: its layout, its row count, and how to convert its cells."""

    sheet: Sheet
    rows: int
    columns: list[Column]
    readers: list[CellReader]
    """The cell converter of each column."""
    last_line: int | None


def import_csv(client: BlockingCalls, file: Path, table: str, encoding: str | None = None) -> Imported:
    """Validate a CSV file, create the table if it is missing, and insert the rows in transactions of up to 1,000.

    Raises:
        CannotImport: the file or a row was rejected. The message says how many rows were inserted, if any.
        CallError: a request failed. The number of inserted rows is printed to standard error.
    """
    console = Console(stderr=True)
    try:
        with _open(file) as content:
            existing = _existing_columns(client, table)
            with _progress(console) as bar:
                plan = _check_file(content, encoding, existing, bar, f"checking {printable(file.name)}")
            if not existing:
                _create_table(client, table, plan.columns)
            with _progress(console) as bar:
                bar.add_task(printable(file.name), total=plan.rows)
                inserted = _insert_rows(client, table, plan, content, bar)
    except CannotImport as error:
        raise CannotImport(f"{file}: {error}") from error
    above = plan.sheet.header.line - 1 if plan.sheet.has_title else 0
    texts = [column.name for column in plan.columns if column.has_numbers_as_text]
    ignored = plan.rows - inserted
    return Imported(table, inserted, above, plan.last_line, ignored, plan.sheet.empty_rows, texts)


@contextmanager
def _open(file: Path) -> Iterator[BinaryIO]:
    """Open a file for reading more than once. A pipe is copied to a temporary file."""
    with file.open("rb") as content:
        if content.seekable():
            yield content
            return
        with TemporaryFile() as copy:
            shutil.copyfileobj(content, copy)
            copy.flush()
            yield copy


def _progress(console: Console) -> Progress:
    return Progress(console=console, transient=True, disable=not console.is_terminal)


def _existing_columns(client: BlockingCalls, table: str) -> dict[str, tuple[str, str]]:
    """Return the name and type of a table's columns by lower-case name. Empty if the table does not exist."""
    [table_info] = client.call(Sql.select, [Statement(f"pragma table_info({quoted(table)})")])
    return {str(name).lower(): (str(name), str(type)) for _, name, type, *_ in table_info.rows}


def _check_file(
    content: BinaryIO, encoding: str | None, existing: dict[str, tuple[str, str]], bar: Progress, task: str
) -> _Plan:
    """Validate the whole file and plan its import. After a quoting error, try one other quote style."""
    with bar.wrap_file(content, total=os.fstat(content.fileno()).st_size, description=task) as progress:
        sheet = Sheet(content, encoding, existing, "doubled")
        try:
            return _read_plan(sheet, existing, progress)
        except BadQuote as error:
            # Many programs that write tab-separated files never quote cells.
            quotes: Quotes = "plain" if sheet.separator == "\t" else "escaped"
            try:
                return _read_plan(Sheet(content, encoding, existing, quotes), existing, progress)
            except CannotImport:
                raise error from None


def _read_plan(sheet: Sheet, existing: dict[str, tuple[str, str]], progress: BinaryIO) -> _Plan:
    columns = [_column(name, number, existing, sheet) for number, name in enumerate(sheet.names, start=1)]
    rows, unlabelled, suspects, is_all_quoted = 0, 0, set[int](), not sheet.has_own_notation
    last, last_gap, gap_line = sheet.header, 0, -MAX_FOOTER_ROWS
    for row in sheet.rows(progress):
        if _size(row) > MAX_ROW_SIZE:
            raise CannotImport(f"line {row.line}: the row is larger than {MAX_ROW_SIZE:,} bytes")
        if (lines := gap(last, row)) > last_gap and rows:
            gap_line = row.line
        for column, cell in zip(columns, row.cells, strict=True):
            is_unexpected = (cell.strip() or type(cell) is Text) and column.add(cell, row.line)
            if is_unexpected and (row.line - gap_line < MAX_FOOTER_ROWS or is_worded_like_footer(row)):
                why = f"{cell!r} is not like the cells above it: remove the line if it is a footer"
                why += f"; otherwise create the table first, with {column.name!r} as text"
                raise BadCell(row.line, column.number, why)
        if has_total_word(row):
            suspects.add(row.line)
        is_all_quoted = is_all_quoted and all(type(cell) is Quoted for cell in row.cells)
        rows, unlabelled, last, last_gap = rows + 1, unlabelled + (not row.cells[0].strip()), row, lines
    if rows > 1:
        check_last_row(last, sheet.names)
    if last.line == gap_line or (unlabelled == 1 and not last.cells[0].strip()):
        suspects.add(last.line)
    if suspects or sheet.footer:
        check_totals(sheet.rows(), suspects, sheet.footer)
    number_format = file_format(columns, sheet.separator)
    for column in columns:
        column.file_format = number_format
        if not existing and column.types == {"date"} and kind_of(column.name).type == "date":
            why = f"{column.name!r} is not a column name: add a header"
            raise BadCell(sheet.header.line, column.number, why)
    empty = None if is_all_quoted else ""  # if every cell is quoted, "" stands for NULL
    readers = [column.reader(empty) for column in columns]
    readers = list(map(_with_blobs, readers)) if sheet.has_own_notation else readers
    return _Plan(sheet, rows, columns, readers, last.line if sheet.footer else None)


def _with_blobs(read: CellReader) -> CellReader:
    def read_blob(cell: str) -> CellValue:
        blob = BLOB.fullmatch(cell) if cell.startswith("x'") and type(cell) is str else None
        return Blob(bytes.fromhex(blob[1])) if blob else read(cell)

    return read_blob


def _column(name: str, number: int, existing: dict[str, tuple[str, str]], sheet: Sheet) -> Column:
    """Create the `Column` for a header cell. Raise `CannotImport` if the existing table has no such column."""
    if existing and name and name.lower() not in existing:
        listed = ", ".join(name for name, _ in existing.values())
        if number == 1 and not sheet.header.cells[0].strip():
            reason = f"the first column has no name, and the table has {listed}"
            raise CannotImport(f"{reason}: name it, or leave it out")
        raise CannotImport(f"the header names a column {name!r}, and the table has {listed}")
    name, declared = existing.get(name.lower(), (name, None))
    is_marked = sheet.has_own_notation and type(sheet.header.cells[number - 1]) is Quoted
    return Column(name, number, declared, may_be_mixed=is_marked, has_commas=sheet.separator == ",")


def _create_table(client: BlockingCalls, table: str, columns: Sequence[Column]) -> None:
    listed = ", ".join(f"{quoted(column.name)} {column.type}" for column in columns if column.name)
    client.call(Sql.execute, [Statement(f"create table {quoted(table)} ({listed})")])


def _insert_rows(client: BlockingCalls, table: str, plan: _Plan, content: BinaryIO, bar: Progress) -> int:
    """Insert all rows in batches, and return how many the table has accepted. An error reports that number too."""
    names = [quoted(column.name) for column in plan.columns if column.name]
    statement = f"insert into {quoted(table)} ({', '.join(names)}) values ({', '.join('?' * len(names))})"
    inserted, batch, state = 0, list[Row](), _file_state(content)
    try:
        for batch in _batches(plan.sheet.rows()):
            values = [_values(plan, row) for row in batch]
            if _file_state(content) != state:
                where = f"its first {inserted:,} rows are in the table"
                raise CannotImport(f"it was changed during the import; {where}")
            inserted += client.call(Sql.execute_many, statement, values)
            bar.advance(bar.task_ids[0], len(batch))
    except SqlError as error:
        lines = f"lines {batch[0].line} to {batch[-1].line}"
        progress = f"the {inserted:,} rows before them are in the table"
        raise CannotImport(f"{lines}: {error.reason}; {progress}") from error
    except CannotImport:
        raise
    except BaseException as error:
        unsure = isinstance(error, CallUnknown | KeyboardInterrupt)
        perhaps = f", perhaps the next {len(batch):,} too" if unsure else ""
        again = "; the same import would add them again" if inserted or unsure else ""
        bar.stop()  # the progress bar would overwrite the message
        click.echo(f"the first {inserted:,} rows are in the table{perhaps}{again}", err=True)
        raise
    return inserted


def _values(plan: _Plan, row: Row) -> list[Value]:
    cells = zip(plan.columns, plan.readers, row.cells, strict=True)
    return [read(cell) for column, read, cell in cells if column.name]


def _file_state(content: BinaryIO) -> tuple[int, int]:
    """Return a file's size and modification time, to detect changes during the import."""
    stat = os.fstat(content.fileno())
    return stat.st_size, stat.st_mtime_ns


def _batches(rows: Iterator[Row]) -> Iterator[list[Row]]:
    batch, size = list[Row](), 0
    for row in rows:
        length = _size(row)
        if batch and (len(batch) == _MAX_BATCH_ROWS or size + length > _MAX_BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(row)
        size += length
    if batch:
        yield batch


def _size(row: Row) -> int:
    """Estimate the number of bytes that a row takes in a command."""
    text = "".join(row.cells)
    return (len(text) if text.isascii() else len(text.encode())) + 5 * len(row.cells)
