"""Saved plans that once failed still pass. A seed would not do: its plan changes with the code that draws it."""

import tomllib
from pathlib import Path

import msgspec
import pytest

from jepsen_like.mutants.mutant import Mutant
from jepsen_like.mutants.patching import planted
from jepsen_like.sim.plan import decode
from jepsen_like.sim.tiers import SIMULATORS, simulator
from tests.mutation.own_tests import failing
from tests.support import ROOT

PLANS = sorted((ROOT / "tests/jepsen_like/sim").glob("*/plans/*.json"))
UNDONE_FIXES = tomllib.loads((ROOT / "tests/mutation/undone_fixes.toml").read_text())


def with_mark(path: Path):
    """Leave a plan to `make accept` if it no longer reaches its bug, so that a quicker test guards the fix."""
    has_other_guard = any(edit.keys() & {"tests", "scripts"} for edit in UNDONE_FIXES.get(path.stem, ()))
    return pytest.param(path, marks=pytest.mark.accept if has_other_guard else pytest.mark.slow)


@pytest.mark.parametrize("path", list(map(with_mark, PLANS)), ids=lambda path: path.stem)
def test_a_saved_plan_passes(path: Path) -> None:
    plan = decode(path.read_bytes())
    ended = simulator(SIMULATORS[plan.tier])(plan)
    assert ended.outcome == "passed", (
        f"{ended.oracle}: {ended.problem}\nreplay it with: python -m jepsen_like replay --plan {path}"
    )


def test_there_are_plans_of_both_tiers() -> None:
    assert {decode(path.read_bytes()).tier for path in PLANS} == {"core", "node"}


def undone_fix(path: Path) -> Mutant:
    first, *more = UNDONE_FIXES[path.stem]
    return msgspec.convert(
        {"name": path.stem, "class": "liveness", "what": "", **first, "also": more}, Mutant
    )


def plans_with(*keys: str) -> list[Path]:
    """Return the plans whose first edit has any of these keys."""
    names = {name for name, edits in UNDONE_FIXES.items() if any(map(edits[0].get, keys))}
    return [path for path in PLANS if path.stem in names]


def test_the_fix_of_every_plan_has_a_guard() -> None:
    assert UNDONE_FIXES.keys() == {path.stem for path in PLANS}
    assert plans_with("oracles", "tests", "scripts") == PLANS


def test_the_edits_that_undo_fixes_fit_the_code() -> None:
    for path in PLANS:
        with planted(undone_fix(path)):
            pass


@pytest.mark.accept
@pytest.mark.parametrize("path", plans_with("oracles"), ids=lambda path: path.stem)
def test_a_saved_plan_fails_without_its_fix(path: Path) -> None:
    plan, mutant = decode(path.read_bytes()), undone_fix(path)
    with planted(mutant):
        ended = simulator(SIMULATORS[plan.tier])(plan)
    assert ended.outcome == "failed"
    assert mutant.is_killed_by(ended.oracle, ended.problem), f"{ended.oracle}: {ended.problem}"


@pytest.mark.medium
@pytest.mark.parametrize("path", plans_with("tests", "scripts"), ids=lambda path: path.stem)
def test_the_named_tests_fail_only_without_the_fix(path: Path) -> None:
    mutant = undone_fix(path)
    assert failing(mutant) == []
    with planted(mutant):
        assert failing(mutant) == [*mutant.scripts, *mutant.tests]
