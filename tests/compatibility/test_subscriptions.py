"""A watch of all shards and an SQL transaction work between the previous release and this one, in both directions."""

import subprocess
from pathlib import Path

import pytest

from raftlog.client.cluster_file import reserve_addresses
from tests.compatibility.releases import THIS_RELEASE, extract_previous_release
from tests.support.processes import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.slow]

WATCHER = """
import asyncio, sys
from raftlog import Client
from statemachines.kv import Changed, KeyValue

async def main():
    async with Client(sys.argv[1], machine="store", deadline=60) as client, client.subscribe(Changed) as events:
        keys = [f"k{n:02}" for n in range(40)]
        for key in keys:
            await client.call(KeyValue.put, key, b"")
        assert sorted([(await anext(events)).key for _ in keys]) == keys
        await client.call(KeyValue.put, "last", b"")
        assert (await anext(events)).key == "last"

asyncio.run(main())
"""

SQL_DRIVER = """
import sys
from statemachines.sql import dbapi

connection = dbapi.connect(sys.argv[1], timeout=60)
connection.execute("create table t (n, data, at default current_timestamp)")
for n in range(4):  # too large for one command
    connection.execute("insert into t (n, data) values (?, ?)", (n, bytes(400_000)))
connection.commit()
assert connection.execute("select sum(n) from t").fetchall() == [(6,)]
connection.close()
"""


@pytest.mark.parametrize("is_node_earlier", [True, False])
def test_clients_work_with_a_node_of_the_other_release(tmp_path: Path, is_node_earlier: bool) -> None:
    earlier = extract_previous_release(tmp_path / "earlier")
    nodes, clients = (earlier, THIS_RELEASE) if is_node_earlier else (THIS_RELEASE, earlier)
    address, log = reserve_addresses(1)[0], tmp_path / "log"
    serve = (
        "-m",
        "raftlog",
        "serve",
        f"--data-dir={tmp_path / 'node'}",
        f"--listen={address}",
        "--parent-fd=0",
    )
    with log.open("wb") as output, nodes.start(*serve, output=output):
        nodes.raftlog("init", "--wait=60", address)
        nodes.raftlog("machine", "add", "store=kv", "--shards=4", "--replicas=1", f"--node={address}")
        nodes.raftlog("machine", "add", "db=sql", f"--node={address}")
        for program in (WATCHER, SQL_DRIVER):
            with clients.start("-c", program, address, output=output) as client:
                try:
                    assert client.wait(TIMEOUT) == 0, log.read_text()
                except subprocess.TimeoutExpired:
                    client.kill()
                    raise
