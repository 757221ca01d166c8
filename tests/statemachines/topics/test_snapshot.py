"""Kafka records in files that snapshots share: damage is repaired, and backups are whole, also of a stopped node."""

import asyncio

import pytest

from raftlog import Client, Level
from raftlog.cli.app import run as cli
from statemachines.topics.messages import Part
from statemachines.topics.partitions import append_buffer
from tests.statemachines.topics.machines import FILE_BYTES, SmallFiles
from tests.statemachines.topics.record_batches import batch
from tests.support.polling import wait_until
from tests.support.servers import restored_member

pytestmark = [pytest.mark.real, pytest.mark.slow]

BATCHES = 40
READ = [Part("t", 0, 0, 2_000_000)], 2_000_000


def records_at(address):
    """What this node alone has."""

    async def ask():
        async with Client([address], level=Level.LOCAL) as client:
            (found,) = await client.call(SmallFiles.read, *READ)
            return found.records

    return asyncio.run(ask())


async def records_in(backup, directory):
    """The records of a cluster that is made of a backup."""
    async with (
        restored_member(backup, directory, SmallFiles) as server,
        Client([server.advertised]) as client,
    ):
        (found,) = await client.call(SmallFiles.read, *READ)
        return found.records


@pytest.mark.raft_cluster(machine=SmallFiles)
def test_records_survive_damage_backup_and_salvage(raft_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(append_buffer, "FILE_BYTES", FILE_BYTES)  # it is set back at the end
    with raft_cluster.client() as client:
        client.call(SmallFiles.create, "t", 1, {})
        for number in range(BATCHES):
            client.call(SmallFiles.append, "t", 0, batch(b"%d" % number * 10_000))
        (found,) = client.call(SmallFiles.read, *READ)
    records = found.records
    assert len(records) > BATCHES * 10_000
    assert cli(["snapshot", *raft_cluster.addresses]) == 0

    node = raft_cluster.directory / "n1"
    raft_cluster.stop("n1")
    damaged = min(node.glob("*.shared"))
    flipped = bytearray(damaged.read_bytes())
    flipped[20_000] ^= 4
    damaged.write_bytes(flipped)
    raft_cluster.start("n1")
    wait_until(
        lambda: damaged.exists() and damaged.with_name(f"{damaged.name}.bad").exists(),
        30,
        what="the node to find the damage and fetch the file again",
    )
    raft_cluster.heal()
    assert records_at(raft_cluster.addresses[0]) == records

    taken, salvaged = tmp_path / "taken", tmp_path / "salvaged"
    assert cli(["backup", *raft_cluster.addresses, "--to", str(taken)]) == 0
    raft_cluster.check()
    machine = f"{SmallFiles.__module__}:SmallFiles"
    assert (
        cli(["salvage", str(raft_cluster.directory / "n2"), "--to", str(salvaged), "--machine", machine]) == 0
    )
    for backup in (taken, salvaged):
        assert cli(["backup", "verify", str(backup)]) == 0
        assert asyncio.run(records_in(backup, tmp_path / f"from-{backup.name}")) == records
