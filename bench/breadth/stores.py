"""The state machines that sections measure: the same methods on a table and on a dict, for each shape of row.

Each shape gets a module of its own in the section's directory, as in a user's project.
"""

import importlib
import pathlib
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final

MOMENT: Final = datetime(2027, 1, 5, 12, 0, 0, 123456, tzinfo=UTC)
_IMPORTS: Final = """
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from itertools import islice
from typing import Annotated

import raftlog
from raftlog import Context, Event, Machine, Table, command, query

class Changed(Event):
    key: str
    count: int
"""
_MACHINE: Final = """
class {name}(Machine, emits=[Changed]):
    rows: {container}[str, Row]
    {constructor}

    @command
    def put(self, key: str, row: Row) -> None:
        self.rows[key] = row

    @command
    def load(self, rows: list[tuple[str, Row]]) -> None:
        for key, row in rows:
            self.rows[key] = row

    @command
    def add(self, context: Context, key: str) -> None:
        row = self.rows[key]
        row.count += 1
        row.updated = context.now

    @command
    def announce(self, context: Context, count: int) -> None:
        for number in range(count):
            context.emit(Changed("key", number), key="key")

    @query
    def get(self, key: str) -> Row | None:
        return self.rows.get(key)

    @query
    def page(self, start: int, count: int) -> list[Row]:
        return {page}

    @query
    def total(self) -> int:
        return sum(row.count for row in self.rows.values())

    @query
    def total_in_reverse(self) -> int:
        return sum(row.count for _, row in {reverse})
"""
_FLAT: Final = """
    count: int
    updated: datetime
    name: str
    price: float
    note: str
"""
_LINE: Final = """
    product: str
    quantity: int
    price: float
"""
_NESTED: Final = """
    count: int
    updated: datetime
    tags: list[str]
    lines: list[Line]
    labels: dict[str, str]
    gift: Line | None
"""
_COLUMNS: Final = {f"column_{number}": (int, str, float)[number % 3] for number in range(48)}
_PYDANTIC: Final = "from pydantic import BaseModel\n"


@dataclass(frozen=True)
class Shape:
    """A kind of row and key."""

    name: str
    source: str
    """The definition of the class `Row`."""
    make_row: Callable[[Any, int], Any]
    """Returns the row of a number, given the module."""
    key_prefix: str = "k"


class Store:
    """The classes of one shape. Creating a store writes and imports its module."""

    def __init__(self, shape: Shape, home: pathlib.Path, *, stem: str | None = None) -> None:
        """`stem` starts the names of the state machines' classes, which come from the shape's name by default."""
        self.shape = shape
        stem = stem or shape.name.title().replace(" ", "")
        key = f'f"{shape.key_prefix}{{at:08}}"'
        table = _MACHINE.format(
            name=f"{stem}Table",
            container="Table",
            constructor="",
            page=f"[row for _, row in islice(self.rows.range({key.replace('at:', 'start:')}), count)]",
            reverse="self.rows.range(reverse=True)",
        )
        plain = _MACHINE.format(
            name=f"{stem}Dict",
            container="dict",
            constructor="def __init__(self) -> None: self.rows = {}",
            page=f"[self.rows[{key}] for at in range(start, start + count)]",
            reverse="reversed(self.rows.items())",
        )
        name = f"{shape.name.replace(' ', '_')}_rows"
        (home / f"{name}.py").write_text(_IMPORTS + shape.source + table + plain)
        importlib.invalidate_caches()
        self.module: Any = importlib.import_module(name)
        self.table: Any = getattr(self.module, f"{stem}Table")
        self.dict: Any = getattr(self.module, f"{stem}Dict")

    def key(self, number: int) -> str:
        return f"{self.shape.key_prefix}{number:08}"

    def row(self, number: int) -> Any:
        return self.shape.make_row(self.module, number)

    def pairs(self, first: int, count: int) -> list[tuple[str, Any]]:
        return [(self.key(number), self.row(number)) for number in range(first, first + count)]


def machine_name(machine: type) -> str:
    return machine.__name__.lower()


def machine_flag(machine: type) -> str:
    """Return the value of `--machine` for a class of a store."""
    return f"{machine_name(machine)}={machine.__module__}:{machine.__name__}"


def flat_fields(number: int, note_size: int = 30) -> dict[str, Any]:
    """Return the fields of a row of about 100 bytes."""
    return {
        "count": number,
        "updated": MOMENT,
        "name": f"item {number}",
        "price": number / 7,
        "note": "x" * note_size,
    }


def _flat_row(module: Any, number: int) -> Any:
    return module.Row(**flat_fields(number))


def _nested_row(module: Any, number: int) -> Any:
    lines = [module.Line(product=f"product {at}", quantity=at, price=number / 7) for at in range(3)]
    labels = {"region": "north", "owner": f"owner {number}"}
    return module.Row(
        count=number, updated=MOMENT, tags=["new", "paid"], lines=lines, labels=labels, gift=None
    )


def _wide_row(module: Any, number: int) -> Any:
    return module.Row(number, MOMENT, *(kind(number) for kind in _COLUMNS.values()))


def _flat_with(old: str, new: str) -> str:
    return f"@dataclass\nclass Row:{_FLAT.replace(old, new)}"


DATACLASS: Final = Shape("dataclass", f"@dataclass\nclass Row:{_FLAT}", _flat_row)
PYDANTIC: Final = Shape("pydantic", f"{_PYDANTIC}class Row(BaseModel):{_FLAT}", _flat_row)
LONG_KEYS: Final = Shape("long keys", DATACLASS.source, _flat_row, key_prefix="folder/" * 70)
NESTED: Final = Shape("nested", f"@dataclass\nclass Line:{_LINE}@dataclass\nclass Row:{_NESTED}", _nested_row)
NESTED_PYDANTIC: Final = Shape(
    "nested pydantic", f"{_PYDANTIC}class Line(BaseModel):{_LINE}class Row(BaseModel):{_NESTED}", _nested_row
)
WIDE: Final = Shape(
    "wide",
    "@dataclass\nclass Row:\n    count: int\n    updated: datetime\n"
    + "".join(f"    {name}: {kind.__name__}\n" for name, kind in _COLUMNS.items()),
    _wide_row,
)
RENAMED: Final = Shape(
    "renamed",
    _flat_with("note: str", 'remark: Annotated[str, raftlog.RenamedFrom("note")]'),
    lambda module, number: module.Row(*flat_fields(number).values()),
)
CONVERTED: Final = Shape(
    "converted",
    "def to_decimal(price: float) -> Decimal:\n    return Decimal(str(price))\n"
    + _flat_with("price: float", "price: Annotated[Decimal, raftlog.ConvertedFrom(to_decimal)]"),
    lambda module, number: module.Row(**flat_fields(number) | {"price": Decimal(number) / 100}),
)
