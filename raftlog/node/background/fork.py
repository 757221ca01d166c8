"""Runs work in a forked child process, which sees this process's memory as of the fork.

Replicas compute state digests in a fork, so that they can keep applying entries meanwhile.
"""

import asyncio
import gc
import io
import logging
import os
import signal
import struct
import sys
import warnings
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NoReturn, Protocol

from raftlog.util.process.fork_safety import fork_without_clients
from raftlog.util.process.process_limits import descriptor_bound, open_descriptors
from raftlog.util.process.resource_errors import one_thread_executor
from raftlog.util.text import describe_error
from raftlog.util.worker.process import lower_priority

_TIMEOUT_SECONDS = 600
"""Seconds after which a child is considered stuck, and is killed."""
_HEADER = struct.Struct("<?Q")
"""Whether the work succeeded, and the length of its result or error. A child can be killed while it writes."""
_inherited_streams: list[object] = []
"""Keeps a child's former standard streams from being finalized, which would need their locks."""


class ForkFailed(Exception):
    """The fork failed, or the child process returned no result. The message says why."""


class Forker(Protocol):
    """Runs read-only work on a frozen view of this process's memory."""

    @property
    def is_available(self) -> bool:
        """Whether this process can safely fork while no command or query runs."""
        ...

    def begin(self, work: Callable[[], bytes], *, urgent: bool = False) -> Awaitable[bytes]:
        """Start `work` on the memory as it is now. Awaiting returns the work's result, or raises `ForkFailed`.

        Work has the lowest priority, unless it is `urgent` because clients wait for it.
        """
        ...

    def close(self) -> None:
        """Kill the work that is still running."""
        ...


class ProcessForker:
    """Implements `Forker` with `os.fork`, so only the pages that are written afterwards are copied.

    The child has one thread, and locks held by other threads are never released, so the work must not use gRPC,
    event loops or databases. Linux kills the child first if memory runs out. Each group has at most one child.
    """

    def __init__(self, *, owns_process: bool = False) -> None:
        """`owns_process` means that the process has no threads except the node's."""
        self.owns_process = owns_process
        self._waiting = one_thread_executor("copy")
        self._children: set[int] = set()

    @property
    def is_available(self) -> bool:
        """Whether forking is safe. NumPy's OpenBLAS deadlocks on a fork while another thread is computing."""
        return self.owns_process or "numpy" not in sys.modules

    def begin(self, work: Callable[[], bytes], *, urgent: bool = False) -> Awaitable[bytes]:
        loop = asyncio.get_running_loop()
        ends: tuple[int, ...] = ()
        try:
            source, target = ends = os.pipe()
            with fork_without_clients(), warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)  # Python warns of forks with threads
                child = os.fork()
        except OSError as error:
            for end in ends:
                os.close(end)
            raise ForkFailed(f"cannot fork this process: {error}") from error
        if child == 0:
            _run_child(work, target, urgent)
        os.close(target)
        self._children.add(child)
        return loop.run_in_executor(None if urgent else self._waiting, self._result, source, child)

    def _result(self, source: int, child: int) -> bytes:
        """Read the child's result from the pipe, and reap the child. Runs in a worker thread."""
        with open(source, "rb") as pipe:
            content = pipe.read()
        with suppress(ChildProcessError):  # the program ignores SIGCHLD
            os.waitpid(child, 0)
        self._children.discard(child)
        header, body = content[: _HEADER.size], content[_HEADER.size :]
        if header == _HEADER.pack(True, len(body)):
            return body
        if header == _HEADER.pack(False, len(body)):
            raise ForkFailed(body.decode())
        raise ForkFailed("the forked process was killed")

    def close(self) -> None:
        for child in tuple(self._children):
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        self._waiting.shutdown()


def _run_child(work: Callable[[], bytes], target: int, urgent: bool) -> NoReturn:
    """Run the work in the child, write the result to the pipe `target`, and exit without cleanup handlers."""
    code = 1
    try:
        _detach_from_parent(target, urgent)
        try:
            body, code = work(), 0
        except BaseException as error:  # noqa: BLE001 - reported to the parent
            body = describe_error(error).encode(errors="replace")
        with open(target, "wb", closefd=False) as pipe:
            pipe.write(_HEADER.pack(code == 0, len(body)))
            pipe.write(body)
    finally:
        os._exit(code)


def _detach_from_parent(target: int, urgent: bool) -> None:
    """Reset the child's signal handlers, close its inherited descriptors, and lower its priority."""
    signal.set_wakeup_fd(-1)
    for signal_number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGALRM):
        signal.signal(signal_number, signal.SIG_DFL)
    signal.alarm(_TIMEOUT_SECONDS)
    gc.disable()  # finalizers could need the parent's threads
    # Close first: a child that waits for a processor would keep a dead node's connections open.
    _discard_output(target)
    with suppress(OSError):
        lower_priority(0 if urgent else 19)


def _discard_output(target: int) -> None:
    """Release all inherited descriptors except `target`, so that the user's code can still print and log, to nowhere.

    A closed number would make each write raise, or reach the next file that the child opens. Reading an inherited
    file still fails, because an empty read could change a result unnoticed.
    """
    inherited = {0, 1, 2, *open_descriptors()} - {target}
    os.closerange(0, target)
    os.closerange(target + 1, descriptor_bound())
    null_device = os.open(os.devnull, os.O_WRONLY)
    for descriptor in inherited - {null_device}:
        os.dup2(null_device, descriptor)
    # Another thread may have held the lock of a stream at the fork, and a handler may rotate the parent's files.
    _inherited_streams.extend((sys.stdin, sys.stdout, sys.stderr))
    sys.stdin = io.TextIOWrapper(io.BytesIO(), "utf-8")
    sys.stdout = sys.stderr = open(null_device, "w", encoding="utf-8", errors="replace")  # noqa: SIM115
    logging.disable(sys.maxsize)
