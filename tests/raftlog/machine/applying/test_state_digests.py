"""Digests of a machine's whole state: equal for equal states, and compared by part to find a difference."""

import pytest

from raftlog import Machine, command, encode_call
from raftlog.extend import decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_digests import state_digest
from raftlog.machine.builtin.sessions import Sessions
from statemachines.bank import Bank
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from statemachines.queue import Queue
from statemachines.topics import Topics
from tests.statemachines.topics.record_batches import batch
from tests.support.logs import Log, numbered, opening, sessionless


class Tags(Machine):
    """A class that writes a set, whose order differs between processes."""

    def __init__(self) -> None:
        self.tags: set[str] = set()

    @command
    def add(self, tag: str) -> None:
        self.tags.add(tag)

    def capture(self):
        return list(self.tags)

    def write(self, view):
        yield ",".join(view).encode()

    def restore(self, chunks, version):
        self.tags = set(b"".join(chunks).decode().split(","))


def parts(applier: Applier) -> dict[str, int]:
    return dict(state_digest(applier, in_parts=True)().parts)


CALLS = {
    KeyValue: [(KeyValue.put, f"key {number % 7}", b"value") for number in range(20)],
    Locks: [(Locks.acquire, f"lock {number % 5}", "me", "1h") for number in range(20)],
    Queue: [(Queue.enqueue, b"item") if number % 3 else (Queue.claim, "5ms") for number in range(20)],
    Bank: [(Bank.open, {"ann": 9, "bob": 9}), *[(Bank.transfer, "ann", "bob", 1)] * 12],
    Topics: [
        (Topics.create, "news", 2, {}),
        *((Topics.append, "news", 1, batch(b"x" * 99)) for _ in range(20)),
    ],
}


@pytest.mark.medium
@pytest.mark.parametrize("kind", CALLS, ids=lambda kind: kind.__name__)
def test_equal_states_have_equal_digests(kind: type[Machine]) -> None:
    """One replica is restored from a snapshot again and again."""
    log, lasting, restored = Log(), Applier(kind), Applier(kind)
    entries = [log.entry(opening()), log.entry(opening(ordered=True))]
    session = lasting.apply(entries[0])[0]
    lasting.apply(entries[1])
    restored.apply(entries[0])
    restored.apply(entries[1])
    id = decode_result(Sessions.open, session)
    for number, (method, *arguments) in enumerate(CALLS[kind], 1):
        entry = log.entry(numbered(id, number, encode_call(method, *arguments)), term=1 + number // 6)
        lasting.apply(entry)
        chunks = list(restored.write(restored.capture()))
        restored = Applier(kind)
        restored.restore(chunks)
        restored.apply(entry)
    assert parts(lasting) == parts(restored)


def test_the_comparison_names_the_part_that_differs() -> None:
    topics = [Applier(Topics), Applier(Topics)]
    for number, applier in enumerate(topics):
        machine, log = applier.machine, Log()
        for name in ("news", "mail"):
            applier.apply(log.entry(sessionless(encode_call(Topics.create, name, 1, {}))))
            value = b"same" if name == "mail" else f"record {number}".encode()
            applier.apply(
                log.entry(sessionless(encode_call(Topics.append, name, 0, batch(value, times=[1]))))
            )
        assert machine is applier.machine
    one, other = map(parts, topics)
    assert {name for name in one if one[name] != other[name]} == {"topic news"}


def test_an_unsorted_state_has_one_digest_in_any_order() -> None:
    one, other, third = Applier(Tags), Applier(Tags), Applier(Tags)
    one.machine.tags, other.machine.tags, third.machine.tags = ["ab", "cd"], ["cd", "ab"], ["cd", "ac"]
    assert parts(one) == parts(other)
    assert parts(one) != parts(third)
