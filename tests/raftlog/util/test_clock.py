"""A test that freezes the time does not disable the deadlines and retries of clients."""

import asyncio

import pytest
from freezegun import freeze_time

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog import BlockingClient, CallFailed, Client
from raftlog.machine.result import Kind, refusal
from raftlog.util.clock import keep_time_running
from tests.raftlog.client.fake_cluster import FakeCluster, Register


class Unreachable:
    async def dial(self, address, purpose=None):
        await asyncio.Event().wait()

    async def close(self):
        pass


def test_a_blocking_call_times_out():
    client = BlockingClient(["a"], dialer=Unreachable, deadline=0.05)
    with freeze_time("2020-01-01"), client, pytest.raises(CallFailed) as failed:
        client.call(Register.count)
    assert failed.value.timed_out


def test_an_asyncio_call_is_retried_and_times_out():
    async def main():
        async with FakeCluster() as cluster, Client(["a"], dialer=cluster) as client:
            cluster.answer_next(refusal(Kind.FAILED, "busy", retry_after=10_000))
            assert await client.call(Register.add, "x") == 1
        async with Client(["a"], dialer=Unreachable(), deadline=0.05) as client:
            with pytest.raises(CallFailed) as failed:
                await client.call(Register.count)
        assert failed.value.timed_out

    with freeze_time("2020-01-01"):
        asyncio.run(main())


def test_a_loop_with_its_own_clock_keeps_it():
    class Simulated(asyncio.SelectorEventLoop):
        def time(self):
            return 7.0

    loop = Simulated()
    keep_time_running(loop)
    assert loop.time() == 7.0
    loop.close()


@pytest.mark.real
@pytest.mark.slow
def test_a_cluster_of_a_test_is_checked_under_a_frozen_clock(tmp_path):
    with raft_cluster(tmp_path, nodes=1) as cluster, freeze_time("2020-01-01"):
        assert cluster.leader() == "n1"
        cluster.check()
