"""`Sheet`, which finds the table in a CSV file: its separator, header, column names, rows and footer.

A title above the table and a footer below an empty line are skipped. An ambiguous layout is rejected with its line.
"""

import re
from collections import Counter, deque
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from itertools import chain, count, islice, pairwise
from typing import BinaryIO

from raftlog.extend import NotText, read_lines
from statemachines.sql.csv_import.cells import is_number, kind_of
from statemachines.sql.csv_import.footer import MAX_FOOTER_ROWS, find_footer
from statemachines.sql.csv_import.notation import is_own_notation, unmarked
from statemachines.sql.csv_import.rows import (
    MAX_ROW_SIZE,
    SAMPLE_ROWS,
    BadCell,
    BadQuote,
    CannotImport,
    Quoted,
    Quotes,
    Row,
    Text,
    read_rows,
)

_NO_SEPARATOR = "\udc00"
"""The separator for a single-column file: a character that no decoded text contains."""
_PREAMBLE = re.compile(r'"?(?:sep=(.)"?[\r\n]*$|#TYPE )', re.IGNORECASE)
"""Matches a first line in which Excel names the separator, or PowerShell the type."""
_PUNCTUATION = re.compile(r'"[^"]*"|[,;] |(?<=[0-9]),(?=[0-9])')
"""Matches where a separator may be part of a cell: within quotes, before a space, or as a comma within a number."""
_OTHER_FORMATS = {
    rb"PK\x03\x04|\xd0\xcf\x11\xe0": "it is a workbook or an archive: save the sheet as CSV UTF-8",
    rb"\x1f\x8b": "it is compressed: unpack it with gunzip",
}
_MARKUP = re.compile(r"""\s*(?:<!doctype|<html|<\?xml|\[\s*[\[{]|\{\s*")""", re.IGNORECASE)
_EXCEL_BLOCK_ROWS = 16
"""The size of the blocks in which Excel saves rows. Excel omits trailing columns that are empty in a whole block."""


class Sheet:
    """A CSV file whose separator and header are known."""

    def __init__(
        self, file: BinaryIO, encoding: str | None, known_names: Container[str], quotes: Quotes
    ) -> None:
        """Find the file's separator and header. `known_names` are an existing table's columns, in lower case."""
        file.seek(0)
        start = file.read(4)
        for pattern, advice in _OTHER_FORMATS.items():
            if re.match(pattern, start):
                raise CannotImport(advice)
        self._file, self._encoding, self._quotes = file, encoding, quotes
        if _MARKUP.match(first := next(self._lines(file), "")):
            raise CannotImport("it is a web page, XML or JSON: save the table as CSV")
        self._preamble = _PREAMBLE.match(first)
        separators: list[str] = [self._preamble[1]] if self._preamble and self._preamble[1] else []
        self.separator, *rivals = separators or self._best_separators()
        sample = self._sample(self.separator, quotes)
        if not sample:
            deque(self._read(file, self.separator, quotes), 0)  # may raise a more specific error
            raise CannotImport("it has no rows")
        # A single column of numbers such as 1,5 has commas that separate nothing, and so may its name: "Price, EUR".
        if self.separator == "," and all(is_number(row.lines[0]) for row in sample[1:]):
            if len(sample[0].cells) == 1:
                sample = self._sample(_NO_SEPARATOR, quotes)
            elif sample[1:] and not self._preamble and ", " in sample[0].lines[0]:
                rivals = [";"]
        self.header = _find_header(sample, known_names)
        if len(self.header.cells) == 1:
            self.separator = _NO_SEPARATOR
        elif rivals:
            why = f"the separator may be {self.separator!r} or {rivals[0]!r}"
            raise CannotImport(f"line {self.header.line}: {why}: name it in a new first line, such as sep=;")
        source = self.header.lines[0]
        self._skips_spaces = source.count(self.separator) == source.count(f"{self.separator} ") > 0
        self.has_title = self.header is not sample[0]
        self.has_own_notation = False
        """Whether `raftlog sql --csv` may have written the file, so that quotes and apostrophes mark text."""
        if self.separator in (",", _NO_SEPARATOR) and not self.has_title and quotes == "doubled":
            with suppress(BadQuote):  # `rows` reports it
                body = islice(self._read(file, self.separator, quotes), 1, None)
                self.has_own_notation = is_own_notation(self.header, body)
        if not (self.has_own_notation and Quoted in map(type, self.header.cells)):  # as mixed columns are
            self._check_units([row for row in sample if row.line > self.header.line])
        self.names = _column_names(self.header, has_own_notation=self.has_own_notation)
        """The column names. A column that has neither a name nor cells has an empty name."""
        self.footer = list[Row]()
        """The rows below the table. Complete, like `empty_rows`, after `rows` has ended."""
        self.empty_rows = 0

    def rows(self, file: BinaryIO | None = None) -> Iterator[Row]:
        """Yield the data rows, each with one cell per column. `file` may be a wrapper that shows progress.

        Raises:
            CannotImport: a row is malformed.
        """
        width = length = len(self.names)
        for number, row in self._above_footer(file or self._file):
            # The width may change only where one of Excel's blocks begins.
            if len(row.cells) != length:
                is_new_width = min(len(row.cells), width) != length
                if (is_new_width and number % _EXCEL_BLOCK_ROWS) or any(row.cells[width:]):
                    cells = f"{len(row.cells)} cell{'s'[len(row.cells) == 1 :]}"
                    why = f"the row has {cells}, but the header in line {self.header.line} has {width}"
                    raise BadCell(row.line, min(len(row.cells), width) + 1, why)
                length = min(len(row.cells), width)
            if len(row.cells) != width:
                row = row._replace(cells=row.cells[:width] + [""] * (width - length))
            self._check(row)
            is_marked = self.has_own_notation and '"' in row.lines[0]
            yield row._replace(cells=unmarked(row.cells, self.header.cells)) if is_marked else row

    def _above_footer(self, file: BinaryIO) -> Iterator[tuple[int, Row]]:
        """Yield the non-empty rows between the header and the footer, each with its index in the file."""
        width, tail, self.empty_rows = len(self.names), deque[tuple[int, Row]](), 0
        for number, row in enumerate(
            self._read(file, self.separator, self._quotes, skips_spaces=self._skips_spaces)
        ):
            if row.line <= self.header.line:
                continue
            if "".join(row.cells).strip() or (
                (width == 1 or self.has_own_notation) and Quoted in map(type, row.cells)
            ):
                tail.append((number, row))
                if len(tail) > MAX_FOOTER_ROWS + 2:
                    yield tail.popleft()
            elif len(row.cells) > 1 or width == 1:  # as opposed to a blank line
                self.empty_rows += 1
        self.footer = find_footer([self.header, *(row for _, row in tail)], width)
        yield from islice(tail, len(tail) - len(self.footer))

    def _check(self, row: Row) -> None:
        """Raise `CannotImport` if a row of the right width is probably not what its author meant."""
        if len(row.cells) > 1 and row.cells == self.header.cells[: len(row.cells)]:
            raise BadCell(row.line, 1, "the header is repeated: remove this line")
        if "" in self.names:
            for number, (name, cell) in enumerate(zip(self.names, row.cells, strict=True), start=1):
                if cell and not name:
                    why = f"{cell!r} is in a column without a name: add a name in line {self.header.line}"
                    raise BadCell(row.line, number, why)
        if self._quotes == "plain" and any(
            cell[:1] == cell[-1:] == '"' for cell in (*row.cells, *self.names)
        ):
            raise BadQuote(
                f"line {row.line}: some cells are quoted, and others have an unmatched quotation mark"
            )
        if len(row.lines) == 1:
            return
        # If each line looks like a full row, two stray quotation marks have probably joined them.
        lines = [line.rstrip("\r\n").split(self.separator) for line in row.lines]
        if all(len(cells) == len(row.cells) for cells in lines):
            has_prose = not self._skips_spaces and any(cell.startswith(" ") for cell in chain(*lines[1:]))
            has_numbers = any(all(map(is_number, cells)) for cells in zip(*lines, strict=True))
            if self.separator == "\t" or (has_numbers and not has_prose):
                column = next(
                    at for at, cell in enumerate(row.cells, start=1) if "\n" in cell or "\r" in cell
                )
                why = f"the cell spans the next {len(lines) - 1} rows: is a quotation mark missing?"
                raise BadCell(row.line, column, why)

    def _check_units(self, rows: Sequence[Row]) -> None:
        """Raise `BadCell` if the first of the data rows has no number, but text above a column of numbers."""
        if len(rows) < 3 or any(map(is_number, rows[0].cells)):
            return
        for at, (cell, *below) in enumerate(zip(*(row.cells for row in rows), strict=False), start=1):
            is_text = self.has_own_notation and Quoted in map(type, below)
            if kind_of(cell).type == "text" and all(map(is_number, below)) and not is_text:
                why = (
                    "the row looks like units or more column names: remove it, or move it down if it is data"
                )
                raise BadCell(rows[0].line, at, why)

    def _read(
        self, file: BinaryIO, separator: str, quotes: Quotes, *, skips_spaces: bool = True
    ) -> Iterator[Row]:
        rows = read_rows(self._lines(file), separator, quotes, skips_spaces=skips_spaces and separator != " ")
        return islice(rows, int(self._preamble is not None), None)

    def _lines(self, file: BinaryIO) -> Iterator[str]:
        try:
            yield from read_lines(file, self._encoding, MAX_ROW_SIZE)
        except NotText as error:
            remedy = (
                "save the file as UTF-8, or name its encoding after the table, such as cp1252 or utf-16-le"
            )
            raise BadCell(error.line, error.column, f"{error.found}: {remedy}") from error
        except (LookupError, UnicodeError) as error:
            raise CannotImport(f"it cannot be read as {self._encoding!r}: {error}") from error

    def _sample(self, separator: str, quotes: Quotes) -> list[Row]:
        """Return the first non-empty rows, up to a quoting error."""
        rows, first = list[Row](), islice(self._read(self._file, separator, quotes), SAMPLE_ROWS)
        with suppress(BadQuote):
            rows.extend(row for row in first if any(map(str.strip, row.cells)))
        return rows

    def _best_separators(self) -> list[str]:
        """Return the separators with the best evidence. `csv.Sniffer` fails on titles and decimal commas.

        A separator should give most rows the same width, and be more than punctuation. The width itself proves nothing.
        """
        evidence = dict[str, tuple[bool, int]]()
        for separator in ";\t|,":
            rows = self._sample(separator, self._quotes)
            if separator == "\t" and rows and len(rows[0].cells) > 1:  # such files often have no quoting
                rows = self._sample(separator, "plain")
            widths = Counter(len(row.cells) for row in rows if len(row.cells) > 1)
            separates = any(separator in _PUNCTUATION.sub("", "".join(row.lines)) for row in rows)
            evidence[separator] = separates, max(widths.values(), default=0)
        max_rows = max(rows for _, rows in evidence.values())
        best = max(each for each in evidence.values() if each[1] > max_rows / 2 or not max_rows)
        return [separator for separator, each in evidence.items() if each == best]


def _find_header(rows: Sequence[Row], known_names: Container[str]) -> Row:
    """Return the first row that is as wide as the table's typical rows.

    Raises:
        BadCell: the rows above that row may be a header with too few names, and data, instead of a title.
    """
    extents = [max(at for at, cell in enumerate(row.cells, start=1) if cell.strip()) for row in rows]
    counts = Counter(extents)
    frequent = [extent for extent, count in counts.items() if count >= max(2, max(counts.values()) / 2)]
    width = max(frequent, default=extents[0])
    at = next(at for at, extent in enumerate(extents) if extent >= width)
    if at == 0:
        return rows[0]
    # Some files are double-spaced, so only a wider gap sets a title apart.
    gap, *gaps = (below.line - row.line - len(row.lines) for row, below in pairwise(rows[at - 1 :]))
    may_be_header = not gap and 1 < extents[at - 1] == width - 1
    if may_be_header or not (gap > min(gaps, default=0) or _has_names(rows[at], rows[at + 1 :], known_names)):
        why = f"the header may be this line or line {rows[at].line}: name all {width} columns here"
        why += ", or write an empty line below a title, or set the separator in a first line such as sep=,"
        raise BadCell(rows[0].line, extents[0] + 1, why)
    return rows[at]


def _has_names(row: Row, below: Sequence[Row], known_names: Container[str]) -> bool:
    """Return whether a row cannot be data: it names the table's columns, or has text above only numbers or dates."""
    for at, name in enumerate(row.cells):
        types = {kind_of(each.cells[at]).type for each in below if at < len(each.cells)} - {"missing"}
        if kind_of(name).type == "text" and types and types.isdisjoint(("text", "truth")):
            return True
    return all(name.lower() in known_names for name in filter(None, map(str.strip, row.cells)))


def _column_names(header: Row, *, has_own_notation: bool) -> list[str]:
    """Return unique column names for a header row. Raise `BadCell` if a name looks like data."""
    cells = unmarked(header.cells, header.cells) if has_own_notation else header.cells
    names = [name.strip() for name in cells]
    while not names[-1]:
        names.pop()
    if not names[0]:  # pandas and R leave the index column unnamed
        taken = {name.lower() for name in names}
        names[0] = next(name for name in ("id", "index", "row", "row_number", "") if name not in taken)
    used = set[str]()
    for at, name in enumerate(names):
        is_value = name == r"\N" or (
            is_number(name) and not re.fullmatch("(?:1[89]|2[01])[0-9]{2}", name)
        )  # no year
        if is_value and cells[0] and type(cells[at]) is not Text:
            why = f"{name!r} is not a column name: add a header, or put a letter before it"
            raise BadCell(header.line, at + 1, why)
        candidates = chain([name], (f"{name}_{number}" for number in count(2)))
        names[at] = next(each for each in candidates if not each or each.lower() not in used)
        used.add(names[at].lower())
    return names
