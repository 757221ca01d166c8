"""Real nodes deploy a release in whose environment the old code cannot run."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, RunningNode, raftlog, running_node, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]

SOURCE = """
from {library} import RATE
from raftlog import Machine, command

class Points(Machine):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += RATE
        return self.total
"""
LIBRARY = """
import time
from raftlog.machine.applying.applier import Applier

RATE = {rate}

# A restore lasts for several heartbeats, as that of a large state does.
rebuild = Applier.rebuild
Applier.rebuild = lambda *args, **options: time.sleep(0.3) or rebuild(*args, **options)
"""


class Hosts(ExitStack):
    """Nodes that begin with the library `old_rates`. Each release has only its own library."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder = folder
        self.nodes: dict[int, RunningNode] = {}
        self.addresses: dict[int, str] = {}

    def form(self, count: int) -> None:
        for number in range(count):
            self.start(number, "old_rates", rate=1)
        assert raftlog("init", *self.addresses.values()).code == 0
        for node in self.nodes.values():
            node.event("serving")

    def start(self, number: int, library: str, *flags: str, rate: int) -> RunningNode:
        if number in self.nodes:
            self.nodes[number].process.kill()
            self.nodes[number].end()
        release = self._folder / f"{library}-{number}"
        (packages := release / "site-packages").mkdir(parents=True)
        (packages / f"{library}.py").write_text(LIBRARY.format(rate=rate))
        (release / "points.py").write_text(SOURCE.format(library=library))
        flags += "--name", f"n{number}", "--listen", self.addresses.get(number, "127.0.0.1:0")
        flags += "--machine", "points:Points", "--accept-code", "results"
        node = self.nodes[number] = self.enter_context(
            running_node(self._folder / f"n{number}", *flags, environ={"PYTHONPATH": f"{release}:{packages}"})
        )
        self.addresses[number] = str(node.event("listening")["address"])
        return node

    def add(self) -> int:
        output = succeed("call", "add", "--node", self.addresses[0], "--timeout", str(TIMEOUT))
        return int(output)

    def have_logged(self, text: str) -> bool:
        return any(text in line for node in self.nodes.values() for line in node.lines)


def test_a_lone_node_serves_once_its_replay_is_accepted(tmp_path):
    with Hosts(tmp_path) as hosts:
        hosts.form(1)
        assert hosts.add() == 1
        node = hosts.start(0, "new_rates", rate=10)
        node.event("no node can run the code in force")
        assert raftlog("accept", "--node", hosts.addresses[0]).code == 0
        node.event("serving")
        assert hosts.add() == 20


def test_nodes_that_fetch_the_state_switch_at_the_first_attempt(tmp_path):
    with Hosts(tmp_path) as hosts:
        hosts.form(3)
        assert hosts.add() == 1
        for number in (1, 2):
            hosts.start(number, "new_rates", rate=10).event("its new code can take over")
        wait_until(lambda: hosts.have_logged("its code is in force") or hosts.have_logged("too few nodes"))
        assert not hosts.have_logged("too few nodes")
        assert hosts.add() == 11
