"""The guard alone, driven through its socket: leftover processes, deadlines, and systems without a subreaper."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest

from statemachines.held import guard
from statemachines.held.lease_keeper import boot_time
from tests.support.processes import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.linux]

NEEDS_PS = pytest.mark.skipif(not shutil.which("/bin/ps"), reason="ps is not installed")
LEAVE_DAEMON = "setsid sh -c 'echo $$; exec sleep 1000' &"


class Guarded:
    """A shell script that runs under a guard."""

    def __init__(self, process: "subprocess.Popen[str]", link: socket.socket) -> None:
        self.process, self.link = process, link

    def send(self, line: str) -> None:
        self.link.sendall(f"{line}\n".encode())

    def receive(self) -> str:
        line = b""
        while (byte := self.link.recv(1)) not in (b"\n", b""):
            line += byte
        return line.decode()


@contextmanager
def guarded(
    script: str, *, linux: bool = True, stderr: int = subprocess.PIPE, **options: Any
) -> Iterator[Guarded]:
    program = f"""
import sys; sys.path.append({os.path.dirname(guard.__file__)!r})
import guard
guard._IS_LINUX, guard.STOP_LINGER, guard._QUIET_SECONDS = {linux}, 0, {options.pop("quiet", TIMEOUT)}
guard.main(*sys.argv[1:])
"""
    link, theirs = socket.socketpair()
    link.settimeout(TIMEOUT)
    encoded = json.dumps(guard.Options(**{"deadline": boot_time() + 9999, "grace": 1000} | options))
    command = [sys.executable, "-ISB", "-c", program, str(theirs.fileno()), encoded, "sh", "-c", script]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": stderr}
    with subprocess.Popen(command, pass_fds=[theirs.fileno()], text=True, **pipes) as process, link:
        theirs.close()
        job = Guarded(process, link)
        assert job.receive().startswith("forked")
        with suppress(BrokenPipeError):
            job.send("start")
        yield job


@pytest.mark.medium
@pytest.mark.parametrize("linux", [True, pytest.param(False, marks=NEEDS_PS)])
def test_a_leftover_process_is_waited_for(linux: bool) -> None:
    with guarded("exec 3<&0; setsid head -1 <&3 & exit 3", linux=linux, quiet=0) as job:
        assert "keeping the lock for" in job.process.stderr.readline()
        assert job.receive().startswith("leftovers ")
        assert job.process.communicate("finished\n", TIMEOUT)[0] == "finished\n"
        assert job.receive() == "ended 3"


def test_a_signal_without_a_name_is_passed_on_to_a_leftover_process() -> None:
    number = signal.SIGRTMIN + 3
    with guarded(LEAVE_DAEMON, quiet=0) as job:
        assert "keeping the lock for" in job.process.stderr.readline()
        job.process.stdout.readline()
        assert job.receive().startswith("leftovers ")
        job.send(f"signal {number}")
        assert f"passed signal {number} on to" in job.process.stderr.readline()
        assert job.receive() == "ended 0"


def test_close_leaves_a_daemon_running() -> None:
    with guarded("exec 3<&0; setsid head -1 <&3 &", close=True) as job:
        assert job.receive() == "ended 0"
        assert job.process.communicate("alive\n", TIMEOUT) == ("alive\n", "")


@pytest.mark.medium
@pytest.mark.parametrize(
    "options, stop, trap, sent",
    [
        ({"linger": 0}, False, "", "SIGTERM"),
        ({}, True, "trap '' INT;", "SIGTERM"),
        ({"linger": 0, "grace": 0}, False, "trap '' TERM;", "SIGKILL"),
    ],
)
def test_a_leftover_process_is_named_when_it_is_ended(
    options: dict, stop: bool, trap: str, sent: str
) -> None:
    with guarded(f"{trap} {LEAVE_DAEMON} read _; exit 3", **options) as job:
        pid = int(job.process.stdout.readline())
        if stop:
            job.send(f"signal {signal.SIGINT:d}")
        _, err = job.process.communicate("\n", TIMEOUT)
        assert job.receive() == "ended 3"
    assert f"(pid {pid})" in err.partition(f"sent {sent} to")[2]


@pytest.mark.medium
@pytest.mark.parametrize("linux", [True, pytest.param(False, marks=NEEDS_PS)])
@pytest.mark.parametrize("seconds_left, code", [(999, 128 + signal.SIGTERM), (-1, 128 + signal.SIGKILL)])
def test_all_processes_end_with_the_lease(linux: bool, seconds_left: float, code: int) -> None:
    with guarded(f"{LEAVE_DAEMON} wait", linux=linux, close=True) as job:
        pid = int(job.process.stdout.readline())
        job.send(f"until {boot_time() + seconds_left}")
        assert [job.receive(), job.receive()] == ["overdue", f"ended {code}"]
        assert f"(pid {pid})" in job.process.communicate(timeout=TIMEOUT)[1]


def test_a_command_is_not_started_at_the_end_of_the_lease() -> None:
    with guarded("echo ran", deadline=0) as job:
        assert job.receive() == "overdue"
        assert job.process.communicate(timeout=TIMEOUT)[0] == ""


def test_a_full_standard_error_does_not_delay_sigkill() -> None:
    reader, writer = os.pipe()
    with open(reader), open(writer, "w"):
        os.set_blocking(writer, False)
        with suppress(BlockingIOError):
            while True:
                os.write(writer, bytes(4096))
        os.set_blocking(writer, True)
        with guarded("trap 'echo term' TERM; echo; while :; do read _; done", stderr=writer, quiet=0) as job:
            job.process.stdout.readline()
            job.send(f"until {boot_time() + 999}")
            assert (job.receive(), job.process.stdout.readline()) == ("overdue", "term\n")
            job.send("until 0")
            assert job.receive() == f"ended {128 + signal.SIGKILL}"
