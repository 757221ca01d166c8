"""Salvage: a backup made from the directory of one stopped node, whole or damaged."""

import asyncio
import shutil
import socket
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import msgspec
import pytest

from jepsen_like.real.faults.nemesis import corrupt
from raftlog.cli.app import run as cli
from raftlog.client import Client
from raftlog.core.ids import META_GROUP
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.versions import Versions
from raftlog.deploy.old_code.log_replay import LogReplay
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.backup.salvage import CannotSalvage, salvage
from raftlog.server import Server
from raftlog.storage import LocalDisk, StorageRefused, Wal, load_or_create
from raftlog.util.clock import SystemClock
from raftlog.util.failpoints import Crash, FailpointCrash, Failpoints, Rule
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.raftlog.recovery.backup.samples import CLUSTER, MEMBERS, state
from tests.raftlog.recovery.backup.sim_nodes import offline_node_of
from tests.support.polling import until
from tests.support.servers import member, options, restored_member

pytestmark = pytest.mark.real

KEYS = tuple(f"k{number}" for number in range(40))


async def run_node(directory: Path, entries: int) -> None:
    """A node that was alone, took some writes and was stopped; a snapshot is due after so many entries."""
    retention = Retention(entries=entries, keep_entries=1, keep_bytes=1)
    async with member(directory, KeyValue, retention=retention) as server:
        async with Client([server.advertised]) as client:
            for key in KEYS:
                await client.call(KeyValue.put, key, key.encode())
        if entries < len(KEYS):
            await until(lambda: server.node.status().first != 1, timeout=None, interval=0.02)


async def keys_after(backup: Path, directory: Path) -> Sequence[str]:
    """Restore it as a cluster of one node; the keys that are there."""
    async with restored_member(backup, directory, KeyValue) as server, Client([server.advertised]) as client:
        found = {key: await client.call(KeyValue.get, key) for key in KEYS}
    return [
        key for key, versioned in found.items() if versioned is not None and versioned.value == key.encode()
    ]


@pytest.mark.slow
@pytest.mark.parametrize("entries", [1000, 15])
async def test_a_salvaged_state_is_restored_in_a_new_cluster(entries: int, tmp_path: Path) -> None:
    dead, backup = tmp_path / "n1", tmp_path / "saved"
    await run_node(dead, entries)
    before = {file.name: file.read_bytes() for file in dead.iterdir() if file.is_file()}
    offline = await offline_node_of(dead)
    (group,) = offline.groups
    assert (offline.damage, group.snapshot is None) == ((), entries == 1000)
    (manifest,) = await salvage(dead, offline, backup, machine=KeyValue, clock=SystemClock())
    assert manifest.meta.last == group.last
    assert {file.name: file.read_bytes() for file in dead.iterdir() if file.is_file()} == before, (
        "it was changed"
    )
    assert await keys_after(backup, tmp_path / "new") == list(KEYS)
    assert sorted(each.name for each in tmp_path.iterdir()) == ["n1", "new", "saved"]


@pytest.mark.medium
async def test_entries_before_the_damage_are_salvaged(
    tmp_path: Path,
) -> None:
    whole = tmp_path / "n1"
    await run_node(whole, 1000)
    saved = set()
    for number, place in enumerate((0.2, 0.5, 0.8)):
        dead = tmp_path / f"damaged{number}"
        shutil.copytree(whole, dead)
        assert corrupt(dead, "zero", place)
        offline = await offline_node_of(dead)
        assert offline.damage
        assert "at byte" in offline.damage[0]
        backup = tmp_path / f"saved{number}"
        await salvage(dead, offline, backup, machine=KeyValue, clock=SystemClock())
        keys = await keys_after(backup, tmp_path / f"new{number}")
        assert keys == list(KEYS[: len(keys)])
        saved.add(len(keys))
    assert len(saved) == 3, "the place made no difference"
    assert max(saved) < len(KEYS)


@pytest.mark.medium
async def test_a_log_without_its_snapshot_cannot_be_salvaged(tmp_path: Path) -> None:
    dead = tmp_path / "n1"
    await run_node(dead, 15)
    for part in dead.glob("*.part"):
        part.unlink()
    offline = await offline_node_of(dead)
    assert offline.damage
    with pytest.raises(CannotSalvage, match="begins after a snapshot at"):
        await salvage(dead, offline, tmp_path / "saved", machine=KeyValue, clock=SystemClock())
    assert not (tmp_path / "saved").exists()


@pytest.mark.medium
async def test_a_state_in_doubt_is_salvaged_only_unchecked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead, backup, warnings = tmp_path / "n1", tmp_path / "saved", list[str]()
    await run_node(dead, 1000)
    # A real doubt depends on whether the leader has happened to log a digest after the last command.
    monkeypatch.setattr(LogReplay, "doubts", ["the surroundings differ"])
    run = partial(salvage, dead, await offline_node_of(dead), backup, machine=KeyValue, clock=SystemClock())
    with pytest.raises(
        CannotSalvage, match=r"may have had another state: the surroundings differ.*--unchecked"
    ):
        await run()
    assert not backup.exists()
    await run(checked=False, on_warning=warnings.append)
    assert backup.exists()
    assert "group 0 may have had another state: the surroundings differ" in warnings


async def stopped_after_fetching(dead: Path) -> SnapshotMeta:
    """A node that has a snapshot of others and no log that reaches it; what that stands for."""
    manifest, parts = state(META_GROUP, 5)
    grown = msgspec.structs.replace(MEMBERS, versions=Versions(1, 3))
    meta = msgspec.structs.replace(manifest.meta, membership=MembershipAt(2, grown))
    disk = LocalDisk(dead)
    waiting = await load_or_create(disk, SystemClock())
    member = await Wal.bootstrap(disk, identity=waiting, cluster_id=CLUSTER, groups={META_GROUP: MEMBERS})
    wal = await Wal.open(disk, identity=member)
    receiver = wal.snapshots.receive(msgspec.structs.replace(manifest, meta=meta))
    for number, part in enumerate(parts, start=1):
        await receiver.store_part(number, part)
    await receiver.commit()
    await wal.close()
    await disk.close()
    return meta


@pytest.mark.medium
async def test_a_salvaged_snapshot_keeps_its_versions_and_its_machine(tmp_path: Path) -> None:
    """Else the new cluster would let in releases that cannot read the state."""
    dead = tmp_path / "n1"
    meta = await stopped_after_fetching(dead)
    offline = await offline_node_of(dead)
    with pytest.raises(CannotSalvage):
        await salvage(dead, offline, tmp_path / "saved", machine=KeyValue, clock=SystemClock())
    (made,) = await salvage(dead, offline, tmp_path / "saved", machine=Counter, clock=SystemClock())
    assert made.meta == meta


@pytest.mark.medium
@pytest.mark.parametrize("point", ["snapshot.part.after_sync", "backup.before_rename"])
async def test_a_salvage_removes_the_files_of_a_killed_one(point: str, tmp_path: Path) -> None:
    dead, here, left = tmp_path / "n1", tmp_path / "here", tmp_path / "left"
    await stopped_after_fetching(dead)
    here.mkdir()
    offline = await offline_node_of(dead)
    points = Failpoints((Rule(point, Crash()),), crash=lambda name: _copy(here, left))
    with pytest.raises(FailpointCrash):
        await salvage(dead, offline, here / "saved", machine=Counter, clock=SystemClock(), failpoints=points)
    assert [*left.iterdir()]
    assert not (left / "saved").exists()
    await salvage(dead, offline, left / "saved", machine=Counter, clock=SystemClock())
    assert [each.name for each in left.iterdir()] == ["saved"]


def _copy(here: Path, left: Path) -> None:
    shutil.copytree(here, left)


async def test_directories_that_hold_no_cluster_or_are_in_use_are_refused(tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    with pytest.raises(StorageRefused, match="holds no identity"):
        await offline_node_of(tmp_path / "empty")
    async with Server(options(tmp_path / "n1")):
        with pytest.raises(StorageRefused, match="is in use by process"):
            await offline_node_of(tmp_path / "n1")
    with pytest.raises(StorageRefused, match="waits to be initialised"):
        await offline_node_of(tmp_path / "n1")


@pytest.mark.medium
def test_no_backup_is_made_while_a_member_of_the_cluster_answers(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An old leader that lives on would go on promising what the new cluster never hears of."""
    copy, saved = tmp_path / "copy", tmp_path / "saved"
    salvaging = ["salvage", str(copy), "--to", str(saved)]

    async def story() -> str:
        async with member(tmp_path / "n1", KeyValue) as server, Client([server.advertised]) as client:
            await client.call(KeyValue.put, "k", b"v")
            shutil.copytree(tmp_path / "n1", copy)
            assert await asyncio.to_thread(cli, salvaging) == 1
            return str(server.address)

    address = asyncio.run(story())
    printed = " ".join(capsys.readouterr().err.split())
    assert "the old cluster is not gone" in printed
    assert f"at {address} responded: stop every node of it for good" in printed
    assert not saved.exists()
    host, port = address.split(":")
    with socket.create_server((host, int(port))):  # as a node with TLS, whose answers nobody here understands
        assert cli(salvaging) == 1
    assert f"at {address} was, and does not say who it is: it may be the old node" in capsys.readouterr().err
    assert not saved.exists()
    assert cli(salvaging) == 0
    printed = " ".join(capsys.readouterr().err.split())
    assert "Every old node must be stopped for good" in printed
    assert f"at {address} off for good? no node responds at {address}" in printed
    assert saved.exists()
