"""The workloads that run on every measured system, and the measurement of their throughput and latency."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from itertools import count, cycle
from typing import Protocol, runtime_checkable

import msgspec

VALUE = bytes(range(128))
"""The default value of every write: 128 bytes."""

KEYS = tuple(f"bench/{number:06d}" for number in range(10_000))
"""The keys that writes overwrite round-robin, so that the store's size stays constant."""
_FILL_BATCH = 2000
_TICK_SECONDS = 0.001


class Target(Protocol):
    """A connected client of a measured system. Every method raises on failure, because only successes may be
    counted.
    """

    async def put(self, key: str, value: bytes) -> None:
        """Write one key durably."""
        ...

    async def put_many(self, pairs: Sequence[tuple[str, bytes]]) -> None:
        """Write many keys durably in one call, and wait for all acknowledgements."""
        ...

    async def close(self) -> None:
        """Close the connection."""
        ...


@runtime_checkable
class ReadTarget(Target, Protocol):
    """A `Target` that also supports reads."""

    async def get(self, key: str) -> None:
        """Read a key that exists."""
        ...


@runtime_checkable
class TransactionTarget(Target, Protocol):
    """A `Target` that also supports transactions."""

    async def transact(self, first: str, second: str, value: bytes) -> None:
        """Write two keys in one transaction, on the condition that `first` exists."""
        ...


class Callers(msgspec.Struct, frozen=True, tag="callers"):
    """A workload of concurrent tasks that each await one write at a time."""

    tasks: int
    size: int = len(VALUE)
    """Size of each value in bytes."""
    keys: int = len(KEYS)
    """Number of keys, which are overwritten round-robin."""

    @property
    def name(self) -> str:
        """The label in the results table."""
        return "sequential" if self.tasks == 1 else f"{self.tasks} callers"


class Bulk(msgspec.Struct, frozen=True, tag="bulk"):
    """A workload of concurrent tasks that each await one call of `batch` writes at a time."""

    tasks: int
    batch: int

    @property
    def name(self) -> str:
        """The label in the results table."""
        return f"bulk {self.tasks} x {self.batch}"


class Readers(msgspec.Struct, frozen=True, tag="readers"):
    """A workload of concurrent tasks that each await one read at a time. The keys are written beforehand."""

    tasks: int
    size: int = len(VALUE)
    keys: int = 100

    @property
    def name(self) -> str:
        """The label in the results table."""
        return "sequential reads" if self.tasks == 1 else f"{self.tasks} readers"


class Transactions(msgspec.Struct, frozen=True, tag="transactions"):
    """A workload of concurrent tasks that each await one transaction of one compare and two puts at a time."""

    tasks: int
    size: int = len(VALUE)
    keys: int = 1000
    """Number of keys, which are written beforehand, so that every compare succeeds."""

    @property
    def name(self) -> str:
        """The label in the results table."""
        return f"{self.tasks} transactions"


class FixedRate(msgspec.Struct, frozen=True, tag="rate"):
    """A workload that starts writes on a schedule, however long they take, so that a pause delays many writes.

    A write's latency counts from its scheduled time.
    """

    rate: int
    """Writes per second."""
    size: int = len(VALUE)
    keys: int = len(KEYS)
    fills: bool = False
    """Whether all keys are written beforehand."""

    @property
    def name(self) -> str:
        """The label in the results table."""
        return f"{self.rate} a second"


Workload = Callers | Bulk | Readers | Transactions | FixedRate

STANDARD: tuple[Workload, ...] = (Callers(1), Callers(64), Callers(512), Bulk(4, 512))
"""The default write workloads."""
READS: tuple[Workload, ...] = (Readers(1), Readers(64))
"""The read workloads, for systems with linearizable reads."""
TRANSACTIONS: tuple[Workload, ...] = (Transactions(64),)
"""The workloads for systems with transactions."""


class Span(msgspec.Struct, frozen=True):
    """The duration of a run: `warm` seconds of warm-up, then `seconds` of measurement."""

    warm: float
    seconds: float


class Measurement(msgspec.Struct, frozen=True):
    """The result of one run of a workload. Latencies are of whole calls (a bulk call is one), in milliseconds."""

    workload: str
    commands: int
    seconds: float
    p50_ms: float
    p99_ms: float
    worst_ms: float
    p999_ms: float = 0.0

    @property
    def rate(self) -> float:
        """Commands completed per second."""
        return self.commands / self.seconds


async def run(
    workload: Workload,
    target: Target,
    span: Span,
    window: Window | None = None,
    *,
    during: Callable[[], Awaitable[None]] | None = None,
) -> Measurement:
    """Run a workload on `target`, and return the measurement. A failed call invalidates the run, so its error
    propagates. The measurement lasts at least until `during` has returned.
    """
    window = window or Window()
    call, per_call = _call(workload, target)
    if isinstance(workload, Readers | Transactions) or (isinstance(workload, FixedRate) and workload.fills):
        keys, value = keys_of(workload.keys), value_of(workload.size)
        for first in range(0, len(keys), _FILL_BATCH):
            await target.put_many([(key, value) for key in keys[first : first + _FILL_BATCH]])
    async with asyncio.TaskGroup() as callers:
        if isinstance(workload, FixedRate):
            callers.create_task(_call_on_schedule(call, window, workload.rate, callers))
        else:
            for _ in range(workload.tasks):
                callers.create_task(_call_repeatedly(call, window))
        await asyncio.sleep(span.warm)
        window.open()
        await asyncio.gather(asyncio.sleep(span.seconds), *([] if during is None else [during()]))
        while not window.has_responses:  # noqa: ASYNC110 - an event would cost something at every answer
            await asyncio.sleep(span.seconds)
        window.close()
    return window.measure(workload.name, per_call)


class Window:
    """The measured interval of a run. A call is counted if its response arrives while the window is open."""

    def __init__(self) -> None:
        self.closed = False
        self._counts = False
        self._opened_at = 0.0
        self._closed_at = 0.0
        self._latencies: list[float] = []

    @property
    def has_responses(self) -> bool:
        """Whether any response has been counted. Slow writes may outlast the planned interval."""
        return bool(self._latencies)

    def open(self) -> None:
        """Start counting responses."""
        self._counts = True
        self._opened_at = time.perf_counter()

    def close(self) -> None:
        """Stop counting responses, and signal the callers to stop."""
        self._closed_at = time.perf_counter()
        self._counts = False
        self.closed = True

    def record_response(self, began_at: float) -> None:
        """Record the latency of a call that started at `began_at`, if the window is open."""
        if self._counts:
            self._latencies.append(time.perf_counter() - began_at)

    def measure(self, workload: str, per_call: int) -> Measurement:
        """Return the throughput and latencies of the counted calls.

        Raises:
            NothingAnswered: no response arrived while the window was open.
        """
        if not self._latencies:
            raise NoResponses(f"{workload}: no call was answered during the measurement: increase --seconds")
        ordered = sorted(self._latencies)
        return Measurement(
            workload=workload,
            commands=len(ordered) * per_call,
            seconds=self._closed_at - self._opened_at,
            p50_ms=percentile(ordered, 50) * 1e3,
            p99_ms=percentile(ordered, 99) * 1e3,
            worst_ms=ordered[-1] * 1e3,
            p999_ms=percentile(ordered, 999, of=1000) * 1e3,
        )


class NoResponses(Exception):
    """No call completed during a run, so the run has no result."""


def percentile(ordered: Sequence[float], percent: int, of: int = 100) -> float:
    """Return the nearest-rank percentile of `ordered`, which must be sorted and not empty."""
    return ordered[max(0, -(-len(ordered) * percent // of) - 1)]


async def _call_repeatedly(call: Callable[[], Awaitable[None]], window: Window) -> None:
    while not window.closed:
        began_at = time.perf_counter()
        await call()
        window.record_response(began_at)


async def _call_on_schedule(
    call: Callable[[], Awaitable[None]], window: Window, rate: int, callers: asyncio.TaskGroup
) -> None:
    async def call_once(due: float) -> None:
        await call()
        window.record_response(due)

    due = time.perf_counter()
    while not window.closed:
        while due <= time.perf_counter():
            callers.create_task(call_once(due))
            due += 1 / rate
        await asyncio.sleep(_TICK_SECONDS)


def _call(workload: Workload, target: Target) -> tuple[Callable[[], Awaitable[None]], int]:
    match workload:
        case Callers(size=size, keys=keys) | FixedRate(size=size, keys=keys):
            return _single(target, keys_of(keys), value_of(size)), 1
        case Bulk(batch=batch):
            return _batch(target, batch), batch
        case Readers(keys=number):
            assert isinstance(target, ReadTarget), f"{target} cannot read"
            names = cycle(keys_of(number))
            return lambda: target.get(next(names)), 1
        case Transactions(size=size, keys=number):
            assert isinstance(target, TransactionTarget), f"{target} has no transactions"
            names, value = cycle(keys_of(number)), value_of(size)
            return lambda: target.transact(next(names), next(names), value), 1


def _single(target: Target, keys: Sequence[str], value: bytes) -> Callable[[], Awaitable[None]]:
    turn = count()
    return lambda: target.put(keys[next(turn) % len(keys)], value)


def _batch(target: Target, batch: int) -> Callable[[], Awaitable[None]]:
    turn = count()

    def call() -> Awaitable[None]:
        first = next(turn) * batch
        return target.put_many([(KEYS[n % len(KEYS)], VALUE) for n in range(first, first + batch)])

    return call


@cache
def keys_of(number: int) -> tuple[str, ...]:
    """Return `number` distinct keys, starting with those in `KEYS`."""
    return KEYS[:number] if number <= len(KEYS) else tuple(f"bench/{index:06d}" for index in range(number))


def value_of(size: int) -> bytes:
    """Return a value of `size` bytes."""
    return (VALUE * (size // len(VALUE) + 1))[:size]
