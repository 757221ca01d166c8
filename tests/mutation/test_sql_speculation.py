"""Guards against the bugs in speculative SQL writes that random plans do not reach."""

from typing import Any

from raftlog import Level
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.sql.support import Leader


def test_a_lost_commit_leaves_the_dry_run_of_the_next_writer() -> None:
    leader = Leader(None)
    leader.insert("lost")
    connection = connect(leader)
    connection.execute("insert into owner values (2)")
    leader.lose()
    assert connection.execute("select name from item").fetchall() == []


def test_the_first_select_after_a_speculative_write_is_linearizable() -> None:
    class WithStaleReplica(LocalClient):
        def options(self, level: Level = Level.LINEARIZABLE, **_: Any) -> LocalClient:
            return stale if level is Level.OWN_WRITES else self

    client, stale = WithStaleReplica(), LocalClient()
    for replica, n in ((stale, 0), (client, 1)):
        connect(replica).executescript(f"create table t (n); insert into t values ({n})")
    connection = connect(client)
    connection.execute("update t set n = n + 10")
    assert connection.execute("select n from t").fetchall() == [(11,)]
