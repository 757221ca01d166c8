"""The console page of `Sql`: a field for statements, a table browser, and the slowest statements."""

import secrets
import time
from collections.abc import Iterable, Sequence
from typing import Any

from raftlog import ConsolePage, SqlMachine
from raftlog.extend import SqlScript, SqlStatement
from statemachines.sql.errors import Writes
from statemachines.sql.machine import Rows, Sql, Statement
from statemachines.sql.subscribers import INTERNAL_TABLES
from statemachines.sql.transactions.transaction_steps import Step, StepAnswer, Transaction
from statemachines.sql.values import Blob, Value, quoted

_ROWS = 50
_SLOWEST = 15
_TABLES = f"""
    select name, type from sqlite_schema where type in ('table', 'view') and name not like 'sqlite~_%' escape '~'
    and name not in {INTERNAL_TABLES} and name > ? order by name limit {_ROWS}
"""
_DEFINITIONS = "select sql || ';' from sqlite_schema where sql is not null and tbl_name = ?"


async def view(page: ConsolePage) -> None:
    """Render the result of the entered statement, the rows of the selected table, or else the overview."""
    page.forms(Sql, [Sql.select], destructive=[Sql.execute, Sql.execute_many, Sql.load, Sql.unfollow])
    if sql := page.field("sql", "SQL", button="Run", lines=3).strip():
        page.refreshes = False
        await _statement(page, sql)
    elif (table := page.get("table")) is not None:
        await _table(page, table)
    else:
        await _tables(page)
        _slowest(page)


def explain_rejection(command: str, result: Any) -> str | None:
    """Summarize the failed statements of an `execute_each` command for the console's list of log entries."""
    if command == "execute_each" and (errors := [outcome for outcome in result if isinstance(outcome, str)]):
        return f"{len(errors)} of {len(result)} statements failed: {errors[0]}"
    return None


async def _tables(page: ConsolePage) -> None:
    [tables] = await page.call(Sql.select, [Statement(_TABLES, [page.get("after") or ""])])
    page.table(
        "Tables",
        ["Name", "Kind", ""],
        (
            [
                page.link(name, table=name),
                kind,
                page.link("Count rows", sql=f"select count(*) from {quoted(str(name))}"),
            ]
            for name, kind in tables.rows
        ),
        empty="There are no tables yet.",
    )
    page.line(page.link("Next tables", after=tables.rows[-1][0]) if len(tables.rows) == _ROWS else None)


def _slowest(page: ConsolePage) -> None:
    # The statements are other clients' arguments. Masking misses values, as SQLite also takes "text" for a string.
    if not (page.is_admin and isinstance(page.replica, SqlMachine)):
        return
    slowest = [
        statement for statement in page.replica.slowest_statements() if "sqlite_schema" not in statement.text
    ]
    page.table(
        "Slowest statements on this node",
        ["Statement", "Slow runs", "Total, ms", "Longest, ms"],
        (
            [statement.text, statement.runs, round(statement.seconds * 1000), round(statement.longest * 1000)]
            for statement in slowest[:_SLOWEST]
        ),
        empty="No statement has taken a millisecond or more.",
    )
    page.line("Writes run on every node. A query counts only on the node that ran it, usually the leader.")


async def _table(page: ConsolePage, table: str) -> None:
    skip = page.number("skip")
    page.line(page.link("All tables"))
    answer = await page.call(
        Sql.ask, _transaction(), Step(f"select * from {quoted(table)} limit {_ROWS + 1} offset {skip}")
    )
    if answer.failure is not None:
        page.error(f"The table cannot be read: {answer.failure.reason}.")
        return
    shown = answer.rows[:_ROWS]
    _rows(
        page,
        f"{table}, rows {skip + 1:,} to {skip + len(shown):,}" if shown else table,
        answer.columns or (),
        shown,
    )
    page.line(
        page.link("Previous rows", table=table, skip=max(skip - _ROWS, 0)) if skip else None,
        page.link("Next rows", table=table, skip=skip + len(shown))
        if answer.more or len(answer.rows) > _ROWS
        else None,
    )
    [definitions] = await page.call(Sql.select, [Statement(_DEFINITIONS, [table])])
    page.text("Definition", "\n".join(str(text) for (text,) in definitions.rows))


async def _statement(page: ConsolePage, sql: str) -> None:
    """Show the result of a query. For a write, show the effect of a dry run and ask for confirmation."""
    page.line(page.link("All tables"))
    statements = _split(sql)
    if len(statements) > 1:
        if all(SqlStatement.of(each.sql).main_verb in ("select", "values") for each in statements):
            _results(page, await page.call(Sql.select, statements))
        else:
            effect = "These are several statements. They run in one transaction, all or none."
            _ask_confirmation(page, sql, effect)
        return
    try:
        answer = await page.call(Sql.ask, _transaction(), Step(sql))
    except Writes:
        if not page.may_write:
            _ask_confirmation(page, sql, "This statement writes.")
            return
        answer = await _dry_run(page, sql)
    if answer.failure is not None:
        page.error(f"The statement was rejected: {answer.failure.reason}.")
    elif answer.changed:
        rows = f"{answer.changes:,} row{'s'[answer.changes == 1 :]}"
        _ask_confirmation(
            page,
            sql,
            f"This statement would change {rows} now, not counting triggers and foreign key actions."
            if answer.changes >= 0
            else "This statement changes the database.",
        )
    elif answer.columns is None:
        page.line("This statement does nothing by itself.")
    else:
        _rows(
            page,
            f"Rows: {'more than ' if answer.more else ''}{len(answer.rows):,}",
            answer.columns,
            answer.rows,
        )


async def _dry_run(page: ConsolePage, sql: str) -> StepAnswer:
    """Run a statement as a dry run on this node, and roll it back."""
    transaction = _transaction()
    try:
        return await page.call(Sql.step, transaction, 0, Step(sql))
    finally:
        await page.call(Sql.leave, transaction.id)


def _ask_confirmation(page: ConsolePage, sql: str, effect: str) -> None:
    if not page.may_write:
        page.line(f"{effect} Running it needs the write role, and is not possible on a past state.")
        return
    page.text("To be run", sql)
    question = f"{effect} Run it on all nodes?"
    page.line(
        f"{effect} Nothing is changed yet.",
        page.action(
            "Run it",
            question,
            Sql.execute,
            {"statements": _split(sql)},
            destructive=not _only_adds(SqlStatement.of(sql)),
            recheck=effect,
            report=_report,
        ),
    )


def _split(sql: str) -> list[Statement]:
    return [Statement(sql[start:end]) for start, end in SqlScript.spans(sql)]


def _report(page: ConsolePage, results: Sequence[Rows]) -> None:
    changes = sum(max(result.changes, 0) for result in results)
    page.line(f"Committed. Changed rows: {changes:,}.", *(text for each in results for text in each.warnings))
    _results(page, results)


def _results(page: ConsolePage, results: Sequence[Rows]) -> None:
    for number, result in enumerate(results, 1):
        if result.columns:
            title = f"Rows of statement {number}" if len(results) > 1 else "Rows"
            _rows(page, f"{title}: {len(result.rows):,}", result.columns, result.rows)


def _rows(page: ConsolePage, title: str, columns: Sequence[str], rows: Iterable[Sequence[Value]]) -> None:
    cells = ([value.data if isinstance(value, Blob) else value for value in row] for row in rows)
    page.table(title, columns, cells, empty="No rows.")


def _transaction() -> Transaction:
    """Return a new transaction that does not use the write lock, and so neither waits nor blocks others."""
    return Transaction(secrets.randbits(63), time.time_ns() // 1000, mode="concurrent")


def _only_adds(statement: SqlStatement) -> bool:
    return statement.main_verb in ("create", "insert") and not statement.contains(
        "replace", "update", "delete", "drop", "alter"
    )
