"""The detection of gRPC's threads. `tests/raftlog/client/test_loop_thread.py` forks real clients."""

from types import SimpleNamespace

import pytest

from raftlog.util.process import fork_safety


@pytest.mark.parametrize(
    "name, is_grpc", [("event_engine", True), ("grpc_shutdown", True), ("python", False)]
)
def test_a_thread_that_one_listing_omits_is_found(name, is_grpc, tmp_path, monkeypatch):
    (thread := tmp_path / "comm").write_text(f"{name}\n")
    listings = iter([[tmp_path / "exited"], [thread], [thread]])
    monkeypatch.setattr(fork_safety, "_TASKS", SimpleNamespace(glob=lambda _: next(listings)))
    assert fork_safety.is_grpc_running() is is_grpc
