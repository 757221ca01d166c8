"""Every use of a replica's state obeys its standing."""

import asyncio
from unittest.mock import Mock, patch

import pytest

from raftlog import Kind, encode_call
from raftlog.core.membership_change import AddLearner
from raftlog.core.roles.follower import Follower
from raftlog.machine.applying.applier import Applier
from raftlog.machine.event import BEGINNING
from raftlog.node.state.marks import Marks
from raftlog.node.state.replay_check import ReplayCheck
from raftlog.node.state.standing import Standing
from tests.raftlog.deploy.support import Paid, Till, own_fees, pay, till_test
from tests.support.cluster import as_member, call, client_of, leader_of, node_of
from tests.support.polling import until


@till_test(non_members=1)
async def test_nothing_leaves_a_replica_whose_replay_is_unverified(world):
    await pay(world, 2)
    await until(lambda: all(own_fees(host) == [1, 1] for host in world.founders))
    new = world.hosts[-1]
    await new.bootstrap(world.membership)
    await new.start()
    state = node_of(new).replica(0).state
    state.applier.machine.fee = 7
    saved = state.snapshot_schedule.capture_checkpoint = Mock()
    at_checkpoint = property(lambda applier: applier is state.applier and bool(applier.machine.fees))
    # Neither a record nor a comparison ends the doubt.
    with (
        patch.object(Marks, "lead"),
        patch.object(Follower, "_compare"),
        patch.object(Applier, "is_at_checkpoint", at_checkpoint),
    ):
        change = [AddLearner(as_member(new))]
        await node_of(leader_of(world)).request(0, lambda raft, now: raft.propose_membership(change, now))
        await until(lambda: own_fees(new) == [7, 7])
        assert state.standings == {Standing.UNVERIFIED}
        state.snapshot_schedule.request()
        async with client_of(world, "subscriber", [new]) as client:
            subscription = client.subscribe(Paid, start=BEGINNING)
            while not (events := (await subscription.batch()).events):
                pass
            await subscription.close()
        assert events[0] == Paid(1)
        assert node_of(new).query(0, 1, encode_call(Till.read)).kind is Kind.FAILED
        await asyncio.sleep(2)
        assert not saved.called
        assert node_of(new).newest_snapshot(0) is None
        await new.stop()
    await new.start()  # with the right fee
    await until(lambda: node_of(new).serving)
    assert own_fees(new) == [1, 1]


@pytest.mark.parametrize("nodes", [1, 3])
def test_an_unverified_leader_fires_its_timers_only_afterwards(nodes):
    @till_test(nodes=nodes)
    async def scenario(world):
        leader = leader_of(world)
        await call(world, encode_call(Till.pay_later, 500_000))
        with patch.object(Marks, "is_verified", False):
            await asyncio.sleep(0.8)
            assert not node_of(leader).replica(0).proposals
            assert own_fees(leader) == []
        await until(lambda: own_fees(leader) == [1])

    scenario()


@pytest.mark.parametrize("has_fault", [False, True])
@till_test(nodes=1)
async def test_no_checkpoint_replaces_a_log_with_an_unaccepted_fault(world, has_fault):
    saved = node_of(leader_of(world)).replica(0).snapshot_schedule.capture_checkpoint = Mock()
    with patch.object(ReplayCheck, "has_fault", has_fault), patch.object(Applier, "is_at_checkpoint", True):
        await pay(world, 1)
    assert saved.called is not has_fault


@till_test(nodes=1)
async def test_no_query_sees_a_state_before_an_entry_that_the_node_has_acted_on(world):
    node = node_of(leader_of(world))
    node.replica(0).state.require_index(node.applied(0) + 1)
    assert node.query(0, 1, encode_call(Till.read)).kind is Kind.FAILED
    await pay(world, 1)
    assert node.query(0, 1, encode_call(Till.read)).kind is Kind.OK


@till_test()
async def test_a_batch_of_queries_does_not_bypass_the_quarantine(world):
    node, calls = node_of(leader_of(world)), [(1, encode_call(Till.read))]
    node.replica(0).state._quarantine.add_unconfirmed(node.applied(0), node.clock.monotonic())
    assert node.query_many(0, calls) is None
    await pay(world, 1)
    assert node.query_many(0, calls)
