"""Topics and databases in this process, with the links' own runner between them. Calls may be lost or late."""

import asyncio
import json
import random
from contextlib import asynccontextmanager, nullcontext

from raftlog import CallFailed, CallUnknown, Context, Kind, encode_call
from raftlog.core.versions import LEVEL
from raftlog.extend import AnswerBeside, decode_result
from raftlog.machine.result import Refusal
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from statemachines.topics.link_state import FillLink, TableLink
from statemachines.topics.links.messages import Message, decode_batch, encode_batch
from statemachines.topics.links.runner import LinkRunner
from statemachines.topics.messages import Part
from statemachines.topics.partitions.isolation import committed_batches


class Group:
    """A machine with its log's last index; also what `OwnNode` is to a link."""

    id, is_local = 1, True

    def __init__(self, world, name, machine, index=0):
        self.world, self.machine_name, self.machine = world, name, machine
        self.machine_class = type(machine)
        self.index = self.restored = index
        self.machine_id, self.changed = name, asyncio.Event()

    @property
    def cluster(self):
        return self.world.cluster

    def run(self, method, *args, **kwargs):
        body = encode_call(method, *args, **kwargs)
        if method.call.is_query:
            try:
                return decode_result(method, self.machine.query(body))
            except AnswerBeside as beside:
                return decode_result(method, beside.work())
        self.index += 1
        self.changed.set()
        self.world.time += 400
        result = self.machine.apply(
            body, Context(index=self.index, log_time=self.world.time, level=self.world.level)
        )
        assert result.kind in (Kind.OK, Kind.ERROR), result
        return decode_result(method, result)

    async def call(self, group, method, *args, **kwargs):
        world = self.world
        world.calls.append(method)
        if method.call.is_query:
            return self.run(method, *args, **kwargs)
        world.before_command(method)
        fate = (
            world.random.choice(["lost", "late", "unanswered"])
            if world.random.random() < world.faults
            else ""
        )
        if fate == "lost":
            raise CallFailed("call", Refusal("lost"))
        if fate == "late":
            world.late.append(lambda: self.run(method, *args, **kwargs))
            raise CallUnknown("call", Refusal("late"))
        answer = self.run(method, *args, **kwargs)
        if fate:
            raise CallUnknown("call", Refusal("unanswered"))
        return answer

    def copy(self):
        """The state as a backup has it."""
        return list(self.machine.write(self.machine.capture())), self.index

    async def catch_up(self, group):
        pass

    def leading(self):
        return nullcontext(1)

    def leader(self, group):
        return 1

    def applied(self, group):
        return self.index

    async def wait_for_change(self, group):
        self.changed.clear()
        await self.changed.wait()

    def restored_at(self, group):
        return self.restored

    def log_time(self, group):
        return self.world.time

    def machines(self):
        return self.world.groups

    def set_gauge(self, name, text, label, values):
        pass

    def report_skipped_check(self, name, cause):
        pass

    def clear_skipped_check(self, name):
        pass

    def remark(self, about, sentence):
        pass

    def log(self, text, **fields):
        pass


class FakeLinkCluster:
    """The machines `topics`, `sql` and `copy`."""

    def __init__(self, seed=0, faults=0.0):
        self.random, self.faults, self.late = random.Random(seed), faults, []
        self.cluster, self.time = 1, 1_700_000_000_000_000
        self.before_command = lambda method: None
        self.level, self.calls = LEVEL, []
        kinds = {"topics": Topics, "sql": Sql, "copy": Sql}
        self.groups = {name: Group(self, name, kind()) for name, kind in kinds.items()}

    @property
    def topics(self):
        return self.groups["topics"]

    def sql(self, script, *parameters, db="sql"):
        return self.groups[db].run(Sql.execute, [Statement(script, list(parameters))])[0].rows

    def rows(self, select, db="sql"):
        return self.groups[db].run(Sql.select, [Statement(select)])[0].rows

    def follow(self, table="t", partitions=1, **more):
        self.topics.run(
            Topics.add_link, TableLink(name="out", topic="t", machine="sql", table=table, **more), partitions
        )

    def fill(self, table="t", **more):
        if not self.topics.run(Topics.topics, ["t"]):
            self.topics.run(Topics.create, "t", 1, {})
        link = FillLink(name="in", topic="t", machine="copy", table=table, refused="refused", **more)
        self.topics.run(Topics.add_link, link)

    def produce(self, *records, partition=0):
        """Each is a key and a value: bytes, None, or what JSON can say."""
        encoded = [
            [
                each if each is None or isinstance(each, bytes) else json.dumps(each).encode()
                for each in record
            ]
            for record in records
        ]
        self.topics.run(Topics.append, "t", partition, encode_batch([Message(*each, 1) for each in encoded]))

    def records(self, topic="t"):
        found = []
        for at in range(self.topics.run(Topics.topics, [topic])[0].partitions):
            offset = 0
            while (
                read := self.topics.run(Topics.read, [Part(topic, at, offset, 1 << 20)], 1 << 20)[0]
            ).records:
                for data, batch, _ in committed_batches(read):
                    found += [each.message for each in decode_batch(at, data, batch)]
                    offset = batch.end
        return found

    def changes(self):
        """The keys and values of the topic `t`."""
        return [(json.loads(each.key), each.value and json.loads(each.value)) for each in self.records()]

    def refusals(self):
        """The offset and the reason of each refused record."""
        headers = [dict(each.headers) for each in self.records("refused")]
        return [
            (int(each[b"__connect.errors.offset"]), each[b"__connect.errors.exception.message"].decode())
            for each in headers
        ]

    def status(self, name):
        return next(each.status for each in self.topics.run(Topics.links) if each.link.name == name)

    def restore(self, copies):
        """Be a new cluster with these states."""
        self.cluster += 1
        self.late.clear()
        for name, (chunks, index) in copies.items():
            machine = self.groups[name].machine_class()
            machine.restore(chunks, machine.version)
            self.groups[name] = Group(self, name, machine, index)
        self.topics.machine.shift_times(0)

    @asynccontextmanager
    async def running(self, leaders=1):
        """With so many nodes that believe to lead."""
        async with asyncio.TaskGroup() as tasks:
            runners = [tasks.create_task(LinkRunner(self.topics).run()) for _ in range(leaders)]
            yield
            for each in runners:
                each.cancel()

    async def settle(self, failing=()):
        """Let the links do all that they can, without faults."""
        faults, self.faults = self.faults, 0
        async with self.running():
            await asyncio.sleep(3)
        self.faults = faults
        for each in self.topics.run(Topics.links):
            if each.link.name not in failing:
                assert (each.status.state, each.status.lag) == ("running", 0), each.status


def replayed(changes):
    """The rows by their keys. Each change must begin where the one before ended, so none is lost or repeated."""
    rows = {}
    for key, value in changes:
        name = json.dumps(key)
        if value is None:
            assert name not in rows, f"a tombstone of {key}, which is there"
            continue
        assert value["before"] == rows.pop(name, None), (key, value)
        if value["after"] is not None:
            rows[name] = value["after"]
    return rows
