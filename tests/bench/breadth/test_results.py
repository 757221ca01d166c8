"""How the series of two checkouts become figures."""

from bench.breadth.meter import Series
from bench.breadth.results import Figure, figures_of
from bench.harness.ranges import Range


def by_name(*series):
    return {each.name: each for each in series}


def test_ratios_are_paired_by_round_and_a_feature_that_the_other_checkout_lacks_has_none():
    here = by_name(Series("old", "µs", [1, 10, 4]), Series("new", "µs", [3, 20, 40], "old", [1, 2, 3]))
    there = by_name(Series("old", "µs", [2, 40, 4]), Series("removed", "µs", [1, 1, 1]))
    assert figures_of(here, there) == {
        "old": Figure("µs", 4, there=4, to_there=Range(0.5, 0.25, 1)),
        "new": Figure("µs", 20, client=2, baseline="old", to_baseline=3),
    }
