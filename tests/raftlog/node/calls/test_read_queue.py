"""`ReadQueue`, the reads that wait for the leader's confirmation: each is answered once, after its index is applied."""

from random import Random

import pytest

from raftlog.core.ids import Boot, Micros, RequestId
from raftlog.machine.result import Kind, Result
from raftlog.node.calls.read_queue import IndexWaiters, ReadQueue
from raftlog.transport.client.consistency import Level

REFUSED = Result(Kind.FAILED)
SECOND: Micros = 1_000_000
ReadResults = list[Result | None]


def new_queue(limit: int = 10) -> tuple[ReadQueue, ReadResults]:
    return ReadQueue(Boot(7), limit, timeout=SECOND), []


def take_request_ids(reads: ReadQueue, now: Micros = 0) -> list[RequestId]:
    return [request.id for request in reads.pop_requests(now)]


def test_reads_of_one_turn_share_a_request() -> None:
    reads, got = new_queue()
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    (id,) = take_request_ids(reads)
    assert id == RequestId(Boot(7), 1)
    assert not take_request_ids(reads)
    reads.release(id, 5)
    reads.answer_up_to(4)
    assert got == []
    reads.answer_up_to(5)
    assert got == [None, None]
    assert not reads


def test_later_read_needs_a_new_request() -> None:
    """The index that is on its way may be older than a write that was acknowledged before this read began."""
    reads, got = new_queue()
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    assert take_request_ids(reads) == [RequestId(Boot(7), 1)]
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    assert take_request_ids(reads) == [RequestId(Boot(7), 2)], "it shares the answer to an earlier request"
    reads.release(RequestId(Boot(7), 1), 5)
    reads.answer_up_to(5)
    assert got == [None]


def test_answer_for_an_earlier_boot_is_dropped() -> None:
    reads, got = new_queue()
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    assert take_request_ids(reads)
    reads.release(RequestId(Boot(6), 1), 0)
    reads.answer_up_to(100)
    assert got == []


def test_second_read_answer_is_dropped() -> None:
    reads, got = new_queue()
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    (id,) = take_request_ids(reads)
    reads.reject(id, REFUSED)
    reads.release(id, 0)
    reads.answer_up_to(100)
    assert got == [REFUSED]


def test_read_limit_counts_all_waiting_reads() -> None:
    reads, got = new_queue(3)
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    (id,) = take_request_ids(reads)
    reads.release(id, 9)
    reads.add_read(Level.LEASE, got.append, 0)
    reads.add_read(Level.at_least(10), got.append, 0)
    assert reads.full
    reads.answer_up_to(9)
    assert not reads.full


def test_lease_reads_have_a_request_of_their_own() -> None:
    reads, got = new_queue()
    for level in (Level.LINEARIZABLE, Level.LEASE, Level.LEASE):
        reads.add_read(level, got.append, 0)
    assert [(request.lease, len(request.reads)) for request in reads.pop_requests(0)] == [
        (False, 1),
        (True, 2),
    ]


def test_read_of_an_applied_index_is_answered_at_once() -> None:
    reads, got = new_queue()
    reads.answer_up_to(7)
    reads.add_read(Level.at_least(7), got.append, 0)
    assert got == [None]
    assert not take_request_ids(reads)


def test_read_of_a_later_index_waits_until_it_is_applied() -> None:
    reads, got = new_queue()
    reads.add_read(Level.at_least(7), got.append, 0)
    reads.add_read(Level.at_least(9), got.append, 1)
    assert [request.lease for request in reads.pop_requests(0)] == [True]
    reads.answer_up_to(8)
    assert got == [None]
    assert reads.deadline == SECOND + 1
    reads.expire_reads(SECOND, REFUSED)
    assert got == [None]
    reads.expire_reads(SECOND + 1, REFUSED)
    assert got == [None, REFUSED]
    assert not reads


def test_bounded_read_uses_a_recent_answer() -> None:
    """That request may be under way still, or answered and not applied; what counts is when it was asked."""
    reads, got = new_queue()
    level = Level.bounded(1.0)
    reads.add_read(level, got.append, 0)
    (id,) = take_request_ids(reads, now=100)
    reads.add_read(level, got.append, 100 + SECOND)
    assert not take_request_ids(reads, now=100 + SECOND), "it could have joined the request under way"
    reads.release(id, 5)
    reads.add_read(level, got.append, 100 + SECOND)
    assert got == []
    reads.answer_up_to(5)
    assert got == [None] * 3
    reads.add_read(level, got.append, 100 + SECOND)
    assert got == [None] * 4
    reads.add_read(level, got.append, 101 + SECOND)
    assert got == [None] * 4, "the answer would be older than its bound"
    assert take_request_ids(reads, now=101 + SECOND)


def test_reads_are_requested_again_after_a_leader_change() -> None:
    reads, got = new_queue()
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    reads.add_read(Level.LEASE, got.append, 0)
    for id in take_request_ids(reads, now=0):
        reads.requeue(id)
    reads.add_read(Level.bounded(1.0), got.append, 5)
    again = list(reads.pop_requests(9))
    assert [(request.lease, request.asked_at, len(request.reads)) for request in again] == [
        (False, 9, 2),
        (True, 9, 1),
    ]
    for request in again:
        reads.release(request.id, 1)
    reads.answer_up_to(1)
    assert got == [None] * 3


def test_lease_does_not_answer_bounded_reads() -> None:
    """It would rest on other nodes' clocks."""
    reads, got = new_queue()
    reads.add_read(Level.LEASE, got.append, 0)
    (id,) = take_request_ids(reads)
    reads.add_read(Level.bounded(9.0), got.append, 0)
    reads.release(id, 5)
    reads.answer_up_to(5)
    reads.add_read(Level.bounded(9.0), got.append, 0)
    assert got == [None]
    assert take_request_ids(reads), "they wait for a request of their own"


@pytest.mark.parametrize("applied", [4, 5], ids=["queued", "answered at once"])
def test_witnessed_read_does_not_answer_bounded_reads(applied: int) -> None:
    """Only the client learns whether its witnesses have confirmed, so this node may be a deposed leader."""
    (reads, got), bounded = new_queue(), []
    reads.answer_up_to(applied)
    reads.add_witnessed(5, got.append, 0)
    reads.add_read(Level.bounded(9.0), bounded.append, 0)
    reads.answer_up_to(5)
    reads.add_read(Level.bounded(9.0), bounded.append, 0)
    assert (got, bounded) == ([None], [])
    assert [(request.lease, len(request.reads)) for request in reads.pop_requests(0)] == [(False, 2)]


def test_late_answer_does_not_lower_the_known_time() -> None:
    reads, got = new_queue()
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    (first,) = take_request_ids(reads, now=0)
    reads.add_read(Level.LINEARIZABLE, got.append, 0)
    (second,) = take_request_ids(reads, now=SECOND)
    reads.release(second, 5)
    reads.release(first, 5)
    reads.answer_up_to(5)
    reads.add_read(Level.bounded(0.5), got.append, SECOND)
    assert got == [None] * 3


def test_every_read_is_answered_once() -> None:
    levels = (Level.LINEARIZABLE, Level.LEASE, Level.LOCAL, Level.at_least(9), Level.bounded(0.00001))
    for seed in range(200):
        random = Random(seed)
        answers: list[ReadResults] = [[] for _ in range(random.randrange(30))]
        ids: list[RequestId] = []
        reads, index = ReadQueue(Boot(1), 1000, timeout=20), 0
        for now, got in enumerate(answers):
            reads.add_read(random.choice(levels), got.append, now)
            if random.random() < 0.5:
                ids += take_request_ids(reads, now)
            if ids and random.random() < 0.4:
                id = ids.pop(random.randrange(len(ids)))
                match random.randrange(4):
                    case 0:
                        reads.reject(id, REFUSED)
                    case 1:
                        reads.requeue(id)
                    case _:
                        reads.release(id, random.randrange(20))
            index += random.randrange(3)
            reads.answer_up_to(index)
            reads.expire_reads(now, REFUSED)
        reads.abandon(REFUSED)
        assert not reads, f"seed {seed}"
        assert all(len(got) == 1 for got in answers), f"seed {seed}: {answers}"


def test_timed_out_reads_are_removed() -> None:
    """A client may ask for an index that no log will ever have, again and again."""
    awaited, gone = IndexWaiters[int](timeout=SECOND), 0
    for number in range(1_000):
        now = number * SECOND // 10
        awaited.add(1 << 60, number, now)
        gone += len(list(awaited.pop_overdue(now)))
        assert len(awaited._by_index) <= 40
    assert gone == 990
