"""Each mutant, a bug planted into raftlog, is caught by the golden scripts and tests that its row in `mutants.toml`
names."""

import pytest

from jepsen_like.mutants.mutant import Mutant
from jepsen_like.mutants.patching import planted
from jepsen_like.mutants.table import find_table, read_table
from tests.mutation.own_tests import failing
from tests.support import ROOT
from tests.support.seeds import sampled

TABLE = read_table(find_table(None))
CHECKERS = read_table(ROOT / "tests/jepsen_like/check/mutants.toml")
ARCHIVES = read_table(ROOT / "tests/mutation/archive_mutants.toml")
PLACEMENT = read_table(ROOT / "tests/mutation/placement_mutants.toml")
MAINTENANCE = read_table(ROOT / "tests/mutation/maintenance_mutants.toml")
SPLITS = read_table(ROOT / "tests/mutation/split_mutants.toml")
SPREAD = read_table(ROOT / "tests/mutation/spread_mutants.toml")
MODELS = read_table(ROOT / "tests/mutation/model_mutants.toml")
DEPLOYMENTS = read_table(ROOT / "tests/mutation/deployment_mutants.toml")
GUARDED = [
    mutant
    for table in (TABLE, CHECKERS, ARCHIVES, PLACEMENT, MODELS, DEPLOYMENTS)
    for mutant in table.mutants
    if mutant.scripts or mutant.tests
]
QUICKLY_GUARDED = [
    mutant
    for mutant in GUARDED
    if not mutant.tests or mutant.focus.watches or not all(":check_oracles" in test for test in mutant.tests)
]
"""The other guarded mutants each need a longer simulation, which tests the simulator's oracles."""
OTHERS = [
    mutant
    for table in (TABLE, ARCHIVES, PLACEMENT, MAINTENANCE, SPLITS, SPREAD)
    for mutant in table.mutants
    if mutant not in QUICKLY_GUARDED
]


@pytest.mark.medium
@pytest.mark.parametrize("mutant", sampled(GUARDED, QUICKLY_GUARDED), ids=lambda mutant: mutant.name)
def test_a_planted_bug_makes_its_scripts_and_tests_fail(mutant: Mutant) -> None:
    with planted(mutant):
        assert failing(mutant) == [*mutant.scripts, *mutant.tests]


def test_planted_bugs_are_removed_afterwards() -> None:
    for mutant in GUARDED[:3]:
        with planted(mutant):
            pass
        assert failing(mutant) == []


@pytest.mark.parametrize("mutant", OTHERS, ids=lambda mutant: mutant.name)
def test_every_other_mutant_fits_the_code(mutant: Mutant) -> None:
    with planted(mutant):
        pass


def test_every_starred_trap_has_a_mutant_or_a_reason() -> None:
    assert not TABLE.uncovered_traps(), f"without a mutant: {TABLE.uncovered_traps()}"


def test_every_mutant_without_a_tier_has_a_reason() -> None:
    silent = [each.name for each in TABLE.mutants if not (each.tiers or each.absent or each.why)]
    assert not silent, f"neither tiers nor absent nor why: {silent}"


def test_every_mutant_names_a_tier_a_script_or_a_test() -> None:
    without = [each.name for each in TABLE.mutants if not (each.tiers or each.scripts or each.tests)]
    assert not without, f"nothing is named that kills {without}"
