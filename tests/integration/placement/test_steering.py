"""Operators move and cancel single replicas, and limit the rate of moves."""

import asyncio
from itertools import pairwise

import pytest

from raftlog.admin.members import ChangeNotDone
from raftlog.admin.members.placement import change_placement as request_change
from raftlog.core.placement import PlacementChange
from tests.support.cluster import cluster_test, leader_of
from tests.support.placement import (
    SECOND,
    add_placed,
    block_replicas,
    group_list,
    hosts_of,
    members_of,
    nodes_of,
    replica_counts,
    wait_for_summary,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.tally import Tally


async def request(world, **fields):
    return await request_change(members_of(world), PlacementChange(**fields), timeout=10)


@pytest.mark.medium
@cluster_test()
async def test_manual_moves_are_not_undone_until_the_shards_are_unpinned(world):
    groups = await add_placed(world, "t", Tally, shards=2, replicas=1)
    [source], [target] = (hosts_of(world, group) for group in groups)
    [spare] = set(world.hosts) - {source, target}
    await request(world, paused=True)
    for _ in range(2):  # the request may be repeated
        await request(world, move="t.0", source=source.id, target=target.id)
    await until(lambda: nodes_of(world, groups[0]) == {target}, interval=0.2)
    status = await request(world, cancel="t.1")  # the balancer has planned to move the other shard
    assert (status.pinned, status.planned) == (("t.0", "t.1"), ())
    await request(world, paused=False)
    await asyncio.sleep(10)
    assert replica_counts(world) == {target.id: 2}
    await request(world, drain=(target.id, source.id))  # pins do not hold a drain back
    await until(lambda: replica_counts(world) == {spare.id: 2}, interval=0.2)
    await request(world, undrain=(target.id,), unpin="t")
    await until(lambda: replica_counts(world) == {spare.id: 1, target.id: 1}, interval=0.2)


@cluster_test()
async def test_a_state_machines_name_cancels_the_moves_of_all_its_shards(world):
    groups = await add_placed(world, "t", Tally, shards=2, replicas=1)
    origins = [hosts_of(world, group)[0] for group in groups]
    [spare] = set(world.hosts) - set(origins)
    block_replicas(spare)
    for shard, origin in enumerate(origins):
        await request(world, move=f"t.{shard}", source=origin.id, target=spare.id)
    for _ in range(2):  # the request may be repeated
        await request(world, cancel="t")
        assert [group_list(world).placement_of(group).wanted for group in groups] == [
            (each.id,) for each in origins
        ]


@cluster_test()
async def test_a_cancelled_drain_goes_to_another_node_if_there_is_one(world):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    [origin] = hosts_of(world, group)
    first, second = (host for host in world.hosts if host is not origin)
    for host in (first, second):
        block_replicas(host)
    await request(world, drain=(origin.id,))
    await until(lambda: first in hosts_of(world, group), interval=0.1)
    await asyncio.sleep(1)
    await request(world, cancel="t")
    assert group_list(world).placement_of(group).wanted == (second.id,)
    with pytest.raises(ChangeNotDone, match="no other node can take over now"):
        await request(world, cancel="t")
    await request(world, paused=True)
    await request(world, cancel="t")
    await until(lambda: hosts_of(world, group) == [origin], interval=0.1)


@cluster_test(nodes=4)
async def test_impossible_requests_say_why(world):
    groups = await add_placed(world, "t", Tally, shards=2, replicas=2)
    holder, other = hosts_of(world, groups[0])
    drained, full = (host for host in world.hosts if host not in (holder, other))
    full.free_bytes = 0
    await request(world, paused=True, drain=(drained.id,))
    await asyncio.sleep(7)
    before = group_list(world)
    for fields, message in [
        ({"move": "t"}, "name one of t.0 to t.1"),
        ({"cancel": "u.0"}, "no placed state machine 'u'"),
        ({"unpin": "t.2"}, "no shard 't.2': t has the shards 0 to 1"),
        ({"cancel": "t"}, r"move of t.1 has not begun, and is needed"),
        (
            {"move": "t.0", "source": holder.id, "target": other.id},
            "move it from one of these nodes to another",
        ),
        (
            {"move": "t.0", "source": full.id, "target": other.id},
            "move it from one of these nodes to another",
        ),
        ({"move": "t.0", "source": holder.id, "target": drained.id}, f"{drained.name} is drained"),
        ({"move": "t.0", "source": holder.id, "target": full.id}, "too little free disk space"),
        ({"move": "t.0", "source": holder.id, "target": 99}, "does not respond"),
        ({"cancel": "t.0"}, "no move that could be cancelled"),
        ({"cancel": "t.1"}, r"is needed \(drain\)"),
    ]:
        with pytest.raises(ChangeNotDone, match=message):
            await request(world, **fields)
    assert group_list(world) == before


@pytest.mark.medium
@cluster_test(nodes=5)
async def test_a_limit_paces_a_drain_but_not_repairs(world):
    await add_placed(world, "t", Tally, shards=6)
    await wait_until_balanced(world)
    drained, dead = [host for host in world.hosts if host is not leader_of(world)][:2]
    await request(world, moves_per_minute=10, drain=(drained.id,), repair_after=4 * SECOND)
    await wait_for_summary(world, "`raftlog placement limit` allows no further move yet")
    await until(lambda: not replica_counts(world)[drained.id], 40, interval=0.2)
    starts = [float(line.split()[0]) for line in world.log if " is moving to " in line]
    assert len(starts) >= 3
    assert all(later - earlier > 5.9 for earlier, later in pairwise(starts))
    await request(world, moves_per_minute=1)
    await dead.crash()
    await until(lambda: not replica_counts(world)[dead.id], 10, interval=0.2)
