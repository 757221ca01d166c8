"""The write-ahead log, the snapshots and the other files of a node's data directory.

- `disk`: the `Disk` port, through which all file access goes. `local_disk` implements it.
- `segments`: the log's file format and in-memory index. Start with `segments.format`.
- `wal`: appending, reading, crash recovery and repair.
- `snapshots`: snapshot manifests and parts.
- `events`: the events that state machines have emitted.
- `result_log`: digests of results, with which a replay is checked. It is written through the `journal` port.
- `directory`: small files, such as the node's identity and the list of groups.
- `atomic_write`, `checksummed_file`, `failpoints`, `errors`: shared by all of the above.

Terms:

- *base*: the snapshot position after which a group's log begins.
- *torn tail*: an incomplete last write that no sync covered. Recovery discards it.
- *damage*: synced data that is missing or corrupt.
- *sync mark*: an empty record that proves the batch before it durable.
- *impaired*: a group whose log may lack acknowledged entries. The node does not vote until it has caught up.
- *quarantine*: renaming a damaged file to `*.bad`, which nodes never read again.
"""

from typing import TYPE_CHECKING

from raftlog.storage.directory.identity import DirectoryIdentity, check_machine_name, load_or_create
from raftlog.storage.disk import Disk, DiskError, DiskFull, NoMoreFiles
from raftlog.storage.errors import CompactedLog, Damage, LogDamaged, StorageRefused
from raftlog.storage.local_disk import LocalDisk
from raftlog.storage.segments.records import GroupWrite
from raftlog.util.lazy_import import lazy_getattr

if TYPE_CHECKING:
    from raftlog.storage.wal import Wal
else:  # imported lazily: reading backups or reporting damage does not need the log
    __getattr__ = lazy_getattr(__name__, {"Wal": "raftlog.storage.wal"})

__all__ = [
    "CompactedLog",
    "Damage",
    "DirectoryIdentity",
    "Disk",
    "DiskError",
    "DiskFull",
    "GroupWrite",
    "LocalDisk",
    "LogDamaged",
    "NoMoreFiles",
    "StorageRefused",
    "Wal",
    "check_machine_name",
    "load_or_create",
]
