"""What a developer sees of a class on a local cluster without a terminal, and what production keeps from callers."""

import pytest

from raftlog.util.first_run import OUTPUT_VARIABLE
from tests.support.developer import Developer
from tests.support.processes import initialise_cluster, raftlog, running_node

pytestmark = [pytest.mark.real, pytest.mark.slow]

NOISY = """\
import json, logging, sys
from dataclasses import dataclass
from datetime import timedelta
from raftlog import Context, Machine, command, handler, query

@dataclass
class Rang:
    count: int

class Bell(Machine, emits=[Rang]):
    count: int = 0

    @command
    def ring(self, context: Context) -> int:
        self.count += 1
        print("ringing", self.count)
        logging.getLogger("bell").warning("loud %d", self.count)
        breakpoint()
        import pdb; pdb.set_trace()
        context.emit(Rang(self.count))
        context.call_after(timedelta(milliseconds=1), self.fade)
        return self.count

    @command
    def fade(self) -> None:
        self.count -= self.volume

    @command
    def ask(self) -> str:
        return input()

    @query
    def parse(self) -> int:
        print("parsing", file=sys.stderr)
        return json.loads("secret")

@handler(Bell)
async def announce(event: Rang) -> None:
    print("announcing", event.count)
    if event.count == 2:
        raise OSError("no speaker")
"""


def test_each_print_and_exception_is_shown_once_and_not_again_in_a_replay(tmp_path) -> None:
    (tmp_path / "bell.py").write_text(NOISY)
    with Developer(tmp_path, "--machine", "bell:Bell") as first:
        assert first.call("ring") == 1
        assert f"Expecting value: line 1 column 1 (char 0) ({tmp_path.name}/bell.py line 35)" in first.call(
            "parse"
        )
        assert "a command must not wait for input" in first.call("ask")
        first.wait_for("announcing 1", "Bell.fade failed in a timer")
    once = ("ringing 1\n", "WARNING bell: loud 1\n", "parsing\n", "announcing 1\n", "no attribute 'volume'")
    skipped = ("skipped the breakpoint in bell.py line 18", "skipped the breakpoint in bell.py line 19")
    assert [text for text in (*once, *skipped) if first.shown.count(text) != 1] == [], first.shown
    assert "raftlog/" not in first.shown.partition("ringing")[2]

    # The class moves, which is a deployment that replays the first command in a helper.
    (tmp_path / "bell.py").rename(tmp_path / "chime.py")
    with Developer(tmp_path, "--machine", "chime:Bell", "--accept-code", "results") as second:
        assert second.call("ring") == 2
        second.wait_for("the handler announce failed", "OSError: no speaker")
    assert "ringing 1" not in second.shown
    assert second.shown.count("ringing 2") == 1


def test_production_keeps_exceptions_from_callers_and_skips_breakpoints(tmp_path, monkeypatch) -> None:
    monkeypatch.delenv(OUTPUT_VARIABLE, raising=False)
    (tmp_path / "bell.py").write_text(NOISY)
    with running_node(
        tmp_path / "n1", "--machine", "bell:Bell", environ={"PYTHONPATH": str(tmp_path)}
    ) as node:
        initialise_cluster(node)
        address = str(node.event("listening")["address"])
        assert raftlog("call", "ring", "--node", address).out == "1\n"
        node.event("skipped the breakpoint in bell.py line 18")
        assert raftlog("call", "parse", "--node", address).error.endswith("the nodes' logs say how")
        node.event("Bell.parse raised JSONDecodeError")
