"""Checks that a class reproduces the results that a node has recorded.

A changed class may change results on purpose, so the node's own replay ignores the records. If a library or a data
file changes with the class, the old and the new class agree with each other, and both are wrong. The upgrade check
therefore replays the log with the old class too.
"""

import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from raftlog.core.ids import Index
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.state_machine import StateMachine
from raftlog.node.replay.file_readers import read_entries, read_snapshot
from raftlog.node.results.expected_results import ExpectedResults, Mismatch
from raftlog.node.state.apply_queue import CommandReports
from raftlog.storage.result_log import GroupRecords
from raftlog.storage.segments.group_index import Stretch
from raftlog.storage.snapshots import Manifest

_MIN_ENTRIES = 500
"""The number of entries that are replayed although the time is up."""


class RecordedResults(msgspec.Struct, frozen=True, tag=True):
    """A group's records, and the snapshot and entries whose replay must reproduce them."""

    records: GroupRecords
    snapshot: Manifest | None
    stretches: tuple[Stretch, ...]
    first_versions: Versions
    seconds: float
    """The time after which the replay may end early."""
    compares_states: bool = True


def find_unreproduced(
    make: Callable[[], StateMachine], recorded: RecordedResults, directory: Path, folder: Path | None
) -> Mismatch | None:
    """Replay the entries, and return the first difference from the records. `folder` holds the state's files."""
    deadline = time.monotonic() + recorded.seconds
    header, reports = recorded.records.header, CommandReports(lambda text, fields: None)
    applier = Applier(
        make,
        group=header.group,
        versions=recorded.first_versions,
        skipped=header.skipped,
        folder=folder,
        on_fault=reports.report_fault,
    )
    if recorded.snapshot is not None:
        applier.restore(read_snapshot(directory, recorded.snapshot))
    start: Index = applier.applied.index
    # A stored class has no fingerprint. Without ready-made bases, that of the user's own modules is the same.
    code = int(header.sources, 16) if recorded.compares_states else None
    expected = ExpectedResults(applier, recorded.records, start, code)
    expected.compares_writes = recorded.compares_states
    for stretch in recorded.stretches:
        for entry in read_entries(directory, header.group, stretch):
            mismatch = expected.apply(entry, reports.faults)
            if mismatch is not None or (entry.index > start + _MIN_ENTRIES and time.monotonic() > deadline):
                return mismatch
            reports.faults.clear()
    return None
