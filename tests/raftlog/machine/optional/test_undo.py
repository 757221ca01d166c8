"""A replay without one command keeps the ids of all other commands."""

from datetime import timedelta
from random import Random

import pytest
from msgspec.structs import astuple

from raftlog import Context, Machine, command
from raftlog.core.entry import CommandId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.optional.undo import OriginalRun, UndoneRun
from statemachines.kv import Delete, HistoryLimits, KeyValue, Put
from statemachines.lock import Locks
from statemachines.queue import Queue
from tests.support.logs import Replica


def without(original: Replica, index: int):
    """Return the state machine after a replay without the first command of the entry at `index`."""
    entries, kind = original.log.entries, type(original.state)
    reference, applier = Applier(kind), Applier(kind, skipped=[CommandId(entries[index - 1].id, 0)])
    reference.begin_undo(recorded := OriginalRun())
    applier.begin_undo(undone := UndoneRun())
    for entry in entries:
        reference.apply(entry)
        undone.add_ids(recorded.pop_ids())
        applier.apply(entry)
    assert reference.digest == original.applier.digest, "recording has changed a result"
    applier.restore(list(applier.write(applier.capture())))
    return applier.machine


class SmallBatches(KeyValue):
    _reclaimed_per_command = 2


@pytest.mark.parametrize("seed", range(12))
def test_undoing_any_write_keeps_the_versions_of_other_keys(seed: int) -> None:
    random, store, mistakes = Random(seed), Replica(SmallBatches if seed % 2 else KeyValue), []
    store.call(KeyValue.keep_history, HistoryLimits())
    for step in range(12):
        key, value = f"x{random.randrange(3)}", b"%d" % step
        writes = [
            (KeyValue.put, key, value),
            (KeyValue.put_with_ttl, key, value, "1ms"),
            (KeyValue.set_if_version, key, 0, value),
            (KeyValue.delete, key),
            (KeyValue.increment, key),
            (KeyValue.delete_prefix, "x"),
            (KeyValue.put_many, [Put(f"x{n}", value) for n in range(4)]),
            (KeyValue.grant_lease, "1ms"),
        ]
        store.call(*random.choice(writes))
        mistakes.append(len(store.log.entries))
        store.pass_time(400)
        store.call(KeyValue.txn, [], [Delete(f"x{random.randrange(6)}"), Put(f"other{step}", b"")])
        store.call(KeyValue.set_if_version, f"other{step}", store.state.get(f"other{step}").version, value)
    for index in mistakes:
        state = without(store, index)
        assert state.scan("other") == store.state.scan("other")
        assert state.store_usage().quota == store.state.store_usage().quota
        # Page by page, the history leads to the same values.
        values, since, after, has_more = {}, 0, None, True
        while has_more:
            changes, since, after, has_more = astuple(state.changes_since("", since, after=after, limit=1))
            for change in changes:
                assert (change.previous and change.previous.value) == values.get(change.key)
                values[change.key] = change.value
        assert {key: value for key, value in values.items() if value is not None} == {
            item.key: item.value for item in state.scan().items
        }


@pytest.mark.parametrize("is_contended", [False, True])
def test_other_locks_keep_their_tokens(is_contended: bool) -> None:
    locks = Replica(Locks)
    locks.call(Locks.acquire, "a", "mistake", "1s")
    if is_contended:
        locks.call(Locks.acquire, "a", "rejected", "1s")
    locks.call(Locks.acquire, "b", "ada", "1s")
    locks.call(Locks.acquire, "b", "bob", "1s", True)
    locks.call(Locks.release, "b", 2)
    lease = without(locks, 1).look("b").lease
    assert (lease.holder, lease.token) == ("bob", 3)


@pytest.mark.parametrize("undone, left", [(1, [4]), (2, [4]), (5, [1, 4]), (6, [2, 4]), (7, [2, 4])])
def test_a_queue_loses_no_item_that_nobody_has_received(undone: int, left: list[int]) -> None:
    queue = Replica(Queue)
    for number in range(1, 5):
        queue.call(Queue.enqueue, b"%d" % number)
    queue.call(Queue.dequeue)
    for claim in (1, 2):
        queue.call(Queue.claim, "1ms")
        queue.call(Queue.done, claim)
        queue.pass_time(2000)
    items = without(queue, undone).first_items()
    assert [(item.number, item.value) for item in items] == [(number, b"%d" % number) for number in left]


class Alarms(Machine):
    rung: str = ""

    @command
    def set(self, context: Context, delay: int, text: str) -> None:
        context.call_after(timedelta(microseconds=delay), Alarms.ring, text)

    @command
    def ring(self, text: str) -> None:
        self.rung += text


def test_later_timers_without_names_still_fire() -> None:
    alarms = Replica(Alarms)
    for delay, text in ((100, "a"), (200, "b"), (300, "c")):
        alarms.call(Alarms.set, delay, text)
    for _ in range(3):
        alarms.pass_time(100)
    assert [without(alarms, index).rung for index in (1, 2, 3)] == ["bc", "ac", "ab"]
