"""The structs that bundle the arguments of `Node`."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from raftlog.node.background.fork import Forker
from raftlog.node.background.offload import Offload
from raftlog.node.hash_seeds import HashSeeds
from raftlog.node.replay import SnapshotBuilder
from raftlog.node.reporting.skipped_checks import SkippedChecks


class Host(NamedTuple):
    """What a node gets from its process, besides its log, its transport and its clock."""

    offload: Offload | None = None
    """Runs slow work off the event loop; by default in threads."""
    snapshot_builder: SnapshotBuilder | None = None
    """Builds snapshots in another process. Without it, the node captures each state, which blocks the event loop."""
    copies: Forker | None = None
    """Forks the process to compute digests. Without it, the node captures each state, which blocks the event loop."""
    scratch: Path | None = None
    """An empty directory for state machines that keep their state in files."""
    free_bytes: Callable[[], int | None] = lambda: None
    """Returns the free disk space, or None if that is unknown. Must not block."""
    surroundings: Callable[[type], Mapping[str, str]] = lambda machine: {}
    """Returns the versions of what a class depends on. If a replay differs, the node names those that have changed."""
    hash_seeds: HashSeeds | None = None
    """The hash seed of the process. Without it, the node neither offers nor obeys a seed."""
    skipped_checks: SkippedChecks | None = None
    """Collects the checks that could not run, if the process has checks of its own."""


class Callbacks(NamedTuple):
    """What a node tells its owner."""

    on_health: Callable[[bool], None] = lambda serving: None
    """Called when the node starts or stops serving."""
    on_ready: Callable[[bool], None] = lambda ready: None
    """Called when the node starts or stops carrying its share; see `Node.why_not_ready`."""
    on_joined: Callable[[], None] = lambda: None
    """Called once a joining node has become a member."""


class Disclosure(NamedTuple):
    """What callers may learn of a failure."""

    explains_faults: bool = False
    """Whether callers get the text and the line of an undeclared exception."""
    has_access_list: bool = False
    """Whether callers get no text that may quote stored data, not even with `explains_faults`."""
