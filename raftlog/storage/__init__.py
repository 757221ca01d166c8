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

from raftlog.storage.directory.identity import DirectoryIdentity as DirectoryIdentity
from raftlog.storage.directory.identity import check_machine_name as check_machine_name
from raftlog.storage.directory.identity import load_or_create as load_or_create
from raftlog.storage.disk import Disk as Disk
from raftlog.storage.disk import DiskError as DiskError
from raftlog.storage.disk import DiskFull as DiskFull
from raftlog.storage.disk import NoMoreFiles as NoMoreFiles
from raftlog.storage.errors import CompactedLog as CompactedLog
from raftlog.storage.errors import Damage as Damage
from raftlog.storage.errors import LogDamaged as LogDamaged
from raftlog.storage.errors import StorageRefused as StorageRefused
from raftlog.storage.local_disk import LocalDisk as LocalDisk
from raftlog.storage.segments.records import GroupWrite as GroupWrite
from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because reading backups or reporting damage does not need the log.
lazy from raftlog.storage.wal import Wal as Wal

__all__ = list(_exported_names(globals()))
