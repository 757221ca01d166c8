"""The background thread and event loop behind a `BlockingClient`.

`ClientThread` runs one asyncio `Client` on its own thread, and `_Inbox` passes calls to that thread in batches.
`ClientThreads` keeps one `ClientThread` per process, so that a `BlockingClient` still works after a fork. `AtExit`
closes the clients that are still open when the process exits.
"""

import asyncio
import atexit
import concurrent.futures
import os
import signal
import sys
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from functools import cache, partial
from typing import Any, TypeVar

from raftlog.client.client import ENTERED_TWICE, Client
from raftlog.transport.client.link import Dialer
from raftlog.util.clock import monotonic_seconds
from raftlog.util.event_loop import call_soon_if_open
from raftlog.util.process.fork_safety import check_same_process, fork_count
from raftlog.util.process.native_threads import make_flag, start_thread, uses_green_threads
from raftlog.util.worker import refuse_if_importing

T = TypeVar("T")
_LEFTOVER_SECONDS = 1.0
"""Seconds to wait for gRPC's remaining tasks before the client's event loop closes."""
_POLL_SECONDS = 0.01
_INTERRUPT_SECONDS = 0.5
"""The max time for which a blocked caller can miss a KeyboardInterrupt."""
_GATHER_SECONDS = 0.005
"""The max time for which new calls wait for callers that have their results and have not resumed yet."""


class ClientEnded(RuntimeError):
    """The client's thread has ended, so nothing more can run on it."""


class ClientThread:
    """An asyncio client and the thread that runs it, from `start` until `close`, in a single process.

    Invariant: if the thread ends, every caller that is waiting for it gets an error.
    """

    client: Client
    """The asyncio client. This attribute exists only after a successful start."""

    def __init__(self, make_client: Callable[..., Client], make_dialer: Callable[[], Dialer] | None) -> None:
        """Prepare the thread. `make_client` gets the result of `make_dialer`, if there is one, as `dialer=`."""
        self._make_client = make_client
        self._make_dialer = make_dialer
        self._forks_at_open = fork_count()
        self._ready, self._ended = make_flag(), make_flag()
        self._failure: BaseException | None = None
        self._stop = asyncio.Event()
        self._stopping = False
        self._start_token = [True]
        """A single token that the starting thread pops. `list.pop` is atomic, so no lock is needed."""

    def start(self) -> None:
        """Start the thread, unless another caller already has, and wait until the client is open.

        Raises:
            BaseException: any error from creating or opening the client.
        """
        if not self._ready.is_set:
            try:
                self._start_token.pop()
            except IndexError:
                while not self._ready.is_set:
                    time.sleep(_POLL_SECONDS)
            else:
                start_thread(self._run_thread, "raftlog client")
                while not self._ready.wait(_INTERRUPT_SECONDS):
                    pass
        if self._failure is not None and not hasattr(self, "client"):
            raise self._failure

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the client's thread and return its result. An interrupt cancels the coroutine."""
        call = _Call(work)
        try:
            check_same_process(self._forks_at_open)
            if self._loop.is_closed():
                raise self._ended_error()
        except RuntimeError:
            work.close()
            raise
        try:
            self._inbox.submit(call)
            while not call.done.wait(_INTERRUPT_SECONDS):
                if self._ended.is_set and not call.done.is_set:
                    raise self._ended_error()
        except BaseException:
            self._inbox.cancel(call)
            raise
        finally:
            self._inbox.on_resumed(call)
        return call.result()

    def close(self) -> BaseException | None:
        """Close the client and wait for its thread to end. Return the exception that ended the thread, if any."""
        self.stop()
        while not self._start_token and not self._ended.wait(_INTERRUPT_SECONDS):
            pass
        return self._failure

    def stop(self) -> None:
        """Ask the client to close, without waiting. Safe to call from any thread, even during startup."""
        self._stopping = True
        if hasattr(self, "_loop"):
            call_soon_if_open(self._loop, self._stop.set)

    def join(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the thread to end after `stop`."""
        deadline = monotonic_seconds() + timeout
        while not (self._start_token or self._ended.is_set) and monotonic_seconds() < deadline:
            time.sleep(_POLL_SECONDS)

    def _ended_error(self) -> RuntimeError:
        error = ClientEnded("the client's thread has ended")
        error.__cause__ = self._failure
        return error

    # The following methods run on the client's thread.

    def _run_thread(self) -> None:
        # Leave signals to the application's threads: uWSGI shuts a process down in whichever thread gets the
        # signal. Threads that gRPC starts from here inherit the mask.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            with asyncio.Runner(loop_factory=_loop_class() if _suits_uvloop() else None) as runner:
                runner.run(self._serve())
        except BaseException as error:  # noqa: BLE001 - whatever it is, the caller's thread raises it
            self._failure = error
        finally:
            if not self._ready.is_set:
                self._ready.set()
            self._ended.set()

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._inbox = _Inbox(self._loop)
        dialer = None if self._make_dialer is None else self._make_dialer()
        try:
            async with (
                self._make_client() if dialer is None else self._make_client(dialer=dialer) as self.client
            ):
                self._ready.set()
                if not self._stopping:
                    await self._stop.wait()
        finally:
            if dialer is not None:
                await dialer.close()
            # Wait for gRPC's tasks. If a result arrived after this loop has closed, gRPC would log a traceback from
            # another event loop.
            if leftovers := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(leftovers, timeout=_LEFTOVER_SECONDS)


def _suits_uvloop() -> bool:
    try:
        # libuv aborts the process when it closes a descriptor below 3, which it may get in a daemon.
        for descriptor in range(3):
            os.fstat(descriptor)
    except OSError:
        return uses_green_threads()
    return sys.platform != "win32"


@cache
def _loop_class() -> Callable[[], asyncio.AbstractEventLoop]:
    """Return uvloop's event loop, which is faster than asyncio's, and which gevent and eventlet do not monkey-patch."""
    import uvloop

    class Loop(uvloop.Loop):
        def time(self) -> float:
            # Callers' threads read this clock, and uvloop's own stands still while the loop sleeps.
            return monotonic_seconds()

    return Loop


class _Call[T]:
    """A coroutine that runs on the client's thread while another thread waits for its result."""

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self.work = work
        self.context = copy_context()
        self.task: asyncio.Task[T] | None = None
        self.is_abandoned = False
        self.done = make_flag()

    def result(self) -> T:
        assert self.task is not None, "the result was requested before the task started"
        try:
            return self.task.result()
        except asyncio.CancelledError:
            raise concurrent.futures.CancelledError from None


class _Inbox:
    """Passes the calls of other threads to the event loop, in batches that share a frame.

    The results of one frame wake many callers, which resume one by one because of the GIL. If each caller woke the
    event loop for its next call, most calls would get their own frame and their own Raft round. So new calls wait
    while any caller is *waking*, and the last caller to resume wakes the loop. That caller usually keeps the GIL until
    it has submitted its own next call.

    Callers hold no lock, and change shared state only in single steps, because a signal handler may raise or make a
    call at any point. A timer bounds the wait for a caller that does not resume, for example inside such a handler.

    Invariant: while a call is queued, `_start_calls` is scheduled, the timer runs, or `submit` has not returned.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._queued: deque[_Call[Any]] = deque()
        self._running = 0
        self._waking: set[_Call[Any]] = set()
        """The finished calls whose callers have not resumed yet."""
        self._timer: asyncio.TimerHandle | None = None

    # The following methods run in callers' threads.

    def submit(self, call: _Call[Any]) -> None:
        self._queued.append(call)
        if not self._waking:
            call_soon_if_open(self._loop, self._start_unless_waking)

    def cancel(self, call: _Call[Any]) -> None:
        """Cancel the coroutine of a call whose caller no longer waits."""
        call.is_abandoned = True
        if self._loop.is_closed() and call.task is None:
            call.work.close()
        call_soon_if_open(self._loop, self._cancel, call)

    def on_resumed(self, call: _Call[Any]) -> None:
        """Record that a caller has stopped waiting."""
        self._waking.discard(call)
        if self._queued and not self._waking:
            call_soon_if_open(self._loop, self._start_unless_waking)

    # The following methods run on the event loop.

    def _start_calls(self) -> None:
        """Start all queued calls, without waiting for any caller."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._waking.clear()
        # Callers may add calls meanwhile, and those schedule their own start.
        for _ in range(len(self._queued)):
            call = self._queued.popleft()
            call.task = self._loop.create_task(call.work, context=call.context)
            call.task.add_done_callback(partial(self._wake_caller, call))
            self._running += 1

    def _start_unless_waking(self) -> None:
        if not self._waking:
            self._start_calls()

    def _cancel(self, call: _Call[Any]) -> None:
        self._start_calls()
        if call.task is None:  # the interrupt came before `submit`
            call.work.close()
        else:
            call.task.cancel()

    def _wake_caller(self, call: _Call[Any], _: object) -> None:
        self._running -= 1
        # A lone caller has nobody to share a frame with, and needs no timer.
        if (self._running or self._queued or self._waking) and not call.is_abandoned:
            self._timer = self._timer or self._loop.call_later(_GATHER_SECONDS, self._start_calls)
            self._waking.add(call)
        call.done.set()


class AtExit:
    """An exit hook that also runs in worker processes that skip `atexit`. The hook may run more than once."""

    def __init__(self, work: Callable[[], None]) -> None:
        """Register `work` with `atexit`.

        Create the instance at import time. The application's own handlers then run first, and can still use their
        clients.
        """
        self._work = work
        self._armed_at: int | None = None
        atexit.register(work)

    def arm(self) -> None:
        """Also register the hook with `multiprocessing` and Celery, whose workers end with `os._exit`."""
        if self._armed_at == fork_count():
            return
        self._armed_at = fork_count()
        processes = sys.modules.get("multiprocessing.process")
        if processes is not None and processes.parent_process() is not None:
            from multiprocessing.util import Finalize

            Finalize(None, self._work, exitpriority=-100)
        if (signals := sys.modules.get("celery.signals")) is not None:
            signals.worker_process_shutdown.connect(self._on_signal, weak=False)

    def _on_signal(self, **_: object) -> None:
        self._work()


_EXIT_SECONDS = 5.0
"""The max time that an exiting process waits for its clients. A client with an open pipeline never finishes."""


class ClientThreads:
    """Opens and closes the `ClientThread` of a `BlockingClient`, separately in each process that uses the client.

    The views created by `machine` and `options` share this object. It uses no locks, because a fork could copy a
    held lock and gevent monkey-patches locks.

    Invariant: each process has at most one running `ClientThread` here, and never touches a parent process's thread.
    """

    def __init__(
        self, make: Callable[[], ClientThread], *, survives_forks: bool, is_discovered: bool = False
    ) -> None:
        """Store the thread factory.

        `survives_forks` says whether each client from `make` opens its own connections, and `is_discovered` whether
        each looks for its cluster.
        """
        if is_discovered:
            _discovering.add(self)
        self._make = make
        self._survives_forks = survives_forks
        self._threads: dict[int, ClientThread] = {}
        """The client threads of this process and of its ancestors, keyed by `fork_count()`."""
        self._entered_at: int | None = None
        """The `fork_count()` of the process that is inside the client's `with` block, if any."""
        self._was_left = False
        weakref.finalize(self, _stop, self._threads).atexit = False

    def enter(self) -> None:
        """Begin a `with` block, opening the client unless it is already open."""
        if self._entered_at == fork_count():
            raise RuntimeError(ENTERED_TWICE)
        was_left, self._was_left, self._entered_at = self._was_left, False, fork_count()
        try:
            self.current()
        except BaseException:
            self._was_left, self._entered_at = was_left, None
            raise

    def leave(self) -> BaseException | None:
        """End the `with` block and close the client. Return the exception that ended its thread, if any."""
        self._was_left, self._entered_at = True, None
        return self.close()

    def close(self) -> BaseException | None:
        """Close this process's client if it is open. Return the exception that ended its thread, if any."""
        thread = self._threads.pop(fork_count(), None)
        return None if thread is None else thread.close()

    def client(self) -> Client:
        """Return this process's asyncio client, opening it if necessary."""
        return self.current().client

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on this process's client thread and return its result."""
        return self.current().run(work)

    def current(self) -> ClientThread:
        """Return this process's client thread, starting it if necessary.

        After a failed start, the next call retries.
        """
        thread = self._threads.get(fork_count()) or self._add()
        try:
            thread.start()
        except Exception:
            if self._threads.get(fork_count()) is thread:
                self._threads.pop(fork_count(), None)
            raise
        return thread

    def _add(self) -> ClientThread:
        if self._was_left:
            raise RuntimeError("the client is closed, since its `with` block has ended: enter it again")
        if self._threads and not self._survives_forks:
            check_same_process(min(self._threads))
        refuse_if_importing()
        # `setdefault` is atomic, so racing callers get the same thread.
        thread = self._threads.setdefault(fork_count(), self._make())
        if self._entered_at != fork_count():
            _AT_EXIT.arm()
            _without_block[thread] = fork_count(), self._threads
        return thread


def _stop(threads: dict[int, ClientThread]) -> None:
    """Ask this process's client to close. Do not wait, since the garbage collector may call this in any thread."""
    if (thread := threads.pop(fork_count(), None)) is not None:
        thread.stop()


def _close_all() -> None:
    """Close the clients that are open outside a `with` block, at process exit. A later call reopens its client."""
    open_threads = {
        thread: threads for thread, (forks, threads) in list(_without_block.items()) if forks == fork_count()
    }
    deadline = monotonic_seconds() + _EXIT_SECONDS
    for thread, threads in open_threads.items():
        if threads.get(fork_count()) is thread:
            _stop(threads)
    for thread in open_threads:
        thread.join(deadline - monotonic_seconds())


def close_discovering_clients() -> None:
    """Close the clients without addresses, because the cluster to find has changed. Their next calls reopen them."""
    for threads in list(_discovering):
        threads.close()


_discovering = weakref.WeakSet[ClientThreads]()
_without_block = weakref.WeakKeyDictionary[ClientThread, tuple[int, dict[int, ClientThread]]]()
"""The client threads opened outside a `with` block, each with its `fork_count()` and the dict that holds it."""
_AT_EXIT = AtExit(_close_all)
