"""Checks that an archive is intact, and that the cluster is the one whose history the archive has.

`Scrubber`, `usable_files` and `find_gaps` find damaged files and the moments that cannot be restored. They need no
secret key. The functions that take `ArchiveFiles` block, and raise StoreFailed. Each check finds all missing files,
but finds damaged content only in the few files that it reads.

`check_entry` and `check_witnesses` detect a clone or a rolled-back copy of the cluster, which has the same cluster
id. The cluster's entry at the archive's last index must be the archived entry. If the nodes have compacted that
entry, *witnesses* decide: nodes save the numbers of the archive's marks, and a copy of a node lacks the numbers
that came after the copy was made.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence

from raftlog.admin import Refused
from raftlog.admin.values import ArchiveGap, LogResponse
from raftlog.core.entry import Entry
from raftlog.core.ids import Micros
from raftlog.core.split import replacing_split
from raftlog.recovery.archive.errors import ArchiveDamaged
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.catalog import GroupCatalog
from raftlog.recovery.archive.files.format import ForgottenRange, GroupMark, Mark, SnapshotInfo
from raftlog.recovery.archive.files.verifier import Verifier
from raftlog.recovery.archive.writing.context import ArchiverContext, HistoryRewritten

SCRUB_FILES, SCRUB_BYTES = 8, 1 << 20
"""The limits of one scrub: the number of files, and the average number of bytes."""
MAX_GAPS = 8
"""The maximum number of gaps reported per state machine. Older gaps are merged into one."""
_MERGED_SPAN: Micros = 600_000_000
"""`forget` removes whole files, which have the entries of several minutes."""


class Scrubber:
    """Reads a few files in each check, round robin, to find those whose content has been damaged."""

    def __init__(self, verifier: Verifier) -> None:
        self._verifier = verifier
        self._budget = 0
        self.last = ""
        """The file that was read last."""

    def scrub(self, names: Sequence[str]) -> dict[str, bool]:
        """Read the next of these sorted files, and return for each whether it is intact."""
        self._budget = min(self._budget + SCRUB_BYTES, SCRUB_BYTES)
        start, results = bisect_right(names, self.last), dict[str, bool]()
        for name in [*names[start:], *names[:start]][:SCRUB_FILES]:
            if self._budget <= 0:
                break
            self.last = name
            before = self._verifier.bytes_read
            results[name] = self._verifier.verify(name)
            self._budget -= self._verifier.bytes_read - before
        return results


def names_of(files: ArchiveFiles, catalog: GroupCatalog) -> list[str]:
    """Return the names of a group's snapshots, parts and files of entries."""
    return [
        *(files.snapshot_name(catalog.group, snapshot) for snapshot in catalog.snapshots),
        *(files.entries_name(catalog.group, file) for file in catalog.all_entries),
        *sorted(catalog.parts),
    ]


def usable_files(
    files: ArchiveFiles,
    catalog: GroupCatalog,
    code: Collection[str],
    damaged: Collection[str],
    infos: dict[str, SnapshotInfo],
) -> GroupCatalog:
    """Return a group's catalog without damaged files, and without snapshots that lack a part or their sources.

    `code` has the names of all files of sources. The cache `infos` gains the description of each usable snapshot.
    """
    usable = {*names_of(files, catalog), *code}.difference(damaged)
    for name in (files.snapshot_name(catalog.group, snapshot) for snapshot in catalog.snapshots):
        try:
            info = infos[name] = infos.get(name) or files.read_json(name, SnapshotInfo)
        except ArchiveDamaged:
            usable.discard(name)
            continue
        if not usable.issuperset(files.files_of(catalog.group, info)):
            usable.discard(name)
    return GroupCatalog(catalog.group, catalog.mark, sorted(usable))


def find_gaps(
    usable: GroupCatalog, mark: Mark, forgotten: Iterable[ForgottenRange], snapshot_every: Micros
) -> list[ArchiveGap]:
    """Return the moments of a group that the retention rules keep but that cannot be restored, oldest first."""
    group = usable.mark
    if group.left_out or not mark.since:
        return []
    created_at = next((file.first_time for file in usable.entries[:1] if file.first == 1), usable.born_at)
    start = max(group.since or mark.since, created_at)
    end = max(group.ended_at or group.complete_until, group.time)  # a node's clock may be behind the log time
    split = replacing_split(mark.splits, usable.group)
    if (
        group.ended
        and split is not None
        and group.index >= split.seals[usable.group - split.first_parent].index
    ):
        end = group.time  # the entries after a parent's seal mean nothing
    if group.ended_at and not usable.snapshots:
        start = min(start, end)  # however short its life was, the whole state machine is missing
    ranges = [
        (moment, moment)
        for moment in sorted((*mark.kept, *mark.missed))
        if start <= moment <= end and moment < mark.thinned_until and usable.chain(moment) is None
    ]
    ranges += _uncovered(usable, max(start, mark.thinned_until), end)

    # Forgetting also costs the moments up to the next snapshot, so a single lost moment may lie outside the range.
    margin = snapshot_every + _MERGED_SPAN
    for time_range in forgotten:
        ranges = [
            (first, last)
            for first, last in ranges
            if not (
                (
                    time_range.applies_to(group.name)
                    if first == last
                    else time_range.overlaps(group.name, first, last)
                )
                and time_range.start - margin <= first <= last <= time_range.end + margin
            )
        ]
    if len(ranges) > MAX_GAPS:
        ranges[: 1 - MAX_GAPS] = [(ranges[0][0], ranges[-MAX_GAPS][1])]
    return [ArchiveGap(group.name, usable.group, *time_range) for time_range in ranges]


def _uncovered(usable: GroupCatalog, start: Micros, end: Micros) -> Iterator[tuple[Micros, Micros]]:
    for span in usable.spans():
        if start < min(span.start, end + 1):
            yield start, min(span.start - 1, end)
        start = max(start, span.end + 1)
    if start <= end:
        yield start, end


def check_entry(mark: GroupMark, response: LogResponse, entry: Entry | None) -> None:
    """Compare a node's response for the entry `mark.index` with the archive. Raises HistoryRewritten."""
    archived = f"the archive has {mark.name} up to entry {mark.index}"
    if response.current_at and response.applied < mark.index:
        raise _rewritten(f"{archived}, and the cluster's log ends with entry {response.applied}")
    if entry is not None and (entry.log_time != mark.time or mark.checksum not in (0, entry.checksum)):
        raise _rewritten(f"{archived}, and the cluster has another entry {mark.index}")


def check_witnesses(context: ArchiverContext, *, compared: bool) -> bool:
    """Return whether the mark numbers that the nodes have saved fit this archive. A clone has older numbers.

    `compared` says that the archive's last entries matched the cluster's.

    Raises:
        HistoryRewritten: every node has an older mark number than the archive recorded for that node.
        Refused: a member that could decide the question does not respond.
    """
    known = [response for response in context.responses if response.node in context.witnesses]
    if not context.witnesses or any(
        response.saved_mark >= context.witnesses[response.node] for response in known
    ):
        return True
    # A node without any record may only have lost that file.
    is_stale = any(response.saved_mark or not compared for response in known)
    if (is_stale or not compared) and len(context.responses) < len(context.members):
        raise Refused("no node that responds can confirm that this cluster wrote the archive")
    if is_stale:
        raise _rewritten("the nodes do not remember the archive's last runs")
    return not known


def _rewritten(evidence: str) -> HistoryRewritten:
    return HistoryRewritten(
        f"the cluster has gone back, or is a copy: {evidence}. Were its directories cloned or put back from copies? "
        "Keep this archive, and begin another one"
    )
