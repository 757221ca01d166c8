"""The add-on for backups, archives and point-in-time recovery.

- `extension`, `admin_methods`: the add-on's part in a node. Start here, or at DESIGN.md.
- `archive_service`, `archive_registry`: serve archivers, and record their progress.
- `past_reader`: answers the console's queries about a past moment.
"""

from raftlog.util.lazy_import import exported_names as _exported_names
lazy from raftlog.recovery.backup.offline_node import OfflineNode as OfflineNode
lazy from raftlog.recovery.backup.offline_node import read_offline_node as read_offline_node
lazy from raftlog.recovery.backup.online import BackupOptions as BackupOptions
lazy from raftlog.recovery.backup.online import BackupProgress as BackupProgress
lazy from raftlog.recovery.backup.online import CannotBackUp as CannotBackUp
lazy from raftlog.recovery.backup.online import back_up as back_up
lazy from raftlog.recovery.backup.reader import BackupReader as BackupReader
lazy from raftlog.recovery.backup.reader import check_backup as check_backup
lazy from raftlog.recovery.backup.writer import CannotWrite as CannotWrite

# What `raftlog.add_ons` asks for, and what other add-ons may use.
lazy from raftlog.recovery.extension import Recovery as Extension  # noqa: F401
lazy from raftlog.recovery.past_reader import PastReader as PastReader

COMMANDS = {
    name: f"raftlog.recovery.commands.{name}:command"
    for name in ("archive", "at", "backup", "export", "history", "restore", "salvage")
}

__all__ = list(_exported_names(globals()))
