"""A directory that `raftlog restore` makes: after a crash it is complete, or the node refuses to start."""

from random import Random

import msgspec
import pytest

from raftlog.core.entry import create_entry
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, NodeId
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import HardState
from raftlog.core.versions import Versions
from raftlog.storage import (
    DirectoryIdentity,
    DiskError,
    GroupWrite,
    LogDamaged,
    StorageRefused,
    Wal,
    load_or_create,
)
from raftlog.storage.directory.restored import FILE, Restored, RestoreWriter, load_restored
from raftlog.storage.snapshots import Manifest
from raftlog.testing.disk import SimDisk
from tests.raftlog.recovery.backup.samples import CLUSTER, TAKEN_AT, state
from tests.raftlog.storage.disks import disk_with, states_after_crashes
from tests.raftlog.storage.tracked_storage import SEGMENT, FixedClock, entry, membership

NEW = ClusterId(0xBEEF)
OTHER = ClusterId(0xFEED)
NODE = NodeId(0x77)
GROUPS = (META_GROUP, GroupId(7))
MEMBERS = membership(0x77, 0x78)
VERSIONS = Versions(3, 2)
"""Of the cluster that the state is from: no earlier release can read it."""


def with_versions(manifest: Manifest) -> Manifest:
    """The snapshot of a group that has these versions."""
    members = msgspec.structs.replace(manifest.meta.membership.membership, versions=VERSIONS)
    meta = msgspec.structs.replace(manifest.meta, membership=MembershipAt(0, members))
    return msgspec.structs.replace(manifest, meta=meta)


STATES = {
    group: (with_versions(found), parts) for group in GROUPS for found, parts in [state(group, 5 + group)]
}
RESTORED = Restored(
    source=CLUSTER,
    taken_at=TAKEN_AT,
    machine="Counter",
    manifests=tuple(manifest for manifest, _ in STATES.values()),
)


async def restore(disk: SimDisk) -> DirectoryIdentity:
    restoring = RestoreWriter(disk)
    await restoring.begin()
    for manifest, parts in STATES.values():
        for number, part in enumerate(parts, start=1):
            await restoring.store_part(manifest, number, part)
    return await restoring.finish(RESTORED, NODE)


async def initialise(
    disk: SimDisk, cluster: ClusterId = NEW, restored: Restored | None = RESTORED
) -> DirectoryIdentity:
    identity = await load_or_create(disk, FixedClock(Random(3)))
    return await Wal.bootstrap(
        disk,
        identity=identity,
        cluster_id=cluster,
        groups={META_GROUP: MEMBERS},
        restored=restored,
        segment_size=SEGMENT,
        entropy=FixedClock(Random(4)).entropy,
    )


async def check_restored_state(disk: SimDisk, identity: DirectoryIdentity) -> None:
    """The member begins with the whole state, and with nothing else."""
    wal = await Wal.open(disk, identity=identity, segment_size=SEGMENT, entropy=FixedClock(Random(5)).entropy)
    assert wal.groups() == GROUPS
    for group, (manifest, parts) in STATES.items():
        last = manifest.meta.last
        found = wal.recovered(group)
        assert found.base.last == found.snapshot == last
        members = msgspec.structs.replace(MEMBERS, versions=VERSIONS, restored_at=last.index)
        assert found.base.membership == MembershipAt(0, members)
        assert (found.last, found.runs, found.impaired) == (last.index, (), False)
        assert found.hard_state == HardState(last.term, None, last.index)
        assert found.base.log_time == manifest.meta.log_time
        (snapshot,) = wal.snapshots.all(group)
        assert (snapshot.cluster, snapshot.id, snapshot.digest) == (
            identity.cluster,
            manifest.id,
            manifest.digest,
        )
        assert [part async for part in wal.snapshots.stream(snapshot)] == parts
    await wal.close()


async def test_a_restored_node_waits_for_init_and_starts_with_the_restored_state() -> None:
    disk = SimDisk(Random(1))
    identity = await restore(disk)
    assert identity == DirectoryIdentity(NODE, None, "Counter")
    assert await load_or_create(disk, FixedClock(Random(2))) == identity
    assert await load_restored(disk) == RESTORED
    assert not disk.platter.volatile
    member = await initialise(disk)
    assert member == DirectoryIdentity(NODE, NEW, "Counter")
    await check_restored_state(disk, member)
    await check_restored_state(disk.after_crash(), member)


async def test_after_a_crash_a_partial_restore_is_refused() -> None:
    made = SimDisk(Random(1))
    await restore(made)
    random, refused, whole = Random(2), 0, 0
    refusals: set[str] = set()
    for events, platter in states_after_crashes({}, made.trace, most=60):
        disk = SimDisk(random, platter=platter)
        names = sorted(platter.names)
        try:
            identity = await load_or_create(disk, FixedClock(Random(3)))
        except StorageRefused as refusal:
            assert events < len(made.trace), "the restore had ended, and its end was not durable"
            refusals.add(str(refusal))
            refused += 1
            continue
        if not names:  # the power failed before anything was there: as if it had never been begun
            assert events <= 2, "the marker was durable and is gone"
            continue
        assert identity == DirectoryIdentity(NODE, None, "Counter"), f"after {events} events, with {names}"
        await check_restored_state(disk, await initialise(disk))
        whole += 1
    assert refused > 20
    (message,) = refusals
    assert "empty the directory and run `raftlog restore` again" in message
    assert whole >= 1


async def test_a_crash_during_init_keeps_the_restored_state() -> None:
    made = SimDisk(Random(1))
    await restore(made)
    start = made.platter.contents()
    made.trace.clear()
    await initialise(made)
    random, waiting, members = Random(2), 0, 0
    for _, platter in states_after_crashes(start, made.trace, most=60):
        disk = SimDisk(random, platter=platter)
        identity = await load_or_create(disk, FixedClock(Random(3)))
        assert identity.node == NODE
        if identity.cluster is None:
            waiting += 1
            # The others of that try may never have been told: the next one is another cluster's.
            identity = await initialise(disk, OTHER)
        else:
            members += 1
            assert identity.cluster == NEW
        await check_restored_state(disk, identity)
    assert waiting > 10
    assert members > 3


async def test_a_disk_error_during_a_restore_leaves_an_empty_directory() -> None:
    disk = SimDisk(Random(1))
    restoring = RestoreWriter(disk)
    await restoring.begin()
    manifest, parts = STATES[META_GROUP]
    await restoring.store_part(manifest, 1, parts[0])
    disk.fail_once("allocate")
    with pytest.raises(DiskError):
        await restoring.store_part(manifest, 2, parts[1])
    await restoring.abort()
    assert await disk.names() == []
    assert await restore(disk) == DirectoryIdentity(NODE, None, "Counter")


async def test_after_a_crash_a_partly_emptied_directory_is_refused() -> None:
    """If one of several directories cannot be restored, the finished ones are emptied."""
    made = SimDisk(Random(1))
    await restore(made)
    start = made.platter.contents()
    made.trace.clear()
    await RestoreWriter(made).abort()
    assert await made.names() == []
    random, refused = Random(2), 0
    for events, platter in states_after_crashes(start, made.trace, most=60):
        names = sorted(platter.names)
        disk = SimDisk(random, platter=platter)
        try:
            identity = await load_or_create(disk, FixedClock(Random(3)))
        except StorageRefused:
            refused += 1
            continue
        if names:
            assert identity.node == NODE, f"after {events} events a new node begins with {names}"
            assert await load_restored(disk) == RESTORED
            await check_restored_state(disk, await initialise(disk))
    assert refused > 20


async def test_a_restore_refuses_a_directory_that_is_not_empty() -> None:
    used = SimDisk(Random(1))
    await load_or_create(used, FixedClock(Random(2)))
    before = used.platter.contents()
    with pytest.raises(StorageRefused, match="is not empty"):
        await restore(used)
    assert used.platter.contents() == before


async def test_a_backup_cannot_be_restored_into_its_own_cluster() -> None:
    """S12: the old cluster has other acknowledged entries at the indexes after the backup."""
    disk = SimDisk(Random(1))
    await restore(disk)
    with pytest.raises(
        StorageRefused, match=r"a restore makes a new cluster and never goes back into the old"
    ):
        await initialise(disk, CLUSTER)
    await check_restored_state(disk, await initialise(disk))


async def test_init_is_refused_if_it_names_another_restored_state() -> None:
    """A node that joins a cluster must not bring the state of another one."""
    disk = SimDisk(Random(1))
    await restore(disk)
    other = msgspec.structs.replace(RESTORED, manifests=RESTORED.manifests[:1])
    for wrong in (None, other):
        with pytest.raises(
            StorageRefused, match=r"holds a state that was restored .* empty its directory first"
        ):
            await initialise(disk, restored=wrong)
    with pytest.raises(StorageRefused, match="holds a state"):
        await initialise(SimDisk(Random(2)))
    await check_restored_state(disk, await initialise(disk))


async def test_init_is_refused_if_a_restored_part_is_missing() -> None:
    disk = SimDisk(Random(1))
    await restore(disk)
    manifest: Manifest = STATES[GroupId(7)][0]
    await disk.remove(manifest.part_name(2))
    with pytest.raises(
        StorageRefused, match=r"0002.part of the restored state is missing or cut off: empty the"
    ):
        await initialise(disk)
    assert (await load_or_create(disk, FixedClock(Random(3)))).cluster is None


@pytest.mark.parametrize(
    "spoil, error, message",
    [
        (lambda c: b"X" + c[1:], LogDamaged, "expected magic"),
        (lambda c: c[:40], LogDamaged, "is cut off"),
        (lambda c: c[:40] + bytes([c[40] ^ 1]) + c[41:], LogDamaged, "does not match its checksum"),
    ],
)
async def test_a_damaged_restored_file_is_refused(spoil, error, message) -> None:  # type: ignore[no-untyped-def]
    content = spoil(RESTORED.encode())
    disk = disk_with({FILE: content})
    with pytest.raises(error, match=message):
        await load_restored(disk)


async def test_new_entries_follow_the_restored_state() -> None:
    disk = SimDisk(Random(1))
    await restore(disk)
    member = await initialise(disk)
    wal = await Wal.open(disk, identity=member, segment_size=SEGMENT, entropy=FixedClock(Random(5)).entropy)
    last = STATES[META_GROUP][0].meta.last
    new = entry(last.index + 1, last.term + 1)
    new = create_entry(group=META_GROUP, at=new.id, kind=new.kind, log_time=2_000_000, payload=new.payload)
    await wal.append([GroupWrite(META_GROUP, HardState(last.term + 1, NODE, last.index), (new,))])
    disk = disk.after_crash()
    wal = await Wal.open(disk, identity=member, segment_size=SEGMENT, entropy=FixedClock(Random(6)).entropy)
    assert await wal.read(META_GROUP, new.index, new.index, max_bytes=1 << 20) == (new,)
    assert wal.recovered(META_GROUP).base.last == last
    await wal.close()
