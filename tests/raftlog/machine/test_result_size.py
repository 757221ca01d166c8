"""A command whose result is too large to send fails, and changes nothing."""

import pytest

from raftlog import Kind, Machine, MachineFault, SqlMachine, Table, command, encode_call, query
from raftlog.core.versions import LEVEL, LIMITS_RESULTS
from raftlog.extend import decode_result
from raftlog.machine.result import MAX_RESULT_BYTES
from tests.support.cluster import client_of, cluster_test, follower_of
from tests.support.logs import Replica

LARGEST = MAX_RESULT_BYTES - 5
"""The most bytes that a command may return, since their encoding has a header."""


class Plain(Machine):
    total: int = 0

    @command
    def fill(self, size: int) -> bytes:
        self.total += 1
        return bytes(size)

    @command
    def measure(self, size: int) -> int:
        return len(self.fill(size))

    @query
    def count(self) -> int:
        return self.total


class WithTable(Plain):
    rows: Table[int, int]

    @command
    def fill(self, size: int) -> bytes:
        self.rows[len(self.rows)] = size
        return bytes(size)

    @query
    def count(self) -> int:
        return len(self.rows)


class WithSql(SqlMachine):
    migrations = ("create table sizes (size integer)",)

    @command
    def fill(self, size: int) -> bytes:
        self.db.execute("insert into sizes values (?)", (size,))
        return bytes(size)

    @query
    def count(self) -> int:
        return len(list(self.db.execute("select size from sizes")))


@pytest.mark.parametrize("machine", [Plain, WithTable, WithSql])
@pytest.mark.parametrize("level, kind, count", [(LIMITS_RESULTS - 1, Kind.OK, 2), (LEVEL, Kind.FAULT, 1)])
def test_the_command_is_rolled_back_except_in_old_logs(machine, level, kind, count):
    replica = Replica(machine, level=level)
    assert replica.call(machine.fill, LARGEST).kind is Kind.OK
    assert replica.call(machine.fill, LARGEST + 1).kind is kind
    assert decode_result(machine.count, replica.applier.query(encode_call(machine.count))) == count


@pytest.mark.parametrize("machine", [Plain, WithTable])
def test_a_plain_instance_limits_only_the_outermost_result(machine):
    instance = machine()
    with pytest.raises(ValueError, match=r"fill has .* bytes, over the limit .* return less"):
        instance.fill(LARGEST + 1)
    assert instance.count() == 0
    assert instance.measure(LARGEST + 1) == LARGEST + 1


@cluster_test(machine=Plain)
async def test_a_follower_delivers_the_largest_result_and_confirms_the_rollback_of_a_larger(world):
    async with client_of(world, "c", [follower_of(world)], follow=False) as client:
        assert len(await client.call(Plain.fill, LARGEST)) == LARGEST
        with pytest.raises(MachineFault) as fault:
            await client.call(Plain.fill, LARGEST + 1)
        assert fault.value.rolled_back
        assert await client.call(Plain.count) == 1
