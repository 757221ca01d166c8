"""Saved plans that once failed still pass. A seed would not do: its plan changes with the code that draws it."""

import tomllib
from pathlib import Path

import pytest

from jepsen_like.mutants.mutant import Edit, Mutant
from jepsen_like.mutants.patching import planted
from jepsen_like.sim.plan import decode
from jepsen_like.sim.tiers import SIMULATORS, simulator
from tests.support import ROOT

PLANS = sorted((ROOT / "tests/jepsen_like/sim").glob("*/plans/*.json"))
UNDONE_FIXES = tomllib.loads((ROOT / "tests/mutation/undone_fixes.toml").read_text())


@pytest.mark.slow
@pytest.mark.parametrize("path", PLANS, ids=lambda path: path.stem)
def test_a_saved_plan_passes(path: Path) -> None:
    plan = decode(path.read_bytes())
    ended = simulator(SIMULATORS[plan.tier])(plan)
    assert ended.outcome == "passed", (
        f"{ended.oracle}: {ended.problem}\nreplay it with: python -m jepsen_like replay --plan {path}"
    )


def test_there_are_plans_of_both_tiers() -> None:
    assert {decode(path.read_bytes()).tier for path in PLANS} == {"core", "node"}


def undone_fix(name: str) -> Mutant:
    first, *more = UNDONE_FIXES[name]
    return Mutant(name=name, kind="liveness", what="", **first, also=tuple(Edit(**edit) for edit in more))


def test_the_edits_that_undo_fixes_fit_the_code() -> None:
    assert UNDONE_FIXES.keys() <= {path.stem for path in PLANS}
    for name in UNDONE_FIXES:
        with planted(undone_fix(name)):
            pass


@pytest.mark.accept
@pytest.mark.parametrize(
    "path", [path for path in PLANS if path.stem in UNDONE_FIXES], ids=lambda path: path.stem
)
def test_a_saved_plan_fails_without_its_fix(path: Path) -> None:
    with planted(undone_fix(path.stem)):
        assert simulator(SIMULATORS["node"])(decode(path.read_bytes())).outcome == "failed"
