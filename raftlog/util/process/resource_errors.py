"""Helpers for surviving a temporary shortage of threads or file descriptors.

A node rejects the request that hit the shortage, and keeps running.
"""

import errno
from concurrent.futures import ThreadPoolExecutor

_TOO_MANY_FILES = (errno.EMFILE, errno.ENFILE)


def describe_shortage(error: BaseException) -> str | None:
    """Return a message for the client if `error` means that file descriptors or threads ran out, otherwise None.

    Running out of memory does not count: it can interrupt any operation halfway, so the node must restart.
    """
    if isinstance(error, OSError) and error.errno in _TOO_MANY_FILES:
        return "this node can open no more files now: try again, or ask another"
    if isinstance(error, RuntimeError) and "can't start new thread" in str(error):
        return "this node can start no more threads now: try again, or ask another"
    return None


def is_passing_shortage(error: object) -> bool:
    """Return whether a call failed for lack of descriptors or kernel memory, which says nothing about a file."""
    return isinstance(error, OSError) and error.errno in (*_TOO_MANY_FILES, errno.ENOMEM)


def one_thread_executor(name: str) -> ThreadPoolExecutor:
    """Return a single-threaded executor whose thread is already started, since starting one later could fail."""
    pool = ThreadPoolExecutor(max_workers=1, thread_name_prefix=name)
    pool.submit(int)
    return pool
