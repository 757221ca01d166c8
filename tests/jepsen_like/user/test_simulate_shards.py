"""`simulate(shards=...)`: routing, the checks of each shard, and replicas that move."""

import ast
import re
from typing import Annotated

import pytest
from pydantic import StringConstraints

from jepsen_like import SimulationFailed, simulate
from raftlog import (
    ANY_SHARD,
    Context,
    InvalidArgument,
    Machine,
    MachineError,
    command,
    query,
)
from raftlog.machine.shard_key import shard_of_key
from raftlog.machine.values.serialization import MachineRefused
from statemachines.counter import Counter

USERS = "abcdef"
LAST = next(user for user in USERS if shard_of_key(user, 2) == 1)
BRIEF = {"shards": 2, "seeds": 1, "span": "1s", "faults": (), "slow": None, "another_process": False}


class Orders(Machine):
    users: list[str]

    def __init__(self) -> None:
        self.users = []

    @command(shard_by="user")
    def order(self, user: str) -> int:
        self.users.append(user)
        return len(self.users)

    @command(shard_by=("user", "friend"))
    def draw(self, context: Context, user: str, friend: str) -> int:
        return context.random.getrandbits(32)

    @query
    def count(self) -> int:
        return len(self.users)


class Closed(MachineError):
    pass


class Careless(Orders):
    @command(shard_by="user", errors=[Closed])
    def order_late(self, user: str) -> None:
        list.append(self.users, user)  # which is not undone
        raise Closed


def of_one_shard(machines):
    return len({shard_of_key(user, 2) for machine in machines for user in machine.users}) <= 1


@pytest.mark.medium
def test_no_order_is_lost_while_replicas_move() -> None:
    async def workload(client, random):
        await client.call(Orders.order, user := random.choice(USERS))
        client.shared["orders"] = client.shared.get("orders", 0) + 1
        await client.call(Orders.draw, user, user)  # a replay in another group would draw other numbers

    async def afterwards(client):
        counts = await client.call_all_shards(Orders.count)
        assert len(counts) == 2
        assert sum(counts) >= client.shared["orders"]

    options = BRIEF | {
        "nodes": 4,
        "span": "6s",
        "faults": ("drain", "kill"),
        "rate": 2,
        "another_process": True,
    }
    (run,) = simulate(Orders, workload, invariant=of_one_shard, afterwards=afterwards, **options).runs
    assert run.coverage["event/replica-moved"]


@pytest.mark.medium
def test_a_bug_that_only_shards_have_is_shrunk() -> None:
    async def workload(client, random):
        number = await client.call(Orders.order, random.choice(USERS))
        assert number not in client.shared
        client.shared[number] = True

    with pytest.raises(SimulationFailed, match="in shard 1 -> 1") as failed:
        simulate(Orders, workload, **BRIEF)
    actions = ast.literal_eval(re.search(r"shards=2, actions=(\[.*\])", str(failed.value))[1])
    simulate(Orders, workload, actions=actions)
    with pytest.raises(SimulationFailed):
        simulate(Orders, workload, shards=2, actions=actions)


@pytest.mark.medium
@pytest.mark.parametrize(
    "call, message",
    [
        ((Careless.order_late, LAST), "rollback: in shard careless.1"),
        ((Orders.order, LAST), "invariant: in shard careless.1"),
        ((Orders.count,), "has no shard key"),
        ((Orders.draw, LAST, min(USERS, key=lambda user: shard_of_key(user, 2))), "are in different shards"),
    ],
)
def test_a_failure_is_found_in_any_shard(call, message) -> None:
    async def workload(client, random):
        await client.call(*call)

    with pytest.raises(SimulationFailed, match=message):
        simulate(Careless, workload, invariant=lambda machines: len(machines[0].users) < 2, **BRIEF)


@pytest.mark.medium
def test_generated_calls_are_routed() -> None:
    assert simulate(Orders, **BRIEF).runs[0].outcome == "passed"


def test_what_cannot_be_sharded_is_rejected() -> None:
    with pytest.raises(MachineRefused, match="no method names its key"):
        simulate(Counter, shards=2)
    with pytest.raises(ValueError, match="nodes=4 or more"):
        simulate(Orders, shards=2, faults=("drain",))


@pytest.mark.simulate(machine=Orders, shards=2, seeds=1, slow=None, another_process=False)
async def test_a_marked_test_names_the_shard(cluster) -> None:
    client = cluster.client()
    await client.call(Orders.order, LAST)
    with pytest.raises(ValueError, match="each shard has its own leader"):
        cluster.crash("leader")
    leader = await cluster.leader(shard=1)
    assert cluster.replicas(1)[leader].users == [LAST]
    cluster.crash(leader)
    assert await client.call_all_shards(Orders.count) == [0, 1]


class Batches(Orders):
    @command(shard_by=lambda call: call.users or ANY_SHARD)
    def order_all(self, users: list[str]) -> int:
        self.users += users
        return len(users)


@pytest.mark.medium
def test_a_call_that_fits_any_shard_runs() -> None:
    async def workload(client, random):
        assert await client.call(Batches.order_all, []) == 0

    simulate(Batches, workload, **BRIEF)


class Guests(Machine):
    names: tuple[str, ...] = ()

    @command(shard_by="name")
    def greet(self, name: Annotated[str, StringConstraints(max_length=3, to_upper=True)]) -> str:
        self.names = (name,)
        return name


@pytest.mark.medium
def test_the_async_client_converts_and_checks_a_bare_argument() -> None:
    async def workload(client, random):
        assert await client.call(Guests.greet, "ann") == "ANN"
        with pytest.raises(InvalidArgument):
            await client.call(Guests.greet, "annabel")

    simulate(Guests, workload, **BRIEF)
