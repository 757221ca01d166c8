"""The slowest statements of a node."""

from raftlog.sql.slow_statements import SlowStatement, SlowStatements


def test_runs_are_added_up_without_their_values_and_few_are_kept():
    slow = SlowStatements()
    slow.add("select  'secret' -- secret", 1.0, 0.0)
    slow.add("select 'secret" + "x" * 5000, 1.0, 0.0)
    slow.add("select 7", 3.0, 1.0)  # the same run, some rows later
    for number in range(500):
        slow.add(f"select a{number}", 0.5, 0.0)
    assert (slow.slowest()[0], len(slow.slowest())) == (SlowStatement("select ?", 2, 4.0, 3.0), 100)
