"""`Sheet`, which finds the table in a CSV file: its separator, header, column names, rows and footer.

Exports often have a title above the table and totals below it. Both are skipped. If the layout is ambiguous, the
file is rejected with a line and a column.
"""

import re
from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import chain, count, islice, pairwise
from typing import BinaryIO

from raftlog.extend import NotText, read_lines
from statemachines.sql.csv_import.cells import FOOTER_WORDS, MAX_NUMBER_LENGTH, is_number, kind_of
from statemachines.sql.csv_import.notation import marked_text, needs_quotes
from statemachines.sql.csv_import.rows import (
    MAX_ROW_SIZE,
    BadCell,
    BadQuote,
    CannotImport,
    Quoted,
    QuoteStyle,
    Row,
    RowReader,
    Text,
    UnexpectedText,
)

_YEARS = frozenset(map(str, range(1800, 2200)))
_SAMPLE_ROWS = 200
"""The number of rows that are examined to detect the separator and the header."""
_SEPARATORS = ";\t|,"
"""The candidate separators. The comma comes last and so loses ties, because it often occurs in text."""
_NO_SEPARATOR = "\0"
"""The separator for a single-column file: a character that no text contains."""
_SEPARATOR_LINE = re.compile(r'"?sep=(.)"?[\r\n]*', re.IGNORECASE)
"""A first line with which Excel names the separator."""
_TYPE_LINE = re.compile('"?#TYPE ')
"""Matches the type comment that PowerShell writes as the first line."""
_OTHER_FORMAT = re.compile(r"""\s*(?:<!doctype|<html|<\?xml|\[\s*[\[{]|\{\s*")""", re.IGNORECASE)
_EXCEL_BLOCK_ROWS = 16
"""The size of the blocks in which Excel saves rows. Excel omits trailing columns that are empty in a whole block."""
MAX_FOOTER_ROWS = 10
"""The maximum number of rows in a footer."""
_OTHER_FILE_TYPES = {
    b"PK\3\4": "it is a workbook or an archive: save the sheet as CSV UTF-8",
    b"\xd0\xcf\x11\xe0": "it is a workbook: save the sheet as CSV UTF-8",
    b"\x1f\x8b": "it is compressed: unpack it with gunzip",
}
"""The magic bytes of binary file formats, each with its error message."""


class Sheet:
    """A CSV file whose separator and header are known."""

    def __init__(
        self,
        file: BinaryIO,
        encoding: str | None,
        known_names: Container[str],
        quotes: QuoteStyle = QuoteStyle.DOUBLED,
    ) -> None:
        """Detect the file's separator and header. `known_names` are an existing table's columns, in lower case.

        Raises:
            CannotImport: the file contains no CSV table.
        """
        # Reject other file formats with specific advice.
        file.seek(0)
        start = file.read(4)
        for mark, advice in _OTHER_FILE_TYPES.items():
            if start.startswith(mark):
                raise CannotImport(advice)
        self._file = file
        self._encoding = encoding
        self._quotes = quotes
        first = next(self._lines(file), "")
        if _OTHER_FORMAT.match(first):
            raise CannotImport("it is a web page, XML or JSON: save the table as CSV")
        # Use the separator that the file declares, or else the candidate that fits the first rows best.
        named = _SEPARATOR_LINE.fullmatch(first)
        self._skips_first = named is not None or _TYPE_LINE.match(first) is not None
        self.separator = named[1] if named else max(_SEPARATORS, key=self._rate_separator)
        sample, _ = self._sample(self.separator, quotes)
        if not sample:
            next(self._records(file), None)  # may raise a more specific error
            raise CannotImport("it has no rows")
        bare = [cell for row in sample for cell in row.cells[1:] if cell and type(cell) is not Quoted]
        # A single column of numbers such as 1,5 has commas that separate nothing.
        if self.separator == "," and len(sample[0].cells) == 1 and _are_amounts(sample[1:]):
            self.separator = _NO_SEPARATOR
            sample, _ = self._sample(self.separator, quotes)
        self._has_spaces = bool(bare) and all(cell.startswith(" ") for cell in bare)
        """Whether spaces follow the separators, as people type them."""
        self._header = find_header(sample, known_names, has_spaces=self._has_spaces)
        if len(self._header.cells) == 1:
            self.separator = _NO_SEPARATOR
        if quotes is QuoteStyle.PLAIN:
            self._check_quotation_marks(self._header)
        quoted = (cell for row in sample for cell in row.cells if type(cell) is Quoted)
        self.has_own_notation = (
            self.separator in (",", _NO_SEPARATOR)
            and self._header is sample[0]
            and all(needs_quotes(cell) or marked_text(cell) is not None for cell in quoted)
        )
        """Whether the file quotes only what `raftlog sql --csv` would, so that quotes and apostrophes mark text."""
        self.names = column_names(self._unmarked(self._header))
        """The column names. A column that has neither a name nor cells has an empty name."""
        self._is_simple = quotes is not QuoteStyle.PLAIN and not self._has_spaces and "" not in self.names
        """Whether rows with the right number of cells need no further check."""
        self._last_row_line = self._header.line
        """The line number of the row before the one that `rows` has just yielded."""
        self.header_line = self._header.line
        self.has_title = self._header is not sample[0]
        self.last_line: int | None = None
        """The last line of the table. Set only when `rows` has reached a footer."""
        self.has_unnamed_first_column = not self._header.cells[0].strip()
        self.empty_line: int | None = None
        """The line number of the latest empty row that follows at least two consecutive data rows."""
        self.empty_rows = 0
        """The number of rows of empty cells that the latest call of `rows` has skipped."""

    def rows(self, file: BinaryIO | None = None) -> Iterator[Row]:
        """Yield the data rows, each with one cell per column. `file` may be a wrapper that shows progress.

        Raises:
            CannotImport: a row is malformed, or may or may not belong to the table.
        """
        width = previous_length = len(self.names)
        is_below_blank, consecutive_rows, self._last_row_line = False, 0, self._header.line
        self.empty_rows = 0
        records = enumerate(self._records(file or self._file))
        for number, row in records:
            length = min(len(row.cells), width)
            if row.line <= self._header.line:
                continue
            if self.last_line is not None and row.line > self.last_line:
                return
            if not _has_cells(row, counts_quotes=width == 1 or self.has_own_notation):
                self.empty_line = row.line if consecutive_rows > 1 else self.empty_line
                consecutive_rows = 0
                if length == 1 < width:  # a blank line, as opposed to a row of empty cells
                    is_below_blank = True
                    continue
                self.empty_rows += 1
            # A short row below a blank line ends the table, provided that the remaining rows are a footer.
            elif is_below_blank and (length < width or (self._follows_gap and _is_outside_table(row, width))):
                self._check_footer(chain([row], (below for _, below in records)))
                self.last_line = self._last_row_line
                return
            elif length != previous_length and number % _EXCEL_BLOCK_ROWS:
                # The width may change only where one of Excel's blocks begins.
                raise self._wrong_width(row)
            else:
                yield self._unmarked(self._to_width(row))
                consecutive_rows, self._last_row_line = consecutive_rows + 1, row.line
            previous_length = length

    def is_end_of_table(self, row: Row, below: Iterator[Row], error: UnexpectedText) -> bool:
        """Return whether the row just yielded and the rows below it are a footer. If so, set `last_line`."""
        ended, first = self._last_row_line, next(at for at, cell in enumerate(row.cells, start=1) if cell)
        if self.empty_line is None or self.empty_line < ended or error.column != first:
            return False
        rows = [row, *islice(below, MAX_FOOTER_ROWS)]
        if len(rows) > MAX_FOOTER_ROWS or not all(
            FOOTER_WORDS.search(" ".join(footer_row.cells)) for footer_row in rows
        ):
            return False
        self.last_line = ended
        return True

    @property
    def _follows_gap(self) -> bool:
        return (self.empty_line or 0) > self._last_row_line

    def _unmarked(self, row: Row) -> Row:
        """Return a row in which the cells that `raftlog sql --csv` has marked as text are `Text`."""
        if not (self.has_own_notation and Quoted in map(type, row.cells)):
            return row
        texts = (marked_text(cell) if type(cell) is Quoted else None for cell in row.cells)
        cells = [cell if text is None else Text(text) for cell, text in zip(row.cells, texts, strict=True)]
        return row._replace(cells=cells)

    def _to_width(self, row: Row) -> Row:
        """Pad or trim a row to the header's width. Raise `BadCell` if the row does not fit the header."""
        width = len(self.names)
        if self._is_simple and len(row.cells) == width and not row.lines and row.cells != self._header.cells:
            return row
        cells = row.cells[:width] + [""] * (width - len(row.cells))
        if self._has_spaces:
            cells[1:] = [cell if type(cell) is Quoted else cell.lstrip(" ") for cell in cells[1:]]
        if any(row.cells[width:]):
            raise self._wrong_width(row)
        if cells == self._header.cells[:width] and width > 1:
            raise BadCell(row.line, 1, "the header is repeated: remove this line")
        if row.lines:
            self._check_line_ends(row)
        if self._quotes is QuoteStyle.PLAIN:
            self._check_quotation_marks(row)
        if "" in self.names:
            self._check_unnamed(row)
        return Row(row.line, cells, [])

    def _wrong_width(self, row: Row) -> BadCell:
        cell_count, width = len(row.cells), len(self.names)
        cells = f"{cell_count} cell{'s'[cell_count == 1 :]}"
        reason = f"the row has {cells}, but the header in line {self._header.line} has {width}"
        return BadCell(row.line, min(cell_count, width) + 1, reason)

    def _check_unnamed(self, row: Row) -> None:
        for number, (name, cell) in enumerate(zip(self.names, row.cells, strict=False), start=1):
            if cell and not name:
                why = f"{cell!r} is in a column without a name: add a name in line {self._header.line}"
                raise BadCell(row.line, number, why)

    def _check_quotation_marks(self, row: Row) -> None:
        """Raise `BadQuote` if a cell is quoted, although the file is being read without quoting."""
        for number, cell in enumerate(row.cells, start=1):
            if cell.startswith('"') and cell.endswith('"'):
                why = "this cell is quoted, but other cells have an unmatched quotation mark"
                raise BadQuote(row.line, number, why)

    def _check_line_ends(self, row: Row) -> None:
        """Raise `BadCell` if each line of a multi-line row looks like a full row, which suggests a missing quote."""
        lines = [line.rstrip("\r\n").split(self.separator) for line in row.lines]
        if any(len(cells) != len(self.names) for cells in lines):
            return
        begin_with_space = (cell.startswith(" ") for cells in lines[1:] for cell in cells)
        has_prose = not self._has_spaces and any(begin_with_space)
        has_numbers = any(all(map(is_number, cells)) for cells in zip(*lines, strict=True))
        if self.separator == "\t" or (has_numbers and not has_prose):
            column = next(at for at, cell in enumerate(row.cells, start=1) if "\n" in cell or "\r" in cell)
            why = f"the cell spans the next {len(lines) - 1} rows: is a quotation mark missing?"
            raise BadCell(row.line, column, why)

    def _check_footer(self, rows: Iterator[Row]) -> None:
        """Raise `BadCell` unless the rows below an empty line are clearly a footer."""
        is_footer, first = False, None
        for row in rows:
            first = first or row
            is_footer |= any(map(FOOTER_WORDS.search, row.cells))
            if not _is_outside_table(row, len(self.names)):
                is_footer = False
                break
        if first and not is_footer:
            why = "the row has fewer cells than those above the empty line: remove that line"
            raise BadCell(first.line, 1, f"{why}, or this one if it is a footer")

    def _records(self, file: BinaryIO) -> Iterator[Row]:
        """Return an iterator over all rows of the file, including titles, the header and the footer."""
        reader = RowReader(self._lines(file), self.separator, self._quotes)
        return islice(reader, int(self._skips_first), None)

    def _lines(self, file: BinaryIO) -> Iterator[str]:
        try:
            yield from read_lines(file, self._encoding, MAX_ROW_SIZE)
        except NotText as error:
            raise BadCell(
                error.line,
                error.column,
                f"{error.found}: save the file as UTF-8, or name its encoding after the table, such as cp1252 for "
                "older Windows programs",
            ) from error
        except (LookupError, UnicodeError) as error:
            raise CannotImport(f"there is no encoding {self._encoding!r}") from error

    def _sample(self, separator: str, quotes: QuoteStyle) -> tuple[list[Row], bool]:
        """Return the first non-empty rows, and whether they were read without a quoting error."""
        rows = list[Row]()
        reader = RowReader(self._lines(self._file), separator, quotes)
        first = islice(reader, int(self._skips_first), _SAMPLE_ROWS)
        try:
            rows.extend(row for row in first if any(map(str.strip, row.cells)))
        except BadQuote:
            return rows, False
        return rows, True

    def _rate_separator(self, separator: str) -> tuple[int, bool, int]:
        """Rank a separator: how many rows have the most common width, whether their quotes fit, and that width."""
        rows, fits = self._sample(separator, self._quotes)
        if not fits:
            rows, _ = self._sample(separator, QuoteStyle.PLAIN)
        widths = Counter(len(row.cells) for row in rows if len(row.cells) > 1)
        matching_rows, width = max(((rows, width) for width, rows in widths.items()), default=(0, 0))
        if not fits and 2 * matching_rows < len(rows):
            return 0, fits, 0
        return matching_rows, fits or separator == "\t", width  # tab-separated files often have no quoting


def find_header(rows: Sequence[Row], known_names: Container[str], *, has_spaces: bool) -> Row:
    """Return the first row that is as wide as the table's typical rows.

    Raises:
        BadCell: the rows above that row may be a header with too few names, and data, instead of a title.
    """
    extents = [max(at for at, cell in enumerate(row.cells, start=1) if cell.strip()) for row in rows]
    counts = Counter(extents)
    min_count = max(counts.values()) / 2
    frequent = [extent for extent, count in counts.items() if count > 1 and count >= min_count]
    typical_width = max(frequent, default=extents[0])
    at = next(at for at, extent in enumerate(extents) if extent >= typical_width)
    above = rows[at - 1]
    is_short_header = 1 < extents[at - 1] == typical_width - 1 or has_spaces  # rather than a title
    if at and above.line == rows[at].line - 1 and is_short_header:
        why = f"the header has fewer cells than the rows, {extents[at - 1]} and {typical_width}: make them equal"
        raise BadCell(above.line, extents[at - 1] + 1, f"{why}, or write an empty line below a title")
    if at and not (_is_set_apart(rows, at) or _has_names(rows[at], rows[at + 1 :], known_names)):
        why = f"the header may be this line or line {rows[at].line}: name all {typical_width} columns here"
        raise BadCell(rows[0].line, extents[0] + 1, f"{why}, or remove the title above line {rows[at].line}")
    return rows[at]


def _is_set_apart(rows: Sequence[Row], at: int) -> bool:
    """Return whether more empty lines lie above a row than between the rows from there on. Some files double-space."""
    gaps = [below.line - row.line - max(len(row.lines), 1) for row, below in pairwise(rows[at - 1 :])]
    return gaps[0] > min(gaps[1:], default=0)


def _has_names(row: Row, below: Sequence[Row], known_names: Container[str]) -> bool:
    """Return whether a row cannot be data: it names the table's columns, or has text above only numbers or dates."""
    if all(name.lower() in known_names for name in filter(None, map(str.strip, row.cells))):
        return True
    for at, name in enumerate(row.cells):
        types = {_type_of(each.cells[at]) for each in below if at < len(each.cells)} - {"missing"}
        if _type_of(name) == "text" and types and types.isdisjoint(("text", "truth")):
            return True
    return False


def _type_of(cell: str) -> str:
    if not cell.strip():
        return "missing"
    return kind_of(str(cell)).type if len(cell) <= MAX_NUMBER_LENGTH else "text"


def column_names(header: Row) -> list[str]:
    """Return unique column names for a header row. Raise `BadCell` if a name looks like data."""
    names = [name.strip() for name in header.cells]
    while not names[-1]:
        names.pop()
    if not names[0]:  # pandas and R leave the index column unnamed
        taken = {name.lower() for name in names}
        names[0] = next(name for name in ("id", "index", "row", "row_number", "") if name not in taken)
    used_names = set[str]()
    for at, name in enumerate(names):
        if header.cells[0] and type(header.cells[at]) is not Text and _is_value(name):
            why = f"{name!r} is not a column name: add a header, or put a letter before it"
            raise BadCell(header.line, at + 1, why)
        names[at] = next(
            candidate for candidate in _numbered(name) if not candidate or candidate.lower() not in used_names
        )
        used_names.add(names[at].lower())
    return names


def _numbered(name: str) -> Iterator[str]:
    """Yield a name, followed by its alternatives for duplicates: `name_2`, `name_3` and so on."""
    yield name
    yield from (f"{name}_{number}" for number in count(2))


def _is_value(name: str) -> bool:
    """Return whether a header cell looks like data, which suggests that the header is missing. Years count as names."""
    return name == r"\N" or (is_number(name) and name not in _YEARS)


def _is_outside_table(row: Row, width: int) -> bool:
    """Return whether a row has too few cells for the table, or only one filled cell among three or more."""
    return len(row.cells) < width or (width > 2 and sum(map(bool, row.cells)) < 2)


def _has_cells(row: Row, *, counts_quotes: bool) -> bool:
    """Return whether a row has any content. With `counts_quotes`, a quoted empty cell is content."""
    first = row.cells[0]
    if first and not first.isspace():
        return True
    return any(cell and not cell.isspace() for cell in row.cells) or (
        counts_quotes and Quoted in map(type, row.cells)
    )


def _are_amounts(rows: Sequence[Row]) -> bool:
    """Return whether each row is a single number that was split at its commas."""
    return all(is_number(",".join(row.cells)) for row in rows)
