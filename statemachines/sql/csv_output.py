"""`CsvPrinter`, which prints the results of `raftlog sql --csv` as RFC 4180 describes.

The standard `csv` module is not used, because it writes NULL and an empty text alike.
"""

import sys
from collections.abc import Iterator, Sequence

from raftlog.extend import printable
from statemachines.sql import Rows, Value
from statemachines.sql.csv_import.cells import kind_of
from statemachines.sql.csv_import.notation import cell_of, in_quotes, needs_apostrophe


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
        for line in self._lines(rows):
            output.write(f"{printable(line) if is_terminal else line}\r\n".encode())
        output.flush()

    def _lines(self, rows: Rows) -> Iterator[str]:
        mixed = [at for at in range(len(rows.columns)) if _is_mixed([row[at] for row in rows.rows])]
        names = self._cells(rows.columns)
        for at in mixed:
            names[at] = names[at] if names[at].startswith('"') else in_quotes(names[at])
        yield ",".join(names)
        # Below a header that is all quoted, `.import` reads "" among numbers as NULL.
        marks_blanks = mixed if all(name.startswith('"') for name in names) else []
        for row in rows.rows:
            cells = self._cells(row)
            for at in marks_blanks:
                if isinstance(text := row[at], str) and not text.strip():
                    cells[at] = in_quotes(f"'{text}")
            if not any(cells):  # readers would skip the row as an empty line
                cells[0] = r"\N"
            yield ",".join(cells)

    def _cells(self, row: Sequence[Value]) -> list[str]:
        self.escaped += sum(isinstance(value, str) and needs_apostrophe(value) for value in row)
        return list(map(cell_of, row))


def _is_mixed(values: Sequence[Value]) -> bool:
    """Return whether a column has numbers, and `.import` could not infer a numeric type from its cells alone."""
    kinds = {
        kind_of(cell_of(each)).type if isinstance(each, int | float) else "text"
        for each in values
        if each is not None
    }
    return not (kinds <= {"integer", "real"} or kinds <= {"integer", "long"} or kinds == {"text"})
