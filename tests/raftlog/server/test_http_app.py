"""`raftlog serve --http`: its answers before and after the node belongs to a cluster."""

import json
import shutil
import subprocess
from urllib.request import urlopen

import pytest

from tests.raftlog.server.http.support import fetch
from tests.support.polling import wait_until
from tests.support.processes import initialise_cluster, raftlog, running_node

pytestmark = pytest.mark.real


@pytest.mark.medium
def test_probes_status_metrics_and_calls(tmp_path):
    config = tmp_path / "node.toml"
    config.write_text('http = "127.0.0.1:0"')
    with running_node(tmp_path / "n1", "--config", str(config)) as server:
        url = server.event("serves HTTP requests")["url"]
        assert fetch(f"{url}/livez")[0] == 200
        status, reason = fetch(f"{url}/readyz")
        assert status == 503
        assert "waits to be initialised" in json.loads(reason)["reason"]
        assert fetch(f"{url}/v1/put", {"key": "a", "value": "1"})[0] == 503
        assert b"raftlog_serving 0.0" in fetch(f"{url}/metrics")[1]

        initialise_cluster(server)
        wait_until(lambda: fetch(f"{url}/readyz")[0] == 200)
        status, verdict = fetch(f"{url}/may-stop")
        assert (status, json.loads(verdict)["nodes"]) == (503, ["n1"])
        assert "only 0 of 1 voters" in json.loads(verdict)["reason"]
        assert fetch(f"{url}/may-stop?node=n1,n2")[0] == 404
        assert fetch(f"{url}/may-stop?nodes=n2")[0] == 400
        assert fetch(f"{url}/v1/put", {"key": "a", "value": "1"})[0] == 200
        assert json.loads(fetch(f"{url}/v1/get", {"key": "a"})[1])["result"]["value"] == "1"
        (row,) = json.loads(raftlog("status", str(server.event("listening")["address"]), "--json").out)[
            "nodes"
        ]
        told = json.loads(fetch(f"{url}/status")[1])
        assert told.keys() == row.keys()
        assert (told["id"], told["role"]) == (row["id"], "leader")

        metrics = fetch(f"{url}/metrics")[1]
        assert b'raftlog_calls_total{call="command",outcome="ok"} ' in metrics
        for sample in (b"ready 1.0", b"spare_voters 0.0", b"missing_replicas 0.0"):
            assert b"raftlog_" + sample in metrics
        if promtool := shutil.which("promtool"):
            subprocess.run([promtool, "check", "metrics"], input=metrics, check=True)

        taken = url.removeprefix("http://")
        with running_node(tmp_path / "n2", "--http", taken) as other:
            assert other.end() == 1
            assert (
                f"cannot listen for HTTP at {taken}: Address already in use; choose another port"
                in other.lines[-1]
            )


@pytest.mark.medium
def test_event_streams_end_properly_when_the_node_stops(tmp_path):
    with running_node(tmp_path / "n1", "--http", "127.0.0.1:0") as server:
        initialise_cluster(server)
        url = server.event("serves HTTP requests")["url"]
        assert fetch(f"{url}/v1/put", {"key": "a", "value": "1"})[0] == 200
        with urlopen(f"{url}/v1/events", timeout=60) as events:
            assert events.readline()
            server.process.terminate()
            assert events.read().endswith(b"\n\n")  # a stream that was cut off would raise IncompleteRead
        assert server.end() == 0
