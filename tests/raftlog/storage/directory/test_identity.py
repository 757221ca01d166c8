"""The identity file of a data directory: written once, checked at every start, refused with a reason."""

from random import Random

import pytest
import xxhash

from raftlog.core.ids import ClusterId, NodeId
from raftlog.storage import (
    DirectoryIdentity,
    Disk,
    LogDamaged,
    StorageRefused,
    Wal,
    check_machine_name,
    load_or_create,
)
from raftlog.storage.directory.identity import FILE, MAX_NAME_BYTES, has_log
from raftlog.storage.disk import SECTOR
from raftlog.testing.disk import SimDisk
from tests.raftlog.storage.disks import disk_with
from tests.raftlog.storage.tracked_storage import (
    CLUSTER,
    G0,
    SEGMENT,
    FixedClock,
    TrackedStorage,
    entry,
    membership,
    write,
)


async def member(seed: int = 1) -> tuple[dict[str, bytes], DirectoryIdentity]:
    """The files of a node that is in use."""
    storage = TrackedStorage(seed)
    await storage.start()
    await storage.append(write(entry(1, 1), term=1))
    await storage.close()
    return storage.disk.platter.contents(), await load_or_create(storage.disk, FixedClock(Random(0)))


async def start(disk: Disk) -> Wal:
    identity = await load_or_create(disk, FixedClock(Random(2)))
    return await Wal.open(disk, identity=identity, segment_size=SEGMENT)


async def test_an_identity_is_made_once() -> None:
    disk = SimDisk(Random(1))
    first = await load_or_create(disk, FixedClock(Random(5)))
    assert first.node != 0
    assert first.cluster is None
    assert await load_or_create(disk, FixedClock(Random(6))) == first
    assert not await has_log(disk)
    with pytest.raises(StorageRefused, match=r"there is no log in this directory$"):
        await Wal.open(disk, identity=first)


async def test_a_fresh_member_keeps_its_node_and_learns_its_cluster() -> None:
    disk = SimDisk(Random(1))
    waiting = await load_or_create(disk, FixedClock(Random(5)))
    made = await Wal.bootstrap(disk, identity=waiting, cluster_id=CLUSTER, groups={G0: membership(1)})
    assert made == DirectoryIdentity(waiting.node, CLUSTER)
    assert await load_or_create(disk, FixedClock(Random(6))) == made
    assert await has_log(disk)


async def test_a_missing_cluster_id_is_read_from_the_log_even_on_a_full_disk() -> None:
    """A crash during bootstrap can leave an identity file without the cluster id; the first segment has it."""
    files, identity = await member()
    disk = disk_with({**files, FILE: DirectoryIdentity(identity.node, None).encode()})
    disk.capacity = 0
    assert await load_or_create(disk, FixedClock(Random(3))) == identity
    disk.capacity = None
    assert await load_or_create(disk, FixedClock(Random(3))) == identity
    assert disk.platter.contents()[FILE] == identity.encode()


async def test_unfinished_new_files_are_removed_at_start() -> None:
    files, _ = await member()
    aside = {"identity.new": bytes(SECTOR), "0000000000000009.seg.new": bytes(SEGMENT)}
    disk = disk_with({**files, **aside, "ca.pem.new": bytes(SECTOR), "notes.new": bytes(SECTOR)})
    wal = await start(disk)
    assert {"ca.pem.new", "notes.new"} <= set(await disk.names())
    assert not [name for name in await disk.names() if name.endswith(".new") and name in aside]
    await wal.close()


async def test_a_log_without_an_identity_is_refused() -> None:
    files, _ = await member()
    del files[FILE]
    disk = disk_with(files)
    with pytest.raises(StorageRefused, match="no identity file"):
        await start(disk)
    assert disk.platter.contents() == files, "a new identity was written over an existing log"


async def test_a_member_whose_log_is_gone_is_refused() -> None:
    files, _ = await member()
    with pytest.raises(StorageRefused, match=r"log is gone.*go on without this node"):
        await start(disk_with({FILE: files[FILE]}))


async def test_the_log_of_another_node_is_refused() -> None:
    files, identity = await member(1)
    others, other = await member(2)
    with pytest.raises(StorageRefused, match=f"belongs to node {other.node:016x}.*{identity.node:016x}"):
        await start(disk_with({**others, FILE: files[FILE]}))


async def test_the_log_of_another_cluster_is_refused() -> None:
    files, identity = await member()
    elsewhere = DirectoryIdentity(identity.node, ClusterId(0xBAD))
    with pytest.raises(StorageRefused, match=r"cluster 00000000000000c1.*cluster 0000000000000bad"):
        await start(disk_with({**files, FILE: elsewhere.encode()}))


async def test_any_flipped_bit_of_the_identity_is_damage() -> None:
    files, identity = await member()
    assert files[FILE] == identity.encode()
    for bit in [*range(33 * 8), *range(33 * 8, SECTOR * 8, 61), *range((SECTOR - 8) * 8, SECTOR * 8)]:
        disk = disk_with(files)
        disk.platter.flip(FILE, bit)
        with pytest.raises(LogDamaged, match="identity"):
            await start(disk)


@pytest.mark.parametrize("size", [0, 1, 100, SECTOR - 1])
async def test_a_cut_off_identity_is_damage(size: int) -> None:
    files, _ = await member()
    with pytest.raises(LogDamaged, match=f"cut off after {size} bytes"):
        await start(disk_with({**files, FILE: files[FILE][:size]}))


async def test_a_directory_is_refused_for_another_machine_than_its_first() -> None:
    files, identity = await member()
    assert identity.machine == "", "this one is as the first releases made it"
    disk = disk_with(files)
    assert await check_machine_name(disk, identity, "Counter") == DirectoryIdentity(
        identity.node, CLUSTER, "Counter"
    )
    assert not disk.platter.volatile
    kept = await load_or_create(disk, FixedClock(Random(3)))
    assert (
        await check_machine_name(disk, kept, "Counter")
        == kept
        == DirectoryIdentity(identity.node, CLUSTER, "Counter")
    )
    before = disk.platter.contents()
    with pytest.raises(StorageRefused, match=r"by the state machine 'Counter'.*started with 'Queue'"):
        await check_machine_name(disk, kept, "Queue")
    assert disk.platter.contents() == before


@pytest.mark.parametrize("name", ["KeyValue", "Zähler", "x" * MAX_NAME_BYTES])
async def test_a_machines_name_is_read_back(name: str) -> None:
    files, identity = await member()
    written = DirectoryIdentity(identity.node, CLUSTER, name)
    assert (
        await load_or_create(disk_with({**files, FILE: written.encode()}), FixedClock(Random(3))) == written
    )


async def test_a_machine_name_of_impossible_length_is_damage() -> None:
    files, _ = await member()
    body = files[FILE][:32] + (MAX_NAME_BYTES + 1).to_bytes(2, "little") + files[FILE][34 : SECTOR - 8]
    sector = body + xxhash.xxh3_64_intdigest(body).to_bytes(8, "little")
    with pytest.raises(LogDamaged, match=r"cannot have 471 bytes"):
        await start(disk_with({**files, FILE: sector}))


def test_the_name_is_written_where_the_format_says() -> None:
    """Golden bytes: a program of the same format that does not know of it reads the rest as before."""
    known, unknown = (DirectoryIdentity(NodeId(1), CLUSTER, name).encode() for name in ("Counter", ""))
    assert known[32:41] == b"\7\0Counter"
    assert known[:32] == unknown[:32]
    assert known[41 : SECTOR - 8] == unknown[41 : SECTOR - 8] == bytes(SECTOR - 49)


def test_ids_are_written_little_endian_where_the_format_says() -> None:
    """Golden bytes: a change here is another format version."""
    sector = DirectoryIdentity(NodeId(0x0102030405060708), ClusterId(0x1112131415161718)).encode()
    assert sector[:32].hex() == "524146544c4f4944010000000000000008070605040302011817161514131211"
    assert sector[32:-8] == bytes(SECTOR - 40)
    assert sector[-8:].hex() == "35cc46629d43da28"
