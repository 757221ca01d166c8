"""The leader rejects a write whose temporary files are too large, before the write enters the log."""

import asyncio

import pytest

from raftlog import CallFailed
from statemachines.sql import Sql, Statement
from statemachines.sql.transaction_steps import Step, Transaction
from statemachines.sql.write_check import dry_run_of
from tests.raftlog.sqlite.test_query_watch import SORT, encode_call, needs_proc
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.sql.test_write_admission import INSERT, PLACES, client_at
from tests.support.cluster import cluster_test

HUGE = f"insert into t {SORT}"


@needs_proc
@pytest.mark.parametrize(
    "call",
    [
        (Sql.execute, [Statement("create table u (n, content)"), Statement(f"insert into u {SORT.upper()}")]),
        (Sql.execute_each, [Statement("nonsense"), Statement(f"delete from t; {HUGE}; delete from t")]),
        (Sql.execute_many, HUGE + " limit ?", [[-1]]),
        (Sql.load, f"begin; {HUGE}; commit"),
        (Sql.transact, Transaction(1, 0), [Step(HUGE)]),
    ],
    ids=lambda call: call[0].name,
)
def test_the_dry_run_names_the_limit_and_changes_nothing(tmp_path, call):
    client = LocalClient(tmp_path, replicas=1)
    client.machine.db.max_query_temp_bytes = 1 << 20
    connect(client).executescript("create table t (n, content); insert into t values (1, null)")
    assert b"bytes of temporary files" in client.machine.query(dry_run_of(encode_call(*call))).body
    assert connect(client).execute("select n, name from t, sqlite_schema").fetchall() == [(1, "t")]


def test_plain_writes_and_interactive_commits_are_not_tried():
    assert dry_run_of(encode_call(Sql.execute, [Statement("delete from t")])) is None
    assert dry_run_of(encode_call(Sql.transact, Transaction(1, 0), [Step(HUGE, digest=1)])) is None


class Strict(Sql):
    def _why_too_large(self, command):
        return "too large" if b"huge" in command else super()._why_too_large(command)


@PLACES
@cluster_test(machine=Strict)
async def test_commands_keep_their_order_around_a_rejected_write(world, place):
    async with client_at(world, place, "a") as client:
        selecting = "insert into t (who) select ?"
        writes = [(selecting, "a"), (INSERT, "b"), (selecting, "huge"), (selecting, "a"), (INSERT, "c")]
        results = await asyncio.gather(
            *(client.call(Sql.execute, [Statement(sql, [who])]) for sql, who in writes),
            return_exceptions=True,
        )
        assert isinstance(results[2], CallFailed)
        assert "too large" in str(results[2])
        [found] = await client.call(Sql.select, [Statement("select who from t order by id")])
        assert found.rows == [["a"], ["b"], ["a"], ["c"]]
