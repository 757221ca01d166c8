"""Keeps the entries that an archive still needs while replicas move.

A new replica has no log before the snapshot that it fetched. So the last step of a move, which deletes the old replica,
waits while only that replica has unarchived entries. The group already runs on its new nodes, and repairs go ahead.
"""

from collections.abc import Callable, Mapping

from raftlog.core.ids import META_GROUP, GroupId, Index, NodeId
from raftlog.core.placement import Placement, ReplicaReport
from raftlog.shards.placement.planner import ClusterState, NodeHealth
from raftlog.storage import Wal


class ArchiveNeeds:
    """The parts of a node's log that archives need.

    A node that has joined while no archiver ran knows of no archive, and may get the only replica of a group. Such a
    node keeps its whole log, within its size limit, if the placer says that other nodes know of an archive.
    """

    def __init__(self, reported: Callable[[GroupId], Index | None], wal: Wal, max_bytes: int) -> None:
        """`reported` returns what archivers have reported to this node, and `max_bytes` is the log's size limit."""
        self._reported = reported
        self._wal = wal
        self._max_bytes = max_bytes
        self.cluster_has_archive = True
        """Whether any member knows of an archive. True until the placer has said otherwise."""

    @property
    def knows_archive(self) -> bool:
        return self._reported(META_GROUP) is not None

    @property
    def has_space(self) -> bool:
        """Whether the log is within the limits up to which it keeps entries for archives."""
        return self._wal.size < self._max_bytes and not self._wal.full

    def needed_after(self, group: GroupId) -> Index | None:
        """Return the index after which an archive may need a group's log, or None if no archive does."""
        if self._wal.listed.cluster and self.cluster_has_archive and not self.knows_archive:
            return 0
        return self._reported(group)


def needed_by_archive(
    cluster: ClusterState, placement: Placement, floor: Index, reports: Mapping[NodeId, ReplicaReport]
) -> list[NodeId]:
    """Return the old nodes of a finished move that have unarchived entries which the new nodes lack."""
    # An earlier report may show the empty log that a replica has before it installs a snapshot.
    staying = [
        reports[node]
        for node in placement.wanted
        if node in reports and cluster.is_up(node) and reports[node].applied >= floor
    ]
    kept_from = min((report.first for report in staying), default=floor + 1)
    current = (report.archived for node, report in reports.items() if cluster.is_up(node))
    estimate = min((index for index in current if index is not None), default=None)

    def is_needed(node: NodeId) -> bool:
        if node not in cluster.nodes or cluster.nodes[node].health is NodeHealth.DEAD:
            return False
        report = reports.get(node)
        # A silent node may be restarting, and a node with an earlier list does not describe its log yet.
        if not cluster.is_up(node) or cluster.nodes[node].list_changes < placement.epoch:
            first, archived = 1, estimate
        elif report is None:
            return False
        else:
            first, archived = report.first, report.archived
        # The entry after `archived` is already in the archive, and is kept only to recognize clones.
        return archived is not None and max(first, archived + 2) < kept_from

    return list(filter(is_needed, placement.outgoing))
