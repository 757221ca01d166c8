"""An environment runs the release that was installed in it."""

from pathlib import Path
from typing import get_args

import pytest

from jepsen_like.real.releases.environment import install, variables
from jepsen_like.real.releases.plan import Place, Release
from tests.support.processes import run_program

BOOK = """
from importlib.metadata import version
from shop.ledger import Ledger
ledger = Ledger()
ledger.credit("ada", "a", amount_8=5, parameter_7=9)
[entry] = ledger.recent("ada")
print(entry.tariff, entry.options, entry.mark_6, entry.amount_8, version("python-taxes"))
"""


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.new_interpreters
@pytest.mark.parametrize("code", [2, 7])
def test_every_part_of_a_release_reaches_the_results(tmp_path: Path, code: int) -> None:
    renames = tuple((place, number) for number in (4, 8) for place in get_args(Place))
    release = Release(code=code, library=3, data=4, setting=5, marks=(6,), options=(7,), renames=renames)
    install(release, environment := tmp_path / "environment")
    command = [environment / "bin/python", "-c", BOOK]
    done = run_program(command, cwd=tmp_path, env=variables(release, environment))
    assert (done.stdout, done.stderr) == (f"({code}, 3, 4, 5) {{'parameter_7': 9}} 1 5 3.0\n", "")
