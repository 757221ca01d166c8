"""`raftlog cluster` gives every `topics` state machine a Kafka port."""

import json
import subprocess
import sys
from contextlib import contextmanager

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]


@contextmanager
def cluster(directory, *machines):
    """Run a cluster of one node, and yield its front ends by state machine."""
    command = [sys.executable, "-m", "raftlog", "cluster", "--nodes=1", f"--dir={directory}", "--json"]
    flags = [f"--machine={each}" for each in machines]
    with subprocess.Popen([*command, *flags], stdout=subprocess.PIPE, text=True) as process:
        try:
            text = ""
            for line in process.stdout:
                text += line
                if line.startswith("}") or (text == line and line.rstrip().endswith("}")):
                    break
            yield json.loads(text)["front_ends"]
        finally:
            process.terminate()


def test_each_topics_machine_has_a_port_also_when_no_flag_names_it(tmp_path):
    from confluent_kafka import admin as kafka

    with cluster(tmp_path, "kv", "topics", "audit=topics") as ports:
        assert list(ports) == ["topics", "audit"]
        for name, (address,) in ports.items():
            admin = kafka.AdminClient({"bootstrap.servers": address})
            admin.create_topics([kafka.NewTopic(f"of-{name}", 1)])[f"of-{name}"].result(60)
    with cluster(tmp_path) as ports:
        found = {
            name: list(kafka.AdminClient({"bootstrap.servers": address}).list_topics(timeout=60).topics)
            for name, (address,) in ports.items()
        }
    assert found == {"topics": ["of-topics"], "audit": ["of-audit"]}
