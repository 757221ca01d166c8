"""The minimum and the verdicts of `bench.scale.rebalancing`."""

import pytest
from msgspec.structs import replace

from bench.scale.rebalancing import Call, Phase, necessary_copies
from jepsen_like.check import Verdict

AT_THE_LIMITS = Phase(
    name="lose 1",
    seconds=20,
    linearizable=Verdict.VALID,
    calls=1,
    failed_calls=0,
    longest_calls=[Call(3.0, 0, "read", 0, "ok")],
    cpu_pressure=None,
    copied_replicas=9,
    necessary_replicas=6,
    sent_bytes=900,
    necessary_bytes=600,
    min_voters=3,
    replicas_by_node={"n1": 7, "n2": 8, "n3": 7, "n4": 7, "n5": 7},
)


@pytest.mark.parametrize(
    "replicas, copies",
    [([12] * 3, 0), ([12, 0] * 3, 18), ([6] * 5, 6), ([7, 7, 8, 7], 7), ([9] * 4 + [0], 7)],
)
def test_the_necessary_copies(replicas, copies) -> None:
    assert necessary_copies(replicas) == copies


@pytest.mark.parametrize(
    "change",
    [
        {"linearizable": Verdict.UNKNOWN},
        {"calls": 0},
        {"failed_calls": 1},
        {"longest_calls": [Call(3.01, 0, "read", 0, "ok")]},
        {"copied_replicas": 10},
        {"sent_bytes": 901},
        {"sent_bytes": 0},
        {"min_voters": 2},
        {"replicas_by_node": {"n1": 10, "n2": 8, "n3": 9, "n4": 9}},
    ],
)
def test_a_phase_fails_beyond_any_limit(change) -> None:
    assert not list(AT_THE_LIMITS.problems())
    assert len(list(replace(AT_THE_LIMITS, **change).problems())) == 1
