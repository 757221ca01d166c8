"""The measurements of a node as plain values, of which the server makes metrics and status replies."""

from collections.abc import Mapping, Sequence

import msgspec

from raftlog.core.ids import Micros
from raftlog.core.status import Status
from raftlog.machine.directory import ServedMachine
from raftlog.node.counts import GroupCounts, Histogram, NodeCounts


class SnapshotMeasures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one group's snapshots."""

    taken: int
    """Since the node started."""
    failures: int
    """Attempts since the node started that came to nothing."""
    bytes: int
    """Of all that are kept."""


class GroupMeasures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one group at one node."""

    status: Status
    counts: GroupCounts
    longest: Mapping[str, Micros]
    """The longest time that a command took lately, by its name."""
    sessions: int
    """Open sessions of clients."""
    timers: int
    """Pending timers of the machine."""
    timers_overdue: Micros
    """For how long the first of them has been due; 0 unless this node leads."""
    proposed: int
    """Commands that this node has put into the log as the leader and not applied yet."""
    reads: int
    """Queries that wait for an index."""
    queues: Mapping[str, int]
    """Bytes of commands that wait, by what they wait for."""
    snapshots: SnapshotMeasures


class NodeMeasures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of a node and its groups."""

    counts: NodeCounts
    groups: Sequence[GroupMeasures]
    machines: Sequence[ServedMachine]
    """All that the cluster has, also those that do not run here."""
    syncs: Histogram
    """Writes to the log, each with its sync."""
    unwritten: int
    """Bytes on their way to the disk."""
    log_bytes: int
    problems: Mapping[str, bool]
    """Which of the conditions that impair a node hold; every one is named."""
