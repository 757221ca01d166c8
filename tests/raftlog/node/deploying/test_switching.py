"""Which voters count together for a new code."""

import pytest
from msgspec.structs import replace

from raftlog.core.deployment import CodeReport, Stage
from raftlog.core.membership import Member, Membership
from raftlog.node.deploying.switching import choose_code
from tests.support.codes import code_named

QUORUM = Membership.of_voters([Member(id, f"n{id}", f"n{id}:1", f"n{id}:1") for id in (1, 2, 3)]).quorum
IN_FORCE = code_named("Old", settings=0)


def choose(*codes, in_force=IN_FORCE, **fields):
    reports = {
        node: CodeReport(0, 1, code, **{"stage": Stage.READY, **fields})
        for node, code in enumerate(codes, 1)
        if code is not None
    }
    return choose_code(in_force, reports, QUORUM)


def test_the_code_of_most_voters_is_chosen():
    new, other = code_named("New", settings=0), code_named("Other", settings=0)
    assert choose(other, new, new) == (new, [2, 3])


@pytest.mark.parametrize("stage", [Stage.PREPARING, Stage.FAILED, Stage.RUNS])
def test_only_prepared_voters_offer_their_code(stage):
    assert choose(*[code_named("New")] * 3, stage=stage) is None


def test_a_learner_does_not_count():
    assert choose(None, None, None, code_named("New")) is None


def test_a_constant_that_was_shared_must_be_equal():
    assert len(choose(code_named("New", settings=1), code_named("New", settings=2)).voters) == 1


@pytest.mark.parametrize(
    "count, options",
    [
        (2, {"in_force": replace(IN_FORCE, per_host=("settings",))}),
        (2, {"in_force": code_named("Old")}),
        (2, {"may_differ": True}),
        (3, {}),
    ],
    ids=["known", "a new module", "the operator's word", "no two are equal"],
)
def test_constants_of_hosts_may_differ(count, options):
    codes = [code_named("New", settings=number + 1) for number in range(count)]
    chosen = choose(*codes, **options)
    assert len(chosen.voters) == count
    assert all(code.may_run(chosen.code) for code in codes)
    assert not code_named("Other", settings=1).may_run(chosen.code)
