"""The contract of the `Offload` port, for the real adapter and the simulator's."""

import asyncio
import threading
from contextlib import closing
from functools import partial

import pytest

from raftlog.node.background.offload import ThreadOffload
from raftlog.testing.offload import InlineOffload


@pytest.mark.parametrize("adapter", [ThreadOffload, InlineOffload])
async def test_the_producers_of_concurrent_streams_may_offload_their_work(adapter):
    with closing(adapter()) as offload:

        async def pieces():
            for number in range(5):
                yield await offload.run(partial(str, number))

        worker = await offload.run(threading.get_ident)
        async with asyncio.timeout(60):
            other = asyncio.create_task(offload.feed(pieces(), "".join))
            assert await offload.feed(pieces(), "".join) == await other == "01234"
        assert await offload.run(threading.get_ident) == worker


@pytest.mark.parametrize("adapter", [ThreadOffload, InlineOffload])
async def test_other_jobs_wait_for_a_stream(adapter):
    done, may_end = [], asyncio.Event()

    async def pieces():
        await may_end.wait()
        yield "stream"

    with closing(adapter()) as offload:
        jobs = asyncio.gather(offload.feed(pieces(), done.extend), offload.run(partial(done.append, "job")))
        asyncio.get_running_loop().call_soon(may_end.set)
        await jobs
    assert done == ["stream", "job"]


@pytest.mark.parametrize("size, max_ahead", [(1, 200), (1000, 4)])
async def test_a_producer_stays_near_its_consumer(size, max_ahead):
    produced = 0

    async def pieces():
        nonlocal produced
        for produced in range(1, 2001):  # noqa: B007
            yield bytes(size)

    def consume(arriving):
        return [produced - number for number, _ in enumerate(arriving)]

    ahead = await (offload := ThreadOffload()).feed(pieces(), consume)
    offload.close()
    assert (len(ahead), max(ahead) <= max_ahead) == (2000, True)
