"""Every format has a version, is listed in formats.md, and refuses data of other versions."""

import asyncio
import io
import re
import struct
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
import xxhash

from raftlog.admin import local_cluster
from raftlog.client.cluster_file import ClusterFailed, ClusterFile
from raftlog.core.entry import CommandId
from raftlog.core.ids import META_GROUP, Boot, ClusterId, EntryId, NodeId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving import stream_format as stream
from raftlog.node.applying.watch_memory import WatchMemory
from raftlog.recovery.backup import format as backup
from raftlog.recovery.backup.reader import BackupReader
from raftlog.server.services import Service
from raftlog.storage import DirectoryIdentity, StorageRefused, Wal, load_or_create, result_log
from raftlog.storage.directory import group_list, new_addresses, restored, skipped_commands
from raftlog.storage.segments import format as segments
from raftlog.storage.snapshots import Snapshots, manifest
from raftlog.testing.disk import SimDisk
from raftlog.testing.disk_contents import DiskContents
from raftlog.transport.client import frames
from raftlog.transport.client.frames import ClientFrame, encode_client_frame
from raftlog.transport.limits import Lane
from raftlog.transport.peer import handshake
from statemachines.counter import Counter
from tests.raftlog.recovery.backup import samples
from tests.raftlog.server.services.memory_link import MemoryConnection
from tests.raftlog.storage.disks import open_log
from tests.raftlog.storage.tracked_storage import FixedClock
from tests.support import ROOT

FIXTURES = ROOT / "tests" / "raftlog" / "storage" / "fixtures"
OTHER = 9

VERSIONS = {
    "raftlog/storage/segments/format.py": segments.FORMAT,
    "raftlog/storage/directory/identity.py": segments.FORMAT,
    "raftlog/storage/result_log.py": result_log.FORMAT,
    "raftlog/storage/snapshots/manifest.py": f"{manifest.FORMAT}; {manifest.WITH_SHARED} with shared parts",
    "raftlog/storage/directory/restored.py": (
        f"{restored.FORMAT}; 2 with shared parts; 3 with placement; 4 with splits or attached groups"
    ),
    "raftlog/storage/directory/new_addresses.py": new_addresses.FORMAT,
    "raftlog/storage/directory/skipped_commands.py": f"{skipped_commands.FORMAT}; 2 with multiple state machines",
    "raftlog/storage/directory/group_list.py": (
        f"{group_list.FORMAT}; 2 with placement; 3 with splits or attached groups"
    ),
    "raftlog/machine/saving/stream_format.py": f"{stream.FORMAT}; {stream.WITH_FILES} with separate files",
    "raftlog/recovery/backup/format.py": backup.FORMAT,
    "raftlog/client/cluster_file.py": local_cluster.FORMAT,
    "proto/raftlog/pb/raft.proto": f"protocol {handshake.PROTOCOL_VERSION}",
    "proto/raftlog/pb/client.proto": f"protocol {frames.PROTOCOL_VERSION}",
}


def table() -> dict[str, str]:
    """Version by module, as formats.md has it."""
    text = (ROOT / "docs/contributing/formats.md").read_text()
    page = text.partition("## Formats and versions")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (.+?) \| (.+?) \| (.+?) \|$", page, re.MULTILINE)
    return {path: version for _, version, where in rows for path in re.findall(r"`([\w/.]+\.\w+)`", where)}


def test_the_table_of_formats_is_what_the_code_says() -> None:
    rows = table()
    for path in rows:
        assert (ROOT / path).exists(), f"formats.md names {path}"
    assert {path: rows.get(path) for path in VERSIONS} == {path: str(v) for path, v in VERSIONS.items()}


def test_every_module_with_a_format_is_in_the_table() -> None:
    """A new one shows itself by its constant."""
    named = re.compile(r"^(FORMAT|PROTOCOL_VERSION)(: Final)? = ", re.MULTILINE)
    found = {
        path.relative_to(ROOT).as_posix()
        for path in (ROOT / "raftlog").rglob("*.py")
        if named.search(path.read_text())
    }
    wire = {
        "raftlog/transport/peer/handshake.py",
        "raftlog/transport/client/frames.py",
    }  # listed by their .proto files
    assert found - wire <= set(table()), "give it a row in formats.md, a fixture and a refusal here"


def sector(content: bytes) -> bytes:
    """A sector of another version, its checksum in order."""
    spoilt = content[:8] + struct.pack("<I", OTHER) + content[12:504]
    return spoilt + struct.pack("<Q", xxhash.xxh3_64_intdigest(spoilt)) + content[512:]


def sealed(content: bytes) -> bytes:
    """The same for a file whose body has a length."""
    end = 16 + struct.unpack_from("<I", content, 12)[0]
    spoilt = content[:8] + struct.pack("<I", OTHER) + content[12:end]
    return spoilt + struct.pack("<Q", xxhash.xxh3_64_intdigest(spoilt)) + content[end + 8 :]


def spoilt(directory: str, suffix: str, spoil: Callable[[bytes], bytes]) -> SimDisk:
    """A sample's directory, the files whose names end so being of another version."""
    contents = {path.name: path.read_bytes() for path in sorted((FIXTURES / directory).iterdir())}
    changed = {
        name: spoil(content) if name.endswith(suffix) else content for name, content in contents.items()
    }
    assert changed != contents, "nothing was changed: no test"
    return SimDisk(Random(1), platter=DiskContents(changed))


def of_format_1(disk: SimDisk) -> Awaitable[Wal]:
    return Wal.open(
        disk,
        identity=DirectoryIdentity(NodeId(0x605E50B67DEF9CA3), ClusterId(0xC1), "sample:Machine"),
        segment_size=4096,
        repair=True,
    )


@pytest.mark.parametrize(
    "directory, suffix, spoil, start",
    [
        ("format-1", "8.seg", sector, of_format_1),
        ("format-1", "identity", sector, lambda disk: load_or_create(disk, FixedClock(Random(1)))),
        ("format-1", ".snap", sealed, of_format_1),
        (
            "snapshot-1",
            ".snap",
            sealed,
            lambda disk: Snapshots.open(disk, ClusterId(0xC0FFEE), entropy=lambda: 1),
        ),
        ("restored-1", "restored", sealed, restored.load_restored),
        ("groups-1", "groups", sealed, open_log),
        ("groups-1", "skipped", sealed, skipped_commands.load_all_skipped),
    ],
    ids=["segment", "identity", "manifest in a log's directory", "manifest", "restored", "groups", "skipped"],
)
def test_a_file_of_another_version_is_refused_by_name_and_left_alone(
    directory: str,
    suffix: str,
    spoil: Callable[[bytes], bytes],
    start: Callable[[SimDisk], Awaitable[object]],
) -> None:
    disk = spoilt(directory, suffix, spoil)
    before = disk.platter.contents()
    with pytest.raises(StorageRefused, match=rf"{suffix} has format version {OTHER}, this program reads 1"):
        asyncio.run(_await(start(disk)))
    assert disk.platter.contents() == before


async def _await(work: Awaitable[object]) -> None:
    await work


def test_a_backup_of_another_version() -> None:
    content = (
        ROOT / "tests" / "raftlog" / "recovery" / "backup" / "fixtures" / "format-1.backup"
    ).read_bytes()
    with pytest.raises(
        backup.BackupRefused, match=f"the backup b has format version {OTHER}, this program reads 1"
    ):
        BackupReader(io.BytesIO(sealed(content)), "b")


def test_a_backup_with_a_manifest_of_another_version() -> None:
    found, _ = samples.state(META_GROUP, 1)
    content = sealed(manifest.encode_manifest(found))
    header = backup.Header(cluster=samples.CLUSTER, taken_at=0, release="9", groups=(META_GROUP,))
    file = header.encode() + backup.block_head(backup.BlockKind.MANIFEST, content).encode() + content
    with pytest.raises(backup.BackupRefused, match=f"manifest of group 0 in b has format version {OTHER}"):
        next(iter(BackupReader(io.BytesIO(file), "b").groups()))


def test_a_state_of_another_version() -> None:
    head = stream.SnapshotHead(
        stream.MAGIC, OTHER, META_GROUP, EntryId(1, 1), 1, 1, (("raftlog.sessions", 1), ("Counter", 1))
    )
    with pytest.raises(stream.SnapshotRefused, match=r"has format \[9\], this version reads 1 and 2"):
        Applier(Counter).restore(stream.write_stream(head, ((), ())))


def test_a_cluster_file_of_another_version(tmp_path: Path) -> None:
    ClusterFile(OTHER, (), None).write(tmp_path)
    with pytest.raises(ClusterFailed, match=f"is of version {OTHER}, which this release does not know"):
        ClusterFile.read(tmp_path)


def test_a_peer_of_another_version() -> None:
    me = handshake.WireIdentity(NodeId(1), ClusterId(5), Boot(1))
    admission = handshake.Admission(me)
    admission.allow([NodeId(2)])
    hello = handshake.Hello(OTHER, ClusterId(5), NodeId(2), NodeId(1), Boot(2), Lane.BULK)
    verdict = admission.admit(hello)
    assert isinstance(verdict, handshake.StreamRefused)
    assert verdict.cause is handshake.RejectReason.PROTOCOL
    assert f"it speaks protocol version {OTHER}, here is 1" in verdict.reason
    welcome = handshake.Welcome(OTHER, NodeId(2), Boot(2))
    answer = handshake.check_welcome(admission.hello(NodeId(2), Lane.BULK), welcome)
    assert f"in protocol version {OTHER}, not 1" in answer.reason


def test_a_client_of_another_version() -> None:
    async def talk() -> None:
        connection = MemoryConnection()
        await connection.client.send(
            encode_client_frame(ClientFrame(protocol_version=OTHER, commands=b"\x90"))
        )
        await connection.client.close()
        nobody: Any = _Nobody()
        await Service(nobody).serve_link(connection.node)

    with pytest.raises(frames.BadFrame, match=f"the client speaks protocol version {OTHER}, this node 1"):
        asyncio.run(talk())


class _Nobody:
    """Requests that must not be asked for anything."""

    watch_memory = WatchMemory(lambda: 0)

    def __getattr__(self, name: str) -> object:
        raise AssertionError(f"asked for {name}")


def test_what_earlier_releases_cannot_read_has_a_later_version() -> None:
    """They would take the files that snapshots share for something else, or miss them."""
    plain, _ = samples.state(META_GROUP, 1)
    shares = msgspec.structs.replace(plain, parts=(*plain.parts, manifest.SnapshotPart(300, bytes(32))))

    def marker(of: manifest.Manifest) -> bytes:
        return restored.Restored(
            source=samples.CLUSTER, taken_at=0, machine="Counter", manifests=(of,)
        ).encode()

    for encode in (manifest.encode_manifest, marker):
        versions = [struct.unpack_from("<I", encode(each), 8)[0] for each in (plain, shares)]
        assert versions == [1, 2], encode


async def test_skipped_commands_of_further_machines_have_a_later_version() -> None:
    """An earlier release would apply them."""
    disk, command = SimDisk(Random(1)), CommandId(EntryId(1, 2), 0)
    for group, version in ((0, 1), (1, 2)):
        await skipped_commands.save_skipped(disk, {group: [command]})
        assert struct.unpack_from("<I", disk.platter.contents()["skipped"], 8)[0] == version
        assert await skipped_commands.load_all_skipped(disk) == {group: (command,)}
