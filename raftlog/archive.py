"""Archives for point-in-time recovery: every committed entry of a cluster, plus periodic snapshots.

`raftlog docs archive` is the manual.
"""

from raftlog.recovery.archive.errors import ArchiveDamaged as ArchiveDamaged
from raftlog.recovery.archive.errors import ArchiveError as ArchiveError
from raftlog.recovery.archive.errors import NotArchived as NotArchived
from raftlog.recovery.archive.errors import ReplayFailed as ReplayFailed
from raftlog.recovery.archive.errors import StoreFailed as StoreFailed
from raftlog.util.lazy_import import exported_names as _exported_names
lazy from raftlog.recovery.archive.archive import Archive as Archive
lazy from raftlog.recovery.archive.reading.commands import PastCommand as PastCommand
lazy from raftlog.recovery.archive.reading.comparison import Changed as Changed
lazy from raftlog.recovery.archive.reading.comparison import Differences as Differences
lazy from raftlog.recovery.archive.reading.past import Past as Past

__all__ = list(_exported_names(globals()))
