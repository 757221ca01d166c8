"""Backups restored as new simulated clusters: their state, size, sessions and cluster ids."""

import asyncio
from pathlib import Path
from random import Random

import msgspec
import pytest

from raftlog.client import Client
from raftlog.core.ids import META_GROUP, Boot, ClusterId
from raftlog.core.versions import LEVEL
from raftlog.machine.call_errors import CallFailed
from raftlog.machine.calls import encode_call
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.backup import reader
from raftlog.recovery.backup.format import BackupDamaged, BackupRefused
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.storage import StorageRefused
from raftlog.testing.client_link import SimDialer
from raftlog.testing.disk import SimDisk
from raftlog.testing.network import NetworkConditions
from raftlog.transport.limits import Lane
from raftlog.transport.peer.handshake import Admission, RejectReason, StreamRefused, WireIdentity
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, backup_test
from tests.support.cluster import CLUSTER, SimulatedCluster, add, leader_of, wait_for_equal_states
from tests.support.tally import Tally

NEW = ClusterId(0xBEEF)


async def restore_cluster(file: Path, seed: int, nodes: int, level: int = 1) -> SimulatedCluster:
    """A new cluster, restored and initialised as operators do; on a network of its own."""
    found = check_backup(file)
    world = SimulatedCluster(
        seed,
        machine=Tally,
        weather=NetworkConditions(),
        retention=Retention(entries=50),
        nodes=nodes,
        cluster=NEW,
        level=level,
    )
    await restore(file, found, [host.disk for host in world.hosts], clock=world.clock)
    await world.start()
    await asyncio.sleep(8)
    return world


def value(world: SimulatedCluster, name: str = "x") -> int:
    node = leader_of(world).node
    return msgspec.msgpack.decode(node.query(META_GROUP, 1, encode_call(Tally.read, name)).body, type=int)


@pytest.mark.medium
@backup_test(50, level=LEVEL + 1)
async def test_a_backup_keeps_the_feature_level_and_earlier_releases_refuse_it(
    old: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    """The state may hold what only the level allows: the new cluster begins where the old one was."""
    await back_up_to(nodes, tmp_path / "b")
    await old.stop()
    with pytest.MonkeyPatch.context() as later:
        later.setattr(reader, "LEVEL", LEVEL + 1)
        new = await restore_cluster(tmp_path / "b", 51, 3, level=LEVEL + 1)
    assert {host.node.status().membership.versions.level for host in new.hosts if host.node} == {LEVEL + 1}
    await wait_for_equal_states(new)
    await new.stop()
    with pytest.raises(BackupRefused, match=f"feature level {LEVEL + 1}, and this release can do {LEVEL}"):
        check_backup(tmp_path / "b")


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3, 5])
@backup_test(50)
async def test_a_restored_cluster_of_any_size_has_the_state(
    old: SimulatedCluster, nodes: SimNodes, size: int, tmp_path: Path
) -> None:
    backup = await back_up_to(nodes, tmp_path / "b")
    await old.stop()
    new = await restore_cluster(tmp_path / "b", 51, size)
    await wait_for_equal_states(new)
    assert value(new) == 20
    assert [value(new, "x" * (n + 2)) for n in range(40)] == [1] * 40
    for host in new.hosts:
        assert host.node.status().first == backup.groups[0].last.index + 1
    await add(new, 120)
    assert value(new) == 140
    await wait_for_equal_states(new)
    for host in new.hosts:
        await host.crash()
    for host in new.hosts:
        await host.start()
    await asyncio.sleep(8)
    await wait_for_equal_states(new)
    assert value(new) == 140, "a restart forgot something"
    await new.stop()


@pytest.mark.medium
@backup_test(52)
async def test_a_node_of_a_restored_cluster_catches_up_after_a_crash(
    old: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    await back_up_to(nodes, tmp_path / "b")
    await old.stop()
    new = await restore_cluster(tmp_path / "b", 53, 3)
    away = next(host for host in new.hosts if host is not leader_of(new))
    await away.crash()
    await add(new, 300)
    await away.start()
    await wait_for_equal_states(new)
    assert value(new) == 320
    await new.stop()


def test_members_of_the_two_clusters_refuse_each_other() -> None:
    """The same node ids even: the cluster's id is asked for first."""
    for mine, theirs in ((CLUSTER, NEW), (NEW, CLUSTER)):
        admission = Admission(WireIdentity(1, mine, Boot(1)))
        stranger = Admission(WireIdentity(2, theirs, Boot(2)))
        admission.allow([2])
        verdict = admission.admit(stranger.hello(1, Lane.BULK))
        assert isinstance(verdict, StreamRefused)
        assert verdict.cause is RejectReason.CLUSTER


@pytest.mark.medium
@backup_test(54)
async def test_a_session_of_the_old_cluster_is_refused_by_name_in_the_new_one(
    old: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    """The new cluster gives the old one's later session ids again, to others: going on would mix their answers."""
    client = Client(["h1:2"], dialer=SimDialer(old.network, "desk"), random=Random(1), deadline=5)
    async with client:
        assert await client.call(Tally.add, "x", 1) == 21
        await back_up_to(nodes, tmp_path / "b")
        await old.stop()
        new = SimulatedCluster(55, machine=Tally, weather=NetworkConditions(), cluster=NEW)
        new.network = old.network  # at the same addresses
        await restore(
            tmp_path / "b", check_backup(tmp_path / "b"), [h.disk for h in new.hosts], clock=new.clock
        )
        await new.start()
        await asyncio.sleep(8)
        expected = f"belongs to cluster {NEW:016x}, not to {CLUSTER:016x}"
        with pytest.raises(CallFailed, match=expected):
            await client.call(Tally.add, "x", 1)
    async with Client(["h1:2"], dialer=SimDialer(old.network, "desk"), random=Random(2)) as anew:
        assert await anew.call(Tally.add, "x", 1) == 22
    await new.stop()


@pytest.mark.medium
@backup_test(56)
async def test_a_damaged_backup_leaves_the_directories_empty(
    old: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    """Damaged after it was found sound: nothing that was begun remains."""
    file = tmp_path / "b"
    await back_up_to(nodes, file)
    found = check_backup(file)
    content = bytearray(file.read_bytes())
    content[-60] ^= 1
    file.write_bytes(content)
    disks = [SimDisk(Random(n)) for n in range(3)]
    with pytest.raises(BackupDamaged):
        await restore(file, found, disks, clock=old.clock)
    assert [await disk.names() for disk in disks] == [[], [], []]
    await old.stop()


@backup_test(57)
async def test_no_directory_is_restored_if_one_is_in_use(
    old: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    await back_up_to(nodes, tmp_path / "b")
    before = await old.hosts[0].disk.names()
    empty = SimDisk(Random(1))
    with pytest.raises(StorageRefused, match="is not empty"):
        await restore(
            tmp_path / "b", check_backup(tmp_path / "b"), [empty, old.hosts[0].disk], clock=old.clock
        )
    assert await empty.names() == []
    assert await old.hosts[0].disk.names() == before
    await add(old, 1)
    await old.stop()
