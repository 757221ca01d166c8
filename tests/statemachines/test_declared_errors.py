"""A subclass's declared error leaves the ready-made state machines with their timers and events."""

from datetime import timedelta

import pytest

from raftlog import Context, Event, MachineError, command
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from raftlog.past.levels import RELEASE_0_5
from statemachines.kv import KeyValue, Mismatch, Put, Unsupported
from statemachines.lock import Locks
from statemachines.queue import Queue
from tests.support.logs import Replica

MS = 1000


class Rejected(MachineError):
    pass


class Noted(Event):
    pass


def rejecting(base: type, level: int = RELEASE_0_5) -> Replica:
    class Subclass(base, emits=[Noted]):
        @command(errors=[Rejected])
        def reject_after(self, context: Context, call: bytes) -> None:
            context.emit(Noted())
            context.call_after(timedelta(microseconds=MS), call, name="own")
            self.apply(call, context)
            raise Rejected

    return Replica(Subclass, level=level)


def reject_after(replica: Replica, *call: object) -> None:
    assert replica.call(type(replica.state).reject_after, encode_call(*call)).kind is Kind.ERROR
    assert replica.applier.timers.due_of("own") is None


def test_a_stored_key_is_reported_and_expires() -> None:
    store = rejecting(KeyValue)
    reject_after(store, KeyValue.put_with_ttl, "token", b"", "5ms")
    assert [(row.kind, row.n) for row in store.applier.emitted] == [("Changed", 0)]
    store.pass_time(5 * MS)
    assert store.state.get("token") is None


@pytest.mark.parametrize("level", [RELEASE_0_5 - 1, RELEASE_0_5])
def test_expiries_hold_at_once_or_when_the_level_rises(level: int) -> None:
    store = rejecting(KeyValue, level)
    reject_after(store, KeyValue.grant_lease, "5ms")
    reject_after(store, KeyValue.put_many, [Put("leased", b"", lease=1), Put("new", b"", ttl="5ms")])
    for key, ttl in (("shorter", 5), ("longer", 20), ("permanent", None)):
        store.call(KeyValue.put_with_ttl, key, b"", "10ms")
        reject_after(store, KeyValue.set_ttl, key, ttl and f"{ttl}ms")
    store.pass_time(5 * MS)
    if level < RELEASE_0_5:
        assert store.state.count() == 5
        reject_after(store, KeyValue.put, "permanent", b"")
        assert not store.applier.emitted
        store.applier.apply(store.log.rise())
    for time, keys in ((0, ["longer", "permanent"]), (10, ["longer", "permanent"]), (5, ["permanent"])):
        store.pass_time(time * MS)
        assert [item.key for item in store.state.scan().items] == keys


class Validated(KeyValue):
    allow_bypass = True

    def _write(self, context: Context, key: str, value: bytes) -> int:
        if value == b"before":
            raise Unsupported("rejected")
        if value == b"declared":
            raise Mismatch(0)
        version = super()._write(context, key, value)
        if value == b"after":
            raise Unsupported("stored")
        return version


@pytest.mark.parametrize("level, count", [(COMMANDS_ARE_ATOMIC - 1, 4), (LEVEL, 3)])
def test_each_value_keeps_its_own_expiry_if_a_write_raises(level: int, count: int) -> None:
    store = Replica(Validated, level=level)
    store.call(KeyValue.grant_lease, "5ms")
    store.call(
        KeyValue.put_many, [Put("permanent", b""), Put("ttl", b"", ttl="5ms"), Put("leased", b"", lease=1)]
    )
    store.call(KeyValue.put_with_ttl, "permanent", b"before", "5ms")
    for put in (Put("ttl", b"before"), Put("leased", b"before"), Put("new", b"after", ttl="5ms")):
        store.call(KeyValue.put_many, [put])
    assert store.state.count() == count
    store.pass_time(5 * MS)
    assert [item.key for item in store.state.scan().items] == ["permanent"]


def test_an_upgrade_deletes_no_key_by_the_expiry_of_a_rejected_value() -> None:
    store = Replica(Validated, level=RELEASE_0_5 - 1)
    store.call(KeyValue.put, "permanent", b"kept")
    assert store.call(KeyValue.put_with_ttl, "permanent", b"declared", "5ms").kind is Kind.ERROR
    store.applier.apply(store.log.rise())
    store.pass_time(10 * MS)
    assert store.state.get("permanent").value == b"kept"


def test_a_lock_passes_to_its_waiter() -> None:
    locks = rejecting(Locks)
    for holder in ("ada", "bob"):
        reject_after(locks, Locks.acquire, "a", holder, "5ms", True)
    locks.pass_time(5 * MS)
    assert locks.state.look("a").lease.holder == "bob"


def test_delays_and_claims_end() -> None:
    queue = rejecting(Queue)
    for call in ((Queue.enqueue_later, b"", "5ms"), (Queue.claim, "5ms")):
        reject_after(queue, *call)
        assert not queue.state.first_items()
        queue.pass_time(5 * MS)
        assert queue.state.first_items()
