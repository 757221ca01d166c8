"""Measures targets in turns under the same load, on a machine that others use too.

The speed of such a machine changes by half within minutes. What slows one turn slows the next, and their ratio stays.
"""

import pathlib
from collections.abc import Collection, Sequence
from random import Random

import msgspec

from bench.figures import Range, range_of, relative_speed
from bench.workload import Measure, Span, Target, Workload, run


class Turn(msgspec.Struct, frozen=True):
    """One target's turn under load."""

    measure: Measure
    work: float
    """Processor time of its nodes per call, in microseconds."""


async def in_turns(
    targets: Sequence[tuple[Target, Collection[int]]], load: Workload, rounds: int, span: Span
) -> list[list[Turn]]:
    """The turns of each target, which is given with the process ids of its nodes. Chance decides each round's order."""
    turns: list[list[Turn]] = [[] for _ in targets]
    order = Random(1)
    for _ in range(rounds):
        for number in order.sample(range(len(targets)), len(targets)):
            target, processes = targets[number]
            await run(load, target, Span(warm=0, seconds=span.warm))
            before = processor_micros(processes)
            measure = await run(load, target, Span(warm=0, seconds=span.seconds))
            turns[number].append(Turn(measure, (processor_micros(processes) - before) / measure.commands))
    return turns


def speed_ratio(turns: Sequence[Turn], other: Sequence[Turn]) -> Range:
    """The speed relative to the other target in the same round: of latencies for one caller, of rates for many."""
    return range_of(relative_speed(one.measure, base.measure) for one, base in zip(turns, other, strict=True))


def processor_micros(processes: Collection[int]) -> float:
    """Microseconds that all their threads have run, to the nanosecond: `bench.processes.cpu_used` counts in 10 ms."""
    files = [file for pid in processes for file in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(file.read_text().split()[0]) for file in files) / 1e3
