"""The cluster in containers, for real: up, killed, replaced, wiped, down and up again."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftlog.client.cluster_file import reserve_ports
from tests.support import ROOT
from tests.support.processes import program_output, run_program

TIMEOUT = 180.0
"""Seconds until the cluster reaches a state by itself."""

pytestmark = [pytest.mark.accept, pytest.mark.real]


def runs(*words: str) -> bool:
    return subprocess.run(words, capture_output=True, check=False).returncode == 0


def compose_command() -> list[str]:
    """`docker compose`, or else `docker-compose`; skips where there is neither, or no engine."""
    if shutil.which("docker") is None or not runs("docker", "info"):
        pytest.skip("no Docker engine answers to `docker info`")
    if runs("docker", "compose", "version"):
        return ["docker", "compose"]
    if shutil.which("docker-compose") is None:
        pytest.skip("there is neither `docker compose` nor `docker-compose`")
    return ["docker-compose"]


class Containers:
    """One project of its own, at free ports; gone with its volumes afterwards."""

    def __init__(self) -> None:
        self._compose = [*compose_command(), "--project-name", f"raftlogtest{os.getpid()}"]
        reserved = reserve_ports(6)
        ports = reserved[:3]
        self._environ = os.environ | {f"RAFTLOG_PORT_{n}": str(port) for n, port in enumerate(ports, 1)}
        self._environ |= {f"RAFTLOG_HTTP_PORT_{n}": str(port) for n, port in enumerate(reserved[3:], 1)}
        self._environ["RAFTLOG_NODES"] = ",".join(f"127.0.0.1:{port}" for port in ports)

    def compose(self, *words: str, fails: bool = False) -> str:
        done = run_program([*self._compose, *words], cwd=ROOT, env=self._environ, timeout=None)
        assert fails or done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def raftlog(self, *words: str) -> tuple[int, str]:
        """The command, from the host and through the published ports."""
        command = [sys.executable, "-m", "raftlog", *words]
        done = run_program(command, cwd=ROOT, env=self._environ, timeout=None)
        return done.returncode, done.stdout

    def roles(self) -> list[str]:
        """The sorted roles of all three; `unreachable` for nodes that do not answer."""
        shown, *_ = self.raftlog("status", "--json")[1].splitlines()  # an error adds a line
        return sorted(row["role"] for row in json.loads(shown)["nodes"])

    def until(self, what: str, *wanted: str) -> None:
        """Wait until the roles of n1, n2 and n3 are these, in any order."""
        ends = time.monotonic() + TIMEOUT
        while (seen := self.roles()) != sorted(wanted):
            logs = "" if time.monotonic() < ends else self.compose("logs", "--tail", "20", fails=True)
            assert not logs, f"{what}: the roles are {seen}; {logs}"
            time.sleep(0.5)


@pytest.fixture
def containers() -> Iterator[Containers]:
    found = Containers()
    try:
        found.compose("build", "--quiet")
        yield found
    finally:
        found.compose("down", "--volumes", "--timeout", "5", fails=True)


def test_a_cluster_in_containers_keeps_its_data(containers: Containers) -> None:
    whole = ("leader", "follower", "follower")
    containers.compose("up", "--detach")
    containers.until("the first start", *whole)
    assert containers.raftlog("kv", "put", "greeting", "hello")[0] == 0

    containers.compose("kill", "n1")
    assert containers.raftlog("kv", "put", "greeting", "hello again", "--timeout", "60")[0] == 0
    containers.compose("up", "--detach")
    containers.until("after a kill", *whole)

    containers.compose("up", "--detach", "--force-recreate", "--no-deps", "n2")
    containers.until("after a container was replaced", *whole)

    containers.compose("down")
    containers.compose("up", "--detach")
    containers.until("after down and up", *whole)
    assert containers.raftlog("kv", "get", "greeting") == (0, "hello again")

    assert "kv: valid" in containers.compose("--profile", "test", "run", "--rm", "test")


def test_a_container_without_its_volume_replaces_its_former_self(
    containers: Containers,
) -> None:
    containers.compose("up", "--detach")
    containers.until("the first start", "leader", "follower", "follower")
    containers.compose("rm", "--stop", "--force", "n3")
    volume = f"{containers._compose[-1]}_n3"
    subprocess.run(["docker", "volume", "rm", volume], capture_output=True, check=True)
    containers.compose("up", "--detach")
    containers.until("after a volume was lost", "leader", "follower", "follower")
    assert containers.raftlog("kv", "put", "greeting", "hello")[0] == 0


def test_a_container_stops_cleanly_within_its_grace_period(containers: Containers) -> None:
    containers.compose("up", "--detach")
    containers.until("the first start", "leader", "follower", "follower")
    identity = containers.compose("ps", "--quiet", "n2").split()[-1]
    containers.compose("stop", "n2")
    shown = subprocess.run(["docker", "inspect", identity], capture_output=True, text=True, check=True)
    assert json.loads(shown.stdout)[0]["State"]["ExitCode"] == 0  # 137 if it had to be killed
    assert "event=stopping" in containers.compose("logs", "--no-color", "--tail", "5", "n2")


def test_a_run_on_containers_passes_and_removes_them(tmp_path: Path) -> None:
    compose_command()
    words = ["--schedule=mix", "--seconds=60", f"--dir={tmp_path}", "--compose=docker-compose.yml", "--json"]
    command = [sys.executable, "-m", "jepsen_like", "real", *words]
    done = run_program(command, cwd=ROOT, timeout=None)
    assert done.returncode == 0, done.stdout + done.stderr
    (report,) = json.loads(done.stdout)
    assert {each["fault"]["fault"] for each in report["struck"]} <= {"Kill", "Pause", "Partition"}
    assert "log" in {each["checker"] for each in report["judged"]}
    left = program_output(["docker", "ps", "--all"], timeout=None)
    assert "raftlog-jepsen" not in left
