"""The planner converges with few moves, in whatever order the moves finish."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from raftlog.core.group_list import NO_GROUPS, ListedGroup
from raftlog.core.ids import NOTHING
from raftlog.core.membership import Membership
from raftlog.core.placement import Placement, PlacementPolicy
from raftlog.shards.placement.planner import (
    MAX_REPAIR_BYTES,
    MAX_REPAIRS,
    MIN_FREE_BYTES,
    ClusterState,
    Fault,
    Move,
    NodeHealth,
    NodeState,
    Reason,
    Stall,
    choose_leaders,
    place_new_groups,
    plan_moves,
    start_moves,
)


class Model:
    """A cluster without Raft, in which each started move finishes after a random number of rounds."""

    def __init__(self, nodes, shards=12, replicas=3, zones=1, seed=0):
        self.random, self.zones, self.nodes, self.listed = Random(seed), zones, {}, NO_GROUPS
        self.sizes = {}
        self.grow(nodes)
        self.add("m", shards, replicas)

    @property
    def state(self):
        return ClusterState(self.listed, self.nodes, self.sizes)

    def grow(self, count):
        for id in range(len(self.nodes) + 1, count + 1):
            self.nodes[id] = NodeState(id=id, name=f"n{id}", zone=f"z{id % self.zones}", list_changes=1)

    def update(self, *nodes, **fields):
        self.nodes |= {node: replace(self.nodes[node], **fields) for node in nodes}

    def add(self, name, shards, replicas):
        for shard, (nodes, leader) in enumerate(place_new_groups(self.state, name, shards, replicas)):
            placement, id = (
                Placement.on(nodes, replicas=replicas, leader=leader, epoch=1),
                self.listed.next_id,
            )
            group = ListedGroup(
                id=id,
                name=f"{name}.{shard}",
                spec="",
                machine="",
                membership=Membership(),
                slot=0,
                placement=placement,
            )
            self.listed = replace(self.listed, groups=(*self.listed.groups, group), next_id=id + 1)

    def drain(self, *nodes):
        self.listed = self.listed.with_placements({}, PlacementPolicy(draining=nodes))

    def start(self):
        started = start_moves(self.state, plan_moves(self.state)).started
        changed = {
            group: self.listed.placement_of(group).moved_to(nodes, 1) for group, nodes in started.items()
        }
        self.listed = self.listed.with_placements(changed, self.listed.policy)
        return {
            group: placement for group, placement in self.listed.placements.items() if placement.is_moving
        }

    def converge(self):
        """Run all moves, and return the number of copied replicas."""
        copies = 0
        for _ in range(500):
            if not (moving := self.start()):
                assert not plan_moves(self.state)
                return copies
            optional = [
                new for group, new in moving.items() if self.state.available(group, new) >= new.replicas
            ]
            incoming = [node for placement in optional for node in placement.incoming]
            assert len(incoming) == len(set(incoming))
            assert all(len(placement.wanted) >= placement.replicas for placement in moving.values())
            done = [group for group in moving if self.random.random() < 0.7]
            copies += sum(len(moving[group].incoming) for group in done)
            finished = {group: moving[group].finished(NOTHING, 1) for group in done}
            self.listed = self.listed.with_placements(finished, self.listed.policy)
        raise AssertionError("the planner loops")

    @property
    def counts(self):
        return Counter(node for placement in self.listed.placements.values() for node in placement.nodes)


@pytest.mark.parametrize("nodes", [3, 4, 6, 12])
def test_new_shards_and_their_leaders_are_even(nodes):
    model = Model(nodes)
    assert set(model.counts.values()) == {36 // nodes}
    assert set(Counter(placement.leader for placement in model.listed.placements.values()).values()) == {
        12 // nodes
    }


@pytest.mark.parametrize("seed", range(10))
def test_growing_losing_a_node_and_shrinking_copy_little_more_than_necessary(seed):
    model = Model(3, seed=seed)
    model.grow(6)
    assert 18 <= model.converge() <= 20
    model.update(1 + seed % 5, health=NodeHealth.DEAD)
    assert 6 <= model.converge() <= 8
    model.drain(6)
    necessary = model.counts[6]
    assert necessary <= model.converge() <= necessary + 2
    assert list(model.counts.values()) == [9] * 4
    assert set(Counter(choose_leaders(model.state, balance=True).values()).values()) == {3}


@pytest.mark.parametrize("seed", range(25))
def test_any_cluster_ends_up_spread_over_zones_and_even_within_each(seed):
    random = Random(seed)
    model = Model(3, random.randint(1, 10), zones=random.randint(1, 5), seed=seed)
    for name in "abc":
        model.add(name, random.randint(1, 3), random.randint(1, 3))
    model.grow(random.randint(5, 10))
    model.update(2, zone=model.nodes[1].zone)
    model.converge()
    zones = {node.zone for node in model.nodes.values()}
    for placement in model.listed.placements.values():
        assert len({model.nodes[node].zone for node in placement.nodes}) == min(
            len(zones), placement.replicas
        )
    for zone in zones:
        counts = [model.counts[node.id] for node in model.nodes.values() if node.zone == zone]
        assert max(counts) - min(counts) <= 1


def test_nothing_moves_while_a_node_may_be_restarting():
    model = Model(4)
    model.grow(5)
    model.update(1, health=NodeHealth.SILENT)
    assert not plan_moves(model.state)


def test_repairs_stop_when_a_third_of_the_nodes_is_down_unless_they_are_removed():
    model = Model(6)
    model.update(1, 2, health=NodeHealth.DEAD)
    assert not plan_moves(model.state)
    del model.nodes[1]
    assert {move.source for move in plan_moves(model.state) if move.reason is Reason.REPAIR} == {1, 2}


@pytest.mark.parametrize(
    "obstacle", [{"free_bytes": MIN_FREE_BYTES - 1}, {"can_receive": False}, {"list_changes": 0}]
)
def test_no_move_starts_towards_a_node_that_is_full_broken_or_behind(obstacle):
    model = Model(3)
    model.grow(4)
    model.update(4, **obstacle)
    assert not model.start()


def test_an_added_replica_on_a_drained_node_is_replaced_rather_than_dropped():
    model = Model(3, shards=1, replicas=1)
    more = replace(model.listed.placement_of(1), replicas=2)
    model.listed = model.listed.with_placements({1: more}, model.listed.policy)
    model.drain(*model.start()[1].incoming)
    assert len(model.start()[1].wanted) == 2


def test_a_move_to_a_node_that_dies_is_undone():
    model = Model(3)
    model.grow(4)
    [(group, placement)] = model.start().items()
    model.update(4, health=NodeHealth.DEAD)
    assert plan_moves(model.state) == [Move(group, 4, *placement.outgoing, Reason.CANCEL)]
    assert model.converge() == 0


@pytest.mark.parametrize(
    "size, at_once", [(0, MAX_REPAIRS), (MAX_REPAIR_BYTES // 3, 3), (5 * MAX_REPAIR_BYTES, 1)]
)
def test_small_repairs_run_concurrently(size, at_once):
    model = Model(3, shards=48)
    model.sizes = dict.fromkeys(model.listed.placements, size)
    model.grow(4)
    del model.nodes[1]
    assert len(model.start()) == len(model.start()) == at_once


def test_a_repair_does_not_wait_for_a_balancing_move_to_its_target():
    model = Model(4)
    model.grow(5)
    [(group, placement)] = model.start().items()
    model.sizes = {group: 5 * MAX_REPAIR_BYTES}
    model.update(*(model.nodes.keys() - {5, *placement.nodes}), health=NodeHealth.DEAD)
    assert sum(5 in moved.incoming for moved in model.start().values()) > 1


@pytest.mark.parametrize("seed", range(10))
def test_leaders_are_even_among_the_nodes_with_the_highest_priority(seed):
    model = Model(3, seed=seed)
    model.update(low := 1 + seed % 3, priority=-1)
    leaders = Counter(choose_leaders(model.state, balance=True).values())
    assert leaders == dict.fromkeys(model.nodes.keys() - {low}, 6)


@pytest.mark.parametrize(
    "faulty, has_leader, repair_in, moves",
    [(1, True, 0, 1), (1, True, 1, 0), (2, True, 0, 2), (2, False, 0, 0), (3, True, 0, 0)],
)
def test_a_faulty_replica_is_repaired_after_the_delay_if_its_group_works(
    faulty, has_leader, repair_in, moves
):
    model = Model(6, shards=1)
    nodes = model.listed.placement_of(1).nodes[:faulty]
    faults = {(1, node): Fault("is fenced", repair_in) for node in nodes}
    plan = plan_moves(replace(model.state, faults=faults, led=frozenset([1] if has_leader else [])))
    assert [(move.source, move.reason) for move in plan] == [(node, Reason.REPAIR) for node in nodes[:moves]]
    assert not {move.target for move in plan} & set(nodes)


@pytest.mark.parametrize("nodes", [4, 5])
def test_a_repair_is_given_up_only_if_another_node_can_take_it(nodes):
    model = Model(nodes, shards=1)
    model.update(model.listed.placement_of(1).nodes[0], health=NodeHealth.DEAD)
    placement = model.start()[1]
    [target] = placement.incoming
    plan = plan_moves(replace(model.state, stalls={1: Stall("", 0, target, give_up_in=0)}))
    others = model.nodes.keys() - {target, *placement.nodes}
    assert plan == [Move(1, target, other, Reason.CANCEL) for other in others]
