"""The rehearsal's transactions, against a single broker."""

import asyncio
from random import Random

import pytest

from jepsen_like.check import EventType, Verdict
from jepsen_like.real.runs.clients import Clients
from jepsen_like.workloads.kafka_client import TransactionalClient
from jepsen_like.workloads.topic_transactions import TOPICS, TopicTransactions
from tests.statemachines.topics.brokers import brokers


@pytest.mark.medium
def test_commits_aborts_and_open_transactions_give_a_valid_history(tmp_path):
    workload = TopicTransactions()

    def connect(addresses, random):
        return TransactionalClient(addresses, TOPICS, random, tls=None, timeout=60)

    async def run(addresses):
        async with connect(addresses, Random(1)) as client:
            for request in workload.first():
                await workload.perform(client, request, 0)
        clients = Clients(workload, addresses, rate=1000, random=Random(1), connect=connect)
        async with asyncio.timeout(120), asyncio.TaskGroup() as tasks:
            tasks.create_task(clients.run(2))
            for awaited in "commit", "abort", "commit", "abort", "commit", "append":
                seen = len(clients.history)
                while (EventType.OK, awaited) not in [
                    (each.type, each.f) for each in clients.history.events[seen:]
                ]:
                    await clients.next_success()
            clients.stop()
        await clients.read_all()
        return clients.history

    with brokers(tmp_path) as addresses:
        (result,) = workload.judge(asyncio.run(run(addresses)))
    assert result.verdict is Verdict.VALID, result.sentences
