"""`SimLoop`, a deterministic event loop whose virtual time jumps to the next timer, and `run`, which drives it."""

import asyncio
import gc
import heapq
import threading
import weakref
from asyncio import events
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from random import Random
from types import FrameType
from typing import Any, Never, TypeVar, TypeVarTuple

from raftlog.testing.determinism_guard import sealed

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

MICROS = 1_000_000

COLLECTION_INTERVAL = 200_000
"""The number of callbacks between two garbage collections."""
STUCK_AFTER = 500_000
"""The number of callbacks within one virtual microsecond after which the simulation counts as livelocked."""

_host: ContextVar[str] = ContextVar("host", default="")
"""The simulated host of the running code. Empty for code outside all hosts, such as the network and the test."""


class SimDeadlock(RuntimeError):
    """All tasks wait for something that cannot happen, or callbacks run endlessly while no time passes."""


class SimTimeLimit(SimDeadlock):
    """Virtual time reached `SimLoop.time_limit`. Periodic timers, such as heartbeats, hide a deadlock in this way."""


class SimLeak(RuntimeError):
    """The main coroutine ended and left tasks running."""


class SimFuture(asyncio.Future[T]):
    """A future whose hash is its serial number, so that sets of futures iterate in the same order in every run."""

    def __init__(self, *, loop: SimLoop) -> None:
        super().__init__(loop=loop)
        self._serial = loop.next_serial()

    def __hash__(self) -> int:
        return self._serial

    def __eq__(self, other: object) -> bool:
        return self is other


class SimTask(asyncio.Task[T]):
    """A task whose hash is its serial number.

    TaskGroup, `wait` and `as_completed` keep tasks in sets, which by default are ordered by address: aborting a group
    would cancel its tasks in another order in each run.
    """

    def __init__(
        self,
        coro: Coroutine[Any, Any, T],
        *,
        loop: SimLoop,
        name: str | None = None,
        context: Context | None = None,
    ) -> None:
        self._serial = loop.next_serial()
        # asyncio's own names count up over the life of the process.
        super().__init__(coro, loop=loop, name=name or f"task {self._serial}", context=context)

    def __hash__(self) -> int:
        return self._serial

    def __eq__(self, other: object) -> bool:
        return self is other


class _Timer(events.TimerHandle):
    """A timer in the loop's own heap."""

    _cancelled: bool
    _context: Context
    _scheduled: bool


class SimLoop(asyncio.BaseEventLoop):
    """A single-threaded event loop without I/O, whose time advances in microseconds and only when nothing is ready.

    The loop can run several simulated hosts. A task started in `context_of(host)` belongs to that host, as does
    everything that the task starts. A host can be paused, and its timers can drift.

    Given the generator `order`, the loop also randomises what no program may rely on: the order of timers that are
    due in the same microsecond, and the interleaving of different hosts. The callbacks of one host still run in the
    order in which they became ready, as asyncio promises.

    Invariants: time never goes back; the order of callbacks depends only on the program and `order`; only the
    loop's own thread touches the loop. Methods that need threads or sockets raise RuntimeError.
    """

    has_virtual_time = True
    """Tells code that would otherwise read a system clock to use the loop's time."""

    time_limit: float | None = None
    """The virtual seconds after which the loop raises `SimTimeLimit`, or None for no limit.

    Set the limit on a loop, or on the class for all loops. The error comes from the loop and not from a task, so the
    simulated program cannot catch it.
    """

    # Attributes of `BaseEventLoop` that its type stubs leave out.
    _ready: deque[events.Handle]
    _stopping: bool
    _thread_id: int | None
    _timer_cancelled_count: int

    def __init__(self, order: Random | None = None) -> None:
        super().__init__()
        self._micros = 0
        self._serials = 0
        self._order = order
        self._outside = copy_context()
        self._timers: list[tuple[int, int, int, _Timer]] = []
        self._parked: dict[str, list[events.Handle]] = {}
        self._rates: dict[str, int] = {}
        self._generators: dict[int, weakref.ref[AsyncGenerator[Any, Any]]] = {}
        self._callbacks_this_instant = 0
        self._limit_counts_from = 0
        self.events = 0
        """The number of callbacks run so far."""
        self.early = 0
        """Microseconds by which long timers fire early, as in loops that count milliseconds, such as uvloop."""
        self.after_iteration: Callable[[], None] | None = None
        """A hook called after each iteration of the loop. The hook must not use the loop."""
        self.unhandled_errors: list[dict[str, Any]] = []
        """The contexts passed to the loop's exception handler, such as exceptions of tasks that nobody awaited."""
        self.set_task_factory(self._make_task)
        self.set_exception_handler(self._record_error)

    # -- time

    @property
    def micros(self) -> int:
        """The virtual time in microseconds since the loop was created."""
        return self._micros

    def time(self) -> float:
        """Return the virtual time in seconds since the loop was created."""
        return self._micros / MICROS

    def spend(self, micros: int) -> None:
        """Advance virtual time without running other code, as if the current callback took that long."""
        assert micros >= 0, f"a duration cannot be negative ({micros} us)"
        self._micros += micros

    def next_serial(self) -> int:
        """Return the next serial number, which replaces memory addresses in hashes and orderings."""
        self._serials += 1
        return self._serials

    # -- hosts

    def context_of(self, host: str) -> Context:
        """Return a new context for a task of a host: `create_task(..., context=loop.context_of("n1"))`."""
        context = self._outside.copy()
        context.run(_host.set, host)
        return context

    def pause(self, host: str) -> None:
        """Stop running a host's tasks and timers until `resume`, like SIGSTOP."""
        assert host, "only a named host can be paused"
        self._parked.setdefault(host, [])

    def resume(self, host: str) -> None:
        """Resume a paused host, starting with the callbacks that became ready in the meantime, in order."""
        self._ready.extend(self._parked.pop(host, ()))

    def is_paused(self, host: str) -> bool:
        return host in self._parked

    def parked_callbacks(self, host: str) -> int:
        """Return the number of a paused host's callbacks that are waiting to run."""
        return len(self._parked.get(host, ()))

    def set_rate(self, host: str, ppm: int) -> None:
        """Make a host's future timers run at (1 + ppm / 1,000,000) times the true rate."""
        if ppm:
            self._rates[host] = ppm
        else:
            self._rates.pop(host, None)

    # -- the asyncio interface

    def create_future(self) -> SimFuture[Any]:
        return SimFuture(loop=self)

    def call_later(
        self, delay: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> events.TimerHandle:
        """Schedule a callback after `delay` seconds, rounded to a microsecond and never in the past."""
        return self.call_at(self._micros / MICROS + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> events.TimerHandle:
        """Schedule a callback at `when`, adjusted for the host's drift and for `early`, and never in the past."""
        due = round(when * MICROS)
        if self._rates and (ppm := self._rates.get(_host.get())) is not None:
            # Scale the delay by the host's clock rate. Round up, so that the timer is never early.
            due = self._micros - (self._micros - due) * MICROS // (MICROS + ppm)
        is_long_timer = due - self._micros > 2 * self.early
        return self._call_at(due - self.early if is_long_timer else due, callback, args, context)

    def call_exactly(
        self, micros: int, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> events.TimerHandle:
        """Schedule a callback after exactly `micros`, without drift. For the simulator, not for the code under test.

        Without a `context`, the callback belongs to no host, so a frame in flight is not delayed when its sender is
        paused.
        """
        return self._call_at(self._micros + micros, callback, args, context or self._outside)

    def _call_at(
        self, micros: int, callback: Callable[..., object], args: tuple[Any, ...], context: Context | None
    ) -> events.TimerHandle:
        assert not self.is_closed(), "a timer on a loop that has ended"
        due = max(micros, self._micros)
        timer = _Timer(due / MICROS, callback, args, self, context)
        timer._scheduled = True
        tiebreaker = self._order.getrandbits(16) if self._order is not None else 0
        heapq.heappush(self._timers, (due, tiebreaker, self.next_serial(), timer))
        return timer

    def call_soon_threadsafe(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> events.Handle:
        """Schedule a callback like `call_soon`. Raises RuntimeError if called from another thread."""
        if self._thread_id not in (None, threading.get_ident()):
            self._refuse("a call from another thread")
        return self.call_soon(callback, *args, context=context)

    async def shutdown_asyncgens(self) -> None:
        """Close all async generators, in the order in which they were started."""
        open_generators = [
            alive for _, reference in sorted(self._generators.items()) if (alive := reference()) is not None
        ]
        self._generators.clear()
        for generator in open_generators:
            await generator.aclose()

    # -- one iteration

    def _run_once(self) -> None:
        ready = self._ready
        if not ready and not self._stopping:
            self._advance()
        # Move the timers that are due to the ready queue.
        timers, now = self._timers, self._micros
        while timers and timers[0][0] <= now:
            timer = heapq.heappop(timers)[3]
            timer._scheduled = False
            if timer._cancelled:
                self._timer_cancelled_count -= 1
            else:
                ready.append(timer)
        # Run only the callbacks that are ready now. Those that they schedule wait for the next iteration.
        count = len(ready)
        if count > 1 and self._order is not None:
            self._interleave_hosts(self._order)
        self._run_ready(count)
        if self.after_iteration is not None:
            self.after_iteration()

    def _run_ready(self, count: int) -> None:
        ready, parked, events_before = self._ready, self._parked, self.events
        for _ in range(count):
            handle: Any = ready.popleft()
            if handle._cancelled:
                continue
            # A paused host's callback waits until the host resumes.
            if parked and (host := handle._context.get(_host, "")) in parked:
                parked[host].append(handle)
                continue
            self.events += 1
            handle._run()
        self._callbacks_this_instant += self.events - events_before
        if self._callbacks_this_instant > STUCK_AFTER:
            self._callbacks_this_instant = 0  # so that `end` can still run the loop
            raise SimDeadlock(
                f"{STUCK_AFTER} callbacks have run at {self.time():.6f} s, and no time passes; next: {list(ready)[:3]}"
            )
        # Collect garbage at fixed callback counts, so that finalizers run at the same points in every run.
        if events_before // COLLECTION_INTERVAL != self.events // COLLECTION_INTERVAL:
            gc.collect()

    def _advance(self) -> None:
        """Advance virtual time to the next timer. Called when no callback is ready."""
        timers = self._timers
        while timers and timers[0][3]._cancelled:
            heapq.heappop(timers)
            self._timer_cancelled_count -= 1
        if not timers:
            self._raise_deadlock()
        if self.time_limit is not None and timers[0][0] > self._limit_counts_from + self.time_limit * MICROS:
            raise SimTimeLimit(
                f"at {self.time():.6f} s the next timer is beyond the limit of {self.time_limit:g} s of virtual time, "
                f"and these tasks still wait:\n{_describe(asyncio.all_tasks(self))}"
            )
        if timers[0][0] > self._micros:
            self._micros = timers[0][0]
            self._callbacks_this_instant = 0

    def _interleave_hosts(self, order: Random) -> None:
        """Randomly interleave the ready callbacks of different hosts, keeping each host's own order."""
        lanes: dict[str, deque[events.Handle]] = {}
        for handle in self._ready:
            lanes.setdefault(handle._context.get(_host, ""), deque()).append(handle)  # type: ignore[attr-defined]
        if len(lanes) == 1:
            return
        self._ready.clear()
        waiting = list(lanes.values())
        while waiting:
            index = order.randrange(len(waiting))
            self._ready.append(waiting[index].popleft())
            if not waiting[index]:
                del waiting[index]

    def _timer_handle_cancelled(self, handle: Any) -> None:
        """Count a cancelled timer, and rebuild the heap once most of its timers are cancelled."""
        if not handle._scheduled:
            return
        self._timer_cancelled_count += 1
        if self._timer_cancelled_count > 200 and self._timer_cancelled_count * 2 > len(self._timers):
            self._timers = [entry for entry in self._timers if not entry[3]._cancelled]
            heapq.heapify(self._timers)
            self._timer_cancelled_count = 0

    def _raise_deadlock(self) -> Never:
        """Raise `SimDeadlock` with the list of waiting tasks. Called when nothing is ready and no timer is set."""
        waiting = _describe(asyncio.all_tasks(self))
        raise SimDeadlock(
            f"at {self.time():.6f} s nothing is ready, no timer is set, and these tasks wait for ever:\n{waiting}"
        )

    # -- tasks, generators, failures

    def end(self) -> None:
        """Cancel the remaining tasks, oldest first, wait for them to finish, and close the loop."""
        try:
            self._parked.clear()
            self._limit_counts_from = self._micros  # cleanup needs time too, also after `SimTimeLimit`
            while remaining := sorted(asyncio.all_tasks(self), key=hash):
                for task in remaining:
                    task.cancel()
                self.run_until_complete(asyncio.wait(remaining))
            self.run_until_complete(self.shutdown_asyncgens())
        finally:
            self.close()

    def _record_error(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self.unhandled_errors.append(context)

    def _make_task(
        self,
        _: asyncio.AbstractEventLoop,
        coro: Coroutine[Any, Any, T],
        **options: Any,
    ) -> SimTask[T]:
        return SimTask(coro, loop=self, **options)

    def _asyncgen_firstiter_hook(self, agen: AsyncGenerator[Any, Any]) -> None:
        self._generators[self.next_serial()] = weakref.ref(agen)

    def _asyncgen_finalizer_hook(self, agen: AsyncGenerator[Any, Any]) -> None:
        # This hook runs when the last reference is dropped or in a scheduled garbage collection. Both are
        # deterministic.
        if not self.is_closed():
            self.call_soon(self.create_task, agen.aclose())

    def _process_events(self, event_list: list[Never]) -> None:
        assert not event_list, "there are no sockets here"

    def _write_to_self(self) -> None:
        """Do nothing: there is no selector to wake."""

    def _refuse(self, what: str) -> Never:
        raise RuntimeError(f"{what} inside a simulation: use the port's simulated implementation instead")


def _refusing_method(name: str) -> Callable[..., Never]:
    def refuse(self: SimLoop, *_: Any, **__: Any) -> Never:
        self._refuse(name)

    return refuse


_UNSUPPORTED_METHODS = """
    add_reader remove_reader add_writer remove_writer add_signal_handler connect_accepted_socket
    connect_read_pipe connect_write_pipe create_connection create_datagram_endpoint create_server
    create_unix_connection create_unix_server getaddrinfo getnameinfo run_in_executor sendfile
    sock_accept sock_connect sock_recv sock_recv_into sock_recvfrom sock_sendall sock_sendfile
    sock_sendto start_tls subprocess_exec subprocess_shell
"""
"""Methods of a loop that need threads, sockets or processes."""
for _name in _UNSUPPORTED_METHODS.split():
    setattr(SimLoop, _name, _refusing_method(_name))


def run[T](main: Coroutine[Any, Any, T], *, seed: int | None = None, loop: SimLoop | None = None) -> T:
    """Run `main` to completion on a new `SimLoop`, or on `loop`, and check that no task is left running.

    Threads, real clocks and entropy are rejected during the run (see `determinism_guard`), and garbage is collected
    only at fixed points. `seed` is only added as a note to any exception, so that the run can be repeated.

    Raises:
        SimDeadlock: the simulation cannot make progress, or has reached `SimLoop.time_limit` if that is set.
        SimLeak: tasks were left running.
        Exception: `main` raised it, or a task that nobody awaited.

    Example:
        run(asyncio.sleep(3600))  # returns at once: the hour passes in virtual time
    """
    loop = loop or SimLoop()
    try:
        with _collecting_at_fixed_points(), sealed():
            try:
                result = loop.run_until_complete(_run_main(main, loop))
            finally:
                loop.end()
            gc.collect()  # a task dropped with its exception reports it when it is collected
        _raise_unawaited(loop)
        return result
    except BaseException as error:
        error.add_note(
            f"in a simulation{'' if seed is None else f' under seed {seed}'} at {loop.time():.6f} s"
        )
        raise


@contextmanager
def _collecting_at_fixed_points() -> Iterator[None]:
    """Disable automatic garbage collection, and freeze existing objects because scanning them is slow."""
    was_on = gc.isenabled()
    gc.disable()
    gc.freeze()
    try:
        yield
    finally:
        gc.unfreeze()
        if was_on:
            gc.enable()


async def _run_main[T](main: Coroutine[Any, Any, T], loop: SimLoop) -> T:
    result = await main
    await asyncio.sleep(0)  # let tasks that were just cancelled finish
    if leaked := asyncio.all_tasks(loop) - {asyncio.current_task(loop)}:
        raise SimLeak(f"the simulation ended and these tasks still run:\n{_describe(leaked)}")
    return result


def _raise_unawaited(loop: SimLoop) -> None:
    for context in loop.unhandled_errors:
        error = context.get("exception")
        if isinstance(error, BaseException):
            error.add_note(f"reported by the event loop: {context['message']}")
            raise error
        raise RuntimeError(f"reported by the event loop: {context}")


def _describe(tasks: Iterable[asyncio.Task[Any]]) -> str:
    """List tasks, oldest first, with the source lines at which they are suspended."""
    return "\n".join(f"  {task.get_name()}: {_where(task)}" for task in sorted(tasks, key=hash))


def _where(task: asyncio.Task[Any]) -> str:
    """Describe a task's chain of awaits, outermost first, without the frames of asyncio and of this module."""
    frames: list[FrameType] = []
    # `Task.get_stack` returns only the outermost frame of a suspended coroutine.
    awaited: Any = task.get_coro()
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        frames.append(frame)
        awaited = awaited.cr_await
    own = [
        frame
        for frame in frames
        if not frame.f_globals.get("__name__", "").startswith(("asyncio.", __name__))
    ]
    places = [
        f"{frame.f_code.co_qualname} ({frame.f_code.co_filename}:{frame.f_lineno})"
        for frame in own or task.get_stack()
    ]
    return " > ".join(places) or "not started"
