"""The decisions of `Deployer` and `Standby` that whole clusters rarely reach, on a mock of their replica."""

from itertools import product
from types import SimpleNamespace as Fake
from unittest.mock import AsyncMock, Mock, call, patch

import pytest
from msgspec.structs import replace

from jepsen_like.sim.notation import membership
from raftlog.core.constraints import Constraints
from raftlog.core.deployment import (
    CodeNotice,
    CodeReport,
    Crossing,
    Deployment,
    Evidence,
    Marked,
    Stage,
    Switch,
    encode_record,
    record_in,
)
from raftlog.core.entry import EntryKind
from raftlog.core.ids import EntryId
from raftlog.core.settings import Settings
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.deployer import Deployer
from raftlog.machine.code.stored_names import stored_names
from raftlog.node.state.standing import Standing, standings_of
from raftlog.node.state.table_space import TableSpace
from tests.raftlog.deploy.support import Till
from tests.support.codes import code_named

OWN, OTHER = code_named("Own", {}), code_named("Other", {})
BOTH = False, True


def deployer_with(code=OTHER, *, last=9, voters=3, number=2, leads=False, standing=None, restored_at=0):
    """Return the deployer and replica of node 1 in term 2, which began at entry 8. `code` is in force since entry 5."""
    members = replace(
        membership([f"voters=n1..n{voters}"]), versions=Versions(LEVEL), restored_at=restored_at
    )
    log = Fake(last=EntryId(2, last), durable=last, term_at=lambda index: 1 + (index >= 8))
    state = Fake(
        group=0, node=1, term=2, log=log, committed=last, membership=members, settings=Settings(), peers=()
    )
    raft = Mock(state=state, leads=leads, leader=1 if leads else 2, role=Fake(peers=[], transfer_target=None))
    state.constraints, state.snapshot = Constraints(), EntryId(1, 2)
    raft.constrain = lambda **changes: setattr(state, "constraints", replace(state.constraints, **changes))
    deployment = code and Deployment(code, 5, 100, number=number)
    gate = Fake(
        table_limit=0,
        code=OWN,
        may_run=OWN.may_run,
        checks_code=True,
        deployment=deployment,
        checks_digests_after=0,
    )
    applier = Fake(
        gate=gate, class_versions=Fake(newest=Till, version=1), group_list=Fake(changes=0), applied=log.last
    )
    applier.machine, applier.migrations = Till(), Fake(awaits_timers=False)
    context = Mock(clock=Fake(monotonic=int), started_at=200, codes=Mock(hosts_differ=False))
    context.codes.is_accepted.return_value = True
    context.codes.approved_losses.return_value = frozenset()
    context.wal.listed.policy.draining = ()
    context.start_background = lambda work: work.close() or context.task
    replica = Mock(raft=raft, applier=applier, context=context, applied=last, marks=Mock(surroundings=()))
    replica.standings, replica.may = standings_of(*(each is standing for each in Standing))
    replica.apply_queue.applied, replica.is_to_be_replaced, replica.marks.has_no_past = last, False, False
    replica.apply_queue.table_watch.size = 0
    replica.evidence.return_value, replica.why_fenced = Evidence(), ""
    replica.level_gate.is_closed = state.is_behind_gate = state.lost_whole_log = False
    replica.apply_queue.table_watch.size = 0
    context.wal.recovered.return_value, context.count_crossings = Fake(last=last), int
    owner = Mock(state=replica, proposals=replica, table_space=TableSpace(replica))
    deployer = Deployer(owner, context)
    if code is OTHER:
        deployer.stand_by(None, code, deployment)
    return deployer, replica


def report_of(deployer, replica, **notice) -> CodeReport:
    deployer.receive(2, CodeNotice(0, 2, deployer.deployment, **notice))
    deployer.run(0)
    return replica.context.send.call_args.args[0]


def test_a_standby_gives_up_the_state_at_once_and_ends_before_the_state_is_replaced():
    deployer, replica = deployer_with()
    assert (replica.abandon_proposals.called, replica.stand_by.called) == (True, True)
    with patch("asyncio.current_task"):
        deployer.stop_standing_by()
    assert replica.context.task.cancel.called


def test_only_a_new_history_begins_with_its_leaders_code():
    for last, restored_at in ((0, 0), (4, 4), (1, 0), (5, 4)):
        _, replica = deployer_with(None, last=last, restored_at=restored_at)
        assert bool(replica.raft.state.constraints.prepared_switch) == (last == restored_at)


def test_only_the_first_nodes_of_a_log_take_other_constants_for_their_hosts():
    for case in product((0, 9), (2, 3), BOTH, (0, 1), BOTH):
        last, voters, is_founder, further_switches, awaits_elsewhere = case
        deployer, replica = deployer_with(last=last, voters=voters, number=voters + further_switches)
        replica.marks.is_founder, replica.context.awaits_deployment.return_value = (
            is_founder,
            awaits_elsewhere,
        )
        is_first = not last and is_founder and not further_switches
        report = report_of(deployer, replica)
        assert report.may_differ == report.is_founder == (is_first and not awaits_elsewhere), case
        assert [*map(deployer.stands_by_for_deployment, (OWN, OTHER))] == [bool(last), False]
    deployer, replica = deployer_with(OWN, last=0)
    replica.context.awaits_deployment.return_value = False
    deployer.run(0)
    deployer.stand_by(None, OTHER, Deployment(OTHER, 6, 100))
    assert (report_of(deployer, replica).may_differ, deployer.stands_by_for_deployment(OWN)) == (False, True)


def test_a_node_from_before_a_deployment_does_not_undo_it():
    for case in product((50, 200), (1, 2), (0, 4), BOTH):
        started_at, number, restored_at, is_served = case
        deployer, replica = deployer_with(number=number, restored_at=restored_at)
        replica.context.started_at = started_at
        is_outdated = report_of(deployer, replica, is_served=is_served).stage is Stage.OUTDATED
        assert is_outdated == (not deployer.standby.may_prepare) == (case == (50, 2, 0, True))


@pytest.mark.parametrize("standing", [None, *Standing])
def test_a_replica_reports_and_holds_what_its_standing_implies(standing):
    for code, is_unchecked in product((None, OWN), BOTH):
        deployer, replica = deployer_with(code, standing=standing)
        replica.is_to_be_replaced, replica.marks.wants_record, replica.marks.own = False, False, None
        assert (deployer.accept(), bool(deployer.status.in_force)) == ([], bool(code))
        deployer.on_applied(entry_naming(code, 5))
        assert replica.replay.on_code_named.called == bool(code and replica.may.validate)
        deployer.set_unchecked(is_unchecked)
        assert replica.raft.state.constraints.holds_version == is_unchecked
        report, may = report_of(deployer, replica, is_served=False), replica.may
        assert report.has_state == (report.stage is Stage.RUNS) == may.apply
        assert report.code == (OWN if may.inspect else None)
        deployer._context.clock.monotonic = lambda: 60_000_000  # the introduction has ended
        assert deployer._own_report().code == (OWN if may.inspect and not code else None)
        assert deployer.holds_commands == (standing is Standing.RESTORING or not may.lead)
        assert bool(deployer.why_not_ready) == (standing is Standing.UNVERIFIED)
        is_held = is_unchecked or standing in (Standing.RESTORING, Standing.TAKING_OVER)
        assert replica.raft.state.constraints.holds_version == is_held


def test_a_standby_prepares_a_switch_only_for_the_mark_that_it_has_crossed():
    crossing = Crossing(EntryId(2, 9), OWN, Marked(9, 1, 2))
    for crossed, term in product((None, EntryId(2, 8), crossing.at), (1, 2)):
        deployer, replica = deployer_with()
        deployer.standby.crossed = crossed
        deployer.receive(2, CodeNotice(0, term, None, crossing))
        deployer.run(0)
        switch = crossing.at, deployer._switch_to(OWN, crossing)
        logged = record_in(Fake(kind=EntryKind.NO_OP, payload=switch[1]))
        assert (logged.marked, logged.code) == (crossing.marked, OWN)
        assert set(stored_names(Till)) <= set(logged.names)
        expected = switch if (crossed, term) == (crossing.at, 2) else None
        assert replica.raft.state.constraints == Constraints(holds_version=True, prepared_switch=expected)


def test_a_standby_claims_no_more_than_it_has_stored_and_prepared():
    for case in product((7, 9), (7, 9), (0, 1), (Stage.PREPARING, Stage.READY)):
        deployer, replica = deployer_with()
        state, listed, replica.applied = replica.raft.state, replica.context.wal.listed, 0
        state.committed, state.log.durable, listed.changes, deployer.standby.stage = case
        assert (deployer.has_whole_log, deployer.knows_cluster_to) == (False, 0)
        report_of(deployer, replica, listed=(8, 1), stage=Stage.READY)
        assert deployer.has_whole_log == (state.committed == state.log.durable == 9), case
        assert deployer.knows_cluster_to == min(8, state.committed) * listed.changes, case
        assert deployer.is_serving_by_proxy == (not deployer.why_not_ready) == (Stage.READY in case), case
        deployer.standby.stage = Stage.FAILED
        assert not deployer.is_serving_by_proxy


def test_no_standby_replaces_the_last_voter_that_has_the_state():
    for case in product((Stage.PREPARING, Stage.READY, Stage.OUTDATED), BOTH, BOTH, BOTH):
        stage, has_state, peer_has_state, is_peer_silent = case
        deployer, replica = deployer_with(OWN, leads=True)
        state, replica.applied = replica.raft.state, 7
        *voters, new = state.membership.members
        state.membership = replace(
            state.membership, voters=(1, 2), learners=(3,), members=(*voters, replace(new, replaces=1))
        )
        replica.raft.role.peers = [Fake(id=2, silent=is_peer_silent)]
        deployer.receive(2, CodeReport(0, 2, has_state=peer_has_state))
        deployer.receive(3, CodeReport(0, 2, OTHER, stage, has_state))
        deployer.run(0)
        is_safe = stage is not Stage.PREPARING and (has_state or (peer_has_state and not is_peer_silent))
        assert state.constraints.promotable_standbys == ({3} if is_safe else set()), case


@pytest.mark.parametrize("applied, switch_index", [(7, 0), (8, 9), (9, 9)])
def test_a_leader_decides_only_after_applying_every_entry_that_may_be_a_switch(applied, switch_index):
    deployer, replica = deployer_with(OWN, leads=True)
    deployer.switching, replica.applied = Mock(term=2, crossing=None, switch_index=switch_index), applied - 1
    assert deployer.holds_commands == (applied == 7)
    replica.applied, replica.applier.gate.checks_digests_after = applied, 5  # after `raftlog accept`
    deployer.run(0)
    steps = deployer.switching.run, deployer.switching.append_switch, replica.marks.lead
    assert {step.called for step in steps} == {applied == 9}
    deployer.switching.run = lambda *_: setattr(deployer.switching, "switch_index", 10)
    deployer.run(0)
    assert deployer.switching.append_switch.call_count == (applied == 9), "that would undo the new switch"


def test_a_crossing_needs_recent_reports_and_ends_with_its_leadership():
    for term, now, is_reelected in product((1, 2), (0, 60_000_000), BOTH):
        deployer, replica = deployer_with(OWN, leads=True)
        raft = replica.raft
        for node in (2, 3):
            deployer.receive(node, CodeReport(0, term, OTHER, Stage.READY))
        deployer.run(now)
        assert deployer.holds_commands == (not replica.marks.lead.called) == ((term, now) == (2, 0))
        raft.leads, raft.state.term, switching = is_reelected, 2 + is_reelected, deployer.switching
        deployer.run(now)
        assert (raft.state.constraints.holds_log, deployer.switching is switching) == (False, False)


def test_the_report_of_a_removed_voter_stops_counting_at_once():
    deployer, replica = deployer_with(OWN, leads=True, voters=4)
    deployer.switching, state = Mock(term=2, crossing=None, switch_index=0), replica.raft.state
    for node in (3, 4):
        deployer.receive(node, CodeReport(0, 2, OTHER, Stage.PREPARING))
    state.membership = replace(state.membership, voters=(1, 2, 3), members=state.membership.members[:3])
    deployer.run(0)
    _, reports, *_ = deployer.switching.run.call_args.args
    assert reports.keys() == {1, 3}


def entry_naming(code, index):
    return Fake(
        kind=EntryKind.NO_OP, index=index, payload=encode_record(Switch(None, (), code)) if code else b""
    )


async def test_the_own_class_gets_only_the_state_right_before_its_switch():
    base = Fake(meta=Fake(last=EntryId(1, 6)))
    for code, superseded_at, crossed_at in product((None, OTHER, OWN), (6, 7), (5, 6)):
        deployer, replica = deployer_with()
        standby, state = deployer.standby, Fake(at=EntryId(1, crossed_at), machine=Till())
        standby._base, standby._own_turn_after, standby._crossed_state = base, superseded_at, state
        replica.raft.state.log.recent = Mock(return_value=[entry_naming(code, 7)])
        is_due = (code, superseded_at) == (OWN, 6)
        assert await standby._take_own_turn() == is_due
        assert replica.take_over.mock_calls == [call(base, state if crossed_at == 6 else None)] * is_due
        # A helper applies everything before the next such switch.
        entries = [entry_naming(each, index) for index, each in enumerate((OWN, None, code), 7)]
        replay = Mock(next_code=None, apply=AsyncMock())
        await standby._apply_up_to_own_turn(replay, entries)
        expected = (entries[:2], OWN) if code is OWN else (entries, None)
        assert (replay.apply.call_args.args[0], replay.next_code) == expected


async def test_a_standby_ignores_other_crossings_and_older_or_uncommitted_switches():
    deployer, replica = deployer_with()
    standby, at = deployer.standby, EntryId(2, 9)
    for stage, code, is_orphaned in product((Stage.PREPARING, Stage.READY, Stage.FAILED), (OWN, OTHER), BOTH):
        standby.stage, standby.crossing = stage, Crossing(at, code, Marked(9), is_orphaned=is_orphaned)
        takes_part = stage is Stage.READY or (stage is Stage.PREPARING and is_orphaned)
        assert standby._is_asked_to_cross == (takes_part and code is OWN)
    assert not await standby._agrees_with_leader(Crossing(EntryId(2, 8), OWN), Fake(marked=Marked(8)))
    for since in (7, 6):
        standby.learn(Deployment(OTHER, since, 0))
    replica.raft.state.committed = 8
    assert (standby.deployment.since, standby._searchable) == (7, 8)


def test_a_standby_with_a_long_log_asks_for_a_snapshot_that_it_can_get():
    for why_no_state, is_served in product(("", "no sources"), BOTH):
        deployer, replica = deployer_with()
        deployer.standby.why_no_state, deployer.standby.stage = why_no_state, Stage.READY
        report_of(deployer, replica, is_served=is_served)
        raft, asks = replica.raft, bool(why_no_state or is_served)
        assert (raft.request_snapshot.called, raft.cancel_snapshot_request.called) == (asks, not asks)
