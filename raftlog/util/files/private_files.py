"""Permissions of the files that hold a user's data: only the owner may access them, whatever the umask."""

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftlog.util.files.stray_files import list_folder

FILE_MODE: Final = 0o600
FOLDER_MODE: Final = 0o700
_GROUP_AND_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def private_opener(path: str, flags: int) -> int:
    """An `opener` for `open` that creates the file with `FILE_MODE`."""
    return os.open(path, flags, FILE_MODE)


def make_private(path: Path) -> None:
    """Remove the permissions of the group and of others from a file, or from a folder and its contents.

    Symbolic links inside a folder are not followed. What belongs to another user is skipped, such as the mount point
    of a volume, because only the owner can change permissions.
    """
    with suppress(OSError):
        if (mode := path.stat().st_mode) & _GROUP_AND_OTHERS:
            path.chmod(stat.S_IMODE(mode) & ~_GROUP_AND_OTHERS)
    with suppress(OSError):
        for child in list_folder(path) if path.is_dir() else ():
            if not child.is_symlink():
                make_private(child)
