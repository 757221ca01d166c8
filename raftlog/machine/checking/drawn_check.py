"""Checks a machine with calls that are drawn from its annotations."""

from collections.abc import Sequence
from math import inf
from random import Random

from raftlog.machine.checking.audit import Defect
from raftlog.machine.checking.command_log import CommandLog
from raftlog.machine.checking.drawn.calls import CallGenerator
from raftlog.machine.checking.drawn.log import LENGTH, MAX_STEPS, DrawnLog, draw_log
from raftlog.machine.checking.drawn.values import CannotDraw
from raftlog.machine.checking.endless import LONGEST
from raftlog.machine.checking.replicas import Replicas
from raftlog.machine.typed import Machine


def check_drawn(
    replicas: Replicas, seeds: Sequence[str], *, max_steps: float = inf, logs: list[DrawnLog] | None = None
) -> tuple[Defect, CommandLog] | None:
    """Check the logs of these seeds; the second one repeats each command. Returns the first defect, with the fewest
    calls that show it. The drawn logs are added to `logs`. Logs after the second are skipped once the earlier logs have
    cost `max_steps` steps. A short log with many ties follows in any case.

    Raises:
        CannotDraw: the arguments of a command cannot be drawn.
    """
    machine, steps = replicas.machine, 0
    CallGenerator(machine, Random(0))  # says what cannot be drawn
    assert issubclass(machine, Machine), "or it could not be drawn"
    for n, seed in enumerate(seeds):
        if n > 1 and steps > max_steps:
            break
        drawn = draw_log(machine, seed, repeats=n == 1)
        steps += drawn.steps
        if logs is not None:
            logs.append(drawn)
        if found := _check_log(replicas, drawn):
            return found
    ties = draw_log(machine, seeds[0], ties=True)
    return _check_log(replicas, ties) or _check_wide_numbers(replicas, seeds[0])


def _check_log(replicas: Replicas, drawn: DrawnLog) -> tuple[Defect, CommandLog] | None:
    replicas.stopped_early += drawn.reached.stopped_early
    if drawn.endless:
        return _endless(drawn), drawn.log
    if (defect := replicas.check(drawn.log, drawn.queries)) is None:
        return None
    fewest = replicas.shrink(drawn.log, defect)
    return replicas.check(fewest, drawn.queries) or defect, fewest


def _check_wide_numbers(replicas: Replicas, seed: str) -> tuple[Defect, CommandLog] | None:
    """Check a log with numbers above 2**53, where parameters are meant for such, and only for lost digits."""
    try:
        calls = CallGenerator(replicas.machine, Random(seed), wide=True)
        log = CommandLog([calls.draw() for _ in range(LENGTH)])
    except CannotDraw:  # a __post_init__ refuses such numbers
        return None
    if (defect := replicas.check_rounding(log)) is None:
        return None
    fewest = replicas.shrink(log, defect)
    return replicas.check_rounding(fewest) or defect, fewest


def _endless(drawn: DrawnLog) -> Defect:
    return Defect(
        "slow",
        f"{drawn.endless}() did not end within {MAX_STEPS:,} lines or {LONGEST:g} s: it holds up every other caller",
    )
