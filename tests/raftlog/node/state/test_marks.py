"""The log's digests stop a replay in other surroundings, also on a node that has no records of its own."""

import asyncio
from random import Random
from types import SimpleNamespace as Fake
from unittest.mock import AsyncMock, Mock

import pytest

from raftlog.core.constraints import Constraints
from raftlog.core.deployment import MARK, Code, CodeReport, Deployment, Marked, Record, Stage, encode_record
from raftlog.core.entry import EntryKind
from raftlog.core.ids import META_GROUP
from raftlog.core.membership_change import AddLearner
from raftlog.machine.applying.state_parts import digest_for_mark
from raftlog.node.state.marks import MARK_INTERVAL, Marks
from tests.raftlog.deploy.support import ENVIRONMENT, own_fees, pay, till_test, wait_until_ready
from tests.support.cluster import as_member, follower_of, leader_of, node_of, wait_for_equal_states
from tests.support.codes import code_named
from tests.support.fake_leader import FakeLeader
from tests.support.polling import until


def last_index(world) -> int:
    return node_of(leader_of(world)).status().last


@till_test()
async def test_commands_are_followed_by_one_mark_and_one_record(world):
    await pay(world, 3)
    before = last_index(world)
    await asyncio.sleep(MARK_INTERVAL / 1e6 - 5)
    assert last_index(world) == before
    await pay(world)  # must not postpone the mark
    before = last_index(world)
    await asyncio.sleep(10)
    assert last_index(world) == before + 2
    await asyncio.sleep(3 * MARK_INTERVAL / 1e6)
    assert last_index(world) == before + 2


@pytest.mark.parametrize("tax", [0, 7])
def test_a_new_node_serves_only_after_it_has_reproduced_the_state(tax):
    @till_test(non_members=1)
    async def scenario(world):
        await pay(world, 2)
        await until(lambda: all(own_fees(host) == [1, 1] for host in world.founders), 30)
        new, leader = world.hosts[-1], node_of(leader_of(world))
        ENVIRONMENT["tax"] = tax  # shows in no result
        try:
            await new.bootstrap(world.membership)
            await new.start()
            leader.replica(META_GROUP).raft.propose_membership(
                [AddLearner(as_member(new))], world.clock.monotonic()
            )
            leader.scheduler.schedule_full(META_GROUP)
            replica = node_of(new).replica(META_GROUP)
            if tax:
                await until(lambda: replica.state.replay.mismatch, 30)
                assert not replica.state.may.query
                assert node_of(new).why_not_ready()
            else:
                await wait_until_ready(new)
                assert own_fees(new) == [1, 1]
        finally:
            ENVIRONMENT["tax"] = 0

    scenario()


@till_test()
async def test_a_replica_that_diverges_while_it_serves_is_repaired_whatever_its_surroundings(world):
    await pay(world)
    await wait_for_equal_states(world)
    replica = node_of(follower := follower_of(world)).replica(META_GROUP)
    replica.state.replay._surroundings = {"the file of this host": "1"}
    replica.applier.machine.taxes = 7
    await pay(world)
    await asyncio.sleep(MARK_INTERVAL / 1e6 + 10)
    await wait_until_ready(follower)
    assert (replica.applier.machine.taxes, own_fees(follower)) == (0, [1, 1])


def marks_of(leader, deployment, *, size=0, last=0, is_founder=True, verify_to=0):
    """Return the marks of a replica whose log ended at `last` when it started, and its fake apply queue."""
    applier = Fake(group=0, deployment=deployment, marked=None, checks_code=True, checks_digests_after=0)
    applier.class_versions, queue = Fake(newest=None), Fake(applier=applier, applied=0)
    applier.gate = applier
    context = Fake(surroundings=lambda _: {}, wal=Fake(snapshots=Fake(newest={}.get)))
    context.schedule_full_run = context.schedule_full_run_at = lambda *_: None
    first = Fake(index=0 if is_founder else 5, membership=leader.state.membership)
    replay, recovered = (
        Fake(verify_to=verify_to, queries_write=False),
        Fake(last=last, base=Fake(membership=first)),
    )
    return Marks(context, leader, queue, replay, Fake(bytes_since_snapshot=size), recovered), queue


def due_digests(leader, reports, index, *, is_late):
    votes = {
        node: each.marked for node, each in reports.items() if each.marked and each.marked.index == index
    }
    if 1 in votes and leader.is_quorum([node for node in votes if votes[node] == votes[1]]):
        return votes[1]
    excused = leader.silent | {node for node, each in reports.items() if not each.has_state}
    if not is_late and (1 not in votes or {*leader.state.membership.voters} - excused - {*votes}):
        return None
    heard = {node for node in votes if reports[node].is_verified}
    if reports.get(1) and reports[1].is_verified:
        helpers = {node for node in votes if reports[node].stage is not Stage.RUNS}
        constraints = leader.state.constraints
        heard -= helpers | (constraints.other_surroundings if constraints.is_state_confirmed else set())
    opinions = {votes[node] for node in heard} or {*votes.values()}
    for common in (opinions, {Marked(index, each.results) for each in opinions}):
        if len(common) == 1 and 1 in votes:
            return common.pop()
    return Marked(index)


def test_a_record_has_only_digests_with_a_quorum_or_without_dissent():
    for seed in range(1500):
        leader = FakeLeader(random := Random(seed))
        marks, _ = marks_of(leader, None)
        index, reports = marks.append_mark(0).index, {}
        for node in random.sample(range(1, 7), random.randint(3, 6)):
            old, results, state, serializer, lacks_state, is_busy = (
                int(random.random() < 0.15) for _ in range(6)
            )
            marked = None if lacks_state or is_busy else Marked(index - old, results, state, serializer)
            stage = Stage.READY if node > 1 and random.random() < 0.2 else Stage.RUNS
            reports[node] = CodeReport(
                0, 2, None, stage, not lacks_state, is_verified=random.random() < 0.6, marked=marked
            )
        leader.state.constraints = Constraints(
            other_surroundings=frozenset(random.sample(range(2, 12), 2)),
            is_state_confirmed=random.random() < 0.8,
        )
        leader.state.term, now = random.choice((2, 2, 2, 4)), random.choice((1, MARK_INTERVAL))
        due = leader.state.term == 2 and due_digests(leader, reports, index, is_late=now > 1)
        for _ in range(2):
            marks.lead(reports, now)
        assert leader.actions[1:] == ([encode_record(Record(due, ()))] if due else []), seed


def test_a_replica_in_doubt_serves_only_commands_whose_digests_it_has_compared():
    for seed in range(1000):
        choose = (random := Random(seed)).choice
        code, surroundings = (
            choose([code_named("Own")] * 5 + [Code("ready-made")]),
            choose(((), (("a", "1"),))),
        )
        start = {"last": choose((0, 9)), "is_founder": choose((True, False)), "verify_to": choose((0, 3))}
        size = choose((0, 1 << 40))
        marks, queue = marks_of(FakeLeader(random), Deployment(code, 1, 0, surroundings), size=size, **start)
        is_in_doubt = code.id and (surroundings or not (start["last"] or start["is_founder"]))
        unchecked, mark, is_digested, caught_up_at = [], 0, False, None
        for index in range(1, 16):
            queue.applied, entry = index, Fake(kind=EntryKind.NO_OP, term=1, index=index, payload=b"")
            match choose(["command", "mark", "record"] * 3 + ["catch up", "snapshot"]):
                case "command":
                    entry.kind = EntryKind.COMMANDS
                    unchecked += [caught_up_at or index] * (index > start["verify_to"])
                case "mark":
                    entry.payload, mark, queue.applier.marked = MARK, index, Marked(index)
                    is_digested = not size or bool(caught_up_at and is_in_doubt)
                    assert queue.applier.digests_mark(index) == is_digested, seed
                case "record":
                    logged = Marked(choose((mark, mark, index)), 1, choose((None, 1, 1)))
                    entry.payload = encode_record(Record(logged, surroundings))
                    if logged.index == mark and (is_digested or logged.state is None):
                        unchecked = [each for each in unchecked if each > mark]
                case "catch up":
                    caught_up_at = caught_up_at or index
                case "snapshot":
                    marks.on_replaced()
                    unchecked, caught_up_at = [], None
            marks.note_commands([Fake(entry=entry)], 1)
            marks.on_no_op(entry, has_caught_up=bool(caught_up_at))
            marks.note_progress(has_caught_up=bool(caught_up_at))
            is_in_doubt = is_in_doubt and bool(unchecked or not caught_up_at)
            assert marks.is_verified == (not (is_in_doubt and unchecked)), seed
            assert (marks.wants_record, marks.own) == (bool(is_in_doubt and caught_up_at), None), seed


@pytest.mark.parametrize("queries_write, accepted_to", [(False, 4), (False, 5), (True, 0)])
def test_a_state_that_is_known_to_differ_is_not_digested(queries_write, accepted_to):
    marks, queue = marks_of(FakeLeader(Random(0)), None)
    marks._replay.queries_write, queue.applier.checks_digests_after = queries_write, accepted_to
    assert queue.applier.digests_mark(5) == (accepted_to == 4)


@pytest.mark.parametrize("is_running, is_overtaken", [(False, False), (True, False), (False, True)])
@till_test(nodes=1)
async def test_a_large_state_is_digested_for_its_own_mark(world, is_running, is_overtaken):
    """A fork could inherit a lock that a running command holds."""
    state, forker = (
        node_of(world.hosts[0]).replica(0).state,
        Mock(begin=AsyncMock(side_effect=lambda work, urgent: work())),
    )
    state.marks._context = context = Mock(
        copies=forker, offload=state.context.offload, runs_state_machine_code=is_running
    )
    state.applier.gate.marked = Marked(99)
    state.marks.on_no_op(Fake(payload=MARK, term=state.raft.state.term), has_caught_up=True)
    state.marks._context = state.context
    if is_overtaken:
        state.applier.gate.marked = Marked(100)
    await context.start_background.call_args.args[0]
    digest = digest_for_mark(state.applier.machine)()
    assert (state.marks.own, forker.begin.called) == (
        None if is_overtaken else Marked(99, None, digest),
        not is_running,
    )
