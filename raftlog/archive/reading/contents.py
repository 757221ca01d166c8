"""What an archive has of a machine, in plain values: which moments, and which code they need."""

from contextlib import suppress

import msgspec

from raftlog.archive.errors import ArchiveDamaged
from raftlog.archive.moments import time_text
from raftlog.archive.reading.history import MachineHistory


class SpanContents(msgspec.Struct, frozen=True):
    """Moments that can all be had: from the snapshot at `first` to the entry `last`."""

    start: str
    end: str
    first: int
    last: int


class CodeContents(msgspec.Struct, frozen=True, kw_only=True):
    """The code of a machine from one entry on."""

    first: int
    spec: str
    version: int
    code: str
    """Its fingerprint."""
    release: str
    has_sources: bool


class MachineContents(msgspec.Struct, frozen=True, kw_only=True):
    """One machine."""

    name: str
    group: int
    removed: bool
    left_out: bool
    snapshots: int
    spans: list[SpanContents]
    code: list[CodeContents]


def contents_of(machine: MachineHistory) -> MachineContents:
    """Raises StoreFailed."""
    found, code = machine.found, list[CodeContents]()
    for snapshot in found.snapshots:
        with suppress(ArchiveDamaged):
            info = machine.info(snapshot)
            each = CodeContents(
                first=snapshot.last + 1,
                spec=info.spec,
                version=info.command_version,
                code=f"{info.origin.code:016x}",
                release=info.release,
                has_sources=bool(info.sources),
            )
            if not code or msgspec.structs.replace(code[-1], first=each.first) != each:
                code.append(each)
    spans = [
        SpanContents(time_text(each.start, up=True), time_text(each.end), each.first, each.last)
        for each in found.spans()
    ]
    return MachineContents(
        name=machine.name,
        group=machine.group,
        removed=found.mark.ended,
        left_out=found.mark.left_out,
        snapshots=len(found.snapshots),
        spans=spans,
        code=code,
    )
