"""Builds snapshots in a worker process that replays the log, so that the node is not delayed.

The worker restores the newest snapshot, applies the later entries from the segment files, and writes the parts of
the next snapshot. The node seals the parts with a manifest only if the worker's running digest equals the node's
own at that entry. So each snapshot also verifies that the log and the previous snapshot lead to the state that the
node serves. This detects a state machine that is not deterministic, or a bit flip in memory, provided that some
result was affected. The worker has the node's hash seed, or a random seed if the node's is unknown.

`builder` is the node's side, `worker` is the child process, `job` defines the messages between the two, and
`file_readers` reads the node's files.
"""

from raftlog.node.replay.builder import (
    OutOfResources,
    ReplaySnapshotBuilder,
    SnapshotBuilder,
    SnapshotBuildFailed,
    StateNotRestorable,
)
from raftlog.node.replay.job import JobOutcome, MachineSpec, SnapshotJob, spec_of

__all__ = [
    "JobOutcome",
    "MachineSpec",
    "OutOfResources",
    "ReplaySnapshotBuilder",
    "SnapshotBuildFailed",
    "SnapshotBuilder",
    "SnapshotJob",
    "StateNotRestorable",
    "spec_of",
]
