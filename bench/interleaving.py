"""Interleaved measurement: compares targets in short alternating runs, to cancel the noise of a shared host.

A shared host's speed can change by half within minutes. Such noise slows adjacent runs alike, so their ratio is
stable.
"""

from collections.abc import Collection, Sequence
from random import Random

import msgspec

from bench.figures import Range, range_of, relative_speed
from bench.processes import processor_micros
from bench.workload import Measurement, Span, Target, Workload, run


class Sample(msgspec.Struct, frozen=True):
    """The result of one target's run in one round."""

    measure: Measurement
    work: float
    """CPU time of the target's nodes per call, in microseconds."""


async def run_interleaved(
    targets: Sequence[tuple[Target, Collection[int]]], load: Workload, rounds: int, span: Span
) -> list[list[Sample]]:
    """Run the workload on every target once per round, in shuffled order, and return each target's results.

    Each target is paired with the process ids of its nodes.
    """
    turns: list[list[Sample]] = [[] for _ in targets]
    order = Random(1)
    for _ in range(rounds):
        for number in order.sample(range(len(targets)), len(targets)):
            target, processes = targets[number]
            await run(load, target, Span(warm=0, seconds=span.warm))
            before = processor_micros(processes)
            measure = await run(load, target, Span(warm=0, seconds=span.seconds))
            turns[number].append(Sample(measure, (processor_micros(processes) - before) / measure.commands))
    return turns


def speed_ratio(turns: Sequence[Sample], other: Sequence[Sample]) -> Range:
    """Return the speed of one target relative to a second target, paired by round."""
    return range_of(
        relative_speed(sample.measure, base.measure) for sample, base in zip(turns, other, strict=True)
    )
