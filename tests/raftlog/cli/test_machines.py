"""`--machine` finds a user's module named `statemachines` and the package of that name in raftlog."""

import sys
from pathlib import Path

import pytest

from tests.support.processes import run_program

MINE = """
from raftlog import Machine, command

class Mine(Machine):
    @command
    def go(self) -> int:
        return 1
"""
FIND = """
import sys
from raftlog.cli.machines import find_machine
from raftlog.node.replay import spec_of
from raftlog.util.worker import load_machine_factory
found = find_machine(*sys.argv[1:])
spec = spec_of(found)
for name in [name for name in sys.modules if name.startswith("statemachines")]:
    del sys.modules[name]  # as in another process
made = load_machine_factory(spec)()
print(found.name, type(made).name, found.__module__)
"""


@pytest.mark.medium
@pytest.mark.parametrize(
    "files, spec, found",
    [
        ({"statemachines.py": "raise SystemExit('a script')"}, (), "KeyValue KeyValue statemachines.kv"),
        ({"statemachines/kv.py": MINE}, (), "KeyValue KeyValue statemachines.kv"),
        ({"statemachines.py": MINE}, ("statemachines.lock:Locks",), "Locks Locks statemachines.lock"),
        ({"statemachines.py": MINE}, ("statemachines:Mine",), "Mine Mine statemachines"),
        (
            {"statemachines/__init__.py": "", "statemachines/lock.py": MINE},
            ("statemachines.lock:Mine",),
            "Mine Mine statemachines.lock",
        ),
    ],
)
def test_user_modules_and_ours_named_statemachines_are_both_found(
    files: dict[str, str], spec: tuple[str, ...], found: str, tmp_path: Path
) -> None:
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(content)
    done = run_program([sys.executable, "-c", FIND, *spec], cwd=tmp_path)
    assert (done.stdout.strip(), done.stderr) == (found, "")
