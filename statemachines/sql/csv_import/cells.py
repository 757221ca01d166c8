"""Classifies a CSV cell as a number in one of many notations, a boolean, a date, or text.

`columns.Column` infers a column's type from the kinds of all its cells.
"""

import re
from decimal import Decimal
from functools import lru_cache
from typing import NamedTuple

MAX_NUMBER_LENGTH = 40
"""The maximum length of a cell that is considered as a number."""
MISSING_VALUES = frozenset(
    ["NULL", "null", "NA", "N/A", "n/a", "#N/A", "<NA>", "[NULL]", "NaN", "nan", "None", r"\N"]
)
"""The unquoted words that programs write for a missing value."""
_BOOLEAN_WORDS = """
TRUE FALSE|WAHR FALSCH|VRAI FAUX|VERDADERO FALSO|VERDADEIRO FALSO|VERO FALSO|WAAR ONWAAR|SANT FALSKT|SAND FALSK
SANN USANN|TOSI EPÄTOSI|PRAWDA FAŁSZ|PRAVDA NEPRAVDA|IGAZ HAMIS|ADEVĂRAT FALS|DOĞRU YANLIŞ|ИСТИНА ЛОЖЬ
"""
"""True and false, as spreadsheets write them in their users' languages."""
BOOLEAN_PAIRS = tuple(frozenset(pair.split()) for pair in re.split(r"[|\n]", _BOOLEAN_WORDS.strip()))
BOOLEAN_ANSWERS = frozenset(["T", "F", "Y", "N", "YES", "NO", "ON", "OFF"])
"""Words that count as booleans only in a column that is declared as boolean."""
_FALSE_WORDS = frozenset(["F", "N", "NO", "OFF", *re.findall(r" (\w+)", _BOOLEAN_WORDS)])
INFINITY = "9.0e+999"
"""Infinity, as SQLite and `raftlog sql --csv` write it."""

SHORT_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,14}")
"""Matches integers that a float represents exactly."""
SIMPLE_REAL = re.compile(r"-?(?:0|[1-9][0-9]{0,9})\.(?:[0-9]{1,2}|[0-9]{4})")
"""Matches the most common reals. Three decimal places are excluded, because the point may separate thousands."""
_NUMBER = re.compile(
    r"""[-+]?
    (?:0|[1-9][0-9]*|[1-9][0-9]{0,2}([ \xa0.,'])[0-9]{3}(?:\1[0-9]{3})*|(?=[.,]))
    (?:([.,])([0-9]+))?
    ([eE][-+]?[0-9]+)?
    -?""",
    re.VERBOSE,
)
_PLAIN_CHARACTERS = str.maketrans("\u00a0\u2009\u202f\u2019\u2212", "\xa0\xa0\xa0'-")
"""Maps typographic spaces to the no-break space, and apostrophes and minus signs to ASCII."""
_THOUSANDS = re.compile(r"[-+]?[1-9][0-9]{0,2}[.,][0-9]{3}-?")
"""Matches ambiguous numbers such as 1,234, which have either a thousands separator or three decimal places."""
_EXPONENT = re.compile(r"e[-+][0-9]+|E[-+][0-9]{2,}")
"""Matches the exponents accepted in a number without a decimal separator. `1E5` may be an apartment or part number."""
_MONTH = re.compile(r"(?:19|20)[0-9]{2}\.(?:0[1-9]|1[0-2])")
_IP_ADDRESS = re.compile(r"(?:[12][0-9]{2}\.){3}[12][0-9]{2}")
_LEADING_ZEROS = re.compile(r"0[0-9]+")
_DATE = re.compile(r"[0-9]{1,4}([-./])[0-9]{1,2}\1[0-9]{1,4}\b.*|[0-9]{1,2}:[0-9]{2}\b.*", re.DOTALL)
_AMOUNT = re.compile(r"(?:[A-Z]{3}\b)?[^A-Za-z]*[0-9][^A-Za-z]*(?:\b[A-Z]{3})?")
_LITERAL = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
"""Matches text that SQLite converts to a number."""
_SQLITE_INTEGERS = range(-(1 << 63), 1 << 63)


class CellKind(NamedTuple):
    """The classification of a CSV cell: its type and, for a number, its notation."""

    type: str
    """The category of the cell.

    - `integer`; `long`: an integer that a float would round; `zeros`: an integer with leading zeros.
    - `real`; `doubt`: a real whose separator may group thousands; `month`: a real such as 2024.10.
    - `weak`: `1 234`, `1.234.567`, `+5` or `5-`, which count as numbers only among reals in the same notation.
    - `digits`: too many digits for SQLite; `code`: such as 1E5; `amount`: a number with a unit, such as `50%`.
    - `truth`, `date`, `missing`, `text`.
    """
    decimal: str = ""
    group: str = ""
    """The thousands separator."""
    sign: str = ""
    """`+` for a leading plus, `-` for a trailing minus, or else empty."""
    word: str = ""
    """The word of a boolean cell, in upper case."""


_INTEGER = CellKind("integer")
_REAL = CellKind("real", ".")


class NumberFormat(NamedTuple):
    """A number notation: the decimal separator and the thousands separator."""

    decimal: str = "."
    group: str = ""

    def read(self, cell: str) -> int | float:
        """Parse the number in a cell."""
        text = self.plain(cell)
        return int(text) if text.lstrip("+-").isdigit() else float(text)

    def plain(self, cell: str) -> str:
        """Rewrite the number in a cell in Python's notation."""
        text = cell.strip().translate(_PLAIN_CHARACTERS)
        if self.group:
            text = text.replace(self.group, "")
        text = text.replace(self.decimal, ".")
        return f"-{text[:-1]}" if text.endswith("-") else text


def is_changed_by_sqlite(cell: str) -> bool:
    """Return whether a column with numeric affinity would convert a cell to a number that prints differently."""
    text = cell.strip()
    if not _LITERAL.fullmatch(text):
        return False
    number = float(text)
    if text.lstrip("+-").isdigit() and _keeps_value(text, NumberFormat()) and cell == str(int(text)):
        return False
    return cell != repr(number)


def is_true(cell: str) -> bool:
    """Return whether a boolean cell means true."""
    return cell.strip().upper() not in _FALSE_WORDS


def kind_of(cell: str) -> CellKind:
    """Classify a cell by its text alone."""
    return _kind_of(str(cell)) if len(cell) <= MAX_NUMBER_LENGTH else CellKind("text")


@lru_cache(1 << 14)
def _kind_of(cell: str) -> CellKind:
    if not cell.strip():
        return CellKind("missing")
    if SHORT_INTEGER.fullmatch(cell):
        return _INTEGER
    if (SIMPLE_REAL.fullmatch(cell) and not _MONTH.fullmatch(cell)) or cell.removeprefix("-") == INFINITY:
        return _REAL
    text = cell.strip().translate(_PLAIN_CHARACTERS)
    if (number_match := _NUMBER.fullmatch(text)) is None or (text[0] in "-+" and text[-1] == "-"):
        return _kind_of_text(cell.strip())
    group, decimal, _, exponent = number_match.groups("")
    if not _keeps_value(text, NumberFormat(decimal or ".", group)):
        return CellKind("digits")
    if (exponent and not decimal and not _EXPONENT.fullmatch(exponent)) or _IP_ADDRESS.fullmatch(text):
        return CellKind("code")
    if not (decimal or exponent):
        return _kind_of_integer(text, group)
    category = "doubt" if _THOUSANDS.fullmatch(text) else "month" if _MONTH.fullmatch(text) else "real"
    return CellKind(category, decimal, group, _sign(text))


def is_number(cell: str) -> bool:
    """Return whether a cell contains only a number, such as `12`, `007` or `1,5`."""
    return kind_of(cell).type in ("integer", "long", "zeros", "real", "doubt")


def _keeps_value(text: str, style: NumberFormat) -> bool:
    """Return whether SQLite can store a number without overflow or rounding."""
    number = style.read(text)
    if isinstance(number, int):
        return number in _SQLITE_INTEGERS
    return Decimal(repr(number)) == Decimal(style.plain(text))


def _kind_of_integer(text: str, group: str) -> CellKind:
    number = NumberFormat(group=group).read(text)
    is_short = Decimal(repr(float(number))) == number
    if group in ("\xa0", "'", ",") and not _sign(text) and is_short:
        return CellKind("integer", group=group)
    if group or _sign(text) or text == "-0":
        return CellKind("weak", "", group, _sign(text)) if is_short else CellKind("digits")
    return _INTEGER if is_short else CellKind("long")


def _sign(text: str) -> str:
    """Return a number's unusual sign: `+` for a leading plus, `-` for a trailing minus, or else an empty string."""
    return "+" if text[0] == "+" else "-" if text[-1] == "-" else ""


def _kind_of_text(text: str) -> CellKind:
    word = text.upper()
    if word in BOOLEAN_ANSWERS or any(word in pair for pair in BOOLEAN_PAIRS):
        return CellKind("truth", word=word)
    if text in MISSING_VALUES:
        return CellKind("missing")
    patterns = {"zeros": _LEADING_ZEROS, "date": _DATE, "amount": _AMOUNT}
    return CellKind(
        next((category for category, pattern in patterns.items() if pattern.fullmatch(text)), "text")
    )
