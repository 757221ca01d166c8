"""`CsvPrinter`, which prints the results of `raftlog sql --csv` as RFC 4180 describes.

The standard `csv` module is not used, because it writes NULL and an empty text alike.
"""

import sys
from collections.abc import Sequence

from raftlog.extend import printable
from statemachines.sql import Rows, Value
from statemachines.sql.csv_import.notation import cell_of, needs_apostrophe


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
        cells = list(map(cell_of, row))
        self.escaped += sum(isinstance(value, str) and needs_apostrophe(value) for value in row)
        if not any(cells):  # readers would skip the row as an empty line
            cells[0] = r"\N"
        return ",".join(cells)
