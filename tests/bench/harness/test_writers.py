"""`bench.harness.writers`: the longest time without an acknowledged write."""

import asyncio

import pytest

from bench.harness.writers import Acknowledgement, Writers


def test_the_longest_gap_is_between_two_answers_around_the_interval() -> None:
    writers = Writers(asyncio.sleep, 0)
    writers.answers = [Acknowledgement(at, 0.1) for at in (1.0, 1.1, 1.2, 2.7, 2.8, 9.0)]
    assert writers.longest_gap(1.15, 2.75) == pytest.approx(1.5)
    assert writers.longest_gap(1.3, 2.6) == pytest.approx(1.5), "it began before, and ended after"
    assert writers.longest_gap(0.0, 1.15) == pytest.approx(0.1)
    assert writers.longest_gap(10.0, 12.0) == pytest.approx(2.0), "nothing was answered at all"
