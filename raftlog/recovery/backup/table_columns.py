"""Maps the key and the value of a `Table` to the columns of an SQLite table, for `raftlog export`.

The annotations decide the columns and their declared types. Each value's own class decides the content of its cell.
"""

import base64
import dataclasses
import datetime as dt
import json
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from enum import Enum
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.values.codec import TYPE_KEY
from raftlog.machine.values.models import is_model
from raftlog.machine.values.nodes import OBJECT_TYPES, ModelType, children, classes_of, unwrapped, walk_type
from raftlog.machine.values.object_fields import MASK, field_names, is_left_out_of_repr
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.type_tree import type_tree

type Cell = int | float | str | bytes | None

JSON: Final = "JSON TEXT"
"""The declared type of a column with JSON. Plain `JSON` would have numeric affinity, and round long numbers."""
_CONTAINERS: Final = (list, tuple, set, frozenset, deque, dict)
_DECLARED_TYPES: Final = {
    bool: "INTEGER", int: "INTEGER", dt.timedelta: "INTEGER", float: "REAL", bytes: "BLOB", bytearray: "BLOB",
}  # fmt: skip
_EXTRA: Final = "__pydantic_extra__"
_MICROSECOND: Final = dt.timedelta(microseconds=1)


class Column(NamedTuple):
    """One column of an exported table."""

    name: str
    declared_type: str
    """Empty if the cells have several types, so that SQLite converts none of them."""
    read: Callable[[Any], Any]
    """Returns the column's part of a key or a value."""
    is_field: bool = False
    is_secret: bool = False


class TableColumns:
    """The columns of one table, and the conversion of its rows.

    Without `with_secrets`, a row reveals nothing that `raftlog tables` hides.
    """

    def __init__(self, key: Any, value: Any, *, has_shards: bool, with_secrets: bool) -> None:
        self._with_secrets = with_secrets
        tree = type_tree(value)
        self._union_members = {
            cls
            for node in walk_type(tree)
            if len(records := _records_in(node)) > 1
            for record in records
            for cls in classes_of(record)
        }
        """The classes whose JSON needs their name, because another class could be in their place."""
        self._hidden = 0
        """The number of values that were masked or left out so far."""
        self._masked = set[int]()
        self._left_out: list[str] = []
        shard = [Column("shard", "TEXT", str)] if has_shards else []
        self._keys = list(_key_columns("key", type_tree(key), lambda key: key))
        self._values = list(self._value_columns(tree))
        columns = [*self._keys, *shard, *self._values]
        self.names = unique_names(
            [column.name for column in columns], [column.is_field for column in columns]
        )
        self.declared_types = [column.declared_type for column in columns]
        self.key_count = len(self._keys) + len(shard)
        """The number of leading columns that identify a row. Several shards may have the same key."""
        self.has_wide_integers = set[int]()
        """The positions of the columns in which an integer beyond 64 bits has become text."""

    @property
    def hidden(self) -> list[str]:
        """The fields that are left out, and the columns in which something was masked or left out so far."""
        return [*(self.names[position] for position in sorted(self._masked)), *self._left_out]

    def cells(self, key: Any, value: Any, shard: str) -> list[Cell]:
        """Return the cells of one row."""
        cells = [self._cell(position, column, key) for position, column in enumerate(self._keys)]
        if len(cells) < self.key_count:
            cells.append(shard)
        cells += [
            self._cell(position, each, value) for position, each in enumerate(self._values, self.key_count)
        ]
        return cells

    def _value_columns(self, tree: shapes.Type) -> Iterator[Column]:
        alternatives, records = _alternatives(tree), _records_in(tree)
        if all(isinstance(each, shapes.NoneType) for each in alternatives):
            return
        others = [each for each in alternatives if not isinstance(each, (*OBJECT_TYPES, shapes.NoneType))]
        has_nameless = len(records) > 1 and any(isinstance(each, shapes.TypedDictType) for each in records)
        if others or has_nameless:
            yield Column("value", _declared_type([tree]), lambda value: value)
            return
        if len(alternatives) > 1:
            yield Column("type", "TEXT", lambda value: None if value is None else type(value).__name__)
        # The members of a union share the column of a name.
        types: dict[str, list[shapes.Type]] = {}
        owners: dict[str, set[type]] = {}
        for record in records:
            for field in (*record.fields, *getattr(record, "private", ())):
                types.setdefault(field.name, []).append(field.type)
                owners.setdefault(field.name, set()).update(classes_of(record))
        for name, classes in owners.items():
            if name.startswith("_") and not self._with_secrets:
                self._left_out.append(name)
                continue
            is_secret = not self._with_secrets and any(is_left_out_of_repr(cls, name) for cls in classes)
            read = partial(_read_field, name, tuple(classes))
            yield Column(name, _declared_type(types[name]), read, is_field=True, is_secret=is_secret)
        if any(isinstance(record, ModelType) and record.extra is not None for record in records):
            yield Column("extra", JSON, lambda value: getattr(value, _EXTRA, None))

    def _cell(self, position: int, column: Column, source: Any) -> Cell:
        if (value := column.read(source)) is None or value is msgspec.UNSET:
            return None
        hidden = self._hidden
        if column.is_secret:
            value = self._mask()
        cell = _json_text(self._as_json(value)) if column.declared_type == JSON else self._scalar(value)
        if self._hidden != hidden:
            self._masked.add(position)
        if isinstance(cell, int):
            if -(1 << 63) <= cell < 1 << 63:
                return cell
            self.has_wide_integers.add(position)
            return str(Decimal(cell))  # `str` rejects an integer with thousands of digits
        if isinstance(cell, float) and math.isnan(cell):
            return "NaN"  # SQLite would store NULL
        if isinstance(cell, str) and not _is_utf8(cell):
            return cell.encode(errors="surrogatepass")
        return cell

    def _scalar(self, value: Any) -> Cell:
        match value:
            case Enum():
                return self._scalar(value.value)
            case None | int() | float() | str() | bytes():
                return value
            case bytearray():
                return bytes(value)
            case dt.date() | dt.time():
                return value.isoformat()
            case dt.timedelta():
                return value // _MICROSECOND
            case _ if hasattr(value, "get_secret_value"):
                return self._scalar(value.get_secret_value()) if self._with_secrets else self._mask()
            case _:
                return str(value)

    def _as_json(self, value: Any) -> Any:
        if isinstance(value, Enum):  # before the containers, because a flag is iterable
            return self._as_json(value.value)
        if _has_fields(type(value)):
            return self._object_as_json(value)
        match value:
            case Mapping():
                pairs = [(self._as_json(key), self._as_json(item)) for key, item in value.items()]
                if len({str(key) for key, _ in pairs if type(key) in (str, int)}) == len(pairs):
                    return dict(pairs)
                return [{"key": key, "value": item} for key, item in pairs]
            case set() | frozenset():
                return list(map(self._as_json, in_order(value)))
            case list() | tuple() | deque():
                return list(map(self._as_json, value))
            case bytes() | bytearray():
                return {"base64": base64.b64encode(value).decode()}
            case float() if not math.isfinite(value):
                return json.dumps(value)
            case _:
                return self._scalar(value)

    def _object_as_json(self, value: Any) -> dict[str, Any]:
        cls: Any = type(value)
        fields = {
            name: getattr(value, name, None) for name in field_names(cls) or getattr(cls, "_fields", ())
        }
        if is_model(cls):
            fields |= (getattr(value, _EXTRA) or {}) | (value.__pydantic_private__ or {})
        data: dict[str, Any] = {TYPE_KEY: cls.__name__} if cls in self._union_members else {}
        # A handwritten `__repr__` may hide a field too.
        text = None if self._with_secrets or cls.__repr__ is msgspec.Struct.__repr__ else repr(value)
        for name, field in fields.items():
            if name.startswith("_") and not self._with_secrets:
                self._hidden += 1
            elif field is not msgspec.UNSET:
                data[name] = (
                    self._as_json(field) if text is None or f"{name}={field!r}" in text else self._mask()
                )
        return data

    def _mask(self) -> str:
        self._hidden += 1
        return MASK


def unique_names(names: Sequence[str], has_priority: Sequence[bool]) -> list[str]:
    """Append underscores to the names that SQLite, which ignores case, would confuse with another.

    Of several such names, the first with priority stays.
    """
    order = sorted(range(len(names)), key=lambda position: not has_priority[position])
    keepers = {names[position].lower(): position for position in reversed(order)}
    taken, unique = set(keepers), list(names)
    for position in order:
        if keepers[names[position].lower()] != position:
            while unique[position].lower() in taken:
                unique[position] += "_"
            taken.add(unique[position].lower())
    return unique


def _key_columns(name: str, node: shapes.Type, read: Callable[[Any], Any]) -> Iterator[Column]:
    """Yield a column for a key, or for each part of a tuple of fixed length."""
    match node := unwrapped(node):
        case shapes.TupleType(item_types=types) if types:
            parts = [(str(number), part) for number, part in enumerate(types, 1)]
        case shapes.NamedTupleType(fields=fields) if fields:
            parts = [(field.name, field.type) for field in fields]
        case _:
            yield Column(name, _declared_type([node]), read)
            return
    for position, (suffix, part) in enumerate(parts):
        yield from _key_columns(f"{name}_{suffix}", part, partial(_read_part, read, itemgetter(position)))


def _read_part(read_tuple: Callable[[Any], Any], select: Callable[[Any], Any], key: Any) -> Any:
    return select(read_tuple(key))


def _read_field(name: str, owners: tuple[type, ...], value: Any) -> Any:
    """Return a field of a row, or None if the row's class lacks that field, even if it has such a property."""
    if type(value) not in owners:
        return None
    return value.get(name) if isinstance(value, dict) else getattr(value, name, None)


def _alternatives(node: shapes.Type) -> list[shapes.Type]:
    if isinstance(node := unwrapped(node), shapes.UnionType):
        return [alternative for child in children(node) for alternative in _alternatives(child)]
    return [node]


def _records_in(node: shapes.Type) -> list[Any]:
    return [each for each in _alternatives(node) if isinstance(each, OBJECT_TYPES)]


def _declared_type(nodes: Iterable[shapes.Type]) -> str:
    classes = {cls for node in nodes for cls in classes_of(node)} - {type(None)}
    if any(issubclass(cls, _CONTAINERS) or _has_fields(cls) for cls in classes if not issubclass(cls, Enum)):
        return JSON
    stored = {
        each
        for cls in classes
        for each in ([type(member.value) for member in cls] if issubclass(cls, Enum) else [cls])
    }
    declared = {_DECLARED_TYPES.get(cls, "TEXT") for cls in stored}
    return declared.pop() if len(declared) == 1 else ""


def _has_fields(cls: type) -> bool:
    if issubclass(cls, tuple):
        return hasattr(cls, "_fields")
    is_record = issubclass(cls, msgspec.Struct) or dataclasses.is_dataclass(cls) or is_model(cls)
    return is_record or hasattr(cls, "__attrs_attrs__")


def _json_text(data: Any) -> str:
    text = json.dumps(data, ensure_ascii=False, separators=(",", ":"))
    return text if _is_utf8(text) else json.dumps(data, separators=(",", ":"))


def _is_utf8(text: str) -> bool:
    """Return False for text with a lone surrogate."""
    try:
        return text.isascii() or bool(text.encode())
    except UnicodeEncodeError:
        return False
