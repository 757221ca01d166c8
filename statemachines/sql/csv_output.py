"""`CsvPrinter`, which prints the results of `raftlog sql --csv` as RFC 4180 describes.

The standard `csv` module is not used, because it writes NULL and an empty text alike.
"""

import math
import re
import sys
from collections.abc import Sequence

from raftlog import printable
from statemachines.sql import Blob, Rows, Value
from statemachines.sql.csv_import.cells import MISSING_VALUES

_FORMULA = re.compile(r"[\t\r]|\s*[-=+@\uff0d\uff1d\uff0b\uff20]")
"""Matches text that a spreadsheet may evaluate. Some programs trim spaces, or accept the full-width signs."""
_NEEDS_QUOTES = re.compile(r'[",;|\t\r\n]|\A\s|\s\Z|\A\Z')
"""Matches text that must be quoted. The other separators are included for readers that guess the separator."""


class CsvPrinter:
    """Prints result sets to standard output in UTF-8, each with a header, and with an empty line between them."""

    def __init__(self) -> None:
        self._has_printed = False
        self.escaped = 0
        """The number of cells that got an apostrophe, so that spreadsheets do not evaluate them."""

    def print(self, rows: Rows) -> None:
        """Print one result set."""
        sys.stdout.flush()
        output, is_terminal = sys.stdout.buffer, sys.stdout.isatty()
        if self._has_printed:
            output.write(b"\r\n")
        self._has_printed = True
        lines: list[Sequence[Value]] = [rows.columns, *rows.rows]
        for row in lines:
            line = self._line(row)
            output.write(f"{printable(line) if is_terminal else line}\r\n".encode())
        output.flush()

    def _line(self, row: Sequence[Value]) -> str:
        return ",".join(map(self._cell, row)) or '""'  # readers would skip a lone NULL as an empty line

    def _cell(self, value: Value) -> str:
        if value is None:
            return ""
        if isinstance(value, Blob):
            return f"x'{value.data.hex()}'"
        text = str(value)
        if not isinstance(value, str) and math.isfinite(value):
            return text
        if _FORMULA.match(text):
            self.escaped += 1
            text = f"'{text}"
        elif not _NEEDS_QUOTES.search(text) and text not in MISSING_VALUES:
            return text
        return '"' + text.replace('"', '""') + '"'
