"""The built-in query with which the console pages through tables.

As a query, a page has the roles, the consistency and the routing of any other read. The query is no method of the
class, so that it appears in no schema. Values leave the node only as the text that is shown, which hides a `SecretStr`.
"""

from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from itertools import cycle
from typing import Any, Final, Literal, get_args

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.atomic.key_codec import END, FIRST
from raftlog.machine.atomic.store import Store
from raftlog.machine.atomic.transaction import StoredTable
from raftlog.machine.result import Kind, Result
from raftlog.machine.values.nodes import children, classes_of, unwrapped
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.type_tree import type_tree

PAGE_ROWS: Final = 50
_PAGE_BYTES: Final = 1 << 20
_CELL_LENGTH: Final = 256


class PageQuery(msgspec.Struct, frozen=True):
    """Selects a page. `prefix` and `start` are keys as a person types them, and `cursor` is a `TablePage.next`."""

    table: str = ""
    prefix: str = ""
    start: str = ""
    cursor: str = ""


class TablePage(msgspec.Struct):
    sizes: dict[str, tuple[int, int]]
    """The rows and bytes of each table whose name does not begin with an underscore."""
    columns: list[str] = []
    rows: list[list[Any]] = []
    next: str = ""
    """The cursor of the following page; empty on the last page."""
    problem: str = ""


_decode_call = msgspec.msgpack.Decoder(tuple[Literal["_raftlog_table_page"], bytes]).decode


def answer_page_query(machine: Any, body: bytes) -> Result | None:
    """Answer a call of the built-in query, or return None for any other call. Raises LocalFailure."""
    try:
        asked = msgspec.msgpack.decode(_decode_call(body)[1], type=PageQuery)
    except (ValueError, RecursionError):
        return None
    store: Store = machine._raftlog_store
    tables = {name: table for name, table in store.tables.items() if not name.startswith("_")}
    page = TablePage({name: (table.rows.count, table.rows.size) for name, table in tables.items()})
    if (table := tables.get(asked.table)) is not None:
        try:
            start, stop = _key_range(
                table, type_tree(get_args(machine._state.saved_types[asked.table])[0]), asked
            )
        except (ValueError, TypeError, RecursionError) as error:
            page.problem = _cell(f"this is no key of {asked.table}: {error}")
        else:
            _fill(page, table, table.rows.scan(start, stop))
    return Result(Kind.OK, msgspec.msgpack.encode(msgspec.msgpack.encode(page)))


def _key_range(table: StoredTable, key_type: shapes.Type, asked: PageQuery) -> tuple[bytes, bytes]:
    keys, start, stop = table.type.keys, FIRST, END
    if asked.prefix:
        if isinstance(prefix := _parse_key(key_type, asked.prefix), str | bytes | tuple):
            start, stop = keys.prefix_range(prefix)
        else:
            start, stop = keys.pack(prefix), keys.pack(prefix) + b"\0"
    if asked.start:
        start = max(start, keys.pack_bound(_parse_key(key_type, asked.start)))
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


def _as_typed(key: Any) -> Any:
    """Return a key in the form that `_parse_key` reads."""
    if isinstance(key, tuple):
        return list(map(_as_typed, key))
    if isinstance(key, bytes):
        with suppress(UnicodeDecodeError):
            if (text := key.decode()).isprintable() and not text.startswith("0x"):
                return text
        return f"0x{key.hex()}"
    return _cell(key.value if isinstance(key, Enum) else key)


def _fill(page: TablePage, table: StoredTable, stored: Iterator[tuple[bytes, bytes]]) -> None:
    """Add the first rows, with a column for each field if all values have the same class."""
    values, size = list[Any](), 0
    for packed, data in stored:
        if len(values) == PAGE_ROWS or size > _PAGE_BYTES:
            page.next = packed.hex()
            break
        key, size = _as_typed(table.type.keys.unpack(packed)), size + len(data)
        page.rows.append([msgspec.json.encode(key).decode() if isinstance(key, list) else key])
        values.append(table.type.values.decode(data))
    cls = type(values[0]) if len(set(map(type, values))) == 1 else object
    names = field_names(cls) or getattr(cls, "_fields", ())
    shown = [name for name in names if not name.startswith("_")]
    page.columns = ["Key", *(shown if names else ["Value"])]
    for row, value in zip(page.rows, values, strict=True):
        row.extend([_cell(getattr(value, name)) for name in shown] if names else [_cell(value)])


def _cell(value: Any) -> Any:
    """Return a number, or short text or bytes, which MessagePack can hold."""
    if value is None or type(value) in (bool, float) or (type(value) is int and value.bit_length() < 64):
        return value
    if isinstance(value, bytes):
        with suppress(UnicodeDecodeError):
            return value.decode()[:_CELL_LENGTH].encode()
        return value[:_CELL_LENGTH]
    return str(value)[:_CELL_LENGTH].encode(errors="backslashreplace").decode()
