"""Runs the tests of some examples. `make accept` runs the others, and each README in an empty environment."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.examples import quix
from tests.jepsen_like.user.pytest_subprocess import REMOVED_VARIABLES
from tests.support import ROOT
from tests.support.seeds import sampled

EXAMPLES = sorted(each.parent.name for each in (ROOT / "examples").glob("*/pytest.ini"))
SAMPLE = ["etcd", "orders", "sqlalchemy_orders", "web_service"]
START_SECONDS = 120
_READY = re.compile(r"Ctrl-C|CTRL\+C|stands by|processing incoming messages")
"""What the programs that run until Ctrl-C print once they serve."""


def copy_of(example: str, folder: Path) -> Path:
    return shutil.copytree(
        ROOT / "examples" / example, folder / example, ignore=shutil.ignore_patterns(".*", "demo")
    )


def plain_environment() -> dict[str, str]:
    removed = (*REMOVED_VARIABLES, "PYTHONPATH", "VIRTUAL_ENV", "RAFTLOG_")
    return {name: value for name, value in os.environ.items() if not name.startswith(removed)}


def test_every_folder_is_listed_and_has_its_test() -> None:
    folders = sorted(each.parent.name for each in (ROOT / "examples").glob("*/README.md"))
    assert (
        sorted(re.findall(r"\]\((\w+)/README.md\)", (ROOT / "examples" / "README.md").read_text())) == folders
    )
    assert sorted([*EXAMPLES, "moving_out", "pysyncobj"]) == folders
    for page in (ROOT / "examples").glob("*/README.md"):
        for target in re.findall(r"\]\((\.[^)#]+)", page.read_text()):
            assert (page.parent / target).exists(), f"{page} leads to {target}"


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("example", sampled(EXAMPLES, SAMPLE))
def test_its_own_test_passes(example: str, tmp_path: Path) -> None:
    folder, environment = copy_of(example, tmp_path), plain_environment()
    if example == "windowed_count":
        quix.install_quix(folder)
    command = [sys.executable, "-m", "pytest", "-q", "-rs", "--tb=short", f"--basetemp={tmp_path / 'run'}"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    if "needs Node.js" in done.stdout:
        pytest.skip("a part of the example needs Node.js")
    assert "skipped" not in done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    subprocess.run([sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", folder, ROOT], check=True)
    return next(folder.glob("*.whl"))


@contextmanager
def terminal(line: str, folder: Path, log: Path):
    """Runs a command in the background, and ends it with Ctrl-C."""
    with log.open("w") as file:
        process = subprocess.Popen(
            ["bash", "-c", f"source .venv/bin/activate && exec {line}"],
            cwd=folder,
            env=plain_environment(),
            stdout=file,
            stderr=file,
            process_group=0,
        )
    try:
        ends = time.monotonic() + START_SECONDS
        while not _READY.search(log.read_text()):
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < ends, log.read_text()
            time.sleep(0.1)
        yield
        assert process.poll() is None, log.read_text()
    finally:
        process.send_signal(signal.SIGINT)
        try:
            process.wait(START_SECONDS)
        finally:
            process.kill()


@pytest.mark.real
@pytest.mark.accept
@pytest.mark.parametrize("example", EXAMPLES)
def test_its_readme_works_from_a_wheel_in_an_empty_environment(
    example: str, wheel: Path, tmp_path: Path
) -> None:
    """On the ports that the README names, which must be free."""
    if any((ROOT / "examples" / example).glob("*.mjs")) and shutil.which("node") is None:
        pytest.skip("needs Node.js")
    if example == "windowed_count":
        quix.require_python()
    folder = copy_of(example, tmp_path)
    blocks = re.findall(r"^```sh\n(.*?)^```$", (folder / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    first, *lines = "".join(blocks).replace("pip install ../..", f"pip install {wheel}").splitlines()
    subprocess.run(["bash", "-c", first], cwd=folder, env=plain_environment(), check=True)
    with ExitStack() as terminals:
        for number, line in enumerate(lines):
            if line.endswith("# runs until Ctrl-C"):
                terminals.enter_context(terminal(line, folder, tmp_path / f"{number}.log"))
                continue
            command = ["bash", "-c", f"source .venv/bin/activate && {line}"]
            done = subprocess.run(
                command, cwd=folder, env=plain_environment(), capture_output=True, text=True, check=False
            )
            sys.stdout.write(f"$ {line}\n{done.stdout[-600:]}\n")
            assert done.returncode == 0, done.stdout + done.stderr
            for promised in filter(None, line.partition("# prints ")[2].split(" and ")):
                assert promised in " ".join(done.stdout.split())
