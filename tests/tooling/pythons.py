"""`make test-pythons`: tests raftlog on every supported Python version except the running one.

Each version gets an environment with the package installed as users install it. The newest version runs the quick tests
of `TESTS` with the newest release of every extra, and the other versions run `FEW_TESTS`. Versions that are given as
arguments run `TESTS` with their medium tests.
"""

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PLACE = ROOT / "build" / "pythons"
PIP = (sys.executable, "-m", "pip", "--quiet")
"""The running environment's pip. Installing pip into each environment would take longer than most of their tests."""
EXTRAS_TESTS = (
    "tests/raftlog/archive/files/test_store_bucket_quirks.py",
    "tests/raftlog/archive/writing/test_snapshots_key_change.py",
    "tests/statemachines/topics/links/test_json_schema.py",
)
"""Tests that, together with `tests/statemachines/sql`, use every package that an extra installs."""
TESTS = (
    "tests/raftlog/machine",  # they look into annotations, bytecode, frames and the standard library
    "tests/raftlog/checks",
    "tests/raftlog/sqlite",
    "tests/raftlog/util/test_redirect.py",
    "tests/raftlog/server/test_terminal_debugger.py",
    "tests/raftlog/upgrade",
    "tests/jepsen_like/user",
    "tests/jepsen_like/mutants/test_patching.py",
    "tests/raftlog/storage/segments/test_format.py",
    "tests/raftlog/transport",
    "tests/raftlog/client",
    "tests/statemachines/sql",
    "tests/integration/test_parsers.py",
    "tests/docs/test_django.py",
    *EXTRAS_TESTS,
)
FEW_TESTS = (
    "tests/raftlog/checks/diagnosis/test_causes.py",
    "tests/raftlog/machine/test_typed_machine.py",
    "tests/raftlog/machine/sandbox",
    "tests/raftlog/machine/tracking",
    "tests/raftlog/util/test_redirect.py",
    "tests/raftlog/server/test_terminal_debugger.py",
    "tests/jepsen_like/user/test_simulate.py::test_errors_of_the_users_code_are_reported_with_their_line",
    "tests/jepsen_like/user/test_simulate.py::test_a_command_that_writes_a_file_is_reported_and_writes_nothing",
    "tests/jepsen_like/user/test_simulate.py::test_afterwards_is_called_through_every_recovered_node",
)
FEW_TOOLS = ("attrs", "coverage", "freezegun", "gevent", "hypothesis", "pydantic", "pytest", "time-machine")
"""Name prefixes of the development tools that `FEW_TESTS` need."""
UNUSED_TOOLS = ("import-linter", "mypy", "pyarrow", "ruff", "types-")
"""Name prefixes of the large development tools that `TESTS` do not need."""


def project() -> dict:
    return tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def extras() -> list[str]:
    """Return the requirements of the user-facing extras, such as "django>=5.2"."""
    groups = project()["optional-dependencies"]
    return [each for name, group in groups.items() if name not in ("dev", "docs") for each in group]


def package_of(requirement: str) -> str:
    return re.split(r"[^\w.-]", requirement)[0]


def claimed() -> list[str]:
    """Return the Python versions in the project's classifiers, such as "3.12"."""
    classifiers = project()["classifiers"]
    return [
        each.split()[-1] for each in classifiers if each.startswith("Programming Language :: Python :: 3.")
    ]


def find_python(version: str) -> str | None:
    """Return an interpreter of this version from PATH, or install one with micromamba. Return None if both fail."""
    found = shutil.which(f"python{version}")
    # pyenv has a command for each installed version, which fails unless that version is selected.
    if found and subprocess.run([found, "--version"], capture_output=True, check=False).returncode == 0:
        return found
    if shutil.which("micromamba") is None:
        return None
    prefix = PLACE / f"conda-{version}"
    create = ["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", f"python={version}"]
    return str(prefix / "bin" / "python") if subprocess.run(create, check=False).returncode == 0 else None


def pip_install(python: Path, *requirements: str | Path) -> list[str | Path]:
    """Return the command that installs into an environment. Most modules are never imported, so none is compiled."""
    return [*PIP, "--python", python, "install", "--no-compile", *requirements]


def build_wheel() -> Path:
    """Build the package once for all versions."""
    folder = PLACE / "wheel"
    shutil.rmtree(folder, ignore_errors=True)
    subprocess.run([*PIP, "wheel", "--no-deps", "--wheel-dir", folder, ROOT], check=True)
    (wheel,) = folder.iterdir()
    return wheel


def passes(interpreter: str, version: str, wheel: Path, tests: tuple[str, ...], marks: str) -> bool:
    """Install the package in a new environment, and return whether `raftlog docs`, the demo and the tests succeed."""
    folder = PLACE / version
    python, raftlog = folder / "bin" / "python", folder / "bin" / "raftlog"
    pytest = [python, "-m", "pytest", "-q", "-m", marks]
    tools = project()["optional-dependencies"]["dev"]
    if tests == FEW_TESTS:
        tools = [each for each in tools if each.startswith(FEW_TOOLS)]
    else:
        unpinned = {package_of(each): each for each in extras()}
        tools = [unpinned.get(package_of(each), each) for each in tools if not each.startswith(UNUSED_TOOLS)]
        pytest += ["-n", "auto", "--maxprocesses", "8"]
    steps = (
        ([interpreter, "-m", "venv", "--clear", "--without-pip", folder], ROOT),
        (pip_install(python, wheel), ROOT),
        ([raftlog, "docs", "installing#python"], folder),
        ([raftlog, "demo"], folder),
        (pip_install(python, *tools), ROOT),
        ([*pytest, *tests], ROOT),
    )
    return all(subprocess.run(step, cwd=place, check=False).returncode == 0 for step, place in steps)


def main(versions: list[str]) -> int:
    """Test each version, and return exit code 1 if any fails. An unavailable version is reported and is not a
    failure.
    """
    own = f"{sys.version_info.major}.{sys.version_info.minor}"
    results, wheel = {}, build_wheel()
    for version in versions or [each for each in claimed() if each != own]:
        if interpreter := find_python(version):
            tests = TESTS if versions or version == claimed()[-1] else FEW_TESTS
            marks = "not slow and not accept" + " and not medium" * (tests == TESTS and not versions)
            results[version] = "ok" if passes(interpreter, version, wheel, tests, marks) else "FAILED"
        else:
            results[version] = f"not tested: install python{version}, or micromamba"
    print("\n".join(f"Python {version}: {result}" for version, result in results.items()))
    return int("FAILED" in results.values())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
