"""Snapshot files: a state machine's state on disk, split into parts. A snapshot is either complete or absent.

- `manifest`: the file format.
- `store`: `Snapshots`, which finds, reads and removes the snapshots of a directory.
- `writer`: writing a snapshot that is taken locally or received from a peer.
- `shared_parts`: files that several snapshots have in common.
- `spares`: second copies of those files, for a group without other nodes.
"""

from raftlog.storage.snapshots.manifest import Manifest, SnapshotId, SnapshotPart
from raftlog.storage.snapshots.store import HOLD_TIME, MAX_HELD, PART_SIZE, SnapshotDamaged, Snapshots
from raftlog.storage.snapshots.writer import SnapshotReceiver, SnapshotWriter

__all__ = [
    "HOLD_TIME",
    "MAX_HELD",
    "PART_SIZE",
    "Manifest",
    "SnapshotDamaged",
    "SnapshotId",
    "SnapshotPart",
    "SnapshotReceiver",
    "SnapshotWriter",
    "Snapshots",
]
