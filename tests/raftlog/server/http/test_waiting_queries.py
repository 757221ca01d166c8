"""A query ends soon after its HTTP client has disconnected, and only then."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from raftlog.machine.result import Kind, Result
from raftlog.server.http.waiting_queries import WaitingQueries
from raftlog.testing.loop import run


@pytest.mark.parametrize("seed", range(3))
def test_only_slow_queries_of_departed_clients_are_cancelled(seed):
    random, queries = Random(seed), WaitingQueries()

    async def ask():
        loop, request = asyncio.get_running_loop(), SimpleNamespace(transport=object())
        await asyncio.sleep(random.uniform(0, 60))
        start, duration, stay = loop.time(), random.choice([0.1, 3.0]), random.choice([0.0, 1.0, 5.0])
        loop.call_later(stay, setattr, request, "transport", None)
        result = await queries.run(request, asyncio.sleep(duration, Result(Kind.OK)))
        if duration == 0.1 or stay > duration:
            assert result.kind is Kind.OK
        else:
            assert result.kind is Kind.FAILED
            assert stay - 0.001 <= loop.time() - start <= stay + 0.251
        return result.kind

    async def main():
        assert set(await asyncio.gather(*(ask() for _ in range(60)))) == {Kind.OK, Kind.FAILED}

    run(main(), seed=seed)
