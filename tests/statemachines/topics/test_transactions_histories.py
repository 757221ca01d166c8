"""Unmodified clients write and read in transactions while nodes are hurt; the laboratory judges what they saw."""

import subprocess
import sys

import pytest

from statemachines.topics import Topics
from tests.support import ROOT
from tests.support.processes import program_output

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.raft_cluster(machine=Topics, disk="volatile")
@pytest.mark.parametrize("rounds", [1, pytest.param(5, marks=pytest.mark.accept)])
def test_transactions_are_whole_and_last(raft_cluster, tmp_path, rounds):
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({"bootstrap.servers": ",".join(raft_cluster.front_ends), "log_level": 0})
    admin.create_topics([NewTopic("t", 3)])["t"].result(30)
    history = tmp_path / "history.jsonl"
    program = [
        sys.executable,
        "-m",
        "tests.statemachines.topics.recorded_clients",
        history,
        *raft_cluster.front_ends,
    ]
    clients = subprocess.Popen(program, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def wait_for_more():
        clients.stdin.write(b"\n")
        assert clients.stdout.readline() == b"more\n"

    try:
        for _ in range(rounds):
            for fault in (raft_cluster.kill, raft_cluster.pause, raft_cluster.partition):
                wait_for_more()
                fault("leader")
                wait_for_more()
                raft_cluster.heal()
            raft_cluster.kill()  # a power failure of all
            raft_cluster.heal()
        wait_for_more()
        clients.communicate()
    finally:
        clients.kill()
        clients.wait()
    check = [sys.executable, "-m", "jepsen_like", "check", "--model", "transactional-log", history]
    program_output(check)
    raft_cluster.check()
