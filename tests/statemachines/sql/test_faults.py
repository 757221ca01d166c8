"""Programs move money and append to lists through SQLAlchemy while leaders die and are cut off: nothing is lost."""

import threading
import time
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from sqlalchemy import Connection, create_engine, text
from sqlalchemy.exc import DBAPIError

from jepsen_like.check import History, Verdict, check_bank, check_list_append
from raftlog import CallUnknown
from statemachines.sql import dbapi
from tests.support.polling import wait_until

pytestmark = [pytest.mark.real, pytest.mark.accept]

ACCOUNTS = range(6)
TOTAL = 600
THREADS = 8
FAULTS = 8
TABLES = (
    "create table account (id integer primary key, balance integer check (balance >= 0))",
    "create table done (id integer primary key)",
    "create table list (list integer, place integer, element integer unique, primary key (list, place))",
)
APPEND = "insert into list select :list, 1 + coalesce(max(place), 0), :element from list where list = :list"


class Program:
    """One thread's calls, recorded. Clocks are those of this process."""

    def __init__(self, engine: Any, number: int) -> None:
        self.engine = engine
        self.number = number
        self.random = Random(number)
        self.bank, self.lists = History(), History()
        self.acknowledged, self.refused, self.unknown = set[int](), set[int](), set[int]()
        self._calls = 0

    def run(self, stop: threading.Event) -> None:
        while not stop.is_set():
            self._calls += 1
            self.random.choice((self.transfer, self.transfer, self.read, self.append))()

    def transfer(self) -> None:
        """Read both balances, and write what follows from them."""
        source, target = self.random.sample(ACCOUNTS, 2)
        number, amount = self._calls * THREADS + self.number, self.random.randint(1, 20)

        def work(db: Connection) -> None:
            balances = dict(db.execute(text("select id, balance from account")).all())
            if balances[source] >= amount:
                change = text("update account set balance = :balance where id = :id")
                db.execute(change, {"id": source, "balance": balances[source] - amount})
                db.execute(change, {"id": target, "balance": balances[target] + amount})
            db.execute(text("insert into done values (:id)"), {"id": number})

        if self._record(self.bank, "transfer", [source, target, amount], work, lambda _: None) is None:
            return
        self.acknowledged.add(number)

    def read(self) -> None:
        """All balances, in two statements of one transaction."""

        def work(db: Connection) -> list[Any]:
            halves = (text(f"select id, balance from account where id % 2 = {half}") for half in (0, 1))
            return [list(row) for half in halves for row in db.execute(half)]

        self._record(self.bank, "read", None, work, lambda rows: rows)

    def append(self) -> None:
        """Append to some lists, and read others."""
        actions = [
            [
                self.random.choice(("r", "append")),
                self.random.randrange(4),
                self._calls * 1000 + self.number * 10 + at,
            ]
            for at in range(self.random.randint(1, 4))
        ]

        def work(db: Connection) -> list[Any]:
            done = list[Any]()
            for kind, key, element in actions:
                if kind == "append":
                    db.execute(text(APPEND), {"list": key, "element": element})
                    done.append([kind, key, element])
                else:
                    rows = db.execute(
                        text("select element from list where list = :key order by place"), {"key": key}
                    )
                    done.append([kind, key, [each for (each,) in rows]])
            return done

        asked = [[kind, key, element if kind == "append" else None] for kind, key, element in actions]
        self._record(self.lists, "txn", asked, work, lambda done: done)

    def _record(
        self,
        history: History,
        f: str,
        value: Any,
        work: Callable[[Connection], Any],
        result: Callable[[Any], Any],
    ) -> bool | None:
        history.invoke(self.number, f, value, time=time.monotonic_ns())
        try:
            answer = dbapi.run_transaction(self.engine.begin, work)
        except DBAPIError as error:
            unknown = isinstance(getattr(error.orig, "__cause__", None), CallUnknown)
            (self.unknown if unknown else self.refused).add(self._calls)
            (history.info if unknown else history.fail)(
                self.number, time=time.monotonic_ns(), error=str(error.orig)
            )
            return None
        history.ok(self.number, result(answer), time=time.monotonic_ns())
        return True


@pytest.mark.raft_cluster(machine="statemachines.sql:Sql")
def test_no_transaction_is_lost_or_seen_in_part(raft_cluster: Any) -> None:
    engine = create_engine(raft_cluster.url, pool_size=THREADS)
    with engine.begin() as db:
        for each in TABLES:
            db.execute(text(each))
        db.execute(text("insert into account values (:id, 100)"), [{"id": each} for each in ACCOUNTS])
    programs = [Program(engine, number) for number in range(THREADS)]
    stop = threading.Event()
    threads = [threading.Thread(target=each.run, args=(stop,)) for each in programs]
    for thread in threads:
        thread.start()

    def wait_for_transfers() -> None:
        wanted = sum(len(each.acknowledged) for each in programs) + THREADS
        wait_until(lambda: sum(len(each.acknowledged) for each in programs) >= wanted)

    try:
        wait_for_transfers()
        for number in range(FAULTS):
            (raft_cluster.kill, raft_cluster.partition)[number % 2]("leader")
            wait_for_transfers()
            raft_cluster.heal()
            wait_for_transfers()
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    with engine.connect() as db:
        done = set(db.execute(text("select id from done")).scalars())
    engine.dispose()
    acknowledged = set[int]().union(*(each.acknowledged for each in programs))
    figures = {
        "faults": FAULTS,
        "transfers": len(acknowledged),
        "refused": sum(len(each.refused) for each in programs),
        "unknown": sum(len(each.unknown) for each in programs),
    }
    print(figures)  # noqa: T201 - for `pytest -s`
    assert not acknowledged - done, "acknowledged transfers are lost"
    bank = check_bank(History.merged(*(each.bank for each in programs)), total=TOTAL, accounts=ACCOUNTS)
    lists = check_list_append(History.merged(*(each.lists for each in programs)))
    assert (bank.verdict, lists.verdict) == (Verdict.VALID, Verdict.VALID), (bank.anomalies, lists.anomalies)
    raft_cluster.check()
