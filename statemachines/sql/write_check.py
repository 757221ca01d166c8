"""The leader's dry run of a write outside a transaction, which rejects writes with too large temporary files.

A write is tried if it can sort or store much more than a table holds: it builds an index, or it reads through `select`
or `update ... from`, itself or in a trigger.
"""

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from typing import Final

from raftlog import Database, SqlStatement, TooMuchTemporaryData
from statemachines.sql.transaction_steps import Step, StepRunner, Transaction
from statemachines.sql.write_admission import Commit, decode_call

QUERY_PREFIX: Final = b"\xc1"
"""Turns a command into the query for its dry run. No MessagePack value begins with this byte."""
_SELECT, _UPDATE, _FROM = (re.compile(word) for word in (rb"select\b", rb"update\b", rb"\bfrom\b"))
_CREATE, _INDEX = re.compile(rb"create\b"), re.compile(rb"index\b")
_QUOTE = re.compile(rb"[\"'`]")


def dry_run_of(command: bytes, costly_tables: frozenset[str] = frozenset()) -> bytes | None:
    """Return the query that tries a command, or None if the command cannot need large temporary files.

    `costly_tables` is the result of `Database.tables_with_reading_triggers`.
    """
    text = command.lower()
    if not (
        _SELECT.search(text)
        or (_UPDATE.search(text) and _FROM.search(text))
        or (_INDEX.search(text) and (b"reindex" in text or _CREATE.search(text)))
        or (costly_tables and _names_pattern(costly_tables).search(text))
    ):
        return None
    if isinstance(call := decode_call(command), Commit) and call.is_interactive:  # its statements have run
        return None
    return QUERY_PREFIX + command


def why_too_large(db: Database, transaction: Transaction, steps: Sequence[Step]) -> str:
    """Try statements and roll them back. Return the error message if their temporary files grew too large, or ""."""
    steps = _steps_to_try(db, list(_single_statements(steps)))
    if not steps:
        return ""
    trial, runner = db.begin_trial(db.context), StepRunner(db, transaction)
    trial.is_long = True
    try:
        for number, step in enumerate(steps):
            if db.is_on_trial(trial):  # the command itself reports any other error
                db.run_trial(trial, partial(runner.run, number, step), limits_files=True)
    except TooMuchTemporaryData as error:
        return f"{error}. None of the request's statements was applied"
    finally:
        db.end_trial()
    return ""


def _single_statements(steps: Sequence[Step]) -> Iterator[Step]:
    for step in steps:
        yield from [step] if step.parameters or step.rows else map(Step, Database.statements(step.sql))


def _steps_to_try(db: Database, steps: Sequence[Step]) -> Sequence[Step]:
    """Return the statements up to the last that may need large temporary files."""
    costly_tables, count = db.tables_with_reading_triggers(), 0
    for number, step in enumerate(steps, 1):
        statement = SqlStatement.of(step.sql)
        if statement.changes_schema and (
            statement.mentions(*costly_tables)
            or (statement.contains("create trigger") and statement.has_from_clause)
        ):
            return steps  # `costly_tables` does not hold for the later statements
        if (
            statement.contains("select", "create index", "create unique index", "reindex")
            or (statement.main_verb == "update" and statement.contains("from"))
            or statement.table in costly_tables
        ):
            count = number
    return steps[:count]


@lru_cache
def _names_pattern(names: frozenset[str]) -> re.Pattern[bytes]:
    """Return a pattern for any of these names as a whole word, in which quotes may be doubled."""
    spellings = (_QUOTE.sub(rb"\g<0>+", re.escape(name.encode())) for name in sorted(names))
    return re.compile(rb"(?<!\w)(?:%b)(?!\w)" % b"|".join(spellings))
