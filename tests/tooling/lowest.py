"""Tests raftlog with the lowest version of each dependency and extra that pyproject.toml allows.

The argument names the interpreter for the tests.
"""

import subprocess
import sys
import tomllib
from pathlib import Path

from pythons import EXTRAS_TESTS, extras, pip_install

ROOT = Path(__file__).resolve().parents[2]
PLACE = ROOT / "build" / "lowest"
TOOLS = ("hypothesis", "pytest-", "pyyaml")
"""Name prefixes of the development tools that `TESTS` need. Pip chooses the versions of their dependencies."""
TESTS = (
    "tests/integration/test_parsers.py",
    "tests/raftlog/transport",
    "tests/raftlog/machine/test_typed_machine.py",
    "tests/raftlog/cli/test_bad_input.py",
    "tests/raftlog/cli/commands/test_serve_config.py",
    "tests/raftlog/server/http",
    "tests/statemachines/sql/django/test_operations.py",
    "tests/statemachines/sql/test_sqlalchemy_dialect.py",
    # CI runs the other suites on conda-forge's Python, which has a newer SQLite and lacks some calls of Linux.
    "tests/raftlog/sqlite",
    "tests/raftlog/util/worker",
    "tests/statemachines/topics/test_machine.py",
    *EXTRAS_TESTS,
)


def requirements() -> list[str]:
    """Return every dependency and extra pinned to its lower bound, and the test tools."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    tools = [tool for tool in project["optional-dependencies"]["dev"] if tool.startswith(TOOLS)]
    return [each.replace(">=", "==") for each in project["dependencies"] + extras()] + tools


def main(interpreter: str) -> int:
    """Install the lowest versions, run the demo and the tests, and return the exit code."""
    python = PLACE / "bin" / "python"
    subprocess.run([interpreter, "-m", "venv", "--clear", "--without-pip", PLACE], check=True)
    subprocess.run(pip_install(python, ROOT, *requirements()), cwd=ROOT, check=True)
    job = subprocess.run([python, "-m", "raftlog", "demo"], cwd=ROOT, check=False).returncode
    chosen = ["-n", "auto", "--maxprocesses", "8", "-m", "not slow and not accept", *TESTS]
    return job or subprocess.run([python, "-m", "pytest", *chosen], cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
