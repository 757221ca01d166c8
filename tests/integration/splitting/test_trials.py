"""Trials and dry runs name what a split would break, and a mistake after a split is reported."""

import asyncio
import json
import weakref
from contextlib import suppress
from datetime import timedelta
from typing import Annotated, ClassVar
from unittest.mock import patch

import pytest

from raftlog import ByKey, Context, LeadershipLost, Machine, Ok, command, shard_of_key
from raftlog.admin.members import ChangeNotDone
from raftlog.admin.reports.status import cluster_problem, settled_status
from raftlog.core.versions import CHECKS_SHARD_KEYS, LEVEL
from raftlog.shards.admin.splits import begin_trial, end_trial, plan_split, split_machine
from raftlog.shards.extension import Shards
from raftlog.shards.trials import replica_trial, trials
from raftlog.util.process.process_limits import MemoryUse
from statemachines.kv import KeyValue, Put
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of
from tests.support.placement import group_list
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.servers import member_of_all
from tests.support.split_bank import HERE, THERE, USERS, Bank
from tests.support.splitting import findings, operator_of, warnings_of

pytestmark = pytest.mark.medium


@cluster_test(machine=Bank, nodes=3)
async def test_a_trial_counts_each_mistake_once_and_leaves_no_trace(world):
    members = await operator_of(world)
    async with client_of(world, "c") as client:
        await client.call(Bank.claim, HERE, "ada")
        await begin_trial(members, "Bank", 2)
        await client.call_many(Bank.deposit, [(user, 5) for user in USERS])
        assert await client.call_many(Bank.balance, [(user,) for user in USERS]) == [Ok(5)] * len(USERS)
        assert await findings(members) == {}
        (gap,) = (await plan_split(members, "bank", 2)).unchecked
        assert gap.startswith("real calls of Bank.ban, Bank.charge, Bank.forget, Bank.give,")
        assert cluster_problem(await settled_status(members.operator, members.known, 30)) is None

        await client.call_many(Bank.give, [(HERE, THERE, 1), (HERE, THERE, 1), (HERE, HERE, 1)])
        await client.call(Bank.give_later, HERE, THERE)
        await client.call(Bank.charge, HERE)
        assert not await client.call(Bank.claim, THERE, "ada")
        assert await client.call_many(Bank.sum_of, [([HERE, THERE],)] * 20) == [Ok(10)] * 20
        assert (await client.call(Bank.total), await client.call(Bank.is_owed, HERE)) == (60, False)
    await asyncio.sleep(15)
    for host in world.hosts:
        await host.crash()
        await host.start()
    await settled_status(members.operator, members.known, 30)
    assert await findings(members) == {
        ("Bank.give", "other_shard"): 3,
        ("Bank.fees", "copied"): 1,
        ("Bank.claim", "result"): 1,
        ("Bank.sum_of", "rejected"): 20,
        ("Bank.total", "no_key"): 1,
        ("Bank.is_owed", "all_entries"): 1,
    }
    assert "balances is marked ByKey" in (await plan_split(members, "bank", 2)).problem
    assert "tries a split of bank" in await warnings_of(members)

    assert all(finding.clients for finding in (await end_trial(members, "bank")).findings)
    assert (await warnings_of(members), group_list(world).changes) == ("", 0)
    assert not any([trials.FILE in await host.disk.names() for host in world.hosts])


@cluster_test(machine=Bank, nodes=3)
async def test_a_trial_says_what_it_has_missed(world):
    members = await operator_of(world)
    await (absent := follower_of(world)).crash()
    with patch.object(Bank, "keep_keys", lambda self, owns: 1 / 0):
        assert len((await begin_trial(members, "bank", 2)).failures) == 1
    await absent.start()
    with patch.object(replica_trial, "_MAX_PENDING", 4):
        async with client_of(world, "c") as client:
            await client.call_many(Bank.balance, [(HERE,)] * 50)
    assert (await findings(members)).keys() == {("the state", "unchecked"), ("calls", "unchecked")}
    gaps = "\n".join((await plan_split(members, "bank", 4)).unchecked)
    assert "it has no trial" in gaps
    assert "the trial is for 2" in gaps


@cluster_test(machine=KeyValue, nodes=3)
async def test_a_dry_run_names_only_the_reads_and_features_in_use(world):
    members = await operator_of(world)
    async with client_of(world, "c") as client:
        await client.call(KeyValue.put, HERE, b"")
        await client.call(KeyValue.get_many, [HERE])
        plan = await plan_split(members, "kv", 2)
        assert (plan.warnings, plan.unchecked[0]) == (
            [],
            "whether every call of KeyValue.get_many fits one shard",
        )

        await client.call(KeyValue.get_many, [HERE, THERE])
        await client.call(KeyValue.store_version)
        await client.call(KeyValue.put_many, [Put(HERE, b"", session=True)])
        async with client.pipeline() as pipeline:
            await pipeline.call(KeyValue.put, THERE, b"")
        await client.call_many(KeyValue.get, [(HERE,)] * 500)
        await asyncio.sleep(1)
        text = "\n".join((await plan_split(members, "kv", 2)).warnings)
    assert [word for word in ("get_many", "store_version", "session", "pipeline") if word not in text] == []


@cluster_test(machine=Bank, nodes=1)
async def test_a_dry_run_finds_a_rare_command_and_generates_the_unused(world):
    members = await operator_of(world)
    async with client_of(world, "c") as client:
        await client.call(Bank.give, HERE, THERE, 1)
        await client.call_many(Bank.claim, [(HERE, "ada"), (THERE, "ada")])
        await client.call_many(Bank.deposit, [(user, 1) for user in USERS] * 200)
    await (host := leader_of(world)).crash()
    await host.start()
    plan = await plan_split(members, "bank", 2)
    generated = {warning.split()[0]: "generated" in warning for warning in plan.warnings}
    assert not plan.problem
    assert generated.items() >= {"Bank.give": False, "Bank.claim": False, "Bank.is_owed": True}.items()


@cluster_test(machine=Bank, nodes=3)
async def test_a_split_ends_its_trial_and_the_shards_can_be_tried_again(world):
    members = await operator_of(world)
    await begin_trial(members, "bank", 2)
    await split_machine(members, "bank", 2, accept_findings="all")
    await asyncio.sleep(5)
    assert await warnings_of(members) == ""
    await begin_trial(members, "bank", 4)
    friend = next(user for user in USERS if shard_of_key(user, 4) == (shard_of_key(HERE, 4) + 2) % 4)
    async with client_of(world, "c") as client:
        await client.call(Bank.give, HERE, friend, 1)
    assert await findings(members, shards=4) == {("Bank.give", "other_shard"): 1}


@cluster_test(machine=Bank, nodes=1, level=CHECKS_SHARD_KEYS - 1)
async def test_a_misplaced_key_is_reported_until_it_is_removed(world):
    members, host = await operator_of(world), leader_of(world)
    await split_machine(members, "bank", 2, accept_findings="all")
    own = [f"{{{HERE}}}{number}" for number in range(3000)]
    async with client_of(world, "c") as client:
        await client.call(Bank.ban, HERE, own)
        await asyncio.sleep(5)
        assert "ByKey" not in await warnings_of(members)
        await client.call(Bank.give, HERE, THERE, 1)
        await asyncio.sleep(1)
        assert f"balances of shard 0 has the key {THERE!r} of shard 1" in await warnings_of(members)

        await client.call(Bank.ban, HERE, [THERE])
        await members.operator.snapshot(members.known[0], 1)
        await asyncio.sleep(5)
        await host.crash()
        await host.start()
        await asyncio.sleep(10)
        assert (await warnings_of(members)).count("ByKey attribute") == 2
        await client.call(Bank.forget, HERE, THERE)
        await asyncio.sleep(5)
        assert "attribute balances" not in await warnings_of(members)


@cluster_test(machine=Bank, nodes=3)
async def test_one_node_at_a_time_is_leading_through_two_splits(world):
    members, terms, inside = await operator_of(world), [], set()

    async def lead(host):
        while True:
            with suppress(LeadershipLost):
                async with host.server.leading() as term:
                    terms.append(term)
                    inside.add(host)
                    try:
                        await asyncio.Future()
                    finally:
                        inside.remove(host)

    tasks = [asyncio.create_task(lead(host)) for host in world.hosts]
    for shards in 2, 4:
        split = await split_machine(members, "bank", shards, accept_findings="all")
        await asyncio.sleep(10)
        assert [host.node.led_term(split.first_child) for host in inside] == [terms[-1]]
    assert terms == sorted(set(terms))
    for task in tasks:
        assert task.cancel()
    await asyncio.wait(tasks)


@cluster_test(machine=Bank, nodes=1)
async def test_a_trial_frees_its_copies_when_memory_is_short_and_still_checks_keys(world):
    members, running = await operator_of(world), leader_of(world).node.extension(Shards).trials._running
    await begin_trial(members, "bank", 2)
    copies = [weakref.ref(copy.machine) for copy in running[0]._workspace._copies]
    running[0]._memory_use = lambda: MemoryUse(used=90, limit=100)
    async with client_of(world, "c") as client:
        await asyncio.sleep(25)
        await client.call(Bank.total)
    assert {copy() for copy in copies} == {None}
    assert (await findings(members)).keys() == {("the state", "unchecked"), ("Bank.total", "no_key")}


class Indexed(KeyValue):
    @command(shard_by="key")
    def put_both(self, context: Context, key: str, other: str) -> None:
        self.put(context, key, b"")
        self.put(context, other, b"")

    @command(shard_by="key")
    def arm(self, context: Context, key: str, other: str) -> None:
        context.call_after(timedelta(seconds=1000), self.delete, other, name=f"alarm {other}")

    @command(shard_by="key")
    def disarm(self, context: Context, key: str, other: str) -> None:
        context.cancel_timer(f"alarm {other}")


@cluster_test(machine=Indexed, nodes=1, level=CHECKS_SHARD_KEYS - 1)
async def test_the_keys_and_timers_of_a_subclass_of_kv_are_checked(world):
    members, methods = await operator_of(world), (Indexed.put_both, Indexed.disarm, Indexed.arm)
    async with client_of(world, "c") as client:
        await client.call(Indexed.arm, THERE, THERE)
        await begin_trial(members, "indexed", 2)
        with pytest.raises(ChangeNotDone, match="a trial of 2 shards runs"):
            await begin_trial(members, "indexed", 4)
        for other in HERE, HERE, THERE:
            for method in methods:
                await client.call(method, HERE, other)
        assert await findings(members, "indexed") == {
            ("Indexed.put_both", "other_shard"): 1,
            ("Indexed.disarm", "timer"): 1,
            ("Indexed.arm", "timer"): 1,
        }
        names = [f"Indexed.{name}" for name in ("put_both", "disarm", "arm")]
        for left in names:  # an approval covers only the method that it names
            with pytest.raises(ChangeNotDone, match=f"would break {left},.*--accept-finding {left};"):
                await split_machine(members, "indexed", 2, accept_findings={*names} - {left})
        await split_machine(members, "indexed", 2, accept_findings=names)
        await client.call(Indexed.put_both, HERE, THERE)
        await asyncio.sleep(1)
        assert f"_items of shard 0 has the key {THERE!r}" in await warnings_of(members)


class Till(Machine):
    sales: Annotated[dict[str, int], ByKey]
    works_on: ClassVar[object] = None
    """The only instance on which the command works; None for all."""

    def __init__(self) -> None:
        self.sales = {}

    @command(shard_by="user")
    def sell(self, user: str, parts: int) -> None:
        if Till.works_on not in (None, self):
            raise RuntimeError("no printer")
        self.sales[user] = 12 // parts


@cluster_test(machine=Till, nodes=1)
async def test_commands_that_fail_only_on_a_copy_have_not_passed(world):
    members = await operator_of(world)
    only_live = patch.object(Till, "works_on", leader_of(world).node.replica(0).applier.machine)
    async with client_of(world, "c") as client:
        await client.call(Till.sell, HERE, 1)
        with only_live:
            plan = await plan_split(members, "till", 2)
        assert "no printer" in plan.failed[0]
        assert plan.warnings[0] == plan.failed[0]

        await begin_trial(members, "till", 2)
        await client.outcomes(Till.sell, [(HERE, 1), (HERE, 0)])
        assert await findings(members, "till") == {}
        with only_live:
            assert not (await plan_split(members, "till", 2)).failed  # the trial has seen the command succeed
            await client.call(Till.sell, HERE, 2)
            assert await findings(members, "till") == {("the state", "unchecked"): 1}


@pytest.mark.real
async def test_a_dry_run_with_failed_commands_exits_with_an_error(tmp_path):
    async with member_of_all(tmp_path, Till, {}) as server, server.client() as client:
        await until(lambda: server.node.status(0).membership.versions.level == LEVEL)
        words = "machine", "split", "till", "--shards", "2", "--dry-run", "--node", server.advertised
        for parts, code, text in ((0, 1, "warning: Till.sell failed"), (1, 0, "not checked: some calls")):
            await client.outcome(Till.sell, HERE, parts)
            result = await asyncio.to_thread(raftlog, *words)
            assert (result.code, text in result.out, "lacks the shard keys" in result.out) == (
                code,
                True,
                True,
            )


@pytest.mark.real
async def test_yes_does_not_overrule_the_dry_run(tmp_path):
    async with member_of_all(tmp_path, Bank, {}) as server:
        await until(lambda: server.node.status(0).membership.versions.level == LEVEL)
        words = "machine", "split", "bank", "--shards=2", "--yes", "--json", "--node", server.advertised
        result = await asyncio.to_thread(raftlog, *words)
        subjects = {text.split()[0] for text in json.loads(result.out)["objections"]}
        assert (result.code, server.node.machines.directory.topology.is_parent(0)) == (1, False)
        assert subjects >= {"Bank.is_owed", "Bank.give"}
        result = await asyncio.to_thread(raftlog, *words, *(f"--accept-finding={name}" for name in subjects))
        assert (result.code, json.loads(result.out)["state"]) == (0, "finished")
