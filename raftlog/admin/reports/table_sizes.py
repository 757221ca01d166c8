"""The figures about the tables of users' classes, for `raftlog status`, the console and the metrics."""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from raftlog.admin.codec import TABLE_STATUS, StatusReply
from raftlog.admin.reports.figures import Figures, Gauges
from raftlog.admin.values import TableStatus
from raftlog.core.topology import machine_name_in
from raftlog.util.text import natural_key
from raftlog.util.units import format_size

_LISTED_SHARDS = 8


def _known_tables(answers: Iterable[object]) -> list[TableStatus]:
    """Return the tables of each state machine and shard, according to the replica that has applied the most."""
    replies = [answer for answer in answers if isinstance(answer, StatusReply)]
    # A node with an older list may still report the parent of a split, whose rows would count twice.
    newest = max(replies, key=lambda reply: reply.list_changes, default=StatusReply())
    names = {machine.group: machine.name for machine in newest.machines if not machine.retired}
    applied: dict[int, int] = {}
    tables: dict[int, list[TableStatus]] = {}
    for reply in replies:
        reported: dict[int, list[TableStatus]] = {}
        for table in map(TABLE_STATUS.read, reply.tables):
            if table.group in names:
                reported.setdefault(table.group, []).append(
                    msgspec.structs.replace(table, machine=names[table.group])
                )
        for group in reply.groups:
            if group.group in reported and group.applied >= applied.get(group.group, 0):
                applied[group.group], tables[group.group] = group.applied, reported[group.group]
    return [
        table for group in sorted(tables, key=lambda id: natural_key(names[id])) for table in tables[group]
    ]


def _describe(tables: Sequence[TableStatus]) -> Iterator[str]:
    """Yield the total of each table, followed by its shards, or by only the largest of many shards."""
    by_table: dict[tuple[str, str], list[TableStatus]] = {}
    for table in tables:
        by_table.setdefault((machine_name_in(table.machine), table.name), []).append(table)
    for (machine, name), shards in by_table.items():
        kind = "index" if shards[0].is_index else "table"
        total = f"{kind} {name} of {machine}: {_size(*shards)} in {len(shards)} shards"
        if len(shards) > _LISTED_SHARDS:
            largest = max(shards, key=lambda shard: shard.bytes)
            yield f"{total}; the largest, {largest.machine}, has {_size(largest)}"
            continue
        if len(shards) > 1:
            yield total
        yield from (f"{kind} {name} of {shard.machine}: {_size(shard)}" for shard in shards)


def _size(*tables: TableStatus) -> str:
    rows = sum(table.rows for table in tables)
    return f"{rows:,} row{'' if rows == 1 else 's'}, {format_size(sum(table.bytes for table in tables))}"


TABLE_SIZES = Figures[TableStatus](
    key="tables",
    collect=_known_tables,
    describe=_describe,
    warn=lambda tables: (),
    gauges=Gauges[TableStatus](
        labels={"name": lambda table: table.machine, "table": lambda table: table.name},
        values=(
            ("table_rows", "Rows in this node's replica of a table.", lambda table: table.rows),
            (
                "table_bytes",
                "Bytes of the encoded keys and values of a table; its files are larger.",
                lambda table: table.bytes,
            ),
        ),
    ),
)
