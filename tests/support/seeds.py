"""`few` and `sampled`, which split the seeds or cases of a parametrized test by the suite that runs them."""

import pytest


def few(cases, quick, *, sample=None):
    """Return pytest parameters for `cases`, marking all except the first `quick` as slow.

    Cases after the first `sample` are left to `make accept`. Integer cases get ids such as `seed0007`, so that
    `-k seed0007` selects one.
    """

    def marks(place):
        if sample is not None and place >= sample:
            return [pytest.mark.accept]
        return [pytest.mark.slow] if place >= quick else []

    return [
        pytest.param(
            case,
            id=f"seed{case:04d}" if isinstance(case, int) else None,
            marks=marks(place),
        )
        for place, case in enumerate(cases)
    ]


def sampled(cases, sample):
    """Return pytest parameters for `cases`, leaving those that are not in `sample` to `make accept`."""
    assert all(case in cases for case in sample), "the sample has an unknown case"
    return [case if case in sample else pytest.param(case, marks=pytest.mark.accept) for case in cases]
