"""Regression tests of whole nodes for known bugs of Raft implementations, in tasks, disks and clocks."""

import asyncio
from types import SimpleNamespace
from typing import Any, Never

import msgspec
import pytest

from raftlog.core.ids import META_GROUP, Boot, RequestId
from raftlog.core.settings import Settings
from raftlog.machine.result import Kind, Refusal
from raftlog.transport.client.consistency import Level
from raftlog.transport.limits import Lane
from raftlog.transport.peer.codec import encode_frame
from raftlog.transport.peer.port import Forward
from tests.support.cluster import (
    TIMEOUT,
    SimulatedCluster,
    SteppedTally,
    additions,
    cluster_test,
    follower_of,
    kinds,
    leader_of,
    machine_of,
    node_of,
    read,
    run_cluster,
    sim_loop,
    submit,
    value,
    wait_for_equal_counters,
    wait_for_leader,
    wait_for_log_line,
)


def run_out_of_memory() -> Never:
    """What a command does where no memory is left."""
    raise MemoryError("no memory left")


@pytest.mark.medium
@cluster_test(machine=lambda: SteppedTally(lambda: sim_loop().spend(3_000)))
async def test_p6_slow_commands_hold_up_neither_heartbeats_nor_elections(world: SimulatedCluster) -> None:
    """Applying yields to the loop between slices, so seconds of it change no leader."""

    leader = await wait_for_leader(world)
    term = node_of(leader).status().term
    answers = submit(node_of(leader), additions(800))
    assert kinds(await answers.wait()) == {Kind.OK}
    assert world.loop.time() > 4.0, "it was not slow"
    for host in world.hosts:
        assert node_of(host).status().term == term, f"{host.name} saw an election"


@cluster_test(machine=SteppedTally)
async def test_a_node_without_memory_to_apply_transfers_leadership_and_answers_no_read(
    world: SimulatedCluster,
) -> None:
    """MemoryError in a command: that node goes on voting and replicating, leads no more, and tries again."""

    leader = await wait_for_leader(world)
    assert value((await submit(node_of(leader), additions()).wait())[0]) == 1
    await asyncio.sleep(0.1)  # so that both followers get the next entry at once
    machine_of(leader).step = run_out_of_memory
    begun = world.loop.time()
    answers = submit(node_of(leader), additions())
    assert kinds(await answers.wait()) == {Kind.UNKNOWN}
    assert world.loop.time() - begun < 0.5, "the answer waited for something else to happen"
    levels = (Level.LINEARIZABLE, Level.LEASE, Level.LOCAL, Level.at_least(1), Level.bounded(60.0))
    for level in levels:
        assert (await read(node_of(leader), level=level)).kind is Kind.FAILED, level
    assert not node_of(leader).serving
    assert any("MemoryError" in told for told in node_of(leader).impairments)
    await world.hosts[world.hosts.index(leader) - 1].crash()
    second = await wait_for_leader(world, among=[host for host in world.hosts if host.node is not None])
    assert second is not leader
    assert value((await submit(node_of(second), additions()).wait())[0]) == 3, (
        "it neither votes nor acknowledges"
    )
    while node_of(leader).applied(META_GROUP) == 0:
        seen = await read(node_of(leader), level=Level.LOCAL)
        assert seen.kind is Kind.FAILED, "a state that is built anew was shown half-way"
        await asyncio.sleep(0.01)
    await wait_for_equal_counters(world, 3)
    assert node_of(leader).impairments == ()


@cluster_test(machine=SteppedTally, settings=Settings(max_recent=1))
async def test_a_node_with_an_unreadable_log_refuses_reads_and_never_leads(world: SimulatedCluster) -> None:
    """What it would have to apply next is lost here: it says so instead of leaving calls and reads waiting."""

    broken = await wait_for_leader(world)
    machine_of(broken).step = run_out_of_memory
    assert kinds(await submit(node_of(broken), additions()).wait()) == {Kind.UNKNOWN}
    for _ in range(100):  # reading is what building the state anew begins with
        broken.disk.fail_once("read")
    leader = await wait_for_leader(world)
    await wait_for_log_line(world, "cannot continue applying")
    assert (await read(node_of(broken))).kind is Kind.FAILED
    assert not node_of(broken).serving
    await leader.crash()
    for _ in range(500):
        await asyncio.sleep(0.02)
        assert node_of(broken).status().role == "follower", "it would lead what it cannot apply"
    await leader.start()
    assert kinds(await submit(node_of(await wait_for_leader(world)), additions()).wait()) == {Kind.OK}
    broken.disk.clear_failures()
    await wait_for_log_line(world, "can be read again")
    await wait_for_equal_counters(world, 2)
    assert not node_of(broken).impairments


@cluster_test(machine=SteppedTally, settings=Settings(max_recent=1))
async def test_a_failed_read_of_the_log_is_retried(world: SimulatedCluster) -> None:
    """A node does not fall silent over it: it applies on after a moment, and no other node notices."""

    broken = await wait_for_leader(world)
    machine_of(broken).step = run_out_of_memory
    assert kinds(await submit(node_of(broken), additions()).wait()) == {Kind.UNKNOWN}
    for _ in range(4):
        broken.disk.fail_once("read")
    await wait_for_log_line(world, "cannot read the log")
    await wait_for_equal_counters(world, 1)
    assert not any("cannot continue applying" in line for line in world.log)


@cluster_test()
async def test_c13_a_draining_node_answers_open_calls_and_refuses_new_ones(world: SimulatedCluster) -> None:
    """Neither from its own clients nor from those of other nodes; every call gets an answer."""

    leader = await wait_for_leader(world)
    follower = next(host for host in world.hosts if host is not leader)
    under_way = [submit(node_of(host), additions(3)) for host in world.hosts]
    await asyncio.sleep(0.005)
    draining = asyncio.get_running_loop().create_task(node_of(leader).drain(1.0))
    await asyncio.sleep(0)
    during = [submit(node_of(host), additions(3)) for host in (leader, follower)]
    begun = world.loop.time()
    await draining
    assert world.loop.time() - begun < 1.0, "it waited for nothing"
    told = {answers: kinds(await answers.wait()) for answers in (*under_way, *during)}
    for answers in (under_way[world.hosts.index(leader)], during[0]):
        assert told[answers] == {Kind.OK}, "its own clients' were not held back until another led"
    assert all(each in ({Kind.OK}, {Kind.FAILED}) for each in told.values()), told
    assert kinds(await submit(node_of(leader), additions(3)).wait()) == {Kind.FAILED}
    assert value(await read(node_of(follower))) == 3 * list(told.values()).count({Kind.OK}), (
        "what was refused happened"
    )


@cluster_test()
async def test_a_node_that_waits_for_space_can_be_stopped(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    leader.disk.hold("allocate")  # that there is no space shows when entries wait for it already
    leader.disk.capacity = 0
    for _ in range(8):
        submit(node_of(leader), additions(1, "x" * 20_000))
        await asyncio.sleep(0.05)
    leader.disk.release("allocate")
    await wait_for_log_line(world, "waiting for space")
    async with asyncio.timeout(TIMEOUT):
        await leader.stop()


@cluster_test(machine=SteppedTally)
async def test_a_leader_refuses_commands_of_a_later_machine_version(world: SimulatedCluster) -> None:
    """A newer node passes on a command that it knows; in the log it would stop every older one from applying."""

    leader = await wait_for_leader(world)
    follower = next(host for host in world.hosts if host is not leader)
    machine_of(follower).__class__ = NextRelease
    old, new = additions()[0], msgspec.structs.replace(additions()[0], machine_version=2)
    results = await submit(node_of(follower), [old, new, old]).wait()
    assert [result.kind for result in results] == [Kind.OK, Kind.FAILED, Kind.OK]
    assert [value(result) for result in results[::2]] == [1, 2]
    assert kinds(await submit(node_of(follower), [new]).wait()) == {Kind.FAILED}
    await wait_for_equal_counters(world, 2)


class NextRelease(SteppedTally):
    """The next release of the machine."""

    version = 2


@cluster_test()
async def test_p2_a_forward_nested_too_deep_is_dropped(world: SimulatedCluster) -> None:
    """Whatever is nested too deep to be decoded is a bad frame, not the end of the node."""

    node, sender = node_of(world.hosts[0]), world.hosts[1].id
    deep = b"\x91\x97\x00\x01\x00\x01\x01\xc4\x01x" + b"\x91" * 100_000 + b"\x00"
    node.peers.receive(sender, Lane.BULK, encode_frame(Forward(META_GROUP, RequestId(Boot(1), 1), deep)))
    await wait_for_log_line(world, "dropped a frame")
    assert kinds(await submit(node, additions()).wait()) == {Kind.OK}


@cluster_test()
async def test_a_follower_that_has_lost_a_write_ends_and_takes_no_further_frame(
    world: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It writes outside its turns. Later entries must not reach the disk behind those that the lost ones replaced."""
    host = follower_of(world)
    node, stepped = node_of(host), []
    receive = node.peers.receive

    def fail(*_: object) -> None:
        monkeypatch.setattr(node.replica(META_GROUP).raft, "step", lambda *args: stepped.append(args))
        raise Defect("submit")

    def twice(*frame: Any) -> None:
        receive(*frame)
        receive(*frame)

    monkeypatch.setattr(node.writer, "submit", fail)
    monkeypatch.setattr(node.peers, "receive", twice)
    await submit(node_of(leader_of(world)), additions()).wait()
    error = await host.death()
    assert isinstance(error, BaseExceptionGroup)
    assert error.split(Defect)[1] is None, error
    assert not stepped


@pytest.mark.medium
@pytest.mark.parametrize("task", ["pump", "writer", "work"])
def test_p7_a_task_that_raises_takes_its_node_down(task: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing of a node outlives one of its tasks: callers are answered, others take over, a restart goes on."""

    def fail(*_: object) -> Any:
        raise Defect(task)

    async def work() -> None:
        fail()

    async def scenario(world: SimulatedCluster) -> None:
        leader = await wait_for_leader(world)
        node = node_of(leader)
        answers = submit(node, additions())
        match task:
            case "pump":
                monkeypatch.setattr(node, "clock", SimpleNamespace(monotonic=fail))
            case "writer":
                monkeypatch.setattr(node.wal, "append", fail)
            case _:
                node.start(work())
        error = await leader.death()
        assert isinstance(error, BaseExceptionGroup)
        assert error.split(Defect)[1] is None, error
        assert kinds(await answers.wait()) <= {Kind.UNKNOWN, Kind.FAILED}
        assert kinds(await submit(node, additions(1, "late")).wait()) == {Kind.FAILED}
        others = [host for host in world.hosts if host is not leader]
        leading = node_of(await wait_for_leader(world, among=others))
        assert kinds(await submit(leading, additions(1, "y")).wait()) == {Kind.OK}
        await leader.start()
        await wait_for_leader(world)
        await wait_for_equal_counters(world, 1, "y")
        await wait_for_equal_counters(world, 0, "late")

    run_cluster(scenario)


class Defect(Exception):
    """Our own mistake, wherever it is."""


@cluster_test(machine=lambda: SteppedTally(lambda: sim_loop().spend(1_000)))
async def test_a6_reads_see_what_is_reported_as_applied(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    index = node_of(leader).status().last + 1
    answers = submit(node_of(leader), additions(64))
    halves = 0
    while answers.results is None:
        for host in world.hosts:
            node = node_of(host)
            seen = value(await read(node, level=Level.LOCAL))
            reported = max(node.applied(META_GROUP), node.status().applied)
            assert seen == 64 or reported < index, f"{host.name} shows {seen} at {reported}"
            halves += 0 < seen < 64
        await asyncio.sleep(0.0001)
    assert halves, "no entry was ever seen half-way: no test"
    assert kinds(await answers.wait()) == {Kind.OK}


@cluster_test()
async def test_c2_q1_an_isolated_leader_answers_unknown_or_refuses(world: SimulatedCluster) -> None:
    """Its open commands are unknown, its reads are refused, and what it calls failed never happens."""

    old = await wait_for_leader(world)
    others = [host for host in world.hosts if host is not old]
    world.network.isolate(old.name, [host.name for host in others])
    opened = submit(node_of(old), additions(1, "open"))
    passed = submit(node_of(others[0]), additions(1, "passed"))
    asked = asyncio.get_running_loop().create_task(read(node_of(old)))
    assert kinds(await opened.wait()) == {Kind.UNKNOWN}
    assert (await asked).kind is Kind.FAILED
    late = submit(node_of(old), additions(1, "late"))
    assert kinds(await late.wait()) == {Kind.FAILED}
    new = await wait_for_leader(world, among=others)
    assert value((await submit(node_of(new), additions()).wait())[0]) == 1
    assert (await read(node_of(old))).kind is Kind.FAILED
    assert kinds(await passed.wait()) == {Kind.UNKNOWN}
    world.network.heal()
    await wait_for_leader(world)
    await wait_for_equal_counters(world, 0, "late")
    await wait_for_equal_counters(world, 1)


@cluster_test()
async def test_p9_submitted_commands_are_not_shared_with_the_caller(world: SimulatedCluster) -> None:
    node = node_of(await wait_for_leader(world))
    commands = additions(3)
    answers = submit(node, commands)
    commands.clear()
    assert [value(result) for result in await answers.wait()] == [1, 2, 3]


@cluster_test(settings=Settings(max_recent=1))
async def test_a_leader_with_unreadable_entries_steps_down_and_refuses_reads(world: SimulatedCluster) -> None:
    """The hole lies below what it has applied itself; still the core hands out nothing beyond it any more."""

    broken = await wait_for_leader(world)
    behind = next(host for host in world.hosts if host is not broken)
    await behind.crash()
    assert kinds(await submit(node_of(broken), additions(20)).wait()) == {Kind.OK}
    for _ in range(5):  # reading is what sending old entries begins with
        broken.disk.fail_once("read")
    await behind.start()
    await wait_for_log_line(world, "cannot be read here")
    assert node_of(broken).impairments, "the event is not reported"
    leader = await wait_for_leader(world, among=[host for host in world.hosts if host is not broken])
    assert kinds(await submit(node_of(leader), additions()).wait()) == {Kind.OK}
    assert (await read(node_of(broken))).kind is Kind.FAILED


def test_timers_that_fire_early_silence_no_leader() -> None:
    """uvloop counts in milliseconds: a timer that comes before its deadline must be set again."""

    async def scenario(world: SimulatedCluster) -> None:
        world.loop.early = 1_000
        leader = await wait_for_leader(world)
        term = node_of(leader).status().term
        await asyncio.sleep(10)
        assert await wait_for_leader(world) is leader
        assert node_of(leader).status().term == term, "followers missed its heartbeats"

    for seed in range(3):
        run_cluster(scenario, seed=seed)


@cluster_test()
async def test_a_crashed_leader_is_not_named_to_clients(world: SimulatedCluster, monkeypatch) -> None:
    """They would be sent there again and again until an election timeout has passed."""
    monkeypatch.setattr(
        "raftlog.core.raft.Raft.peer_lost", lambda *_: None
    )  # no early election, as under a lease
    leader = await wait_for_leader(world)
    follower = next(host for host in world.hosts if host is not leader)
    await leader.crash()
    await asyncio.sleep(0.3)  # the connection is known to be gone; the election timeout has not passed
    (result,) = await submit(node_of(follower), additions()).wait()
    assert result.kind is Kind.FAILED
    assert msgspec.msgpack.decode(result.body, type=Refusal).leader is None
