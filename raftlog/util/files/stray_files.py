"""Stray files: what file systems, file managers, editors and sync tools leave in other programs' folders.

Two rules make such files harmless:

- A folder that has only stray files is empty. `list_folder` omits them.
- No list of stray names is complete, so a reader accepts only the exact form of the names that it writes, and never
  a mere prefix or suffix. That also excludes copies, such as `x copy.snap`.
"""

import re
from fnmatch import translate
from pathlib import Path

_PATTERNS = (
    # macOS
    ".DS_Store", "._*", ".AppleDouble", ".DocumentRevisions-V100", ".fseventsd", ".localized", ".metadata_never_index",
    ".Spotlight-V100", ".TemporaryItems", ".VolumeIcon.icns", "__MACOSX", "Icon\r",
    # Windows
    "$RECYCLE.BIN", "desktop.ini", "ehthumbs.db", "System Volume Information", "Thumbs.db", "*:Zone.Identifier",
    # Linux and file servers
    "lost+found", ".directory", ".fuse_hidden*", ".nfs*", ".smbdelete*", ".snapshot", ".snapshots", ".Trash*", ".zfs",
    "@eaDir",
    # editors
    "*~", ".*.sw?", ".#*", "#*#",
    # placeholders of version control, sync tools and the consoles of object stores
    ".bzEmpty", ".dropbox", ".emptyFolderPlaceholder", ".gitignore", ".gitkeep", ".keep", ".stfolder",
)  # fmt: skip
_STRAY = re.compile("|".join(map(translate, _PATTERNS)), re.IGNORECASE)


def is_stray(name: str) -> bool:
    """Return whether other programs leave files or folders of this name without being asked."""
    return _STRAY.match(name) is not None


def list_folder(folder: Path) -> list[Path]:
    """Return a folder's files and subfolders, sorted and without stray files. A missing folder is empty.

    Raises:
        OSError: the folder cannot be read.
    """
    try:
        return sorted(path for path in folder.iterdir() if not is_stray(path.name))
    except FileNotFoundError:
        return []
