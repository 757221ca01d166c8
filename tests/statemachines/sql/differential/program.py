"""`Program`, a careless user of one connection: it ignores errors, and repeats statements and commits."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, NamedTuple

from jepsen_like.sim.node.blocking import wait_for
from raftlog import CallError, CallUnknown
from raftlog.client.methods import Calls
from statemachines.sql import Sql, SqlError, Statement, dbapi
from statemachines.sql.values import from_sqlite
from tests.statemachines.sql.differential import statements
from tests.statemachines.sql.differential.faulty_client import FaultyClient, Interrupt, Link, interrupt_at
from tests.statemachines.sql.differential.history import (
    BROKEN_KEY,
    Executed,
    History,
    Outcome,
    Transaction,
    execute,
    failed,
)
from tests.statemachines.sql.differential.statements import Query, commented, generate

_BEGINS = ("begin", "begin", "begin immediate", "BEGIN EXCLUSIVE", "begin concurrent", "savepoint whole", "")
"""The ways to begin a transaction. The empty text stands for the implicit `begin` before a write."""
_TIMEOUTS = (0, 0.02, 10, 10, 10)
_TIMEOUT_SLACK = 0.25
"""The seconds by which round trips and slow syncs may extend a wait for the lock."""
_MAX_ATTEMPTS = 4


class Conditions(NamedTuple):
    """The faults and the workload of one round."""

    bad_requests: bool = False
    interrupts: bool = False
    leader_changes: bool = False
    only_counters: bool = False

    @property
    def has_faults(self) -> bool:
        return self.bad_requests or self.interrupts or self.leader_changes


class Program:
    """Runs random transactions in a greenlet, records them, and checks the write lock in rounds without faults."""

    def __init__(
        self, calls: Calls, history: History, random: Random, tasks: asyncio.TaskGroup, conditions: Conditions
    ) -> None:
        self._history = history
        self._random = random
        self._conditions = conditions
        self._link = Link(history, random, tasks, 0.08 if conditions.bad_requests else 0)
        self._client = FaultyClient(calls, self._link)
        self._now = asyncio.get_running_loop().time
        self._has_lock = self._has_failed = False

    def run(self, count: int) -> None:
        """Run `count` transactions."""
        random = self._random
        self._connect(random.choice(_TIMEOUTS))
        for _ in range(count):
            if self._history.differences:
                break
            choice = random.random()
            if choice < 0.7:
                self._run_explicit()
            elif choice < 0.87:
                self._run_autocommit(self._generate(in_transaction=False))
            else:
                queries = [generate(random, statements.WRITES) for _ in range(random.randint(1, 3))]
                self._run_request(random.choice((Sql.execute, Sql.execute_each)), queries)
            wait_for(asyncio.sleep(random.uniform(0, 0.03)))
        self._connection.close()

    def migrate(self) -> None:
        """Rebuild or drop a table that has cascading children. No other program may run meanwhile."""
        random = self._random
        self._connect(30)
        for sql in statements.ADD_FAMILY:
            self._run_autocommit(Query(sql))
        rebuilds, copy = random.random() < 0.75, random.choice(statements.COPY_NAMES)
        templates = statements.REBUILD if rebuilds else statements.DROP_AND_CREATE
        steps = [Query(commented(random, sql.format(copy=copy))) for sql in templates]
        # SQLite's own procedure for a rebuild turns foreign keys off, so the reference does too.
        if rebuilds and random.random() < 0.25:
            with self._record("explicit") as transaction:
                transaction.foreign_keys = False
                self._connection.execute("begin")
                for step in steps:
                    self._execute(step)
                self._commit("commit")
            self._link.note("rebuild in a transaction")
        else:
            method = random.choice((None, Sql.execute, Sql.execute_each))
            self._connection.execute(f"pragma default_foreign_keys = {'off' if rebuilds else 'on'}")
            for step in steps:
                self._run_request(method, [step]) if method else self._run_autocommit(step)
                self._transaction.foreign_keys = not rebuilds
            self._connection.execute("pragma default_foreign_keys = unset")
            self._link.note("stepwise rebuild" if rebuilds else "cascading drop")
        self._run_autocommit(Query("select count(*) from member"))
        self._connection.close()

    # -- the three kinds of transactions

    def _run_explicit(self) -> None:
        random, connection = self._random, self._connection
        begin = random.choice(_BEGINS)
        with self._record("explicit") as transaction:
            if not self._begin(begin):
                self._roll_back()
                return
            for _ in range(random.randint(1, 5)):
                if random.random() < 0.05:
                    wait_for(asyncio.sleep(0.03))
                query = self._generate(in_transaction=True)
                error = self._execute(query, locks=begin != "begin concurrent")
                if error and not query.is_many and connection.in_transaction and random.random() < 0.3:
                    self._link.note("repeated statement")
                    error = self._execute(query)
                if not connection.in_transaction:
                    transaction.ended_itself = error is None
                    return
                # A failed `executemany` may have run any number of its rows.
                if error and (query.is_many or (isinstance(error, dbapi.Conflict) and random.random() < 0.8)):
                    break
            else:
                if random.random() < 0.85:
                    self._commit(
                        "release whole" if "whole" in begin else random.choice(("", "", "commit", "end"))
                    )
            self._roll_back()

    def _run_autocommit(self, query: Query) -> None:
        with self._record("autocommit") as transaction:
            self._connection.isolation_level = None
            if (error := self._execute(query)) is None:
                transaction.fate = "committed"
            elif isinstance(error, Interrupt) or isinstance(error.__cause__, CallUnknown):
                transaction.fate, transaction.statements = (
                    "unknown",
                    transaction.statements or [Executed(query, None)],
                )

    def _run_request(self, method: Any, queries: Sequence[Query]) -> None:
        """Send statements in one command, as rqlite's API does."""
        with self._record("request") as transaction:
            self._link.note("plain request", f"{method.__name__} {queries}")
            # The comment makes the command unique.
            sent = [
                Statement(f"/* {transaction.name} */ {each.sql}", from_sqlite(each.parameters))
                for each in queries
            ]
            recorded = transaction.statements = [Executed(query, None) for query in queries]
            try:
                results = self._client.call(method, sent)
            except SqlError as error:
                transaction.violates_keys = error.statement < 0
                if error.statement >= 0:
                    outcome = Outcome(rowcount=0, error=error.reason)
                    recorded[error.statement :] = [Executed(queries[error.statement], outcome)]
            except CallError as error:
                transaction.fate = "unknown" if isinstance(error, CallUnknown) else "aborted"
                self._report_unless_faulty(f"a request fails without a fault: {error}")
            else:
                transaction.fate, last_id = "committed", 0
                for number, result in enumerate(results):
                    if isinstance(result, str):
                        outcome = Outcome(rowcount=0, error=result)
                    else:
                        rows = repr([tuple(row) for row in result.rows])
                        outcome = Outcome(tuple(result.columns), rows, result.changes, result.last_id)
                    recorded[number] = Executed(queries[number], outcome, last_id)
                    last_id = outcome.lastrowid or last_id

    # -- the steps of a transaction

    def _begin(self, sql: str) -> bool:
        """Begin a transaction, and return whether the transaction can continue."""
        connection = self._connection
        if not sql:
            connection.isolation_level = self._random.choice(("", "IMMEDIATE"))
            self._execute(generate(self._random, statements.WRITES[:2]), locks=True)
            return connection.in_transaction
        result = self._control(sql)
        if result is None and sql.lower().endswith(("immediate", "exclusive")):
            self._on_lock_acquired()
        return result is None

    def _execute(self, query: Query, *, locks: bool = False) -> BaseException | None:
        """Run and record a statement. Return the exception if a fault, the lock or a conflict has stopped it."""
        transaction, connection = self._transaction, self._connection
        interrupts = self._should_interrupt(0.15) and not any(
            each.is_optional for each in transaction.statements
        )
        if interrupts:
            query = query._replace(sql=f"/* {transaction.name}.{len(transaction.events)} */ {query.sql}")
        if "or rollback" in query.sql:
            self._allow_next_holder()
        previous_id = connection.last_id
        self._link.note("statement", query[:2])
        result = self._attempt(partial(execute, connection, query), points=200 * interrupts)
        if isinstance(result, Outcome):
            transaction.statements.append(Executed(query, result, previous_id))
            if locks and query.writes and not result.error:
                self._on_lock_acquired()
            return None
        if isinstance(result, Interrupt):
            transaction.statements.append(Executed(query, None, is_optional=True))
        return result

    def _commit(self, sql: str) -> None:
        """Commit with the statement `sql`, or with the method if `sql` is empty. Usually try again after an error."""
        transaction = self._transaction
        for _ in range(_MAX_ATTEMPTS):
            self._allow_next_holder()
            result, sql = self._control(sql, "commit"), ""
            if result is None:
                self._link.note("repeated commit" if transaction.fate == "unknown" else "commit")
                transaction.fate = "committed"
                return
            if isinstance(result, Outcome):
                self._link.note("deferred violation")
                self._has_lock = False  # a documented difference: the lock may have passed on
                transaction.fate = "aborted"
                so_far = {"statements": transaction.statements.copy(), "end": len(self._history.log)}
                self._history.transactions.append(replace(transaction, violates_keys=True, **so_far))
                if not self._connection.in_transaction:
                    self._report("a deferred violation has ended the transaction")
                self._execute(Query(statements.REPAIR, writes=True))
            elif isinstance(result, dbapi.Conflict):
                transaction.fate = "aborted"
            elif isinstance(result, Interrupt) or "unknown whether" in str(result):
                transaction.fate = "unknown"
                if self._connection.in_transaction and self._random.random() < 0.2:
                    self._execute(generate(self._random, statements.COUNTERS))
            if self._random.random() < (0.7 if isinstance(result, dbapi.Conflict) else 0.15):
                return

    def _roll_back(self) -> None:
        self._allow_next_holder()
        if self._connection.in_transaction and self._random.random() < 0.2:
            self._link.note("close in a transaction")
            self._has_failed = True  # `close` reports no conflict
            self._connection.close()
            self._connect(self._random.choice(_TIMEOUTS))
        while self._connection.in_transaction and not self._history.differences:
            self._control(self._random.choice(("", "rollback")), "rollback")

    def _control(self, sql: str, method: str = "") -> Outcome | BaseException | None:
        """Begin or end a transaction with `sql`, or else with the connection's `method`. Return None on success."""
        connection, sql = self._connection, sql and commented(self._random, sql)
        self._link.note("control", repr(sql) if sql else f"{method}()")
        work = partial(connection.execute, sql) if sql else getattr(connection, method)
        interrupts = self._should_interrupt(0.5 if method == "commit" else 0.05)
        result = self._attempt(work, points=(120 if sql else 40) * interrupts)
        if isinstance(result, Outcome) and not (method == "commit" and result == BROKEN_KEY):
            self._report(f"transaction control fails: {result.error}")
        return result if isinstance(result, Outcome | BaseException) else None

    def _attempt(self, work: Callable[[], Any], *, points: int) -> Any:
        """Call the driver, and interrupt it at one of its first `points` points, if any.

        Return the result of `work`, the `Outcome` of an SQL error, or any other exception of the driver.
        """
        started = self._now()
        try:
            return interrupt_at(self._random.randrange(points), work) if points else work()
        except (Interrupt, sqlite3.Error) as error:
            text, waited = str(error), self._now() - started
            if isinstance(error, Interrupt):
                self._link.note("interrupt", text)
            elif isinstance(error, dbapi.Conflict):
                self._link.note("conflict")
                if self._has_lock:
                    self._report_unless_faulty("the holder of the write lock gets a conflict")
            elif text.startswith("database is locked") and "did not respond" not in text:
                self._link.note("lock timeout")
                if self._has_lock:
                    self._report_unless_faulty("the holder of the write lock waits for the lock")
                if not self._timeout - 0.002 <= waited <= self._timeout + _TIMEOUT_SLACK:
                    self._report_unless_faulty(f"a timeout of {self._timeout} s expires after {waited:.3f} s")
            elif isinstance(error.__cause__, CallError) or text.startswith(("interrupted", "it is unknown")):
                self._link.note("failed request", text)
                self._report_unless_faulty("a request fails without a fault")
            else:
                self._link.note("SQL error", text)
                return failed(error)
            self._has_failed = True
            return error.with_traceback(None)

    # -- helpers

    @property
    def _transaction(self) -> Transaction:
        return self._link.transaction

    @contextmanager
    def _record(self, kind: Any) -> Iterator[Transaction]:
        history = self._history
        history.counts["transaction"] += 1
        transaction = Transaction(f"T{history.counts['transaction']}", kind, len(history.log))
        self._link.transaction, self._has_lock, self._has_failed = transaction, False, False
        yield transaction
        self._allow_next_holder()
        transaction.end = len(history.log)
        transaction.is_unconfirmed = (
            kind == "explicit" and transaction.fate != "committed" and self._has_failed
        )
        history.transactions.append(transaction)

    def _connect(self, timeout: float) -> None:
        self._timeout = timeout
        if self._random.random() < 0.5:
            self._connection = dbapi.connect(self._client, timeout=timeout)
        else:
            self._connection = dbapi.connect(self._client)
            self._connection.execute(f"pragma busy_timeout = {round(timeout * 1000)}")

    def _generate(self, *, in_transaction: bool) -> Query:
        if self._conditions.only_counters:
            return generate(self._random, statements.COUNTERS)
        weights = {
            statements.READS: 30,
            statements.WRITES: 45,
            statements.CONFLICT_CLAUSES: 3,
            statements.SCHEMA_CHANGES: 4,
            statements.SAVEPOINTS: 20 * in_transaction,
        }
        [templates] = self._random.choices(list(weights), list(weights.values()))
        if templates is statements.SAVEPOINTS:
            has_savepoint = any(
                "savepoint" in each.query.sql.lower() for each in self._transaction.statements
            )
            templates = templates if has_savepoint else templates[:3]
        return generate(self._random, templates, allow_many=in_transaction)

    def _should_interrupt(self, probability: float) -> bool:
        return self._conditions.interrupts and self._random.random() < probability

    def _on_lock_acquired(self) -> None:
        if self._history.lock_holder not in (None, self._transaction):
            self._report_unless_faulty(f"two transactions hold the write lock: {self._history.lock_holder}")
        self._history.lock_holder, self._has_lock = self._transaction, True

    def _allow_next_holder(self) -> None:
        """Precede a request that may release the lock. The next holder can learn of the release first."""
        if self._history.lock_holder is self._transaction:
            self._history.lock_holder = None

    def _report_unless_faulty(self, problem: str) -> None:
        if not self._conditions.has_faults:
            self._report(problem)

    def _report(self, problem: str) -> None:
        self._history.differences.append(f"{problem}\n{self._transaction}")
