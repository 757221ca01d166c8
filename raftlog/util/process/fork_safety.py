"""Detection of processes in which gRPC would hang.

gRPC hangs in a process that was forked while gRPC was running, and in a process whose threads gevent or eventlet
has monkey-patched. Clients in such a process connect through a relay process instead (`client.relay`). This module
also counts forks, so that a client can tell that its connections belong to the parent process.
"""

import gc
import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from raftlog.util.clock import monotonic_seconds
from raftlog.util.process.native_threads import uses_green_threads

THREADS_REPLACED = (
    "gRPC needs real threads, and gevent or eventlet has replaced those of this process: Client and BlockingClient work"
    " without a dialer of their own, everything else needs another process"
)
FORKED_WHILE_GRPC_RAN = (
    "this process was forked while gRPC was in use, which gRPC does not survive: close every client before the fork,"
    ' or start the worker anew, such as with multiprocessing.get_context("spawn")'
)
_GRPC_THREAD_NAMES = ("event_engine", "grpc_global_tim", "lifeguard", "grpc_shutdown")
"""The names, as truncated by the kernel, of the threads that gRPC runs while it is in use or shuts down."""
_TASKS = Path("/proc/self/task")
"""The list of this process's threads, on Linux only. On other systems, gRPC counts as running once imported."""
_MAX_LISTINGS = 10
_SHUTDOWN_TIMEOUT = 0.5
"""Seconds to wait before a fork for gRPC to stop its threads."""

# gRPC's own fork handlers would restart its threads in the child, where they would read from the parent's connections.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "false")


class _ForkTracker:
    """Fork hooks that count forks and record whether gRPC was running during a fork.

    Invariant: `broken` is true in a process that inherited a running gRPC, and in all its descendants.
    """

    def __init__(self) -> None:
        self.count = 0
        self.broken = False
        self.skip_preparation = False
        """Whether the next child does not need gRPC, so that the fork needs no preparation."""
        self._pid = os.getpid()
        self._running: bool | None = None
        """Whether gRPC is running during the current fork. None if unknown: uWSGI, for example, skips the hook."""

    def before(self) -> None:
        """Try to let gRPC shut down before a fork, and record whether it is still running."""
        if self.skip_preparation or not _TASKS.is_dir():
            return
        self._running = is_grpc_running()
        if not self._running or self.broken:
            return
        # Closed clients keep gRPC running until they are garbage collected. If all clients are closed, gRPC's
        # threads exit shortly after a collection, and the child can use gRPC.
        gc.collect()
        until = monotonic_seconds() + _SHUTDOWN_TIMEOUT
        while (running := is_grpc_running()) and not _grpc_is_polled() and monotonic_seconds() < until:
            time.sleep(0.005)
        self._running = running

    def after_in_parent(self) -> None:
        self._running = None

    def after_in_child(self) -> None:
        self.count += 1
        self._pid = os.getpid()
        self.broken |= "grpc" in sys.modules if self._running is None else self._running
        self._running = None

    def detect_missed_fork(self) -> None:
        """Detect, by the changed process id, a fork that bypassed Python's fork hooks."""
        if self._pid != os.getpid():
            self.after_in_child()


def is_grpc_running() -> bool:
    """Return whether gRPC has threads, or may have some because threads keep starting and exiting."""
    # Linux can omit live threads from a listing during which another thread exits, so a listing must repeat.
    previous = None
    for _ in range(_MAX_LISTINGS):
        threads = set(_TASKS.glob("*/comm"))
        for thread in threads:
            with suppress(OSError):  # the thread has exited
                if thread.read_text().strip() in _GRPC_THREAD_NAMES:
                    return True
        if threads == previous:
            return False
        previous = threads
    return True


def _grpc_is_polled() -> bool:
    """Return whether an event loop is still polling gRPC, in which case waiting for gRPC to stop is pointless."""
    return any(thread.name.endswith("(_poll_wrapper)") for thread in threading.enumerate())


forks = _ForkTracker()
os.register_at_fork(
    before=forks.before, after_in_parent=forks.after_in_parent, after_in_child=forks.after_in_child
)


@contextmanager
def fork_without_clients() -> Iterator[None]:
    """Skip the gRPC shutdown for forks inside this block. It takes a full garbage collection and up to half a second.

    The children count as unable to use gRPC, so a client that they open after all connects through a relay.
    """
    forks.skip_preparation = True
    try:
        yield
    finally:
        forks.skip_preparation = False


def fork_count() -> int:
    """Return the number of forks that led to this process.

    An object that was opened under a different count belongs to an ancestor process.
    """
    forks.detect_missed_fork()
    return forks.count


def check_same_process(opened_at: int) -> None:
    """Check that the process has not been forked since `fork_count()` returned `opened_at`.

    Raises:
        RuntimeError: the caller's client was opened in a parent process, which owns its connections and its thread.
    """
    if opened_at != fork_count():
        raise RuntimeError(
            "the client was opened before the process was forked and works only in the parent: open one in each process"
        )


def grpc_works() -> bool:
    """Return whether gRPC is usable: the process was not forked while gRPC ran, and has native threads."""
    forks.detect_missed_fork()
    return not forks.broken and not uses_green_threads()


def check_grpc() -> None:
    """Check that gRPC is usable in this process.

    Raises:
        RuntimeError: gRPC would hang, because it was running when this process was forked or threads are
            monkey-patched.
    """
    if not grpc_works():
        raise RuntimeError(FORKED_WHILE_GRPC_RAN if forks.broken else THREADS_REPLACED)
