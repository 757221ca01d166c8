"""Infers the SQL type of a CSV column: numeric or boolean if that preserves every cell's value, and otherwise text.

`import_csv` adds each cell to its `Column`, and then uses `Column.reader` to convert the cells.
"""

import re
from collections.abc import Callable

from statemachines.sql import Blob
from statemachines.sql.csv_import.cells import (
    BOOLEAN_PAIRS,
    MAX_NUMBER_LENGTH,
    MISSING_VALUES,
    SHORT_INTEGER,
    SIMPLE_REAL,
    CellKind,
    NumberFormat,
    is_changed_by_sqlite,
    is_true,
    kind_of,
)
from statemachines.sql.csv_import.rows import BadCell, Quoted, Text, UnexpectedText

CellValue = None | int | float | str | Blob
CellReader = Callable[[str], CellValue]
"""A function that converts a cell to its SQL value."""

_MANY_PLACES = 4
"""The number of decimal places that rules out version numbers. Coordinates have at least this many."""
_NUMBER_KINDS = frozenset(["integer", "real", "doubt", "month", "weak"])
_TEXT_TYPES = re.compile(r"(?!.*int)(?:$|.*(?:char|clob|text|blob))", re.IGNORECASE)
"""Declared types whose columns keep text as it is."""
_NUMERIC_TEXT_TYPES = re.compile(r"(?!.*int).*(?:date|time|str|uuid|guid|json|xml|enum|name)", re.IGNORECASE)
"""Declared types that mean text, where SQLite still converts what looks like a number."""
_INTEGER_TYPES = re.compile(r".*int", re.IGNORECASE)
_REAL_TYPES = re.compile(r"(?!.*int).*(?:real|floa|doub)", re.IGNORECASE)


class Column:
    """The kinds of cells in one column, and the type that follows from them."""

    def __init__(self, name: str, number: int, declared: str | None) -> None:
        """Create a column. `number` counts from 1, and `declared` is the SQL type if the table already exists."""
        self.name = name
        self.number = number
        self._declared = declared
        self.uses_decimal_point = False
        """Whether the file uses the point as its decimal separator. Set after the whole file was read."""
        self._kinds: dict[CellKind, tuple[int, str]] = {}
        self._places = set[int]()
        self._has_padding = False
        self._keeps_text = declared is None or _TEXT_TYPES.match(declared) is not None
        self._is_text = False
        self._has_bare_text = False

    def add(self, cell: str, line: int, may_be_footer: Callable[[], bool]) -> None:
        """Record the kind of a non-empty cell. `may_be_footer` says whether its row is placed or worded like a footer.

        Raises:
            BadCell: the cell looks like a footer, or does not fit the declared type.
        """
        if self._is_text and (self._has_bare_text or isinstance(cell, Quoted)):
            return  # nothing is left to learn
        kind = kind_of(str(cell)) if len(cell) <= MAX_NUMBER_LENGTH else CellKind("text")
        if not isinstance(cell, Quoted):
            self._has_bare_text |= kind.type == "text"
        elif kind.type == "missing" or (type(cell) is Text and self._keeps_text):
            kind = CellKind("text")
        if kind not in self._kinds:
            if kind.type == "text" and may_be_footer():
                self._check_footer(cell, line)
            self._kinds[kind] = line, cell
            self._is_text = "text" in self.types and self._keeps_text
        places = cell.rpartition(".")[2]
        if kind.type in ("real", "doubt") and kind.decimal == "." and places.isdigit():
            self._places.add(len(places))
            self._has_padding |= len(places) > 1 and places.endswith("0")
        if self._declared and _NUMERIC_TEXT_TYPES.match(self._declared) and is_changed_by_sqlite(cell):
            raise self._mismatch_error(line, cell, "SQLite would convert it to a number")

    def _check_footer(self, cell: str, line: int) -> None:
        """Raise `UnexpectedText` if a text cell follows only numbers or dates, and so may start a footer."""
        is_text = self._declared is not None and self._keeps_text
        if self.types and self.types <= _NUMBER_KINDS | {"date"} and not is_text:
            reason = f"{cell!r} is not like the cells above it: remove the line if it is a footer"
            reason += f"; otherwise create the table first, with {self.name!r} as text"
            raise UnexpectedText(line, self.number, reason)

    def check_name(self, line: int) -> None:
        """Raise `BadCell` if both the column's name and its cells are dates, which means that the header is missing."""
        if (
            self.types == {"date"}
            and len(self.name) <= MAX_NUMBER_LENGTH
            and kind_of(self.name).type == "date"
        ):
            raise BadCell(line, self.number, f"{self.name!r} is not a column name: add a header")

    @property
    def has_decimal_commas(self) -> bool:
        """Whether some cell has a comma that can only be a decimal separator."""
        return any(kind.type == "real" and kind.decimal == "," for kind in self._kinds)

    @property
    def kinds(self) -> frozenset[CellKind]:
        """The kinds of all cells that are not missing."""
        return frozenset(
            kind._replace(type="real") if self.uses_decimal_point and kind[:2] == ("doubt", ".") else kind
            for kind in self._kinds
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
        return (
            "real" if "real" in categories and categories <= _NUMBER_KINDS and self._has_amounts() else "text"
        )

    def _has_booleans(self) -> bool:
        """Return whether the boolean words are English, or are both words of one other language.

        A single foreign word, such as the Danish `sand`, may mean something else.
        """
        words = {kind.word for kind in self.kinds if kind.word}
        return words in BOOLEAN_PAIRS or words <= BOOLEAN_PAIRS[0]

    def _has_amounts(self) -> bool:
        """Return whether the numbers are quantities, and not versions such as 3.9 and 3.10.

        Programs write quantities either with a fixed number of decimal places or without trailing zeros.
        """
        are_releases = self._has_padding and len(self._places) > 1 and max(self._places) < _MANY_PLACES
        return self._style() is not None and not are_releases and not self._odd_signs()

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

    def ambiguous_cell(self) -> str | None:
        """Return an example cell if the column stays text although all its cells may be numbers, or else None."""
        if self.type != "text" or not self.types or not self.types <= _NUMBER_KINDS:
            return None
        return min(place for kind, place in self._kinds.items() if kind.type not in ("integer", "missing"))[1]

    def reader(self, empty: CellValue) -> CellReader:
        """Return the function that converts the column's cells. `empty` is the value for `""` in a text column.

        Raises:
            BadCell: the column's type would change the value of some cell.
        """
        if _TEXT_TYPES.match(self.type) or _NUMERIC_TEXT_TYPES.match(self.type):
            return self._text_reader(empty)
        style = self._style()
        for kind, (line, cell) in self._kinds.items():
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

        def read(cell: str) -> CellValue:
            if isinstance(cell, Quoted):
                return str(cell) or empty
            return None if not cell or cell.isspace() or cell in missing else cell

        return read

    def _number_reader(self, style: NumberFormat) -> CellReader:
        has_point = style.decimal == "."
        has_truths = self._has_booleans() or ("bool" in self.type.lower() and "text" not in self.types)

        def read(cell: str) -> CellValue:
            if SHORT_INTEGER.fullmatch(cell):
                return int(cell)
            if has_point and SIMPLE_REAL.fullmatch(cell):
                return float(cell)
            if not cell or cell.isspace():
                return None
            kind = kind_of(str(cell)) if len(cell) <= MAX_NUMBER_LENGTH else CellKind("text")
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
