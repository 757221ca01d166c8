"""Checks that a cluster continues the history in an archive, and is not a clone or a rolled-back copy with its id.

The entry at the archive's last index must be the archived one. Where the nodes have dropped that entry, witnesses
decide: nodes save the numbers of the archive's marks, and a copy of a node lacks those that came after the copy.
"""

from raftlog.admin import Refused
from raftlog.admin.archive_values import LogRead
from raftlog.archive.stored.format import GroupMark
from raftlog.archive.writing.context import ArchiverContext, HistoryRewritten
from raftlog.core.entry import Entry


def check_entry(mark: GroupMark, read: LogRead, entry: Entry | None) -> None:
    """Compare a node's response for the entry `mark.index` with the archive. Raises HistoryRewritten."""
    had = f"the archive has {mark.name} up to entry {mark.index}"
    if read.current_at and read.applied < mark.index:
        raise _rewritten(f"{had}, and the cluster's log ends with entry {read.applied}")
    if entry is not None and (entry.log_time != mark.time or mark.checksum not in (0, entry.checksum)):
        raise _rewritten(f"{had}, and the cluster has another entry {mark.index}")


def check_witnesses(context: ArchiverContext, *, compared: bool) -> bool:
    """Return whether no witness speaks against the cluster; `compared`: its last entries matched the archive's.

    Raises:
        HistoryRewritten: every witness has gone back.
        Refused: a member that might decide does not answer.
    """
    known = [each for each in context.answers if each.node in context.witnesses]
    if not context.witnesses or any(each.saved_mark >= context.witnesses[each.node] for each in known):
        return True
    # A node without any record may only have lost that file.
    is_stale = any(each.saved_mark or not compared for each in known)
    if (is_stale or not compared) and len(context.answers) < len(context.members):
        raise Refused("no node that answers can confirm that this cluster wrote the archive")
    if is_stale:
        raise _rewritten("the nodes do not remember the archive's last runs")
    return not known


def _rewritten(how: str) -> HistoryRewritten:
    return HistoryRewritten(
        f"the cluster has gone back, or is a copy: {how}. Were its directories cloned or put back from copies? "
        "Keep this archive, and begin another one"
    )
