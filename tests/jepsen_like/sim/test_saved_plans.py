"""Each saved plan passes, and still reaches its bug. A seed would not do: its plan changes with the generator."""

from pathlib import Path

import pytest

from jepsen_like.mutants.patching import planted
from jepsen_like.sim.plan import decode
from jepsen_like.sim.tiers import SIMULATORS, simulator
from jepsen_like.sim.verdict import Run
from tests.mutation.undone_fixes import UNDONE_FIXES
from tests.support import ROOT

PLANS = sorted((ROOT / "tests/jepsen_like/sim").glob("*/plans/*.json"))


def replay(path: Path) -> Run:
    plan = decode(path.read_bytes())
    return simulator(SIMULATORS[plan.tier])(plan)


@pytest.mark.slow
@pytest.mark.parametrize("path", PLANS, ids=lambda path: path.stem)
def test_a_saved_plan_passes(path: Path) -> None:
    ended = replay(path)
    assert ended.outcome == "passed", (
        f"{ended.oracle}: {ended.problem}\nreplay it with: python -m jepsen_like replay --plan {path}"
    )


@pytest.mark.slow
@pytest.mark.parametrize("path", PLANS, ids=lambda path: path.stem)
def test_a_saved_plan_fails_without_its_fix(path: Path) -> None:
    mutant = UNDONE_FIXES[path.stem]
    with planted(mutant):
        ended = replay(path)
    assert ended.outcome == "failed", (
        f"{path} no longer reaches its bug: delete the plan, and its `oracles` in undone_fixes.toml"
    )
    assert mutant.is_killed_by(ended.oracle, ended.problem), f"{ended.oracle}: {ended.problem}"


def test_exactly_the_fixes_with_oracles_have_a_saved_plan() -> None:
    assert {path.stem for path in PLANS} == {name for name, fix in UNDONE_FIXES.items() if fix.oracles}
