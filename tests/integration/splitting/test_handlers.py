"""Writes go on while a split waits for a handler."""

import asyncio
from itertools import count

import pytest

from raftlog import Context, Event, command, handler
from tests.support.cluster import client_of, cluster_test
from tests.support.placement import add_placed, begin_split, group_list
from tests.support.polling import until
from tests.support.splitting import Visits

pytestmark = pytest.mark.medium


class Due(Event):
    seconds: float
    fails_until: float


class Letters(Visits, emits=[Due]):
    @command(shard_by="user")
    def send(self, context: Context, user: str, seconds: float, fails_until: float = 0.0) -> None:
        context.emit(Due(seconds, fails_until))


delivered: list[Due] = []


@handler(Letters)
async def deliver(due: Due) -> None:
    await asyncio.sleep(due.seconds)
    if now() < due.fails_until:
        raise ConnectionError("the mail server is down")
    delivered.append(due)


def now():
    return asyncio.get_running_loop().time()


async def waits_during_split(world, write, every, *, limit):
    """Split while `write` is called regularly, and return how long each call took."""

    async def timed():
        began = now()
        await write()
        return now() - began

    calls, end = [], now() + limit
    while not any(split.finished_at for split in group_list(world).splits):
        assert now() < end, f"the split has not finished: {group_list(world).splits}"
        calls.append(asyncio.create_task(timed()))
        if len(calls) == 3:
            await begin_split(world, "letters", 2)
        await asyncio.sleep(every)
    return await asyncio.gather(*calls)


@pytest.mark.parametrize(
    "events, seconds, outage", [(60, 0.5, 0), (1, 25, 0), (1, 0, 25)], ids=["burst", "slow", "failing"]
)
@cluster_test()
async def test_writes_do_not_wait_for_a_backlog(world, events, seconds, outage):
    delivered.clear()
    await add_placed(world, "letters", Letters)
    async with client_of(world, "c") as client:
        await client.call_many(Letters.send, [("ada", seconds, now() + outage)] * events)
        waits = await waits_during_split(world, lambda: client.call(Letters.add, "bob"), 0.5, limit=90)
        assert max(waits[:40]) < 0.5
        assert max(waits) < 3
        assert (await client.call(Letters.count, "bob"), len(delivered)) == (len(waits), events)


@pytest.mark.parametrize("seconds, every", [(0.1, 0.1), (0.9, 1), (7, 8)])
@cluster_test()
async def test_the_split_finishes_while_a_handler_is_fed_steadily(world, seconds, every):
    delivered.clear()
    await add_placed(world, "letters", Letters)
    async with client_of(world, "c") as client:
        waits = await waits_during_split(
            world, lambda: client.call(Letters.send, "ada", seconds), every, limit=40
        )
        assert max(waits) < 3
        await until(lambda: len(delivered) == len(waits), 60, interval=0.05)


@cluster_test()
async def test_writes_resume_if_a_handler_hangs_just_before_the_seal(world):
    await add_placed(world, "letters", Letters)
    numbers = count()
    async with client_of(world, "c") as client:

        async def write():
            # The second event begins after the first has suggested that the handler is quick.
            if (seconds := {2: 1.2, 4: 25}.get(next(numbers))) is None:
                await client.call(Letters.add, "bob")
            else:
                await client.call(Letters.send, "ada", seconds)

        waits = await waits_during_split(world, write, 0.5, limit=60)
        assert 1.5 < max(waits[:12]) < 3
        assert max(waits[12:45]) < 0.5
