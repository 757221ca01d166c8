"""Kafka topics on a disk that is full for a while: writes are refused, then the node continues with all its records."""

import errno
import os
import time

import pytest

from raftlog.node.snapshots.retention import Retention
from statemachines.topics.errors import Code
from tests.statemachines.topics.brokers import brokers
from tests.statemachines.topics.raw_client import Connection, fetch, produce
from tests.statemachines.topics.record_batches import batch
from tests.support.polling import wait_until

pytestmark = pytest.mark.real

FETCH, METADATA = 1, 3
LARGE = 100_000


def has_records(node):
    """Whether a snapshot holds the large batch."""
    parts = [node / f"{each.stem.rpartition('-')[2]}.0001.part" for each in node.glob("*.snap")]
    return any(part.exists() and part.stat().st_size > LARGE for part in parts)


@pytest.mark.slow
@pytest.mark.parametrize("entries", [1, 100_000], ids=["from a snapshot", "from the log"])
@pytest.mark.linux
def test_a_node_recovers_from_a_full_disk(tmp_path, monkeypatch, entries):
    write, full = os.pwritev, []

    def pwritev(file, *rest):
        if full and os.readlink(f"/proc/self/fd/{file}").endswith(".records"):
            full.append(file)
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(file, *rest)

    monkeypatch.setattr(os, "pwritev", pwritev)
    with brokers(tmp_path, retention=Retention(entries=entries)) as (address,):
        with Connection(address) as connection:
            connection.ask(METADATA, 4, {"topics": ["t"], "create": True})
            assert produce(connection, "t", batch(b"a" * LARGE))["error"] == Code.NONE
            while entries == 1 and not has_records(tmp_path / "n1"):
                time.sleep(0.05)
            full.append(0)
            assert produce(connection, "t", batch(b"b"))["error"] != Code.NONE
        wait_until(lambda: len(full) >= 3, 60, what="retries of the write")
        full.clear()
        ends = time.monotonic() + 60
        while time.monotonic() < ends:
            try:
                with Connection(address) as connection:
                    if produce(connection, "t", batch(b"c"))["error"] == Code.NONE:
                        (topic,) = connection.ask(FETCH, 11, fetch("t"))["topics"]
                        assert topic["partitions"][0]["end"] == 3, "what was in the log is applied after all"
                        return
            except (AssertionError, ConnectionError) as error:
                if "log is applied" in str(error):
                    raise
            time.sleep(0.1)
        pytest.fail("it did not come back")
