"""Loading a state machine that is named as `module:Class`, and the errors for wrong names."""

import re
import sys
from pathlib import Path

import pytest

import statemachines
from raftlog.server import BadMachine, load_machine
from statemachines.counter import Counter
from tests.support import ROOT

MODULE = """
from raftlog import Machine, StateMachine, command

class Good(Machine):
    @command
    def go(self) -> None: ...

class Needy(Machine):
    def __init__(self, size: int) -> None: ...

class Lost(Machine):
    def __init__(self) -> None:
        self.stock = {"tea": 1}

class Wrong(Machine):
    stock: list[int] = ("1",)

class Raising(Machine):
    def __init__(self) -> None:
        raise RuntimeError("no config")

class Half(StateMachine):
    name = "half"

class Outer:
    class Inner(Good): ...

number = 7
"""
STARTS_NODES = """
import asyncio
from pathlib import Path
from raftlog.admin.local_cluster import LocalCluster
from spec_good import Good

async def main():
    async with LocalCluster(Path(__file__).parent / "demo", machine="spec_starts:Good"):
        pass

asyncio.run(main())
"""
CALLS = """
from raftlog import BlockingClient
from spec_good import Good

with BlockingClient(["127.0.0.1:1"], deadline=1) as client:
    client.call(Good.go)
"""
RUNS = "importing this script runs it: put what it does below `if __name__ == '__main__':`"


@pytest.fixture(autouse=True)
def modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "spec_good.py").write_text(MODULE)
    (tmp_path / "spec_needs.py").write_text("import not_installed_anywhere")
    (tmp_path / "spec_broken.py").write_text("1 / 0")
    (tmp_path / "spec_syntax.py").write_text("class Bad(:")
    (tmp_path / "spec_starts.py").write_text(STARTS_NODES)
    (tmp_path / "spec_calls.py").write_text(CALLS)
    (tmp_path / "spec_script.py").write_text("raise SystemExit(3)")
    (tmp_path / "spec_refused.py").write_text(
        "from raftlog import Machine, command\n"
        "class Bad(Machine):\n    @command\n    def go(self, number: complex) -> None: ...\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    for name in [name for name in sys.modules if name.startswith("spec_")]:
        del sys.modules[name]


def test_a_class_is_found_in_its_module_and_inside_other_classes() -> None:
    assert load_machine("statemachines.counter:Counter") is Counter
    assert load_machine("spec_good:Outer.Inner").__name__ == "Inner"


def test_every_bundled_machine_is_documented_and_loads() -> None:
    page = (ROOT / "docs/state-machines.md").read_text(encoding="utf-8")
    listed = re.findall(r"^- `(statemachines\.\w+:\w+)`: ", page, re.MULTILINE)
    assert len({load_machine(spec).name for spec in listed}) == len(listed)
    others = {"__init__", "cli_arguments", "console", "conversions"}
    shipped = Path(statemachines.__path__[0])
    modules = {path.stem for path in shipped.glob("*.py") if not path.stem.startswith("kv_")} - others
    modules |= {path.parent.name for path in shipped.glob("*/machine.py")} | {"kv"}
    assert {spec.split(":")[0].removeprefix("statemachines.") for spec in listed} == modules


@pytest.mark.medium
@pytest.mark.parametrize(
    "spec, message",
    [
        ("counter", "not written as module:Class"),
        (":Counter", "not written as module:Class"),
        ("spec_good:", "not written as module:Class"),
        ("spec_absent:Good", "no module 'spec_absent'"),
        ("statemachines.absent:Good", "no module 'statemachines.absent'"),
        ("spec_needs:Good", "needs 'not_installed_anywhere', which is not installed"),
        ("spec_broken:Good", "failed to load: ZeroDivisionError"),
        ("spec_refused:Bad", "complex"),
        ("spec_good:Gooood", "has no 'Gooood'; it has: Good, Half, Lost, Needy, Raising, Wrong"),
        ("spec_good:number", "is not a state machine"),
        ("spec_good:Outer", "is not a state machine"),
        ("spec_good:Needy", "cannot be created without arguments, and its __init__ requires size"),
        ("spec_good:Lost", "Lost.stock is set but not annotated in the class body"),
        ("spec_good:Lost", "write `stock: dict[str, int]` there"),
        ("spec_good:Wrong", "`$.stock[0]`: the attribute's annotation does not allow its initial value"),
        ("spec_good:Raising", "its __init__ raised RuntimeError: no config"),
        ("spec_good.py:Good", "names a file: write its module as in an import, spec_good:Good"),
        ("./some/shop.py:Good", "some.shop:Good"),
        ("spec_syntax:Bad", "SyntaxError: invalid syntax (spec_syntax.py, line 1)"),
        ("spec_script:Bad", "failed to load: SystemExit: 3"),
        ("spec_calls:Good", RUNS),
        ("spec_starts:Good", RUNS),
        ("spec_good:Half", "does not define apply, capture"),
    ],
)
def test_a_class_that_cannot_be_served_is_refused_in_one_sentence(spec: str, message: str) -> None:
    with pytest.raises(BadMachine) as refused:
        load_machine(spec)
    assert message in str(refused.value)
    assert "\n" not in str(refused.value)
