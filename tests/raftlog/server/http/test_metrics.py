"""The metrics of running nodes, simulated in virtual time."""

import asyncio

import pytest

from raftlog.machine.applying.command_runner import MaxDurations
from tests.raftlog.server.http.support import sample_values
from tests.support.cluster import additions, cluster_test, node_of, read, submit, wait_for_leader


@pytest.mark.medium
@cluster_test()
async def test_a_leader_has_metrics_of_outcomes_durations_and_its_full_disk(world):
    host = await wait_for_leader(world)
    leader = node_of(host)
    for _ in range(3):
        await submit(leader, additions(20)).wait()
    await read(leader)
    now = sample_values(leader)
    assert (now["leader", "0"], now["leader_changes_total", "0"]) == (1, 1)
    assert (now["calls_total", "command", "ok"], now["calls_total", "query", "ok"]) == (60, 1)
    assert now["commit_duration_seconds_count", "0"] == 60
    assert now["apply_duration_seconds_count", "0"] == 61, "the leader's secret is a command too"
    assert 0.0001 < now["commit_duration_seconds_sum", "0"] / 60 < 0.1
    assert now["sync_duration_seconds_count",] >= 3
    assert not any(value for (name, *_), value in now.items() if name == "problem")
    host.disk.capacity = 0
    while not sample_values(leader)["problem", "disk_full"]:
        await submit(leader, additions(20, "x" * 500)).wait()


@pytest.mark.medium
@cluster_test()
async def test_an_isolated_leader_has_metrics_of_lost_connections_and_refused_calls(world):
    host = await wait_for_leader(world)
    others = [each for each in world.hosts if each is not host]
    leader = node_of(host)
    everyone = frozenset(each.id for each in others)
    assert sample_values(leader, connected=everyone)["quorum_connected", "0"] == 1
    world.network.isolate(host.name, [each.name for each in others])
    await submit(node_of(await wait_for_leader(world, among=others)), additions(5)).wait()
    for _ in range(4):
        await submit(leader, additions(3)).wait()
    now = sample_values(leader, connected=frozenset())
    assert now["quorum_connected", "0"] == now["leader", "0"] == 0
    assert {now["member_connected", "0", each.name] for each in others} == {0}
    refused = {key: value for key, value in now.items() if key[0] == "refused_calls_total" and value}
    assert refused == {
        ("refused_calls_total", "command", "no_leader"): now["calls_total", "command", "failed"]
    }
    ahead = node_of(await wait_for_leader(world, among=others))
    assert sample_values(ahead)["follower_lag_entries", "0", host.name] > 0
    world.network.heal()
    await asyncio.sleep(3)
    assert sample_values(ahead)["follower_lag_entries", "0", host.name] == 0


def test_the_longest_apply_is_that_of_the_last_minutes():
    longest, minute = MaxDurations(), 60_000_000
    longest.record("put", 5_000, now=0)
    longest.record("put", 3_000, now=1)
    longest.record("get", 1, now=minute)
    assert longest.values(minute) == {"get": 1, "put": 5_000}
    assert longest.values(2 * minute) == {"get": 1}
    assert longest.values(9 * minute) == {}
    for number in range(1_000):
        longest.record(str(number), 1, now=9 * minute)
    assert len(longest.values(9 * minute)) < 1_000
