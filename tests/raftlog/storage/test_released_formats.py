"""Data directories written by earlier releases, one for each format, are read unchanged."""

from pathlib import Path
from random import Random

import msgspec
from msgspec.structs import replace

from raftlog.core.entry import CommandId
from raftlog.core.ids import ClusterId, EntryId, GroupId, NodeId
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import HardState, TermRun
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.storage import DirectoryIdentity, Wal, load_or_create
from raftlog.storage.directory.restored import load_restored
from raftlog.storage.directory.skipped_commands import load_all_skipped
from raftlog.storage.snapshots import SnapshotId, Snapshots
from raftlog.storage.wal.inspection import verify
from raftlog.testing.disk import SimDisk
from statemachines.counter import Counter
from tests.raftlog.recovery.backup.samples import RESTORED_1
from tests.raftlog.storage.disks import disk_with, open_log
from tests.raftlog.storage.tracked_storage import G0, FixedClock, entries_in_term, entry, membership, write
from tests.support import ROOT

FORMAT_1 = ROOT / "tests/raftlog/storage/fixtures/format-1"
"""Two groups; eight segments of 4 KiB, one of them empty; a truncation at 5, a snapshot at 8 in four parts.

Written before there were repairs. New formats get samples of their own; these stay as they are.
"""

G7 = GroupId(7)


async def test_a_directory_of_format_1_is_read() -> None:
    disk = on_disk(FORMAT_1)
    identity = await load_or_create(disk, FixedClock(Random(1)))
    assert identity == DirectoryIdentity(NodeId(0x605E50B67DEF9CA3), ClusterId(0xC1), "sample:Machine")
    wal = await Wal.open(disk, identity=identity, segment_size=4096)
    found = wal.recovered(G0)
    assert found.hard_state == HardState(4, None, 12)
    assert (found.base.last, found.base.log_time) == (EntryId(1, 5), 5)
    assert found.base.membership == MembershipAt(4, membership(1, 2))
    assert found.runs == (TermRun(6, 2), TermRun(10, 3))
    assert (found.last, found.last_log_time, found.snapshot) == (14, 14, EntryId(2, 8))
    assert found.impaired is False
    assert await wal.read(G0, 6, 14, max_bytes=1 << 20) == (
        *(entry(index, 2, 700) for index in range(6, 10)),
        *entries_in_term(10, 12, 3, 200),
        *entries_in_term(13, 14, 3, 500),
    )
    other = wal.recovered(G7)
    assert (other.hard_state, other.last) == (HardState(2, NodeId(2), 1), 3)
    assert other.base.membership == MembershipAt(0, membership(1, 2))
    assert await wal.read(G7, 1, 3, max_bytes=1 << 20) == (
        entry(1, 1, 60, 7),
        *entries_in_term(2, 3, 2, 300, 7),
    )
    (manifest,) = wal.snapshots.all(G0)
    assert (manifest.meta.last, manifest.digest) == (EntryId(2, 8), 0x0123456789ABCDEF)
    state = b"".join([part async for part in wal.snapshots.stream(manifest)])
    assert state == b"".join(f"piece {n:03d} of the state at 8@2\n".encode() * 5 for n in range(13))
    await wal.append([write(entry(15, 4), term=4, commit=14)])
    await wal.close()


async def test_a_directory_of_format_1_is_sound() -> None:
    disk = on_disk(FORMAT_1)
    report = await verify(disk)
    assert report.sound, report.problems
    assert disk.trace == []


SNAPSHOT_1 = ROOT / "tests/raftlog/storage/fixtures/snapshot-1"
"""A snapshot of group 0 at 2@1 of cluster c0ffee, in four parts: a counter of 42 and one session.

Made with `write_part` and `seal` from `tests.raftlog.recovery.backup.samples.state(0, 42)`.
"""


def on_disk(directory: Path) -> SimDisk:
    contents = {path.name: path.read_bytes() for path in sorted(directory.iterdir())}
    return disk_with(contents)


def counted(applier: Applier) -> int:
    return msgspec.msgpack.decode(applier.query(encode_call(Counter.read)).body, type=int)


async def test_a_snapshot_of_format_1_is_read() -> None:
    snapshots = await Snapshots.open(on_disk(SNAPSHOT_1), ClusterId(0xC0FFEE), entropy=lambda: 1)
    (manifest,) = snapshots.all(G0)
    assert snapshots.damage == ()
    assert (manifest.id, manifest.meta.last) == (SnapshotId(0xABC0), EntryId(1, 2))
    assert manifest.meta.membership.membership.member(NodeId(1)) is not None
    assert [part.length for part in manifest.parts] == [35, 35, 35, 16]
    applier = Applier(Counter)
    applier.restore([part async for part in snapshots.stream(manifest)])
    assert (counted(applier), applier.applied, applier.digest) == (42, EntryId(1, 2), manifest.digest)


async def test_a_restored_directory_of_format_1_is_read_and_initialised() -> None:
    disk = on_disk(RESTORED_1)
    identity = await load_or_create(disk, FixedClock(Random(1)))
    assert identity == DirectoryIdentity(NodeId(0x111E381BDB6F08EB), None, "Counter")
    restored = await load_restored(disk)
    assert (restored.source, restored.machine) == (ClusterId(0xC0FFEE), "Counter")
    members = membership(1, identity.node)
    member = await Wal.bootstrap(
        disk,
        identity=identity,
        cluster_id=ClusterId(5),
        groups={G0: members},
        restored=restored,
        segment_size=4096,
    )
    wal = await Wal.open(disk, identity=member, segment_size=4096)
    for group, value in ((G0, 42), (G7, 49)):
        (manifest,) = wal.snapshots.all(group)
        applier = Applier(Counter, group=group)
        applier.restore([part async for part in wal.snapshots.stream(manifest)])
        assert counted(applier) == value
        base = wal.recovered(group).base
        assert base.membership == MembershipAt(0, replace(members, restored_at=base.last.index))
    await wal.close()


GROUPS_1 = ROOT / "tests/raftlog/storage/fixtures/groups-1"
"""A directory with a list: group 1 has ended, and its records are still in the log; group 2 has a skipped command.

Made by `tests.raftlog.storage.wal.test_repair_groups.write_history`, and `save_skipped`.
"""


async def test_a_directory_with_a_list_of_format_1_is_read() -> None:
    disk = on_disk(GROUPS_1)
    assert (await verify(disk)).sound
    wal = await open_log(disk)
    assert (wal.groups(), wal.listed.was_removed(GroupId(1))) == ((0, 2), True)
    (listed,) = wal.listed.groups
    assert (listed.name, listed.spec, listed.membership) == ("m2", "sample:Machine", membership(1, 2, 3))
    assert wal.recovered(listed.id).hard_state == HardState(3, NodeId(3), 1)
    assert await wal.read(listed.id, 1, 2, max_bytes=1 << 20) == entries_in_term(1, 2, 2, group=2)
    assert await load_all_skipped(disk) == {2: (CommandId(EntryId(2, 2), 0),)}
    await wal.close()
