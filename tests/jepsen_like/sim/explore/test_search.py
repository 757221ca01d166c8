"""The explorer, which tries every order of events in a small cluster, finds planted bugs on shortest paths, and none in
correct code."""

import sys
from functools import cache

import msgspec
import pytest

from jepsen_like.mutants.patching import planted
from jepsen_like.mutants.table import find_table, read_table
from jepsen_like.sim.explore.action import Kind
from jepsen_like.sim.explore.golden_script import golden_script, ordinal
from jepsen_like.sim.explore.recovery import quorums
from jepsen_like.sim.explore.scope import SCOPES, voters
from jepsen_like.sim.explore.search import Counterexample, NoSuchAction, Search, SearchReport, replay
from jepsen_like.sim.explore.steps import StepCache, StepResult
from tests.golden.harness.script import ScriptFailed, run
from tests.jepsen_like.sim.explore.planted_bugs import KILLS, Kill, hunt
from tests.support import ROOT
from tests.support.processes import program_output
from tests.support.seeds import few, sampled

SMALL = msgspec.structs.replace(SCOPES["two-nodes"], name="small", timeouts=2)
SHARED_INVARIANTS = ("I1", "I4", "I6", "I7", "I9", "I11")
"""Invariants that the checker of the golden scripts checks too, at the same steps."""


@pytest.mark.medium
@pytest.mark.parametrize(
    "kill",
    sampled(KILLS, {kill.oracle: kill for kill in KILLS if not kill.deep}.values()),
    ids=lambda kill: f"{kill.mutant}-{kill.scope}",
)
def test_a_planted_bug_is_found(kill: Kill) -> None:
    report = hunt(kill)
    again = f"python -m tests.jepsen_like.sim.explore.planted_bugs {kill.mutant}"
    assert report.finding is not None, (
        f"{report.states:,} states to depth {report.depth}: replay with {again}"
    )
    assert report.finding.oracle == kill.oracle, f"{report.finding.problem}: replay with {again}"


@pytest.mark.medium
@pytest.mark.parametrize("name", sampled(SCOPES, list(SCOPES)[::3]))
def test_code_without_planted_bugs_breaks_no_invariant(name: str) -> None:
    report = Search(SCOPES[name], recover_each=300).run(max_states=8_000)
    again = f"python -m jepsen_like explore --scope {name} --max-states 8000"
    assert report.finding is None, f"{report.finding}: replay with {again}"
    assert report.states >= 8_000
    assert report.recoveries > 20


@cache
def explore_small_scope() -> SearchReport:
    """The whole of the small scope."""
    return Search(SMALL).run(max_states=200_000)


@pytest.mark.medium
def test_a_small_scope_is_exhausted() -> None:
    report = explore_small_scope()
    assert report.exhausted
    assert report.finding is None
    assert report.states > 10_000
    assert report.transitions > report.states, (
        "no two ways lead to one state: equal states are not recognised"
    )


def test_a_limited_search_reports_its_exhaustive_depth() -> None:
    short = Search(SMALL).run(max_states=3_000)
    late = Search(SMALL).run(max_states=200_000, go_on=lambda progress: progress.depth < 4)
    assert not short.exhausted
    assert 0 < short.depth < explore_small_scope().depth
    assert 3_000 <= short.states < 3_100
    assert not late.exhausted
    assert late.depth == 4


class Forgetful(StepCache):
    """Runs every input anew instead of looking it up."""

    def step(self, number: int, kind: Kind, argument: int) -> StepResult:
        """Never remembered."""
        return self._run(number, kind, argument)


@pytest.mark.medium
def test_remembered_steps_equal_steps_that_are_run_again() -> None:
    scope = msgspec.structs.replace(SCOPES["figure-8"], flights=3, timeouts=2)
    fast, slow = Search(scope, recover_each=0), Search(scope, recover_each=0)
    slow.space.steps = Forgetful(scope)
    quick, thorough = fast.run(max_states=2_500), slow.run(max_states=2_500)
    assert thorough.steps == 0
    assert msgspec.structs.replace(quick, steps=0) == thorough


# -- what is found can be played


@pytest.mark.medium
@pytest.mark.parametrize(
    "kill",
    few([kill for kill in KILLS if kill.oracle in SHARED_INVARIANTS and not kill.deep], 1, sample=3),
    ids=lambda kill: kill.mutant,
)
def test_the_golden_script_of_a_path_fails_at_the_same_place(kill: Kill) -> None:
    found = _find(kill)
    with planted(read_table(find_table(None)).named(kill.mutant)):
        script = golden_script(SCOPES[kill.scope], found.path, f"{found.problem}.")
        with pytest.raises(ScriptFailed) as failed:
            run(script)
    place = int(str(failed.value).split(":")[1])
    last = len(script.splitlines())
    assert last - 8 <= place <= last, f"{failed.value}\nfails before its end:\n{script}"


@pytest.mark.medium
def test_a_path_can_be_replayed_from_its_text() -> None:
    kill = KILLS[0]
    found = _find(kill)
    texts = [str(action) for action in found.path]
    with planted(read_table(find_table(None)).named(kill.mutant)):
        assert replay(SCOPES[kill.scope], texts) == found
        assert replay(SCOPES[kill.scope], texts[:-1]) is None
    with pytest.raises(NoSuchAction, match="cannot happen here"):
        replay(SCOPES[kill.scope], [*texts[:2], "deliver n9@9 -> n1 nothing"])


@pytest.mark.medium
def test_a_path_is_a_shortest_one() -> None:
    kill = next(kill for kill in KILLS if kill.mutant == "half_is_a_majority")
    length = len(_find(kill).path)
    with planted(read_table(find_table(None)).named(kill.mutant)):
        shorter = Search(SCOPES[kill.scope], recover_each=0).run(
            max_states=100_000, go_on=lambda progress: progress.depth < length - 1
        )
    assert shorter.finding is None
    assert shorter.depth == length - 1


def _find(kill: Kill) -> Counterexample:
    found = hunt(kill).finding
    assert found is not None, f"{kill.mutant} survives {kill.scope}"
    return found


# -- it repeats


@pytest.mark.medium
def test_the_search_does_not_depend_on_the_hash_seed() -> None:
    script = (
        "from jepsen_like.sim.explore.scope import SCOPES;"
        "from jepsen_like.sim.explore.search import Search;"
        "search = Search(SCOPES['three-nodes-crashes']);"
        "report = search.run(max_states=3000);"
        "print(report, search._codes[-1], sum(search._seen))"
    )
    outputs = [
        program_output(
            [sys.executable, "-c", script], cwd=ROOT, env={"PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)}
        )
        for seed in ("1", "4711")
    ]
    assert outputs[0] == outputs[1]
    assert "states=300" in outputs[0]


def test_quorums_are_the_smallest_sets_that_can_commit() -> None:
    assert quorums(voters(1, 2, 3)) == [(0, 1, 2), (0, 1), (0, 2), (1, 2)]
    assert quorums(voters(1, outgoing=(1, 2, 3))) == [(0, 1, 2), (0, 1), (0, 2)]
    assert quorums(voters(1, 2)) == [(0, 1)]


def test_ordinals() -> None:
    assert [ordinal(number) for number in (1, 2, 3, 4, 11, 22)] == [
        "1st",
        "2nd",
        "3rd",
        "4th",
        "11th",
        "22nd",
    ]
