"""The workloads, which are the same for every measured system, and the measuring of rates and latencies."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from itertools import count, cycle
from typing import Protocol, runtime_checkable

import msgspec

VALUE = bytes(range(128))
"""128 bytes, the size of values in all figures."""

KEYS = tuple(f"bench/{number:06d}" for number in range(10_000))
"""The keys are overwritten in turn, so that the store keeps its size during the measurement."""


class Target(Protocol):
    """A connected client. Every method raises unless the answer is a success, because benchmarks count only those."""

    async def put(self, key: str, value: bytes) -> None:
        """One durable write."""
        ...

    async def put_many(self, pairs: Sequence[tuple[str, bytes]]) -> None:
        """Many durable writes in one call; returns when all of them are answered."""
        ...

    async def close(self) -> None:
        """Close the connection."""
        ...


@runtime_checkable
class ReadTarget(Target, Protocol):
    """One that can read, too."""

    async def get(self, key: str) -> None:
        """One read of a key that is there."""
        ...


class Callers(msgspec.Struct, frozen=True, tag="callers"):
    """Tasks that each await one write after the other. One task alone is the sequential load."""

    tasks: int
    size: int = len(VALUE)
    """Bytes of a value."""
    keys: int = len(KEYS)
    """Keys that are overwritten in turn."""

    @property
    def name(self) -> str:
        """The row's name."""
        return "sequential" if self.tasks == 1 else f"{self.tasks} callers"


class Bulk(msgspec.Struct, frozen=True, tag="bulk"):
    """Tasks that each await one call of `batch` writes after the other."""

    tasks: int
    batch: int

    @property
    def name(self) -> str:
        """The row's name."""
        return f"bulk {self.tasks} x {self.batch}"


class Readers(msgspec.Struct, frozen=True, tag="readers"):
    """Tasks that each await one read after the other, of keys that are written first."""

    tasks: int
    size: int = len(VALUE)
    keys: int = 100

    @property
    def name(self) -> str:
        """The row's name."""
        return "sequential reads" if self.tasks == 1 else f"{self.tasks} readers"


Workload = Callers | Bulk | Readers

STANDARD: tuple[Workload, ...] = (Callers(1), Callers(64), Callers(512), Bulk(4, 512))
"""The rows of the table."""
READS: tuple[Workload, ...] = (Readers(1), Readers(64))
"""Further rows, for systems with linearizable reads."""


class Span(msgspec.Struct, frozen=True):
    """The duration of a measurement: `warm` seconds that do not count, then `seconds` that do."""

    warm: float
    seconds: float


class Measure(msgspec.Struct, frozen=True):
    """The result of one run of a workload. Latencies are of whole calls (a bulk call is one), in milliseconds."""

    workload: str
    commands: int
    seconds: float
    p50_ms: float
    p99_ms: float
    worst_ms: float

    @property
    def rate(self) -> float:
        """Commands answered per second."""
        return self.commands / self.seconds


async def run(workload: Workload, target: Target, span: Span, window: "Window | None" = None) -> Measure:
    """Put load on `target` and measure it. A failed call makes the figure void, so its error is raised."""
    window = window or Window()
    call, per_call = _call(workload, target)
    if isinstance(workload, Readers):
        await target.put_many([(key, value_of(workload.size)) for key in keys_of(workload.keys)])
    async with asyncio.TaskGroup() as callers:
        for _ in range(workload.tasks):
            callers.create_task(_call_repeatedly(call, window))
        await asyncio.sleep(span.warm)
        window.open()
        await asyncio.sleep(span.seconds)
        while not window.has_answers:  # noqa: ASYNC110 - an event would cost something at every answer
            await asyncio.sleep(span.seconds)
        window.close()
    return window.measure(workload.name, per_call)


class Window:
    """The counted part of a run: a call counts when its answer falls inside."""

    def __init__(self) -> None:
        self.closed = False
        self._counts = False
        self._opened_at = 0.0
        self._closed_at = 0.0
        self._latencies: list[float] = []

    @property
    def has_answers(self) -> bool:
        """Whether an answer was counted. Slow writes may take longer than the chosen time."""
        return bool(self._latencies)

    def open(self) -> None:
        """Begin counting answers."""
        self._counts = True
        self._opened_at = time.perf_counter()

    def close(self) -> None:
        """Stop counting answers; callers begin no more calls."""
        self._closed_at = time.perf_counter()
        self._counts = False
        self.closed = True

    def answered(self, began_at: float) -> None:
        """Record the answer to a call that was made at `asked_at`."""
        if self._counts:
            self._latencies.append(time.perf_counter() - began_at)

    def measure(self, workload: str, per_call: int) -> Measure:
        """The measured result.

        Raises:
            NothingAnswered: the window saw no answer at all.
        """
        if not self._latencies:
            raise NothingAnswered(f"{workload}: no call was answered in the counted time: ask for longer")
        ordered = sorted(self._latencies)
        return Measure(
            workload=workload,
            commands=len(ordered) * per_call,
            seconds=self._closed_at - self._opened_at,
            p50_ms=percentile(ordered, 50) * 1e3,
            p99_ms=percentile(ordered, 99) * 1e3,
            worst_ms=ordered[-1] * 1e3,
        )


class NothingAnswered(Exception):
    """A run had no answer at all, so there is no result."""


def percentile(ordered: Sequence[float], percent: int) -> float:
    """The smallest value that `percent` of 100 do not exceed (nearest rank). `ordered` is sorted and not empty."""
    return ordered[max(0, -(-len(ordered) * percent // 100) - 1)]


async def _call_repeatedly(call: Callable[[], Awaitable[None]], window: Window) -> None:
    while not window.closed:
        began_at = time.perf_counter()
        await call()
        window.answered(began_at)


def _call(workload: Workload, target: Target) -> tuple[Callable[[], Awaitable[None]], int]:
    match workload:
        case Callers(size=size, keys=keys):
            return _single(target, keys_of(keys), value_of(size)), 1
        case Bulk(batch=batch):
            return _batch(target, batch), batch
        case Readers(keys=number):
            assert isinstance(target, ReadTarget), f"{target} cannot read"
            names = cycle(keys_of(number))
            return lambda: target.get(next(names)), 1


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
    """So many keys, the first of which are `KEYS`."""
    return KEYS[:number] if number <= len(KEYS) else tuple(f"bench/{each:06d}" for each in range(number))


def value_of(size: int) -> bytes:
    """A value of so many bytes."""
    return (VALUE * (size // len(VALUE) + 1))[:size]
