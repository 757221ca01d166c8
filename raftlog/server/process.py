"""Runs a server as its own process, for `raftlog serve`: event loop, signals, parent watchdog and error reporting."""

import asyncio
import ctypes
import os
import signal
import sys
import threading
from contextlib import AsyncExitStack, suppress
from types import FrameType

import uvloop

from raftlog.admin.members import CannotJoin
from raftlog.node.gc_tuning import GcTuner
from raftlog.node.membership.removal import Removed
from raftlog.server.access import BadAccessList
from raftlog.server.errors import CannotServe
from raftlog.server.options import ServeOptions
from raftlog.server.runtime.logging_setup import configure_logging, log_event, log_warning
from raftlog.server.server import Server
from raftlog.storage import DiskError, LogDamaged, StorageRefused
from raftlog.transport.tls import BadTlsFiles
from raftlog.util.picklable_error import Portable
from raftlog.util.process.hash_seed import RestartWanted
from raftlog.util.process.process_limits import raise_file_limit
from raftlog.util.process.startup import default_sigterm_handler
from raftlog.util.text import describe_error, error_location
from raftlog.util.tracebacks import leaf_errors
from raftlog.util.units import to_seconds

EXPECTED_ERRORS = (
    CannotServe,
    CannotJoin,
    Removed,
    StorageRefused,
    LogDamaged,
    DiskError,
    BadTlsFiles,
    BadAccessList,
)
"""Errors with an external cause, reported by their message alone. Any other error is a bug, shown with its location."""

_SWITCH_SECONDS = 0.0005
"""The GIL switch interval. With Python's default of 5 ms, a disk sync took 15 ms instead of 6."""
_ORPHAN_SECONDS = 5.0
_PR_SET_PDEATHSIG = 1


class ServerFailed(Portable, Exception):
    """The server failed to start or stopped on an error. The message is one sentence."""

    def __init__(self, cause: BaseException) -> None:
        super().__init__(describe_failure(cause))
        self.cause = cause
        """The error that ended the server."""


def run(options: ServeOptions, *, log_json: bool = False, parent_fd: int | None = None) -> None:
    """Serve until SIGTERM or SIGINT, then stop cleanly. A second signal ends the process at once.

    Args:
        options: the server's configuration.
        log_json: write the log as JSON lines instead of key=value pairs.
        parent_fd: a pipe whose other end the parent process holds. The server stops when the pipe closes.

    Raises:
        RestartWanted: the server has stopped, and must start again with its cluster's hash seed.
        ServerFailed: the server failed to start or stopped on an error.
    """
    sys.setswitchinterval(_SWITCH_SECONDS)
    raise_file_limit()
    configure_logging(as_json=log_json, name=options.display_name)
    if rules := options.failpoints.rules:
        log_warning("FAILPOINTS ARE ARMED: this node fails on purpose", rules="; ".join(map(str, rules)))
    stop = _Stop()
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            ports = runner.run(_serve(options, parent_fd, stop))
    except (Exception, BaseExceptionGroup) as error:
        raise ServerFailed(first_cause(error)) from error
    if stop.hash_seed:
        # From here on a signal ends the process, as it does during any start.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, default_sigterm_handler())
        if not stop.signals:
            raise RestartWanted(stop.hash_seed, ports)


async def _serve(options: ServeOptions, parent_fd: int | None, stop: _Stop) -> list[str]:
    """Serve until `stop` is set. Return the flags that name the ports, which the cluster and its clients now know."""
    _install_signal_handlers(stop)
    if parent_fd is not None:
        _watch_parent(parent_fd, stop, to_seconds(options.drain_seconds) + _ORPHAN_SECONDS)
    async with AsyncExitStack() as stack:
        server = Server(options, on_event=log_event, owns_process=True)
        server._on_restart_due = stop.for_restart
        try:
            async with asyncio.timeout(None) as stop.start:
                await stack.enter_async_context(server)
        except TimeoutError:
            log_event("stopped before it had started", {})
            return []
        async with GcTuner():
            log_event("listening", {"address": str(server.address), "pid": os.getpid()})
            await stop.wait()
        ports = {"--listen": server.address, "--http": server.http_address}
    return [f"{flag}={address}" for flag, address in ports.items() if address is not None]


class _Stop(asyncio.Event):
    """The shutdown event. Setting it also aborts the startup, which may spend minutes reading the log."""

    start: asyncio.Timeout | None = None
    hash_seed = 0
    """The seed with which the process starts again, unless it has also received a signal."""
    signals = 0

    def for_restart(self, hash_seed: int) -> None:
        if not self.is_set():
            self.hash_seed = hash_seed
            self.set()

    def hang_up(self) -> None:
        self.hash_seed = 0
        self.set()

    def set(self) -> None:
        super().set()
        if self.start is not None:
            with suppress(RuntimeError):  # the startup is already over
                self.start.reschedule(0)


def _install_signal_handlers(stop: _Stop) -> None:
    """Stop cleanly on the first SIGTERM or SIGINT, and exit at once on the second.

    This avoids `add_signal_handler`, because uvloop reports a signal twice if it arrives while another signal is
    handled.
    """
    loop = asyncio.get_running_loop()

    def stop_or_exit(number: int, _: FrameType | None) -> None:
        if stop.signals:
            os._exit(128 + number)
        stop.signals += 1
        with suppress(RuntimeError):  # the loop has ended by itself
            loop.call_soon_threadsafe(stop.set)

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, stop_or_exit)
        signal.siginterrupt(number, False)
    in_terminal = sys.stderr.isatty()  # check now: after a hangup, isatty() is false
    loop.add_signal_handler(signal.SIGHUP, stop.hang_up if in_terminal else _ignore_hangup)


def _ignore_hangup() -> None:
    """Log and ignore SIGHUP. Daemons take it as a request to reload files, which the server does automatically."""
    log_event(
        "ignored SIGHUP: certificates and the access list are read whenever they change, flags at the "
        "start only",
        {},
    )


def _watch_parent(parent_fd: int, stop: asyncio.Event, timeout: float) -> None:
    """Stop the server when the parent's end of the pipe closes, which happens however the parent dies.

    A thread watches the pipe and exits the process after `timeout` seconds, even if the event loop is stalled. If
    this process is suspended (SIGSTOP), the kernel resumes it when the parent dies.
    """
    if sys.platform == "linux":  # elsewhere a stopped process ends when it is continued
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGCONT, 0, 0, 0)
    loop = asyncio.get_running_loop()

    def wait() -> None:
        while os.read(parent_fd, 1):
            pass
        with suppress(RuntimeError):  # the loop has ended by itself
            loop.call_soon_threadsafe(stop.set)
        threading.Event().wait(timeout)
        os._exit(1)

    threading.Thread(target=wait, name="parent", daemon=True).start()


def describe_failure(cause: BaseException) -> str:
    """Describe the error that stopped the server in one sentence, without a traceback."""
    if isinstance(cause, EXPECTED_ERRORS):
        return str(cause)
    if isinstance(cause, MemoryError):
        return "the server has run out of memory, and stopped: nothing acknowledged is lost; start it again with more"
    return f"the server stopped because of a defect: {describe_error(cause)} ({error_location(cause)})"


def first_cause(error: BaseException) -> BaseException:
    """Pick the error to report from an exception group, preferring an external cause to its consequences."""
    return min(leaf_errors(error), key=lambda leaf: not isinstance(leaf, EXPECTED_ERRORS))
