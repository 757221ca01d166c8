"""Finds leaks of file descriptors, threads and memory in periodic samples of a process.

A single sample says little, because a storm or a large request needs resources for a while. A leak raises the
*floor*, the lowest value in a window of time, in every window. A cache or a thread pool that fills up raises the
floor once, and then stays level.

The rehearsal samples each process once a second, and checks each program's longest-lived process.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec
import psutil

Resource = Literal["descriptors", "threads", "memory"]
WINDOWS = 4
WARM_UP = 0.2
"""The share of the samples that is ignored at the start, while caches and pools fill up."""
ALLOWANCE: dict[Resource, int] = {"descriptors": 24, "threads": 12, "memory": 32 << 20}
"""By how much the floor may rise over all windows."""
BYTES_PER_WRITE = 1 << 10
"""The further allowance for each write, which stays in memory as a cached entry, a key or an idempotency key."""
SHORT_ALLOWANCE: dict[Resource, int] = {"descriptors": 100, "threads": 32}
"""The allowance if a window is shorter than a cycle of disturbances, and pools of connections are still filling.

Memory is not checked then, because the heap takes minutes to reach its working size.
"""
CYCLE_SECONDS = 60.0
MIN_WINDOW_SAMPLES = 4


class Sample(NamedTuple):
    """The resources of a process at one time."""

    time: float
    writes: int
    """The number of writes that all clients have made so far."""
    descriptors: int
    threads: int
    memory: int
    """Anonymous memory in bytes, resident or swapped. Mapped files do not count."""


class Trend(msgspec.Struct, frozen=True, kw_only=True):
    """The floors of one resource of one process, in consecutive windows."""

    program: str
    resource: Resource
    seconds: float
    floors: tuple[int, ...]
    allowance: int

    @property
    def is_leak(self) -> bool:
        """Whether the floor rose by more than the allowance, and each window contributed to the rise."""
        steps = [later - earlier for earlier, later in pairwise(self.floors)]
        return sum(steps) > self.allowance and min(steps) >= self.allowance / (2 * len(steps))

    def __str__(self) -> str:
        shift, unit = (20, " MiB") if self.resource == "memory" else (0, "")
        floors = ", ".join(str(floor >> shift) for floor in self.floors)
        return (
            f"{self.resource} of {self.program}{' kept growing' if self.is_leak else ''}: {floors}{unit} "
            f"in {self.seconds:.0f} s, with an allowance of {self.allowance >> shift}{unit}"
        )


def trends(program: str, samples: Sequence[Sample]) -> list[Trend]:
    """Return a trend for each resource for which the samples, all from one process, cover enough time."""
    samples = samples[int(WARM_UP * len(samples)) :]
    if len(samples) < MIN_WINDOW_SAMPLES * WINDOWS:
        return []
    bounds = [len(samples) * number // WINDOWS for number in range(WINDOWS + 1)]
    windows = [samples[start:end] for start, end in pairwise(bounds)]
    seconds, writes = samples[-1].time - samples[0].time, samples[-1].writes - samples[0].writes
    allowances = ALLOWANCE if seconds >= WINDOWS * CYCLE_SECONDS else SHORT_ALLOWANCE
    return [
        Trend(
            program=program,
            resource=resource,
            seconds=round(seconds, 1),
            floors=tuple(min(getattr(sample, resource) for sample in window) for window in windows),
            allowance=allowance + (writes * BYTES_PER_WRITE if resource == "memory" else 0),
        )
        for resource, allowance in allowances.items()
    ]


def take_sample(pid: int, *, time: float, writes: int) -> Sample:
    """Read a process's resources. Raises ProcessLookupError if the process has ended."""
    try:
        process = psutil.Process(pid)
        descriptors, threads, memory = process.num_fds(), process.num_threads(), process.memory_full_info()
    except psutil.Error:
        raise ProcessLookupError(pid) from None
    if not memory.rss:  # a zombie
        raise ProcessLookupError(pid)
    return Sample(time, writes, descriptors, threads, memory.rss - memory.shared + memory.swap)


def peak_memory(pid: int, *, reset: bool = False) -> int:
    """Return the most resident memory in bytes that a process has had. `reset` first lowers that to the current size.

    Raises:
        ProcessLookupError: the process has ended.
    """
    if reset:
        with suppress(OSError):  # some sandboxes lack this file
            Path(f"/proc/{pid}/clear_refs").write_text("5")
    try:  # psutil lacks this figure
        return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) << 10
    except OSError, IndexError:  # a zombie has a status without memory
        raise ProcessLookupError(pid) from None
