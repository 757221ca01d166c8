"""Each bug in `undone_fixes.toml` has a directed test, which does not depend on the timing of a whole run."""

import pytest

from jepsen_like.mutants.patching import planted
from tests.mutation.own_tests import failing
from tests.mutation.undone_fixes import UNDONE_FIXES


@pytest.mark.medium
@pytest.mark.parametrize("name", UNDONE_FIXES)
def test_the_directed_tests_fail_only_without_the_fix(name: str) -> None:
    mutant = UNDONE_FIXES[name]
    assert mutant.scripts or mutant.tests, "name the `tests` or `scripts` that guard this fix"
    assert failing(mutant) == []
    with planted(mutant):
        assert failing(mutant) == [*mutant.scripts, *mutant.tests]


def test_the_edits_that_undo_fixes_fit_the_code() -> None:
    for mutant in UNDONE_FIXES.values():
        with planted(mutant):
            pass
