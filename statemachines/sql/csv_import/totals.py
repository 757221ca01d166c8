"""`Totals`, which finds the rows of a CSV file that sum up other rows, and would be counted twice.

A word such as "Total" proves nothing, because it may be a name, and neither does a number that equals the sum above it.
A row counts as a total only if two signs agree: its label, its numbers, or its place below an empty line at the end.
"""

import re
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal, InvalidOperation

from statemachines.sql.csv_import.cells import MAX_NUMBER_LENGTH, kind_of
from statemachines.sql.csv_import.rows import BadCell, Row

_WORDS = (
    r"(?:grand |sub[- ]?|sous-)?(?:totals?|totale|totales|totaux|totaal|totalt|totais)|sums?|overall|"
    r"(?:gesamt|zwischen|end)?summe|(?:ins)?gesamt(?:ergebnis|betrag)?|somme|somma|suma|soma|summa|razem|celkem|"
    r"toplam|yhteensä|összesen|i alt|итого|всего|合计|总计|合計|総計|합계"
)
_LABEL = re.compile(rf"\W*(?:{_WORDS}|all)\W*", re.IGNORECASE)
_IN_LABEL = re.compile(rf"\b(?:{_WORDS})\b|^all$", re.IGNORECASE)
_NOT_NUMERIC = re.compile(r"[^0-9.,-]")


class Totals:
    """Notes the rows that may be totals while a file is read, and then checks their numbers."""

    def __init__(self) -> None:
        self._labelled = set[int]()
        """The lines whose first filled cell has a word for a total."""
        self._last: Row | None = None
        self._line_before_last = 0
        self._is_last_apart = False
        self._rows_without_label = 0

    def add(self, row: Row, empty_line: int | None) -> None:
        """Note the next data row. `empty_line` is the line of the latest empty row."""
        if _IN_LABEL.search(_label(row)):
            self._labelled.add(row.line)
        self._line_before_last = self._last.line if self._last else 0
        self._last, self._is_last_apart = row, (empty_line or 0) > self._line_before_last
        self._rows_without_label += not row.cells[0].strip()

    def end_of_data(self, rows: Iterable[Row]) -> int | None:
        """Return the line of the last data row if a footer of totals follows it. `rows` are the added rows again.

        Raises:
            BadCell: a row may or may not be a total.
        """
        if (last := self._last) is None:
            return None
        is_last_unlabelled = self._rows_without_label == 1 and not last.cells[0].strip()
        if not (self._labelled or self._is_last_apart or is_last_unlabelled):
            return None
        whole, section = _Sums(), _Sums()  # a subtotal covers the rows since the last gap or label
        previous: Row | None = None
        for row in rows:
            is_last, is_labelled = row.line == last.line, row.line in self._labelled
            if is_last or is_labelled:
                is_named, is_apart = is_total_label(_label(row)), is_last and self._is_last_apart
                min_terms = 1 if is_named and is_last else 2
                is_sum = any(
                    sums.match(row, min_terms, in_all_columns=not is_named) for sums in (whole, section)
                )
                if is_named and is_apart and is_sum:
                    return self._line_before_last
                if (is_named and is_apart) or (is_sum and (is_labelled or is_apart or is_last_unlabelled)):
                    why = "the row looks like a total of the rows above it: remove the line"
                    raise BadCell(row.line, 1, f"{why}, or move it directly below the header if it is data")
            if previous and row.line > previous.line + max(len(previous.lines), 1):
                section = _Sums()
            whole.add(row)
            section.add(row)
            previous = row
        return None


class _Sums:
    """The sum of each column, once with a decimal point and once with a decimal comma."""

    def __init__(self) -> None:
        self._terms = Counter[tuple[int, str]]()
        self._sums = dict[tuple[int, str], Decimal]()

    def add(self, row: Row) -> None:
        for place, number in _numbers(row).items():
            self._sums[place] = self._sums.get(place, 0) + number
            self._terms[place] += number != 0

    def match(self, row: Row, min_terms: int, *, in_all_columns: bool) -> bool:
        """Return whether a row has sums of enough nonzero terms, in any or in all of its columns with numbers."""
        numbers = {place: number for place, number in _numbers(row).items() if number}
        matching = {
            place[0]
            for place, number in numbers.items()
            if self._terms[place] >= min_terms and self._is_sum(place, number)
        }
        return bool(matching) and (not in_all_columns or matching == {column for column, _ in numbers})

    def _is_sum(self, place: tuple[int, str], number: Decimal) -> bool:
        # A report rounds each fraction, and sums the exact values.
        exponent = int(number.as_tuple().exponent)
        rounding = (
            min(Decimal(self._terms[place]).scaleb(exponent) / 2, abs(number) / 1000) if exponent < 0 else 0
        )
        return abs(self._sums.get(place, 0) - number) <= rounding


def is_total_label(cell: str) -> bool:
    """Return whether a cell has nothing but a word for a total."""
    return len(cell) <= MAX_NUMBER_LENGTH and _LABEL.fullmatch(cell) is not None


def _label(row: Row) -> str:
    return next((cell for cell in row.cells if cell and not cell.isspace()), "")[:MAX_NUMBER_LENGTH]


def _numbers(row: Row) -> dict[tuple[int, str], Decimal]:
    """Return a row's numbers and amounts, by their column and the decimal separator with which they were read."""
    numbers = dict[tuple[int, str], Decimal]()
    for column, cell in enumerate(row.cells):
        if not cell or len(cell) > MAX_NUMBER_LENGTH or kind_of(str(cell)).type in ("text", "date", "code"):
            continue
        text = _NOT_NUMERIC.sub("", cell.replace("\u2212", "-"))
        text = f"-{text[:-1]}" if text.endswith("-") else text
        for decimal, group in ".,", ",.":
            if re.search(rf"[{group}](?![0-9]{{3}}(?![0-9]))", text) is None:
                with suppress(InvalidOperation):
                    numbers[column, decimal] = Decimal(text.replace(group, "").replace(decimal, "."))
    return numbers
