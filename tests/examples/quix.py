"""Installs Quix Streams for `examples/windowed_count`, as that example's README does."""

import shutil
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.processes import program_output, run_program

PYTHON = "python3.14"


def require_python() -> None:
    if shutil.which(PYTHON) is None or run_program([PYTHON, "--version"]).returncode:
        pytest.skip(f"needs {PYTHON} for Quix Streams")


def install_quix(folder: Path) -> Path:
    """Create the environment `.quix` in a folder, and return its interpreter."""
    require_python()
    program_output([PYTHON, "-m", "venv", folder / ".quix"])
    python, requirements = (
        folder / ".quix/bin/python",
        ROOT / "examples/windowed_count/requirements-count.txt",
    )
    program_output([python, "-m", "pip", "install", "-q", "-r", requirements], timeout=None)
    return python
