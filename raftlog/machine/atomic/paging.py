"""The built-in query with which the console and `raftlog tables` page through tables and their indexes.

As a query, a page has the consistency and the routing of any other read, but it needs the role `admin`. The query is no
method of the class, so that it appears in no schema. Values leave the node only as the text that is shown, which hides
a `SecretStr`. Fields with `repr=False` are masked too.
"""

import base64
import datetime as dt
import json
import math
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from itertools import cycle
from typing import Any, Final, Literal, get_args

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.atomic.indexes.index_type import IndexType
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.store import Store
from raftlog.machine.atomic.transaction import StoredTable
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import PAGE_QUERY
from raftlog.machine.values.nodes import children, classes_of, unwrapped
from raftlog.machine.values.object_fields import MASK, field_names, is_left_out_of_repr
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.type_tree import type_tree

PAGE_ROWS: Final = 50
_MAX_PAGE_ROWS: Final = 1000
_PAGE_BYTES: Final = 1 << 20
_CELL_LENGTH: Final = 256


class PageQuery(msgspec.Struct, frozen=True):
    """Selects a page. `prefix`, `start` and `stop` are keys as a person types them. `cursor` is a `TablePage.next`.

    `table` may name an index. The keys are then values of that index.
    """

    table: str = ""
    prefix: str = ""
    start: str = ""
    cursor: str = ""
    stop: str = ""
    limit: int = PAGE_ROWS
    as_json: bool = False
    """Whether to return `json_rows` in place of `columns` and `rows`."""

    def encode_call(self) -> bytes:
        return msgspec.msgpack.encode((PAGE_QUERY, msgspec.msgpack.encode(self)))


class JsonRow(msgspec.Struct, array_like=True):
    """A whole row, with its key and value as JSON."""

    cursor: str
    """Selects the page that begins with this row. Cursors sort like keys, or like the entries of an index."""
    key: str
    value: str
    has_fields: bool


class ListedIndex(msgspec.Struct):
    table: str
    fields: list[str]
    is_unique: bool
    size: int

    def __str__(self) -> str:
        return f"{self.table} by {', '.join(self.fields)}{' (unique)' * self.is_unique}"


class TablePage(msgspec.Struct):
    sizes: dict[str, tuple[int, int]]
    """The rows and bytes of each table whose name does not begin with an underscore."""
    columns: list[str] = []
    rows: list[list[Any]] = []
    next: str = ""
    """The cursor of the following page; empty on the last page."""
    problem: str = ""
    json_rows: list[JsonRow] | None = None
    """None unless the query has `as_json`."""
    indexes: dict[str, ListedIndex] = {}
    """The indexes of the tables in `sizes`, unless their names begin with an underscore or they have a secret field."""

    @classmethod
    def decode_result(cls, body: bytes) -> TablePage:
        """Decode the result of `PageQuery.encode_call`. Raises ValueError."""
        return msgspec.msgpack.decode(msgspec.msgpack.decode(body, type=bytes), type=cls)


_decode_call = msgspec.msgpack.Decoder(tuple[Literal["_raftlog_table_page"], bytes]).decode


def answer_page_query(machine: Any, body: bytes) -> Result | None:
    """Answer a call of the built-in query, or return None for any other call. Raises LocalFailure."""
    try:
        asked = msgspec.msgpack.decode(_decode_call(body)[1], type=PageQuery)
    except ValueError, RecursionError:
        return None
    store: Store = machine._raftlog_store
    tables = {name: table for name, table in store.tables.items() if not name.startswith("_")}
    page = TablePage({name: (table.rows.count, table.rows.read_size()) for name, table in tables.items()})
    for name, index in store.indexes.items():
        source, fields, is_unique, _ = index.type.declared
        names = [each if isinstance(each, str) else f"key[{each}]" for each in fields]
        if not name.startswith("_") and not any(index.type.secrets):  # a cursor has the indexed value
            page.indexes[name] = ListedIndex(source, names, is_unique, index.rows.size)
    if asked.table in tables or asked.table in page.indexes:
        _fill_page(page, machine, asked)
    return Result(Kind.OK, msgspec.msgpack.encode(msgspec.msgpack.encode(page)))


def _fill_page(page: TablePage, machine: Any, asked: PageQuery) -> None:
    store: Store = machine._raftlog_store
    index = store.indexes.get(asked.table)
    table = store.tables[asked.table if index is None else index.type.declared.table]
    try:
        if index is None:
            key_type = type_tree(get_args(machine._state.saved_types[asked.table])[0])
            stored = ((key, key, data) for key, data in table.rows.scan(*_key_range(table, key_type, asked)))
        else:
            entries = index.rows.scan(*_entry_range(index.type, asked))
            stored = (
                (entry, key := index.type.key_in(entry), table.rows.get(key) or b"") for entry, _ in entries
            )
    except (ValueError, TypeError, RecursionError) as error:
        page.problem = _cell(f"this is no {'key' if index is None else 'value'} of {asked.table}: {error}")
        return
    rows = _first_rows(page, table, stored, min(asked.limit, _MAX_PAGE_ROWS))
    (_fill_json if asked.as_json else _fill_cells)(page, rows)


def _entry_range(index: IndexType, asked: PageQuery) -> tuple[bytes, bytes]:
    """Like `_key_range`. A JSON array has whole parts, also for a single field, and may have `null`."""

    def parts_in(typed: str) -> list[Any]:
        parts = msgspec.json.decode(typed) if typed.startswith("[") else [typed]
        if len(parts) > len(index.fields):
            raise ValueError(f"the index has only the fields {', '.join(map(str, index.declared.fields))}")
        return [
            None if part is None else _parse_key(type_tree(field.cls), part)
            for field, part in zip(index.fields, parts, strict=False)
        ]

    start, stop = FIRST, END
    if asked.prefix:
        parts = parts_in(asked.prefix)
        if len(index.fields) == 1 and index.fields[0].cls in (str, bytes) and asked.prefix[0] != "[":
            start, stop = index.prefix_range(parts[0])
        else:
            start, stop = index.pack(parts), index.pack(parts) + END
    if asked.start:
        start = max(start, index.pack(parts_in(asked.start)))
    if asked.stop:
        stop = min(stop, index.pack(parts_in(asked.stop)))
    return max(start, bytes.fromhex(asked.cursor)), stop


def _key_range(table: StoredTable, key_type: shapes.Type, asked: PageQuery) -> tuple[bytes, bytes]:
    keys, start, stop = table.type.keys, FIRST, END
    if asked.prefix:
        if isinstance(prefix := _parse_key(key_type, asked.prefix), str | bytes | tuple):
            start, stop = keys.prefix_range(prefix)
        else:
            start, stop = keys.pack(prefix), keys.pack(prefix) + b"\0"
    if asked.start:
        start = max(start, keys.pack_bound(_parse_key(key_type, asked.start)))
    if asked.stop:
        stop = min(stop, keys.pack_bound(_parse_key(key_type, asked.stop)))
    return max(start, bytes.fromhex(asked.cursor)), stop


def _parse_key(node: shapes.Type, typed: Any) -> Any:
    """Convert text to a key. A tuple is typed as its first part, or as a JSON array of its first parts."""
    if issubclass(cls := classes_of(node := unwrapped(node))[0], tuple):
        if isinstance(typed, str) and typed.startswith("["):
            typed = msgspec.json.decode(typed)
        return tuple(map(_parse_key, cycle(children(node)), typed if isinstance(typed, list) else [typed]))
    if cls is bytes and isinstance(typed, str):
        return bytes.fromhex(typed[2:]) if typed.startswith("0x") else typed.encode()
    return int(typed) if cls is int and isinstance(typed, str) else msgspec.convert(typed, cls, strict=False)


def _as_typed(key: Any, shown: Callable[[Any], Any]) -> Any:
    """Return a key in the form that `_parse_key` reads. `shown` converts its scalars."""
    if isinstance(key, tuple):
        return [_as_typed(part, shown) for part in key]
    if isinstance(key, bytes):
        with suppress(UnicodeDecodeError):
            if (text := key.decode()).isprintable() and not text.startswith("0x"):
                return text
        return f"0x{key.hex()}"
    if isinstance(key, float) and math.isinf(key):
        return str(key)  # JSON has no such number
    return shown(key.value if isinstance(key, Enum) else key)


def _first_rows(
    page: TablePage, table: StoredTable, stored: Iterator[tuple[bytes, bytes, bytes]], limit: int
) -> list[tuple[bytes, Any, Any]]:
    """Decode the keys and values that fit into a page, each of which follows its cursor. Set the page's `next`."""
    rows, size = list[tuple[bytes, Any, Any]](), 0
    for cursor, packed, data in stored:
        if len(rows) >= limit or size > _PAGE_BYTES:
            page.next = cursor.hex()
            break
        size += len(packed) + len(data)
        rows.append((cursor, table.type.keys.unpack(packed), table.type.values.decode(data)))
    return rows


def _fill_cells(page: TablePage, rows: list[tuple[bytes, Any, Any]]) -> None:
    """Add rows as short cells, with a column for each field if all values have the same class."""
    classes = {type(value) for _, _, value in rows}
    names = _public_fields(classes.pop()) if len(classes) == 1 else None
    page.columns = ["Key", *(["Value"] if names is None else names)]
    for _, key, value in rows:
        typed = _as_typed(key, _cell)
        cells = [value] if names is None else [_shown_field(value, name) for name in names]
        page.rows.append(
            [msgspec.json.encode(typed).decode() if isinstance(typed, list) else typed, *map(_cell, cells)]
        )


def _fill_json(page: TablePage, rows: list[tuple[bytes, Any, Any]]) -> None:
    page.json_rows = []
    for cursor, key, value in rows:
        names = _public_fields(type(value))
        data = (
            _as_json(value)
            if names is None
            else {name: _as_json(_shown_field(value, name)) for name in names}
        )
        # Unlike msgspec, `json` can write a lone surrogate.
        page.json_rows.append(
            JsonRow(cursor.hex(), json.dumps(_as_typed(key, _as_json)), json.dumps(data), names is not None)
        )


def _public_fields(cls: type) -> list[str] | None:
    """Return the fields whose names do not begin with an underscore, or None for a class without fields."""
    names = field_names(cls) or getattr(cls, "_fields", ())
    return [name for name in names if not name.startswith("_")] if names else None


def _shown_field(row: Any, name: str) -> Any:
    value = getattr(row, name)
    return MASK if value is not None and is_left_out_of_repr(type(row), name) else value


def _as_json(value: Any) -> Any:
    """Convert a value to JSON data that reveals nothing which the value's text hides."""
    if (names := _public_fields(type(value))) is not None:
        text, fields = repr(value), {name: getattr(value, name) for name in names}
        return {name: _as_json(each) for name, each in fields.items() if f"{name}={each!r}" in text} or text
    match value:
        case Enum():
            return _as_json(value.value)
        case None | int() | str():
            return value
        case float() if math.isfinite(value):
            return value
        case bytes() | bytearray():
            with suppress(UnicodeDecodeError):
                return value.decode()
            return {"base64": base64.b64encode(value).decode()}
        case dt.date() | dt.time():
            return value.isoformat()
        case list() | tuple() | deque():
            return list(map(_as_json, value))
        case set() | frozenset():
            return list(map(_as_json, in_order(value)))
        case Mapping() if set(map(type, value)) in (set(), {str}, {int}):
            return {key: _as_json(item) for key, item in value.items()}
        case Mapping():
            return [{"key": _as_json(key), "value": _as_json(item)} for key, item in value.items()]
        case _:
            return str(value)


def _cell(value: Any) -> Any:
    """Return a number, or short text or bytes, which MessagePack can hold."""
    if value is None or type(value) in (bool, float) or (type(value) is int and value.bit_length() < 64):
        return value
    if isinstance(value, bytes):
        with suppress(UnicodeDecodeError):
            return value.decode()[:_CELL_LENGTH].encode()
        return value[:_CELL_LENGTH]
    return str(value)[:_CELL_LENGTH].encode(errors="backslashreplace").decode()
