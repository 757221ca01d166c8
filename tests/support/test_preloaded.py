"""A forked node is an ordinary child with its own hash seed, and unusual surroundings get a new interpreter."""

import signal
from pathlib import Path

import pytest

from tests.support import preloaded
from tests.support.processes import process, running_node

pytestmark = [
    pytest.mark.medium,
    pytest.mark.real,
    pytest.mark.skipif(not preloaded.IS_SUPPORTED, reason="it needs Linux and Python 3.11"),
]


@pytest.mark.parametrize("environ, is_fork", [({}, True), ({"PYTHONHASHSEED": "7"}, False)])
def test_a_node_is_a_child_of_the_test(tmp_path, environ, is_fork):
    with running_node(tmp_path, environ=environ) as node:
        assert node.event("listening")["pid"] == node.process.pid
        assert (b"preloaded.py" in Path(f"/proc/{node.process.pid}/cmdline").read_bytes()) == is_fork
        node.process.kill()
        assert node.end() == -signal.SIGKILL


def test_three_nodes_have_three_hash_seeds(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    (tmp_path / "seeded.py").write_text("print(hash('text'))")
    command = "serve", "--data-dir", tmp_path / "data", "--machine", "seeded:Missing"
    assert len({int(process(*command, environ={"PYTHONPATH": str(tmp_path)}).out) for _ in range(3)}) == 3
