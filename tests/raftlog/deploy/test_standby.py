"""A standby hands its class only a state that is known to be the acknowledged state."""

import asyncio
import errno
from unittest.mock import patch

import pytest
from msgspec.msgpack import decode
from msgspec.structs import replace

from raftlog import Context, Machine, command
from raftlog.admin import Refused
from raftlog.core.deployment import MARK, Record, Stage, encode_record
from raftlog.core.ids import META_GROUP
from raftlog.deploy.codes import LocalHelper
from raftlog.deploy.helper_replay import HelperReplay
from raftlog.deploy.standby import Standby
from raftlog.deploy.switching import Switching
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.state.marks import Marks
from raftlog.node.state.replay_check import ReplayCheck
from tests.raftlog.deploy.support import (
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
)
from tests.raftlog.node.state.support import stop
from tests.support.cluster import client_of, leader_of, machine_of, node_of, wait_for_log_line
from tests.support.polling import until


class Taxing(Till):
    """Other code with the same results, and another state."""

    name = "Till"

    @command
    def pay(self, context: Context) -> int:
        self.taxes += 7
        return super().pay(context)


class Unlucky(Till):
    """Stands for the same code on a host where a command fails."""

    name = "Till"

    @command
    def pay(self, context: Context) -> int:
        if len(self.fees) == 2 and not self.taxes:
            self.taxes = 1
            raise OSError(errno.EIO, "only here")
        return super().pay(context)


@pytest.mark.parametrize("wrong, crashes", [(Unlucky, 0), (Dearest, 0), (Dearest, 1)])
@till_test()
async def test_a_standby_keeps_no_events_of_a_helper_that_differs(world, wrong, crashes, monkeypatch):
    def crash_before_the_difference(*arguments):
        try:
            compare(*arguments)
        except OldCodeUnusable as error:
            raise next(failures, error) from None

    async def take_back_and_note(events, first):
        await take_back(events, first)
        ends.append(events.end.index)

    compare, take_back, ends = HelperReplay.compare, EventStream.take_back, []
    failures = iter([OldCodeUnusable("the helper has crashed")] * crashes)
    monkeypatch.setattr(HelperReplay, "compare", crash_before_the_difference)
    monkeypatch.setattr(EventStream, "take_back", take_back_and_note)

    async def read_fees(count):
        async with (
            client_of(world, "subscriber", [follower], follow=False) as client,
            asyncio.timeout(30),
            client.subscribe(Paid) as events,
        ):
            return [(await anext(events)).fee for _ in range(count)]

    follower, *others = sorted(world.hosts, key=lambda host: host is leader_of(world))
    follower.codes.stored = dict.fromkeys(follower.codes.stored, wrong)
    with patch.object(Switching, "run"):
        await restart(world, Dearer, follower)
        await pay(world)
        first_payment = node_of(leader_of(world)).applied(META_GROUP)
        await pay(world, 3)
        early = asyncio.create_task(read_fees(5 if wrong is Unlucky else 0))
        await asyncio.sleep(0.5)
    await restart(world, Dearer, *others)
    await wait_until_in_force(*world.hosts)
    assert list(failures) == []
    await pay(world)
    assert await read_fees(5) == [1, 1, 1, 1, 2]
    assert await early in ([], [1, 1, 1, 1, 2])
    if wrong is Dearest:  # all events share a file here, so the fees do not show how far they were removed
        assert ends[0] <= first_payment


class Deduplicating(Machine, emits=[Paid]):
    name = "Till"
    fees: set[int]
    taxes: int = 0

    def __init__(self) -> None:
        self.fees = set()


@pytest.mark.parametrize("is_large", [False, True])
@till_test()
async def test_helpers_that_differ_from_the_leader_do_not_outvote_it(world, monkeypatch, is_large):
    if is_large:  # the leader's digests then come after the helpers' digests
        await_digest = Marks._await_digest

        async def await_slow_digest(*arguments):
            await asyncio.sleep(1)
            await await_digest(*arguments)

        monkeypatch.setattr("raftlog.node.state.marks.SMALL_STATE", -1)
        monkeypatch.setattr(Marks, "_await_digest", await_slow_digest)
    first, second = followers = [host for host in world.hosts if host is not leader_of(world)]
    for host in followers:
        host.codes.stored = dict.fromkeys(host.codes.stored, Taxing)
    await restart(world, Dearer, first)
    await second.stop()
    await pay(world)
    await second.start()
    await wait_until_in_force(*followers)
    assert [(own_fees(host), machine_of(host).taxes) for host in followers] == [([1], 0)] * 2


@pytest.mark.parametrize(
    "steps, own_records, machine, serves",
    [
        ("pay", "all", Reworded, True),
        ("pay", "all", Taxing, False),
        ("pay", "results", Reworded, False),
        ("pay mark record", "none", Reworded, True),
        ("pay mark record", "none", Taxing, False),
        ("pay mark record pay", "none", Reworded, False),
        ("pay mark pay no-op record", "none", Reworded, False),
        ("pay mark record-without-state", "none", Reworded, False),
        ("pay mark record-without-results", "none", Reworded, False),
        ("pay accept", "all", Reworded, True),
        ("pay mark record accept", "none", Reworded, True),
        ("pay snapshot", "none", Reworded, True),
        ("pay pay snapshot", "none", Deduplicating, False),
        ("pay mark record-of-another-release", "results", Taxing, False),
    ],
)
@till_test(nodes=1)
async def test_without_any_old_code_only_a_verified_replay_serves(
    world, monkeypatch, steps, own_records, machine, serves
):
    (host,) = world.hosts
    replica, paid = node_of(host).replica(0), []
    monkeypatch.setattr(Standby, "_should_rehearse", False)  # a crossing can come before any rehearsal
    if own_records == "results":
        monkeypatch.setattr(ReplayCheck, "record_state", lambda *_: None)
    elif own_records == "none":
        monkeypatch.setattr(ReplayCheck, "expected_after", lambda *_: None)
    for step in steps.split():
        match step.split("-without-"):
            case ["pay"]:
                paid += await pay(world)
            case ["snapshot"]:
                replica.state.snapshot_schedule.request()
            case ["record", *unknown]:
                record = Record(replace(replica.state.marks.own, **dict.fromkeys(unknown)), ())
                replica.raft.propose_no_op(encode_record(record), world.clock.monotonic())
            case ["record-of-another-release"]:
                record = Record(replace(replica.state.marks.own, serializer=7), ())
                replica.raft.propose_no_op(encode_record(record), world.clock.monotonic())
            case _:
                replica.raft.propose_no_op(MARK if step == "mark" else b"", world.clock.monotonic())
        replica.context.schedule_full_run()
        await asyncio.sleep(1)
    await stop(host, "unsaved")
    # An operator's approval covers the new code, and never a helper that differs.
    host.codes.is_accepted = lambda code: "accept" in steps
    host.codes.stored = dict.fromkeys(host.codes.stored, Taxing) if "accept" in steps else {}
    world.machine = machine
    await host.start()
    await asyncio.sleep(5)
    assert deployer_of(host).stage is (Stage.RUNS if serves else Stage.FAILED)
    if not serves:
        await restart(world, Till, host)
    assert (await fees(world), machine_of(host).taxes) == (paid, 0)


@till_test(nodes=5)
async def test_the_state_of_an_abandoned_crossing_is_not_used(world):
    *early, late, _ = (host for host in world.hosts if host is not leader_of(world))
    await restart(world, Dearer, *early)
    await late.stop()
    await late.start()
    await until(lambda: deployer_of(leader_of(world)).switching.crossing, 30, interval=0.0001)
    await late.crash()
    assert await pay(world) == [1]
    assert all(deployer_of(host).standby.crossed for host in early)
    assert not any(node_of(host).replica(0).raft.state.constraints.prepared_switch for host in early)
    await late.start()
    await wait_until_in_force(*early, late)
    assert [own_fees(host) for host in (*early, late)] == [[1]] * 3


@till_test(nodes=1)
async def test_a_crossing_stores_no_snapshot_before_its_events_are_durable(world):
    await pay(world)
    with patch.object(EventStream, "flush", (is_durable := asyncio.Event()).wait):
        await crash_all(world, Dearer)
        await asyncio.sleep(5)
    assert node_of(world.hosts[0]).replica(0).context.wal.snapshots.newest(0) is None
    is_durable.set()
    assert await pay(world) == [2]


@pytest.mark.parametrize("machine", [Dearer, Deduplicating])
@till_test()
async def test_no_state_crosses_without_the_leaders_digests_or_with_a_loss(world, monkeypatch, machine):
    followers = [host for host in world.hosts if host is not leader_of(world)]
    if machine is Dearer:
        monkeypatch.setattr(Marks, "_set_own", lambda *_: None)
    with patch.object(Switching, "run"):
        await restart(world, machine, *followers)
        await pay(world, 2)
    before = [node_of(host).newest_snapshot(0) for host in followers]
    await wait_for_log_line(world, "the old code stays in force for now")
    await asyncio.sleep(1)
    assert [deployer_of(host).standby.crossed for host in followers] == [None, None]
    assert [node_of(host).newest_snapshot(0) for host in followers] == before
    assert await pay(world) == [1]


@pytest.mark.parametrize("error", [OldCodeUnusable, OSError])
@till_test(nodes=1)
async def test_a_helper_that_fails_for_a_while_skips_no_entry(world, error):
    await pay(world, 2)
    with patch.object(LocalHelper, "apply", side_effect=error("failed")):
        await crash_all(world, Dearer)
        await asyncio.sleep(3)
    assert await fees(world) == [1, 1]


@till_test()
async def test_a_helper_that_never_catches_up_still_lets_its_node_become_ready(world, monkeypatch):
    async def apply_behind_a_write(helper, entries, digested):
        is_behind.set()
        await client.call(Till.pay)
        await asyncio.sleep(0.2)  # the follower learns of the commit
        return await apply(helper, entries, digested)

    apply, host = LocalHelper.apply, next(host for host in world.hosts if host is not leader_of(world))
    world.machine, is_behind = Dearer, asyncio.Event()
    async with client_of(world, "load") as client:
        with patch.object(Standby, "_should_rehearse", False):
            await host.stop()
            await host.start()
            await asyncio.sleep(1)
            monkeypatch.setattr(LocalHelper, "apply", apply_behind_a_write)
            await client.call(Till.pay)
            await is_behind.wait()
        assert deployer_of(host).stage is Stage.PREPARING
        await until(lambda: deployer_of(host).stage is Stage.READY, 5)
        await host.crash()


class Forgetful(Machine, emits=[Paid]):
    name = "Till"
    taxes: int = 0


@till_test(nodes=1)
async def test_without_the_old_code_the_dropped_attributes_come_from_its_snapshot(world):
    await pay(world, 2)
    node_of(host := world.hosts[0]).replica(0).snapshot_schedule.request()
    await wait_for_log_line(world, "took a snapshot")
    kept = []
    host.codes.keep_dropped = lambda group, index, pieces: kept.append(decode(b"".join(pieces)))
    await crash_all(world, Forgetful, keeps_sources=False)
    assert (await until(lambda: kept, 30))[0]["fees"] == [1, 1]


@till_test()
async def test_the_comparison_of_a_changed_class_waits_for_the_missed_entries(world):
    host = next(host for host in world.hosts if host is not leader_of(world))
    await pay(world)
    await asyncio.sleep(1)
    await host.stop()
    await pay(world)
    world.machine = Dearer
    await host.start()
    host.disk.hold("sync")
    await asyncio.sleep(0.8)
    has_whole_log = deployer_of(host).has_whole_log
    host.disk.release("sync")
    assert not has_whole_log
    await until(lambda: deployer_of(host).has_whole_log)


@till_test()
async def test_a_node_that_begins_to_stand_by_offers_no_old_snapshot_for_a_backup(world):
    host = next(host for host in world.hosts if host is not leader_of(world))
    await pay(world)

    async def stand_by_meanwhile(node, group):
        deployer_of(host).stand_by(None, None)

    with (
        patch("raftlog.server.admin_service._catch_up", stand_by_meanwhile),
        pytest.raises(Refused, match="code"),
    ):
        await world.operator().snapshot(f"{host.name}:2", 0, linearizable=True)
