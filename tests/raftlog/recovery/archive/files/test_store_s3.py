"""An encrypted archive in a real S3 server that is cut off, full and slow."""

import json

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog.cli.exit_codes import Exit
from raftlog.recovery.archive.files.store import open_store
from statemachines.kv import KeyValue
from tests.raftlog.recovery.archive.archiver_process import archiver
from tests.raftlog.recovery.archive.s3_server import WEED, s3_server
from tests.support.polling import wait_until
from tests.support.processes import raftlog, succeed

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.skipif(WEED is None, reason="needs SeaweedFS (weed)"),
]
PLACE = "s3://backups/a shop"


def test_nothing_is_lost_while_the_store_fails_and_its_damage_is_named(tmp_path, monkeypatch) -> None:
    (tmp_path / "s3").mkdir()
    key, log, moments = tmp_path / "key", tmp_path / "log", {}
    public = succeed("archive", "key", key).strip()
    with (
        s3_server(tmp_path / "s3") as relay,
        raft_cluster(tmp_path / "nodes", nodes=1) as cluster,
        cluster.client() as client,
    ):
        for name, value in relay.environment.items():
            monkeypatch.setenv(name, value)

        def status() -> dict:
            return json.loads(succeed("status", *cluster.addresses, "--json"))["archives"][0]

        def write(value: str) -> None:
            client.call(KeyValue.put, "k", value.encode())
            moments[value] = f"after {client.call_with_position(KeyValue.count)[1].index - 1}"

        with archiver(
            log, *cluster.addresses, "--to", PLACE, "--encrypt-to", public, "--snapshot-every", "3s"
        ):
            for relay.fault, says in (("cut", "cannot be"), ("full", "bucket is full"), ("slow", "")):
                write(relay.fault)
                wait_until(
                    lambda says=says: says in (status()["trouble"] or "") and status()["lag_seconds"] > 2,
                    interval=0.2,
                )
                relay.fault = ""
                wait_until(lambda: status()["lag_seconds"] < 2.5 and not status()["trouble"], interval=0.2)
            wait_until(lambda: open_store(PLACE).names("groups/0/parts/"), interval=0.2)
        succeed("archive", *cluster.addresses, "--to", PLACE, "--encrypt-to", public, "--once")
        for value, moment in moments.items():
            assert succeed("at", moment, "--in", PLACE, "--key", key, "kv", "get", "k") == value
        succeed("restore", PLACE, "--key", key, "--at", "latest", "--dir", tmp_path / "restored")
        assert succeed("archive", "verify", PLACE, "--key", key) == "sound\n"

        store = open_store(PLACE)
        first, parts = store.names("groups/0/entries/")[0], store.names("groups/0/parts/")
        assert not store.create(parts[0], b"a file is written once")
        store.remove([first, "not/there"])
        for part in parts:  # all of them: one of a snapshot that was broken off is needed by none
            content = store.read(part)
            store.remove([part])
            store.create(part, content[:-1])
        found = raftlog("archive", "verify", PLACE, "--key", key)
        assert found.code == Exit.DAMAGED
        assert "the entries 1 to " in found.out
        assert any(f"{part} is damaged" in found.out for part in parts), found.out
        relay.fault = "cut"
        assert f"{PLACE} cannot be read" in raftlog("archive", "show", PLACE).error
