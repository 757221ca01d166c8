"""The differential test of the SQL driver finds each bug of `sql_differential_mutants.toml`."""

import tomllib
from functools import cache
from pathlib import Path

import msgspec
import pytest

from jepsen_like.mutants.mutant import Mutant
from jepsen_like.mutants.patching import planted
from tests.statemachines.sql.differential.history import Difference
from tests.statemachines.sql.differential.simulation import simulate

TABLE = tomllib.loads(Path(__file__).with_name("sql_differential_mutants.toml").read_text())
MUTANTS = [msgspec.convert({"name": name, "class": "safety", **row}, Mutant) for name, row in TABLE.items()]
SEEDS = range(1, 150)

pytestmark = pytest.mark.parametrize("mutant", MUTANTS, ids=list(TABLE))


@cache
def assert_passes_without_bugs(seed: int) -> None:
    simulate(seed)


def test_the_edits_fit_the_code(mutant):
    with planted(mutant):
        pass


@pytest.mark.accept
def test_the_bug_is_found(mutant):
    other_differences = []
    for seed in SEEDS:
        try:
            with planted(mutant):
                simulate(seed)
            continue
        except Difference as difference:
            report = str(difference)
        assert_passes_without_bugs(seed)
        if mutant.is_killed_by("differential", report):
            print(f"seed {seed}: {report}")  # noqa: T201 - shown by `-rP`
            return
        other_differences.append(report)
    pytest.fail("\n".join(("no seed shows the expected difference", *other_differences)))
