"""`raftlog tables`: lists the tables of a state machine, or the rows of one table, also by an index.

The command sends the console's built-in query, so it needs the role admin, masks secrets, and needs no class.
"""

import heapq
import json
from collections.abc import Iterator, Mapping
from itertools import groupby
from typing import Final

import click
import msgspec
from rich.table import Table
from rich.text import Text

from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.machine_choice import read_directory
from raftlog.client.blocking import BlockingCalls, BlockingClient
from raftlog.machine.atomic.paging import PAGE_ROWS, JsonRow, ListedIndex, PageQuery, TablePage
from raftlog.machine.call_errors import BadCommand
from raftlog.util.text import printable
from raftlog.util.units import format_size

_CELL_LENGTH: Final = 80


@click.command("tables")
@click.argument("table", required=False)
@click.option("--prefix", metavar="KEY", default="", help="Only the keys that begin with KEY.")
@click.option("--start", metavar="KEY", default="", help="Only the keys from KEY on.")
@click.option("--stop", metavar="KEY", default="", help="Only the keys before KEY.")
@click.option(
    "--limit", type=click.IntRange(1), default=PAGE_ROWS, show_default=True, help="Max rows to show."
)
@click.option(
    "--cursor", metavar="TEXT", default="", help="Continue a listing, which has printed this cursor."
)
@click.pass_obj
def command(
    invocation: Invocation, table: str | None, prefix: str, start: str, stop: str, limit: int, cursor: str
) -> None:
    """Show the rows of TABLE in the order of their keys. Without TABLE, list the tables and indexes.

    TABLE may be an index. The rows then have its order, and each KEY is a value of its fields.

    Type a KEY as it is shown, and binary data as 0x00ff. For a tuple, type its first part, or its first parts as JSON.
    Long values are cut, except with --json. The rows of all shards are merged. A long listing takes several queries,
    so it may see the table at several moments.

    \b
      raftlog tables orders --start 100 --stop 200
      raftlog tables messages --prefix '["lobby", 7]' --json
      raftlog tables by_customer --prefix '["ann"]'
      raftlog tables by_email --prefix '[null]'      # the field is None
    """
    if table is None and (prefix or start or stop or cursor):
        raise click.UsageError("--prefix, --start, --stop and --cursor need a TABLE")
    try:
        asked = PageQuery(
            table or "", prefix, start, bytes.fromhex(cursor).hex(), stop, limit + 1, as_json=True
        )
        asked.encode_call()
    except UnicodeError:
        raise click.UsageError("TABLE and each KEY must be valid text: type binary data as 0x00ff") from None
    except ValueError:
        raise click.UsageError("--cursor takes the text that an earlier listing has printed") from None
    with BlockingClient(
        invocation.addresses(), tls=invocation.tls() or False, deadline=invocation.timeout
    ) as client:
        groups = _selected_groups(client, invocation.machine)
        shards = {name: client.machine(name) for name in groups.values()}
        if table is None:
            result, shown = _list_tables(shards)
        else:
            result, shown = _list_rows(shards, asked, limit)
        # After a split, the name of a shard stands for other keys.
        if _selected_groups(client, invocation.machine) != groups:
            raise CommandFailed("the state machine was split or replaced during the listing: try again")
    invocation.report(result, *shown)


def _selected_groups(client: BlockingCalls, name: str) -> dict[int, str]:
    """Return the names of the groups that have the rows of a state machine or a shard, by id."""
    topology = read_directory(client).topology
    if not name and len(topology.machines) > 1:
        raise click.UsageError(f"choose a state machine with --machine: {topology.listing}")
    if not (groups := topology.with_keys(name or topology.machines[0].machine_name)):
        raise CommandFailed(topology.why_unknown(name))
    return {group.id: group.name for group in groups}


def _list_tables(shards: Mapping[str, BlockingCalls]) -> tuple[dict[str, object], list[object]]:
    sizes: dict[str, tuple[int, int]] = {}
    indexes: dict[str, ListedIndex] = {}
    for shard, calls in shards.items():
        page = _read_page(shard, calls, PageQuery())
        for name, index in page.indexes.items():
            index.size += indexes[name].size if name in indexes else 0
            indexes[name] = index
        for name, (rows, size) in page.sizes.items():
            rows_so_far, size_so_far = sizes.get(name, (0, 0))
            sizes[name] = rows_so_far + rows, size_so_far + size
    tables = [{"name": name, "rows": rows, "bytes": size} for name, (rows, size) in sizes.items()]
    lines = [[name, f"{rows:,}", format_size(size)] for name, (rows, size) in sizes.items()]
    result: dict[str, object] = {"tables": tables}
    shown: list[object] = [_table(["table", "rows", "size"], lines) if lines else "no tables to show"]
    if indexes:
        result["indexes"] = [
            {
                "name": name,
                "table": each.table,
                "fields": each.fields,
                "unique": each.is_unique,
                "bytes": each.size,
            }
            for name, each in indexes.items()
        ]
        lines = [[name, str(each), format_size(each.size)] for name, each in indexes.items()]
        shown += ["", _table(["index", "sorts", "size"], lines)]
    return result, shown


def _list_rows(
    shards: Mapping[str, BlockingCalls], asked: PageQuery, limit: int
) -> tuple[dict[str, object], list[object]]:
    streams = (_rows_of(shard, calls, asked) for shard, calls in shards.items())
    merged = heapq.merge(*streams, key=lambda found: found[1].cursor)
    rows, has_fields, following = list[dict[str, object]](), True, None
    # Several shards may have the same key, and a cursor cannot point between their rows.
    for cursor, with_same_key in groupby(merged, key=lambda found: found[1].cursor):
        if len(rows) >= limit:
            following = cursor
            break
        for shard, row in with_same_key:
            origin = {"shard": shard} if len(shards) > 1 else {}
            rows.append({**origin, "key": json.loads(row.key), "value": json.loads(row.value)})
            has_fields &= row.has_fields
    shown: list[object] = [_table_of_rows(rows, has_fields=has_fields) if rows else "no rows"]
    if following is not None:
        shown.append(f"more rows follow: add --cursor {following}, or raise --limit")
    return {"rows": rows, "next": following}, shown


def _rows_of(shard: str, calls: BlockingCalls, asked: PageQuery) -> Iterator[tuple[str, JsonRow]]:
    while True:
        page = _read_page(shard, calls, asked)
        if asked.table not in (names := [*page.sizes, *page.indexes]):
            raise CommandFailed(
                f"{shard} shows no table {asked.table!r}; it shows: {', '.join(names) or 'none'}"
            )
        if page.problem:
            raise CommandFailed(page.problem, Exit.USAGE)
        if page.json_rows is None:
            raise CommandFailed("the node runs an unsupported release: upgrade the node")
        yield from ((shard, row) for row in page.json_rows)
        if not page.next:
            return
        asked = msgspec.structs.replace(asked, cursor=page.next)


def _read_page(shard: str, calls: BlockingCalls, asked: PageQuery) -> TablePage:
    try:
        return TablePage.decode_result(calls.read(asked.encode_call()).body)
    except BadCommand, ValueError:  # a byte-level state machine may return anything
        raise CommandFailed(f"{shard} has no tables: only a class with a raftlog.Table has") from None


def _table_of_rows(rows: list[dict[str, object]], *, has_fields: bool) -> Table:
    """Return a table with a column for each field, or else one column for the values."""
    heads = [name for name in rows[0] if name != "value"]
    values = [
        value if has_fields and isinstance(value, dict) else {"value": value}
        for value in (row["value"] for row in rows)
    ]
    names = list(dict.fromkeys(name for value in values for name in value))
    lines = [
        [*(_text(row[name]) for name in heads), *(_cut(_text(value.get(name, ""))) for name in names)]
        for row, value in zip(rows, values, strict=True)
    ]
    return _table([*heads, *names], lines)


def _table(columns: list[str], lines: list[list[str]]) -> Table:
    # `Text` keeps rich from reading markup, and `printable` keeps escape sequences from the terminal.
    table = Table(box=None, pad_edge=False)
    for name in columns:
        table.add_column(Text(printable(name)), overflow="fold")
    for line in lines:
        table.add_row(*(Text(printable(cell)) for cell in line))
    return table


def _text(data: object) -> str:
    return data if isinstance(data, str) else json.dumps(data, ensure_ascii=False)


def _cut(text: str) -> str:
    return text if len(text) <= _CELL_LENGTH else f"{text[:_CELL_LENGTH]}…"


add_connection_flags(command, calls_machine=True)
