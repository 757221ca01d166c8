"""How `raftlog sql --csv` writes a value as a cell, so that `.import` reads the same value back.

Quotes mark a text that would otherwise be read as another type. A leading apostrophe marks a text that a spreadsheet
would evaluate, or a number-like text that needs its quotes anyway. A text that looks marked gets one more apostrophe.
Quotes around a name mark a mixed column, in which each cell keeps its own type.
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress

from statemachines.sql import Blob, Value
from statemachines.sql.csv_import.cells import BOOLEAN_PAIRS, INFINITY, MISSING_VALUES, kind_of
from statemachines.sql.csv_import.rows import SAMPLE_ROWS, Quoted, Row, Text

BLOB = re.compile(r"x'((?:[0-9a-f]{2})*)'")
_FORMULA = re.compile(r"[\t\r]|\s*[-=+@\uff0d\uff1d\uff0b\uff20]")
"""Matches text that a spreadsheet may evaluate. Some programs trim spaces, or accept the full-width signs."""
_NEEDS_QUOTES = re.compile(r'[",;|\t\r\n]|\A\s|\s\Z|\A\Z')
"""Matches text that must be quoted. The other separators are included for readers that guess the separator."""
_CONVERTED_KINDS = frozenset(("integer", "long", "real", "doubt", "month", "weak"))


def cell_of(value: Value) -> str:
    """Return a value as a cell, with its quotes."""
    if value is None:
        return ""
    if isinstance(value, Blob):
        return f"x'{value.data.hex()}'"
    if not isinstance(value, str):
        return str(value).replace("inf", INFINITY)
    if needs_apostrophe(value):
        return in_quotes(f"'{value}")
    return in_quotes(value) if _needs_quotes(value) else value


def in_quotes(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def needs_apostrophe(text: str) -> bool:
    plain = text.lstrip("'")
    is_marked_blank = plain != text and not plain.strip()
    return bool(
        is_marked_blank or _FORMULA.match(plain) or (_NEEDS_QUOTES.search(plain) and _is_converted(plain))
    )


def is_own_notation(header: Row, rows: Iterable[Row]) -> bool:
    """Return whether a header and the first rows below it are quoted only where `--csv` would quote them."""
    # A name with needless quotes marks a mixed column, so a bare number must follow somewhere in the file.
    marked = [at for at, name in enumerate(header.cells) if type(name) is Quoted and not _is_own(name)]
    for number, row in enumerate(rows):
        if not all(_is_own(cell) for cell in row.cells if type(cell) is Quoted):
            return False
        if any(number_of(cell) is not None for at in marked for cell in row.cells[at : at + 1]):
            marked = []
        if number > SAMPLE_ROWS and not marked:
            break
    return not marked and header.cells[0] != ""


def unmarked(cells: Sequence[str], names: Sequence[str]) -> list[str]:
    """Return a row's cells, with those that are marked as text as `Text`. `names` are the header's cells."""
    result = list(cells)
    for at, cell in enumerate(cells):
        if type(cell) is not Quoted:
            continue
        if _is_marked(cell):
            result[at] = Text(cell[1:])
        elif cell.strip():
            result[at] = Text(cell) if _is_converted(cell) and not _NEEDS_QUOTES.search(cell) else cell
        # Programs that quote every name write "" for a missing number.
        elif type(names[at]) is Quoted and str in map(type, names):
            result[at] = Text(cell)
    return result


def number_of(cell: str) -> int | float | None:
    """Return the number for which `cell_of` returns exactly this cell, or None."""
    if type(cell) is not str or kind_of(cell).type not in _CONVERTED_KINDS:
        return None
    with suppress(ValueError):
        number = int(cell) if cell.removeprefix("-").isdigit() else float(cell)
        return number if cell_of(number) == cell else None
    return None


def _needs_quotes(text: str) -> bool:
    return bool(
        _NEEDS_QUOTES.search(text) or text in MISSING_VALUES or _is_converted(text) or BLOB.fullmatch(text)
    )


def _is_own(content: str) -> bool:
    return _needs_quotes(content) or _is_marked(content)


def _is_marked(content: str) -> bool:
    return content.startswith("'") and needs_apostrophe(content)


def _is_converted(text: str) -> bool:
    """Return whether an import may read a text as a number or a boolean."""
    kind = kind_of(text)
    return kind.type in _CONVERTED_KINDS or (
        kind.word != "" and any(kind.word in pair for pair in BOOLEAN_PAIRS)
    )
