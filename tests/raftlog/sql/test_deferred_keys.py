"""`DeferredKeyProbe`, compared with SQLite's own commit."""

import sqlite3
from contextlib import closing, suppress
from random import Random

from raftlog.sql.deferred_keys import DeferredKeyProbe

STATEMENTS = (
    "insert or ignore into parent values (?)",
    "delete from parent where id = ?",
    "insert into child values (?)",
    "delete from child where parent = ?",
    "update child set parent = ?",
)


def test_the_probe_predicts_whether_a_commit_fails():
    random, probe, predictions = Random(0), DeferredKeyProbe(), set()
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript(
            """pragma foreign_keys = on; create table parent (id integer primary key);
            create table child (parent references parent deferrable initially deferred)"""
        )
        probe.set_installed(db, db.execute, installed=True)
        for number in range(500):
            db.execute("begin")
            for statement in random.choices(STATEMENTS, k=4):
                db.execute(statement, (random.randrange(3),))
            predictions.add(is_broken := probe.may_be_broken(db.execute))
            with suppress(sqlite3.IntegrityError):
                db.commit()
            assert db.in_transaction == is_broken, f"transaction {number}"
            db.rollback()
    assert predictions == {False, True}
