"""Without an asyncio event loop, the async entry points say that they need one."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftlog import Client
from raftlog.admin import Operator
from raftlog.admin.local_cluster import LocalCluster
from raftlog.server import Address, ServeOptions, Server
from raftlog.util.event_loop import ungrouped
from statemachines.kv import KeyValue

ENTRY_POINTS: dict[str, Callable[[Path], Any]] = {
    "Client": lambda folder: Client(["127.0.0.1:1"]),
    "Operator": lambda folder: Operator(),
    "LocalCluster": LocalCluster,
    "Server": lambda folder: Server(
        ServeOptions(data_dir=folder, listen=Address.parse("127.0.0.1:0"), machine=KeyValue)
    ),
}


@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_entering_without_asyncio_names_the_cause(name: str, tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match=f"{name} needs a running asyncio event loop"):
        ENTRY_POINTS[name](tmp_path / "data").__aenter__().send(None)  # as trio runs a coroutine
    assert not (tmp_path / "data").exists()


def test_a_group_is_unwrapped_only_if_that_hides_no_other_kind() -> None:
    with pytest.raises(KeyError, match="first"), ungrouped(KeyError):
        raise ExceptionGroup("", [KeyError("first"), KeyError("second")])
    with pytest.RaisesGroup(KeyError, OSError), ungrouped(KeyError):
        raise ExceptionGroup("", [KeyError(), OSError()])
