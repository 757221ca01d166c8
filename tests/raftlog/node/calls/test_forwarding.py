"""`Forwards`, which passes a follower's commands on to the leader: each is sent once and answered once, by that leader
only."""

import pytest

from raftlog.core.entry import Command, decode_commands
from raftlog.core.ids import META_GROUP, Boot, NodeId, RequestId
from raftlog.machine.result import Kind, Result, result_too_large
from raftlog.node.calls.batches import CommandBatch
from raftlog.node.calls.forwarding import LOST, MAX_REPLY_BYTES, ForwardDeduplicator, Forwards, reply_to
from raftlog.transport.peer.port import ForwardReply


def new_forwards() -> tuple[Forwards, list[object]]:
    return Forwards(Boot(5), 1000), []


LEADER, OTHER = NodeId(3), NodeId(2)


def batch_with_results(got: list[object], *sequences: int) -> CommandBatch:
    return CommandBatch([Command(9, each, 0, 1, 1, b"x") for each in sequences], 100, got.append)


def test_forward_and_reply_carry_commands_and_results() -> None:
    (forwards, first), second = new_forwards(), list[object]()
    forward = forwards.make(
        META_GROUP, [batch_with_results(first, 1, 2), batch_with_results(second, 3)], LEADER, until=100
    )
    assert [command.sequence for command in decode_commands(forward.commands)] == [1, 2, 3]
    results = [Result(Kind.OK, b"1"), Result(Kind.OK, b"2"), Result(Kind.OK, b"3")]
    forwards.deliver_reply(LEADER, reply_to(forward, results, applied=3))
    assert first == [results[:2]]
    assert second == [results[2:]]
    assert forwards.reflected == 3, "who reads its own writes here would not wait for them"
    assert not forwards


def test_reply_of_another_node_is_dropped() -> None:
    forwards, got = new_forwards()
    forward = forwards.make(META_GROUP, [batch_with_results(got, 1)], LEADER, until=100)
    forwards.deliver_reply(OTHER, reply_to(forward, [Result(Kind.OK)], applied=3))
    assert got == []


def test_second_reply_is_dropped() -> None:
    forwards, got = new_forwards()
    forward = forwards.make(META_GROUP, [batch_with_results(got, 1)], LEADER, until=100)
    reply = reply_to(forward, [Result(Kind.OK)], applied=3)
    forwards.deliver_reply(LEADER, reply)
    forwards.deliver_reply(LEADER, reply)
    assert got == [[Result(Kind.OK)]]


def test_malformed_reply_leaves_the_outcome_unknown() -> None:
    for replies in (b"\xc1 garbage", b"\x90"):
        forwards, got = new_forwards()
        forward = forwards.make(META_GROUP, [batch_with_results(got, 1)], LEADER, until=100)
        forwards.deliver_reply(LEADER, ForwardReply(META_GROUP, forward.id, replies))
        assert got == [[LOST]]


def test_forward_to_a_lost_leader_is_unknown() -> None:
    for now, leader in ((0, OTHER), (0, None), (100, LEADER)):
        forwards, got = new_forwards()
        forwards.make(META_GROUP, [batch_with_results(got, 1)], LEADER, until=100)
        forwards.expire_overdue(99, LEADER)
        assert got == []
        forwards.expire_overdue(now, leader)
        assert got == [[LOST]]
        assert LOST.kind is Kind.UNKNOWN
        assert not forwards.full


def test_former_leader_may_answer_for_a_while() -> None:
    """It may have handed over, and have in its log what it was given before."""
    forwards, got = Forwards(Boot(5), 1000, grace=10), list[object]()
    forward = forwards.make(META_GROUP, [batch_with_results(got, 1)], LEADER, until=1000)
    forwards.expire_overdue(0, LEADER)
    forwards.expire_overdue(100, OTHER)
    forwards.expire_overdue(109, OTHER)
    assert got == []
    forwards.deliver_reply(LEADER, reply_to(forward, [Result(Kind.OK)], applied=3))
    assert got == [[Result(Kind.OK)]]
    forwards.make(META_GROUP, [batch_with_results(got, 2)], LEADER, until=1000)
    forwards.expire_overdue(110, OTHER)
    assert got[1:] == [[LOST]]


def test_repeated_forward_is_dropped() -> None:
    """A refused copy and a late accepted one would make "certainly did not happen" a lie."""
    arrivals = ForwardDeduplicator()
    first, second = RequestId(Boot(5), 1), RequestId(Boot(5), 2)
    assert arrivals.is_new(OTHER, second)
    assert not arrivals.is_new(OTHER, second)
    assert not arrivals.is_new(OTHER, first), "overtaken: its sender has to call it unknown"
    assert arrivals.is_new(LEADER, first), "each sender counts for itself"
    assert arrivals.is_new(OTHER, RequestId(Boot(6), 1)), "and each boot"
    assert not arrivals.is_new(OTHER, second), "a later boot does not make the earlier one new"


def test_oversized_results_are_replaced_by_errors() -> None:
    forwards, got = new_forwards()
    forward = forwards.make(META_GROUP, [batch_with_results(got, 1, 2, 3)], LEADER, until=100)
    small, large = Result(Kind.OK, b"small"), Result(Kind.OK, bytes(MAX_REPLY_BYTES - 100))
    reply = reply_to(forward, [small, large, Result(Kind.OK, bytes(200))], applied=3, leader="a:1")
    assert len(reply.replies) <= MAX_REPLY_BYTES
    forwards.deliver_reply(LEADER, reply)
    ((first, second, third),) = got
    assert (first, third) == (small, Result(Kind.OK, bytes(200)))
    assert second == result_too_large(MAX_REPLY_BYTES - 100, MAX_REPLY_BYTES, leader="a:1")
    assert second.kind is Kind.FAULT, "a caller must not be told that it may not have happened"


@pytest.mark.parametrize("sign", ["later reply", "new stream", "full queue"])
def test_a_large_forward_times_out_late_unless_it_seems_lost(sign) -> None:
    forwards, got, now = Forwards(Boot(5), 1_000_000), [], 90_000_000
    forwards.make(
        META_GROUP, [CommandBatch([Command(0, 1, 0, 1, 1, b"x")], 600_000, got.append)], LEADER, 100
    )
    forwards.expire_overdue(now, LEADER)
    assert got == []
    size = 500_000 if sign == "full queue" else 100
    later = forwards.make(
        META_GROUP, [CommandBatch([Command(9, 2, 0, 1, 1, b"x")], size, len)], LEADER, 2 * now
    )
    if sign == "later reply":
        forwards.deliver_reply(LEADER, reply_to(later, [Result(Kind.OK)], applied=3))
    elif sign == "new stream":
        forwards.abandon_repeatable(LEADER)
    forwards.expire_overdue(now, LEADER)
    assert got == [[LOST]]
