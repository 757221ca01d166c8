"""The data of an old release passes the level gate: nothing is served early, and nothing acknowledged is lost."""

import asyncio

import pytest
from msgspec.structs import replace

from raftlog.core.ids import META_GROUP
from raftlog.core.versions import LEVEL, OLDEST_LEVEL
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from raftlog.node.state.replay_check import ReplayCheck
from tests.raftlog.node.state.support import all_serve, warnings_of
from tests.support.cluster import (
    SMALL,
    TIMEOUT,
    SimulatedCluster,
    add,
    additions,
    cluster_test,
    current_leader,
    follower_of,
    leader_of,
    node_of,
    read,
    run_cluster,
    submit,
    value,
    wait_for_equal_counters,
    wait_for_equal_states,
    wait_for_leader,
    wait_for_log_line,
)
from tests.support.polling import until
from tests.support.tally import Tally

OLD = OLDEST_LEVEL - 1


def level_of(host):
    return node_of(host).status().membership.versions.level


def snapshot_level(host):
    newest = node_of(host).newest_snapshot(META_GROUP)
    return 0 if newest is None else newest.meta.membership.membership.versions.level


async def upgrade(world, hosts):
    """Stop a cluster with one command, and start some of its hosts with this release."""
    await add(world, 1)
    await wait_for_equal_states(world)
    await world.crash()
    world.level = LEVEL
    for host in hosts:
        await host.start()


async def crash_with_different_tails(world):
    """Leave commands in the leader's log alone, and others anywhere."""
    leader = leader_of(world)
    submit(node_of(leader), additions(name="tail"))
    await asyncio.sleep(world.random.random() / 200)
    for host in world.hosts:
        if host is not leader:
            await host.crash()
    submit(node_of(leader), additions(name="tail"))
    await asyncio.sleep(0.1)
    await leader.crash()


async def assert_nothing_is_served_early(world):
    for host in world.hosts:
        if host.node is not None and (host.node.serving or await is_query_answered(host.node)):
            assert snapshot_level(host) >= OLDEST_LEVEL


async def is_query_answered(node):
    result = node.query(META_GROUP, 1, encode_call(Tally.read, "x"))
    return not isinstance(result, asyncio.Future) and result.kind is Kind.OK


@pytest.mark.parametrize("seed", range(12))
def test_crashes_at_any_step_lose_nothing_and_show_nothing_early(seed):
    async def scenario(world):
        random, sent = world.random, []
        await add(world, count := random.randrange(1, 30))
        await crash_with_different_tails(world)
        world.level = LEVEL
        await world.start_again()
        while not all(host.node.serving for host in world.hosts):
            # The steps after an election take a few milliseconds each.
            leader = current_leader(world)
            await asyncio.sleep(0.002 if leader else 0.01)
            await assert_nothing_is_served_early(world)
            if leader is not None and random.random() < 0.2:
                sent.append(submit(leader.node, additions(name="new")))
            if leader is not None and random.random() < 0.15 and sum(host.boots for host in world.hosts) < 14:
                for host in random.sample(world.hosts, random.randint(1, 3)):
                    await host.crash()
                    await host.start()
        await until(lambda: {level_of(host) for host in world.hosts} == {LEVEL}, TIMEOUT)
        await wait_for_equal_states(world)
        await wait_for_equal_counters(world, count)
        acknowledged = sum(result.kind is Kind.OK for answers in sent for result in answers.results or ())
        assert acknowledged <= value(await read(node_of(leader_of(world)), "new")) <= len(sent)

    run_cluster(
        scenario, seed=seed, level=(1, 3, 6, 7, 9, 10)[seed % 6], retention=SMALL if seed > 5 else None
    )


@cluster_test(level=OLD)
async def test_a_majority_passes_the_gate_and_the_last_level_waits_for_all(world):
    *early, late = world.hosts
    await upgrade(world, early)
    await until(lambda: all(node_of(host).serving for host in early), TIMEOUT)
    assert {level_of(host) for host in early} == {OLDEST_LEVEL}
    await late.start()
    await until(lambda: all_serve(world) and level_of(late) == LEVEL, TIMEOUT)
    await wait_for_equal_counters(world, 1)


@cluster_test(level=OLD)
async def test_a_node_behind_the_gate_says_why(world):
    host = world.hosts[0]
    await upgrade(world, [host])
    reason = f"its data has feature level {OLD}"
    assert reason in warnings_of(host)
    [result] = await submit(node_of(host), additions()).wait()
    assert result.kind is Kind.FAILED
    assert reason.encode() in result.body


@cluster_test(level=OLD)
async def test_a_member_of_too_old_a_release_is_rejected_and_holds_nobody_up(world):
    *new, old = world.hosts
    await upgrade(world, new)
    await wait_for_leader(world, among=new)
    world.level = OLD
    await old.start()
    await wait_for_log_line(world, rejection := f"{old.name} runs too old a release")
    await until(lambda: all(node_of(host).serving for host in new), TIMEOUT)
    assert rejection in warnings_of(leader_of(world))
    await add(world, 1)


@cluster_test(level=OLD, nodes=1)
async def test_a_snapshot_that_fails_is_reported_and_opens_the_gate(world, monkeypatch):
    [host] = world.hosts
    monkeypatch.setattr("raftlog.machine.applying.applier.Applier.capture", lambda applier: 1 / 0)
    await upgrade(world, [host])
    await until(lambda: node_of(host).serving, TIMEOUT)
    assert "cannot be captured" in warnings_of(host)
    monkeypatch.undo()
    await until(lambda: snapshot_level(host) >= OLDEST_LEVEL, 60)


async def wait_until_all_serve(world):
    """Wait for the gates to open, and check at every step that no node serves before its snapshot."""
    async with asyncio.timeout(10 * TIMEOUT):
        while not all_serve(world):
            await asyncio.sleep(0.001 if current_leader(world) else 0.01)
            await assert_nothing_is_served_early(world)


@cluster_test(level=OLD, nodes=1)
async def test_data_that_is_all_in_an_old_snapshot_gets_a_new_snapshot(world):
    [host] = world.hosts
    await add(world, 1)
    node_of(host).replica(META_GROUP).snapshot_schedule.request()
    await until(lambda: snapshot_level(host) == OLD, TIMEOUT)
    await world.crash()
    world.level = LEVEL
    await host.start()
    await wait_until_all_serve(world)
    await wait_for_equal_counters(world, 1)


@cluster_test(level=OLD, nodes=1)
async def test_a_leader_rejects_commands_until_it_has_its_snapshot(world, monkeypatch):
    [host] = world.hosts
    monkeypatch.setattr("raftlog.node.snapshots.schedule.SnapshotSchedule.request", lambda *_, **__: None)
    await upgrade(world, [host])
    await until(lambda: level_of(host) >= OLDEST_LEVEL, TIMEOUT)
    [result] = await submit(node_of(host), additions()).wait()
    assert result.kind is Kind.FAILED
    assert b"takes the first snapshot" in result.body
    monkeypatch.undo()
    await wait_until_all_serve(world)
    await wait_for_equal_counters(world, 1)


async def upgrade_with_holds(world, monkeypatch):
    """Upgrade all hosts, whose replays hold the level. Return the set of the holders, which a test may change."""
    holders = set(world.hosts)

    def holds_level(check):
        return any(
            host.node is None or host.node.replica(META_GROUP).state.replay is check for host in holders
        )

    await add(world, 1)
    await wait_for_equal_states(world)
    await world.crash()
    monkeypatch.setattr(ReplayCheck, "holds_level", property(holds_level))
    world.level = LEVEL
    await world.start_again()
    await until(lambda: current_leader(world) is not None, TIMEOUT)
    await asyncio.sleep(1)
    return holders


@cluster_test(level=OLD, nodes=1)
async def test_a_snapshot_that_failed_earlier_does_not_open_the_gate(world, monkeypatch):
    [host] = world.hosts
    holders = await upgrade_with_holds(world, monkeypatch)
    schedule = node_of(host).replica(META_GROUP).snapshot_schedule
    with monkeypatch.context() as patch:
        patch.setattr("raftlog.machine.applying.applier.Applier.capture", lambda applier: 1 / 0)
        schedule.request()
        await until(lambda: schedule.progress.failures, TIMEOUT)
    holders.clear()
    await wait_until_all_serve(world)


@cluster_test(level=OLD)
async def test_a_follower_holds_the_gate_against_a_majority_until_it_is_silent(world, monkeypatch):
    holders = await upgrade_with_holds(world, monkeypatch)
    holder = follower_of(world)
    others = [host for host in world.hosts if host is not holder]
    holders.difference_update(others)
    await asyncio.sleep(5)
    assert {level_of(host) for host in world.hosts} == {OLD}
    assert f"when {holder.name} can replay" in warnings_of(leader_of(world))
    holders.clear()
    await holder.crash()
    await until(lambda: all(node_of(host).serving for host in others), TIMEOUT)


def test_only_voters_count_for_the_majority_that_passes_the_gate(monkeypatch):
    async def scenario(world):
        monkeypatch.setattr(ReplayCheck, "holds_gate", False)  # as on standbys, which a majority overrules
        holders = await upgrade_with_holds(world, monkeypatch)
        leader, learner = leader_of(world), world.hosts[-1]
        holders.difference_update((leader, learner))
        await asyncio.sleep(5)
        assert {level_of(host) for host in world.hosts} == {OLD}
        holders.remove(next(host for host in world.hosts if host in holders))
        await until(lambda: level_of(leader) == OLDEST_LEVEL, TIMEOUT)

    all_vote = SimulatedCluster.membership.fget
    with_learner = property(lambda world: replace(all_vote(world), voters=(1, 2, 3), learners=(4,)))
    monkeypatch.setattr(SimulatedCluster, "membership", with_learner)
    run_cluster(scenario, level=OLD, nodes=4)
