"""Whole nodes change their code in virtual time, and no command runs under another code than at first."""

import asyncio
from unittest.mock import Mock, patch

import msgspec
import pytest

from raftlog import CallFailed, CallUnknown, Context, Machine, command, encode_call, query
from raftlog.core.deployment import Stage
from raftlog.core.entry import Command
from raftlog.core.versions import LEVEL
from raftlog.extend import decode_result
from raftlog.machine.code.sources import code_of
from raftlog.machine.event import BEGINNING
from raftlog.machine.state_machine import MACHINE
from raftlog.past.levels import RELEASE_0_5
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.testing.network import NetworkConditions
from raftlog.testing.offload import InlineOffload
from raftlog.transport.client.consistency import Level
from statemachines.counter import Counter
from tests.raftlog.deploy.support import (
    ENVIRONMENT,
    Dearer,
    Dearest,
    Paid,
    Reworded,
    Till,
    crash_all,
    deployer_of,
    fees,
    own_fees,
    pay,
    restart,
    till_test,
    wait_until_in_force,
    wait_until_ready,
)
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    SMALL,
    SimulatedCluster,
    call,
    client_of,
    leader_of,
    node_of,
    submit,
    wait_for_equal_states,
    wait_for_leader,
)
from tests.support.polling import until


class Unreadable(Machine):
    name = "Till"
    fees: dict[str, int]

    def __init__(self) -> None:
        self.fees = {}


class WithoutTaxes(Machine, emits=[Paid]):
    name = "Till"
    fees: list[int]

    def __init__(self) -> None:
        self.fees = []

    @command
    def pay(self, context: Context) -> int:
        self.fees.append(4)
        return 4

    @query
    def read(self) -> list[int]:
        return self.fees


class WithoutPay(Machine):
    name = "Till"
    fees: list[int]
    taxes: int = 0

    def __init__(self) -> None:
        self.fees = []


@till_test()
async def test_new_code_runs_once_a_majority_has_it_and_going_back_keeps_its_writes(world):
    first, second, third = world.hosts
    paid = await pay(world, 2)
    await restart(world, Dearer, first)
    paid += await pay(world)
    assert (
        f"1 more of h2, h3 to start with {Dearer.__module__}:Dearer"
        in deployer_of(leader_of(world)).status.waits_for
    )
    await restart(world, Dearer, second)
    await wait_until_in_force(first, second)
    paid += await pay(world)
    assert deployer_of(third).stage is Stage.OUTDATED
    await restart(world, Dearer, third)
    await restart(world, Till, *world.hosts)
    await wait_until_in_force(*world.hosts)
    paid += await pay(world)
    await wait_for_equal_states(world)
    assert paid == [1, 1, 1, 2, 1]
    assert [own_fees(host) for host in world.hosts] == [paid] * 3


@till_test()
async def test_a_client_that_knows_only_a_standby_reads_writes_and_subscribes(world):
    standby = world.hosts[0]
    await pay(world)
    await restart(world, Dearer, standby)
    async with client_of(world, "local", [standby], follow=False) as client:
        assert await client.call(Till.pay) == 1
        for level in (Level.LINEARIZABLE, Level.OWN_WRITES, Level.LOCAL):
            assert await client.options(level=level).call(Till.read) == [1, 1]
        _, position = await client.call_with_position(Till.read)
        subscription = client.subscribe(Paid, start=position)
        await client.call(Till.pay)
        while not (events := (await subscription.batch()).events):
            pass
        assert list(events) == [Paid(1)]
        await subscription.close()
    assert deployer_of(standby).standby is not None


@till_test()
async def test_a_restart_with_unchanged_code_holds_no_command(world):
    await pay(world)
    before = deployer_of(world.hosts[0]).deployment
    await restart(world, Till, *world.hosts)
    assert await pay(world) == [1]
    assert {deployer_of(host).deployment for host in world.hosts} == {before}
    assert not [line for line in world.log if "holds commands" in line or "stands by" in line]


@pytest.mark.parametrize("nodes", [1, 3])
def test_nodes_that_are_all_killed_cross_several_switches(nodes):
    @till_test(nodes=nodes)
    async def scenario(world):
        paid = await pay(world)
        for machine in (Dearer, Dearest, Till):
            await crash_all(world, machine)
            paid += await pay(world)
        assert paid == [1, 2, 3, 1] == await fees(world)

    scenario()


@till_test(retention=SMALL)
async def test_a_node_that_was_down_during_two_deployments_follows_each_code(world):
    absent, *others = world.hosts
    await pay(world)
    await absent.crash()
    for machine in (Dearer, Dearest):
        await crash_all(world, machine)
        await pay(world)
    await absent.start()
    await wait_until_in_force(absent)
    await wait_for_equal_states(world)
    assert [own_fees(host) for host in (absent, *others)] == [[1, 2, 3]] * 3


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(12))
def test_power_fails_at_any_moment_of_a_switch(seed):
    @till_test(seed=seed)
    async def scenario(world):
        acknowledged, unknown = [], 0

        async def load(client):
            nonlocal unknown
            while True:
                try:
                    acknowledged.append(await client.call(Till.pay))
                except CallUnknown:
                    unknown += 1
                except CallFailed:
                    pass
                await asyncio.sleep(0.05)

        async with client_of(world, "load", deadline=60) as client:
            loading = asyncio.create_task(load(client))
            await restart(world, Dearer, world.hosts[0])
            await world.hosts[1].stop()
            await world.hosts[1].start()
            await until(lambda: any("holds commands" in line for line in world.log[-20:]), 30, interval=0.005)
            await asyncio.sleep(world.random.random() * 0.05)
            await crash_all(world, world.random.choice((Till, Dearer, Dearest)))
            await wait_until_in_force(*world.hosts)
            await asyncio.sleep(2)
            loading.cancel()
        assert unknown == 0
        assert (await fees(world))[: len(acknowledged)] == acknowledged
        assert acknowledged[-1] == world.machine.fee

    scenario()


@till_test()
async def test_a_timer_fires_once_under_the_code_in_force_and_subscribers_miss_nothing(world):
    async with client_of(world, "user", deadline=30) as client:
        await client.call(Till.pay)
        await client.call(Till.pay_later, 20_000_000)
        await crash_all(world, Dearer)
        await client.call(Till.pay)
        await asyncio.sleep(25)
    for host in world.hosts:
        async with client_of(world, "subscriber", [host]) as client:
            subscription, received = client.subscribe(Paid, start=BEGINNING), []
            while len(received) < 3:
                received += [event.fee for event in (await subscription.batch()).events]
            await subscription.close()
        assert received == [1, 2, 2] == own_fees(host)


@pytest.mark.parametrize(
    "machine, reason", [(Unreadable, "fees"), (WithoutPay, "a pending timer of pay would fail")]
)
def test_a_class_that_cannot_take_over_leaves_the_old_code_serving(machine, reason):
    @till_test()
    async def scenario(world):
        async with client_of(world, "user") as client:
            await client.call(Till.pay)
            await client.call(Till.pay_later, 3_600_000_000)
        world.machine = machine
        for host in world.hosts[:2]:
            await host.stop()
            await host.start()
            await until(lambda host=host: deployer_of(host).stage is Stage.FAILED, 30)
            assert reason in deployer_of(host).problem
            assert "cannot take over" in node_of(host).why_not_ready()
        assert await pay(world) == [1]
        await restart(world, Till, *world.hosts[:2])
        assert await fees(world) == [1, 1]

    scenario()


@pytest.mark.parametrize("has_helper", [True, False])
def test_a_rejection_ends_with_its_cause_and_not_before(has_helper):
    @till_test()
    async def scenario(world):
        async with client_of(world, "user") as client:
            await client.call(Till.pay_later, 120_000_000)
        world.machine, host = WithoutPay, world.hosts[0]
        await host.stop()
        if not has_helper:
            host.codes.stored.clear()
        await host.start()
        await until(lambda: deployer_of(host).stage is Stage.FAILED, 30)
        assert deployer_of(host).lacks_helper is not has_helper
        for _ in range(20):
            await pay(world)
            await asyncio.sleep(2)
            assert deployer_of(host).stage is Stage.FAILED
        await until(lambda: not node_of(host).why_not_ready(), 120)
        assert (deployer_of(host).stage, deployer_of(host).problem) == (Stage.READY, "")
        await restart(world, WithoutPay, *world.hosts[1:])
        await wait_until_in_force(*world.hosts)
        assert own_fees(host) == [1] * 21

    scenario()


class Untaxed(Machine):
    name = "Till"
    fees: list[int]
    duties: int = 0

    def __init__(self) -> None:
        self.fees = []


@till_test()
async def test_an_approval_does_not_cover_a_loss_that_arises_later(world):
    ENVIRONMENT["tax"] = 1
    try:
        await pay(world)
        world.machine, host = Untaxed, world.hosts[0]
        await host.stop()
        await host.start()
        deployer = deployer_of(host)
        await until(lambda: deployer.stage is Stage.FAILED, 30)
        assert "taxes" in deployer.problem
        async with client_of(world, "user") as client:
            await client.call(Till.pay_later, 3_600_000_000)
        await until(
            lambda: deployer.standby.known_to >= node_of(leader_of(world)).replica(0).applier.applied.index,
            30,
        )
        assert "timer" not in deployer.accept()[0]
        await until(lambda: deployer.stage is not Stage.PREPARING, 30)
        assert "a pending timer of pay would fail" in deployer.problem
        assert "taxes" not in deployer.problem
        deployer.accept()
        await until(lambda: deployer.stage is Stage.READY, 30)
    finally:
        ENVIRONMENT["tax"] = 0


class Reviewed(Untaxed):
    """Other code with the same loss."""

    name = "Till"


@till_test()
async def test_the_id_in_a_rejection_approves_only_the_losses_that_it_names_in_that_code(world):
    host = world.hosts[0]

    async def verdict(machine, *accepted: str) -> str:
        world.machine, host.codes.accepted = machine, list(accepted)
        await host.stop()
        await host.start()
        await until(lambda: deployer_of(host).stage in (Stage.FAILED, Stage.READY), 30)
        return deployer_of(host).problem

    def id_in(problem: str) -> str:
        return problem.split("--accept-code ")[1].split()[0]

    with patch.dict(ENVIRONMENT, tax=1):
        await pay(world)
        of_taxes = id_in(await verdict(Untaxed))
        assert await verdict(Untaxed, of_taxes) == ""
        assert "taxes" in await verdict(Reviewed, of_taxes)
        code = code_of(Untaxed)
        assert "taxes" in await verdict(Untaxed, code.id, code.id_of_all_hosts)

        async with client_of(world, "user") as client:
            await client.call(Till.pay_later, 60_000_000)
        # The rehearsal needs a state of the leader's term that has the timer.
        await until(lambda: node_of(host).replica(0).raft.state.committed >= committed_at_leader(world), 30)
        problem = await verdict(Untaxed, of_taxes)
        assert ("a pending timer of pay" in problem, "taxes" in problem) == (True, False)
        assert await verdict(Untaxed, of_both := id_in(problem)) == ""
        await until(lambda: len(own_fees(leader_of(world))) == 2, 120)
        assert await verdict(Untaxed, of_both) == "", "an approval outlasts one of its losses"


def committed_at_leader(world) -> int:
    return node_of(leader_of(world)).replica(0).raft.state.committed


class BadlyMigrated(Till, predecessor=Till):
    name = "Till"
    version = 2

    def migrate(self, old: Till) -> None:
        raise ValueError("a typo")


class Migrated(BadlyMigrated, predecessor=Till):
    name = "Till"
    fee = 5

    def migrate(self, old: Till) -> None:
        self.fees = [10 * fee for fee in old.fees]


@till_test()
async def test_a_failed_migration_runs_again_with_the_corrected_code(world):
    await pay(world)
    await restart(world, BadlyMigrated, *world.hosts)
    await until(lambda: node_of(leader_of(world)).replica(0).applier.migrations.failed, 30)
    assert await pay(world) == [1]
    await restart(world, Migrated, *world.hosts)
    await wait_until_in_force(*world.hosts)
    assert await pay(world) == [5]
    await wait_for_equal_states(world)
    assert [own_fees(host) for host in world.hosts] == [[10, 10, 5]] * 3


@till_test()
async def test_a_removed_attribute_needs_no_approval_and_is_kept(world):
    ENVIRONMENT["tax"] = 7
    try:
        await pay(world)
        await crash_all(world, WithoutTaxes)
        assert await pay(world) == [4]
    finally:
        ENVIRONMENT["tax"] = 0
    kept = [msgspec.msgpack.decode(each) for host in world.hosts for each in host.codes.dropped]
    assert len(kept) >= 2
    assert {each["taxes"] for each in kept} == {7}


async def crash_all_and_lose_a_log(world, *, keeps_sources):
    """Deploy `Dearer` in a power failure that destroys the log of the first host. No host has a snapshot."""
    await pay(world, 3)
    await asyncio.gather(*(host.crash() for host in world.hosts))
    damaged = world.hosts[0]
    platter = damaged.disk.platter
    segment = min(name for name in platter.names if name.endswith(".seg"))
    platter.flip(segment, bytes(platter.names[segment].cache).index(b"code:") * 8)  # in the first entry
    damaged.repair, world.machine = True, Dearer
    for host in world.hosts:
        if not keeps_sources:
            host.codes.stored.clear()
        await host.start()
        state = node_of(host).replica(0).raft.state
        assert (state.lost_whole_log, state.snapshot.index) == (host is damaged, 0)


@till_test()
async def test_a_node_that_has_lost_its_log_does_not_hold_up_a_leader_that_stands_by(world):
    await crash_all_and_lose_a_log(world, keeps_sources=True)
    await wait_until_in_force(*world.hosts)
    assert await pay(world) == [2]
    await until(lambda: own_fees(world.hosts[0]) == [1, 1, 1, 2], 30)


@till_test()
async def test_a_node_that_has_lost_its_log_is_not_expected_to_take_over_the_state(world):
    await crash_all_and_lose_a_log(world, keeps_sources=False)

    def named_hosts():
        problems = " ".join(deployer_of(host).problem for host in world.hosts)
        return [host for host in world.hosts if f"start {host.name} with the previous release" in problems]

    await until(named_hosts, 30)
    (named,) = named_hosts()
    await restart(world, Till, named)
    assert await fees(world) == [1, 1, 1]


@till_test()
async def test_a_node_without_the_old_sources_takes_the_state_from_a_peer(world):
    await pay(world, 2)
    for host in world.hosts:
        host.codes.stored.clear()
    await restart(world, Dearer, *world.hosts)
    await wait_until_in_force(*world.hosts)
    assert await pay(world) == [2]
    await wait_for_equal_states(world)
    assert [own_fees(host) for host in world.hosts] == [[1, 1, 2]] * 3


@till_test()
async def test_without_any_old_code_a_replay_that_differs_waits_for_an_operator(world):
    await pay(world, 2)
    await asyncio.sleep(70)
    await crash_all(world, Dearer, keeps_sources=False)
    await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in world.hosts), 60)
    assert "no node can run the code in force" in deployer_of(world.hosts[0]).problem
    async with client_of(world, "user", deadline=3) as client:
        with pytest.raises(CallFailed):
            await client.call(Till.read)
    for host in world.hosts:
        assert node_of(host).replica(0).accept_replay()
    assert await fees(world) == [2, 2]


@till_test()
async def test_a_helper_whose_surroundings_have_changed_hands_over_no_state(world):
    await pay(world, 2)
    await asyncio.sleep(70)
    ENVIRONMENT["tax"] = 7
    try:
        await crash_all(world, Dearer)
        await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in world.hosts), 60)
    finally:
        ENVIRONMENT["tax"] = 0
    await crash_all(world, Dearer)
    assert await pay(world) == [2]
    assert node_of(leader_of(world)).replica(0).applier.machine.taxes == 0


@till_test(level=RELEASE_0_5 - 1)
async def test_an_upgraded_cluster_names_its_code_once_all_members_agree(world):
    await pay(world)
    assert deployer_of(world.hosts[0]).deployment is None
    await world.stop()
    world.level = LEVEL
    for host, machine in zip(world.hosts, (Reworded, Till, Till), strict=True):
        world.machine = machine
        await host.start()
    await wait_until_ready(*world.hosts)
    await until(lambda: "differs in its class" in deployer_of(leader_of(world)).problem, 30)
    await restart(world, Till, world.hosts[0])
    await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
    await pay(world)
    await crash_all(world, Dearer)
    assert await pay(world) == [2]
    assert await fees(world) == [1, 1, 2]


@till_test()
async def test_other_constants_are_a_deployment_unless_they_belong_to_the_host(world):
    await pay(world)
    await wait_for_equal_states(world)
    for host in world.hosts:
        host.codes.modules = {"settings": 1}
    await crash_all(world, Till)
    await wait_until_in_force(*world.hosts)
    host = next(each for each in world.hosts if each is not leader_of(world))
    host.codes.modules = {"settings": 2}
    await restart(world, Till, host)
    assert deployer_of(host).stage is Stage.READY
    assert "--per-host settings" in deployer_of(await wait_for_leader(world)).status.waits_for
    host.codes.hosts_differ = True
    await restart(world, Till, host)
    await wait_until_in_force(host)
    assert deployer_of(host).deployment.code.per_host == ("settings",)
    await restart(world, Dearer, *world.hosts)
    await wait_until_in_force(*world.hosts)
    await wait_until_ready(*world.hosts)
    assert await pay(world) == [2]


@pytest.mark.medium
@pytest.mark.parametrize("machine", [Till, Dearer])
@till_test()
async def test_a_restored_cluster_keeps_the_settings_of_its_hosts_apart(old, tmp_path, machine):
    def give_each_host_its_settings(world):
        for host in world.hosts:
            host.codes.modules = {"settings": host.id}

    await pay(old)
    give_each_host_its_settings(old)
    for host in old.hosts:
        host.codes.per_host = ("settings",)
    await crash_all(old, Till)
    await wait_until_in_force(*old.hosts)
    await back_up_to(SimNodes(old), file := tmp_path / "backup")
    await old.stop()
    new = SimulatedCluster(2, machine=machine, weather=NetworkConditions(), cluster=old.cluster + 1)
    give_each_host_its_settings(new)
    await restore(file, check_backup(file), [host.disk for host in new.hosts], clock=new.clock)
    await new.start()
    await wait_until_in_force(*new.hosts)
    assert await pay(new) == [machine.fee]
    await wait_for_equal_states(new)
    assert [own_fees(host) for host in new.hosts] == [[1, machine.fee]] * 3
    await new.stop()


@till_test()
async def test_a_standby_without_a_state_still_learns_the_current_group_list(world):
    """Its other groups wait for that before they change their members."""
    await restart(world, Dearer, *world.hosts[:2])
    await wait_until_in_force(*world.hosts[:2])
    outdated = world.hosts[2]
    await until(lambda: deployer_of(outdated).standby and deployer_of(outdated).standby.why_no_state, 30)
    await node_of(leader_of(world)).machines.add("counter", "statemachines.counter:Counter", Counter)
    async with asyncio.timeout(10):
        assert await node_of(outdated).machines.catch_up()
    assert [group.name for group in node_of(outdated).machines.listed.groups] == ["counter"]


@till_test(level=RELEASE_0_5 - 1)
async def test_digests_from_before_the_log_has_named_other_code_are_dropped(world):
    """Two standbys compare their digests, and would report a divergence."""
    await pay(world)
    await world.stop()
    world.level = LEVEL
    await world.start_again()
    leader = await wait_for_leader(world)
    late = next(host for host in world.hosts if host is not leader)
    while not ((switching := deployer_of(leader).switching) and switching.switch_index):  # noqa: ASYNC110
        await asyncio.sleep(0.0001)
    await late.crash()
    await until(lambda: deployer_of(leader).deployment, 30)
    await restart(world, Dearer, late)
    own, right = (node_of(host).replica(0).raft.state.digests for host in (late, leader))
    assert deployer_of(late).standby is not None
    assert all(own.at(index) in (None, right.at(index)) for index in range(1, right.latest.index))


@till_test()
async def test_commands_wait_for_a_crossing_instead_of_being_rejected(world):
    """A rejected client would back off for a heartbeat interval, which is longer than a small state's crossing."""
    leader = await wait_for_leader(world)
    followers = [host for host in world.hosts if host is not leader]
    await restart(world, Dearer, followers[0])
    await followers[1].stop()
    await followers[1].start()
    while not node_of(leader).replica(0).raft.state.constraints.holds_log:  # noqa: ASYNC110
        await asyncio.sleep(0.0001)
    answers = submit(node_of(leader), [Command(0, 0, 0, MACHINE, Till.version, encode_call(Till.pay))])
    assert [decode_result(Till.pay, result) for result in await answers.wait()] == [2]


@till_test()
async def test_a_standby_stays_a_candidate_while_it_installs_a_snapshot(world):
    feed = InlineOffload.feed

    async def slow_feed(*arguments):
        await asyncio.sleep(0.7)
        return await feed(*arguments)

    await pay(world, 2)
    leader = leader_of(world)
    first, second = (host for host in world.hosts if host is not leader)
    for host in (first, second):
        host.codes.stored.clear()
    with patch.object(InlineOffload, "feed", slow_feed):
        await restart(world, Dearer, first)
        restorer = node_of(first).replica(0).state._restorer
        restorer.install = Mock(wraps=restorer.install)
        restarting = asyncio.create_task(restart(world, Dearer, second))
        await until(lambda: deployer_of(first).standby is None, 30, interval=0.02)
        status = deployer_of(first).status
        assert (status.stage, status.in_force) == ("ready", deployer_of(leader).status.in_force)
        # The snapshot replaces the state, so the outcome of an earlier crossing no longer counts.
        with patch.multiple(deployer_of(first)._last_standby, crossed=Mock(), cannot_cross=Mock()):
            report = deployer_of(first)._own_report()
        assert (report.crossed, report.cannot_cross) == (None, None)
        await until(lambda: deployer_of(first).is_in_force, 4)
        await restarting
    assert await pay(world) == [2]
    assert restorer.install.call_count == 1
    assert await fees(world) == [1, 1, 2]


@till_test()
async def test_the_level_rises_after_an_upgrade_that_comes_with_new_code(world):
    await pay(world)
    await asyncio.sleep(1)
    # The followers store this entry, and only their helpers will apply it.
    await call(world, encode_call(Till.pay))
    world.level = LEVEL + 1
    await crash_all(world, Dearer)
    await wait_until_in_force(*world.hosts)
    await until(lambda: node_of(world.hosts[0]).status().membership.versions.level == LEVEL + 1, 5)


@till_test()
async def test_one_node_with_the_old_code_suffices_after_all_have_restarted(world):
    await pay(world, 2)
    for host in world.hosts[1:]:
        host.codes.stored.clear()
    await crash_all(world, Dearer)
    await wait_until_in_force(*world.hosts)
    assert await pay(world) == [2]
    await wait_for_equal_states(world)
    assert [own_fees(host) for host in world.hosts] == [[1, 1, 2]] * 3


@till_test()
async def test_a_verified_helper_outranks_two_whose_replays_differ(world):
    await pay(world, 2)
    await asyncio.sleep(2)
    for host in world.hosts[1:]:
        host.codes.stored = dict.fromkeys(host.codes.stored, Dearest)
    await crash_all(world, Dearer)
    await wait_until_in_force(*world.hosts)
    assert [own_fees(host) for host in world.hosts] == [[1, 1]] * 3
