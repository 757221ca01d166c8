"""The free space of a file system, which some file systems do not know."""

import shutil
import sys
from pathlib import Path


def free_bytes(path: Path) -> int:
    """Return the bytes available at a path, or `sys.maxsize` if the file system reports no size.

    A tmpfs without a limit, ramfs and some FUSE file systems report 0 blocks. Only a failed write shows their limit.

    Raises:
        OSError: the path cannot be examined.
    """
    usage = shutil.disk_usage(path)
    return usage.free if usage.total else sys.maxsize
