"""Infers the SQL type of a CSV column: numeric or boolean if that preserves every cell's value, and otherwise text.

`import_csv` adds each cell to its `Column`, and then uses `Column.reader` to convert the cells.
"""

import re
from collections.abc import Callable, Sequence

from statemachines.sql import Blob
from statemachines.sql.csv_import.cells import (
    BOOLEAN_PAIRS,
    MISSING_VALUES,
    SHORT_INTEGER,
    SIMPLE_REAL,
    CellKind,
    NumberFormat,
    is_changed_by_sqlite,
    is_true,
    kind_of,
)
from statemachines.sql.csv_import.notation import number_of
from statemachines.sql.csv_import.rows import BadCell, Quoted, Text

CellValue = None | int | float | str | Blob
CellReader = Callable[[str], CellValue]
"""A function that converts a cell to its SQL value."""

_MANY_PLACES = 4
"""The number of decimal places that rules out version numbers. Coordinates have at least this many."""
_DAY_AND_MONTH = re.compile(r"\s*(?:[12]?[1-9]|[123]0|31)\.(?:0?[1-9]|1[0-2])\s*")
_OTHER_SEPARATOR = {".": ",", ",": "."}
_NUMBER_KINDS = frozenset(["integer", "real", "doubt", "month", "weak"])
_TEXT_TYPES = re.compile(r"(?!.*int)(?:$|.*(?:char|clob|text|blob))", re.IGNORECASE)
"""Declared types whose columns keep text as it is."""
_NUMERIC_TEXT_TYPES = re.compile(r"(?!.*int).*(?:date|time|str|uuid|guid|json|xml|enum|name)", re.IGNORECASE)
"""Declared types that mean text, where SQLite still converts what looks like a number."""
_INTEGER_TYPES = re.compile(r".*int", re.IGNORECASE)
_REAL_TYPES = re.compile(r"(?!.*int).*(?:real|floa|doub)", re.IGNORECASE)


class Column:
    """The kinds of cells in one column, and the type that follows from them."""

    def __init__(
        self, name: str, number: int, declared: str | None, *, may_be_mixed: bool, has_commas: bool
    ) -> None:
        """Create a column. `number` counts from 1, and `declared` is the SQL type if the table already exists.

        `has_commas` says whether the file is comma-separated.
        """
        self.name = name
        self.number = number
        self._declared = declared
        self._has_commas = has_commas
        self._may_be_mixed = may_be_mixed
        self._is_mixed = False
        """Whether the name is marked as `notation` describes, and some cell is a number in that notation."""
        self.file_format = NumberFormat("", "")
        """The separators that the whole file proves, as `file_format` returns them."""
        self.first_cells: dict[CellKind, tuple[int, str]] = {}
        self.may_be_dates = not has_commas
        """Whether each number may be a day and a month, as 1.10 is where the decimal separator is a comma."""
        self._places = set[int]()
        self._has_padding = False
        self._keeps_text = declared is None or _TEXT_TYPES.match(declared) is not None
        self._is_text = False
        self._has_bare_text = False

    def add(self, cell: str, line: int) -> bool:
        """Record the kind of a non-empty cell. Return whether it is the first text below only numbers or dates.

        Raises:
            BadCell: the cell does not fit the declared type.
        """
        if self._may_be_mixed and not self._is_mixed:
            self._is_mixed = number_of(cell) is not None
        if self._is_text and (self._has_bare_text or isinstance(cell, Quoted)):
            return False  # nothing is left to learn
        kind, is_unexpected = kind_of(cell), False
        if not isinstance(cell, Quoted):
            self._has_bare_text |= kind.type == "text"
        elif kind.type == "missing" or (type(cell) is Text and self._keeps_text):
            kind = CellKind("text")
        if kind not in self.first_cells:
            if kind.type == "text" and self.types and not (self._declared is not None and self._keeps_text):
                is_unexpected = self.types <= _NUMBER_KINDS | {"date"} and not self._is_mixed
            self.first_cells[kind] = line, cell
            self._is_text = "text" in self.types and self._keeps_text
        if self.may_be_dates and kind.type != "missing":
            self.may_be_dates = _DAY_AND_MONTH.fullmatch(cell) is not None
        places = cell.rpartition(".")[2]
        if kind.type in ("real", "doubt") and kind.decimal == "." and places.isdigit():
            self._places.add(len(places))
            self._has_padding |= len(places) > 1 and places.endswith("0")
        if self._declared and _NUMERIC_TEXT_TYPES.match(self._declared) and is_changed_by_sqlite(cell):
            raise self._mismatch_error(line, cell, "SQLite would convert it to a number")
        return is_unexpected

    @property
    def kinds(self) -> frozenset[CellKind]:
        """The kinds of all cells that are not missing, with the ambiguities resolved that the file resolves."""
        decimal, group = self.file_format
        grouped = (CellKind("doubt", group), CellKind("weak", group=group)) if group else ()
        kinds = (CellKind("integer", group=group) if kind in grouped else kind for kind in self.first_cells)
        return frozenset(
            kind._replace(type="real") if kind[:2] == ("doubt", decimal) else kind
            for kind in kinds
            if kind.type != "missing"
        )

    @property
    def types(self) -> frozenset[str]:
        """The types of all cells that are not missing."""
        return frozenset(kind.type for kind in self.kinds)

    @property
    def type(self) -> str:
        """The column's declared type or, for a new table, the narrowest type that preserves every cell's value."""
        categories = self.types
        if self._declared is not None:
            return self._declared
        if not categories:
            return "text"
        if categories <= {"integer", "long"}:
            return "integer"
        if categories == {"truth"} and self._has_booleans():
            return "boolean"
        if "real" in categories and categories <= _NUMBER_KINDS and self._has_amounts():
            return "real"
        return "" if self._is_mixed else "text"

    @property
    def has_numbers_as_text(self) -> bool:
        """Whether a new column stays text although all its cells may be numbers, as versions and phone numbers do."""
        return self._declared is None and self.type == "text" and frozenset() < self.types <= _NUMBER_KINDS

    def _has_booleans(self) -> bool:
        """Return whether the boolean words are English, or are both words of one other language.

        A single foreign word, such as the Danish `sand`, may mean something else.
        """
        words = {kind.word for kind in self.kinds if kind.word}
        return words in BOOLEAN_PAIRS or words <= BOOLEAN_PAIRS[0]

    def _has_amounts(self) -> bool:
        """Return whether the numbers are quantities, and not versions or dates, in which 3.10 differs from 3.1.

        Quantities with trailing zeros have a fixed number of decimal places, and the file's decimal separator.
        """
        if (style := self._style()) is None or self._odd_signs():
            return False
        loses_zeros = style.decimal == "." and self._has_padding and max(self._places) < _MANY_PLACES
        has_points = self._has_commas or self.file_format.decimal == "."
        return not loses_zeros or (len(self._places) == 1 and has_points)

    def _odd_signs(self) -> set[str]:
        """Return the unusual signs that occur only on integers, which suggests grades or phone numbers."""
        weak, real = ({kind.sign for kind in self.kinds if kind.type == type} for type in ("weak", "real"))
        return weak - real - {""}

    def _style(self) -> NumberFormat | None:
        """Return the column's number notation, or None if the notation is ambiguous."""
        decimals = {kind.decimal for kind in self.kinds if kind.type in ("real", "month") and kind.decimal}
        groups = {kind.group for kind in self.kinds if kind.group}
        ambiguous_separators = {kind.decimal for kind in self.kinds if kind.type == "doubt"}
        if not decimals and _INTEGER_TYPES.match(self._declared or ""):
            groups |= ambiguous_separators
        if (
            len(decimals) > 1
            or len(groups) > 1
            or decimals & groups
            or ambiguous_separators - decimals - groups
        ):
            return None
        return NumberFormat(min(decimals, default="," if "." in groups else "."), min(groups, default=""))

    def reader(self, empty: CellValue) -> CellReader:
        """Return the function that converts the column's cells. `empty` is the value for `""` in a text column.

        Raises:
            BadCell: a number is ambiguous, or the column's type would change the value of some cell.
        """
        style = self._style()
        if style is None and self.has_numbers_as_text and "weak" not in self.types:
            places = ((kind.type == "doubt", *at) for kind, at in self.first_cells.items() if kind.decimal)
            _, line, cell = max(places)
            why = "write the column's numbers with one decimal separator and no thousands separators"
            why += f", or create the table first, with {self.name!r} as text"
            raise BadCell(line, self.number, f"{cell!r} can be read in more than one way: {why}")
        if _TEXT_TYPES.match(self.type) or _NUMERIC_TEXT_TYPES.match(self.type):
            return self._text_reader(empty)
        for kind, (line, cell) in self.first_cells.items():
            if (reason := self._mismatch_reason(kind, style)) is not None:
                raise self._mismatch_error(line, cell, reason)
        return self._number_reader(style or NumberFormat())

    def _mismatch_reason(self, kind: CellKind, style: NumberFormat | None) -> str | None:
        """Return why a numeric column cannot store cells of this kind unchanged, or None if it can."""
        match kind.type:
            case "digits" | "long" if kind.type == "digits" or _REAL_TYPES.match(self.type):
                return "it has more digits than this type can store"
            case "zeros":
                return "it would lose its leading zeros"
            case "amount" | "code":
                return "write a plain number"
            case "weak" if kind.sign in self._odd_signs():
                return "put a minus before the number, and omit a plus"
            case "real" | "doubt" | "month" | "weak" if style is None:
                return "write this column's numbers without thousands separators, and with the same decimal separator"
            case _:
                return None

    def _mismatch_error(self, line: int, cell: str, why: str) -> BadCell:
        sentence = f"{cell!r} does not fit the column {self.name!r}, which is {self.type}: {why}"
        return BadCell(line, self.number, sentence)

    def _text_reader(self, empty: CellValue) -> CellReader:
        missing = MISSING_VALUES if self.types and not self._has_bare_text else frozenset([r"\N"])
        is_mixed = self._is_mixed and self.type.lower() in ("", "blob")

        def read(cell: str) -> CellValue:
            if isinstance(cell, Quoted):
                return str(cell) or empty
            if is_mixed and (number := number_of(cell)) is not None:
                return number
            return None if not cell or cell.isspace() or cell in missing else cell

        return read

    def _number_reader(self, style: NumberFormat) -> CellReader:
        has_point = style.decimal == "."
        has_truths = self._has_booleans() or ("bool" in self.type.lower() and "text" not in self.types)

        def read(cell: str) -> CellValue:
            if type(cell) is Text and not cell.strip():
                return str(cell)
            if SHORT_INTEGER.fullmatch(cell):
                return int(cell)
            if has_point and SIMPLE_REAL.fullmatch(cell):
                return float(cell)
            if not cell or cell.isspace():
                return None
            kind = kind_of(cell)
            match kind.type:
                case "integer" | "long" | "real" | "doubt" | "month" | "weak":
                    return style.read(cell)
                case "truth" if has_truths:
                    return int(is_true(cell))
                case "missing" if not isinstance(cell, Quoted):
                    return None
                case _:
                    return str(cell)

        return read


def file_format(columns: Sequence[Column], separator: str) -> NumberFormat:
    """Return the decimal and thousands separators that a file's numbers agree on. Either may be empty."""
    decimals, is_proven = {"."} if separator == "," else set[str](), False
    for column in columns:
        if not column.may_be_dates:
            kinds = (kind for kind in column.first_cells if kind.type in ("real", "integer"))
            shown = {kind.decimal or _OTHER_SEPARATOR.get(kind.group, "") for kind in kinds} - {""}
            decimals |= shown
            is_proven |= bool(shown) and column.types <= _NUMBER_KINDS
    if len(decimals) != 1:
        return NumberFormat("", "")
    # Only numbers prove a thousands separator, because Google Sheets writes decimal commas in comma-separated files.
    [decimal] = decimals
    return NumberFormat(decimal, _OTHER_SEPARATOR[decimal] if is_proven else "")
