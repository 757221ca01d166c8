"""Flattens the tables of an `SqlMachine` into named leaves, so that checks can name the first difference."""

from collections.abc import Iterator

from raftlog.checks.flatten import COLUMN, COLUMNS, LENGTH, MAX_ITEMS, leaves
from raftlog.machine.state_machine import StateMachine
from raftlog.sql.machine import SqlMachine
from raftlog.sql.text.sql_text import quoted


def state_leaves(machine: StateMachine) -> Iterator[tuple[str, str]] | None:
    """Return the leaves of an `SqlMachine`, or None for another class."""
    return _tables(machine) if isinstance(machine, SqlMachine) else None


def _tables(machine: SqlMachine) -> Iterator[tuple[str, str]]:
    """Yield each table's schema and rows, with paths like `stock[0].count`. Long tables are sampled at both ends."""
    select = machine.db.execute_internal
    names = select(
        "select name from main.sqlite_schema where type = 'table' and name not like 'sqlite_%'"
        " and sql not like 'create virtual%' order by name"
    )
    for (name,) in names.fetchall():
        ((count,),) = select(f"select count(*) from {quoted(name)}")
        yield f"{name}{LENGTH}", str(count)
        columns = [column for column, *_ in select(f"select * from {quoted(name)} limit 0").description]
        yield f"{name}{COLUMNS}", ", ".join(columns)
        for _, column, kind, is_required, default, _ in select(f"pragma table_info({quoted(name)})"):
            rest = " not null" * is_required + (f" default {default}" if default is not None else "")
            yield f"{name}.{column}{COLUMN}", kind.lower() + rest
        for start in dict.fromkeys((0, max(0, count - MAX_ITEMS))):
            rows = select(f"select * from {quoted(name)} limit {MAX_ITEMS} offset {start}")
            for at, row in enumerate(rows, start):
                for column, value in zip(columns, row, strict=True):
                    yield from leaves(value, f"{name}[{at}].{column}")
