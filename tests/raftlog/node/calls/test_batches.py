"""The queue of commands between clients and the log: large batches are split, small ones share an entry, and each is
answered once."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.core.entry import Command
from raftlog.core.ids import EntryId
from raftlog.machine.result import Kind, Result
from raftlog.node.calls.batches import (
    COMMAND_OVERHEAD,
    CommandBatch,
    CommandQueue,
    Proposals,
    UnansweredCommands,
    batch_size,
    split_into_batches,
)


def commands(*sizes: int) -> list[Command]:
    return [Command(0, n, 0, 1, 1, bytes(size)) for n, size in enumerate(sizes, 1)]


class Answers(list[list[Result]]):
    def __call__(self, results: object) -> None:
        assert isinstance(results, list | tuple)
        self.append(list(results))


@given(st.lists(st.integers(0, 400), min_size=1, max_size=60), st.integers(100, 900))
def test_split_batch_is_answered_once_in_order(sizes: list[int], max_bytes: int) -> None:
    got = Answers()
    parts = split_into_batches(commands(*sizes), batch_size(commands(*sizes)), got, None, max_bytes)
    for part in parts:
        assert part.size <= max_bytes or len(part.commands) == 1
    for part in reversed(parts):
        assert got == []
        part.done([Result(Kind.OK, str(command.sequence).encode()) for command in part.commands])
    assert got == [[Result(Kind.OK, str(n).encode()) for n in range(1, len(sizes) + 1)]]


def test_queue_accepts_all_parts_or_none() -> None:
    queue = CommandQueue(1000)
    small = [CommandBatch(commands(1), 600, Answers())]
    assert queue.put(small)
    assert not queue.put(
        [CommandBatch(commands(1), 300, Answers()), CommandBatch(commands(1), 300, Answers())]
    )
    assert queue.size == 600
    assert queue.pop_batches(1) == small
    assert queue.size == 0


def test_empty_queue_accepts_an_oversized_batch() -> None:
    queue = CommandQueue(10)
    assert queue.put([CommandBatch(commands(100), 164, Answers())])
    assert not queue.put([CommandBatch(commands(1), 65, Answers())])


@given(st.lists(st.integers(1, 500), min_size=1, max_size=40), st.integers(1, 900))
def test_batches_of_one_entry_fit_and_keep_their_order(sizes: list[int], max_bytes: int) -> None:
    queue = CommandQueue(1 << 30)
    put = [CommandBatch(commands(size), size + COMMAND_OVERHEAD, Answers()) for size in sizes]
    assert all(queue.put([batch]) for batch in put)
    taken: list[CommandBatch] = []
    while queue:
        entry = queue.pop_batches(max_bytes)
        assert len(entry) == 1 or sum(batch.size for batch in entry) <= max_bytes
        taken += entry
    assert taken == put
    assert queue.size == 0


def test_each_batch_gets_its_own_results() -> None:
    first, second = Answers(), Answers()
    parts = [CommandBatch(commands(1, 1), 130, first), CommandBatch(commands(1), 65, second)]
    entry = UnansweredCommands(1, commands(1, 1, 1), parts)
    entry.deliver_results([Result(Kind.OK, b"1"), Result(Kind.OK, b"2"), Result(Kind.OK, b"3")])
    assert first == [[Result(Kind.OK, b"1"), Result(Kind.OK, b"2")]]
    assert second == [[Result(Kind.OK, b"3")]]


def test_missing_results_are_an_assertion_error() -> None:
    with pytest.raises(AssertionError, match="1 results for 2 commands"):
        UnansweredCommands(1, commands(1, 1), []).deliver_results([Result(Kind.OK)])


def test_abandoned_proposals_are_returned_once_in_order() -> None:
    proposals = Proposals()
    for index in (3, 1, 2):
        proposals.add(EntryId(1, index), commands(index), [])
    assert [len(waiting.commands[0].body) for waiting in proposals.abandon()] == [1, 2, 3]
    assert proposals.abandon() == []
    assert not proposals
