"""The simulator's transactional producers against one `Topics` in memory, where a second has thousands of steps."""

from contextlib import suppress
from random import Random

import pytest

from jepsen_like.sim.machines.topics import Records
from jepsen_like.sim.node.clients.transactional_producers import PARTITIONS, TOPIC, Transactions
from raftlog import CallFailed, CallUnknown, Context, encode_call
from raftlog.extend import decode_result


class LossyTopics:
    """Loses requests and responses, and now and then continues from a snapshot."""

    def __init__(self, random: Random) -> None:
        self.random, self.index, self.loss = random, 0, 0.01
        self.topics = Records()
        self.topics.create(Context(), TOPIC, PARTITIONS, {"segment.ms": "20"})

    def call(self, method, *args, **kwargs):
        self.index += 1
        if self.random.random() < 0.02:
            restored = Records()
            restored.restore(self.topics.write(self.topics.capture()), self.topics.version)
            self.topics = restored
        if self.random.random() < self.loss:
            raise CallFailed("the request was lost")
        body, context = (
            encode_call(method, *args, **kwargs),
            Context(index=self.index, log_time=1000 * self.index),
        )
        result = self.topics.query(body) if method.call.is_query else self.topics.apply(body, context)
        if self.random.random() < self.loss:
            raise CallUnknown("the response was lost")
        return decode_result(method, result)


class Caller:
    def __init__(self, cluster: LossyTopics, name: str) -> None:
        self.cluster, self.name, self.random = cluster, name, cluster.random

    @property
    def nanos(self) -> int:
        return self.cluster.index

    async def call(self, method, *args, **kwargs):
        return self.cluster.call(method, *args, **kwargs)


@pytest.mark.medium
async def test_late_and_repeated_requests_change_no_transaction() -> None:
    for seed in range(4):
        cluster, workload = LossyTopics(Random(seed)), Transactions()
        callers = [Caller(cluster, f"c{number}") for number in range(1, 4)]
        for _ in range(1000):
            with suppress(CallFailed, CallUnknown):
                await workload.step(cluster.random.choice(callers))
        cluster.loss = 0
        await workload.audit(callers[0])
        workload.check()
        assert sum(event.f == "commit" for event in workload.history) > 50, f"seed {seed} shows little"
