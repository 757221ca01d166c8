"""Whose replay may cross, checked against what random nodes have really seen."""

from collections import Counter
from random import Random

import pytest

from raftlog.core.deployment import CodeReport, Evidence, Stage
from raftlog.deploy.evidence import (
    acknowledged_to,
    best_witness,
    can_do_without_helper,
    is_complete,
    judge_replay,
)

VOTERS, LAST = (1, 2, 3, 4), 6


def random_report(random):
    """Return the report of a standby whose helper has failed, or has verified at least what the node knows."""
    state, results = sorted(random.choices(range(LAST + 1), k=2))
    logged, has_state = random.choice((0, 0, 3)), random.random() < 0.7
    verified = (max(results, logged), max(state, logged)) if has_state else (0, 0)
    evidence = Evidence(results, state, random.random() < 0.8, *verified, is_exact=random.random() < 0.2)
    lacks_code = not has_state and random.random() < 0.5
    return CodeReport(0, 1, None, Stage.READY, has_state, lacks_code=lacks_code, evidence=evidence)


def test_no_replay_crosses_past_a_node_that_knows_more():
    outcomes = Counter()
    for seed in range(3000):
        random = Random(seed)
        reports = {node: random_report(random) for node in random.sample(range(1, 6), random.randint(3, 5))}
        if (leader := next((n for n in VOTERS if n in reports and reports[n].has_state), None)) is None:
            continue
        # Leadership moves to better replays, and comes to rest.
        leaders = [leader]
        while (verdict := judge_replay(leader, reports, VOTERS, LAST)).successors:
            leaders.append(leader := random.choice(verdict.successors))
            assert (reports[leader].has_state, leader in VOTERS, leaders.count(leader)) == (True, True, 1), (
                seed
            )
        own = reports[leader].evidence
        for node, report in reports.items():
            other = report.evidence
            knows_results = other.results_known_to > own.results_verified_to
            knows_more = knows_results or other.state_known_to > own.state_verified_to
            assert not (knows_results and report.has_state and node in VOTERS), seed
            assert (node in verdict.confirmers) == (knows_more and report.has_state), seed
            contradicts = (knows_results and not own.is_exact) if report.lacks_code else knows_more
            assert (node in verdict.objectors) == (contradicts and not report.has_state), seed
        is_in_doubt = own.results_verified_to < LAST and not own.is_exact
        assert list(verdict.absent) == [node for node in VOTERS if is_in_doubt and node not in reports], seed
        outcomes[len(leaders) > 1, *map(bool, verdict[1:])] += 1
    assert len(outcomes) >= 14


def test_only_clean_stops_of_all_voters_limit_what_was_acknowledged():
    reports = {node: CodeReport(0, 1, evidence=Evidence(node, is_complete=node < 3)) for node in (1, 2, 3)}
    reports[4] = CodeReport(0, 1)  # of an earlier release
    assert acknowledged_to(reports) == 3
    assert [is_complete(reports, (1, 2, last)) for last in (2, 3, 4, 5)] == [True, False, False, False]


@pytest.mark.parametrize(
    "snapshot, stage, expected",
    [(20, Stage.READY, True), (19, Stage.READY, False), (20, Stage.FAILED, False)],
)
def test_a_later_snapshot_settles_the_doubt_of_nodes_whose_replays_have_differed(snapshot, stage, expected):
    stopped = Evidence(snapshot, snapshot, results_verified_to=snapshot, state_verified_to=snapshot)
    returned = CodeReport(0, 1, stage=stage, has_state=False, lacks_code=True, evidence=stopped)
    differed = CodeReport(0, 1, stage=Stage.PREPARING, has_state=False, evidence=Evidence(20, 20))
    assert can_do_without_helper([differed, returned]) is expected
    assert not can_do_without_helper([differed])
    assert not can_do_without_helper([])


def test_the_best_witness_is_a_voter_although_a_learner_knows_more():
    reports = {node: CodeReport(0, 1, evidence=Evidence(results_known_to=node)) for node in (1, 2, 5)}
    assert best_witness(reports, VOTERS) == 2
