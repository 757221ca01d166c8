"""`raftlog archive` as a process, beside real nodes."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support import ROOT
from tests.support.polling import wait_until


@contextmanager
def archiver(log: Path, *arguments: str | Path) -> Iterator[subprocess.Popen]:
    """It has a snapshot when the block begins, and must end well when it is told to."""
    command = [sys.executable, "-m", "raftlog", "archive", *map(str, arguments)]
    with log.open("wb") as errors, subprocess.Popen(command, stderr=errors, cwd=ROOT) as process:
        try:
            wait_until(lambda: process.poll() is not None or "a snapshot at" in log.read_text(), interval=0.2)
            assert process.poll() is None, log.read_text()
            yield process
        finally:
            process.terminate()
    assert process.returncode == 0, log.read_text()
