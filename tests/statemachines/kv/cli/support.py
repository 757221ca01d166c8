"""A node for `raftlog kv`, and the command's exit codes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import CommandResult, raftlog, serving_node

FAILED, USAGE, UNREACHABLE, INTERRUPTED = 1, 2, 4, 130


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a cluster of one; each test has keys of its own."""
    with serving_node(tmp_path_factory.mktemp("kv") / "n1") as address:
        assert raftlog("init", address).code == 0
        yield address


def kv(node: str, *arguments: str | Path) -> CommandResult:
    return raftlog("kv", *arguments, "--node", node)
