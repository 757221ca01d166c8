"""`held`, a context manager that holds a lock for a block of code and interrupts the block if the lock is lost.

An async block is interrupted by cancelling its task. A blocking block in the main thread is interrupted like
Ctrl-C, by a signal whose handler raises an exception. Other threads cannot be interrupted:
`PyThreadState_SetAsyncExc` does not end a blocking call, and may raise after the block has been left.
"""

import asyncio
import os
import signal
import socket
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from types import CodeType, FrameType, TracebackType
from weakref import WeakValueDictionary

from raftlog import Client
from raftlog.extend import BlockingCalls, Duration, to_seconds
from statemachines.held import blocking_bridge
from statemachines.held.acquisition import LockRequest
from statemachines.held.blocking_bridge import Blocking
from statemachines.held.errors import LockLost
from statemachines.held.lease_keeper import HeldLock, LeaseKeeper, loss_of

TTL = 15.0
"""The default duration of a lease, in seconds."""
_SIGNAL = signal.SIGURG
"""The signal that interrupts the main thread. SIGURG is rarely used and is ignored by default."""
_REPEAT_SECONDS = 0.05

_pending_interrupts: list[Interrupt] = []
_entered: WeakValueDictionary[str, LockContext] = WeakValueDictionary()
"""The blocks of this process, by holder name. That name identifies a lease across clients, views and clusters."""


def held(
    client: Client | Blocking,
    name: str,
    *,
    ttl: Duration = TTL,
    timeout: Duration | None = None,
    value: str | None = None,
    at_least: Duration = 0.0,
    interrupt: bool = True,
    on_lost: Callable[[], object] | None = None,
) -> LockContext:
    """Return a context manager that holds a lock for the duration of a block.

    The context manager waits in the lock's queue, renews the lease in the background, and releases the lock on
    exit. Use `async with` for a `Client` and `with` for a `BlockingClient`. The lock is not reentrant: a task or
    thread that already holds the lock gets `LockBusy` after the timeout, or at once if there is none. If it waits for
    another task that asks for the lock, both wait forever. A paused process learns too late that it has lost the
    lock; the only protection is a resource that checks `lock.token`.

    Up to 1,000 clients wait in order of arrival, and further clients retry once per `ttl`. A waiter keeps waiting
    through a cluster outage, and leaves the queue if it is cancelled. A waiter that was killed delays the next
    waiter by 2 seconds, unless its session has expired by then. If the cluster does not confirm the release within
    3 seconds, the block ends without an error and the lease expires.

    A `BlockingClient` renews the lease in its own thread, so the block may compute for any length of time unless C
    code holds the GIL. Threads and tasks that the block starts are not interrupted. After a fork, the lock stays
    with the parent: in the child, `lock.lost` is true and leaving the block releases nothing.

    Args:
        client: a client of a cluster that runs `Locks`. If there are several, pass `client.machine("name")`.
        name: the name of the lock.
        ttl: the length of the lease. A dead holder blocks other clients for this long. A live holder survives a
            cluster outage of 0.7 times this duration.
        timeout: how long to wait while another client holds the lock. 0 means do not wait; None means wait forever.
            The first request always has the client's deadline.
        value: what `holder_of` and `watch_holder` report to other clients, such as an address. Defaults to
            `host:pid`. Like `name`, it may have up to 1,024 characters.
        at_least: the min time for which the lock stays held, even if the block or the process ends sooner.
        interrupt: whether to interrupt the block when the lock is lost. A task is cancelled, and the main thread
            gets an exception as with Ctrl-C. Other threads and greenlets must call `lock.check()` instead.
        on_lost: a callback that runs once on the client's event loop if the lock is lost. It must not block or call
            the client.

    Raises:
        LockBusy: on entry, if the lock did not become free before the timeout, or the caller holds it.
        CallError: on entry, if the first request failed or the cluster permanently rejects this client.
        LockLost: on exit, if the lock was lost during the block and the block raised no error of its own.

    Example:
        async with held(client, "reports", ttl=timedelta(seconds=30)) as lock:
            await write_reports(fencing_token=lock.token)
    """
    value = f"{socket.gethostname()}:{os.getpid()}" if value is None else value
    request = LockRequest(
        name=name,
        value=value,
        ttl=to_seconds(ttl),
        timeout=to_seconds(timeout),
        at_least=to_seconds(at_least),
    )
    return LockContext(client, request, interrupt=interrupt, on_lost=on_lost)


class LockContext:
    """The single-use context manager that `held` returns, for both `with` and `async with`."""

    _keeper: LeaseKeeper
    _cancellation: asyncio.Timeout
    _interrupt: Interrupt
    _thread: threading.Thread
    _task: asyncio.Task[object] | None

    def __init__(
        self,
        client: Client | Blocking,
        request: LockRequest,
        *,
        interrupt: bool,
        on_lost: Callable[[], object] | None,
    ) -> None:
        self._client = client
        self._request = request
        self._interrupts = interrupt
        self._on_lost = on_lost

    async def __aenter__(self) -> HeldLock:
        client = self._asyncio_client()
        lock = await self._begin(self._cancel_task, blocks_thread=False).acquire(client)
        _entered[self._keeper.holder] = self
        # A timeout without a deadline acts as a cancel scope: `_cancel_task` moves the deadline to now.
        self._cancellation = await asyncio.timeout(None).__aenter__()
        return lock

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._keeper.ending = True
        cancelled_by_loss = False
        try:
            await self._cancellation.__aexit__(kind, error, trace)
        except TimeoutError:  # nothing else has cancelled the task
            cancelled_by_loss = True
        # A forked child must not release its parent's lock.
        if self._keeper.pid == os.getpid():
            _raise_loss(
                await self._keeper.release(self._asyncio_client()), error, caused_by_loss=cancelled_by_loss
            )

    def __enter__(self) -> HeldLock:
        client = self._blocking_client()
        keeper = self._begin(lambda: self._interrupt.request(), blocks_thread=True)  # noqa: PLW0108 - it is made below
        self._interrupt = interrupt = Interrupt(
            (LockContext.__enter__.__code__, LockContext.__exit__.__code__)
        )
        try:
            lock = blocking_bridge.run(client, keeper.acquire)
            _entered[keeper.holder] = self
        except BaseException:  # after Ctrl-C the client's thread may have got the lock all the same
            keeper.ending = interrupt.finished = True
            with suppress(RuntimeError):
                blocking_bridge.run(client, keeper.release)
            raise
        interrupt.armed = True
        return lock

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        keeper = self._keeper
        # Set these before calling any function, because the signal handler could raise inside the call.
        keeper.ending = self._interrupt.finished = True
        if keeper.pid != os.getpid():
            return
        assert keeper.lock is not None, "`__exit__` was called without a successful `__enter__`"
        loss = loss_of(keeper.lock)
        with suppress(RuntimeError):  # the client is closed
            loss = blocking_bridge.run(self._blocking_client(), keeper.release)
        _raise_loss(loss, error, caused_by_loss=error is self._interrupt.error)

    def _begin(self, end_block: Callable[[], None], *, blocks_thread: bool) -> LeaseKeeper:
        if hasattr(self, "_keeper"):
            raise RuntimeError("the result of `held` can be entered only once: call `held` again")

        def on_lost() -> None:
            try:
                if self._on_lost is not None:
                    self._on_lost()
            except Exception as error:  # noqa: BLE001 - the block must end, whatever the user's function does
                context = {"message": "on_lost of a lock has failed", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
            if self._interrupts:
                end_block()

        def waits_for_itself(holder: str) -> bool:
            outer = _entered.get(holder)
            if outer is None or outer._thread is not self._thread or not outer._is_holding():
                return False
            # A block that was entered outside any task surrounds the whole event loop.
            return blocks_thread or outer._task in (None, self._task)

        self._thread, self._task = threading.current_thread(), None
        with suppress(RuntimeError):  # no event loop is running
            self._task = asyncio.current_task()
        self._keeper = LeaseKeeper(replace(self._request, waits_for_itself=waits_for_itself), on_lost)
        return self._keeper

    def _is_holding(self) -> bool:
        lock = self._keeper.lock
        return lock is not None and not self._keeper.ending and not lock.lost

    def _cancel_task(self) -> None:
        self._cancellation.reschedule(asyncio.get_running_loop().time())

    def _asyncio_client(self) -> Client:
        if isinstance(self._client, Blocking | BlockingCalls):
            raise TypeError("this client blocks: write `with held(...)`, without `async`")
        return self._client

    def _blocking_client(self) -> Blocking:
        if isinstance(self._client, Blocking):
            return self._client
        raise TypeError(
            "`with held(...)` takes a BlockingClient itself, without `options` or `at`; for a Client write `async with`"
        )


def _raise_loss(loss: LockLost | None, error: BaseException | None, *, caused_by_loss: bool) -> None:
    """Raise `loss`, if any, unless the block raised its own error, which then gets the loss as a note.

    `caused_by_loss` means that `error` is the `CancelledError` or `Interrupted` that the loss itself caused.
    """
    if loss is None or isinstance(error, LockLost):
        return
    if error is None or caused_by_loss:
        raise loss from error
    error.add_note(str(loss))


class Interrupted(BaseException):
    """Unwinds a block whose lock was lost, bypassing `except Exception`. Becomes `LockLost` on leaving the block."""


class Interrupt:
    """A one-shot request to raise `Interrupted` in the main thread, to end a `with held(...)` block.

    A signal handler raises the exception, and only while `armed` is set. The handler never raises directly in one of
    the `protected` functions, which acquire and release the lock.
    """

    def __init__(self, protected: Collection[CodeType]) -> None:
        """Prepare to raise `Interrupted` in the calling thread, which runs the `with held(...)` block.

        Only the main thread receives signals, so in any other thread nothing is ever raised.
        """
        self.armed = False
        self.finished = not _install_handler()
        self.error = Interrupted("the lock was lost")
        self._protected = protected
        self._thread = threading.get_ident()

    def request(self) -> None:
        """Signal the thread that runs the `with` block repeatedly, until it has raised or left the block.

        Call this on the client's event loop.
        """
        if self.finished or signal.getsignal(_SIGNAL) is not _handle_signal:
            if self in _pending_interrupts:
                _pending_interrupts.remove(self)
            return
        if self not in _pending_interrupts:
            _pending_interrupts.append(self)
        signal.pthread_kill(self._thread, _SIGNAL)
        asyncio.get_running_loop().call_later(_REPEAT_SECONDS, self.request)

    def _raise_in(self, frame: FrameType | None) -> None:
        if self.armed and not self.finished and (frame is None or frame.f_code not in self._protected):
            self.finished = True
            raise self.error


def _handle_signal(number: int, frame: FrameType | None) -> None:
    for interrupt in tuple(_pending_interrupts):
        interrupt._raise_in(frame)


def _install_handler() -> bool:
    """Install the signal handler if possible, and return whether this thread can be interrupted.

    Under gevent and eventlet no handler is installed, because the exception would hit an arbitrary greenlet.
    """
    if (
        threading.get_ident.__module__ != "_thread"
        or threading.current_thread() is not threading.main_thread()
    ):
        return False
    if signal.getsignal(_SIGNAL) in (signal.SIG_DFL, signal.SIG_IGN):
        try:
            signal.signal(_SIGNAL, _handle_signal)
        except ValueError:  # not the main interpreter
            return False
    return signal.getsignal(_SIGNAL) is _handle_signal
