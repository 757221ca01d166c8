"""Durable file syncs on Linux and macOS. Every sync in raftlog goes through this module.

On macOS, `fsync` leaves data in the drive's cache, where a power failure loses it. `F_FULLFSYNC` flushes that cache.
"""

import errno
import fcntl
import os
from pathlib import Path
from typing import IO

_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)
"""The errors of file systems that do not support `F_FULLFSYNC`, such as network file systems."""


def sync_file(descriptor: int) -> None:
    """Make a file's data and metadata durable, or the entries of a directory."""
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise  # never retry: a later sync may succeed although the data is lost
    os.fsync(descriptor)


def sync_contents(descriptor: int) -> None:
    """Make a file's data durable. Uses `fdatasync` on Linux, which skips timestamps, and a full sync on macOS."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def sync_path(path: Path) -> None:
    """Open a file or a directory and make it durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def write_in_steps(file: IO[bytes], data: bytes, step: int) -> None:
    """Append data, and sync the file whenever its size passes a multiple of `step` bytes.

    Many dirty pages would delay the syncs of the Raft log. The end of the file is not durable yet.
    """
    written = file.write(data)
    if file.tell() % step < written:
        file.flush()
        sync_contents(file.fileno())
