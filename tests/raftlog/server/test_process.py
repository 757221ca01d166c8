"""`raftlog serve` as a process: signals, the end of its parent, and how it reports fatal errors."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from raftlog.pb import client_pb2
from raftlog.server.process import describe_failure, first_cause
from raftlog.storage import DiskError
from tests.raftlog.server.unary_calls import call
from tests.support import ROOT
from tests.support.processes import TIMEOUT, initialise_cluster, raftlog, running_node

pytestmark = pytest.mark.real


@pytest.mark.medium
def test_without_a_terminal_sighup_is_ignored_and_sigint_stops_cleanly(tmp_path: Path) -> None:
    with running_node(tmp_path / "n1", "--name", "left") as server:
        initialise_cluster(server)
        server.process.send_signal(signal.SIGHUP)
        server.event("ignored SIGHUP")
        server.process.send_signal(signal.SIGINT)
        assert server.end() == 0
        assert server.event("stopping")["name"] == "left"
        assert not [line for line in server.lines if not line.startswith("{")]
    assert raftlog("log", "verify", tmp_path / "n1").out.endswith("sound\n")


@pytest.mark.medium
def test_closing_the_terminal_stops_the_node(tmp_path: Path) -> None:
    ours, theirs = os.openpty()
    with open(ours, "rb", buffering=0) as terminal:
        flags = ["--data-dir", tmp_path, "--listen", "127.0.0.1:0"]
        command = [sys.executable, "-m", "raftlog", "serve", *flags]
        process = subprocess.Popen(command, cwd=ROOT, stderr=theirs, start_new_session=True)
        try:
            os.close(theirs)
            message = b""
            while b"listening" not in message:
                message += terminal.read(4096)
            terminal.close()
            process.send_signal(signal.SIGHUP)
            assert process.wait(TIMEOUT) == 0
        finally:
            process.kill()
            process.wait()


@pytest.mark.medium
def test_the_end_of_the_parent_process_stops_the_node_cleanly(tmp_path: Path) -> None:
    with running_node(tmp_path / "n1") as server:
        initialise_cluster(server)
        server.process.stdin.close()
        assert server.end() == 0


@pytest.mark.medium
def test_a_second_signal_ends_the_process_at_once(tmp_path: Path) -> None:
    with running_node(tmp_path / "n1") as server:
        server.event("listening")
        os.kill(server.process.pid, signal.SIGSTOP)  # so that both have come before either is heard
        server.process.send_signal(signal.SIGINT)
        server.process.send_signal(signal.SIGTERM)
        os.kill(server.process.pid, signal.SIGCONT)
        assert server.end() in (128 + signal.SIGINT, 128 + signal.SIGTERM)


@pytest.mark.medium
def test_a_signal_that_comes_while_another_is_handled_counts_once(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "from signal import *\nsignal(SIGUSR1, lambda *_: raise_signal(SIGTERM))"
    )
    with running_node(tmp_path / "n1", environ={"PYTHONPATH": str(tmp_path)}) as server:
        server.event("listening")
        time.sleep(0.2)  # only a loop that sleeps meets the two at that moment
        server.process.send_signal(signal.SIGUSR1)
        assert server.end() == 0


@pytest.mark.medium
def test_a_failed_sync_ends_the_process_with_one_error_sentence(tmp_path: Path) -> None:
    with running_node(
        tmp_path / "n1", "--disk-factory", "tests.raftlog.server.failing_disks:FailingDisk"
    ) as server:
        address = str(server.event("listening")["address"])
        (tmp_path / "n1" / "break").touch()
        refused = raftlog("init", address)
        assert refused.code == 3
        assert refused.error.startswith(f"{address} rejected the request: 0000000000000001.seg.new: ")
        assert "the sync failed (EIO)" in refused.error
        (tmp_path / "n1" / "break").unlink()
        initialise_cluster(server)
        # An empty file would fail the node's own writes too, so the file appears with its contents.
        (tmp_path / "break").write_bytes(b"unlucky")
        (tmp_path / "break").rename(tmp_path / "n1" / "break")
        reply = asyncio.run(call(address, "put", "key", "unlucky"))
        assert reply.outcome == client_pb2.OUTCOME_UNKNOWN
        assert server.end() == 6
        words = [line for line in server.lines if not line.startswith("{")]
    assert len(words) == 1
    assert words[0].startswith("raftlog: 0000000000000001.seg: the sync failed (EIO)")
    assert "The node has stopped: check its disk, then start it again" in words[0]


def test_an_error_with_an_outside_cause_is_reported_first_and_a_defect_with_its_place() -> None:
    disk = DiskError("the disk is gone")
    group = BaseExceptionGroup("", [AssertionError("x"), BaseExceptionGroup("", [disk])])
    assert first_cause(group) is disk
    assert describe_failure(disk) == "the disk is gone"
    try:
        raise AssertionError("5 is not 6")
    except AssertionError as error:
        message = describe_failure(error)
    assert message.startswith(
        "the server stopped because of a defect: AssertionError: 5 is not 6 (server/test_process.py line "
    )
