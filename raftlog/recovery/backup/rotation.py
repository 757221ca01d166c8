"""Keeps the newest backups of a cluster in a folder (`raftlog backup keep`).

A new backup is read back and verified before an old backup is removed.
"""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from raftlog.admin import Operator
from raftlog.core.ids import ClusterId, Index, Micros
from raftlog.recovery.backup.format import BackupDamaged, BackupRefused
from raftlog.recovery.backup.online import Backup, BackupOptions, BackupProgress, back_up
from raftlog.recovery.backup.reader import BackupReader, check_backup
from raftlog.recovery.backup.writer import CannotWrite
from raftlog.storage.local_disk import sync_directory
from raftlog.util.clock import Clock
from raftlog.util.failpoints import INERT, Failpoints
from raftlog.util.files.private_files import FOLDER_MODE

_UNCHECKED = "unchecked"
"""The file name of a backup until it is verified. The name is fixed, so crashes leave at most one such file."""
_TIME = "%Y-%m-%dT%H-%M-%SZ"
_NAME = re.compile(r"\A\d{4}-\d\d-\d\dT\d\d-\d\d-\d\dZ\.backup\Z")


class AddedBackup(msgspec.Struct, frozen=True):
    """A backup that was added to a folder, and the old backups that it displaced."""

    file: Path
    backup: Backup
    removed: tuple[Path, ...]
    """The older backups of the same cluster that were removed."""


class BackupFolder:
    """A folder of backups that are named after the UTC time at which they were taken.

    A file is removed only if it has such a name and is a backup of the same cluster. Renamed copies, backups of
    other clusters and all other files stay.
    """

    def __init__(self, folder: Path, *, keep: int) -> None:
        """Create the folder if it is missing. `keep` is the number of backups to retain per cluster, at least one.

        Raises:
            CannotWrite: the folder cannot be created.
        """
        assert keep > 0, "the newest backup always stays"
        try:
            folder.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
        except OSError as error:
            raise CannotWrite(f"{folder} cannot be made: {error.strerror}") from error
        self._folder = folder
        self._keep = keep

    async def add(
        self,
        operator: Operator,
        addresses: Sequence[str],
        *,
        clock: Clock,
        options: BackupOptions,
        on_progress: Callable[[BackupProgress], None] = lambda step: None,
        on_note: Callable[[str], None] = lambda text: None,
        failpoints: Failpoints = INERT,
    ) -> AddedBackup:
        """Take a backup, verify it, and remove the oldest backups beyond the number to keep.

        Raises:
            CannotBackUp, CannotWrite: the backup could not be taken or written.
            BackupDamaged: the new file did not read back intact. Nothing was removed.
        """
        unchecked = self._folder / _UNCHECKED
        backup = await back_up(
            operator,
            addresses,
            unchecked,
            clock=clock,
            options=msgspec.structs.replace(options, replace=True),
            on_progress=on_progress,
            on_note=on_note,
            failpoints=failpoints,
        )
        check_backup(unchecked)  # blocks, but nothing else runs on this event loop
        taken = datetime.fromtimestamp(backup.header.taken_at // 1_000_000, UTC)
        file = self._folder / f"{taken.strftime(_TIME)}.backup"
        try:
            unchecked.replace(file)
            sync_directory(self._folder)
            return AddedBackup(file, backup, self._prune(backup.header.cluster, file, on_note))
        except OSError as error:
            raise CannotWrite(f"{self._folder} cannot be changed: {error.strerror}") from error

    def newest(self, now: Micros | None = None) -> datetime | None:
        """Return when the newest backup was taken, or None. Backups dated after `now`, by a fast clock, are ignored."""
        times = [
            datetime.strptime(path.name, f"{_TIME}.backup").replace(tzinfo=UTC)
            for path in self._backup_paths()
        ]
        return max((time for time in times if now is None or time.timestamp() * 1e6 <= now), default=None)

    def members(self) -> tuple[str, ...]:
        """Return the members' addresses from the newest readable backup, or an empty tuple if there is none."""
        for path in reversed(self._backup_paths()):
            try:
                with path.open("rb") as source:
                    manifest, _ = next(BackupReader(source, str(path)).groups())
                    return tuple(
                        member.client_address for member in manifest.meta.membership.membership.members
                    )
            except OSError, BackupRefused, BackupDamaged:
                continue
        return ()

    def _backup_paths(self) -> list[Path]:
        """Return the paths of the backups, sorted by name."""
        return sorted(path for path in self._folder.glob("*.backup") if _NAME.match(path.name))

    def _prune(
        self, cluster: ClusterId, new_backup: Path, on_note: Callable[[str], None]
    ) -> tuple[Path, ...]:
        """Remove the oldest backups, but never `new_backup`, and return their paths.

        Age is measured by log index, because the clock may have gone back.
        """
        indexed = [
            (_last_indexes(path, cluster, on_note), path)
            for path in self._backup_paths()
            if path != new_backup
        ]
        others = sorted((index, path) for index, path in indexed if index is not None)
        excess = [path for _, path in others[: max(0, len(others) + 1 - self._keep)]]
        for path in excess:
            path.unlink(missing_ok=True)
        return tuple(excess)


def _last_indexes(file: Path, cluster: ClusterId, on_note: Callable[[str], None]) -> tuple[Index, ...] | None:
    """Return the last index of each group in a backup, or None if the file is damaged, gone or of another cluster.

    Two backups with the same index in group 0 have the same groups, so later backups sort later.
    """
    try:
        with file.open("rb") as source:
            reader = BackupReader(source, str(file))
            if reader.header.cluster != cluster:
                return None
            return tuple(manifest.meta.last.index for manifest in reader.manifests())
    except (OSError, BackupRefused, BackupDamaged) as error:
        on_note(f"{file} stays, but does not count as a backup, because it cannot be read: {error}")
        return None
