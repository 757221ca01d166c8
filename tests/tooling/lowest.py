"""Installs raftlog as users do, and tests it with the lowest allowed version of each dependency and extra.

The argument names the interpreter for the tests.
"""

import subprocess
import sys
import tomllib
from pathlib import Path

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
    "tests/raftlog/sql",
    "tests/raftlog/util/worker",
    "tests/statemachines/topics/test_machine.py",
    "tests/raftlog/recovery/archive/files/test_store_bucket_quirks.py",
    "tests/raftlog/recovery/archive/writing/test_snapshots_key_change.py",
    "tests/statemachines/topics/links/test_json_schema.py",
)


def requirements() -> list[str]:
    """Return every dependency and extra pinned to its lower bound, and the test tools."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    groups = project["optional-dependencies"]
    tools = [tool for tool in groups["dev"] if tool.startswith(TOOLS)]
    extras = [each for name, group in groups.items() if name not in ("dev", "docs") for each in group]
    return [each.replace(">=", "==") for each in project["dependencies"] + extras] + tools


def main(interpreter: str) -> int:
    """Install the lowest versions, run the demo and the tests, and return the exit code."""
    python = PLACE / "bin" / "python"
    subprocess.run([interpreter, "-m", "venv", "--clear", "--without-pip", PLACE], check=True)
    # Most modules are never imported, so none is compiled.
    install = [sys.executable, "-m", "pip", "--quiet", "--python", python, "install", "--no-compile"]
    subprocess.run([*install, ROOT, *requirements()], cwd=ROOT, check=True)
    job = subprocess.run([python, "-m", "raftlog", "demo"], cwd=ROOT, check=False).returncode
    chosen = ["-n", "auto", "--maxprocesses", "8", "-m", "not slow and not accept", *TESTS]
    return job or subprocess.run([python, "-m", "pytest", *chosen], cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
