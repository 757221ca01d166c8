"""Digests of a database's pages: equal on all replicas, and compared by table to find a difference."""

import sqlite3
from pathlib import Path
from random import Random

import pytest

from raftlog import encode_call
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_digests import state_digest
from statemachines.sql import Sql, Statement
from tests.support.logs import Log, sessionless

TABLES = [
    "create table orders (id integer primary key, customer text, note text, at integer)",
    "create index by_customer on orders (customer, note)",
    "create table stock (item text primary key, count integer, picture blob) without rowid",
    "create virtual table found using fts5 (title, body)",
]


def statement(random: Random) -> Statement:
    """One that succeeds or fails, in small and long rows."""
    text, key = "x" * random.choice([3, 30, 300, 3_000, 30_000]), random.randrange(60)
    return random.choice(
        [
            Statement("insert into orders values (?, ?, ?, ?)", [key, f"customer {key % 7}", text, key]),
            Statement(
                "insert or replace into orders values (?, ?, ?, ?)", [key, f"customer {key % 7}", text, 1]
            ),
            Statement("delete from orders where id between ? and ?", [key, key + 9]),
            Statement("update orders set note = ? where id % 7 = ?", [text, key % 7]),
            Statement("insert or ignore into stock values (?, ?, ?)", [f"{key}", key, text.encode()]),
            Statement("delete from stock where count > ?", [key]),
            Statement("insert into found values (?, ?)", [f"word{key}", f"more words {key} {text}"]),
            Statement("delete from found where found match ?", [f"word{key}"]),
            Statement("insert into orders (customer) select customer from orders limit 5"),
        ]
    )


class Replica:
    """One that commits, answers queries, is restored and starts anew whenever it likes."""

    def __init__(self, folder: Path | None, random: Random) -> None:
        self.folder, self.random = folder, random
        self.applier = Applier(Sql, folder=folder)

    def apply(self, entry) -> None:
        self.applier.apply(entry)
        match self.random.randrange(30):
            case 0:
                self.applier.machine.db.commit()
            case 1:
                self.applier.query(encode_call(Sql.select, [Statement("select count(*) from orders")]))
            case 2:
                restored = Applier(Sql, folder=self.folder)
                restored.restore(list(self.applier.write(self.applier.capture())))
                self.applier = restored
            case _:
                pass

    def digests(self) -> dict[str, int]:
        return dict(state_digest(self.applier, in_parts=True)().parts)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_replicas_have_equal_pages(seed: int, tmp_path: Path) -> None:
    random, log = Random(seed), Log()
    for name in "ab":
        (tmp_path / name).mkdir()
    replicas = [
        Replica(where, Random(each)) for each, where in enumerate([None, tmp_path / "a", tmp_path / "b"])
    ]
    calls = [encode_call(Sql.execute, [Statement(each)]) for each in TABLES]
    calls += [
        encode_call(Sql.execute, [statement(random) for _ in range(random.randrange(1, 4))])
        for _ in range(200)
    ]
    for call in calls:
        entry = log.entry(sessionless(call))
        for each in replicas:
            each.apply(entry)
    first, *others = [each.digests() for each in replicas]
    assert {"orders", "by_customer", "stock", "schema"} < first.keys()
    assert [other for other in others if other != first] == []
    whole = {state_digest(each.applier, in_parts=False)() for each in replicas}
    assert len(whole) == 1


@pytest.mark.parametrize("length", [1, 9_000])
def test_a_row_that_differs_is_found_by_its_table(length: int) -> None:
    log, one, other = Log(), Applier(Sql), Applier(Sql)
    rows = [
        Statement("insert into orders values (?, 'Ann', ?, 1)", [id, f"{id}" * 3_000]) for id in range(50)
    ]
    for statements in ([Statement(each) for each in TABLES], rows):
        entry = log.entry(sessionless(encode_call(Sql.execute, statements)))
        one.apply(entry)
        other.apply(entry)
    change_by_hand(
        other, "update orders set note = substr(note, 1, ?) || '!' || substr(note, ?) where id = 7", length
    )
    found = [dict(state_digest(each, in_parts=True)().parts) for each in (one, other)]
    assert {name for name in found[0] if found[0][name] != found[1][name]} == {"orders", "by_customer"}


def change_by_hand(applier: Applier, sql: str, length: int) -> None:
    connection: sqlite3.Connection = applier.machine.db._connection.raw
    applier.machine.db.commit()
    connection.set_authorizer(None)
    connection.execute(sql, (length, length + 2))
