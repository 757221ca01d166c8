"""The three programs on real nodes, while services die and nodes are killed and cut off."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from statemachines.kv import KeyValue

pytestmark = pytest.mark.raft_cluster(http=True, scope="module")


@pytest.fixture
def client(raft_cluster):
    with raft_cluster.client(deadline=60) as client:
        client.call(KeyValue.delete_prefix, "shop/")
        yield client


@pytest.fixture
def start(raft_cluster):
    """Yield a function that starts a program of this folder."""
    environment = {
        **os.environ,
        "RAFTLOG_NODES": ",".join(raft_cluster.addresses),
        "RAFTLOG_URLS": ",".join(raft_cluster.http_urls),
        "TTL_SECONDS": "3",
        "no_proxy": "127.0.0.1",
    }
    started = []

    def start(*command, **options):
        started.append(subprocess.Popen(command, cwd=Path(__file__).parent, env=environment, **options))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


def eventually(condition):
    """Wait until the condition returns a true value, and return that value."""
    deadline = time.monotonic() + 120
    while not (value := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)
    return value


def get(url):
    with build_opener(ProxyHandler({})).open(url, timeout=60) as response:
        return response.read()


@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js 26 or newer")
def test_the_watcher_moves_to_a_healthy_node(raft_cluster, client, start, tmp_path):
    def shows(copy):
        lines = (tmp_path / "output").read_text().split("\n")[:-1]
        return lines and json.loads(lines[-1]) == copy

    client.call(KeyValue.put, "shop/services/web", b"10.0.0.1")
    with (tmp_path / "output").open("w") as output:
        start("node", "watch.mjs", stdout=output)
    eventually(lambda: shows({"shop/services/web": "10.0.0.1"}))

    raft_cluster.partition("n1")  # the watcher's first node
    client.call(KeyValue.put, "shop/flags/greeting", b"ahoy")
    client.call(KeyValue.delete, "shop/services/web")
    eventually(lambda: shows({"shop/flags/greeting": "ahoy"}))


def test_the_list_follows_the_services_and_a_flag_reaches_them(raft_cluster, client, start):
    def listed():
        return {item.key.split("/")[-1] for item in client.call(KeyValue.scan, "shop/services/").items}

    web = start(sys.executable, "service.py", "web")
    database = start("sh", "announce.sh", "database", "127.0.0.1:5432")
    url = eventually(lambda: client.call(KeyValue.get, "shop/services/web")).value.decode()
    eventually(lambda: listed() == {"web", "database"})
    assert get(url) == b"hello\n"

    raft_cluster.partition("leader")
    client.call(KeyValue.put, "shop/flags/greeting", b"ahoy")
    eventually(lambda: get(url) == b"ahoy\n")
    raft_cluster.heal()

    # Services that hang drop off the list, even across a failover, and return when they wake up.
    for service in (web, database):
        service.send_signal(signal.SIGSTOP)
    raft_cluster.kill("leader")
    eventually(lambda: listed() == set())
    for service in (web, database):
        service.send_signal(signal.SIGCONT)
    eventually(lambda: listed() == {"web", "database"})

    web.kill()
    eventually(lambda: listed() == {"database"})
