"""The limit of SQLite's steps stops the same commands on all replicas."""

from bisect import bisect_left

import pytest

from raftlog import SqlMachine, command
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from tests.support.logs import Log, sessionless


class Counting(SqlMachine):
    max_steps = 400_000
    migrations = ("create table unused (x);",)

    @command
    def count(self, to: int) -> None:
        numbers = "with recursive n (x) as (select 1 union all select x + 1 from n limit ?)"
        self.db.execute(f"{numbers} select max(x) from n", (to,)).fetchall()


@pytest.mark.medium
def test_which_command_takes_too_many_steps_does_not_depend_on_those_before_it() -> None:
    """SQLite goes on counting where the last run of a cached statement ended."""

    def results(*counts: int) -> list[Kind]:
        commands = [sessionless(encode_call(Counting.count, to)) for to in counts]
        return [result.kind for result in Applier(Counting).apply(Log().entry(*commands))]

    longest = bisect_left(range(60_000), True, key=lambda to: results(to) != [Kind.OK]) - 1
    assert longest > 10_000
    assert results(*[longest] * 5, longest + 1, *[longest] * 3) == [
        *[Kind.OK] * 5,
        Kind.FAULT,
        *[Kind.OK] * 3,
    ]
