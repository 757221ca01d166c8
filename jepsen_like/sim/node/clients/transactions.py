"""The SQL workload: transactions that append to lists and read them, checked for strict serializability.

`sql_bursts` runs concurrently, on other tables of the same database.
"""

import asyncio
import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

from jepsen_like.check import History, check_list_append
from jepsen_like.sim.machines.sql import Tables
from jepsen_like.sim.node.clients.callers import Caller, call_repeatedly
from jepsen_like.sim.node.clients.sql_bursts import Bursts
from jepsen_like.sim.node.clients.sql_driver import SqlDriver, commit
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Workload
from jepsen_like.sim.verdict import Violation
from jepsen_like.workloads.list_append import Appends
from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown
from raftlog.transport.client.consistency import Level
from statemachines.sql import Rows, SqlError, Statement
from statemachines.sql.dbapi import Connection

_Rows = Sequence[Sequence[Any]]

_MODES = ("deferred", "deferred", "immediate", "concurrent")
_MAX_LIST_LENGTH = 32
"""The maximum length of a list. Lists stay short, because a query with many SQLite steps runs in real time."""
_APPEND = """
    insert into lists (list, place, element)
    select ?1, coalesce(max(place), 0) + 1, ?2 from lists where list = ?1
"""
_READ = "select element from lists where list = ? order by place"
_BROKEN = Statement("insert into lists (list, place, element) values ('none', 1, null)")
_READS_AT_ONCE = 8
_PAUSES = (0.0,) * 10 + (0.02, 0.1, 0.3) * 5 + (6.0,)
"""The pauses between statements of an open transaction, in seconds. The longest outlasts other writers' wait."""
_UNDONE = (
    "savepoint one",
    "insert into lists (list, place, element) values ('{}', 1000, -1)",
    "rollback to one",
)


class Transactions:
    """The `GroupWorkload` for SQL. Each list element is unique and is appended once.

    Invariant: `_acknowledged` holds the elements of all acknowledged transactions, by list.
    """

    def __init__(self, workload: Workload, levels: Random | None = None) -> None:
        """Create the workload. `levels` chooses which reads use the lease; pass None if clocks drift too much."""
        self._workload = workload
        self._levels = levels
        self._appends = Appends(keys=workload.keys, length=_MAX_LIST_LENGTH)
        self._acknowledged: dict[str, set[int]] = {}
        self._bursts = Bursts(workload, levels)
        self.history = History()

    async def run_client(self, caller: Caller, until: float) -> None:
        """Run transactions until `until`. Subscriber clients do nothing, because the database emits no events."""
        if int(caller.name[1:]) > self._workload.clients:
            return
        driver = SqlDriver(caller)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(self._workload.connections):
                tasks.create_task(self._bursts.run_connection(driver, until))
            await call_repeatedly(caller, self._workload.rate, until, self._call_any)

    async def _call_any(self, caller: Caller) -> None:
        try:
            if caller.group.poison:
                caller.group.poison -= 1
                await caller.call(Tables.exhaust)
            elif self._workload.open and caller.random.random() < self._workload.open:
                driver, actions = SqlDriver(caller), self._appends.next(caller.random, 0).value
                await driver.run(partial(self._run_interactive, driver, actions))
            else:
                fails = caller.random.random() < self._workload.others / 2
                await self._run(caller, self._appends.next(caller.random, 0).value, fails=fails)
        except CallFailed, CallUnknown:
            return

    async def _run(self, caller: Caller, actions: list[Any], *, fails: bool = False) -> None:
        """Run a transaction in one call. With `fails`, append a constraint violation that must undo it all."""
        self.history.invoke(caller.name, "txn", actions, time=caller.nanos)
        statements = [Statement(_READ, [key]) if kind == "r" else Statement(_APPEND, [key, element])
                      for kind, key, element in actions]  # fmt: skip
        if fails:
            statements.append(_BROKEN)
        try:
            answers = await self._send(caller, statements)
        except SqlError as error:
            if not fails:
                raise Violation("client", f"{caller.name}: a statement fails: {error.reason}") from error
            caller.world.effects.count("transaction-undone")
            self.history.fail(caller.name, time=caller.nanos, error=error.reason)
        except CallFailed as error:
            self.history.fail(caller.name, time=caller.nanos, error=str(error))
            raise
        except CallUnknown as error:
            self.history.info(caller.name, time=caller.nanos, error=str(error))
            raise
        except CallError as error:
            raise Violation(
                "client", f"{caller.name}: the database raised an unexpected error: {error}"
            ) from error
        else:
            if fails:
                raise Violation(
                    "client", f"{caller.name}: a transaction that violates a constraint succeeded"
                )
            self._record_success(caller, actions, [answer.rows for answer in answers])

    def _run_interactive(self, driver: SqlDriver, actions: list[Any], connection: Connection) -> None:
        """Run an interactive transaction with pauses between statements, then commit, roll back or abandon it."""
        caller = driver.caller
        random, count = caller.random, caller.world.effects.count
        end = random.choices(("committed", "rolled-back", "abandoned"), (8, 1, 1))[0]
        self.history.invoke(caller.name, "txn", actions, time=caller.nanos)
        answers: list[_Rows] = []
        try:
            connection.execute(f"begin {random.choice(_MODES)}")
            for kind, key, element in actions:
                driver.sleep(random.choice(_PAUSES))
                if random.random() < 0.1:
                    for sql in _UNDONE:
                        connection.execute(sql.format(key))
                if kind == "r":
                    answers.append(connection.execute(_READ, [key]).fetchall())
                    _check_own_appends(caller, actions[: len(answers)], answers[-1])
                else:
                    answers.append(connection.execute(_APPEND, [key, element]).fetchall())
            if end == "committed" and not commit(connection):
                end = "in-doubt"
        except sqlite3.Error as error:
            driver.check_error(error)
            end = "refused"
        count(f"open-transaction-{end}")
        if end == "committed":
            self._record_success(caller, actions, answers)
        elif end == "in-doubt":
            self.history.info(caller.name, time=caller.nanos)
        else:
            self.history.fail(caller.name, time=caller.nanos)
        if end in ("refused", "rolled-back"):
            with suppress(sqlite3.OperationalError):
                connection.rollback()

    async def _send(self, caller: Caller, statements: list[Statement]) -> list[Rows]:
        if any(statement.sql != _READ for statement in statements):
            return await caller.call(Tables.execute, statements)
        lease = self._levels is not None and self._levels.random() < self._workload.leases
        return await (caller.at(Level.LEASE) if lease else caller).call(Tables.select, statements)

    def _record_success(self, caller: Caller, actions: list[Any], answers: Sequence[_Rows]) -> None:
        seen = []
        for (kind, key, element), answer in zip(actions, answers, strict=True):
            if kind != "r":
                self._acknowledged.setdefault(key, set()).add(element)
            seen.append([kind, key, [row[0] for row in answer] if kind == "r" else element])
        self.history.ok(caller.name, seen, time=caller.nanos)

    # -- after the faults

    async def try_node(self, caller: Caller, calls: int) -> None:
        for _ in range(calls):
            await self._run(caller, self._appends.next(caller.random, 0).value)

    async def audit(self, caller: Caller) -> None:
        """Check that every list contains all elements of acknowledged transactions."""
        await self._bursts.audit(caller)
        known = {key: set(elements) for key, elements in sorted(self._acknowledged.items())}
        keys = list(known)
        for at in range(0, len(keys), _READS_AT_ONCE):
            batch = keys[at : at + _READS_AT_ONCE]
            answers = await caller.call(Tables.select, [Statement(_READ, [key]) for key in batch])
            for key, answer in zip(batch, answers, strict=True):
                if missing := known[key] - {row[0] for row in answer.rows}:
                    raise Violation(
                        "client", f"{caller.name} does not find {min(missing)} in {key}: it was acknowledged"
                    )

    def check_group(self, world: World, group: SimGroup) -> None:
        """Check that the history is strictly serializable."""
        if anomalies := check_list_append(self.history).anomalies:
            raise Violation("list-append", str(anomalies[0]))
        self._bursts.check(group)


def _check_own_appends(caller: Caller, actions: list[Any], answer: _Rows) -> None:
    """Check that the last read in `actions` ends with the transaction's own appends, each exactly once.

    The history check cannot see this for a transaction that later fails, for example when the commit validates the
    read.
    """
    key, seen = actions[-1][1], [row[0] for row in answer]
    appended = [element for kind, into, element in actions if kind != "r" and into == key]
    if appended and (seen[-len(appended) :] != appended or len(set(seen)) != len(seen)):
        raise Violation("list-append", f"{caller.name} has appended {appended} to {key}, and reads {seen}")
