"""The part of a state machine's page that lists its tables, and pages through one table by key or by an index."""

import msgspec

from raftlog.machine.atomic.paging import PageQuery, TablePage
from raftlog.machine.call_errors import BadCommand
from raftlog.machine.method import query
from raftlog.machine.typed_machine import Machine
from raftlog.server.console.page import ConsolePage, sentence
from raftlog.util.units import format_size


class _Tables(Machine):
    """Declares the query that every class with tables answers (`raftlog.machine.atomic.paging`)."""

    @query
    def _raftlog_table_page(self, asked: bytes) -> bytes:
        raise NotImplementedError


async def show_tables(page: ConsolePage) -> None:
    """Add the tables to a page. Their parameters begin with `table_`, to leave other names to the class's own view."""
    name, prefix, start, cursor = (
        page.get(f"table_{each}") or "" for each in ("name", "prefix", "start", "cursor")
    )
    asked = msgspec.msgpack.encode(PageQuery(name, prefix, start, cursor))
    try:
        found = msgspec.msgpack.decode(await page.call(_Tables._raftlog_table_page, asked), type=TablePage)
    except BadCommand:  # a predecessor without tables has the state
        return
    sizes = [
        (page.link(each, table_name=each), rows, format_size(size))
        for each, (rows, size) in found.sizes.items()
    ]
    page.table("Tables", ["Table", "Rows", "Size"], sizes)
    indexes = [
        (page.link(each, table_name=each), str(index), format_size(index.size))
        for each, index in found.indexes.items()
    ]
    if indexes:
        page.table("Indexes", ["Index", "Sorts", "Size"], indexes)
    if name not in found.sizes and name not in found.indexes:
        return
    kept = {"table_name": name, "table_prefix": prefix}
    noun = "key" if name in found.sizes else "value"
    page.field("table_prefix", f"{noun.title()}s that begin with", keep={"table_name": name})
    page.field("table_start", f"Start at the {noun}", keep=kept)
    if found.problem:
        page.error(sentence(found.problem))
        return
    page.table(name, found.columns, found.rows, empty="No rows.")
    page.line(
        page.link("First page", **kept) if start or cursor else None,
        page.link("Next page", **kept, table_cursor=found.next) if found.next else None,
    )
