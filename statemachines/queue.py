"""A first-in, first-out queue, with delivery at most once (`dequeue`) or at least once (`claim`)."""

import heapq
from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from itertools import chain
from typing import Annotated, Any, ClassVar, Literal

import msgspec

from raftlog import Context, Machine, MachineError, Undo, command, query
from statemachines.conversions import IN_MILLISECONDS, LogTime, converting

MAX_TTL = 24 * 3600 * 1000
"""The max duration of a claim, in milliseconds."""
MAX_DELAY = 366 * MAX_TTL
"""The max delay of an item, in milliseconds."""
MAX_ITEMS = 1_000_000

_BLOCK_BITS = 10
"""Claims are grouped in blocks of 1,024 consecutive item numbers, and expire one block at a time."""

Ttl = Annotated[int, msgspec.Meta(ge=1, le=MAX_TTL), IN_MILLISECONDS]
Limit = Annotated[int, msgspec.Meta(ge=1, le=1000)]
Delay = Annotated[int, msgspec.Meta(ge=0, le=MAX_DELAY), IN_MILLISECONDS]


class Item(msgspec.Struct, frozen=True, array_like=True):
    """A value in the queue, with its number."""

    number: int
    """The item's number in the order of arrival, from 1."""
    value: bytes


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """An item that a client has claimed for a limited time."""

    number: int
    claim: int
    """The claim's id, to pass to `done`, `extend` and `put_back`. Later claims have higher ids."""
    ends: LogTime
    """The earliest log time at which the claim expires, in microseconds since 1970."""
    value: bytes


class Full(MachineError):
    """The queue has `limit` items; nothing was changed."""

    limit: int


class NotClaimed(MachineError):
    """The claim has expired or was ended. Another client may have the item; nothing was changed."""

    claim: int


def _enqueue_later_arguments(value: bytes, delay: timedelta | str | Literal[0]) -> tuple[object, ...]:
    return value, delay


def _claim_arguments(ttl: timedelta | str) -> tuple[object, ...]:
    return (ttl,)


def _put_back_later_arguments(claim: int, delay: timedelta | str | Literal[0]) -> tuple[object, ...]:
    return claim, delay


def _extend_arguments(claim: int, ttl: timedelta | str) -> tuple[object, ...]:
    return claim, ttl


class Queue(Machine):
    """A first-in, first-out queue with two ways to take items, which may be mixed.

    `dequeue` removes an item, so delivery is at most once: if the response is lost (`CallUnknown`), so is the item.
    That is rare, because a client with a session retries to get the lost response.

    `claim` takes an item for a limited time, and `done` removes it. If the claim expires or is given up, the item
    returns to its original position, so delivery is at least once. Claims are measured in `Context.monotonic`, so
    time without a leader does not count.

    A `ttl` or `delay` is a `timedelta` or a text such as "60s". A claim lasts at most a day, and a delay at most a
    year. With 1,000,000 items, `enqueue` raises `Full`. For several queues, run several state machines.

    A delayed item is stored as a claim whose id is the negated item number. When the delay ends, the item takes its
    position by number, ahead of items that were added later.

    Many claims may expire at once, so they are put back lazily: a timer or command puts back only the blocks up to
    the item that would be returned next. Snapshots do not depend on how far that has progressed.

    Invariants:
    - Every number in `_values` is either in `_ready` or has exactly one claim.
    - A block with claims is in `_expired`, or has a row in `_expiries` with the time in `_first_end`, which is no
      later than the block's earliest expiry.
    - `_ready`, `_expiries` and `_expired` are heaps. The last two may contain blocks without claims.

    Example:
        await client.call(Queue.enqueue, b"job")
        if claim := await client.call(Queue.claim, timedelta(seconds=30)):
            process(claim.value)
            await client.call(Queue.done, claim.claim)
    """

    console_view = "statemachines.console:items"

    _helper_classes: ClassVar[tuple[type, ...]] = ()
    """Lets a subclass's failed command be rolled back. The state consists of plain containers alone."""

    def __init__(self) -> None:
        self._values: dict[int, bytes] = {}
        self._ready: list[int] = []
        self._claims: dict[int, int] = {}
        """The item number of each claim, by claim id."""
        self._blocks: dict[int, dict[int, int]] = {}
        """The expiry of each claim in `Context.monotonic`, by block and claim id."""
        self._first_end: dict[int, int] = {}
        self._expiries: list[tuple[int, int]] = []
        """A heap of (earliest expiry, block) pairs."""
        self._expired: list[int] = []
        """A heap of the blocks that may contain expired claims."""
        self._as_of = 0
        """The time up to which stored claims count as expired, or 0 if all expired claims have been put back."""
        self._numbers = 0
        self._claimed = 0
        self._delayed_items = 0
        """The number of entries in `_claims` that are delays."""

    @command(errors=(Full,))
    def enqueue(self, value: bytes) -> int:
        """Add a value at the end of the queue, and return the item's number."""
        if len(self._values) >= MAX_ITEMS:
            raise Full(MAX_ITEMS)
        self._numbers = number = self._numbers + 1
        self._values[number] = value
        heapq.heappush(self._ready, number)
        return number

    @converting(_enqueue_later_arguments)
    @command(errors=(Full,))
    def enqueue_later(self, context: Context, value: bytes, delay: Delay) -> int:
        """Add a value that cannot be taken for `delay`, and return the item's number."""
        if len(self._values) >= MAX_ITEMS:
            raise Full(MAX_ITEMS)
        number = self._numbers + 1
        self._delay_item(context, number, delay)
        self._numbers = number
        self._values[number] = value
        return number

    @command
    def dequeue(self, context: Context) -> Item | None:
        """Remove and return the first available item, or return None if no item is available."""
        if (number := self.__pop_available(context)) is None:
            return None
        return Item(number, self._values.pop(number))

    @converting(_claim_arguments)
    @command
    def claim(self, context: Context, ttl: Ttl) -> Claim | None:
        """Claim the first available item for `ttl`, or return None if no item is available."""
        if (number := self.__pop_available(context)) is None:
            return None
        self._claimed = claim = self._claimed + 1
        self._claims[claim] = number
        return Claim(number, claim, self._end_claim_after(context, claim, number, ttl), self._values[number])

    @command(errors=(NotClaimed,))
    def done(self, context: Context, claim: int) -> None:
        """Remove a claimed item from the queue."""
        del self._values[self._item_of(claim, context.monotonic)]
        self._end_claim(context, claim)

    @command(errors=(NotClaimed,))
    def put_back(self, context: Context, claim: int) -> None:
        """Give up a claim, which makes the item available again immediately."""
        heapq.heappush(self._ready, self._item_of(claim, context.monotonic))
        self._end_claim(context, claim)

    @converting(_put_back_later_arguments)
    @command(errors=(NotClaimed,))
    def put_back_later(self, context: Context, claim: int, delay: Delay) -> None:
        """Give up a claim and make the item available after `delay`, for example to retry with backoff."""
        self._delay_item(context, self._item_of(claim, context.monotonic), delay)
        self._end_claim(context, claim)

    @converting(_extend_arguments)
    @command(errors=(NotClaimed,))
    def extend(self, context: Context, claim: int, ttl: Ttl) -> LogTime:
        """Extend a claim to `ttl` from now, and return the log time at which it expires."""
        return self._end_claim_after(context, claim, self._item_of(claim, context.monotonic), ttl)

    @command(internal=True)
    def return_due_items(self, context: Context) -> None:
        """Make items with an expired claim or delay available. Timers call this."""
        self._expire_claims(context.monotonic)

    @query
    def size(self) -> int:
        """Return the number of items, including claimed and delayed items."""
        return len(self._values)

    @query
    def claimed(self) -> int:
        """Return the number of claimed items, including expired claims whose timer has not run yet."""
        return len(self._claims) - self._delayed_items - sum(claim > 0 for claim in self._ended_claims())

    @query
    def delayed(self) -> int:
        """Return the number of delayed items, including expired delays whose timer has not run yet."""
        return self._delayed_items - sum(claim < 0 for claim in self._ended_claims())

    @query
    def first_items(self, limit: Limit = 50) -> list[Item]:
        """Return the next `limit` available items, with values truncated to 1,000 bytes."""
        ended = (self._claims[claim] for claim in self._ended_claims())
        return [self._truncated_item(number) for number in heapq.nsmallest(limit, chain(self._ready, ended))]

    @query
    def oldest_claims(self, limit: Limit = 50) -> list[tuple[int, Item]]:
        """Return the id and item of the `limit` oldest claims, with values truncated to 1,000 bytes."""
        ended = set(self._ended_claims())
        claims = heapq.nsmallest(limit, (claim for claim in self._claims if claim > 0 and claim not in ended))
        return [(claim, self._truncated_item(self._claims[claim])) for claim in claims]

    def _truncated_item(self, number: int) -> Item:
        return Item(number, self._values[number][:1000])

    def begin_history(self, context: Context) -> None:
        """Advance the counters after a restore, so that a claim from the lost history cannot remove another item."""
        self._numbers = max(self._numbers, context.log_time)
        self._claimed = max(self._claimed, context.log_time)

    def keep_original_ids(self, undo: Undo, context: Context) -> None:
        """Skip the ids of an undone command, so that later items and claims keep theirs. This implements `KeepsIds`."""
        self._numbers = max(self._numbers, undo.original_id("Queue.numbers", self._numbers))
        self._claimed = max(self._claimed, undo.original_id("Queue.claims", self._claimed))

    def capture(self) -> object:
        """Return shallow copies of the items and claims for a snapshot. This takes about 30 ms per million items."""
        ends = [block.copy() for block in self._blocks.values()]
        return self._numbers, self._claimed, self._values.copy(), self._claims.copy(), ends, self._as_of

    def write(self, view: Any) -> Iterator[bytes]:
        """Yield the snapshot: the counters and live claims, then the items by number in chunks of about 256 KiB."""
        numbers, claimed, values, claims, blocks, as_of = view
        ends = sorted((claim, end) for block in blocks for claim, end in block.items() if end > as_of)
        rows = [(claim, (claims[claim], end)) for claim, end in ends]
        yield msgspec.msgpack.encode((numbers, claimed, rows))
        chunk: list[tuple[int, bytes]] = []
        size = 0
        for number, value in sorted(values.items()):
            chunk.append((number, value))
            size += len(value) + 16
            if size >= _CHUNK:
                yield msgspec.msgpack.encode(chunk)
                chunk, size = [], 0
        yield msgspec.msgpack.encode(chunk)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        parts = iter(chunks)
        self._numbers, self._claimed, claims = _decode_head(next(parts))
        for part in parts:
            self._values.update(_decode_items(part))
        for claim, (number, end) in claims:
            self._claims[claim] = number
            self._delayed_items += claim < 0
            self._set_end(claim, number, end)
        self._ready = sorted(self._values.keys() - set(self._claims.values()))

    def __pop_available(self, context: Context) -> int | None:
        """Remove the first available item's number from `_ready` and return it, or return None."""
        self._expire_claims(context.monotonic)
        ready = self._ready
        if not ready:
            return None
        if context.undo is None or (number := context.undo.original_id("Queue.item", ready[0])) == ready[0]:
            return heapq.heappop(ready)
        # The client has processed the original item. Any other item would be removed without being processed.
        self._put_back_expired(number >> _BLOCK_BITS, context.monotonic)
        popped = []
        while ready and ready[0] <= number:
            popped.append(heapq.heappop(ready))
        found = popped.pop() if number in popped else None
        for earlier in popped:
            heapq.heappush(ready, earlier)
        return found

    def _ended_claims(self) -> Iterator[int]:
        """Return the ids of claims that count as expired but are still stored."""
        blocks = (self._blocks.get(block, _NO_CLAIMS) for block in set(self._expired))
        return (claim for ends in blocks for claim, end in ends.items() if end <= self._as_of)

    def _delay_item(self, context: Context, number: int, delay: int) -> None:
        """Make an item available after `delay` milliseconds.

        The timer is set first, so that nothing has changed if that raises because the cluster has no timers yet.
        """
        if not delay:
            heapq.heappush(self._ready, number)
            return
        context.call_after(timedelta(milliseconds=delay), Queue.return_due_items, keep_on_error=True)
        self._claims[-number] = number
        self._delayed_items += 1
        self._set_end(-number, number, context.monotonic + delay * 1000)

    def _end_claim_after(self, context: Context, claim: int, number: int, ttl: int) -> int:
        """Make a claim expire after `ttl` milliseconds, and return that moment as log time."""
        if context.has_timers:
            context.call_after(
                timedelta(milliseconds=ttl), Queue.return_due_items, name=f"Queue {claim}", keep_on_error=True
            )
        self._set_end(claim, number, context.monotonic + ttl * 1000)
        return context.log_time + ttl * 1000

    def _end_claim(self, context: Context, claim: int) -> None:
        context.cancel_timer(f"Queue {claim}", keep_on_error=True)
        self._remove_claim(claim)

    def _set_end(self, claim: int, number: int, end: int) -> None:
        """Record that a claim on the item `number` expires at `end`."""
        block = number >> _BLOCK_BITS
        self._blocks.setdefault(block, {})[claim] = end
        self._schedule_expiry(block, end)

    def _schedule_expiry(self, block: int, end: int) -> None:
        """Record that `block` has a claim that expires at `end`, unless an earlier expiry is already recorded."""
        if end < self._first_end.get(block, end + 1):
            self._first_end[block] = end
            heapq.heappush(self._expiries, (end, block))
            if len(self._expiries) > 2 * len(self._first_end) + 64:  # each claim ended earlier than the last
                self._expiries = sorted((first, block) for block, first in self._first_end.items())

    def _item_of(self, claim: int, time: int) -> int:
        """Return the item number of a claim, without changing any state.

        Raises:
            NotClaimed: the claim is unknown or has expired by `time`.
        """
        number = self._claims.get(claim)
        if number is None or claim < 0 or time >= self._blocks[number >> _BLOCK_BITS][claim]:
            raise NotClaimed(claim)
        return number

    def _remove_claim(self, claim: int) -> int:
        """Remove a claim and return its item number."""
        number = self._claims.pop(claim)
        self._delayed_items -= claim < 0
        block = self._blocks[number >> _BLOCK_BITS]
        del block[claim]
        if not block:
            del self._blocks[number >> _BLOCK_BITS]
        return number

    def _expire_claims(self, time: int) -> None:
        """Put back the items of expired claims until `_ready` starts with the lowest available item number."""
        # Collect the blocks that are due, skipping heap rows that an earlier expiry has superseded.
        while self._expiries and self._expiries[0][0] <= time:
            first, block = heapq.heappop(self._expiries)
            if self._first_end.get(block) == first:
                del self._first_end[block]
                heapq.heappush(self._expired, block)
        # Only blocks that may precede the head of `_ready` matter now. The others can wait for later commands.
        while self._expired and (not self._ready or self._expired[0] << _BLOCK_BITS < self._ready[0]):
            self._put_back_expired(heapq.heappop(self._expired), time)
        self._as_of = time if self._expired else 0

    def _put_back_expired(self, block: int, time: int) -> None:
        ends = self._blocks.get(block, _NO_CLAIMS)
        if ends and min(ends.values()) <= time:  # the claims may have been extended
            for claim in [claim for claim, end in ends.items() if end <= time]:
                heapq.heappush(self._ready, self._remove_claim(claim))
        if ends:
            self._schedule_expiry(block, min(ends.values()))


_NO_CLAIMS: Mapping[int, int] = {}
_CHUNK = 1 << 18
_decode_head = msgspec.msgpack.Decoder(tuple[int, int, list[tuple[int, tuple[int, int]]]]).decode
_decode_items = msgspec.msgpack.Decoder(list[tuple[int, bytes]]).decode
