"""The walk-through of docs/archive.md creates an archive, and its archivers keep and forget a key."""

import re
from pathlib import Path

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.docs.reader import follow
from tests.raftlog.recovery.archive.s3_server import WEED, s3_server
from tests.support.polling import wait_until
from tests.support.processes import succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_reader_creates_an_archive_and_previews_retention(tmp_path: Path) -> None:
    assert follow("docs/archive.md", tmp_path, sections=["create-an-archive", "retention"]) == 3


def archive_a_key(hosts: Hosts, folder: Path, archiver: str, place: str) -> None:
    """Run an archiver until its archive has a key that was written after the archiver's start."""
    with (
        raft_cluster(folder / "nodes", nodes=1) as cluster,
        hosts.running(archiver.replace("10.0.0.1:7001", cluster.addresses[0])),
    ):
        wait_until(lambda: "archive " in succeed("status", *cluster.addresses), interval=0.5)
        succeed("kv", "put", "greeting", "hello", "--node", cluster.addresses[0])
        wait_until(lambda: "hello" in hosts.run(f"raftlog at latest --in {place} kv get greeting || true"))


def test_an_archiver_runs_continuously_and_a_range_is_erased(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    archiver = blocks("archive#archive-continuously", "sh")[0]
    archive_a_key(hosts, tmp_path, archiver.replace("/backups/shop", "shop"), "shop")

    def has_the_value() -> bool:
        return "greeting" in hosts.run("raftlog history list --in shop --from '1d ago' || true")

    assert has_the_value()
    (forget,) = blocks("archive#erase-data", "sh")
    times = iter(['"1h ago"', "latest"])
    hosts.run("yes | " + re.sub(r'"2026.*?"', lambda _: next(times), forget.replace("/backups/shop", "shop")))
    assert not has_the_value()


@pytest.mark.skipif(WEED is None, reason="needs SeaweedFS (weed)")
def test_an_encrypted_archive_is_uploaded_to_s3(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    _, credentials, create_key, archiver = blocks("archive#encryption", "sh")[0].splitlines()
    (tmp_path / "s3").mkdir()
    with s3_server(tmp_path / "s3") as server:
        assert set(re.findall(r"AWS_\w+", credentials)) < set(server.environment)
        hosts.environment |= server.environment
        (public_key,) = re.findall(r"^age1\w+$", hosts.run(create_key), re.MULTILINE)
        archive_a_key(
            hosts, tmp_path, archiver.replace("age1...", public_key), "s3://backups/shop --key shop.key"
        )
