"""Follows docs/membership.md on one host, with the certificates and configuration of docs/deployment.md."""

import json
import re
import shutil
import time
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftlog.cli.exit_codes import Exit
from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.support.processes import TIMEOUT


def wait_for_voters(hosts: Hosts, host_numbers: dict[str, int], *, former_id: str = "") -> dict[str, str]:
    """Wait until the members are these nodes on these hosts, all vote, and none has `former_id`. Return their ids."""
    wanted = [(name, "voter", hosts.localize(f"10.0.0.{n}:7001")) for name, n in host_numbers.items()]
    deadline = time.monotonic() + TIMEOUT
    while True:
        members = json.loads(hosts.run("raftlog member list --json || true")).get("members", [])
        ids = {each["node"]: each["id"] for each in members}
        found = [(each["node"], each["part"], each["address"]) for each in members]
        if found == wanted and former_id not in ids.values():
            return ids
        assert time.monotonic() < deadline, members
        time.sleep(2)


@pytest.mark.real
@pytest.mark.slow
def test_nodes_are_replaced_added_and_removed(tmp_path: Path) -> None:
    hosts, workstation = Hosts(tmp_path), Hosts(tmp_path)
    workstation.localize = hosts.localize
    (first,) = blocks("deployment#3-configure-the-nodes", "toml")
    (changed,) = blocks("membership#replace-a-node", "toml")
    certify, show = blocks("membership#replace-a-node", "sh")
    exports = re.findall(r"(RAFTLOG_\w+)=(\S+)", *blocks("deployment#5-check-the-cluster", "sh"))
    workstation.environment |= {name: hosts.localize(value) for name, value in exports}
    with ExitStack() as stack:

        def serve(host: int, config: str):
            settings = tomllib.loads(first) | tomllib.loads(config)
            text = "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
            text = text.replace("/etc/raftlog", "certs").replace("/var/lib/raftlog", f"host{host}")
            (tmp_path / f"{host}.toml").write_text(hosts.localize(text))
            return stack.enter_context(hosts.running(f"raftlog serve --config {host}.toml"))

        def config_of(n: int) -> str:
            return re.sub(r'= "10\.0\.0\.1:', f'= "10.0.0.{n}:', first).replace("n1", f"n{n}")

        workstation.run(*blocks("deployment#1-create-certificates", "sh"))
        _, n2, n3 = [serve(n, config_of(n)) for n in (1, 2, 3)]
        ids = wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 3})

        # The data of n2 is lost.
        workstation.run(*blocks("membership#stop-a-node", "sh"))
        n2.terminate()
        n2.wait(TIMEOUT)
        shutil.move(tmp_path / "host2/node", tmp_path / "host2/damaged")
        serve(2, config_of(2))
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 3}, former_id=ids["n2"])

        # The host of n3 is lost.
        workstation.run("raftlog may-stop n3 --wait")
        n3.kill()
        workstation.run(certify)
        serve(5, changed)
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 5})
        assert blocks("membership#replace-a-node", "text")[0].split()[:7] == workstation.run(show).split()[:7]

        workstation.run(*blocks("membership#add-a-node", "sh"))
        n4 = serve(4, config_of(4).replace('"10.0.0.3:7001"', '"10.0.0.5:7001", "10.0.0.4:7001"'))
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 5, "n4": 4})

        workstation.run(*blocks("membership#remove-a-node", "sh"))
        assert "n2 leads" in workstation.run(*blocks("membership#choose-the-leader", "sh"))
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 5})
        assert n4.wait(TIMEOUT) == Exit.REMOVED
