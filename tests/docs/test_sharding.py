"""Runs the examples of docs/sharding.md on real nodes."""

import re

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog import BlockingClient
from statemachines.kv import KeyValue
from tests.docs.hosts import Hosts
from tests.docs.pages import BLOCK, blocks
from tests.docs.reader import follow
from tests.jepsen_like.user.pytest_subprocess import run_pytest
from tests.support import ROOT
from tests.support.processes import TIMEOUT, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]

PAGE = "docs/sharding.md"


def test_a_reader_gets_what_the_page_promises(tmp_path):
    assert follow(PAGE, tmp_path, ["shard-a-class", "placement"]) == 3


def test_the_tests_of_the_page_pass(tmp_path):
    for name, text in BLOCK.findall((ROOT / PAGE).read_text(encoding="utf-8")):
        (tmp_path / name).write_text(text, encoding="utf-8")
    output = run_pytest(tmp_path, "-q", "--strict-markers")
    assert "2 passed" in output, output


def test_a_shard_with_one_replica_left_is_backed_up_and_salvaged(tmp_path):
    salvage, back_up = blocks("sharding#a-lost-shard", "sh")
    hosts, keys = Hosts(tmp_path), [f"user{n}" for n in range(8)]
    with raft_cluster(
        tmp_path / "nodes", machine=["kv", "carts=kv"], nodes=5, shards={"carts": 2}
    ) as cluster:
        addresses = dict(zip(cluster.names, cluster.addresses, strict=True))
        succeed("backup", *cluster.addresses, "--to", tmp_path / "monday.backup")
        with cluster.client(deadline=TIMEOUT) as client:
            for key in keys:
                client.machine("carts").call(KeyValue.put, key, b"tea")
        for shard in ("carts.0", "carts.1"):  # waits until each replica has applied the writes
            succeed("compare", "--node", cluster.addresses[0], "--machine", shard)
        lost = cluster.nodes_of("carts", key=keys[0])[:2]
        cluster.kill(*lost)
        survivors = [name for name in cluster.names if name not in lost]
        hosts.run(
            re.sub(r"10\.0\.0\.(\d):7001", lambda host: addresses[survivors[int(host[1]) - 1]], back_up)
        )
    (tmp_path / "saved.backup").rename(tmp_path / "latest.backup")
    hosts.run(re.sub(r"\bn(\d)\b", lambda node: f"nodes/{survivors[int(node[1]) - 1]}", salvage))

    for name in ("latest", "saved"):
        hosts.run(f"raftlog restore {name}.backup --dir {name} --nodes 1")
        with hosts.running(f"raftlog cluster --dir {name}"):
            hosts.run(f"raftlog status --dir {name} --wait 60s")
            with BlockingClient(tmp_path / name, deadline=TIMEOUT) as client:
                assert {client.machine("carts").call(KeyValue.get, key).value for key in keys} == {b"tea"}
