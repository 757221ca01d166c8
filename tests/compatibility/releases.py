"""Runs programs with the code of this release, or with that of the previous release from git's history."""

import io
import os
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import pytest

import raftlog
from raftlog.core.versions import LEVEL
from tests.support import ROOT
from tests.support.processes import run_program

PREVIOUS_COMMIT = "47c6a5659c3b47c89d0fdad47cf674b349c1d0b1"
"""The commit of the previous release. CONTRIBUTING.md says when to change it."""

_PACKAGES = ("raftlog", "statemachines", "jepsen_like")


@dataclass(frozen=True)
class Release:
    """A source tree of raftlog. All releases use the dependencies of this environment."""

    source: Path
    version: str
    level: int

    def start(self, *arguments: str, output: IO[bytes]) -> subprocess.Popen[bytes]:
        """Start Python with this release's packages, and with a pipe as its standard input."""
        return subprocess.Popen(
            [sys.executable, "-P", *arguments],
            env=_environment(self.source),
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
        )

    def raftlog(self, *arguments: str) -> str:
        """Run this release's `raftlog` command, which must succeed, and return its output."""
        return _run_python(self.source, "-m", "raftlog", *arguments)


THIS_RELEASE = Release(ROOT, raftlog.__version__, LEVEL)


def extract_previous_release(directory: Path, commit: str = PREVIOUS_COMMIT) -> Release:
    """Extract an earlier release into `directory`. Skip the test if the history lacks that release."""
    if not _has_commit(commit):
        pytest.skip(
            f"an earlier release, commit {commit[:7]}, is missing: this test needs a full git clone, "
            "not a shallow clone or a source archive"
        )
    packed = subprocess.check_output(["git", "archive", "--format=zip", commit, *_PACKAGES], cwd=ROOT)
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        archive.extractall(directory)
    program = "import raftlog, raftlog.core.versions as v; print(raftlog.__version__, v.LEVEL, v.__file__, sep='\\n')"
    version, level, file = _run_python(directory, "-c", program).splitlines()
    assert Path(file).is_relative_to(directory), "the installed package hides the previous release"
    return Release(directory, version, int(level))


def _has_commit(commit: str) -> bool:
    if not (ROOT / ".git").exists():
        return False
    command = ["git", "rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    # Only exit code 1 means that the commit is missing. Other failures of git must not become a skip.
    assert done.returncode in (0, 1), done.stderr
    return done.returncode == 0


def _run_python(source: Path, *arguments: str) -> str:
    done = run_program([sys.executable, "-P", *arguments], env=_environment(source), stdin=subprocess.DEVNULL)
    assert done.returncode == 0, f"{' '.join(arguments)}: {done.stdout}{done.stderr}"
    return done.stdout


def _environment(source: Path) -> dict[str, str]:
    # The checkout comes second, and supplies only `tests`. Python's -P keeps the working directory out of the path.
    return {**os.environ, "PYTHONPATH": os.pathsep.join((str(source), str(ROOT)))}
