"""A home with record groups, compared with unspread topics, whatever happens to the deliveries."""

from importlib import import_module
from itertools import count
from random import Random

import pytest

from raftlog import Context
from raftlog.machine.code.fingerprint import sources
from statemachines.topics import Topics, outboxes
from statemachines.topics.consumer_groups import Committed
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.link_state import FillLink, TableLink
from statemachines.topics.messages import Commit
from statemachines.topics.outboxes import Leader
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.transactions import Claim
from tests.statemachines.topics.record_batches import batch
from tests.statemachines.topics.support import CONTEXT, NOW, Cluster, restored

TRANSACTIONAL = 0x10


def steps(cluster, seed):
    """Run random requests, and yield the result of each."""
    random, claims, sequences = Random(seed), {}, {}

    def step(kind, topic, at, id, flag):
        home, context = cluster.home, cluster.context()
        if kind == "init" or id not in claims:
            ended = home.init_transactions(context, Claim(id, -1, -1), 1000)
        elif kind == "end":
            ended_count = home.transactions([id])[0].count
            ended = home.end_transaction(
                context, claims[id], ended_count, commit=flag, begun=True, renew=id == "x"
            )
        elif kind == "write":
            claim = claims[id]
            home.add_to_transaction(context, claim, [(topic, at)], None)
            cluster.deliver()
            sequence = next(sequences.setdefault((claim, topic, at), count()))
            data = batch(
                b"v", producer=claim.producer, epoch=claim.epoch, sequence=sequence, attributes=TRANSACTIONAL
            )
            return [cluster.holder(topic, at).append(context, topic, at, data) for _ in range(1 + flag)]
        elif kind == "create":
            cluster.deliver()
            return home.create(context, topic, at + 1, {})
        elif kind == "extend":
            return home.extend(context, topic, at + 1)
        else:
            return home.delete(topic)
        claims[id] = Claim(id, ended.producer, ended.epoch)
        return ended

    for _ in range(150):
        (kind,) = random.choices(
            ("write", "end", "create", "extend", "init", "delete"), (12, 4, 3, 1, 1, 0.5)
        )
        try:
            yield step(
                kind, random.choice("ab"), random.randrange(4), random.choice("xy"), random.random() < 0.6
            )
        except TopicsError as error:
            yield error.code
        if random.random() < 0.1:
            cluster.home = restored(cluster.home)
            cluster.groups = {log: restored(group) for log, group in cluster.groups.items()}
            yield cluster.content()


@pytest.mark.parametrize("seed", range(12))
def test_spread_topics_equal_unspread_topics(seed, monkeypatch):
    monkeypatch.setattr(outboxes, "_DELIVERY_BYTES", 1 + seed * 20)
    assert list(steps(Cluster(3, seed), seed)) == list(steps(Cluster(0), seed))


@pytest.mark.parametrize("seed", range(12))
def test_groups_from_different_moments_agree_after_a_restore(seed):
    cluster, moments = Cluster(2), []
    for _ in steps(cluster, seed):
        offsets = [Commit(*place, Committed(read.end, -1, "")) for place, read in cluster.content().items()]
        cluster.home.commit(CONTEXT, "g", "", -1, None, offsets)
        moments.append([restored(each) for each in (cluster.home, *cluster.groups.values())])
    random, cluster.sent = Random(seed), []
    cluster.home, cluster.groups[1], cluster.groups[2] = (random.choice(moments)[log] for log in range(3))
    cluster.home.begin_history(Context(log_time=NOW + 1_000_000))
    assert cluster.home.has_restoring_offsets("g") == bool(cluster.home.committed("g"))
    content = cluster.content()
    cluster.announce()

    sizes = [group.partition_sizes() for group in cluster.groups.values()]
    assert sorted((name, at) for each in sizes for name in each for at in each[name]) == sorted(content)
    assert all((read.code, read.stable) == (0, read.end) for read in content.values())
    assert all(
        each.committed.offset <= content[each.topic, each.partition].end
        for each in cluster.home.committed("g")
    )
    assert not cluster.home.has_restoring_offsets("g")


def test_an_outbox_never_begins_so_high_that_its_numbers_overflow_a_snapshot():
    home = Topics()
    with pytest.raises(TopicsError, match="has applied instruction"):
        home.announce_leader(CONTEXT, 1, Leader(), {}, 2**64 - 1)
    home.announce_leader(CONTEXT, 1, Leader(), {}, 2**63 - 1)
    assert restored(home).record_groups() == home.record_groups()


def test_a_home_resets_an_unknown_group_even_if_its_clock_is_behind():
    cluster = Cluster(1)
    cluster.home.create(cluster.context(), "lost", 1, {})
    cluster.deliver()
    cluster.home, cluster.sent, group = Topics(), [], cluster.groups[1]
    cluster.home.announce_leader(Context(log_time=NOW // 2), 1, Leader(), {}, group.receipt().applied)
    cluster.home.create(cluster.context(), "new", 1, {})
    cluster.deliver()
    assert list(group.partition_sizes()) == ["new"]


def test_a_deleted_name_is_reserved_until_the_groups_confirm():
    cluster = Cluster(2)
    cluster.home.create(cluster.context(), "t", 2, {})
    cluster.home.delete("t")
    with pytest.raises(TopicsError, match="still being deleted"):
        cluster.home.create(cluster.context(), "t", 1, {})
    cluster.deliver()
    cluster.home.create(cluster.context(), "t", 1, {})


def test_a_full_outbox_rejects_only_new_work_for_its_group(monkeypatch):
    monkeypatch.setattr(outboxes, "MAX_PENDING", 3)
    cluster = Cluster(2)
    for name in "ab":
        cluster.home.create(cluster.context(), name, 1, {})
    cluster.home.configure("a", {})
    with pytest.raises(TopicsError) as caught:
        cluster.home.configure("a", {"retention.ms": "1"})
    assert (caught.value.code, cluster.home.topics(["a"])[0].settings) == (
        Code.COORDINATOR_LOAD_IN_PROGRESS,
        {},
    )
    cluster.home.configure("b", {})
    cluster.home.delete("a")


def test_new_partitions_avoid_a_group_without_a_majority():
    cluster = Cluster(2)
    home = cluster.home
    for log, replicas in {1: (1, 2, 3), 2: (2, 3, 4)}.items():
        home.announce_leader(CONTEXT, log, Leader(2, 3, replicas), {})
    for node in (1, 2, 3):
        home.announce(node, "host", 9092)
        home.withdraw(node)
        home.create(cluster.context(), f"{node}-down", 2, {})
    assert [view.logs for view in home.topics()] == [[1, 2], [2, 2], [1, 2]]


@pytest.mark.parametrize("machine", [Topics, RecordGroup])
def test_the_fingerprint_does_not_depend_on_what_else_a_node_has_imported(machine):
    front_end = import_module("statemachines.topics.kafka.front_end")
    assert front_end not in dict(sources(machine))


def test_retention_applies_in_record_groups():
    cluster = Cluster(2)
    cluster.home.create(cluster.context(), "t", 2, {})
    cluster.home.configure("t", {"retention.ms": "1000"})
    cluster.deliver()
    group = cluster.holder("t", 1)
    group.append(CONTEXT, "t", 1, batch(b"old"))
    assert [group.has_expired(NOW + age) for age in (500_000, 2_000_000)] == [False, True]
    group.expire(Context(log_time=NOW + 2_000_000))
    assert group.partition_sizes() == {"t": {1: 0}}


def test_connectors_use_only_topics_of_the_home():
    cluster = Cluster(2)
    home = cluster.home
    home.create(cluster.context(), "spread", 2, {})
    home.create(cluster.context(), "kept", 2, {"raftlog.spread": "False"})
    with pytest.raises(TopicsError, match=r"raftlog\.spread=false"):
        home.add_link(
            cluster.context(), FillLink(name="in", topic="spread", machine="sql", table="a", refused="bad")
        )
    home.add_link(
        cluster.context(), FillLink(name="in", topic="kept", machine="sql", table="a", refused="bad")
    )
    home.add_link(cluster.context(), TableLink(name="out", topic="changes", machine="sql", table="b"))
    assert [view.name for view in home.topics() if view.logs] == ["spread"]


def test_a_topic_can_be_kept_in_the_home_before_spreading():
    home = Topics()
    home.create(CONTEXT, "kept", 1, {"raftlog.spread": "false"})
    assert [(view.settings, view.logs) for view in home.topics()] == [({}, [])]
    with pytest.raises(TopicsError, match="raftlog topics spread"):
        home.create(CONTEXT, "spread", 1, {"raftlog.spread": "true"})
    home.reach_feature_level(9)
    with pytest.raises(TopicsError, match=r"raftlog\.spread"):
        home.create(CONTEXT, "replayed", 1, {"raftlog.spread": "false"})
