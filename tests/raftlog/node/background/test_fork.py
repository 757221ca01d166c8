"""`ProcessForker`: the child closes the descriptors that it inherits, without trying every possible number."""

import fcntl
import logging
import os
import signal
import sys
import threading
from pathlib import Path

import pytest

from raftlog.node.background.fork import ForkFailed, ProcessForker
from raftlog.util.process import process_limits


@pytest.mark.parametrize("has_proc", [True, False])
async def test_the_child_closes_the_highest_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_proc: bool
) -> None:
    if not has_proc:
        monkeypatch.setattr(process_limits, "_DESCRIPTORS", tmp_path / "missing")
    with Path(__file__).open("rb") as file:
        highest = fcntl.fcntl(file, fcntl.F_DUPFD, 200)
    forker = ProcessForker()
    try:
        with pytest.raises(ForkFailed, match="Bad file descriptor"):
            await forker.begin(lambda: os.read(highest, 1))
    finally:
        forker.close()
        os.close(highest)


async def test_the_child_tries_no_number_above_its_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("9", "123"):
        (tmp_path / name).touch()
    ends: list[int] = []
    monkeypatch.setattr(process_limits, "_DESCRIPTORS", tmp_path)
    monkeypatch.setattr(os, "closerange", lambda _, end: ends.append(end))
    forker = ProcessForker()
    try:
        assert await forker.begin(lambda: b"%d" % ends[-1]) == b"124"
    finally:
        forker.close()


async def test_half_a_result_is_a_failure() -> None:
    forker, killed = ProcessForker(), threading.Event()
    forker._waiting.submit(killed.wait)  # nobody reads the pipe, so the child blocks within its result

    def work() -> bytes:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        return bytes(4 << 20)

    try:
        result = forker.begin(work)
        os.waitid(os.P_PID, *forker._children, os.WEXITED | os.WNOWAIT)
        killed.set()
        with pytest.raises(ForkFailed, match="was killed"):
            await result
    finally:
        killed.set()
        forker.close()


async def test_the_child_prints_and_logs_to_nowhere(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    def work() -> bytes:
        with (tmp_path / "new").open("w"):
            for stream in (sys.stdout, sys.stderr, sys.__stdout__, inherited):
                print("noise", file=stream, flush=True)
            os.write(2, b"noise")
            logger = logging.getLogger("fork")
            logger.addHandler(logging.FileHandler(tmp_path / "log"))
            logger.critical("noise")
        return sys.stdin.read().encode() + b"done"

    forker = ProcessForker()
    try:
        with (tmp_path / "old").open("w") as inherited:
            assert await forker.begin(work) == b"done"
    finally:
        forker.close()
    assert {*capfd.readouterr(), *((tmp_path / name).read_text() for name in ("old", "new", "log"))} == {""}
