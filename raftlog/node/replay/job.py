"""The messages between a node and the worker process that builds its snapshot.

The node sends one `SnapshotJob` and its `Stretch`es, then keeps the pipe open: a closed pipe tells the worker that
the node is gone. The worker responds with one `JobOutcome`. After an upgrade without a restart, the worker may run
a later release than the node, so new fields need defaults.
"""

from collections.abc import Callable, Mapping

import msgspec

from raftlog.core.deployment import Code
from raftlog.core.entry import CommandId
from raftlog.core.ids import ClusterId, GroupId, Index
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.versions import FIRST_RELEASE, Versions
from raftlog.machine.code.sources import Source
from raftlog.machine.guards.isolation import DecimalSettings
from raftlog.machine.state_machine import StateMachine
from raftlog.storage.snapshots import Manifest, SnapshotId
from raftlog.util.worker import Importable, NotImportable, describe_machine


class MachineSpec(Importable, frozen=True):
    """Describes a node's state machine, so that the worker process can import it and replay the log identically."""

    code: int = 0
    """The fingerprint of the code that the node runs, or 0 if unknown. The code on disk may be newer."""
    versions: Versions = FIRST_RELEASE
    """The versions in force before the first entry."""
    skipped: tuple[CommandId, ...] = ()
    """The commands that operators have excluded from the log."""
    arithmetic: DecimalSettings | None = None
    """The node's `decimal` context; None to use the context that the state machine's module sets."""
    libraries: Mapping[str, str] = {}
    """The versions of the libraries that the node has imported. Those on disk may be newer."""
    identity: Code | None = None
    """The code that the class is; None if the node runs the entries of any code."""
    sources: tuple[Source, ...] = ()
    """The user's modules as the node has read them. The files may have been edited since."""


def spec_of(make: Callable[[], StateMachine]) -> MachineSpec:
    """Return the description from which another process can create the same state machine.

    Raises:
        NotImportable: the factory cannot be imported, or is defined in `__main__`, whose import would start another
            node.
    """
    importable = describe_machine(make)
    if importable.module == "__main__":
        name = f"{importable.module}.{importable.path}"
        raise NotImportable(f"{name} lives in the program that was started: move it to a module of its own")
    return MachineSpec(**msgspec.structs.asdict(importable), arithmetic=DecimalSettings.of(importable.module))


class SnapshotJob(msgspec.Struct, frozen=True, kw_only=True):
    """A request to the worker process to build one snapshot."""

    cluster: ClusterId
    group: GroupId
    machine: MachineSpec
    begins_with: Manifest | None
    """The snapshot to start from; None to start from the initial state."""
    meta: SnapshotMeta
    """The last entry in the new snapshot, with time and membership."""
    id: SnapshotId
    part_size: int
    urgent: bool
    """Whether to run at normal priority, because the log has grown to twice the snapshot threshold."""
    directory: str = ""
    """The node's data directory. The `SnapshotBuilder` fills in this field and `stretches`."""
    stretches: int = 0
    """The number of `Stretch` messages that follow, which locate the entries to replay."""
    earlier_state: tuple[Index, int] | None = None
    """The index and attribute digest of a state that the node had. The worker imports libraries and files anew."""


class JobOutcome(msgspec.Struct, frozen=True):
    """The worker process's response. Either `made` or `failed` is set."""

    made: Manifest | None = None
    """The new snapshot's manifest. The parts are written and synced, but their directory entries are not synced."""
    failed: str = ""
    """The reason why no snapshot was built."""
    unreadable: bool = False
    """Whether the state machine cannot save or restore its state, so a capture would fail too."""
