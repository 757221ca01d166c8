"""`RowReader`, which splits the lines of a CSV file into cells, and the errors of a CSV import."""

import re
from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple

from raftlog.extend import Portable

MAX_ROW_SIZE = 900 << 10
"""The size limit of a row, so that the row fits into one command."""

_BLANKS = re.compile(" *")
_ESCAPED = re.compile(r'""|\\(["\\\n])')


class CannotImport(Portable, Exception):
    """A CSV import failed. The message gives the reason, and says whether any rows were inserted."""


class BadCell(CannotImport):
    """A cell that makes the file ambiguous; the message begins with its line and column."""

    def __init__(self, line: int, column: int, why: str) -> None:
        super().__init__(f"line {line}, column {column}: {why}")
        self.column = column


class UnexpectedText(BadCell):
    """A text cell below numbers or dates, which may be the start of a footer."""


class BadQuote(BadCell):
    """A cell with an unmatched quotation mark."""


class QuoteStyle(Enum):
    """How a file escapes quotation marks. Each value matches a quoted cell's content up to its closing mark."""

    DOUBLED = re.compile(r'[^"]*(?:""[^"]*)*')
    """A quotation mark inside a cell is doubled, as most programs write it."""
    ESCAPED = re.compile(r'[^"\\]*(?:(?:""|\\.)[^"\\]*)*', re.DOTALL)
    """A quotation mark inside a cell follows a backslash, as MySQL writes it."""
    PLAIN = None
    """Cells are never quoted, and quotation marks are ordinary characters."""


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
    """The raw lines of a row that spans several lines. Empty for other rows."""


class RowReader:
    """Parses lines into rows, for a given separator and quote style."""

    def __init__(self, lines: Iterator[str], separator: str, quotes: QuoteStyle) -> None:
        self._lines = lines
        self._separator = separator
        self._inside = quotes.value
        self._is_escaped = quotes is QuoteStyle.ESCAPED
        self._number = 0

    def __iter__(self) -> Iterator[Row]:
        """Yield the rows. Raise `BadCell` for an overlong line or an unmatched quotation mark."""
        for line in self._lines:
            self._number += 1
            if len(line) >= MAX_ROW_SIZE:
                raise BadCell(self._number, 1, f"the line is longer than {MAX_ROW_SIZE:,} characters")
            if self._inside is None or '"' not in line:
                yield Row(self._number, line.rstrip("\r\n").split(self._separator), [])
            else:
                cells = None if self._is_escaped else self._split_fast(line.rstrip("\r\n"))
                yield self._split(line, self._inside) if cells is None else Row(self._number, cells, [])

    def _split_fast(self, line: str) -> list[str] | None:
        """Split a line on the fast path. Return None if a cell contains a quotation mark or spans lines."""
        parts, separator, cells = line.split('"'), self._separator, list[str]()
        last = len(parts) - 1
        if last % 2:
            return None
        for at, part in enumerate(parts):
            if at % 2:
                cells.append(Quoted(part))
            elif part != (separator if 0 < at < last else ""):  # the part has unquoted cells
                prefix, suffix = separator * (at > 0), separator * (at < last)
                if not (part.startswith(prefix) and part.endswith(suffix)):
                    return None
                cells.extend(part[len(prefix) : len(part) - len(suffix)].split(separator))
        return cells

    def _split(self, line: str, inside: re.Pattern[str]) -> Row:
        """Parse a row cell by cell, reading more lines while a quoted cell is open."""
        first, lines, cells, at = self._number, [line], list[str](), 0
        while True:
            begin = _end(_BLANKS, line, at)
            if line.startswith('"', begin):
                text, at = self._quoted(lines, begin + 1, inside, len(cells) + 1)
                line = lines[-1]
                cells.append(text)
            else:
                end = line.find(self._separator, at)
                end = len(line.rstrip("\r\n")) if end < 0 else end
                cells.append(line[at:end])
                at = end
            if not line.startswith(self._separator, at):
                return Row(first, cells, lines if len(lines) > 1 else [])
            at += len(self._separator)

    def _quoted(self, lines: list[str], at: int, inside: re.Pattern[str], column: int) -> tuple[Quoted, int]:
        """Parse the quoted cell that starts at offset `at` of the last line, appending to `lines` if it continues.

        Return the cell and the offset of the separator that follows it.
        """
        began, parts, size = self._number, list[str](), 0
        while True:
            line = lines[-1]
            end = _end(inside, line, at)
            parts.append(line[at:end])
            if end < len(line):
                break
            size += len(line)
            following = next(self._lines, None) if size < MAX_ROW_SIZE else None
            if following is None:
                raise BadQuote(began, column, "the cell begins with a quotation mark that is never closed")
            self._number += 1
            lines.append(following)
            at = 0
        after = _end(_BLANKS, line, end + 1)
        if after < len(line.rstrip("\r\n")) and not line.startswith(self._separator, after):
            why = "text follows the quotation mark that ends a cell: double the marks within cells"
            raise BadQuote(self._number, column, why)
        text = "".join(parts)
        if self._is_escaped:
            return Quoted(_ESCAPED.sub(lambda escape: escape[1] or '"', text)), after
        return Quoted(text.replace('""', '"')), after


def _end(pattern: re.Pattern[str], text: str, at: int) -> int:
    match = pattern.match(text, at)
    assert match is not None, "an empty match always succeeds"
    return match.end()
