"""Producers, consumers and record groups that call `Topics` without a node."""

from itertools import count
from random import Random

import msgspec
import pytest

from raftlog import Context
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Committed, Joining, Reader
from statemachines.topics.errors import TopicsError
from statemachines.topics.instructions import Delivery
from statemachines.topics.messages import Commit, Part
from statemachines.topics.outboxes import Leader
from statemachines.topics.partitions.batch import batches
from statemachines.topics.partitions.isolation import committed_batches
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.transactions import Claim
from tests.statemachines.topics.machines import empty_topics
from tests.statemachines.topics.record_batches import keyed, read_records


def compact(topics, now=0):
    """Until there is no more to do."""
    while True:
        assert topics.compact(now) == ""
        if topics._store._compacting is None:
            return
        topics._store._compacting._thread.join()


def member(id, *protocols, instance=None):
    subscriptions = [(protocol, b"") for protocol in protocols or ("range",)]
    return Joining(id, instance, "client", "host", 1000, 5000, "consumer", subscriptions)


def refused(call, *args):
    with pytest.raises(TopicsError) as error:
        call(*args)
    return error.value.code


NOW = 1_800_000_000_000_000
CONTEXT = Context(log_time=NOW)


def restored(machine):
    copy = type(machine)()
    copy.restore(machine.write(machine.capture()), machine.version)
    return copy


class Cluster:
    """A home and its record groups, with deliveries that are also repeated at any later time."""

    def __init__(self, groups, seed=0):
        self.home, self.groups = Topics(), {log: RecordGroup() for log in range(1, groups + 1)}
        self.random, self.sent, self.indexes = Random(seed), [], count(1)
        self.announce()

    def context(self):
        return Context(index=next(self.indexes), log_time=NOW)

    def announce(self):
        for log, group in self.groups.items():
            self.home.announce_leader(CONTEXT, log, Leader(1, 1, (1,)), group.ends())

    def follow(self, log, encoded):
        return self.groups[log].follow(CONTEXT, msgspec.msgpack.decode(encoded, type=Delivery))

    def deliver(self):
        for log, group in self.groups.items():
            applied = 0  # like a courier that has just started
            while delivery := self.home.next_instructions(log, applied):
                self.sent.append((log, msgspec.msgpack.encode(delivery)))
                applied = self.follow(*self.sent[-1]).applied
                self.follow(*self.random.choice(self.sent))
            self.home.confirm_instructions({log: group.receipt()})

    def holder(self, topic, partition):
        logs = [log for view in self.home.topics([topic]) for log in view.logs]
        return self.groups[logs[partition]] if partition < len(logs) else self.home

    def content(self):
        self.deliver()
        return {
            (view.name, at): self.holder(view.name, at).read_committed(
                [Part(view.name, at, 0, 1 << 20)], 1 << 20
            )[0]
            for view in self.home.topics()
            for at in range(view.partitions)
        }


SECOND = 1_000_000
_indexes = count(1)


def at(time=0):
    return Context(index=next(_indexes), log_time=time)


class Producer:
    """Does what Kafka's producers do."""

    def __init__(self, topics, id="shop", time=0):
        self.topics, self.claim, self.time, self.sequences = topics, Claim(id, -1, -1), time, {}
        self.init()

    @property
    def count(self):
        return self.topics.transactions([self.claim.id])[0].count

    def init(self):
        self._go_on(self.topics.init_transactions(at(self.time), self.claim, 60_000))

    def batch(self, key, value=b"v", partition=0):
        sequence = self.sequences[partition] = self.sequences.get(partition, -1) + 1
        _, producer, epoch = self.claim.id, self.claim.producer, self.claim.epoch
        return keyed((key, value), producer=producer, epoch=epoch, sequence=sequence, attributes=0x10)

    def write(self, key, value=b"v", partition=0):
        if self.topics.check_producer(self.claim, [])[1]:
            self.topics.add_to_transaction(at(self.time), self.claim, [("t", partition)], None)
        return self.topics.append(at(self.time), "t", partition, self.batch(key, value, partition))

    def read_up_to(self, offset, reader=None):
        offsets = [Commit("t", 0, Committed(offset, -1, ""))]
        return self.topics.commit_in_transaction(at(), self.claim, self.count, reader or Reader("g"), offsets)

    def end(self, commit=True, **how):
        self._go_on(self.topics.end_transaction(at(self.time), self.claim, self.count, commit=commit, **how))

    def _go_on(self, ended):
        if (claim := Claim(self.claim.id, ended.producer, ended.epoch)) != self.claim:
            self.claim, self.sequences = claim, {}


def read(topics, partition=0, offset=0, most=1 << 20):
    """Offset and key of the committed records, found as Kafka's own consumer finds them."""
    found = []
    while (answer := topics.read_committed([Part("t", partition, offset, most)], most)[0]).records:
        due, skipped = sorted((first, producer) for producer, first, _ in answer.aborted), set()
        shown = [batch for _, batch, is_visible in committed_batches(answer) if is_visible]
        for place, batch in batches(answer.records):
            while due and due[0][0] < batch.end:
                skipped.add(due.pop(0)[1])
            (record,) = read_records(answer.records[place : place + batch.size])
            if batch.is_marker and record[2] == b"\0\0\0\0":
                skipped.discard(batch.producer)
            elif not batch.is_marker and batch.producer not in skipped:
                assert shown.pop(0) == batch
                found.append((record[0], record[2]))
            offset = batch.end
        assert not shown
    assert offset >= answer.stable, "a consumer reaches the end"
    return found


def keys(topics):
    return [key for _, key in read(topics)]


def offset_of(topics):
    return [each.committed.offset for each in topics.committed("g")]


def copied(topics):
    other = empty_topics()
    other.restore(topics.write(topics.capture()), topics.version)
    return other
