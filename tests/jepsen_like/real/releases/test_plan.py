"""The generated releases cover every kind, and none of them needs approval."""

from random import Random
from typing import get_args

import pytest
from msgspec.structs import replace

from jepsen_like.real.releases.plan import Change, Method, Release, generate_steps


@pytest.mark.parametrize("seed", range(5))
def test_a_few_releases_have_every_change_and_every_method(seed: int) -> None:
    steps = list(generate_steps(Random(seed), nodes=3, count=13, kill=False))
    assert {change for step in steps for change in step.changes} == set(get_args(Change))
    assert {step.method for step in steps} == set(get_args(Method))


def test_kills_leave_the_releases_of_a_seed_as_they_are() -> None:
    clean, killed = (list(generate_steps(Random(1), nodes=3, count=20, kill=kill)) for kill in (False, True))
    assert all(step.kills for step in killed)
    assert [replace(step, kills=()) for step in killed] == clean


@pytest.mark.parametrize("nodes", [1, 3])
def test_each_release_changes_results_and_only_a_setting_needs_a_name(nodes: int) -> None:
    current, unnamed = Release(), set()
    for step in generate_steps(Random(2), nodes=nodes, count=100, kill=False):
        assert step.release.tariff != current.tariff
        assert len(set(step.release.marks) ^ set(current.marks)) == ("field" in step.changes)
        if step.release.name == current.name:
            unnamed.update(step.changes)
        if step.method != "canary":
            current = step.release
    assert unnamed == set(get_args(Change)) - {"setting"}


@pytest.mark.parametrize("nodes", [1, 3])
def test_clients_precede_a_removed_field_and_both_clients_meet_a_rename(nodes: int) -> None:
    history, seen = [Release()], set()
    for step in generate_steps(Random(3), nodes=nodes, count=100, kill=False):
        if set(history[-1].marks) - set(step.release.marks):
            assert step.clients == "first"
            seen.add("removal")
        else:
            assert (step.clients == "both") == ("rename" in step.changes)
        if step.goes_back:
            assert step.release == history[-2]
            assert step.release.renames != history[-1].renames
            seen.add(step.method)
        if step.method != "canary":
            history.append(step.release)
    assert seen >= {"removal", "rolling"}
