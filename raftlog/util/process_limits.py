"""The memory and file descriptors of this process, and large stacks for the threads that run state machines.

Some of SQLite's code recurses once per element of a value, without a limit: a JSON path or a full-text query of
1 MiB overflows the usual stack of 8 MiB. In a command, that would crash every replica, and again at each restart.
"""

import os
import resource
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_MIN_STACK_BYTES = 256 << 20
"""Twice what SQLite 3.40 needs for the deepest value that fits into a command. Only touched pages use memory."""
_MAX_STACK_BYTES = 3 << 30
"""Enough for the deepest value that a statement can compute, which has 16 MiB."""
_OVERCOMMIT_MODE = Path("/proc/sys/vm/overcommit_memory")
_NEVER_OVERCOMMIT = "2"
_CGROUPS = Path("/sys/fs/cgroup")
_DESCRIPTORS = Path("/proc/self/fd")


class MemoryUse(NamedTuple):
    used: int
    limit: int


def memory_use() -> MemoryUse:
    """Return the resident bytes of this process, and the lowest of its limits. Without `/proc`, the peak counts."""
    try:
        used = int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        used = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    return MemoryUse(used, min([memory_limit(), *_address_limits()]))


def memory_limit() -> int:
    """Return the bytes of memory that the host has, or the limit of this process's cgroup if that is less."""
    files = [_CGROUPS / "memory.max", _CGROUPS / "memory/memory.limit_in_bytes"]
    with suppress(OSError):
        own = Path(Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip())
        files += [_CGROUPS / group / "memory.max" for group in (own, *own.parents)]
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for file in files:
        with suppress(OSError, ValueError):  # "max" means no limit
            limits.append(int(file.read_text()))
    return min(limits)


def enlarge_thread_stacks() -> None:
    """Give every thread that Python starts from now on a large stack, unless address space is limited."""
    if not _is_address_space_limited():
        current = threading.stack_size()  # this also resets the size
        threading.stack_size(max(current, _stack_bytes()))


def enlarge_main_stack() -> None:
    """Let the main thread's stack grow as large as the other threads' stacks, as far as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_STACK)
    size = _stack_bytes() if hard == resource.RLIM_INFINITY else min(hard, _stack_bytes())
    if soft != resource.RLIM_INFINITY and soft < size and not _is_address_space_limited():
        with suppress(OSError, ValueError):  # macOS does not let a running stack grow
            resource.setrlimit(resource.RLIMIT_STACK, (size, hard))


def _stack_bytes() -> int:
    return max(_MIN_STACK_BYTES, min(_MAX_STACK_BYTES, memory_limit() // 2)) >> 20 << 20


def _address_limits() -> list[int]:
    limits = (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    return [limit for limit in limits if limit != resource.RLIM_INFINITY]


def _is_address_space_limited() -> bool:
    if sys.maxsize < 1 << 32 or _address_limits():
        return True
    try:
        return _OVERCOMMIT_MODE.read_text().strip() == _NEVER_OVERCOMMIT
    except OSError:
        return False


def descriptor_bound() -> int:
    """Return a number above all open file descriptors of this process, for `os.closerange`.

    A Python that was built without `close_range` makes a system call for each number, so closing up to the limit of
    open files takes about 0.1 s on a node.
    """
    try:
        return max(int(path.name) for path in _DESCRIPTORS.iterdir()) + 1
    except OSError:  # not Linux, or no descriptor is free for the listing
        return os.sysconf("SC_OPEN_MAX")
