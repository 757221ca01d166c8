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

from typing import TYPE_CHECKING

from raftlog.archive.errors import ArchiveDamaged, ArchiveError, NotArchived, ReplayFailed, StoreFailed
from raftlog.util.lazy_import import lazy_getattr

if TYPE_CHECKING:
    from raftlog.archive.archive import Archive
    from raftlog.archive.reading.commands import PastCommand
    from raftlog.archive.reading.comparison import Changed, Differences
    from raftlog.archive.reading.past import Past
else:  # every command imports the errors
    __getattr__ = lazy_getattr(
        __name__,
        {
            "Archive": "raftlog.archive.archive",
            "Changed": "raftlog.archive.reading.comparison",
            "Differences": "raftlog.archive.reading.comparison",
            "Past": "raftlog.archive.reading.past",
            "PastCommand": "raftlog.archive.reading.commands",
        },
    )

__all__ = [
    "Archive",
    "ArchiveDamaged",
    "ArchiveError",
    "Changed",
    "Differences",
    "NotArchived",
    "Past",
    "PastCommand",
    "ReplayFailed",
    "StoreFailed",
]
