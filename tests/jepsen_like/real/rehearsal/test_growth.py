"""A leak is reported, and bursts, filling caches and state that grows with the writes are not."""

import os
from collections.abc import Callable

import pytest

from jepsen_like.real.rehearsal.growth import Sample, peak_memory, take_sample, trends

MIB = 1 << 20


def leaks(
    resource: str, usage: Callable[[int], float], *, seconds: int = 2_400, write_rate: int = 0
) -> list[str]:
    """Return the leaking resources of a process whose `resource` follows `usage` over the seconds."""
    level = Sample(0, 0, descriptors=80, threads=25, memory=100 * MIB)
    samples = [
        level._replace(
            time=at, writes=write_rate * at, **{resource: getattr(level, resource) + int(usage(at))}
        )
        for at in range(seconds)
    ]
    return [trend.resource for trend in trends("n1", samples) if trend.is_leak]


@pytest.mark.parametrize(
    "resource, per_second", [("descriptors", 0.05), ("threads", 0.02), ("memory", 50_000)]
)
def test_a_slow_leak_is_found_among_bursts(resource: str, per_second: float) -> None:
    assert leaks(resource, lambda at: per_second * (at + 10_000 * (at % 20 < 5))) == [resource]


def test_bursts_that_grow_but_are_released_are_no_leak() -> None:
    assert leaks("descriptors", lambda at: at if at % 20 else 0) == []


@pytest.mark.parametrize("filled_at", [100, 900, 1_400, 1_900])
def test_a_cache_that_fills_once_is_no_leak(filled_at: int) -> None:
    assert leaks("memory", lambda at: 200 * MIB * (at > filled_at) + at) == []


def test_memory_may_grow_with_the_writes() -> None:
    assert leaks("memory", lambda at: 50_000 * at, write_rate=50) == []
    assert leaks("memory", lambda at: 500_000 * at, write_rate=50) == ["memory"]


def test_a_minute_shows_a_leak_of_descriptors_but_says_nothing_about_memory() -> None:
    assert leaks("descriptors", lambda at: 5 * at, seconds=40) == ["descriptors"]
    assert leaks("descriptors", lambda at: at, seconds=40) == []
    assert leaks("memory", lambda at: 10 * MIB * at, seconds=40) == []
    assert leaks("descriptors", lambda at: 100 * at, seconds=5) == []


@pytest.mark.linux
def test_a_sample_counts_the_descriptors_of_a_real_process() -> None:
    with open(os.devnull), open(os.devnull):
        sample = take_sample(os.getpid(), time=0, writes=0)
    assert sample.descriptors >= 5
    assert sample.threads >= 1
    assert peak_memory(os.getpid()) > MIB
    with pytest.raises(ProcessLookupError):
        take_sample(2**30, time=0, writes=0)
