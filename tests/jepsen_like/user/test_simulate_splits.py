"""`simulate(split_to=...)` and `cluster.split`: the checks continue across a split."""

import asyncio
from datetime import timedelta
from typing import Annotated

import pytest

from jepsen_like import SimulationFailed, simulate
from raftlog import ByKey, Context, Machine, MachineError, MachineRefused, command, query
from raftlog.extend import NotDivisible

USERS = "abcdefgh"
BRIEF = {
    "split_to": 2,
    "seeds": 1,
    "span": "1s",
    "nodes": 1,
    "faults": (),
    "slow": None,
    "another_process": False,
}


class Closed(MachineError):
    pass


class Visits(Machine):
    counts: Annotated[dict[str, int], ByKey]
    total: int = 0

    def __init__(self) -> None:
        self.counts = {}

    @command(shard_by="user", errors=[Closed])
    def add(self, user: str) -> int:
        self.counts[user] = self.counts.get(user, 0) + 1
        self.total += 1
        return self.counts[user]

    @command(shard_by="user")
    def add_later(self, context: Context, user: str) -> int:
        context.call_after(timedelta(seconds=3), self.add, user)
        return context.random.getrandbits(32)  # a replay in another group would get another number

    @query(merge=lambda call, totals: sum(totals))
    def all_visits(self) -> int:
        return self.total

    def keep_keys(self, owns) -> None:
        self.total = sum(self.counts.values())


class Doubles(Visits):
    def keep_keys(self, owns) -> None: ...


class Rejects(Visits):
    def keep_keys(self, owns) -> None:
        raise NotDivisible("close the shop first")


class CarelessChild(Visits):
    is_child: bool = False

    @command(shard_by="user", errors=[Closed])
    def add(self, user: str) -> int:
        count = super().add(user)
        if self.is_child:
            dict.clear(self.counts)  # which is not undone
            raise Closed
        return count

    def keep_keys(self, owns) -> None:
        super().keep_keys(owns)
        self.is_child = True


def adds_up(machines):
    return all(machine.total == sum(machine.counts.values()) for machine in machines)


async def visit(client, random):
    user = client.name + random.choice(USERS)
    count = await client.call(Visits.add, user)
    assert count > client.shared.get(user, 0)
    client.shared[user] = count
    await client.call(Visits.add_later, user)


@pytest.mark.medium
def test_a_class_is_split_under_faults():
    report = simulate(
        Visits,
        visit,
        shards=2,
        split_to=4,
        seeds=1,
        span="3s",
        rate=5,
        faults=("crash",),
        invariant=adds_up,
        slow=None,
    )
    assert report.acknowledged


@pytest.mark.medium
@pytest.mark.parametrize(
    "machine, check, text",
    [
        (Doubles, "split", "all_visits"),
        (Rejects, "split", "close the shop"),
        (CarelessChild, "rollback", "Closed"),
    ],
)
def test_a_mistake_fails_the_run(machine, check, text):
    async def afterwards(client):
        await asyncio.gather(*(client.call(Visits.add, user) for user in USERS), return_exceptions=True)

    with pytest.raises(SimulationFailed, match=f"failed: {check}.*{text}"):
        simulate(machine, visit, afterwards=afterwards, **BRIEF)


def test_an_impossible_split_is_rejected_before_the_first_run():
    class Unmarked(Visits):
        extra: int = 0

    with pytest.raises(MachineRefused, match="'extra'"):
        simulate(Unmarked, visit, **BRIEF)
    with pytest.raises(ValueError, match="multiple of 2"):
        simulate(Visits, visit, shards=2, split_to=3)


@pytest.mark.medium
@pytest.mark.simulate(
    machine=Visits, shards=1, nodes=1, seeds=1, invariant=adds_up, slow=None, another_process=False
)
async def test_timers_run_once_across_two_splits(cluster):
    client = cluster.client()
    for shards in (2, 4):
        await asyncio.gather(cluster.split(shards), *(client.call(Visits.add_later, user) for user in USERS))
    await cluster.sleep(5)
    assert await client.call(Visits.all_visits) == 2 * len(USERS)
    leaders = [await cluster.leader(shard=shard) for shard in range(4)]
    assert sum(len(cluster.replicas(shard)[name].counts) for shard, name in enumerate(leaders)) == len(USERS)
