"""Follows docs/membership.md on one host."""

import json
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftlog.cli.exit_codes import Exit
from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.support.processes import TIMEOUT, raftlog

NODES = "10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001"


def wait_for_voters(address: str, names: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while True:
        members = json.loads(raftlog("member", "list", "--node", address, "--json").out).get("members", [])
        if [(each["node"], each["part"]) for each in members] == [(name, "voter") for name in names.split()]:
            return
        assert time.monotonic() < deadline, members
        time.sleep(0.5)


@pytest.mark.real
@pytest.mark.slow
def test_nodes_are_added_replaced_and_removed(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    hosts.environment["RAFTLOG_NODES"] = hosts.localize(NODES)
    first = hosts.localize("10.0.0.1:7001")
    join, show = blocks("membership#add-a-node", "sh")
    (replace,) = blocks("membership#replace-a-node", "sh")
    with ExitStack() as stack:

        def serve(command: str, directory: str):
            command = command.strip().replace("/var/lib/raftlog/node", directory)
            return stack.enter_context(hosts.running(command))

        founder = f"raftlog serve --data-dir /var/lib/raftlog/node --initial-cluster {NODES} --listen"
        *_, n3 = [serve(f"{founder} {address}", f"n{n}") for n, address in enumerate(NODES.split(","), 1)]
        n4 = serve(join, "n4")
        wait_for_voters(first, "n1 n2 n3 n4")
        assert blocks("membership#add-a-node", "text")[0].split()[:7] == hosts.run(show).split()[:7]

        n3.kill()
        serve(replace, "n5")
        wait_for_voters(first, "n1 n2 n4 n5")

        hosts.run(*blocks("membership#remove-a-node", "sh"))
        assert "n2 leads" in hosts.run(*blocks("membership#choose-the-leader", "sh"))
        wait_for_voters(first, "n1 n2 n5")
        assert n4.wait(TIMEOUT) == Exit.REMOVED
