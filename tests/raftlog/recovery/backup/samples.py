"""A small backup made by hand: two groups, several parts. `python -m tests.raftlog.recovery.backup.samples FILE` writes
it."""

import struct
import sys
from collections.abc import Iterator
from pathlib import Path

import xxhash

from raftlog.core.ids import META_GROUP, ClusterId, GroupId, NodeId
from raftlog.core.membership import Member, Membership, MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.recovery.backup.format import Header
from raftlog.recovery.backup.writer import BackupWriter
from raftlog.storage.snapshots import Manifest, SnapshotId, SnapshotPart
from raftlog.util.failpoints import INERT, Failpoints
from statemachines.counter import Counter
from tests.support import ROOT
from tests.support.logs import Log, open_session, sessionless

CLUSTER = ClusterId(0xC0FFEE)
TAKEN_AT = 1_700_000_000_000_000
PART = 35
MEMBERS = Membership(voters=(NodeId(1),), members=(Member(NodeId(1), "old", "o:1", "o:1"),))


def state(group: GroupId, value: int) -> tuple[Manifest, list[bytes]]:
    """A group's manifest and parts: a counter that was added to, and a session."""
    log, applier = Log(group), Applier(Counter, group=group)
    open_session(log, applier)
    applier.apply(log.entry(sessionless(encode_call(Counter.add, value))))
    stream = b"".join(applier.write(applier.capture()))
    parts = [stream[at : at + PART] for at in range(0, len(stream), PART)]
    last = applier.applied
    meta = SnapshotMeta(last, MembershipAt(0, MEMBERS), applier.log_time)
    return (
        Manifest(
            id=SnapshotId(0xABC0 + group),
            cluster=CLUSTER,
            group=group,
            meta=meta,
            digest=applier.digest,
            parts=tuple(SnapshotPart(len(part), xxhash.xxh3_64_intdigest(part)) for part in parts),
        ),
        parts,
    )


def write(
    file: Path,
    groups: tuple[GroupId, ...] = (META_GROUP, GroupId(7)),
    *,
    replace: bool = False,
    failpoints: Failpoints = INERT,
) -> None:
    """The sample; the counter of group g has the value 42 + g."""
    header = Header(cluster=CLUSTER, taken_at=TAKEN_AT, release="0.1.0", groups=groups)
    with BackupWriter(file, header, replace=replace, failpoints=failpoints) as writer:
        for group in groups:
            manifest, parts = state(group, 42 + group)
            writer.add_manifest(manifest)
            for number, part in enumerate(parts, start=1):
                writer.add_part(manifest, number, part)
        writer.commit()


if __name__ == "__main__":
    write(Path(sys.argv[1]))


def blocks(content: bytes) -> Iterator[tuple[int, int, int, int, bytes]]:
    """Kind, number, group, offset and content of each block."""
    at = 16 + struct.unpack_from("<I", content, 12)[0] + 8
    while at < len(content):
        kind, number, group, length, checksum = struct.unpack_from("<IIQQQ", content, at)
        assert struct.unpack_from("<Q", content, at + 32)[0] == xxhash.xxh3_64_intdigest(
            content[at : at + 32]
        )
        body = content[at + 40 : at + 40 + length]
        assert checksum == xxhash.xxh3_64_intdigest(body)
        yield kind, number, group, at, body
        at += 40 + length


RESTORED_1 = ROOT / "tests/raftlog/storage/fixtures/restored-1"
"""A directory that waits with the state of two groups: an identity, `restored`, eight parts.

Made by `raftlog restore tests/raftlog/recovery/backup/fixtures/format-1.backup --data-dir ...`; the lock file was
removed.
"""
