"""Large stacks for the threads that run state machines.

Some of SQLite's code recurses once per element of a value, without a limit: a JSON path or a full-text query of
1 MiB overflows the usual stack of 8 MiB. In a command, that would crash every replica, and again at each restart.
"""

import resource
import sys
import threading
from pathlib import Path

STACK_BYTES = 256 << 20
"""Twice what SQLite 3.40 needs for the deepest value that fits into a command. Only touched pages use memory."""
_OVERCOMMIT_MODE = Path("/proc/sys/vm/overcommit_memory")
_NEVER_OVERCOMMIT = "2"


def enlarge_thread_stacks() -> None:
    """Give every thread that Python starts from now on `STACK_BYTES` of stack, unless address space is limited."""
    if not _is_address_space_limited():
        threading.stack_size(STACK_BYTES)


def _is_address_space_limited() -> bool:
    limits = (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    if sys.maxsize < 1 << 32 or any(limit != resource.RLIM_INFINITY for limit in limits):
        return True
    try:
        return _OVERCOMMIT_MODE.read_text().strip() == _NEVER_OVERCOMMIT
    except OSError:
        return False
