"""What a leader does about random reports."""

from collections import Counter
from itertools import product
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from raftlog.core.deployment import MARK, CodeReport, Crossing, Deployment, Evidence, Marked, Stage
from raftlog.core.ids import EntryId
from raftlog.deploy.switching import MIN_CROSSING_TIME, Switching
from tests.support.codes import code_named
from tests.support.fake_leader import FakeLeader

IN_FORCE = code_named("Old", settings=0)
NEW, OTHER = code_named("New", settings=0), code_named("Other", settings=0)
DEPLOYMENT = Deployment(IN_FORCE, 1, 0)


CONTEXT = Mock(clock=Mock(monotonic=int), schedule_full_run=int)


def switching_of(leader):
    marks = SimpleNamespace(append_mark=lambda now: leader.propose_no_op(MARK, now).id)
    replica = SimpleNamespace(raft=leader, marks=marks, context=CONTEXT, snapshot_for_crossing=id, applied=9)
    return Switching(replica, lambda *switch: switch, lambda *event: None, int)


def having(reports, **fields):
    return {
        node for node, each in reports.items() if all(getattr(each, name) == fields[name] for name in fields)
    }


def random_report(random, at, has_state):
    earlier = EntryId(at.term, at.index - 1)
    marked = random.choice((None, Marked(at.index, random.getrandbits(32)), Marked(earlier.index)))
    if random.random() < 0.15:
        return CodeReport(0, 2, None, Stage.RUNS if has_state else Stage.FAILED, has_state, marked=marked)
    code = random.choice([NEW] * 10 + [OTHER, IN_FORCE])
    stage = random.choice([Stage.READY] * 4 + [Stage.OUTDATED] * 2 + [Stage.PREPARING, Stage.FAILED])
    outcome = {random.choice(("crossed", "crossed", "cannot_cross")): random.choice((at, at, earlier))}
    lacks_code = not has_state and random.random() < 0.7
    evidence = Evidence(is_exact=True)  # test_evidence.py has the other cases
    return CodeReport(
        0, 2, code, stage, has_state, marked=marked, lacks_code=lacks_code, evidence=evidence, **outcome
    )


def counted(reports, nodes):
    """Return the reports of `nodes`. Where only helpers have the state, a node without a state is outdated."""
    only_helpers = reports[1].has_state and not having(reports, stage=Stage.RUNS)
    late = having(reports, has_state=False) - having(reports, stage=Stage.FAILED) if only_helpers else ()
    return {
        n: replace(reports[n], stage=Stage.OUTDATED) if n in late else reports[n] for n in nodes & {*reports}
    }


def due_crossing(leader, reports):
    """Return the crossing that must begin, if any, and the voters that take part."""
    own, votes = reports[1], {node: each for node, each in reports.items() if node in leader.voters}
    if has_heard_all := leader.voters <= {*votes, *leader.silent}:
        votes = counted(reports, leader.voters)
    is_orphaned = has_heard_all and not having(votes, has_state=True)
    ready = (
        votes.keys() - having(votes, stage=Stage.FAILED) if is_orphaned else having(votes, stage=Stage.READY)
    )
    is_best = own.stage is Stage.RUNS or (has_heard_all and not having(votes, stage=Stage.RUNS))
    may_begin = is_orphaned or (is_best and own.has_state and own.code != IN_FORCE)
    known_to = None if own.stage is Stage.RUNS else 0
    for code in (NEW, OTHER) if own.stage is Stage.RUNS else (NEW, OTHER, IN_FORCE):
        voters = having(votes, code=code) & (ready | having(votes, stage=Stage.OUTDATED))
        if may_begin and voters & ready and leader.is_quorum(voters) and not leader.state.membership.joint:
            witness = None if known_to is None else 1
            return Crossing(leader.last, code, None, False, is_orphaned, known_to, witness), voters
    return None, set()


def due_step(leader, crossing, voters, reports, now):
    """Return the next step of a crossing that began at time 0."""
    votes = counted(reports, voters)
    crossed, outdated = having(votes, crossed=crossing.at), having(votes, stage=Stage.OUTDATED)
    able = (
        having(votes, code=crossing.code)
        - having(votes, cannot_cross=crossing.at)
        - having(votes, stage=Stage.FAILED)
    )
    own = reports[1]
    has_new_digests = own.marked and own.marked.index == crossing.at.index and not crossing.marked
    if has_new_digests and own.stage is not Stage.RUNS and not crossing.is_orphaned:
        if having(reports, stage=Stage.RUNS) & {*leader.state.membership.voters}:
            return "abandon"
    if crossing.is_orphaned:
        supporters, is_valid = set(votes), not having(reports, has_state=True) & {1, *leader.voters}
    else:
        supporters, is_valid, able = outdated, reports[1].has_state, able - outdated
    if crossed and leader.is_quorum(crossed | supporters):
        return "switch" if 1 in crossed else "transfer"
    is_late = now >= MIN_CROSSING_TIME and having(reports, stage=Stage.RUNS)
    return "wait" if able and leader.is_quorum(able | supporters) and is_valid and not is_late else "abandon"


def test_crossings_agree_with_a_model():
    steps = Counter()
    for seed in range(2000):
        leader = FakeLeader(random := Random(seed))
        switching, share = switching_of(leader), random.choice((0.1, 0.9))
        nodes = 1, *random.sample(range(2, 7), random.randint(3, 5))
        reports = {node: random_report(random, leader.last, random.random() < share) for node in nodes}
        switching.run(DEPLOYMENT, reports, {}, now := 0)
        crossing, voters = due_crossing(leader, reports)
        assert (switching.crossing, leader.holds_log) == (crossing, crossing is not None), seed
        if crossing is None and not leader.state.membership.joint:
            better = (
                having(reports, stage=Stage.RUNS) if reports[1].has_state else having(reports, has_state=True)
            )
            successors = set() if 1 in better else better & leader.voters
            assert (len(leader.actions), {*leader.actions} - successors) == (bool(successors), set()), seed
        step = ""
        while leader.holds_log:
            leader.actions, now = [], now + MIN_CROSSING_TIME // 4
            reports.pop(random.randint(2, 20), None)
            for node in random.sample(nodes, 2):
                reports[node] = random_report(random, crossing.at, random.random() < share)
            leader.role.transfer_target = 2  # the successor may already have appended the switch
            switching.run(DEPLOYMENT, reports, {}, now)
            assert (leader.holds_log, leader.actions) == (True, []), seed
            leader.role.transfer_target = None
            step = "abandon" if step == "transfer" else due_step(leader, crossing, voters, reports, now)
            steps[step, crossing.is_orphaned] += 1
            switching.run(DEPLOYMENT, reports, {}, now)
            own = reports[1].marked
            crossing = replace(crossing, marked=own if own and own.index == crossing.at.index else None)
            expected = (crossing, True) if step in ("wait", "transfer") else (None, False)
            assert (switching.crossing, leader.holds_log) == expected, seed
            if step == "transfer":
                assert leader.actions.pop() in voters & having(reports, crossed=crossing.at), seed
            assert leader.actions == [(crossing.code, crossing)] * (step == "switch"), seed
            assert switching.switch_index == (crossing.at.index + 1) * (step == "switch"), seed
        if step == "abandon":  # the old code gets time to serve
            switching.run(DEPLOYMENT, reports | {1: CodeReport(0, 2)}, {}, now)
            assert not leader.actions, seed
    assert len(steps) == 8


def test_the_first_code_needs_all_members_or_later_a_quorum_and_no_dissent():
    for seed in range(300):
        leader = FakeLeader(random := Random(seed))
        codes = random.choices((NEW, None, OTHER), (12, 5, 1), k=6)
        reports = {node: CodeReport(0, 2, code) for node, code in enumerate(codes, 1)}
        switching_of(leader).run(None, reports, {}, now := random.choice((0, 60_000_000)))
        alike = having(reports, code=NEW)
        is_due = 1 in alike and OTHER not in codes and (leader.is_quorum(alike) if now else len(alike) == 6)
        assert leader.actions == [(NEW, None)] * is_due, seed


def test_only_a_leader_that_runs_the_code_admits_the_constants_of_a_host():
    local = code_named("Old", settings=1)
    for case in product((Stage.RUNS, Stage.READY), (local, IN_FORCE, NEW, None), (True, False)):
        (stage, code, may_differ), leader = case, FakeLeader(Random(0))
        reports = {
            1: CodeReport(0, 2, stage=stage),
            2: CodeReport(0, 2, code, Stage.READY, may_differ=may_differ),
        }
        switching_of(leader).run(DEPLOYMENT, reports, {}, 0)
        switch = replace(IN_FORCE, per_host=("settings",)), None
        assert leader.actions == [switch] * (case == (Stage.RUNS, local, True)), case


def leader_after(*voters):
    """Return a leader whose log has these sets of voters, at the indexes 0, 4 and so on. Other nodes are learners."""
    leader = FakeLeader(Random(0))
    memberships = [
        replace(leader.state.membership, voters=each, outgoing=(), learners=tuple({*range(1, 7)} - {*each}))
        for each in voters
    ]
    leader.state.memberships = [
        SimpleNamespace(index=4 * at, membership=each) for at, each in enumerate(memberships)
    ]
    leader.state.membership, leader.role.peers = memberships[-1], []
    return leader


def standby_report(code=NEW, **evidence):
    return CodeReport(0, 2, code, Stage.READY, evidence=Evidence(**evidence))


def step_with_digests(switching, reports, marks):
    """Report the digests of some nodes' helpers, and return the digests that the leader publishes."""
    marked = {node: replace(reports[node], marked=each) for node, each in marks.items()}
    switching.run(DEPLOYMENT, reports | marked, {}, 0)
    return switching.crossing.marked


@pytest.mark.parametrize("reason", ["it knows a later state", "it stands in for an absent voter"])
def test_a_replay_waits_for_the_slow_helper_that_must_confirm_it(reason):
    switching = switching_of(leader := leader_after((1, 2, 3)))
    if reason == "it knows a later state":
        reports = {1: standby_report(is_exact=True), 2: standby_report(state_known_to=5)}
    else:
        reports = {node: standby_report(code_named("Old", settings=node)) for node in (1, 2)}
    switching.run(DEPLOYMENT, reports, {}, 0)
    own = Marked(leader.last.index, 7, 7)
    assert step_with_digests(switching, reports, {1: own}) is None
    assert step_with_digests(switching, reports, {1: own, 2: replace(own, index=own.index - 1)}) is None
    assert step_with_digests(switching, reports, {1: own, 2: own}) == own


@pytest.mark.parametrize("verified_to, begins", [(3, False), (4, True)])
def test_a_removed_voter_holds_up_only_a_replay_that_is_unverified_before_its_removal(verified_to, begins):
    switching = switching_of(leader_after((1, 2, 3, 4), (1, 2, 3)))
    reports = {node: standby_report(results_verified_to=verified_to) for node in (1, 2, 3)}
    switching.run(DEPLOYMENT, reports, {}, 0)
    assert (switching.crossing is not None, "may have acknowledged" in switching.doubt) == (
        begins,
        not begins,
    )


@pytest.mark.parametrize("known_to, is_complete", [(3, False), (4, True)])
def test_clean_stops_limit_what_was_acknowledged_only_after_the_last_removal(known_to, is_complete):
    switching = switching_of(leader_after((1, 2, 3, 4), (1, 2, 3)))
    report = standby_report(results_known_to=known_to, results_verified_to=9, is_complete=True)
    switching.run(DEPLOYMENT, dict.fromkeys((1, 2, 3), report), {}, 0)
    assert switching.crossing.is_complete == is_complete


@pytest.mark.parametrize("ready, begins", [((2, 4, 5), False), ((2, 3), True)])
def test_former_voters_neither_count_for_new_code_nor_block_it(ready, begins):
    switching = switching_of(leader_after((1, 2, 3, 4, 5), (1, 2, 3)))
    switching.run(DEPLOYMENT, {1: CodeReport(0, 2)} | dict.fromkeys(ready, standby_report()), {}, 0)
    assert (switching.crossing is not None) == begins


@pytest.mark.parametrize("heirs, begins", [({1}, True), ({1, 3}, False)])
def test_outgoing_voters_support_new_code_only_if_no_remaining_voter_runs_the_old_code(heirs, begins):
    state = (leader := leader_after((2, 3, 4))).state
    state.membership = replace(state.membership, outgoing=(1,), learners=(5, 6))
    state.constraints = replace(state.constraints, heirs=frozenset(heirs))
    switching = switching_of(leader)
    switching.run(DEPLOYMENT, {1: CodeReport(0, 2), 2: standby_report(), 4: standby_report()}, {}, 0)
    assert (switching.crossing is not None) == begins
