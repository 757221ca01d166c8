"""The count on three real nodes, while the counter is killed and loses its state, and the leader is killed."""

import shutil
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from show import counts

HERE = Path(__file__).parent
QUIX_PYTHON = HERE / ".quix/bin/python"
CLICKS = 1_000


class Supervisor:
    """Runs `count.py`, and restarts it without its local state whenever it exits."""

    def __init__(self, brokers, state):
        self._command, self._stopped = [QUIX_PYTHON, HERE / "count.py", brokers, state], False
        self._state, self._process = state, subprocess.Popen(self._command)

    def run(self):
        while self._process.wait() is not None and not self._stopped:
            shutil.rmtree(self._state, ignore_errors=True)
            self._process = subprocess.Popen(self._command)
            if self._stopped:
                self.kill()

    def kill(self):
        self._process.kill()

    def close(self):
        self._stopped = True
        self.kill()


@pytest.mark.raft_cluster(machine="topics", disk="volatile")
def test_each_click_is_counted_once(raft_cluster, tmp_path):
    brokers = ",".join(raft_cluster.front_ends)
    seen = Counter()

    def click():
        subprocess.run([sys.executable, HERE / "clicks.py", brokers, str(CLICKS)], check=True)

    def read_up_to(total):
        while seen.total() < total:
            page, minute, clicks = next(stream)
            seen[page, minute] += 1
            assert clicks == seen[page, minute], "each count follows the one before"

    click()
    with (
        ThreadPoolExecutor() as pool,
        closing(Supervisor(brokers, tmp_path / "state")) as counter,
        closing(counts(brokers)) as stream,
    ):
        pool.submit(counter.run)
        read_up_to(1)
        counter.kill()
        raft_cluster.kill("leader")
        click()
        read_up_to(2 * CLICKS)
    assert seen.total() == 2 * CLICKS
