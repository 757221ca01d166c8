"""Replicas whose states differ: found by digests of results or of whole states, fenced, and restored from a peer."""

import asyncio
import itertools
from functools import partial

import pytest

from raftlog import Machine, command, query
from raftlog.core.digests import Origin
from raftlog.core.ids import META_GROUP
from raftlog.core.raft import Raft
from raftlog.core.versions import LEVEL
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from raftlog.node import Node
from raftlog.node.membership.leadership_transfer import NewLeader
from raftlog.node.state import state_comparison
from tests.raftlog.node.state.support import FailingOnce
from tests.support.cluster import (
    SMALL,
    Host,
    SimulatedCluster,
    add,
    additions,
    call,
    cluster_test,
    follower_of,
    followers_of,
    leader_of,
    machine_of,
    node_of,
    run_cluster,
    submit,
    wait_for_equal_states,
)
from tests.support.polling import until
from tests.support.tally import Tally


def corrupt_state(host: Host) -> None:
    """A bit of the state changes that nobody wrote: the next answer differs from that of the others."""
    assert host.node is not None
    machine_of(host).counts["x"] += 1 << 20


def fence_reason(host: Host) -> str:
    """Why it is; empty: it is not, or does not run."""
    return "" if host.node is None else host.node.status().fenced


def is_in_doubt(node: Node) -> bool:
    return any("a quorum has yet to say" in sentence for sentence in node.impairments)


@pytest.mark.medium
@cluster_test(seed=11, retention=SMALL)
async def test_a1_diverged_follower_is_fenced_and_restored(world: SimulatedCluster) -> None:
    await add(world, 70)
    await wait_for_equal_states(world)
    wrong = follower_of(world)
    before = wrong.node and wrong.node.status().applied
    corrupt_state(wrong)
    await add(world, 1)
    await until(lambda: bool(fence_reason(wrong)))
    node = wrong.node
    assert f"since some entry of {before + 1 if before else 0} to" in fence_reason(wrong)
    answer = node.query(META_GROUP, 1, encode_call(Tally.read, "x"))
    assert answer.kind is Kind.FAILED
    assert b"fenced" in answer.body
    assert not node.serving
    assert node.newest_snapshot(META_GROUP) is None, "it would give others a state that is wrong"
    assert any("fenced" in line for line in node.impairments)
    await add(world, 3)
    await until(lambda: not fence_reason(wrong))
    await wait_for_equal_states(world)
    assert node.query(META_GROUP, 1, encode_call(Tally.read, "x")).body == b"\x4a", "74 were added"
    await wrong.crash()
    await wrong.start()
    await wait_for_equal_states(world)
    assert not fence_reason(wrong)


@pytest.mark.medium
@cluster_test(seed=12, retention=SMALL)
async def test_diverged_leader_steps_down(world: SimulatedCluster) -> None:
    await add(world, 70)
    await wait_for_equal_states(world)
    wrong = leader_of(world)
    corrupt_state(wrong)
    await add(world, 1)
    await until(lambda: bool(fence_reason(wrong)))
    assert wrong.node.status().role == "follower"
    await until(lambda: any(h.node and h.node.status().role == "leader" for h in world.hosts))
    assert leader_of(world) is not wrong
    await add(world, 3)
    await until(lambda: not fence_reason(wrong))
    await wait_for_equal_states(world)


@pytest.mark.medium
@cluster_test(seed=1, retention=SMALL)
async def test_fenced_leader_answers_nothing_after_a_transfer(world: SimulatedCluster) -> None:
    """What it had proposed waits for the next leader to decide it, and it applies that itself: fenced by then."""
    await add(world, 70)
    await wait_for_equal_states(world)
    wrong = leader_of(world)
    node = wrong.node
    assert node is not None
    corrupt_state(wrong)
    await add(world, 1)
    wrong.disk.hold("sync")
    answers = submit(node, additions())
    await asyncio.sleep(0.005)
    assert isinstance(await node.transfer(META_GROUP, None), NewLeader)
    await add(world, 1)  # with this one it hears of the commit
    await until(lambda: bool(fence_reason(wrong)))
    assert answers.results is None, "it was given up before: no test"
    wrong.disk.release("sync")
    [answer] = await answers.wait()
    assert answer.kind is Kind.UNKNOWN, f"it says {answer}"


@pytest.mark.medium
@cluster_test(seed=16, retention=SMALL)
async def test_results_of_a_replaced_state_are_withheld(world: SimulatedCluster) -> None:
    await add(world, 70)
    await wait_for_equal_states(world)
    wrong = leader_of(world)
    node = wrong.node
    assert node is not None
    tally = machine_of(wrong)
    tally.counts = FailingOnce(tally.counts)
    answers = submit(node, additions(name="unlucky"))
    await asyncio.sleep(0.02)
    assert isinstance(await node.transfer(META_GROUP, None), NewLeader)
    assert answers.results is None, "it was given up before: no test"
    await until(lambda: bool(fence_reason(wrong)))
    await add(world, 3)
    await until(lambda: not fence_reason(wrong))
    [answer] = await answers.wait()
    assert answer.kind is Kind.UNKNOWN, f"it says {answer}"


@pytest.mark.medium
@pytest.mark.parametrize("delay", [0, 0.03], ids=["before the fence is durable", "afterwards"])
@cluster_test(seed=13, retention=SMALL)
async def test_fence_survives_crashes_during_the_restore(world: SimulatedCluster, delay: float) -> None:
    await add(world, 145)  # it has snapshots of its own by now
    await wait_for_equal_states(world)
    wrong = follower_of(world)
    corrupt_state(wrong)
    adding = asyncio.create_task(add(world, 45))  # and one more, of the wrong state
    await until(lambda: bool(fence_reason(wrong)))
    await asyncio.sleep(delay)
    for _ in range(3):
        await wrong.crash()
        await wrong.start()
        await asyncio.sleep(0.05)
    await adding
    await add(world, 3)
    await wait_for_equal_states(world)
    await add(world, 1)
    await until(lambda: not fence_reason(wrong))
    assert any(name.endswith(".bad") for name in wrong.disk.platter.names), (
        "its own snapshots are still in use"
    )
    await wrong.crash()
    await wrong.start()
    await wait_for_equal_states(world)
    for host in world.hosts:
        answer = host.node.query(META_GROUP, 1, encode_call(Tally.read, "x"))
        assert answer.body == b"\xcc\xc2", f"{host.name}: 194 were added"


@cluster_test(seed=17, retention=SMALL)
async def test_state_made_by_other_code_is_replaced(world: SimulatedCluster) -> None:
    """Both run the same code by now, and their states may still differ: no digest says so."""
    await add(world, 20)
    await wait_for_equal_states(world)
    host = follower_of(world)
    applier = host.node.replicas[META_GROUP].applier
    applier.gate.origin = Origin(applier.gate.origin.code, 7)
    corrupt_state(host)
    await until(lambda: applier.gate.origin.lineage == 0)
    await add(world, 1)
    await wait_for_equal_states(world)
    assert host.node.query(META_GROUP, 1, encode_call(Tally.read, "x")).body == b"\x15", "21 were added"


@cluster_test(seed=14, nodes=2, retention=SMALL)
async def test_difference_without_a_quorum_is_reported(world: SimulatedCluster) -> None:
    await add(world, 20)
    await wait_for_equal_states(world)
    wrong = follower_of(world)
    corrupt_state(wrong)
    await add(world, 1)
    for host in world.hosts:
        node = host.node
        assert node is not None
        await until(partial(is_in_doubt, node))
        assert not fence_reason(host)
    await add(world, 5)
    assert not any(map(fence_reason, world.hosts))


# -- states that differ in what no result shows


async def request_comparison(world: SimulatedCluster) -> None:
    node = leader_of(world).node
    await node.request(META_GROUP, Raft.compare_states)


def counters_of_nodes(world: SimulatedCluster) -> list[dict[str, int]]:
    return [dict(machine_of(host).counts) for host in world.hosts]


@pytest.mark.medium
@pytest.mark.parametrize("leads", [False, True])
@cluster_test(seed=21, retention=SMALL)
async def test_silently_diverged_state_is_fenced_and_replaced(world: SimulatedCluster, leads: bool) -> None:
    await add(world, 70)
    await wait_for_equal_states(world)
    wrong = next(host for host in world.hosts if (host is leader_of(world)) is leads)
    machine_of(wrong).counts["never asked for"] = 1
    await add(world, 5)
    await wait_for_equal_states(world)
    assert not fence_reason(wrong), "results show it: no test"
    await request_comparison(world)
    await until(lambda: "in 'counts'" in fence_reason(wrong))
    await until(lambda: not fence_reason(wrong))
    await wait_for_equal_states(world)
    assert all(found == {"x": 75} for found in counters_of_nodes(world))
    await until(lambda: not any(host.node and host.node.status().differs for host in world.hosts))


@pytest.mark.medium
@cluster_test(seed=22, retention=SMALL)
async def test_leaders_state_counts_where_all_differ(world: SimulatedCluster) -> None:
    await add(world, 70)
    for number, host in enumerate(world.hosts):
        machine_of(host).counts["drawn"] = number
    right = machine_of(leader_of(world)).counts["drawn"]
    await request_comparison(world)
    await until(lambda: all(found.get("drawn") == right for found in counters_of_nodes(world)))
    assert not any(map(fence_reason, world.hosts)), "none is better than another"


def test_states_are_compared_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await add(world, 3)
        machine_of(follower_of(world)).counts["never asked for"] = 1
        await asyncio.sleep(20)
        await until(lambda: all(found == {"x": 3} for found in counters_of_nodes(world)))

    monkeypatch.setattr(state_comparison, "COMPARISON_INTERVAL", 20_000_000)
    run_cluster(scenario)


class Addresses(Machine):
    """Stores another value on each node, as `id()` would, and shows that in no result."""

    last: int = 0

    @command
    def store(self) -> None:
        self.last = next(_ADDRESSES)

    @query
    def read(self) -> int:
        return self.last


_ADDRESSES = itertools.count(1)


def serving_hosts(world: SimulatedCluster) -> list[Host]:
    return [host for host in world.hosts if host.node is not None and host.node.serving]


async def diverge(world: SimulatedCluster) -> int:
    """Let all running nodes differ, wait until only the leader serves, and return the leader's value."""
    await call(world, encode_call(Addresses.store))
    began = world.loop.time()
    while serving_hosts(world) != [leader_of(world)]:
        assert world.loop.time() - began < 4 * world.settings.heartbeat / 1e6
        await asyncio.sleep(0.001)
    return machine_of(leader_of(world)).last


@cluster_test(seed=1, machine=Addresses, first_level=LEVEL)
async def test_followers_stop_serving_and_adopt_the_leaders_state_if_all_differ(
    world: SimulatedCluster,
) -> None:
    await wait_for_equal_states(world)
    acknowledged = await diverge(world)
    await wait_for_equal_states(world)
    assert [machine_of(host).last for host in world.hosts] == [acknowledged] * 3
    await world.crash()
    await world.start_again()
    await wait_for_equal_states(world)
    assert [machine_of(host).last for host in world.hosts] == [acknowledged] * 3


@cluster_test(seed=2, machine=Addresses, first_level=LEVEL)
async def test_no_state_is_replaced_while_a_voter_is_away(world: SimulatedCluster) -> None:
    await wait_for_equal_states(world)
    follower, away = followers_of(world)
    await away.crash()
    acknowledged, index = await diverge(world), node_of(follower).status().applied
    await asyncio.sleep(10)
    assert machine_of(follower).last != acknowledged
    answer = node_of(follower).query(META_GROUP, 1, encode_call(Addresses.read))
    assert b"its state differs from the leader's since some entry of" in answer.body
    [sentence] = (each for each in node_of(follower).impairments if "serves no queries" in each)
    assert f"to {index};" in sentence
    assert "id()" in sentence
    await away.start()
    await wait_for_equal_states(world)
    assert [machine_of(host).last for host in world.hosts] == [acknowledged] * 3


@cluster_test(seed=3, machine=Addresses, first_level=LEVEL)
async def test_repairs_become_rarer_if_every_command_diverges(world: SimulatedCluster) -> None:
    await wait_for_equal_states(world)
    leader, states = leader_of(world), []
    for _ in range(300):
        await call(world, encode_call(Addresses.store))
        await asyncio.sleep(0.1)
        if (state := machine_of(follower_of(world))) not in states:
            states.append(state)
    assert 3 <= len(states) <= 8
    assert leader_of(world) is leader
    await asyncio.sleep(32)
    await wait_for_equal_states(world)
