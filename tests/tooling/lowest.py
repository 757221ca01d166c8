"""Tests raftlog with the lowest version of each dependency and extra that pyproject.toml allows."""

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
    *EXTRAS_TESTS,
)


def requirements() -> list[str]:
    """Return every dependency and extra pinned to its lower bound, and the test tools."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    tools = [tool for tool in project["optional-dependencies"]["dev"] if tool.startswith(TOOLS)]
    return [each.replace(">=", "==") for each in project["dependencies"] + extras()] + tools


def main() -> int:
    """Install the lowest versions, run the demo and the tests, and return the exit code."""
    python = PLACE / "bin" / "python"
    subprocess.run([sys.executable, "-m", "venv", "--clear", "--upgrade-deps", PLACE], check=True)
    subprocess.run(pip_install(python, ROOT, *requirements()), cwd=ROOT, check=True)
    job = subprocess.run([python, "-m", "raftlog", "demo"], cwd=ROOT, check=False).returncode
    chosen = ["-n", "auto", "--maxprocesses", "8", "-m", "not slow and not accept", *TESTS]
    return job or subprocess.run([python, "-m", "pytest", *chosen], cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
