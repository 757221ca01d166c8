"""Forks that run the checks' work."""

import grpc  # noqa: F401 - a process that has imported gRPC may be running it
import pytest

from raftlog.util.process import fork_safety
from raftlog.util.worker.fork import run_in_fork


@pytest.mark.real
def test_a_fork_does_not_wait_for_grpc_to_stop_and_does_not_use_it(monkeypatch):
    """Shrinking forks for each attempt, and would run out of time in a process that has a client."""
    inspections = []
    monkeypatch.setattr(fork_safety, "is_grpc_running", lambda: inspections.append(True))
    assert run_in_fork(fork_safety.grpc_works, bool, 60) is False
    assert not inspections
