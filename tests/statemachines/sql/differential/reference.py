"""Replays a history on `sqlite3`.

The log contributes only the order of the commits. The statements are those that the programs saw succeed, and each
transaction is replayed once. So a lost statement, an extra statement and a repeated commit all change a later result.
"""

import sqlite3
from contextlib import closing

from raftlog.extend import SqlStatement
from tests.statemachines.sql.differential.history import (
    BROKEN_KEY,
    Difference,
    Executed,
    History,
    Transaction,
    execute,
    failed,
)
from tests.statemachines.sql.differential.statements import CONTENTS, SCHEMA

_NO_INSERT = -1


def check(history: History, replicas: list[list[str]]) -> None:
    """Raise `Difference` unless SQLite reproduces the history, and ends with the `CONTENTS` of each replica."""
    positions = dict[Transaction, int]()
    for position, (_, body) in enumerate(history.log):
        if body in history.senders:
            positions.setdefault(history.senders[body], position)
    commits = {position: transaction for transaction, position in positions.items()}
    logged = b"".join(body for _, body in history.log)
    # Each other transaction needs a state between its start and its end that explains all its results.
    unexplained = {each: set[str]() for each in history.transactions if each not in positions}
    with closing(Reference()) as reference:
        for position in range(len(history.log) + 1):
            for transaction in [each for each in unexplained if each.start <= position]:
                if not (mismatch := reference.dry_run(transaction)):
                    del unexplained[transaction]
                    continue
                unexplained[transaction].add(mismatch)
                if transaction.end <= position:
                    mismatches = "\n".join(sorted(unexplained[transaction]))
                    raise Difference(f"no state explains {transaction}\n{mismatches}")
            if transaction := commits.get(position):
                if transaction.fate == "aborted":
                    raise Difference(f"a failed transaction was applied: {transaction}")
                if transaction.fate == "committed" and transaction.end <= position:
                    raise Difference(f"a commit returned before it was applied: {transaction}")
                if mismatch := reference.commit(transaction, logged):
                    raise Difference(f"a serial run differs from {transaction}\n{mismatch}")
        for contents in replicas:
            for sql, actual in zip(CONTENTS, contents, strict=True):
                if actual != (expected := repr(reference.db.execute(sql).fetchall())):
                    raise Difference(
                        f"the final state differs: {sql}\n  raftlog: {actual}\n  sqlite3: {expected}"
                    )


class Reference:
    """An SQLite database that runs recorded transactions. Its methods return the first mismatch, or an empty text."""

    def __init__(self) -> None:
        # A cached statement would keep its column names after a schema change.
        self.db = sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)
        self.db.executescript(f"{SCHEMA}; create temp table marker (id integer primary key)")
        self._has_changed_rows = False
        # A program that has not turned foreign keys on keeps the rows that refer to a replaced row.
        self._is_replacing = False
        self.db.create_function("is_replacing", 0, lambda: self._is_replacing)
        self.db.execute(
            "create temp trigger keep before delete on member when is_replacing() begin select raise(ignore); end"
        )

    def close(self) -> None:
        self.db.close()

    def commit(self, transaction: Transaction, logged: bytes) -> str:
        """Apply a transaction. An optional statement has a unique text, and counts if `logged` contains that text."""
        statements = [
            each
            for each in transaction.statements
            if not each.is_optional or each.query.sql.encode() in logged
        ]
        mismatch = self._run(transaction, statements)
        try:
            self.db.commit()
        except sqlite3.IntegrityError as error:
            return mismatch or f"sqlite3 rejects the commit: {error}"
        return mismatch

    def dry_run(self, transaction: Transaction) -> str:
        """Run a transaction that is not in the log, with and without its optional statement, and roll it back."""
        statements = transaction.statements.copy()
        while transaction.is_unconfirmed and statements and statements[-1].may_be_speculative:
            statements.pop()
        mismatch = self._dry_run(transaction, statements)
        certain = [each for each in statements if not each.is_optional]
        return self._dry_run(transaction, certain) if mismatch and certain != statements else mismatch

    def _dry_run(self, transaction: Transaction, statements: list[Executed]) -> str:
        version = self._value("pragma schema_version")
        try:
            if mismatch := self._run(transaction, statements):
                return mismatch
            if transaction.violates_keys and not self._has_broken_keys():
                return "sqlite3 accepts the commit"
            has_changes = self._has_changed_rows or version != self._value("pragma schema_version")
            return "the commit is lost" if transaction.fate == "committed" and has_changes else ""
        finally:
            self.db.rollback()

    def _run(self, transaction: Transaction, statements: list[Executed]) -> str:
        db = self.db
        db.executescript(f"pragma foreign_keys = {transaction.foreign_keys}; begin")
        self._has_changed_rows = False
        unreported_ids = set[int]()
        for query, actual, previous_id, _ in statements:
            if not db.in_transaction:
                return f"sqlite3 has rolled back before {query}"
            # One connection stands in for all, so a marker shows whether the statement sets `lastrowid`.
            db.execute(f"replace into marker values ({_NO_INSERT})")
            self._is_replacing = SqlStatement.of(query.sql).replaces_rows
            changes = db.total_changes
            try:
                expected = execute(db, query)
            except sqlite3.Error as error:
                expected = failed(error)
            if transaction.kind == "autocommit" and self._has_broken_keys():
                db.rollback()
                expected = BROKEN_KEY
            self._has_changed_rows |= db.total_changes > changes and not expected.error
            # As documented, `lastrowid` may or may not reflect the rows of a failed statement.
            if expected.error or actual is None:
                unreported_ids.add(self._value("select last_insert_rowid()"))
            if actual is None:
                continue
            if expected.lastrowid == _NO_INSERT:
                is_unreported = actual.lastrowid in unreported_ids
                expected = expected._replace(lastrowid=actual.lastrowid if is_unreported else previous_id)
            if transaction.kind == "request":  # `Rows` has no negative count, and `SqlError` has no code
                expected = expected._replace(rowcount=max(expected.rowcount, 0), error_type="")
            if actual._replace(error=actual.error.partition("; replacing a row")[0]) != expected:
                return f"{query}\n  raftlog: {actual}\n  sqlite3: {expected}"
        return "sqlite3 keeps the transaction open" if transaction.ended_itself and db.in_transaction else ""

    def _has_broken_keys(self) -> bool:
        return bool(self.db.execute("pragma foreign_key_check(job)").fetchall())

    def _value(self, sql: str) -> int:
        return self.db.execute(sql).fetchone()[0]
