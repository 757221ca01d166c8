"""`read_rows`, which splits the lines of a CSV file into cells with the `csv` module, and the errors of an import."""

import csv
import re
from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from raftlog.extend import Portable

MAX_ROW_SIZE = 900 << 10
"""The size limit of a row, so that the row fits into one command."""
SAMPLE_ROWS = 200
"""The number of rows that are examined to find the separator, the header and the notation."""

type Quotes = Literal["doubled", "escaped", "plain"]
"""How a cell contains a quotation mark: doubled, after a backslash as in MySQL, or as an ordinary character."""

_ESCAPE = re.compile(r'\\(["\\\n])')


class CannotImport(Portable, Exception):
    """A CSV import failed. The message gives the reason, and says whether any rows were inserted."""


class BadCell(CannotImport):
    """A cell that makes the file ambiguous; the message begins with its line and column."""

    def __init__(self, line: int, column: int, why: str) -> None:
        super().__init__(f"line {line}, column {column}: {why}")


class BadQuote(CannotImport):
    """A row with an unmatched quotation mark."""


class Quoted(str):
    """The content of a quoted cell. Quoting makes `""` an empty string and `NULL` an ordinary word."""

    __slots__ = ()


class Text(Quoted):
    """A cell that `raftlog sql --csv` has marked as text, without that mark."""

    __slots__ = ()


class Row(NamedTuple):
    """One row of a CSV file."""

    line: int
    """The number of the row's first line, counted from 1."""
    cells: list[str]
    lines: list[str]
    """The lines from which the row was read."""


def read_rows(lines: Iterable[str], separator: str, quotes: Quotes, *, skips_spaces: bool) -> Iterator[Row]:
    """Yield the rows of a file. `skips_spaces` ignores the spaces that follow a separator.

    Raises:
        CannotImport: a row is too long, or has an unmatched quotation mark.
    """
    number, size, source = 1, 0, list[str]()

    def record() -> Iterator[str]:
        nonlocal size
        for line in lines:
            if (size := size + len(line)) >= MAX_ROW_SIZE:
                why = f"the row is longer than {MAX_ROW_SIZE:,} characters, or lacks a quotation mark"
                raise BadQuote(f"line {number}: {why}")
            # The module's `escapechar` would turn \N into N. A zero, which no text has, stands in for the mark.
            source.append(
                _ESCAPE.sub(lambda m: m[1].replace('"', "\0"), line) if quotes == "escaped" else line
            )
            yield source[-1]

    csv.field_size_limit(max(csv.field_size_limit(), MAX_ROW_SIZE))
    quotechar = None if quotes == "plain" else '"'
    reader = csv.reader(
        record(), delimiter=separator, quotechar=quotechar, skipinitialspace=skips_spaces, strict=True
    )
    try:
        for cells in reader:
            if quotechar and '"' in source[0]:
                _mark_quoted(cells, "".join(source), skips_spaces=skips_spaces)
            if quotes == "escaped":
                cells = [type(cell)(cell.replace("\0", '"')) for cell in cells]
            yield Row(number, cells or [""], source)
            number, size, source = reader.line_num + 1, 0, []
    except csv.Error as error:
        why = (
            "a quotation mark is unmatched: end each quoted cell with a mark, and double the marks within it"
        )
        raise BadQuote(f"line {number}: {why}") from error


def _mark_quoted(cells: list[str], source: str, *, skips_spaces: bool) -> None:
    """Make those cells `Quoted` that have quotes in the row's source. The `csv` module does not report them."""
    if source.count('"') == 2 * len(cells) and '"' not in "".join(cells):  # a shortcut: all are quoted
        cells[:] = map(Quoted, cells)
        return
    at = 0
    for index, cell in enumerate(cells):
        while skips_spaces and source.startswith(" ", at):
            at += 1
        if source.startswith('"', at):
            cells[index] = Quoted(cell)
            at += cell.count('"') + 2
        at += len(cell) + 1
