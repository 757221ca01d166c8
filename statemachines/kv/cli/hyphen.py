"""Decides whether the value `-` is a hyphen or stands for standard input.

Scripts rely on both meanings. `echo x | raftlog kv put KEY -` means the input. In
`while read k v; do raftlog kv put "$k" "$v"; done < file`, the input belongs to the loop, and `-` is data.
"""

import os
import re
import stat
import sys
from pathlib import Path

import click

_LOOK_BACK = 1 << 16
"""The number of bytes before a file's position in which to search for the line that was read last."""
_LONE_HYPHEN = re.compile(rb"(?<![\w-])-(?![\w-])")
_AMBIGUOUS = (
    "the value is -, and the calling script may read standard input too: put -- before KEY to store a hyphen, or use "
    "--file - to store the input. Nothing was written"
)


def means_input() -> bool:
    """Return whether `-` as a value stands for standard input.

    Raises:
        click.UsageError: both meanings are possible.
    """
    try:
        descriptor = sys.stdin.fileno()
        status = os.fstat(descriptor)
        if stat.S_ISCHR(status.st_mode):  # a terminal, or /dev/null
            return False
        if not stat.S_ISREG(status.st_mode):
            # A pipe has no position, so nothing shows whether a caller that shares the pipe reads from it.
            if _caller_shares(status):
                raise click.UsageError(_AMBIGUOUS)
            return True
        if not (position := os.lseek(descriptor, 0, os.SEEK_CUR)):
            return True
        consumed = os.pread(descriptor, min(position, _LOOK_BACK), max(position - _LOOK_BACK, 0))
    except OSError, AttributeError:  # standard input is closed
        return False
    # The caller has read a part of the file. In a loop, the last line of that part has supplied the arguments.
    line = re.split(rb"[\n\0]", consumed.rstrip(b"\r\n\0"))[-1]
    if _LONE_HYPHEN.search(line) and line.rstrip(b" \t\"'").endswith(b"-"):
        return False
    raise click.UsageError(_AMBIGUOUS)


def _caller_shares(pipe: os.stat_result) -> bool:
    """Return whether the calling program has the same standard input, or whether that cannot be found out.

    Wrappers such as `timeout`, whose command line ends like that of this process, do not count as the caller.
    """
    arguments = b"".join(b"\0" + os.fsencode(argument) for argument in sys.argv[1:]) + b"\0"
    pid = os.getppid()
    try:
        while pid and Path(f"/proc/{pid}/cmdline").read_bytes().endswith(arguments):
            pid = int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])
        # The parent of `docker exec`'s command is outside the container, and has the id 0.
        return pid != 0 and os.path.samestat(os.stat(f"/proc/{pid}/fd/0"), pipe)
    except OSError:  # not Linux, or another user's process
        return True
