"""Finds the notes and totals below a CSV table, and rejects a row that may be either data or a total.

Only an empty line, a label and the right sums together prove a total. A label such as "Total" may also be a name.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal, InvalidOperation

from statemachines.sql.csv_import.cells import MAX_NUMBER_LENGTH, kind_of
from statemachines.sql.csv_import.rows import BadCell, Row

MAX_FOOTER_ROWS = 10

_WORDS = (
    r"(?:grand |sub[- ]?|sous-)?(?:totals?|totale|totales|totaux|totaal|totalt|totais)|sums?|overall|"
    r"(?:gesamt|zwischen|end)?summe|(?:ins)?gesamt(?:ergebnis|betrag)?|somme|somma|suma|soma|summa|razem|celkem|"
    r"toplam|yhteensä|összesen|i alt|итого|всего|合计|总计|合計|総計|합계"
)
_LABEL = re.compile(rf"\W*(?:{_WORDS}|all)\W*", re.IGNORECASE)
_IN_LABEL = re.compile(rf"\b(?:{_WORDS})\b|^all$", re.IGNORECASE)
_QUALIFIER = re.compile(r"\(.*\)|[0-9]+|(?<=\s)[A-Z]{3}\b")
"""Matches what a total's label may add: a remark, a year or a currency."""
_NOTE = re.compile(
    r"\b(?:copyright|confidential|created|generated|source|quelle|fuente|rows?|records?|total|sum|balance|summe|"
    r"saldo|endsaldo|kontostand|solde)\b",
    re.IGNORECASE,
)


def find_footer(last_rows: Sequence[Row], width: int) -> list[Row]:
    """Return the footer among a file's last rows: notes and totals, with an empty line above them."""
    for at in range(2, len(last_rows)):
        two_above, above, *footer = last_rows[at - 2 :]
        # In a double-spaced file, an empty line means nothing.
        if gap(above, footer[0]) > gap(two_above, above) and width > 1:
            is_outside = all(_is_note(row, above, width) or _LABEL.fullmatch(_label(row)) for row in footer)
            if is_outside and any(_NOTE.search(" ".join(row.cells)) or has_total_word(row) for row in footer):
                return footer
    return []


def gap(above: Row, below: Row) -> int:
    """Return the number of lines between two rows."""
    return below.line - above.line - len(above.lines)


def has_total_word(row: Row) -> bool:
    return _IN_LABEL.search(_label(row)) is not None


def is_worded_like_footer(row: Row) -> bool:
    """Return whether a row is labelled as a total, or is a lone note."""
    is_lone = sum(map(bool, row.cells)) == 1 < len(row.cells)
    return bool(_LABEL.fullmatch(_label(row)) or (is_lone and _NOTE.search(_label(row))))


def check_last_row(row: Row, names: Sequence[str]) -> None:
    """Raise `BadCell` if a table's last row is labelled as a total, such as "Total" or "Total hours" below "hours"."""
    known = set(re.findall(r"\w+", " ".join(names).lower()))
    words = re.findall(r"[\w-]+", _QUALIFIER.sub("", _label(row)).lower())
    rest = " ".join(word for word in words if word not in known or _LABEL.fullmatch(word))
    if _LABEL.fullmatch(_label(row)) or (has_total_word(row) and _LABEL.fullmatch(rest)):
        raise _total_error(row)


def check_totals(rows: Iterable[Row], suspects: set[int], footer: Sequence[Row]) -> None:
    """Raise `BadCell` if a row in one of the lines `suspects` sums up other rows, or a total in the footer does not."""
    whole, section = _Sums(), _Sums()  # a subtotal covers the rows since the last gap
    previous: Row | None = None
    for row in rows:
        if row.line in suspects and any(sums.match(row, min_terms=2) for sums in (whole, section)):
            raise _total_error(row)
        if previous and gap(previous, row):
            section = _Sums()
        whole.add(row)
        section.add(row)
        previous = row
    for row in footer:
        if (
            previous
            and not _is_note(row, previous, len(previous.cells))
            and not whole.match(row, min_terms=1)
        ):
            raise _total_error(row)


class _Sums:
    """The sum of each column and its number of nonzero terms, with a decimal point and with a decimal comma."""

    def __init__(self) -> None:
        self._sums = defaultdict[tuple[int, str], tuple[Decimal, int]](lambda: (Decimal(0), 0))

    def add(self, row: Row) -> None:
        for place, number in _numbers(row):
            total, terms = self._sums[place]
            self._sums[place] = total + number, terms + 1

    def match(self, row: Row, *, min_terms: int) -> bool:
        """Return whether a row has the sums: in any column if its label says so, or else in all that have numbers."""
        is_named, matches = _LABEL.fullmatch(_label(row)) is not None, defaultdict[int, bool](bool)
        for place, number in _numbers(row):
            total, terms = self._sums[place]
            # A report rounds each fraction, and sums the exact values.
            exponent = int(number.as_tuple().exponent)
            rounding = min(Decimal(terms).scaleb(exponent) / 2, abs(number) / 1000) if exponent < 0 else 0
            matches[place[0]] |= terms >= min_terms and abs(total - number) <= rounding
        return any(matches.values()) and (is_named or all(matches.values()))


def _total_error(row: Row) -> BadCell:
    why = "the row looks like a total of the rows above it: remove the line"
    return BadCell(row.line, 1, f"{why}, or move it directly below the header if it is data")


def _is_note(row: Row, last: Row, width: int) -> bool:
    """Return whether a row cannot belong to a table, given the table's last row and its width."""
    if len(row.cells) < width or (width > 2 and sum(map(bool, row.cells)) < 2):
        return True
    return kind_of(last.cells[0]).type in ("integer", "date") and _NOTE.search(row.cells[0]) is not None


def _label(row: Row) -> str:
    return next(filter(str.strip, row.cells), "")[:MAX_NUMBER_LENGTH]


def _numbers(row: Row) -> Iterator[tuple[tuple[int, str], Decimal]]:
    """Yield a row's nonzero amounts, each with its column and the decimal separator with which it was read."""
    for column, cell in enumerate(row.cells):
        if kind_of(cell).type not in ("text", "date", "code"):
            text = re.sub(r"(.*)-$", r"-\1", re.sub(r"[^0-9.,-]", "", cell.replace("\u2212", "-")))
            for decimal, group in ".,", ",.":
                with suppress(InvalidOperation):
                    if number := Decimal(
                        re.sub(rf"[{group}](?=[0-9]{{3}}\b)", "", text).replace(group, "?").replace(",", ".")
                    ):
                        yield (column, decimal), number
