"""Runs pytest in another process, as users do, with the project's plugin."""

import os
import sys
from pathlib import Path

from tests.support import ROOT
from tests.support.processes import run_program

REMOVED_VARIABLES = ("PYTEST_", "JEPSEN_LIKE_")


def run_pytest(folder: Path, *words: str) -> str:
    """What it prints when it is run in this folder."""
    (folder / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(REMOVED_VARIABLES)
    }
    # The hash seed is fixed, so that a machine that depends on it shows it every time.
    environment |= {"PYTHONPATH": str(ROOT), "PYTHONHASHSEED": "0", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    fixed = [sys.executable, "-m", "pytest", "-p", "jepsen_like.pytest_plugin", "-p", "no:cacheprovider"]
    done = run_program([*fixed, *words], cwd=folder, env=environment)
    return done.stdout + done.stderr
