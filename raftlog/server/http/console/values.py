"""Shows the answer of any method on a page: as a table where it has rows or fields."""

import dataclasses
from collections.abc import Mapping
from itertools import islice

import msgspec

from raftlog.server.http.console.page import MOST_ROWS, ConsolePage, as_cell


def show_value(page: ConsolePage, title: str, value: object) -> None:
    """Add it under a title."""
    if (fields := _fields(value)) is not None:
        page.table(title, ["Field", "Value"], fields.items())
    elif isinstance(value, Mapping):
        _show_rows(page, title, "Key", list(islice(value.items(), MOST_ROWS + 1)))
    elif isinstance(value, list | tuple):
        _show_rows(page, title, "#", list(enumerate(value[: MOST_ROWS + 1])))
    else:
        page.text(title, value if isinstance(value, str | bytes) else as_cell(value).text)


def _show_rows(page: ConsolePage, title: str, first: str, rows: list[tuple[object, object]]) -> None:
    """With a column for each field, if all values have the same ones."""
    fields = [_fields(value) or {} for _, value in rows]
    if rows and fields[0] and all(each.keys() == fields[0].keys() for each in fields):
        cells = ([key, *each.values()] for (key, _), each in zip(rows, fields, strict=True))
        page.table(title, [first, *fields[0]], cells)
    else:
        page.table(title, [first, "Value"], rows, empty="Empty.")


def _fields(value: object) -> dict[str, object] | None:
    """Those of a record, by name; None for other values."""
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name) for each in dataclasses.fields(value)}
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return dict(zip(value._fields, value, strict=True))
    return None
