"""Reads a node's snapshots and log entries from outside the node, for the snapshot worker and for offline commands."""

import os
from array import array
from collections.abc import Iterator
from pathlib import Path

from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.storage.segments.format import segment_name
from raftlog.storage.segments.group_index import Stretch
from raftlog.storage.segments.records import decode_entry
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.spares import spare_of

_SPAN = 4 << 20
"""Bytes of a segment that are read at a time."""


class UnusableFile(Exception):
    """A file is missing or damaged."""


def read_snapshot(directory: Path, manifest: Manifest) -> Iterator[bytes | SharedFile]:
    """Yield a snapshot's shared files, then the content of its own parts. A file is read only if it has a second copy.

    Raises:
        UnusableFile: a part does not match its checksum.
    """
    for name, part in manifest.files:
        if isinstance(part.checksum, bytes):
            spare, path = directory / spare_of(name), directory / name
            is_replaced = spare.exists() and not (path.exists() and part.matches(path.read_bytes()))
            yield SharedFile(spare if is_replaced else path, part.length, part.checksum)
    yield from read_stream(directory, manifest)


def read_stream(directory: Path, manifest: Manifest) -> Iterator[bytes]:
    """Yield the content of a snapshot's own parts, which is enough to read its head. Raises UnusableFile."""
    for name, part in zip(manifest.own_names, manifest.own, strict=True):
        content = (directory / name).read_bytes()
        if not part.matches(content):
            raise UnusableFile(f"{name} of {manifest} does not match its checksum")
        yield content


def read_entries(directory: Path, group: GroupId, stretch: Stretch) -> Iterator[Entry]:
    """Yield the entries of a stretch of a log segment.

    Raises:
        UnusableFile: an entry is damaged, or has the wrong group or index.
    """
    offsets, lengths = array("I", stretch.offsets), array("I", stretch.lengths)
    name = segment_name(stretch.segment)
    with open(directory / name, "rb", buffering=0) as file:
        start, content = 0, b""
        for n, (offset, length) in enumerate(zip(offsets, lengths, strict=True)):
            if offset + length > start + len(content) or offset < start:
                start = offset
                content = os.pread(file.fileno(), max(_SPAN, length), start)
            yield _decode_and_check(
                content, offset - start, group, stretch.first + n, f"{name} at byte {offset}"
            )


def _decode_and_check(content: bytes, at: int, group: GroupId, index: int, place: str) -> Entry:
    try:
        entry = decode_entry(content, at)
    except ValueError as error:
        raise UnusableFile(f"{place}: {error}") from error
    if (entry.group, entry.index) != (group, index) or not entry.intact():
        raise UnusableFile(f"{place}: not entry {index} of group {group} as it was written")
    return entry
