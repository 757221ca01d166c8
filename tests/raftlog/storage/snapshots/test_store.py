"""Snapshots on disk: complete or absent after a crash, never removed too early, set aside when damaged."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from raftlog.core.ids import ClusterId, EntryId, GroupId
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.storage import (
    Disk,
    DiskError,
    LocalDisk,
    LogDamaged,
    StorageRefused,
)
from raftlog.storage.disk import SECTOR
from raftlog.storage.segments.format import pad_to_sector
from raftlog.storage.snapshots import HOLD_TIME, Manifest, SnapshotDamaged, Snapshots, SnapshotWriter
from raftlog.storage.snapshots.manifest import decode_manifest, encode_manifest
from raftlog.storage.snapshots.store import MAX_HELD
from raftlog.testing.disk import SimDisk
from tests.raftlog.storage.disks import changed, disk_with, states_after_crashes
from tests.raftlog.storage.tracked_storage import (
    CLUSTER,
    G0,
    PART,
    FixedClock,
    membership,
    meta,
    snapshot_from_peer,
    state_at,
)

AT = EntryId(2, 9)


@pytest.fixture(params=["simulated", "local"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Disk:
    return LocalDisk(tmp_path) if request.param == "local" else SimDisk(Random(3))


async def open_snapshots(disk: Disk, seed: int = 4) -> Snapshots:
    return await Snapshots.open(disk, CLUSTER, entropy=FixedClock(Random(seed)).entropy, part_size=PART)


async def write_content(writer: SnapshotWriter, content: bytes, step: int = 300) -> Manifest:
    for start in range(0, len(content), step):
        await writer.write(content[start : start + step])
    return await writer.commit(77)


async def write_snapshot(snapshots: Snapshots, at: EntryId = AT, group: GroupId = G0) -> Manifest:
    return await write_content(snapshots.begin(group, meta(at)), state_at(group, at))


async def stream_of(snapshots: Snapshots, manifest: Manifest) -> bytes:
    return b"".join([part async for part in snapshots.stream(manifest)])


async def receive_snapshot(snapshots: Snapshots, manifest: Manifest, parts: list[bytes]) -> Manifest:
    receiver = snapshots.receive(manifest)
    for number, part in enumerate(parts, 1):
        await receiver.store_part(number, part)
    return await receiver.commit()


async def files_of_one_snapshot() -> tuple[dict[str, bytes], Manifest]:
    disk = SimDisk(Random(6))
    manifest = await write_snapshot(await open_snapshots(disk))
    return disk.platter.contents(), manifest


# -- taking and reading


@pytest.mark.parametrize("step", [1, 7, 300, PART, 2 * PART + 1, 1 << 20])
async def test_a_snapshot_is_read_back_before_and_after_a_restart(disk: Disk, step: int) -> None:
    snapshots = await open_snapshots(disk)
    content = state_at(G0, AT)
    changes = SnapshotMeta(AT, MembershipAt(4, membership(1, 2)), 123_456)
    manifest = await write_content(snapshots.begin(G0, changes), content, step)
    assert [part.length for part in manifest.parts] == [PART, PART, len(content) - 2 * PART]
    assert (manifest.meta, manifest.digest, manifest.cluster) == (changes, 77, CLUSTER)
    assert (manifest.size, snapshots.size) == (len(content), len(content))
    for found in (snapshots, await open_snapshots(disk)):
        assert found.newest(G0) == manifest == found.find(manifest.id)
        assert await stream_of(found, manifest) == content
        assert await found.part(manifest, 2) == content[PART : 2 * PART]
        assert found.damage == ()
    await disk.close()


async def test_a_received_snapshot_has_the_same_files_byte_for_byte(disk: Disk) -> None:
    files, manifest = await files_of_one_snapshot()
    snapshots = await open_snapshots(disk)
    receiver = snapshots.receive(manifest)
    assert receiver.missing == [1, 2, 3]
    parts = [files[name] for name in manifest.part_names]
    for number in (3, 1, 3, 2, 1):
        await receiver.store_part(number, parts[number - 1])
    assert receiver.missing == []
    assert await receiver.commit() == manifest
    names = [name for name in await disk.names() if name != "lock"]
    assert {name: await disk.read(name, 0, 1 << 20) for name in names} == files
    assert await stream_of(await open_snapshots(disk), manifest) == state_at(G0, AT)
    await disk.close()


async def test_a_received_part_that_does_not_fit_the_manifest_is_refused() -> None:
    manifest, parts = snapshot_from_peer(FixedClock(Random(1)), G0, AT)
    disk = SimDisk(Random(1))
    receiver = (await open_snapshots(disk)).receive(manifest)
    for number, content, words in (
        (1, parts[1], "do not match"),
        (1, parts[0][:-1], "do not match"),
        (1, b"", "do not match"),
        (0, parts[-1], "no such part"),
        (-1, parts[-1], "no such part"),
        (4, parts[0], "no such part"),
    ):
        with pytest.raises(LogDamaged, match=words):
            await receiver.store_part(number, content)
    assert receiver.missing == [1, 2, 3]
    assert await disk.names() == [], "something was written"
    with pytest.raises(AssertionError, match="have not been received"):
        await receiver.commit()
    other = Snapshots(disk, ClusterId(9), entropy=FixedClock(Random(1)).entropy, part_size=PART)
    with pytest.raises(LogDamaged, match="a snapshot of cluster 00000000000000c1"):
        other.receive(manifest)


async def test_a_snapshot_on_disk_is_not_received_again() -> None:
    manifest, parts = snapshot_from_peer(FixedClock(Random(1)), G0, AT)
    snapshots = await open_snapshots(SimDisk(Random(1)))
    await receive_snapshot(snapshots, manifest, parts)
    with pytest.raises(AssertionError, match="is here"):
        snapshots.receive(manifest)


async def test_the_writer_holds_one_part_in_memory() -> None:
    disk = SimDisk(Random(1))
    writer = (await open_snapshots(disk)).begin(G0, meta(AT))
    for number in range(1, 40):
        await writer.write(bytes(250))
        assert len(await disk.names()) == number * 250 // PART


async def test_s6_the_newest_snapshot_is_the_one_with_the_highest_index() -> None:
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    slow = snapshots.begin(G0, meta(EntryId(1, 5)))
    await slow.write(state_at(G0, EntryId(1, 5)))
    fetched, parts = snapshot_from_peer(FixedClock(Random(2)), G0, AT)
    await receive_snapshot(snapshots, fetched, parts)
    other = await write_snapshot(snapshots, EntryId(1, 50), GroupId(1))
    older = await slow.commit(5)
    for found in (snapshots, await open_snapshots(disk)):
        assert found.newest(G0) == fetched
        assert found.all(G0) == (older, fetched)
        assert found.newest(GroupId(1)) == other
        assert found.newest(GroupId(2)) is None
    await snapshots.keep_newest(G0)
    for found in (snapshots, await open_snapshots(disk)):
        assert found.all(G0) == (fetched,)
        assert await stream_of(found, fetched) == state_at(G0, AT)
        assert found.newest(GroupId(1)) == other
    with pytest.raises(AssertionError, match="relies on"):
        await snapshots.keep_newest(G0, 0)


async def test_snapshots_that_nodes_fetch_are_kept_for_a_while() -> None:
    snapshots = await open_snapshots(SimDisk(Random(1)))
    every = [await write_snapshot(snapshots, EntryId(1, index)) for index in range(1, MAX_HELD + 5)]
    snapshots.record_sent(every[1], 1)
    snapshots.record_sent(every[3], 2)
    await snapshots.keep_newest(G0, now=HOLD_TIME)
    assert snapshots.all(G0) == (every[1], every[3], every[-1])
    await snapshots.keep_newest(G0, now=HOLD_TIME + 1)
    assert snapshots.all(G0) == (every[3], every[-1])
    await snapshots.keep_newest(G0)  # the disk is full
    assert snapshots.all(G0) == (every[-1],)
    every = [await write_snapshot(snapshots, EntryId(1, index)) for index in range(20, 24 + MAX_HELD)]
    for at, manifest in enumerate(reversed(every)):
        snapshots.record_sent(manifest, at)
    await snapshots.keep_newest(G0, now=HOLD_TIME)
    assert snapshots.all(G0) == (*every[:MAX_HELD], every[-1])


async def test_reading_a_removed_snapshot_is_an_error() -> None:
    snapshots = await open_snapshots(SimDisk(Random(1)))
    old = await write_snapshot(snapshots, EntryId(1, 3))
    reading = snapshots.stream(old)
    assert await anext(reading)
    await write_snapshot(snapshots)
    await snapshots.keep_newest(G0)
    with pytest.raises(DiskError, match="No such file"):
        await anext(reading)
    assert snapshots.damage == ()


async def test_a_failed_removal_of_an_ended_group_is_finished_by_the_next_call() -> None:
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    await write_snapshot(snapshots)
    before = await disk.names()
    await write_snapshot(snapshots, group=GroupId(1))
    with patch.object(disk, "remove", side_effect=DiskError("on purpose")), pytest.raises(DiskError):
        await snapshots.remove_groups(lambda group: group == 1)
    await snapshots.remove_groups(lambda group: group == 1)
    assert await disk.names() == before


# -- giving up


async def test_an_abandoned_snapshot_leaves_no_files(disk: Disk) -> None:
    snapshots = await open_snapshots(disk)
    before = await disk.names()
    writer = snapshots.begin(G0, meta(AT))
    await writer.write(state_at(G0, AT))
    await writer.abandon()
    manifest, parts = snapshot_from_peer(FixedClock(Random(2)), G0, AT)
    receiver = snapshots.receive(manifest)
    await receiver.store_part(2, parts[1])
    await receiver.abandon()
    assert await disk.names() == before
    await disk.close()


async def test_leftovers_are_removed_by_the_next_start(disk: Disk) -> None:
    snapshots = await open_snapshots(disk)
    kept = await write_snapshot(snapshots, EntryId(1, 3))
    names = await disk.names()
    await snapshots.begin(G0, meta(AT)).write(bytes(2 * PART))
    manifest, parts = snapshot_from_peer(FixedClock(Random(2)), G0, AT)
    await snapshots.receive(manifest).store_part(2, parts[1])
    await disk.allocate(manifest.name + ".new", SECTOR)
    assert len(await disk.names()) == len(names) + 4
    found = await open_snapshots(disk)
    assert await disk.names() == names
    assert found.all(G0) == (kept,)
    await disk.close()


Work = Callable[[Snapshots], Awaitable[bool]]


async def take_or_abandon(snapshots: Snapshots) -> bool:
    writer = snapshots.begin(G0, meta(AT))
    try:
        await write_content(writer, state_at(G0, AT))
    except DiskError:
        await writer.abandon()
        return False
    return True


async def receive_or_abandon(snapshots: Snapshots) -> bool:
    manifest, parts = snapshot_from_peer(FixedClock(Random(2)), G0, AT)
    receiver = snapshots.receive(manifest)
    try:
        for number in (2, 3, 1):
            await receiver.store_part(number, parts[number - 1])
        await receiver.commit()
    except DiskError:
        await receiver.abandon()
        return False
    return True


@pytest.mark.parametrize("work", [take_or_abandon, receive_or_abandon])
async def test_a_full_disk_at_any_step_loses_only_the_new_snapshot(work: Work) -> None:
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    old = await write_snapshot(snapshots, EntryId(1, 3))
    files, used = disk.platter.contents(), sum(map(len, disk.platter.contents().values()))
    needed = len(state_at(G0, AT)) + pad_to_sector(len(encode_manifest(old)))
    refused = 0
    for room in [*range(0, needed + 1, 50), needed]:
        disk.capacity = used + room
        if await work(snapshots):
            break
        refused += 1
        assert disk.platter.contents() == files, f"something remains for want of {needed - room} bytes"
        assert snapshots.newest(G0) == old
    assert refused == len(range(0, needed, 50)), "it took more space than it has bytes"
    newest = (await open_snapshots(disk)).newest(G0)
    assert newest.meta.last == AT


async def calls_of(work: Work) -> list[str]:
    """The calls that change the disk, in order."""
    disk = Counting(None)
    snapshots = await open_snapshots(disk)
    disk.calls.clear()
    await work(snapshots)
    return disk.calls


class Counting(SimDisk):
    """Counts the calls that change it, and lets one of them fail before or after it was done."""

    def __init__(self, fails: tuple[int, bool] | None) -> None:
        super().__init__(Random(1))
        self.calls: list[str] = []
        self.fails = fails

    async def _count(self, call: str, work: Awaitable[None]) -> None:
        self.calls.append(call)
        at, done = self.fails or (0, True)
        if len(self.calls) != at or done:
            await work
        else:
            work.close()  # type: ignore[attr-defined] # a coroutine that is never awaited
        if len(self.calls) == at:
            raise DiskError(f"{call} fails")

    async def allocate(self, name: str, size: int, **how: bool) -> None:
        await self._count("allocate", super().allocate(name, size, **how))

    async def write_and_sync(self, name: str, offset: int, pieces: Any) -> None:
        await self._count("write", super().write_and_sync(name, offset, pieces))

    async def rename(self, old: str, new: str) -> None:
        await self._count("rename", super().rename(old, new))

    async def sync_names(self) -> None:
        await self._count("names", super().sync_names())


@pytest.mark.parametrize("done", [False, True], ids=["not-done", "done"])
@pytest.mark.parametrize("work", [take_or_abandon, receive_or_abandon])
async def test_a_failed_step_leaves_no_snapshot_or_a_complete_one(work: Work, done: bool) -> None:
    calls = await calls_of(work)
    assert calls == ["allocate", "write"] * 3 + ["names", "allocate", "write", "rename", "names"]
    for at in range(1, len(calls) + 1):
        disk = Counting((at, done))
        snapshots = Snapshots(disk, CLUSTER, entropy=FixedClock(Random(4)).entropy, part_size=PART)
        assert not await work(snapshots), f"{calls[at - 1]} failed, the {at}th call, and nobody noticed"
        assert snapshots.newest(G0) is None
        assert await disk.names() == [], f"after the {at}th call, {calls[at - 1]}"
        disk.fails = None
        assert await work(snapshots), "what was given up stands in the way"
        found = await open_snapshots(disk)
        assert len(found.all(G0)) == 1
        assert found.damage == ()


async def test_a_process_that_ends_with_the_manifest_in_doubt_finds_all_or_nothing() -> None:
    disk = Counting((11, True))
    snapshots = Snapshots(disk, CLUSTER, entropy=FixedClock(Random(4)).entropy, part_size=PART)
    with pytest.raises(DiskError):
        await write_snapshot(snapshots)
    outcomes = set()
    for state in disk.platter.crash_states(Random(1), max_states=50):
        found = await open_snapshots(SimDisk(Random(1), platter=state))
        assert found.damage == ()
        for manifest in found.all(G0):
            assert await stream_of(found, manifest) == state_at(G0, AT)
        outcomes.add(len(found.all(G0)))
    assert 1 in outcomes


# -- damage


@pytest.mark.medium
async def test_every_bit_of_a_manifest_is_covered() -> None:
    files, manifest = await files_of_one_snapshot()
    content = files[manifest.name]
    used = len(content.rstrip(b"\0"))
    for bit in range(used * 8):
        flipped = bytes([content[bit // 8] ^ 1 << bit % 8])
        disk = disk_with(changed(files, manifest.name, bit // 8, flipped))
        try:
            found = await open_snapshots(disk)
        except StorageRefused as error:
            raise AssertionError(f"bit {bit} looks like a later version") from error
        assert found.newest(G0) is None, f"bit {bit} was flipped and nobody noticed"
        (damage,) = found.damage
        assert damage.file == manifest.name
        assert await disk.names() == sorted(f"{name}.bad" for name in files)


@pytest.mark.parametrize("size", [0, 10, 16, 100])
async def test_a_manifest_that_is_cut_off_is_set_aside(size: int) -> None:
    files, manifest = await files_of_one_snapshot()
    found = await open_snapshots(disk_with({**files, manifest.name: files[manifest.name][:size]}))
    assert found.newest(G0) is None
    assert found.damage[0].file == manifest.name


async def test_a_manifest_under_another_name_or_of_another_cluster_is_set_aside() -> None:
    files, manifest = await files_of_one_snapshot()
    content = files.pop(manifest.name)
    name = manifest.name.replace("0009", "0008", 1)
    found = await open_snapshots(disk_with({**files, name: content}))
    assert (found.newest(G0), found.damage[0].file) == (None, name)
    other = await Snapshots.open(
        disk_with({**files, manifest.name: content}), ClusterId(5), entropy=lambda: 1, part_size=PART
    )
    assert "of cluster 00000000000000c1" in other.damage[0].reason


@pytest.mark.parametrize("lengths", [(), (0,), (700, 0), (700, 699, 700), (700, 701), (0, 700)], ids=str)
def test_a_manifest_whose_parts_cannot_be_is_damaged(lengths: tuple[int, ...]) -> None:
    manifest, _ = snapshot_from_peer(FixedClock(Random(1)), G0, AT)
    one = manifest.parts[0]
    parts = tuple(msgspec.structs.replace(one, length=length) for length in lengths)
    content = encode_manifest(msgspec.structs.replace(manifest, parts=parts))
    with pytest.raises(LogDamaged, match="part"):
        decode_manifest(content, manifest.name)


async def test_a_flipped_bit_in_a_part_is_found_when_it_is_read() -> None:
    files, manifest = await files_of_one_snapshot()
    for number, name in enumerate(manifest.part_names, 1):
        for byte in (0, len(files[name]) // 2, len(files[name]) - 1):
            flipped = bytes([files[name][byte] ^ 8])
            found = await open_snapshots(disk_with(changed(files, name, byte, flipped)))
            assert found.newest(G0) == manifest
            for _ in range(2):
                with pytest.raises(SnapshotDamaged, match="does not match its checksum") as caught:
                    await found.verify(manifest)
                assert caught.value.damage.file == name
            assert len(found.damage) == 1, "one place is one damage"
            assert "9@2" in str(found.damage[0])
            for other in {1, 2, 3} - {number}:
                assert await found.part(manifest, other) == files[manifest.part_name(other)]


async def test_a_part_that_is_missing_or_cut_off_is_found_at_the_start() -> None:
    files, manifest = await files_of_one_snapshot()
    name = manifest.part_names[1]
    without = {each: content for each, content in files.items() if each != name}
    for broken, words in (
        (without, "missing"),
        ({**files, name: files[name][:-1]}, "it has 699 bytes and had 700"),
        ({**files, name: files[name] + b"x"}, "it has 701 bytes"),
    ):
        disk = disk_with(broken)
        found = await open_snapshots(disk)
        assert found.newest(G0) is None
        assert words in found.damage[0].reason
        assert await disk.names() == sorted(f"{each}.bad" for each in broken)


async def test_a_part_that_disappears_after_the_start_is_damage() -> None:
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    manifest = await write_snapshot(snapshots)
    await disk.remove(manifest.part_name(2))
    with pytest.raises(SnapshotDamaged, match="missing"):
        await snapshots.verify(manifest)


async def test_a_damaged_snapshot_is_set_aside_and_never_overwritten(disk: Disk) -> None:
    snapshots = await open_snapshots(disk)
    manifest, parts = snapshot_from_peer(FixedClock(Random(2)), G0, AT)
    old = await write_snapshot(snapshots, EntryId(1, 3))
    for suffix in (".bad", ".bad2", ".bad3"):
        await receive_snapshot(snapshots, manifest, parts)
        assert snapshots.newest(G0) == manifest
        await snapshots.quarantine(manifest)
        await snapshots.quarantine(manifest)
        for found in (snapshots, await open_snapshots(disk)):
            assert found.all(G0) == (old,)
        for name in (manifest.name, *manifest.part_names):
            assert name + suffix in await disk.names()
            assert name not in await disk.names()
    await disk.close()


async def test_a_crash_while_a_snapshot_is_set_aside_keeps_all_its_files() -> None:
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    old = await write_snapshot(snapshots, EntryId(1, 3))
    manifest = await write_snapshot(snapshots)
    files, before = disk.platter.contents(), len(disk.trace)
    await snapshots.quarantine(manifest)
    states, aside = 0, 0
    for _, state in states_after_crashes(files, disk.trace[before:], most=60):
        crashed = SimDisk(Random(1), platter=state)
        found = await open_snapshots(crashed)
        states += 1
        assert found.all(G0)[0] == old
        kept = [name.partition(".bad")[0] for name in await crashed.names()]
        assert set(manifest.part_names) | {manifest.name} <= set(kept), kept
        aside += len(found.all(G0)) == 1
    assert states >= 15
    assert 0 < aside < states, "the crash came too early or too late to tell"
