"""How `raftlog sql --csv` writes a value as a cell, so that `.import` reads the same value back.

Quotes mark a text that would otherwise be read as another type. A leading apostrophe marks a text that a spreadsheet
would evaluate, or a number-like text that needs its quotes anyway. A text that looks marked gets one more apostrophe.
"""

import math
import re

from statemachines.sql import Blob, Value
from statemachines.sql.csv_import.cells import BOOLEAN_PAIRS, MAX_NUMBER_LENGTH, MISSING_VALUES, kind_of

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
    text = str(value)
    if not isinstance(value, str) and math.isfinite(value):
        return text
    if needs_apostrophe(text):
        text = f"'{text}"
    elif not needs_quotes(text):
        return text
    return '"' + text.replace('"', '""') + '"'


def needs_apostrophe(text: str) -> bool:
    plain = text.lstrip("'")
    return bool(_FORMULA.match(plain) or (_NEEDS_QUOTES.search(plain) and _is_converted(plain)))


def needs_quotes(text: str) -> bool:
    return bool(
        _NEEDS_QUOTES.search(text) or text in MISSING_VALUES or _is_converted(text) or BLOB.fullmatch(text)
    )


def marked_text(content: str) -> str | None:
    """Return the text that the content of a quoted cell stands for if it is marked as text, and otherwise None."""
    if content.startswith("'") and needs_apostrophe(content):
        return content[1:]
    return str(content) if _is_converted(content) and not _NEEDS_QUOTES.search(content) else None


def _is_converted(text: str) -> bool:
    """Return whether an import may read a text as a number or a boolean."""
    if not 0 < len(text) <= MAX_NUMBER_LENGTH:
        return False
    kind = kind_of(str(text))
    return kind.type in _CONVERTED_KINDS or any(kind.word in pair for pair in BOOLEAN_PAIRS)
