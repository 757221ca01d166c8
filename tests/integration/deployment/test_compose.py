"""The Compose file is valid, and its commands and health check heal a cluster."""

import json
import shutil
import subprocess

import pytest

from tests.integration.deployment.sandbox import Sandbox
from tests.integration.docker.compose_file import COMPOSE, NODES
from tests.support import ROOT
from tests.support.polling import wait_until
from tests.support.processes import run_program

pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.linux]


def test_compose_accepts_the_file() -> None:
    for compose in (["docker", "compose"], ["docker-compose"]):
        if (
            shutil.which(compose[0])
            and not subprocess.run([*compose, "version"], capture_output=True, check=False).returncode
        ):
            done = run_program([*compose, "--profile=test", "config"], cwd=ROOT)
            assert (done.returncode, done.stderr) == (0, "")
            assert "7083" in done.stdout
            return
    pytest.skip("there is neither `docker compose` nor `docker-compose`")


def test_each_container_in_turn_loses_its_volume(sandbox: Sandbox) -> None:
    def start(name: str) -> None:
        sandbox.start(name, [name], ["raftlog", *COMPOSE["services"][name]["command"]], {})

    def check_health(name: str) -> subprocess.CompletedProcess[str]:
        assert sandbox.processes[name].poll() is None, sandbox.log(name)
        return sandbox.run(name, COMPOSE["services"][name]["healthcheck"]["test"][1:], check=False)

    def wait_until_healthy(name: str) -> None:
        wait_until(lambda: check_health(name).returncode == 0, 120, what=f"{name} is healthy", interval=0.5)

    start("n1")
    wait_until(lambda: "reason" in check_health("n1").stdout, interval=0.5)
    assert check_health("n1").returncode == 1
    start("n2")
    start("n3")
    for name in NODES:
        wait_until_healthy(name)
    sandbox.run("n1", "raftlog kv put greeting hello --node n1:7001")
    for name in NODES:
        sandbox.stop(name, kill=True, wipe=True)
        start(name)
        wait_until_healthy(name)
    assert sandbox.run("n1", "raftlog kv get greeting --node n1:7001").stdout.strip() == "hello"
    sandbox.run("n1", "raftlog may-stop n3 --wait --node n1:7001")
    fetch = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read().decode())"
    assert (
        json.loads(sandbox.run("", ["python", "-c", fetch, "http://n2:7080/status"]).stdout)["node"] == "n2"
    )
    assert [sandbox.stop(name) for name in NODES] == [0, 0, 0]
