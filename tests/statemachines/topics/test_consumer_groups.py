"""Kafka's consumer groups: a generation begins when all members have joined, and refuses earlier requests."""

from struct import pack

import pytest

from raftlog import Context
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Group, Joining, Phase
from statemachines.topics.errors import Code
from tests.statemachines.topics.support import member


@pytest.fixture
def pair():
    """Two members with their assignments, `a` being the leader."""
    group = Group()
    assert [group.join(member("a"), first=True), group.join(member("b"), first=True)] == [Code.NONE] * 2
    assert group.phase is Phase.JOINING
    group.join(member("a"), first=False)
    assert group.sync("a", 2, [("a", b"1"), ("b", b"2")]) == Code.NONE
    assert [group.member_view(id).assignment for id in "ab"] == [b"1", b"2"]
    return group


def test_a_new_member_starts_a_rebalance(pair):
    pair.join(member("c"), first=True)
    assert pair.check_member("b", 2) == Code.REBALANCE_IN_PROGRESS
    assert pair.may_commit("b", 2, None) == Code.NONE, "what it has read is not lost"
    pair.join(member("a"), first=False)
    assert pair.phase is Phase.JOINING
    pair.join(member("b"), first=False)
    assert (pair.phase, pair.generation, len(pair.member_view("a").members)) == (Phase.SYNCING, 3, 3)
    assert pair.check_member("b", 2) == Code.ILLEGAL_GENERATION
    assert pair.may_commit("b", 2, None) == Code.ILLEGAL_GENERATION


def test_members_that_join_too_late_are_removed(pair):
    pair.join(member("c"), first=True)
    pair.force_next_generation(1)
    assert pair.phase is Phase.JOINING, "that was about an earlier generation"
    pair.force_next_generation(2)
    assert (list(pair.members), pair.leader, pair.check_member("a", 3)) == (
        ["c"],
        "c",
        Code.UNKNOWN_MEMBER_ID,
    )
    assert pair.join(member("a"), first=False) == Code.UNKNOWN_MEMBER_ID


def test_joining_again_starts_no_new_generation(pair):
    assert pair.join(member("b"), first=False) == Code.NONE
    assert (pair.phase, pair.generation) == (Phase.STABLE, 2)


def test_a_static_member_that_restarts_keeps_its_assignment():
    group = Group()
    group.join(member("a", instance="one"), first=True)
    group.sync("a", 1, [("a", b"1")])
    assert group.join(member("b", instance="one"), first=True) == Code.NONE
    assert (group.phase, group.generation, group.member_view("b").assignment) == (Phase.STABLE, 1, b"1")
    assert group.check_member("a", 1, "one") == Code.FENCED_INSTANCE_ID
    assert group.join(member("a", instance="one"), first=False) == Code.FENCED_INSTANCE_ID


def test_the_protocol_is_one_that_all_members_support():
    group = Group()
    group.join(member("a", "sticky", "range"), first=True)
    assert group.join(member("b", "other"), first=True) == Code.INCONSISTENT_GROUP_PROTOCOL
    group.join(member("b", "range"), first=True)
    group.join(member("a", "sticky", "range"), first=False)
    assert group.protocol == "range"


def test_an_empty_group_accepts_offsets_without_a_member(pair):
    assert pair.may_commit("", -1, None) == Code.UNKNOWN_MEMBER_ID
    pair.remove("a")
    pair.remove("b")
    assert (pair.phase, pair.may_commit("", -1, None)) == (Phase.EMPTY, Code.NONE)


def static(id, *topics, generation=-1, protocol="range"):
    """A consumer whose instance id is the first letter of `id`. Its metadata ends with its last generation."""
    names = b"".join(pack(">h", len(topic)) + topic for topic in topics)
    metadata = pack(">hi", 2, len(topics)) + names + pack(">iii", -1, 0, generation)
    return Joining(id, id[0], "client", "host", 1000, 5000, "consumer", [(protocol, metadata)])


@pytest.mark.parametrize(
    "level, restarted, generation",
    [
        (7, static("a2", b"y", b"x"), 1),
        (6, static("a2", b"x", b"y"), 2),
        (7, static("a2", b"x"), 2),
        (7, static("a2", b"x", b"y", protocol="sticky"), 2),
    ],
)
def test_a_static_restart_rebalances_only_for_other_topics_or_another_assignor(level, restarted, generation):
    topics = Topics()
    topics.join(Context(level=level), "g", static("a1", b"x", b"y", generation=5), first=True)
    topics.sync("g", "a1", 1, [("a1", b"1")])
    assert topics.join(Context(level=level), "g", restarted, first=True) == Code.NONE
    assert topics.standing("g", "a2").generation == generation


def test_a_static_member_that_misses_a_rebalance_gets_its_share_when_it_is_back():
    group = Group()
    group.join(static("a1", b"x"), first=True)
    group.join(static("b1", b"x"), first=True)
    group.force_next_generation(1, keep_static=True)
    assert (group.phase, group.leader, list(group.members)) == (Phase.SYNCING, "b1", ["a1", "b1"])
    group.sync("b1", 2, [("a1", b"1"), ("b1", b"2")])
    group.join(static("a2", b"x"), first=True)
    assert (group.phase, group.generation, group.member_view("a2").assignment) == (Phase.STABLE, 2, b"1")
    group.remove("b1")
    group.force_next_generation(2, keep_static=True)
    assert (group.phase, list(group.members)) == (Phase.JOINING, ["a2"]), "no member could assign"


@pytest.mark.parametrize(
    "level, restarted, partitions, phase",
    [
        (7, "a2", {"x": 2}, Phase.STABLE),
        (7, "a2", {"x": 2, "unread": 1}, Phase.STABLE),
        (7, "a2", {"x": 3}, Phase.JOINING),
        (7, "a2", {"x": 2, "y": 1}, Phase.STABLE),  # the assignor may have left it out
        (7, "b2", {"x": 3}, Phase.STABLE),  # the leader notices the new partition
        (6, "a2", {"x": 3}, Phase.STABLE),
    ],
)
def test_partitions_added_while_a_static_leader_was_down_start_a_rebalance(
    level, restarted, partitions, phase
):
    topics, context = Topics(), Context(level=level)
    for id, first in (("a1", True), ("b1", True), ("a1", False)):
        topics.join(context, "g", static(id, b"x", b"y"), first=first)
    shares = [(id, pack(">hih1siii", 0, 1, 1, b"x", 1, at, -1)) for at, id in enumerate(("a1", "b1"))]
    assert topics.sync("g", "a1", 2, shares) == Code.NONE
    for name, count in partitions.items():
        topics.create(context, name, count, {})
    assert topics.join(context, "g", static(restarted, b"x", b"y"), first=True) == Code.NONE
    assert topics.phase("g") is phase
