"""A node that serves Kafka's requests without a cluster."""

from contextlib import nullcontext

from raftlog import Context
from statemachines.topics import Topics
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.record_requests import RecordRequests
from statemachines.topics.kafka.routing import Routing
from tests.statemachines.topics.record_batches import batch

FETCH = 1


class Node:
    """A leader that counts the partitions it reads."""

    id, read, machine_id, attached_groups, is_local = 1, 0, 0, 0, True

    def __init__(self, partitions):
        self.topics = Topics()
        self.topics.create(Context(), "t", partitions, {})
        self.records = RecordRequests(Routing(self), ChangeNotifier())

    def leader(self, group):
        return 1

    def term(self, group):
        return 1

    def may_read(self, part):
        return True

    def unchecked(self):
        return nullcontext()

    async def catch_up(self, group):
        pass

    async def call(self, group, method, *args):
        self.read += len(args[0]) if method is Topics.read else 0
        return getattr(self.topics, method.name)(*([Context()] if method is Topics.append else []), *args)

    async def write(self, partition, value):
        part = {"partition": partition, "records": batch(value)}
        await self.records.producer_handler()({"topics": [{"name": "t", "partitions": [part]}]})
