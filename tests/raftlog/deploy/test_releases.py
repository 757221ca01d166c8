"""Releases change libraries and settings along with the code, and every acknowledged result stays true."""

import asyncio
import gc
import re
import weakref
from contextlib import suppress
from contextvars import ContextVar
from datetime import timedelta
from itertools import permutations
from random import Random
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from raftlog import CallFailed, CallUnknown, Context, Event, Machine, command, query
from raftlog.admin.values import LogRequest
from raftlog.core.deployment import RELEASE, Code, Marked, Stage, record_in
from raftlog.core.digests import STANDBY_CODE, UNKNOWN_ORIGIN
from raftlog.core.membership_change import AddLearner, Remove
from raftlog.core.roles.follower import Follower
from raftlog.core.versions import LEVEL
from raftlog.deploy.deployer import Deployer
from raftlog.deploy.deployer import deployer_of as deployer_of_replica
from raftlog.deploy.switching import Switching
from raftlog.machine.event import BEGINNING
from raftlog.node.membership.removal import Removed
from raftlog.node.reporting.conditions import Notice
from raftlog.node.state.level_gate import LevelGate
from raftlog.past.levels import RELEASE_0_6
from raftlog.recovery.archive_service import ArchiveService
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.testing.journal import MemoryJournal
from raftlog.testing.network import NetworkConditions
from raftlog.testing.server import SimPorts
from tests.raftlog.deploy.support import deployer_of, wait_until_in_force, wait_until_ready
from tests.raftlog.node.state.support import stop
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    SimulatedCluster,
    as_member,
    client_of,
    leader_of,
    machine_of,
    node_of,
    run_cluster,
    wait_for_equal_states,
    wait_for_leader,
)
from tests.support.polling import until
from tests.support.scenarios import simulated
from tests.support.seeds import few

RATE = ContextVar("rate", default=1)
"""What the library of the running host computes. A node's tasks inherit the value from its start."""


class Placed(Event):
    total: int


class Shop(Machine, emits=[Placed]):
    totals: dict[int, int]

    def __init__(self) -> None:
        self.totals = {}

    @command
    def place(self, id: int) -> int:
        self.totals[id] = RATE.get()
        return self.totals[id]

    @command
    def place_quietly(self, id: int) -> None:
        self.totals[id] = RATE.get()

    @command
    def announce(self, context: Context, id: int) -> None:
        context.emit(Placed(RATE.get()))

    @query
    def read(self) -> dict[int, int]:
        return self.totals


class Edited(Shop):
    name = "Shop"


class SelfSaving(Shop):
    """No digest covers the state of this class."""

    def capture(self):
        return dict(self.totals)

    def write(self, view):
        yield repr(view).encode()

    def restore(self, chunks, version):
        self.totals = {
            int(id): int(total) for id, total in re.findall(r"(\d+): (\d+)", b"".join(chunks).decode())
        }


def _run_shop(scenario, machine=Shop, **options) -> None:
    async def begin(world) -> None:
        await until(lambda: all(deployer_of(host).deployment for host in world.founders), 30)
        await scenario(world)

    run_cluster(begin, machine=machine, **options)


shop_test = simulated(_run_shop, provided=1)


async def start(host, rate, **environment) -> None:
    """Start a host whose library computes `rate`. By default raftlog sees that as the library's version."""
    items = environment or {"money": str(rate) if rate != 1 else ""}
    host.codes.environment = {name: value for name, value in items.items() if value}
    token = RATE.set(rate)
    await host.start()
    RATE.reset(token)


async def deploy(host, rate, **environment) -> None:
    await host.stop()
    await start(host, rate, **environment)
    await wait_until_ready(host)


async def place(world, id, method=Shop.place):
    async with client_of(world, "buyer", deadline=30) as client:
        return await client.call(method, id)


async def totals(world, deadline=30):
    async with client_of(world, "reader", deadline=deadline) as client:
        return await client.call(Shop.read)


async def first_events(world, host):
    async with client_of(world, "subscriber", [host], follow=False) as client:
        subscription = client.subscribe(Placed, start=BEGINNING)
        while not (events := (await subscription.batch()).events):
            pass
        await subscription.close()
    return list(events)


def leader_last(world):
    return sorted(world.hosts, key=lambda host: host is leader_of(world))


def running(world):
    return [host for host in world.hosts if host.node is not None]


def problems(world) -> str:
    return " ".join(deployer_of(host).problem for host in running(world)).strip()


def notices(world, name) -> list[str]:
    conditions = (each for host in running(world) for each in node_of(host).report.conditions())
    return [each.sentence for each in conditions if each.name is name]


async def assert_nothing_is_served(world) -> None:
    with pytest.raises(CallFailed):
        await totals(world, deadline=10)


@pytest.mark.parametrize(
    "environment", [{"money": "2"}, {"the file rates.json": "#2"}, {RELEASE: "2"}], ids=str
)
@pytest.mark.parametrize("method", [Shop.place, Shop.place_quietly], ids=["result", "no result"])
@pytest.mark.parametrize("machine", [Shop, SelfSaving])
def test_another_environment_takes_effect_at_one_entry(machine, method, environment):
    @shop_test(machine=machine)
    async def scenario(world):
        for id, host in enumerate(leader_last(world)):
            await place(world, id, method)
            await deploy(host, 2, **environment)
            if id == 1:
                await wait_until_in_force(host)
        assert await totals(world) == {0: 1, 1: 1, 2: 2}
        assert [machine_of(host).totals for host in world.hosts] == [{0: 1, 1: 1, 2: 2}] * 3
        assert deployer_of(host).deployment.code.per_host == ()

    scenario()


@pytest.mark.parametrize("keeps_sources", [True, False])
@pytest.mark.parametrize("nodes", [1, 3])
def test_after_a_clean_stop_under_load_any_release_serves_what_was_acknowledged(nodes, keeps_sources):
    @shop_test(nodes=nodes)
    async def scenario(world):
        acknowledged = {}

        async def load(client, first):
            for id in range(first, first + 1000):
                with suppress(CallFailed, CallUnknown):
                    acknowledged[id] = await client.call(Shop.place, id)

        async with client_of(world, "load", deadline=2) as client:
            loads = [asyncio.create_task(load(client, first)) for first in (0, 1000, 2000)]
            await until(lambda: len(acknowledged) > 20, interval=0.001)
            await asyncio.gather(*(host.stop() for host in world.hosts))
            for task in loads:
                task.cancel()
        world.machine = Edited
        for host in world.hosts:
            if not keeps_sources:
                host.codes.stored.clear()
            await start(host, 2)
        await wait_until_in_force(*world.hosts)
        assert acknowledged.items() <= (await totals(world)).items()
        assert (await place(world, -1), notices(world, Notice.STATE_UNVERIFIED)) == (2, [])

    scenario()


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
@pytest.mark.parametrize("is_named", [True, False])
@pytest.mark.parametrize("method", [Shop.place, Shop.place_quietly], ids=["result", "no result"])
def test_replays_never_outrank_the_node_that_ran_the_commands(method, is_named, order):
    @shop_test()
    async def scenario(world):
        canary, second, leader = hosts = leader_last(world)
        world.machine, environment = Edited, {"money": "2" if is_named else ""}
        await deploy(canary, 2, **environment)
        await second.stop()
        await place(world, 1, method)
        await leader.stop()
        await canary.stop()
        for position in order:
            await start(hosts[position], 2, **environment)
            await asyncio.sleep(5 * is_named)
        await wait_until_in_force(*hosts)
        assert await totals(world) == {1: 1}

    scenario()


@shop_test()
async def test_a_snapshot_without_the_old_code_outranks_a_helper_that_has_not_verified_as_much(world):
    canary, *others = leader_last(world)
    world.machine = Edited
    await deploy(canary, 2)
    await place(world, 1)
    await asyncio.gather(*(host.stop() for host in others))
    for host in others:
        host.codes.stored.clear()
        await start(host, 2)
    await wait_until_in_force(*world.hosts)
    assert await totals(world) == {1: 1}
    assert any("has a later snapshot" in line for line in world.log)


@pytest.mark.parametrize("remedy", ["previous release", "accept"])
@pytest.mark.parametrize("returns", [True, False])
@shop_test()
async def test_a_killed_leaders_results_wait_for_its_release_or_for_an_operator(world, returns, remedy):
    canary, second, leader = leader_last(world)
    await deploy(canary, 2)
    await second.stop()
    assert await place(world, 1) == 1
    await stop(leader, "kill")
    for host in (second, leader) if returns else (second,):
        await start(host, 2)
    await assert_nothing_is_served(world)
    named = re.search(r"start (\w+) with the previous release", problems(world))[1]
    assert named == leader.name or not returns
    if remedy == "accept":
        assert [text for host in running(world) for text in node_of(host).replica(0).accept_replay()]
    else:
        await deploy(next(host for host in world.hosts if host.name == named), 1)
    assert await totals(world) == {1: 2 if remedy == "accept" else 1}


@shop_test()
async def test_a_node_that_returns_with_its_last_snapshot_ends_the_wait_for_the_previous_release(world):
    *killed, stopped = leader_last(world)
    await place(world, 1)
    await wait_for_equal_states(world)
    for host in killed:
        await stop(host, "kill")
    await stopped.stop()
    for host in killed:
        await start(host, 2)
    await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in killed), 30)
    await start(stopped, 2)
    await wait_until_in_force(*world.hosts)
    assert await totals(world) == {1: 1}


@shop_test(nodes=1)
async def test_a_switch_after_a_replay_with_the_new_code_records_the_results(world):
    (host,) = world.hosts
    await place(world, 1)
    await stop(host, "kill")
    host.codes.stored.clear()
    world.machine = Edited
    await start(host, 2)
    await until(lambda: deployer_of(host).stage is Stage.FAILED, 30)
    replica = node_of(host).replica(0)
    replica.dismiss_notices()
    assert deployer_of(host).stage is Stage.FAILED
    RATE.set(2)  # the replay's task inherits the library from this task
    replica.accept_replay()
    assert await totals(world) == {1: 2}
    since = deployer_of_replica(replica).deployment.since
    [entry] = await replica.context.wal.read(0, since, since, max_bytes=1)
    [crossed] = [each for each in replica.context.wal.snapshots.all(0) if each.meta.last.index == since - 1]
    assert record_in(entry).marked == Marked(since - 1, crossed.digest)


@pytest.mark.parametrize("first", [0, -1], ids=["follower", "leader"])
@pytest.mark.parametrize("pause", [0.002, 0.005, 0.02, 0.3])
@shop_test()
async def test_one_acceptance_is_enough_however_slowly_it_reaches_the_nodes(world, first, pause):
    await place(world, 1)
    await wait_for_equal_states(world)
    await asyncio.gather(*(stop(host, "kill") for host in world.hosts))
    for host in world.hosts:
        await start(host, 2)
    await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in world.hosts), 30)
    hosts = leader_last(world)
    RATE.set(2)
    for host in (hosts.pop(first), hosts[0]):
        assert node_of(host).replica(0).accept_replay()
        await asyncio.sleep(pause)
    await wait_until_in_force(*world.hosts)
    assert await totals(world) == {1: 2}


class DoublingShop(Shop):
    name = "Shop"

    @command
    def place_quietly(self, id: int) -> None:
        self.totals[id] = 2


class DoublingSelfSaving(DoublingShop, SelfSaving):
    name = "SelfSaving"


@pytest.mark.parametrize("how, is_interrupted", [("kill", False), ("clean", False), ("kill", True)])
@pytest.mark.parametrize("old, new", [(Shop, DoublingShop), (SelfSaving, DoublingSelfSaving)])
def test_a_late_node_does_not_keep_what_the_old_code_gives_if_new_code_has_run_in_its_place(
    old, new, how, is_interrupted
):
    async def scenario(world):
        late, *others = leader_last(world)
        await place(world, 1, Shop.place_quietly)
        await asyncio.sleep(1)
        await (late.stop() if how == "clean" else stop(late, "kill"))
        await asyncio.gather(*(stop(host, "kill") for host in others))
        world.machine = new
        for host in others:
            host.codes.stored.clear()
            await start(host, 1)
        await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in others), 30)
        for host in others:
            node_of(host).replica(0).accept_replay()
        if is_interrupted:  # the new code's state is in the snapshots, but the log has no switch
            with patch.object(Switching, "append_switch"):
                await until(lambda: all(deployer_of(host).standby.crossed for host in others))
                await asyncio.gather(*(stop(host, "kill") for host in others))
            for host in others:
                await start(host, 1)
        assert await totals(world) == {1: 2}
        await start(late, 1)
        await until(lambda: node_of(late).replica(0).state.may.query, 30)
        assert machine_of(late).totals == {1: 2}

    _run_shop(scenario, old)


@shop_test()
async def test_a_helper_in_its_own_environment_needs_no_absent_node(world):
    canary, second, leader = leader_last(world)
    world.machine = Edited
    await deploy(canary, 1)
    await second.stop()
    await place(world, 1)
    await leader.crash()
    await start(second, 1)
    assert (await totals(world), notices(world, Notice.STATE_UNVERIFIED)) == ({1: 1}, [])


@shop_test(machine=SelfSaving, nodes=1)
async def test_a_replay_that_no_digest_covers_is_reported_until_an_operator_has_seen_that(world):
    (host,) = world.hosts
    await place(world, 1)
    for _ in range(2):
        await stop(host, "kill")
        await start(host, 1, money="2")
        assert await totals(world) == {1: 1}
        assert ["check your data" in each for each in notices(world, Notice.STATE_UNVERIFIED)] == [True]
    assert not node_of(host).impairments
    assert not node_of(host).replica(0).accept_replay()
    assert notices(world, Notice.STATE_UNVERIFIED)
    assert node_of(host).replica(0).dismiss_notices()
    assert not notices(world, Notice.STATE_UNVERIFIED)


@shop_test()
async def test_two_releases_are_never_taken_for_the_settings_of_two_hosts(world):
    canary, second, leader = leader_last(world)
    world.machine = Edited
    canary.codes.modules, second.codes.modules = {"fees": 4900}, {"fees": 490}
    await deploy(canary, 1)
    await deploy(second, 1)
    await asyncio.sleep(5)
    assert deployer_of(leader).stage is Stage.RUNS
    assert "with --per-host fees" in deployer_of(leader).status.waits_for
    for host in (canary, second):
        host.codes.per_host = ("fees",)
        await deploy(host, 1)
    await wait_until_in_force(canary, second)
    assert deployer_of(canary).deployment.code.per_host == ("fees",)


@pytest.mark.parametrize("rates, serves", [((1, 1), True), ((2, 3), False)])
@shop_test()
async def test_nodes_that_have_drifted_apart_fail_over_only_if_their_replays_agree(world, rates, serves):
    *followers, leader = leader_last(world)
    for host, rate in zip(followers, rates, strict=True):
        await deploy(host, rate, money=host.name)
    await place(world, 1)
    await leader.crash()
    if serves:
        assert await place(world, 2) == 1
    else:
        await assert_nothing_is_served(world)
        assert "with the previous release" in problems(world)
    await start(leader, 1)
    assert (await totals(world))[1] == 1


@shop_test(nodes=1, level=RELEASE_0_6 - 1, first_level=RELEASE_0_6 - 1)
async def test_entries_from_before_the_upgrade_belong_to_the_first_named_environment(world, monkeypatch):
    monkeypatch.setattr(
        LevelGate, "note_applied", lambda gate, entries: None
    )  # as if its snapshot had failed
    (host,) = world.hosts
    await place(world, 1)
    await stop(host, "kill")
    world.level = LEVEL
    await start(host, 1)
    await until(lambda: (named := deployer_of(host).deployment) and named.code.environment is not None, 30)
    await asyncio.sleep(1)
    await stop(host, "kill")
    await start(host, 2)
    await assert_nothing_is_served(world)
    assert f"start {host.name} with the previous release" in problems(world)
    for rate in (1, 2):
        await deploy(host, rate)
    assert (await place(world, 2), await totals(world)) == (2, {1: 1, 2: 2})


@shop_test(nodes=1, non_members=1, level=RELEASE_0_6 - 1, first_level=RELEASE_0_6 - 1)
async def test_a_new_node_keeps_nothing_of_entries_that_it_has_run_in_a_later_environment(world):
    first, new = world.hosts
    await place(world, 1, Shop.announce)
    await stop(first, "kill")
    world.level = LEVEL
    await start(first, 1)
    await until(lambda: (named := deployer_of(first).deployment) and named.code.environment is not None, 30)
    await deploy(first, 2)
    await wait_until_in_force(first)
    changes = [AddLearner(as_member(new))]
    await node_of(first).request(0, lambda raft, now: raft.propose_membership(changes, now))
    await new.bootstrap(world.membership)
    await start(new, 2)
    await wait_until_in_force(new)
    await wait_until_ready(new)
    assert await first_events(world, new) == [Placed(1)]


@shop_test(nodes=1)
async def test_a_shard_that_has_inherited_an_environment_deploys_at_its_earlier_level(unused):
    await unused.stop()
    level = RELEASE_0_6 - 1
    world = SimulatedCluster(
        2, nodes=1, machine=Shop, weather=NetworkConditions(), level=level, first_level=level
    )
    (host,) = world.hosts
    with patch.object(Code, "at_level", lambda code, level: code):  # as a switch after the parent's seal
        await world.start()
        assert await place(world, 1) == 1
    await deploy(host, 2)
    assert (await place(world, 2), await totals(world)) == (2, {1: 1, 2: 2})
    await world.stop()


@shop_test(non_members=1)
async def test_a_learner_with_the_old_release_does_not_hold_up_voters_without_the_old_code(world):
    *voters, learner = world.hosts
    await place(world, 1)
    changes = [AddLearner(as_member(learner))]
    await node_of(leader_of(world)).request(0, lambda raft, now: raft.propose_membership(changes, now))
    await learner.bootstrap(world.membership)
    await learner.start()
    await wait_until_ready(learner)
    await asyncio.gather(*(host.stop() for host in voters))
    world.machine = Edited
    for host in voters:
        host.codes.stored.clear()
        await start(host, 2)
    with patch.object(Switching, "_abandon", side_effect=AssertionError):
        await wait_until_in_force(*voters)
    assert (await place(world, 2), await totals(world)) == (2, {1: 1, 2: 2})


async def form(cluster, level=LEVEL):
    """Return a cluster whose hosts have had different libraries from the beginning."""
    await cluster.stop()
    world = SimulatedCluster(2, machine=Shop, weather=NetworkConditions(), level=level, first_level=level)
    for host in world.hosts:
        host.codes.environment = {"money": host.name}
    await world.start()
    return world


SHARED, X86, ARM = "the version of msgspec", "the build of money for x86", "the build of money for arm"


async def wait_for_details(world, details, per_host=()) -> None:
    def are_named() -> bool:
        codes = (deployer_of(host).deployment.code for host in world.hosts)
        return all((code.details, code.per_host) == (details, per_host) for code in codes)

    await until(are_named, 30)


@shop_test(level=RELEASE_0_6, first_level=RELEASE_0_6)
async def test_an_upgrade_of_raftlog_names_the_details_without_a_deployment(world):
    await place(world, 1)
    world.level = LEVEL
    for host in world.hosts:
        assert not deployer_of(host).deployment.code.details
        await deploy(host, 1, **{SHARED: host.name, X86: "1"})
        assert deployer_of(host).is_in_force
    await wait_for_details(world, {SHARED, X86}, per_host=(SHARED,))
    assert not [line for line in world.log if "stands by" in line], "\n".join(world.log)
    for id, host in enumerate(world.hosts, 2):
        await deploy(host, 2, **{SHARED: host.name, X86: "2"})
        assert await place(world, id) == (1 if id == 2 else 2)
    assert await totals(world) == {1: 1, 2: 1, 3: 2, 4: 2}


@shop_test()
async def test_a_build_is_named_while_all_members_have_its_platform(world):
    await place(world, 1)
    for host in world.hosts:
        await deploy(host, 1, **{SHARED: "1", X86: "1"})
    await wait_for_details(world, {SHARED, X86})
    for host in world.hosts:
        await deploy(host, 1, **{SHARED: "1", ARM: "2"})
        await wait_for_details(world, {SHARED, ARM} if host is world.hosts[-1] else {SHARED})
    assert not [line for line in world.log if "stands by" in line], "\n".join(world.log)
    await leader_of(world).crash()
    assert await place(world, 2) == 1


@pytest.mark.parametrize("level", [RELEASE_0_6 - 1, LEVEL])
@shop_test(nodes=1)
async def test_hosts_that_differ_for_good_fail_over_with_a_warning_until_they_are_equal(unused, level):
    world = await form(unused, level=level)
    await place(world, 1)
    assert (deployer_of(leader_of(world)).deployment.code.environment is None) == (level < LEVEL)
    if level < LEVEL:
        await world.stop()
        world.level = LEVEL
        await world.start_again()
        await wait_until_ready(*world.hosts)
    for host in world.hosts:
        await deploy(host, 1, money=host.name)
    await until(
        lambda: all(deployer_of(host).deployment.code.per_host == ("money",) for host in world.hosts), 30
    )
    assert ["money" in each for each in notices(world, Notice.HOST_DIFFERS)] == [True, True]
    await (leader := leader_of(world)).crash()
    assert await place(world, 2) == 1
    await start(leader, 1, money=leader.name)
    for host in world.hosts:
        await deploy(host, 1, money="2")
    await until(lambda: not any(deployer_of(host).deployment.code.per_host for host in world.hosts), 30)
    assert not [line for line in world.log if "holds commands" in line], "\n".join(world.log)
    assert not notices(world, Notice.HOST_DIFFERS)
    await world.stop()


@pytest.mark.parametrize("method", [Shop.place, Shop.place_quietly], ids=["result", "no result"])
@shop_test(nodes=1)
async def test_hosts_that_differ_for_good_do_not_outvote_their_leader(unused, method):
    world = await form(unused)
    await wait_until_in_force(*world.hosts)
    *followers, leader = leader_last(world)
    for host in followers:
        await deploy(host, 2, money=host.name)
    await asyncio.sleep(1)
    await place(world, 1, method)
    node_of(leader).replica(0).raft.compare_states(world.clock.monotonic())
    await until(lambda: all(machine_of(host).totals == {1: 1} for host in world.hosts), 20)
    await wait_until_ready(*world.hosts)
    assert leader_of(world) is leader
    await world.stop()


@shop_test(nodes=1)
async def test_a_new_leader_does_not_impose_what_it_has_computed_as_a_follower(unused):
    world = await form(unused)
    await wait_until_in_force(*world.hosts)
    odd, _, leader = leader_last(world)
    await deploy(odd, 2, money=odd.name)
    with patch.object(Follower, "_compare"):
        await place(world, 1)
        await node_of(leader).transfer(0, odd.id)
    await asyncio.sleep(10)
    assert [machine_of(host).totals for host in world.hosts] == [{1: 1}] * 3
    await world.stop()


@pytest.mark.parametrize("has_commands", [False, True])
@shop_test(nodes=1, non_members=1)
async def test_a_new_nodes_library_belongs_to_its_host_only_before_the_first_command(world, has_commands):
    first, new = world.hosts
    if has_commands:
        await place(world, 1)
    new.codes.environment = {"money": "2"}
    changes = [AddLearner(as_member(new))]
    await node_of(first).request(0, lambda raft, now: raft.propose_membership(changes, now))
    await new.bootstrap(world.membership)
    await new.start()
    await asyncio.sleep(5)
    assert deployer_of(first).deployment.code.per_host == (() if has_commands else ("money",))


class Ticking(Shop):
    name = "Shop"

    @command
    def tick(self, context: Context) -> None:
        context.call_after(timedelta(milliseconds=1), Ticking.tick)


@pytest.mark.parametrize("seed", range(6))
def test_a_clean_stop_of_a_single_node_leaves_no_timer_to_replay(seed):
    @shop_test(machine=Ticking, nodes=1, seed=seed)
    async def scenario(world):
        (host,) = world.hosts
        async with client_of(world, "buyer") as client:
            await client.call(Ticking.tick)
        await asyncio.sleep(0.05 + seed / 3_000)
        state = node_of(host).replica(0).raft.state
        await host.stop()
        assert state.snapshot.index == state.log.last.index

    scenario()


class Migrated(Shop, predecessor=Shop):
    name = "Shop"
    version = 2

    def migrate(self, old: Shop) -> None:
        pass


@shop_test(nodes=1)
async def test_a_migration_waits_while_another_group_may_need_the_previous_release(world):
    (host,) = world.hosts
    await place(world, 1)
    await stop(host, "kill")
    await start(host, 2)
    await until(lambda: deployer_of(host).stage is Stage.FAILED, 30)
    assert deployer_of(host)._node.has_unserved_group()
    await deploy(host, 1)
    assert not deployer_of(host)._node.has_unserved_group()
    world.machine = Migrated
    with patch.object(Deployer, "is_unserved", True):
        await deploy(host, 1)
        await asyncio.sleep(5)
        assert node_of(host).status().membership.versions.command_version == 1
    await until(lambda: node_of(host).status().membership.versions.command_version == 2, 5)


class Noted(Shop):
    name = "Shop"
    note: str = ""

    @command
    def write_note(self, text: str) -> None:
        self.note = text


class Tagged(Shop):
    name = "Shop"
    tag: str = ""


@shop_test(machine=Noted, nodes=1, non_members=1)
async def test_a_new_node_is_not_rejected_for_a_value_that_an_earlier_deployment_has_dropped(world):
    first, new = world.hosts
    await place(world, "kept so far", Noted.write_note)
    world.machine = Shop
    await deploy(first, 1)
    await wait_until_in_force(first)
    replica = node_of(first).replica(0)
    assert replica.raft.state.snapshot.index == deployer_of_replica(replica).deployment.since - 1
    changes = [AddLearner(as_member(new))]
    await node_of(first).request(0, lambda raft, now: raft.propose_membership(changes, now))
    await new.bootstrap(world.membership)
    world.machine = Tagged
    new.codes.stored.clear()
    await new.start()
    await until(lambda: deployer_of(new).stage in (Stage.READY, Stage.FAILED), 30)
    assert deployer_of(new).stage is Stage.READY, deployer_of(new).problem


@pytest.mark.parametrize("machine", [Shop, Edited])
@shop_test(nodes=1, non_members=1)
async def test_the_only_voter_hands_its_state_to_a_replacement_with_another_release(world, machine):
    old, new = world.hosts
    await place(world, 0)
    changes = [AddLearner(replace(as_member(new), replaces=old.id, promote_when_ready=True))]
    await node_of(old).request(0, lambda raft, now: raft.propose_membership(changes, now))
    await new.bootstrap(world.membership)
    world.machine, acknowledged = machine, {0: 1}
    await start(new, 2)
    async with client_of(world, "buyer", [old, new], deadline=30) as client:
        for id in range(1, 300):
            acknowledged[id] = await client.call(Shop.place, id)
            await asyncio.sleep(0.02)
    assert node_of(new).status().membership.quorum.voters == (new.id,)
    assert (machine_of(new).totals, acknowledged[id]) == (acknowledged, 2)
    assert (await old.death()).subgroup(Removed)


@pytest.mark.parametrize("pause", [2, 75], ids=["at once", "after a mark"])
@shop_test(nodes=1)
async def test_a_new_leader_does_not_impose_a_state_that_no_result_has_shown(unused, pause):
    world = await form(unused)
    await wait_until_in_force(*world.hosts)
    odd, _, leader = leader_last(world)
    await deploy(odd, 2, money=odd.name)
    await place(world, 1, Shop.place_quietly)
    assert machine_of(leader).totals == {1: 1}
    await node_of(leader).transfer(0, odd.id)
    await asyncio.sleep(pause)
    node_of(odd).replica(0).raft.compare_states(world.clock.monotonic())
    await asyncio.sleep(10)
    found = [dict(machine_of(host).totals) for host in world.hosts], problems(world)
    await world.stop()
    assert found == ([{1: 1}] * 3, "")


@pytest.mark.parametrize("keeps_sources", [True, False])
@shop_test(nodes=1)
async def test_a_power_failure_is_not_taken_for_the_clean_stop_before_it(world, keeps_sources):
    (host,) = world.hosts
    await place(world, 0)
    await deploy(host, 1)
    async with client_of(world, "buyer", deadline=1) as client:
        assert await client.call(Shop.place, 1) == 1
        await host.crash()
    world.machine = Edited
    if not keeps_sources:
        host.codes.stored.clear()
    await start(host, 2)
    await asyncio.sleep(10)
    assert problems(world) or notices(world, Notice.STATE_UNVERIFIED) or (await totals(world))[1] == 1


@shop_test()
async def test_a_clean_stop_does_not_vouch_for_the_power_failure_before_it(world):
    for host in world.hosts:
        await deploy(host, 1)
    await asyncio.sleep(1)
    synced = {host: MemoryJournal(host.disk.journal.files) for host in world.hosts}
    async with client_of(world, "buyer", deadline=1) as client:
        assert await client.call(Shop.place, 1) == 1
        await world.crash()
    for host in world.hosts:  # alone, no node learns that the command is committed
        host.disk.journal = synced[host]
        await start(host, 1)
        await host.stop()
    for host in world.hosts:
        await start(host, 2)
    await asyncio.sleep(10)
    assert problems(world) or notices(world, Notice.STATE_UNVERIFIED) or await totals(world) == {1: 1}


@pytest.mark.parametrize("rate", [1, 2])
@shop_test(machine=SelfSaving, nodes=1)
async def test_a_crossing_that_is_cut_short_keeps_its_doubt(world, rate):
    (host,) = world.hosts
    await place(world, 1, Shop.place_quietly)
    await stop(host, "kill")
    with patch.object(Switching, "append_switch"):
        await start(host, 2)
        await until(lambda: (standby := deployer_of(host).standby) and standby.crossed, 30)
        await stop(host, "kill")
    await start(host, rate)
    assert await totals(world) == {1: 1} or notices(world, Notice.STATE_UNVERIFIED)


@shop_test(nodes=1)
async def test_a_busy_new_leader_does_not_impose_what_it_has_computed_as_a_follower(unused):
    world = await form(unused)
    await wait_until_in_force(*world.hosts)
    odd, other, leader = leader_last(world)
    await deploy(odd, 2, money=odd.name)
    node_of(other).replica(0).raft.allow_leading(False, "it loses the election", world.clock.monotonic())
    await asyncio.sleep(1)

    async def load(client):
        while True:
            with suppress(CallFailed, CallUnknown):
                await client.call(Shop.place_quietly, 0)

    async with client_of(world, "buyer", deadline=30) as client:
        loading = asyncio.create_task(load(client))
        try:
            await asyncio.sleep(0.05)
            assert await client.call(Shop.place, 1) == 1
            await leader.crash()  # while it stopped, its digests would overrule the next leader at once
            await until(lambda: node_of(odd).status().role == "leader", 10)
            await asyncio.sleep(0.3)
        finally:
            loading.cancel()  # with a closed client, the loop would never yield
    node_of(other).replica(0).raft.allow_leading(True, "", world.clock.monotonic())
    await start(leader, 1, money=leader.name)
    await asyncio.sleep(15)
    served = await totals(world)
    await world.stop()
    assert served[1] == 1


@shop_test()
async def test_a_variable_that_changes_node_by_node_does_not_outvote_the_leader(world):
    *followers, leader = leader_last(world)
    for host in followers:
        with patch.object(SimPorts, "surroundings", lambda *_: {"the environment variable RATE": "#2"}):
            await host.stop()
            await start(host, 2, money="")
        await wait_until_ready(host)
    assert await place(world, 1) == 1
    await until(lambda: all(machine_of(host).totals == {1: 1} for host in world.hosts), 20)
    assert leader_of(world) is leader


@pytest.mark.parametrize("rate", [1, 2])
@pytest.mark.parametrize("is_reverted", [True, False])
@shop_test()
async def test_a_canary_keeps_no_event_that_its_helper_has_got_wrong(world, is_reverted, rate):
    canary, *others = leader_last(world)
    await deploy(canary, rate, money="2")
    stream = node_of(canary).replica(0).apply_queue.events
    with patch.object(stream, "add_events", wraps=stream.add_events) as add_events:
        await place(world, 1, Shop.announce)
        await asyncio.sleep(1)
    assert sum(len(each.args[1]) for each in add_events.mock_calls) == (rate == 1)
    if is_reverted:
        await deploy(canary, 1)
    for host in () if is_reverted else others:
        await deploy(host, rate, money="2")
    await wait_until_in_force(*world.hosts)
    assert await first_events(world, canary) == [Placed(1)]


@shop_test()
async def test_nodes_whose_replays_have_failed_take_the_state_of_the_previous_release(world):
    await place(world, 1)
    await asyncio.sleep(1)
    await asyncio.gather(*(stop(host, "kill") for host in world.hosts))
    for host in world.hosts:
        await start(host, 2)
    await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in world.hosts), 30)
    (named,) = set(re.findall(r"start (\w+) with the previous release", problems(world)))
    assert f"previous release, {deployer_of(world.hosts[0]).deployment.code}," in problems(world)
    assert "already doing that with another node, wait" in problems(world)
    await deploy(host := next(host for host in world.hosts if host.name == named), 1)
    await wait_until_in_force(*(other for other in world.hosts if other is not host))
    assert (await totals(world), await place(world, 2)) == ({1: 1}, 2)


@shop_test()
async def test_a_standby_that_has_fetched_a_snapshot_still_reports_that_it_runs_no_code(world):
    """Otherwise the leader expects its digests, and withholds all results after a fault."""
    standby, _, leader = leader_last(world)
    await deploy(standby, 2)
    node_of(standby).replica(
        0
    ).raft.state.origin = UNKNOWN_ORIGIN  # as the core's installation of a snapshot does
    await asyncio.sleep(2)
    assert node_of(leader).replica(0).raft.role.progress[standby.id].origin.code == STANDBY_CODE


@shop_test()
async def test_no_message_asks_for_the_previous_release_on_a_removed_node(world):
    await place(world, 1)
    await asyncio.sleep(1)
    await asyncio.gather(*(stop(host, "kill") for host in world.hosts))
    for host in world.hosts:
        await start(host, 2)
    await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in world.hosts), 30)
    (removed,) = (host for host in world.hosts if f"start {host.name} with" in problems(world))
    changes = [Remove(removed.id)]
    await node_of(leader_of(world)).request(0, lambda raft, now: raft.propose_membership(changes, now))
    await asyncio.sleep(5)
    await removed.stop()
    named = set(re.findall(r"start (\w+) with the previous release", problems(world)))
    await deploy(next(host for host in world.hosts if host.name == min(named)), 1)
    assert removed.name not in named
    assert await totals(world) == {1: 1}


@shop_test()
async def test_a_replica_that_has_left_its_group_asks_for_no_previous_release(world):
    """The replica hears of no later membership, so the node that it would name may have left too."""
    await place(world, 1)
    await asyncio.sleep(1)
    await asyncio.gather(*(stop(host, "kill") for host in world.hosts))
    for host in world.hosts:
        await start(host, 2)
    await until(lambda: all(deployer_of(host).stage is Stage.FAILED for host in world.hosts), 30)
    removed = leader_last(world)[0]
    replica, changes = node_of(removed).replica(0), [Remove(removed.id)]
    await node_of(leader_of(world)).request(0, lambda raft, now: raft.propose_membership(changes, now))
    await until(lambda: not replica.raft.state.is_member, 30)
    assert "previous release" not in deployer_of_replica(replica).problem
    assert "has left the group" in deployer_of_replica(replica).problem
    assert "previous release" in deployer_of(leader_of(world)).problem


@shop_test(machine=SelfSaving)
async def test_equal_results_do_not_prove_the_state_of_a_helper(world):
    first, second, _ = leader_last(world)
    await deploy(first, 2)
    await second.stop()
    await place(world, 1, Shop.place_quietly)
    await deploy(second, 2)
    await wait_until_in_force(first, second)
    assert await totals(world) == {1: 1}


@shop_test(machine=SelfSaving, nodes=5)
async def test_a_slow_helper_that_misses_the_crossing_hands_over_no_unproved_state(world):
    async def apply_after_the_switch(*arguments):
        await has_switched.wait()
        return await apply(*arguments)

    (slow, *others, _), has_switched = leader_last(world), asyncio.Event()
    with patch.object(Switching, "run"):
        for host in (slow, *others):
            await deploy(host, 2)
        helper = deployer_of(slow).standby._replay.helper
        apply, helper.apply = helper.apply, apply_after_the_switch
        await place(world, 1, Shop.place_quietly)
    await wait_until_in_force(*others)
    has_switched.set()
    await wait_until_in_force(slow)
    assert machine_of(slow).totals == {1: 1}


class Emptied(Machine):
    name = "Shop"


@pytest.mark.parametrize("is_renamed", [True, False])
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_library_that_changes_a_stored_type_loses_nothing_unnoticed(nodes, is_renamed):
    @shop_test(nodes=nodes)
    async def scenario(world):
        await place(world, 1)
        await asyncio.gather(*(host.stop() for host in world.hosts))
        world.machine = Renamed if is_renamed else Emptied
        for host in world.hosts:  # the old sources get the library's new type too
            host.codes.stored = dict.fromkeys(host.codes.stored, world.machine)
            await start(host, 2)
        await asyncio.sleep(20)
        assert "totals" in (problems(world) if is_renamed else notices(world, Notice.VALUES_DROPPED)[0])
        assert all(node_of(host).serving for host in world.hosts) != is_renamed

    scenario()


class Renamed(Machine):
    name = "Shop"
    sums: dict[int, int]

    def __init__(self) -> None:
        self.sums = {}


@pytest.mark.parametrize("machine", [Renamed, Emptied])
@shop_test(nodes=1)
async def test_a_restored_node_loses_no_value_unnoticed(old, tmp_path, machine):
    await place(old, 1)
    await back_up_to(SimNodes(old), file := tmp_path / "backup")
    await old.stop()
    new = SimulatedCluster(2, nodes=1, machine=machine, weather=NetworkConditions(), cluster=old.cluster + 1)
    await restore(file, check_backup(file), [host.disk for host in new.hosts], clock=new.clock)
    await new.start()
    (host,) = new.hosts
    await asyncio.sleep(10)
    if machine is Renamed:
        assert ("totals" in problems(new), node_of(host).serving) == (True, False)
        new.machine = Shop
        await deploy(host, 1)
        assert await totals(new) == {1: 1}
    else:
        await wait_for_leader(new)
        assert ["Shop.totals" in each for each in notices(new, Notice.VALUES_DROPPED)] == [True]
    await new.stop()


@shop_test()
async def test_dropped_values_are_shown_until_an_operator_has_seen_that(world):
    await place(world, 1)
    world.machine = Emptied
    for host in (*world.hosts, *world.hosts):
        await deploy(host, 1)
    assert len(notices(world, Notice.VALUES_DROPPED)) == 2
    for host in world.hosts:
        node_of(host).replica(0).dismiss_notices()
        await deploy(host, 1)
    assert not notices(world, Notice.VALUES_DROPPED)


@pytest.mark.parametrize("seed", few(range(200), 2, sample=12))
def test_random_releases_and_kills_keep_every_acknowledged_result(seed):
    random = Random(seed)

    @shop_test(seed=seed, nodes=random.choice((1, 3, 3, 5)))
    async def scenario(world):
        acknowledged, kills = {}, random.random() < 0.7
        releases = dict.fromkeys(world.hosts, (Shop, 1))

        async def load(client):
            for id in range(100_000):
                with suppress(CallFailed, CallUnknown):
                    acknowledged[id] = await client.call(Shop.place, id)
                await asyncio.sleep(random.random() * 0.3)

        async def install(hosts, release):
            await asyncio.gather(
                *(stop(host, "kill" if kills and random.random() < 0.4 else "term") for host in hosts)
            )
            for host in hosts:
                if not kills and random.random() < 0.3:
                    host.codes.stored.clear()
                world.machine, rate = releases[host] = release
                await start(host, rate)
                await asyncio.sleep(random.choice((0, 0, 3)))

        async def operate(previous):
            """Wait until all nodes are ready, and do meanwhile what the messages say."""
            for _ in range(120):
                await asyncio.sleep(1)
                if not any(node_of(host).why_not_ready() for host in world.hosts):
                    return
                if named := re.search(r"start (\w+) with the previous release", problems(world)):
                    assert kills, "clean stops need no operator"
                    host = next(host for host in world.hosts if host.name == named[1])
                    await host.stop()
                    world.machine, rate = releases[host] = previous
                    await start(host, rate)
                    await asyncio.sleep(10)
            pytest.fail(f"the nodes are not ready: {problems(world)}")

        async with client_of(world, "load", deadline=5) as client:
            loading, previous = asyncio.create_task(load(client)), (Shop, 1)
            for rate in range(2, 5):
                release = random.choice((Shop, Edited)), rate
                while late := [host for host in world.hosts if releases[host] != release]:
                    await install(random.sample(late, random.randint(1, len(late))), release)
                    await operate(previous)
                await wait_until_in_force(*world.hosts)
                previous = release
            loading.cancel()
        assert await place(world, -1) == 4
        await wait_for_equal_states(world)
        assert all(acknowledged.items() <= machine_of(host).totals.items() for host in world.hosts)

    scenario()


@shop_test()
async def test_an_archive_gets_no_digest_of_a_standbys_replay(world):
    canary, _, leader = leader_last(world)
    await deploy(canary, 1, money="2")
    await place(world, 1)
    await asyncio.sleep(0.5)

    async def digest_from(host) -> int:
        node = node_of(host)
        request = LogRequest(node.cluster_id, 0, node.replica(0).raft.state.applied, linearizable=False)
        return (await ArchiveService(lambda group: node, host.archives, None).read_log(request)).digest

    assert (bool(await digest_from(leader)), await digest_from(canary)) == (True, 0)


def test_a_stopped_standby_is_freed():
    async def scenario(world):
        await place(world, 1)
        await deploy(host := world.hosts[0], 1, money="2")
        assert deployer_of(host).standby
        nodes.append(weakref.ref(host.node))

    nodes = []
    _run_shop(scenario)
    gc.collect()
    assert nodes[0]() is None
