"""Archives for point-in-time recovery: every committed entry of a cluster, plus periodic snapshots.

- `archive`: `Archive`, the public API for reading an archive.
- `moments`: parses points in time, such as `yesterday 14:04`.
- `resharding`: multiplies the shards of a backup or of a restored moment.
- `files`: the file format, and its storage in a directory or a bucket.
- `writing`: the archiver, a process that copies from a running cluster.
- `reading`: rebuilds, searches, replays and restores past states.
- `query_worker`: the process that runs the console's queries against a past state.

`raftlog docs archive` is the manual.
"""

from raftlog.archive.errors import ArchiveDamaged as ArchiveDamaged
from raftlog.archive.errors import ArchiveError as ArchiveError
from raftlog.archive.errors import NotArchived as NotArchived
from raftlog.archive.errors import ReplayFailed as ReplayFailed
from raftlog.archive.errors import StoreFailed as StoreFailed
from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because every command imports the errors.
lazy from raftlog.archive.archive import Archive as Archive
lazy from raftlog.archive.reading.commands import PastCommand as PastCommand
lazy from raftlog.archive.reading.comparison import Changed as Changed
lazy from raftlog.archive.reading.comparison import Differences as Differences
lazy from raftlog.archive.reading.past import Past as Past

__all__ = list(_exported_names(globals()))
