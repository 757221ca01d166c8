"""The memory and file descriptors of this process, and large stacks for the threads that run state machines.

Some of SQLite's code recurses once per element of a value, without a limit: a JSON path or a full-text query of
1 MiB overflows the usual stack of 8 MiB. In a command, that would crash every replica, and again at each restart.
"""

import ctypes
import mmap
import os
import re
import resource
import sys
import threading
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import NamedTuple

lazy import psutil

_MIN_STACK_BYTES = 256 << 20
"""Twice what SQLite 3.40 needs for the deepest value that fits into a command. Only touched pages use memory."""
_MAX_STACK_BYTES = 3 << 30
"""Enough for the deepest value that a statement can compute, which has 16 MiB."""
_OVERCOMMIT_MODE = Path("/proc/sys/vm/overcommit_memory")
_NEVER_OVERCOMMIT = "2"
_CGROUPS = Path("/sys/fs/cgroup")
_OWN_CGROUPS = Path("/proc/self/cgroup")
_MAPPINGS = Path("/proc/self/maps")
_ANONYMOUS_MAPPING = re.compile(rb"^(\w+)-(\w+) rw.p \w+ 00:00 0 ", re.MULTILINE)
_DESCRIPTORS = Path("/dev/fd" if sys.platform == "darwin" else "/proc/self/fd")
_MAX_FILES = 65_536
_MACOS_FILES = 10_240


class MemoryUse(NamedTuple):
    used: int
    limit: int


def memory_use() -> MemoryUse:
    """Return the resident bytes of this process, and the lowest of its limits."""
    return MemoryUse(resident_bytes(), min([memory_limit(), *_address_limits()]))


def resident_bytes() -> int:
    """Return the resident bytes of this process."""
    try:
        return psutil.Process().memory_info().rss
    except OSError, psutil.Error:  # no file descriptor is free, which must not stop a node: use the peak
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def memory_limit() -> int:
    """Return the bytes of memory that the host has, or the limit of this process's cgroups if that is less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    own_cgroups = b""
    with suppress(OSError):
        own_cgroups = _OWN_CGROUPS.read_bytes()
    for file in _cgroup_limit_files(_CGROUPS, own_cgroups):
        with suppress(OSError, ValueError):  # "max" means no limit
            limits.append(int(file.read_bytes()))
    return min(limits)


@lru_cache(maxsize=1)  # a node asks four times a second, and building the paths costs as much as a write
def _cgroup_limit_files(mount: Path, own_cgroups: bytes) -> list[Path]:
    """Return the files that may limit the memory of this process's cgroup and its ancestors, in both versions."""
    own, files = {}, list[Path]()
    for line in os.fsdecode(own_cgroups).splitlines():
        _, controllers, path = line.split(":", 2)
        own.update(dict.fromkeys(controllers.split(","), Path(path).parts[1:]))
    # Above `memory.high` the kernel throttles a process so much that a node stops responding.
    for controller, names in ("", ("memory.max", "memory.high")), ("memory", ("memory.limit_in_bytes",)):
        root, parts = mount / controller, own.get(controller, ())
        # A container may see the host's path of its cgroup, while only a subtree is mounted.
        while parts and not os.path.isdir(root.joinpath(*parts)):
            parts = parts[1:]
        for depth in range(len(parts) + 1):
            files += (root.joinpath(*parts[:depth], name) for name in names)
    return files


def enlarge_thread_stacks() -> None:
    """Give every thread that Python starts from now on a large stack, unless address space is limited."""
    if not _is_address_space_limited():
        current = threading.stack_size()  # this also resets the size
        threading.stack_size(max(current, _stack_bytes()))
        _separate_stacks_before_forks()


def enlarge_main_stack() -> None:
    """Let the main thread's stack grow as large as the other threads' stacks, as far as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_STACK)
    size = _stack_bytes() if hard == resource.RLIM_INFINITY else min(hard, _stack_bytes())
    if soft != resource.RLIM_INFINITY and soft < size and not _is_address_space_limited():
        with suppress(OSError, ValueError):  # macOS does not let a running stack grow
            resource.setrlimit(resource.RLIMIT_STACK, (size, hard))
    _separate_stacks_before_forks()  # a limit that this process has inherited is the size of its threads' stacks


@cache
def _separate_stacks_before_forks() -> None:
    """Keep every fork of this process possible, however many threads it has.

    Linux refuses to fork a process in which one mapping is larger than the memory, even if the mapping is unused.
    Since glibc 2.42 and Linux 6.13, no inaccessible page separates neighbouring stacks, so they form one mapping.
    A page with another access hint separates them too, and changes nothing else. Doing that before a fork covers
    the threads of users and libraries, and the stacks that the C library keeps for reuse.
    """
    if sys.platform != "linux":
        return
    madvise, stack = ctypes.CDLL(None).madvise, _stack_bytes()
    madvise.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
    piece = stack // 2  # leaves room for a thread that starts just before the fork

    def separate() -> None:
        with suppress(OSError):  # the fork then reports its own error, if any
            for mapping in _ANONYMOUS_MAPPING.finditer(_MAPPINGS.read_bytes()):
                start, end = int(mapping[1], 16), int(mapping[2], 16)
                if end - start > stack:
                    for address in range(start + piece, end, piece):
                        madvise(address, mmap.PAGESIZE, mmap.MADV_RANDOM)

    os.register_at_fork(before=separate)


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


def raise_file_limit() -> None:
    """Raise this process's soft limit on open files to the hard limit, up to 65,536.

    The usual soft limit of 1,024 protects programs that use `select`, which gRPC and asyncio do not.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    target = _MAX_FILES if hard == resource.RLIM_INFINITY else min(hard, _MAX_FILES)
    if soft != resource.RLIM_INFINITY and soft < target:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))
        except ValueError, OSError:  # macOS allows less than its hard limit says
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(target, _MACOS_FILES)), hard))


def file_limit() -> int:
    """Return how many files this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _MAX_FILES if soft == resource.RLIM_INFINITY else soft


def descriptor_bound() -> int:
    """Return a number above all open file descriptors of this process, for `os.closerange`.

    A Python that was built without `close_range` makes a system call for each number, so closing up to the limit of
    open files takes about 0.1 s on a node.
    """
    return max(listed) + 1 if (listed := open_descriptors()) else min(file_limit(), (1 << 31) - 1)


def open_descriptors() -> list[int]:
    """Return this process's file descriptors, including the one that has listed them; empty if they are unknown."""
    try:
        return [int(path.name) for path in _DESCRIPTORS.iterdir()]
    except OSError:  # the system has no such list, or no descriptor is free for reading it
        return []
