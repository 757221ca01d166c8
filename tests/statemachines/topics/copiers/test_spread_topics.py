"""Unchanged Kafka clients copy between spread topics exactly once, while leaders are killed and record groups move.

For the Java client, set `KAFKA_CLASSPATH` to the jars of kafka-clients and slf4j-api.
"""

import asyncio
import os
import select
import shutil
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from pathlib import Path

import confluent_kafka as kafka
import pytest

from raftlog.admin import Operator
from raftlog.admin.members import ChangeNotDone, Members
from raftlog.admin.members.placement import change_placement, wait_for_placement
from raftlog.core.placement import PlacementChange
from statemachines.topics import Topics

pytestmark = [pytest.mark.real, pytest.mark.accept]

HERE = Path(__file__).parent
RECORDS, GROUPS, PARTITIONS = 100_000, 3, 6
STEP = 7500
"""The records to copy during each fault: at least three transactions."""
STALLED_SECONDS = 90


@pytest.fixture(params=["confluent_kafka", "kafka", "aiokafka", "java"])
def command(request):
    if request.param != "java":
        return [sys.executable, HERE / "python_clients.py", request.param]
    if not shutil.which("javac"):
        pytest.skip("needs a JDK")
    if not (jars := os.environ.get("KAFKA_CLASSPATH")):
        pytest.skip("needs the jars of kafka-clients and slf4j-api in KAFKA_CLASSPATH")
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", jars, HERE / "Copier.java"]


@pytest.mark.raft_cluster(machine=Topics, nodes=4, disk="volatile")
def test_each_record_is_copied_once_and_in_order(command, raft_cluster, tmp_path, record_property):
    cluster, brokers = raft_cluster, ",".join(raft_cluster.front_ends)
    create_topics(cluster)
    fill_source(brokers)
    faults = [
        (leader_killed, "topics"),
        (leader_killed, "topics.1"),
        (leader_moved, "topics.2"),
        (leader_killed, "topics.2"),
        (leader_moved, "topics.3"),
        (leader_killed, "topics"),
        (leader_killed, "topics.3"),
    ]
    # kafka-python can raise or hang when a node dies: see `help(statemachines.topics)`.
    max_restarts = 2 * len(faults) if "kafka" in command else 0
    with (
        closing(Target(brokers)) as target,
        closing(Copier([*command, brokers], tmp_path / "copier.log", target, max_restarts)) as copier,
    ):
        copier.copy(STEP)
        for fault, group in faults:
            copier.permit()  # the fault races with this commit
            with fault(cluster, group):
                copier.copy(STEP)
            assert copier.is_waiting, "the fault outlasted the copy"
            assert len(target.numbers) < RECORDS
        copier.finish()
        record_property("restarts", copier.restarts)
    with closing(Target(brokers)) as target:
        target.read_until(lambda: len(target.ended) == PARTITIONS)
    assert target.numbers == set(range(RECORDS))
    with cluster.client() as client:
        assert sum(each.committed.offset for each in client.call(Topics.committed, "copier")) == RECORDS
    cluster.check()


def create_topics(cluster):
    spread = ["topics", "spread", f"--shards={GROUPS}", "--timeout=120", f"--node={cluster.addresses[0]}"]
    subprocess.run([sys.executable, "-m", "raftlog", *spread], check=True)
    with cluster.client() as client:
        for name in "source", "target":
            client.call(Topics.create, name, PARTITIONS, {})
            (view,) = client.call(Topics.topics, [name])
            assert set(view.logs) == set(range(1, GROUPS + 1))


def fill_source(brokers):
    """Write the numbers. Copiers partition by key, so that each transaction spans all record groups."""
    producer = kafka.Producer({"bootstrap.servers": brokers, "enable.idempotence": True, "log_level": 0})
    for number in range(RECORDS):
        producer.produce("source", str(number), str(number), partition=number % PARTITIONS)
    assert producer.flush(STALLED_SECONDS) == 0


@contextmanager
def leader_killed(cluster, group):
    cluster.kill(victim := cluster.leader(group))
    yield
    assert cluster.leader(group) != victim
    cluster.heal()


@contextmanager
def leader_moved(cluster, group):
    """Move the leader's replica to the node that has no replica."""

    async def administer(action):
        async with Operator() as operator:
            return await action(Members(operator, cluster.addresses))

    async def settled_view(members):
        await wait_for_placement(members, patience=STALLED_SECONDS)
        return next(view for view in await members.groups() if view.name == group)

    async def begin(members):
        view = await settled_view(members)
        nodes = {(await members.operator.status(address)).node_id for address in cluster.addresses}
        (target,) = nodes - set(view.listed.nodes)
        move = PlacementChange(move=group, source=view.newest.leader or view.newest.preferred, target=target)
        deadline = time.monotonic() + STALLED_SECONDS
        while True:
            try:
                await change_placement(members, move, timeout=STALLED_SECONDS)
            except ChangeNotDone:  # a restarted node has yet to connect to all its peers
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.2)
            else:
                return nodes - {move.source}

    voters = asyncio.run(administer(begin))
    yield
    assert set(asyncio.run(administer(settled_view)).newest.voters) == voters


class Target:
    """Reads the committed copies, and checks that no record is repeated or overtaken."""

    def __init__(self, brokers):
        settings = {"group.id": "test", "enable.auto.commit": False, "enable.partition.eof": True}
        self._consumer = kafka.Consumer({"bootstrap.servers": brokers, "log_level": 0, **settings})
        self._consumer.assign([kafka.TopicPartition("target", at, 0) for at in range(PARTITIONS)])
        self._latest = {}
        self.numbers = set()
        self.ended = set()
        """The partitions whose end was reached."""

    def read(self, seconds=0):
        for message in self._consumer.consume(10_000, seconds):
            if error := message.error():
                assert error.name() == "_PARTITION_EOF"
                self.ended.add(message.partition())
                continue
            number = int(message.value())
            route = number % PARTITIONS, message.partition()
            assert number not in self.numbers
            assert number > self._latest.get(route, -1)
            self._latest[route] = number
            self.numbers.add(number)

    def read_until(self, condition):
        deadline = time.monotonic() + STALLED_SECONDS
        while not condition():
            assert time.monotonic() < deadline, f"only {len(self.numbers)} copies are readable"
            self.read(0.1)

    def close(self):
        self._consumer.close()


class Copier:
    """A copier's process. Permits pace the copy, so that faults meet transactions on a host of any speed."""

    def __init__(self, command, log, target, max_restarts):
        self._command, self._log, self._target, self._max_restarts = command, log, target, max_restarts
        self.restarts = self._committed = 0
        self._start()

    def copy(self, records):
        """Return in the middle of a transaction, once this many more copies are committed and readable."""
        goal = self._committed + records
        while self._committed < goal:
            self._advance()
        self._target.read_until(lambda: len(self._target.numbers) >= self._committed)

    def finish(self):
        while len(self._target.numbers) < RECORDS:
            self._advance()

    def permit(self):
        if self.is_waiting:
            self._process.stdin.write(b"\n")
            self.is_waiting, self._permitted_at = False, time.monotonic()

    def close(self):
        with self._process:
            self._process.kill()

    def _advance(self):
        """Wait briefly for the next transaction, which shows that the previous transaction is committed."""
        self.permit()
        self._target.read()
        if select.select([self._process.stdout], [], [], 0.1)[0]:
            if line := self._process.stdout.readline():
                self._committed += self._uncommitted
                self.is_waiting, self._uncommitted = True, int(line)
            else:
                self._restart("has ended")
        elif time.monotonic() - self._permitted_at > STALLED_SECONDS:
            self._restart("is stalled")

    def _restart(self, reason):
        self.restarts += 1
        assert self.restarts <= self._max_restarts, f"the copier {reason}: {self._log.read_text()[-3000:]}"
        self.close()
        self._start()

    def _start(self):
        self._uncommitted = 0
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
            )
        self.is_waiting, self._permitted_at = False, time.monotonic()
