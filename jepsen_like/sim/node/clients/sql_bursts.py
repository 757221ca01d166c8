"""Bursts of SQL transactions without pauses, so that writers run on top of queued commits when a fault begins.

Every transaction that writes inserts an order with its own token. Orders are never deleted, so their ids reveal the
order of the commits, which `sql_replay` needs.

One committed state, which is not older than the transaction, must reproduce all its results so far once a program has
received rows, an error or a row count of 0. The same holds for row counts and new ids after a successful `rollback()`
with no `OperationalError` before it.
"""

import asyncio
import math
import sqlite3
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import cast

import msgspec

from jepsen_like.sim.machines.sql import Tables
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.node.clients.sql_driver import SqlDriver, commit
from jepsen_like.sim.node.clients.sql_replay import Executed, Observation, check_replay, execute
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.plan import Plan, Workload
from jepsen_like.sim.verdict import Violation
from raftlog.machine.call_errors import CallFailed, CallUnknown
from statemachines.sql import Statement
from statemachines.sql.dbapi import Conflict, Connection

_SCHEMA = """
    create table if not exists orders (id integer primary key, token, code unique, visits default 0);
    create table if not exists lines (id integer primary key, token, parent references orders {})
"""
_ADD_ORDER = "insert into orders (token, code) values (?, ?)"
_ADD_LINE = "insert into lines (token, parent) values (?, ?)"
_CONTENDED_WRITES = (
    _ADD_ORDER,
    "insert or ignore into orders (token, code) values (?, ?)",
    "update orders set visits = visits + ? where code = ?",
    "update orders set visits = visits + ? where code = ? returning visits",
)
"""Statements whose results depend on whether the order with a given code has been committed."""
_READS = ("select * from orders order by id desc limit 3", "select * from lines order by id desc limit 2")
_TOKENS = "select token from orders where id > ? order by id limit 100"
_MISSING_ORDER = -1
_TRANSACTIONS_PER_BURST = 4
_MIN_GAP, _MAX_GAP = 0.7, 2.0
"""The limits on the seconds between two bursts."""


class Bursts:
    """The part of the SQL workload in which `Workload.connections` connections of each client write concurrently."""

    def __init__(self, workload: Workload, levels: Random | None) -> None:
        self._workload = workload
        self._levels = levels
        self._schema = _SCHEMA.format("deferrable initially deferred" if workload.deferred_keys else "")
        self._has_tables = False
        self._last_token = 0
        self._recent_codes = deque([0], maxlen=3)
        """The codes of the orders whose commits were sent last."""
        self._observations: list[Observation] = []
        self._commits: dict[int, Observation] = {}
        """The transactions that may have committed, by token. After an unknown outcome, `end` is infinite."""
        self._tokens: list[int] | None = None
        """The tokens of all stored orders in the order of their ids, or None before the audit."""

    async def run_connection(self, driver: SqlDriver, until: float) -> None:
        """Take part in each burst before `until`, except in those that begin while a transaction still waits."""
        caller, loop = driver.caller, driver.caller.world.loop
        while not self._has_tables and not caller.is_over(until):
            with suppress(CallFailed, CallUnknown):
                await caller.call(Tables.execute, [Statement(self._schema)])
                self._has_tables = True
            await asyncio.sleep(0.1)
        for start in _burst_times(caller.world.plan):
            if start < loop.time():
                continue
            await asyncio.sleep(start - loop.time())
            for _ in range(_TRANSACTIONS_PER_BURST):
                if caller.is_over(until):
                    return
                lease = self._levels is not None and self._levels.random() < self._workload.leases
                await driver.run(lambda connection: self._run_any(driver, connection), lease_reads=lease)

    def _run_any(self, driver: SqlDriver, connection: Connection) -> None:
        self._last_token += 1
        attempt = _Attempt(driver.caller, connection, self._last_token)
        run = driver.caller.random.choices((self._write, self._autocommit, self._read), (8, 1, 1))[0]
        try:
            outcome = run(attempt)
        except sqlite3.Error as error:
            driver.check_error(error)
            outcome = "failed"
            if isinstance(error, Conflict):
                outcome = "conflict" if attempt.has_read_without_lock else "conflict-under-lock"
            with suppress(sqlite3.OperationalError):
                connection.rollback()
        self._observations += attempt.observations
        driver.caller.world.effects.count(f"burst-{outcome}")

    def _read(self, attempt: _Attempt) -> str:
        if attempt.random.random() < 0.5:
            attempt.connection.execute("begin")
            attempt.execute(_READS[1])
        attempt.execute(_READS[0])
        attempt.connection.commit()
        return "read"

    def _autocommit(self, attempt: _Attempt) -> str:
        token = attempt.token
        code = attempt.random.choice((token, token, self._recent_codes[-1]))
        try:
            if not attempt.execute(_ADD_ORDER, token, code).error:
                self._commits[token] = attempt.observe("commit")
        except sqlite3.Error as error:
            if isinstance(error.__cause__, CallUnknown):
                attempt.statements.append(Executed(_ADD_ORDER, (token, code), row_count=1))
                self._commits[token] = attempt.observe("commit")._replace(end=math.inf)
            raise
        return "autocommit"

    def _write(self, attempt: _Attempt) -> str:
        """Insert an order and perhaps a line that refers to its new id, among other statements. Return the outcome."""
        random, token = attempt.random, attempt.token
        attempt.is_immediate = random.random() < 0.3
        attempt.connection.execute("begin immediate" if attempt.is_immediate else "begin")
        self._maybe_contend(attempt)
        order = attempt.execute(_ADD_ORDER, token, token).new_id or _MISSING_ORDER
        is_broken = False
        if random.random() < 0.5:
            parent = _MISSING_ORDER if random.random() < 0.2 else order
            is_broken = not attempt.execute(_ADD_LINE, token, parent).error and parent == _MISSING_ORDER
        self._maybe_contend(attempt)
        if random.random() < 0.8:
            return self._commit(attempt, is_broken=is_broken)
        attempt.connection.rollback()
        # A rollback promises that the row counts and ids come from a real state, which may be stale.
        attempt.observations.append(attempt.observe("rollback")._replace(start=0.0))
        return "rolled-back"

    def _maybe_contend(self, attempt: _Attempt) -> None:
        random = attempt.random
        if (choice := random.random()) < 0.1:
            attempt.execute(random.choice(_READS))
        elif choice < 0.3:
            attempt.execute(
                random.choice(_CONTENDED_WRITES), attempt.token, random.choice(self._recent_codes)
            )

    def _commit(self, attempt: _Attempt, *, is_broken: bool) -> str:
        self._recent_codes.append(attempt.token)
        try:
            is_known = commit(attempt.connection)
        except sqlite3.IntegrityError:
            if not is_broken:
                raise
            attempt.observations.append(attempt.observe("failed commit"))
            attempt.connection.rollback()
            return "deferred-key-broken"
        observation = attempt.observe("commit")
        self._commits[attempt.token] = observation if is_known else observation._replace(end=math.inf)
        return "committed" if is_known else "in-doubt"

    async def audit(self, caller: Caller) -> None:
        """Read the order of the commits, and check that it includes every acknowledged commit."""
        if not self._has_tables:
            return
        tokens: list[int] = []
        while rows := (await caller.call(Tables.select, [Statement(_TOKENS, [len(tokens)])]))[0].rows:
            tokens += [cast(int, token) for (token,) in rows]
        for token, observation in self._commits.items():
            if observation.end < math.inf and token not in tokens:
                raise Violation("sql-replay", f"{caller.name} does not find {observation}")
        self._tokens = tokens

    def check(self, group: SimGroup) -> None:
        """Check all results against a replay. A group that was removed before the audit cannot be checked."""
        if self._tokens is None:
            return
        commits, log = [], group.committed_log()
        for token in dict.fromkeys(self._tokens):
            if (observation := self._commits.get(token)) is None:
                raise Violation("sql-replay", f"transaction {token} did not commit, but its order is stored")
            first, *others = observation.statements
            if not others and first.new_id is None:  # an autocommit write whose response was lost
                first = first._replace(new_id=self._tokens.index(token) + 1)
            parameters = next(seen.parameters for seen in observation.statements if seen.sql == _ADD_ORDER)
            encoded = msgspec.msgpack.encode(_ADD_ORDER) + msgspec.msgpack.encode(parameters)
            index = next(entry.index for entry in log if encoded in entry.payload)
            commits.append(observation._replace(statements=(first, *others), log_index=index))
        check_replay(self._schema, commits, self._observations)


class _Attempt:
    """Runs the statements of one transaction, and records their results for the oracle `sql-replay`."""

    def __init__(self, caller: Caller, connection: Connection, token: int) -> None:
        self._caller = caller
        self._start = caller.world.loop.time()
        self.random = caller.random
        self.connection = connection
        self.token = token
        self.is_immediate = False
        self.statements: list[Executed] = []
        self.observations: list[Observation] = []

    @property
    def has_read_without_lock(self) -> bool:
        """Whether the transaction began by reading a snapshot, so that a conflict needs no fault."""
        return not self.is_immediate and any(first.sql in _READS for first in self.statements[:1])

    def execute(self, sql: str, *parameters: int) -> Executed:
        """Run a statement. Rows, an error or a row count of 0 must be true however the transaction ends."""
        executed = execute(self.connection, sql, parameters)
        self.statements.append(executed)
        if executed.rows or executed.row_count <= 0:
            kind = "rejection" if executed.error or executed.row_count == 0 else "read"
            self.observations.append(self.observe(kind))
        return executed

    def observe(self, kind: str) -> Observation:
        """Return the results up to now, named for the event that vouches for them."""
        name = f"the {kind} of transaction {self.token} at {self._caller.name}"
        now, commit_index = self._caller.world.loop.time(), len(self._caller.group.checker.log)
        return Observation(name, self._start, now, tuple(self.statements), commit_index)


def _burst_times(plan: Plan) -> Iterator[float]:
    """Yield the same times for every client: just before faults begin, and regularly while no fault begins."""
    random, last = plan.random("node/bursts"), 0.0
    for at in sorted((*(fault.at for fault in plan.faults if fault.at < plan.span), plan.span)):
        start = at / 1e6 - random.choice((0.001, 0.005, 0.03))
        while start - last > _MAX_GAP:
            last += _MAX_GAP - _MIN_GAP
            yield last
        if start - last >= _MIN_GAP:
            last = start
            yield last
