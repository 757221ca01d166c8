"""Whole nodes and real clients pass all checks under drawn plans, the recovery phase included.

Run one seed with: make test ARGS="tests/jepsen_like/sim/node/test_simulation.py -k seed0003", or with the line that a
failure prints.
"""

from collections import Counter
from functools import cache

import pytest

from jepsen_like.report.replay_commands import replay_line
from jepsen_like.sim.node import run
from jepsen_like.sim.swarm import draw
from jepsen_like.sim.verdict import Run
from tests.support.seeds import few

SEEDS = range(18)


@cache
def run_seed(seed: int) -> Run:
    return run(draw(seed, "node"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", few(SEEDS, 2, sample=4))
def test_every_run_passes(seed: int) -> None:
    plan = draw(seed, "node")
    made = run_seed(seed)
    assert made.outcome == "passed", (
        f"seed {seed}: {made.oracle or made.outcome}: {made.problem}\n{replay_line(seed, 'node', plan.span)}"
    )


@pytest.mark.accept
def test_the_runs_exercised_retries_restarts_and_faults() -> None:
    coverage = sum((Counter(run_seed(seed).coverage) for seed in SEEDS), Counter[str]())
    for name in (
        "event/leader-change",
        "event/restart",
        "event/retry",
        "event/redirect",
        "event/session-resumed",
    ):
        assert coverage[name] > 10, f"hardly any {name}: {coverage}"
    for name in ("effect/lost-at-a-cut", "effect/stood-still", "effect/waited"):
        assert coverage[name] > 0, f"no {name}: {coverage}"
