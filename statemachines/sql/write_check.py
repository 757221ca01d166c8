"""The leader's dry run of a write outside a transaction, which rejects writes with too large temporary files.

Only a write that reads through `select` or `update ... from` can sort or store much more than a table holds.
"""

import re
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from raftlog import Database, TooMuchTemporaryData
from statemachines.sql.transaction_steps import Step, StepRunner, Transaction
from statemachines.sql.write_admission import Commit, decode_call

QUERY_PREFIX: Final = b"\xc1"
"""Turns a command into the query for its dry run. No MessagePack value begins with this byte."""
_SELECT, _UPDATE, _FROM = (re.compile(word) for word in (rb"select\b", rb"update\b", rb"\bfrom\b"))


def dry_run_of(command: bytes) -> bytes | None:
    """Return the query that tries a command, or None if the command cannot need large temporary files."""
    text = command.lower()
    if not (_SELECT.search(text) or (_UPDATE.search(text) and _FROM.search(text))):
        return None
    if isinstance(call := decode_call(command), Commit) and call.is_interactive:  # its statements have run
        return None
    return QUERY_PREFIX + command


def why_too_large(db: Database, transaction: Transaction, steps: Sequence[Step]) -> str:
    """Try statements and roll them back. Return the error message if their temporary files grew too large, or ""."""
    steps = list(_single_statements(steps))
    while steps and not _may_join(db, steps[-1].sql):
        steps.pop()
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


def _may_join(db: Database, sql: str) -> bool:
    statement = db.classify(sql)
    return statement.contains("select") or (statement.main_verb == "update" and statement.contains("from"))
