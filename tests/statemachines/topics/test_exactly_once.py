"""The windowed count of `examples/`, with Quix Streams, while its processes and the nodes are killed and paused."""

import json
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from itertools import cycle

import pytest

from statemachines.topics import Topics
from tests.examples.quix import install_quix
from tests.support import ROOT

pytestmark = [pytest.mark.real, pytest.mark.accept]

EXAMPLE = ROOT / "examples" / "windowed_count"
PARTITIONS = 3
STALLED_SECONDS = 180


@pytest.fixture(scope="module")
def quix_python(tmp_path_factory):
    return install_quix(tmp_path_factory.mktemp("quix"))


class Counters:
    """Two processes of `count.py`; one that has ended is started again, as a supervisor would."""

    def __init__(self, brokers, folder, python):
        self._brokers, self._folder, self._python = brokers, folder, python
        self.running = [self._start(0), self._start(1)]

    def restart_ended(self):
        self.running = [
            each if each.poll() is None else self._start(at) for at, each in enumerate(self.running)
        ]

    def kill(self, at, *, loses_state=False):
        self.running[at].kill()
        self.running[at].wait()
        if loses_state:
            shutil.rmtree(self._folder / f"state-{at}", ignore_errors=True)

    def _start(self, at):
        command = [self._python, EXAMPLE / "count.py", self._brokers, self._folder / f"state-{at}"]
        with (self._folder / f"counter-{at}.log").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)


class Counts:
    """Reads what the counters have committed: each count of a page and a minute must follow the one before."""

    def __init__(self, kafka, brokers, counters):
        self._consumer = kafka.Consumer({"bootstrap.servers": brokers, "group.id": "test", "log_level": 0})
        self._consumer.assign([kafka.TopicPartition("counts", at, 0) for at in range(PARTITIONS)])
        self._counters = counters
        self.found = Counter()

    def wait_for(self, total):
        last = time.monotonic()
        while self.found.total() < total:
            self._counters.restart_ended()
            last = time.monotonic() if self.read() else last
            assert time.monotonic() - last < STALLED_SECONDS, f"the counters stand at {self.found.total()}"

    def read(self, seconds=0.05):
        messages = [each for each in self._consumer.consume(10_000, seconds) if each.error() is None]
        for message in messages:
            window = json.loads(message.value())
            self.found[message.key(), window["start"]] += 1
            assert window["clicks"] == self.found[message.key(), window["start"]]
        return messages

    def close(self):
        self._consumer.close()


def clicks_by_minute(kafka, brokers, count):
    consumer = kafka.Consumer({"bootstrap.servers": brokers, "group.id": "test"})
    consumer.assign([kafka.TopicPartition("clicks", at, 0) for at in range(PARTITIONS)])
    found = Counter(
        (each.key(), each.timestamp()[1] // 60_000 * 60_000) for each in consumer.consume(count, 60)
    )
    consumer.close()
    return found


def faults(cluster, counters):
    """Each begins a fault, and returns what ends it."""

    def kill_counter():
        counters.kill(0)

    def kill_counter_and_state():
        counters.kill(1, loses_state=True)

    def pause_counter():
        (paused := counters.running[0]).send_signal(signal.SIGSTOP)
        return lambda: paused.send_signal(signal.SIGCONT)

    def hurt(act, *nodes):
        return lambda: act(*nodes) and cluster.heal

    def hurt_follower(act):
        return lambda: act(next(name for name in cluster.names if name != cluster.leader())) and cluster.heal

    def power_failure():
        cluster.kill()
        cluster.heal()

    return cycle([
        kill_counter, hurt(cluster.kill, "leader"), pause_counter, hurt(cluster.pause, "leader"),
        kill_counter_and_state, hurt_follower(cluster.kill), hurt(cluster.partition, "leader"), power_failure,
        hurt_follower(cluster.pause), pause_counter,
    ])  # fmt: skip


@pytest.mark.raft_cluster(machine=Topics, disk="volatile")
@pytest.mark.parametrize("clicks, count", [(10_000, 2), (100_000, 20)])
def test_each_click_is_counted_once_and_in_order(
    raft_cluster, quix_python, tmp_path, record_property, clicks, count
):
    import confluent_kafka as kafka
    from confluent_kafka.admin import AdminClient, NewTopic

    brokers = ",".join(raft_cluster.front_ends)
    admin = AdminClient({"bootstrap.servers": brokers, "log_level": 0})
    for made in admin.create_topics([NewTopic(name, PARTITIONS) for name in ("clicks", "counts")]).values():
        made.result(30)
    counters, step = Counters(brokers, tmp_path, quix_python), clicks // count
    counts, write = (
        Counts(kafka, brokers, counters),
        [sys.executable, EXAMPLE / "clicks.py", brokers, str(step)],
    )
    try:
        for written, fault in zip(range(0, clicks, step), faults(raft_cluster, counters), strict=False):
            with subprocess.Popen(write, stderr=subprocess.DEVNULL) as writer:
                counts.wait_for(written + 1)
                record_property("left as a fault begins", written + step - counts.found.total())
                end = fault()
                counts.wait_for(written + step)
                if end is not None:
                    end()
            assert writer.returncode == 0
        assert not counts.read(seconds=2)
    finally:
        counters.kill(0)
        counters.kill(1)
        counts.close()
    assert counts.found == clicks_by_minute(kafka, brokers, clicks)
    raft_cluster.check()
