"""An environment runs the release that was installed in it."""

import subprocess
from pathlib import Path

import pytest

from jepsen_like.real.releases.environment import install, variables
from jepsen_like.real.releases.plan import Release

BOOK = """
from importlib.metadata import version
from shop.ledger import Ledger
ledger = Ledger()
ledger.credit("ada", "a", 5, parameter_7=9)
[entry] = ledger.recent("ada")
print(entry.tariff, entry.options, entry.mark_6, version("python-taxes"))
"""


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.new_interpreters
def test_every_part_of_a_release_reaches_the_results(tmp_path: Path) -> None:
    release = Release(code=2, library=3, data=4, setting=5, marks=(6,), options=(7,))
    install(release, tmp_path)
    command = [tmp_path / "bin/python", "-c", BOOK]
    done = subprocess.run(
        command,
        env=variables(release, tmp_path),
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.stdout, done.stderr) == ("(2, 3, 4, 5) {'parameter_7': 9} 1 3.0\n", "")
