"""What a developer runs all day: imports, `--help`, a test with a cluster, and the simulator."""

import sys
from typing import Final

import jepsen_like
from bench.breadth.loads import in_sequence
from bench.breadth.local_cluster import run
from bench.breadth.meter import Load, Meter, perform

_FILES: Final = {
    "pyproject.toml": '[tool.raftlog]\nmachine = "stock:Stock"\n',
    "stock.py": """
from raftlog import Machine, Table, command, query

class Stock(Machine):
    left: Table[str, int]

    @command
    def restock(self, item: str, count: int) -> int:
        self.left[item] = self.left.get(item, 0) + max(count, 0)
        return self.left[item]

    @command
    def discontinue(self, item: str) -> bool:
        return self.left.pop(item, None) is not None

    @query
    def count(self, item: str) -> int:
        return self.left.get(item, 0)
""",
    "test_stock.py": """
import pytest
from raftlog import BlockingClient
from stock import Stock

def test_instance():
    assert Stock().restock("tea", 2) == 2

def test_nodes(raft_cluster):
    with BlockingClient() as client:
        assert client.call(Stock.restock, "tea", 2) == 2

@pytest.mark.raft_cluster(in_process=True)
def test_in_process(raft_cluster):
    test_nodes(raft_cluster)

def test_simulation():
    from jepsen_like import simulate

    simulate(Stock, seeds=1, span="5s")
""",
}


async def measure(meter: Meter) -> None:
    for name, text in _FILES.items():
        (meter.home / name).write_text(text)
    starts = {
        "asyncio, click, grpc and msgspec": _python("-c", "import asyncio, click, grpc, msgspec"),
        "import Machine": _python("-c", "from raftlog import Machine"),
        "import Client": _python("-c", "from raftlog import Client"),
        "raftlog --help": _python("-m", "raftlog", "--help"),
    }
    await perform(_test("instance"))  # writes the bytecode
    await meter.compare("start", starts)
    tests = {"plain instance": "instance", "real nodes": "nodes", "simulate": "simulation"}
    if hasattr(jepsen_like, "InProcessCluster"):
        tests["node in the process"] = "in_process"
    await meter.compare("pytest", {name: _test(test) for name, test in tests.items()}, rounds=1)


def _test(name: str) -> Load:
    return _python("-m", "pytest", "--basetemp=temporary", f"test_stock.py::test_{name}")


def _python(*arguments: str) -> Load:
    return in_sequence(lambda _: run(sys.executable, *arguments), 1)
