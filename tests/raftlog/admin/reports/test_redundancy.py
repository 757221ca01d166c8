"""`Redundancy` against a model that tries every majority, and its sentences."""

from itertools import combinations
from random import Random

import pytest

from raftlog.admin import StatusReply
from raftlog.admin.reports.redundancy import NoSuchNode, Redundancy
from tests.raftlog.admin.statuses import answers_of

NODES = range(1, 6)


@pytest.mark.parametrize("seed", range(3))
def test_a_node_may_stop_exactly_if_each_of_its_groups_keeps_every_majority(seed):
    random = Random(seed)
    for _ in range(100):
        groups = [(list(NODES), [])] + [
            (
                random.sample(NODES, random.choice((1, 3, 3, 4, 5))),
                random.sample(NODES, random.choice((0, 0, 3))),
            )
            for _ in range(random.randint(0, 3))
        ]
        down = random.sample(NODES, random.choice((0, 0, 1, 2)))
        lagging = {(random.randrange(len(groups)), random.choice(NODES)): "is catching up"}
        redundancy = Redundancy(answers_of(groups, down=down, uncounted=lagging))
        for stopped in (*combinations(NODES, 1), *combinations(NODES, 2)):
            expected = {
                f"g{group}"
                for group, sets in enumerate(groups)
                if {*sets[0], *sets[1]} & {*stopped}
                for voters in filter(None, sets)
                if 2 * sum(v not in (*down, *stopped) and (group, v) not in lagging for v in voters)
                <= len(voters)
            }
            verdict = redundancy.may_stop(*(f"n{node}" for node in stopped))
            assert set(verdict.at_risk) == expected, (groups, down, lagging, stopped)
            assert verdict.may_stop == (not expected)
        assert redundancy.may_stop().may_stop == all(redundancy.verdicts_by_name().values())


THREE = [([1, 2, 3], []), ([1, 2, 3], [])]


@pytest.mark.parametrize(
    "faults, reason",
    [
        ({"down": [3]}, "n3 does not respond (all state machines)"),
        ({"uncounted": {(1, 3): "is fenced"}}, "n3 is fenced (state machine g1)"),
        ({"silent": [(1, 3)]}, "n3 has no contact with the leader (state machine g1)"),
    ],
)
def test_the_verdict_names_the_replica_that_is_missing(faults, reason):
    redundancy = Redundancy(answers_of(THREE, **faults))
    assert str(redundancy.may_stop("n2")) == f"do not stop n2 now: no majority would be left, since {reason}"
    assert str(redundancy.may_stop()) == f"do not stop n1, n2 now: no majority would be left, since {reason}"
    assert not redundancy.may_stop("n2").is_permanent
    assert redundancy.may_stop("n3").may_stop
    assert (redundancy.spare, redundancy.why_incomplete()) == (0, reason)


def test_the_leader_must_not_stop_while_its_followers_have_no_connection():
    answers = answers_of(THREE)
    answers["host:3"].disconnected.append(2)
    redundancy = Redundancy(answers)
    assert redundancy.verdicts_by_name() == {"n1": False, "n2": True, "n3": True}
    assert "n2 and n3 have no connection" in redundancy.may_stop().reason
    assert not redundancy.may_stop("n1").is_permanent
    assert (redundancy.spare, redundancy.missing_replicas) == (0, 2)


def test_a_node_may_stop_exactly_if_a_majority_of_the_others_reach_each_other():
    links = list(combinations(NODES[1:], 2))
    for broken in (set(some) for count in range(len(links) + 1) for some in combinations(links, count)):
        answers = answers_of([(list(NODES), [])])
        for one, other in broken:
            answers[f"host:{one}"].disconnected.append(other)
        for node in NODES:
            majorities = combinations(sorted({*NODES} - {node}), 3)
            expected = any(broken.isdisjoint(combinations(voters, 2)) for voters in majorities)
            assert Redundancy(answers).may_stop(f"n{node}").may_stop == expected, (broken, node)


def test_an_empty_node_does_not_stand_in_for_the_member_of_its_name():
    answers = answers_of(THREE)
    answers["host:3"] = StatusReply(node_id=9, name="n3", client_address="host:3")
    assert "the former n3 is not replaced yet" in Redundancy(answers).may_stop("host:2").reason
    assert Redundancy(answers).may_stop("n3").may_stop


def test_waiting_does_not_help_a_group_of_two():
    verdict = Redundancy(answers_of([([1, 2, 3], []), ([1, 2], [])])).may_stop("n1")
    assert verdict.is_permanent
    assert verdict.at_risk == {"g1": "no majority would be left, only 1 of 2 voters"}


def test_waiting_helps_a_group_of_two_that_is_to_have_three_replicas():
    answers = answers_of([([1, 2, 3], []), ([1, 2], [])])
    for reply in answers.values():
        reply.machines[1].replicas = 3
    verdict = Redundancy(answers).may_stop("n1")
    assert (verdict.may_stop, verdict.is_permanent) == (False, False)


def test_nothing_may_stop_without_a_response_and_unknown_names_are_rejected():
    assert "none of the nodes responds" in Redundancy(answers_of(THREE, down=NODES)).may_stop("n1").reason
    with pytest.raises(NoSuchNode, match="name one of n1, n2, n3"):
        Redundancy(answers_of(THREE)).may_stop("n4")


@pytest.mark.parametrize("down, may_stop", [([], True), ([3], False)])
def test_the_target_of_a_move_must_stay_if_the_next_voters_need_it(down, may_stop):
    answers = answers_of([(list(NODES), []), ([1, 2, 3], [])], down=down)
    for reply in answers.values():
        if isinstance(reply, StatusReply):
            reply.machines[1].wanted.extend([2, 3, 4])
    redundancy = Redundancy(answers)
    assert redundancy.may_stop("n4").may_stop == may_stop
    assert not redundancy.may_stop("n4").is_permanent
    assert ("n4" in redundancy.may_stop().nodes) != may_stop
    assert redundancy.may_stop("n5").may_stop
