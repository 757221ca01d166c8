"""`CheckpointQueue`: holds the states that were captured for a backup of related groups, until they are written.

A *checkpoint* here is the entry after which a group's state matches the states of those groups (`HasCheckpoints`). It
is unrelated to the core's `Checkpoint`, which is a digest.
"""

from collections import deque
from typing import NamedTuple

from raftlog.core.ids import GroupId, Index
from raftlog.machine.applying.applier import Applier
from raftlog.machine.optional.protocols import CheckpointAt
from raftlog.node.context import GroupContext
from raftlog.node.snapshots.builders import SnapshotMaker
from raftlog.storage.snapshots import MAX_HELD, Manifest


class CapturedCheckpoint(NamedTuple):
    """The state at a checkpoint, which waits to be written."""

    entry: Index
    dropped_bytes: int
    maker: SnapshotMaker


class CheckpointQueue:
    """Remembers one group's last checkpoints. `SnapshotSchedule` captures and writes their states."""

    def __init__(self, context: GroupContext, group: GroupId, applier: Applier) -> None:
        self._context = context
        self._group = group
        self._applier = applier
        self._checkpoints = deque[CheckpointAt](maxlen=MAX_HELD)
        """The last checkpoints, which may belong to concurrent backups."""
        self.captured = deque[CapturedCheckpoint](maxlen=MAX_HELD)
        self.writing: Index = 0
        """The entry of the checkpoint whose snapshot is being written, or 0."""

    def remember_last(self) -> Index:
        """Remember the checkpoint that was just applied, and return the index of its entry."""
        checkpoint = self._applier.last_checkpoint
        assert checkpoint is not None, "the state machine has no checkpoints"
        self._checkpoints.append(checkpoint)
        return checkpoint.entry

    def hold(self, id: int) -> Manifest | None:
        """Return the snapshot at a checkpoint if there is one, and keep that snapshot for another `HOLD_TIME`."""
        snapshots, entry = self._context.wal.snapshots, self._entry_of(id)
        for manifest in snapshots.all(self._group):
            if manifest.meta.last.index == entry:
                snapshots.record_sent(manifest, self._context.clock.monotonic())
                return manifest
        return None

    def is_writing(self, id: int) -> bool:
        """Return whether the state at a checkpoint is captured, and its snapshot is not finished."""
        return self._entry_of(id) in (self.writing, *(each.entry for each in self.captured))

    def _entry_of(self, id: int) -> Index | None:
        # After a restart, only the state machine remembers a checkpoint.
        known = (*self._checkpoints, self._applier.last_checkpoint)
        return next((each.entry for each in known if each is not None and each.id == id), None)
