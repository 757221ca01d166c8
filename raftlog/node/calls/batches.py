"""The containers in which `ProposalQueue` keeps batches of commands until their results are known.

`CommandQueue` holds the batches that wait for an entry, and `Proposals` those whose entry waits to be applied.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter

import msgspec

from raftlog.core.entry import MAX_COMMANDS, Command
from raftlog.core.ids import EntryId, Index, NodeId, Term
from raftlog.machine.result import Result

Done = Callable[[Sequence[Result]], None]
"""A callback that is called exactly once, with one result per command, in order."""

COMMAND_OVERHEAD = 64
"""The bytes that each command counts towards size limits, in addition to its body."""


_body, _size = attrgetter("body"), attrgetter("size")


class CommandBatch(msgspec.Struct, frozen=True):
    """Commands that arrived together and are answered together."""

    commands: Sequence[Command]
    size: int
    done: Done
    origin: NodeId | None = None
    """The node that forwarded the commands; None for a local client. Forwarded commands are not forwarded again."""

    def reject(self, result: Result) -> None:
        """Answer every command with the same error reply."""
        self.done([result] * len(self.commands))


def batch_size(commands: Sequence[Command]) -> int:
    """Return the bytes that commands take in an entry."""
    return sum(map(len, map(_body, commands))) + COMMAND_OVERHEAD * len(commands)


def split_into_batches(
    commands: Sequence[Command], size: int, done: Done, origin: NodeId | None, max_bytes: int
) -> list[CommandBatch]:
    """Split commands of `size` bytes into batches that each fit in one entry. `done` is still called only once."""
    if size <= max_bytes and len(commands) <= MAX_COMMANDS:
        return [CommandBatch(commands, size, done, origin)]
    parts = list(_split(commands, max_bytes))
    joiner = _ResultJoiner(len(parts), done)
    return [
        CommandBatch(part, bytes_, joiner.part(number), origin) for number, (part, bytes_) in enumerate(parts)
    ]


def _split(commands: Sequence[Command], max_bytes: int) -> Iterator[tuple[Sequence[Command], int]]:
    start = size = 0
    for position, command in enumerate(commands):
        cost = len(command.body) + COMMAND_OVERHEAD
        if position > start and (size + cost > max_bytes or position - start >= MAX_COMMANDS):
            yield commands[start:position], size
            start, size = position, 0
        size += cost
    yield commands[start:], size


class _ResultJoiner:
    """Joins the results of a split batch's parts."""

    def __init__(self, parts: int, done: Done) -> None:
        self._parts: list[Sequence[Result] | None] = [None] * parts
        self._missing = parts
        self._done = done

    def part(self, at: int) -> Done:
        def take(results: Sequence[Result]) -> None:
            assert self._parts[at] is None, f"part {at} was answered twice"
            self._parts[at] = results
            self._missing -= 1
            if not self._missing:
                self._done([result for part in self._parts for result in part or ()])

        return take


class CommandQueue:
    """Batches that wait to become an entry, with a limit in bytes."""

    def __init__(self, max_bytes: int) -> None:
        self._batches: deque[CommandBatch] = deque()
        self._max_bytes = max_bytes
        self.size = 0

    def __bool__(self) -> bool:
        return bool(self._batches)

    def put(self, batches: Sequence[CommandBatch]) -> bool:
        """Add all batches, or return False and add none if they do not fit. An empty queue accepts any size."""
        size = sum(map(_size, batches))
        if self._batches and self.size + size > self._max_bytes:
            return False
        self._batches.extend(batches)
        self.size += size
        return True

    def pop_batches(self, max_bytes: int) -> list[CommandBatch]:
        """Remove enough batches for one entry: at least one, then as many as fit."""
        batches: list[CommandBatch] = []
        size = count = 0
        while self._batches:
            head = self._batches[0]
            if batches and (size + head.size > max_bytes or count + len(head.commands) > MAX_COMMANDS):
                break
            batches.append(self._batches.popleft())
            size += head.size
            count += len(head.commands)
        self.size -= size
        return batches

    def reject(self, predicate: Callable[[CommandBatch], bool], result: Result) -> None:
        """Remove the batches that match `predicate`, and answer them with an error reply."""
        rejected = [batch for batch in self._batches if predicate(batch)]
        self._batches = deque(batch for batch in self._batches if not predicate(batch))
        self.size -= sum(batch.size for batch in rejected)
        for batch in rejected:
            batch.reject(result)


class UnansweredCommands(msgspec.Struct, frozen=True):
    """The commands of one entry or one forward, with the batches that wait for their results."""

    term: Term
    commands: Sequence[Command]
    batches: Sequence[CommandBatch]

    def deliver_results(self, results: Sequence[Result]) -> None:
        """Give each batch the results of its commands."""
        assert len(results) == len(self.commands), f"{len(results)} results for {len(self.commands)} commands"
        if len(self.batches) == 1:
            self.batches[0].done(results)
            return
        start = 0
        for batch in self.batches:
            end = start + len(batch.commands)
            batch.done(results[start:end])
            start = end

    def reject(self, result: Result) -> None:
        """Answer every command with the same error reply."""
        for batch in self.batches:
            batch.reject(result)


class Proposals:
    """The entries that this node proposed as leader and has not applied yet, with their callers, by index.

    Invariant: `commands` is the total number of commands in these entries.
    """

    def __init__(self) -> None:
        self._in_log: dict[Index, UnansweredCommands] = {}
        self.commands = 0

    def __len__(self) -> int:
        return len(self._in_log)

    def add(self, id: EntryId, commands: Sequence[Command], batches: Sequence[CommandBatch]) -> None:
        """Register a proposed entry and its callers."""
        assert id.index not in self._in_log, f"two proposals at {id}"
        self._in_log[id.index] = UnansweredCommands(id.term, commands, batches)
        self.commands += len(commands)

    def peek(self, index: Index) -> UnansweredCommands | None:
        """Return the proposal at `index` without removing it, or None."""
        return self._in_log.get(index)

    def pop(self, index: Index) -> UnansweredCommands | None:
        """Remove and return the proposal at `index`, or None. Compare its term to detect an overwritten entry."""
        proposal = self._in_log.pop(index, None)
        if proposal is not None:
            self.commands -= len(proposal.commands)
        return proposal

    def abandon(self) -> list[UnansweredCommands]:
        """Remove and return all proposals, in index order."""
        proposals = [self._in_log[index] for index in sorted(self._in_log)]
        self._in_log.clear()
        self.commands = 0
        return proposals
