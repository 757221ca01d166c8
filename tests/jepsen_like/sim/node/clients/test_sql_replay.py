"""The oracle `sql-replay` accepts only results from states that existed at the right time."""

import pytest

from jepsen_like.sim.node.clients.sql_replay import Executed, Observation, check_replay
from jepsen_like.sim.verdict import Violation

SCHEMA = "create table t (id integer primary key)"


def insert(start: int, end: int, *, id: int) -> Observation:
    return Observation("insert", start, end, (Executed("insert into t default values", (), (), 1, id),))


def count(start: int, end: int, *, rows: int) -> Observation:
    return Observation("count", start, end, (Executed("select count(*) from t", (), ((rows,),)),))


def test_a_transaction_during_a_commit_may_see_either_state() -> None:
    observations = [count(11, 14, rows=1), count(12, 15, rows=0), insert(12, 13, id=2)]
    check_replay(SCHEMA, [insert(10, 20, id=1)], observations)


@pytest.mark.parametrize(
    "observations",
    [
        pytest.param([count(21, 22, rows=0)], id="stale"),
        pytest.param([count(1, 2, rows=1)], id="before the commit began"),
        pytest.param([insert(11, 30, id=3)], id="never existed"),
        pytest.param([count(11, 12, rows=1), count(13, 14, rows=0)], id="older than an earlier read"),
    ],
)
def test_a_result_without_a_state_is_found(observations: list[Observation]) -> None:
    with pytest.raises(Violation, match="no state explains"):
        check_replay(SCHEMA, [insert(10, 20, id=1)], observations)


def test_a_result_from_an_entry_that_was_committed_only_later_is_found() -> None:
    commits, seen = [insert(10, 20, id=1)._replace(log_index=5)], count(11, 12, rows=1)
    check_replay(SCHEMA, commits, [seen._replace(log_index=5)])
    with pytest.raises(Violation, match="no state explains"):
        check_replay(SCHEMA, commits, [seen._replace(log_index=4)])


def test_commits_against_real_time_are_found() -> None:
    with pytest.raises(Violation, match="already returned"):
        check_replay(SCHEMA, [insert(3, 4, id=1), insert(1, 2, id=2)], [])


def test_a_commit_with_a_wrong_id_is_found() -> None:
    with pytest.raises(Violation, match="other results"):
        check_replay(SCHEMA, [insert(1, 2, id=2)], [])
