"""Follows docs/membership.md on one host, with the certificates and configuration of docs/deployment.md."""

import json
import shutil
import time
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftlog.cli.exit_codes import Exit
from tests.docs.hosts import Hosts, node_config
from tests.docs.pages import blocks
from tests.support.polling import wait_until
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
    workstation = Hosts(tmp_path)
    workstation.log_in()
    (changed,) = blocks("membership#replace-a-node", "toml")
    certify, show = blocks("membership#replace-a-node", "sh")
    with ExitStack() as stack:

        def serve(host: int, config: str = ""):
            return stack.enter_context(workstation.serve(host, config=config))

        workstation.run(*blocks("deployment#1-create-certificates", "sh"))
        _, n2, n3 = [serve(n) for n in (1, 2, 3)]
        ids = wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 3})

        # The data of n2 is lost.
        workstation.run(*blocks("membership#stop-a-node", "sh"))
        n2.terminate()
        n2.wait(TIMEOUT)
        shutil.move(tmp_path / "host2/node", tmp_path / "host2/damaged")
        serve(2)
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 3}, former_id=ids["n2"])

        # The host of n3 is lost.
        workstation.run("raftlog may-stop n3 --wait")
        n3.kill()
        workstation.run(certify)
        settings = tomllib.loads(node_config(1)) | tomllib.loads(changed)
        serve(5, "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 5})
        assert blocks("membership#replace-a-node", "text")[0].split()[:7] == workstation.run(show).split()[:7]

        workstation.run(*blocks("membership#add-a-node", "sh"))
        n4 = serve(4, node_config(4).replace('"10.0.0.3:7001"', '"10.0.0.5:7001", "10.0.0.4:7001"'))
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 5, "n4": 4})

        workstation.run(*blocks("membership#remove-a-node", "sh"))
        assert "n2 leads" in workstation.run(*blocks("membership#choose-the-leader", "sh"))
        wait_for_voters(workstation, {"n1": 1, "n2": 2, "n3": 5})
        assert n4.wait(TIMEOUT) == Exit.REMOVED


@pytest.mark.real
@pytest.mark.slow
def test_one_node_moves_and_then_all(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    hosts.log_in()
    update, readdress = blocks("membership#move-a-node", "sh")
    hosts.run(*blocks("deployment#1-create-certificates", "sh"))
    with hosts.serve(1), hosts.serve(3):
        with hosts.serve(2):
            hosts.run(*blocks("deployment#5-check-the-cluster", "sh"))
        hosts.run(update)
        with hosts.serve(2, config=node_config(2).replace('= "10.0.0.2:', '= "10.0.0.9:')):
            wait_for_voters(hosts, {"n1": 1, "n2": 9, "n3": 3})
            wait_until(lambda: "n2 leads" in hosts.run("raftlog transfer n2 || true"), interval=0.5)

    with ExitStack() as stack:
        for n in (1, 2, 3):
            hosts.run(readdress.replace("/var/lib/raftlog", f"host{n}"))
            stack.enter_context(hosts.serve(n, config=node_config(n).replace("10.0.0.", "10.1.0.")))
        read = "export RAFTLOG_NODES=10.1.0.1:7001; raftlog status --wait 60s; raftlog kv get greeting"
        assert hosts.run(read).split()[-1] == "hello"
