"""A first-in, first-out queue, with delivery at most once (`dequeue`) or at least once (`claim`)."""

import heapq
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Annotated, Any

import msgspec

from raftlog import Context, Machine, MachineError, command, query

MAX_TTL = 24 * 3600 * 1000
"""Milliseconds of the longest claim."""
MAX_DELAY = 366 * MAX_TTL
"""Milliseconds of the longest delay."""
MAX_ITEMS = 1_000_000

_BLOCK_BITS = 10
"""Claims are kept in blocks of 1,024 items with consecutive numbers: so many are put back at a time."""

Ttl = Annotated[int, msgspec.Meta(ge=1, le=MAX_TTL)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=1000)]
Delay = Annotated[int, msgspec.Meta(ge=0, le=MAX_DELAY)]


class Item(msgspec.Struct, frozen=True, array_like=True):
    """An item of the queue."""

    number: int
    """The item's number in the order of arrival, from 1."""
    value: bytes


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """An item that a client has taken for a time."""

    number: int
    claim: int
    """The claim's number, an argument of `done`, `extend` and `put_back`. Later claims have greater numbers."""
    ends: int
    """The log time at which other clients may claim the item if nothing delays it, in microseconds since 1970."""
    value: bytes


class Full(MachineError):
    """The queue has `limit` items; nothing was changed."""

    limit: int


class NotClaimed(MachineError):
    """The claim has expired or was ended. Another client may have the item; nothing was changed."""

    claim: int


class Queue(Machine):
    """A first-in, first-out queue. There are two ways of taking items out, which may be mixed.

    `dequeue` removes an item, so it is delivered at most once: if the answer is lost (`CallUnknown`), the item is
    lost too. That is rare, because a client with a session asks again for a lost answer.

    `claim` takes an item for a time; `done` removes it. If the claim ends otherwise, the item returns to its place at
    the front, so it is delivered at least once. A timer notices that a claim has expired, or a command before it.
    Claims end by `Context.monotonic`, so time without a leader does not count.

    A delayed item is kept as if it were claimed until its time, with its negative number as that of the claim. Then it
    takes its place by its number, before the items that were added after it.

    Many claims may expire together. So a command puts back only those before the item that it returns, and the rest of
    their block. What a snapshot holds does not depend on that.

    Invariants: every number in `_values` is either in `_ready` or has one claim; a block with claims is in
    `_expired`, or has a row in `_expiries` with a time at or before the first of their ends, which is that in
    `_first_end`; `_ready`, `_expiries` and `_expired` are heaps, and the last two may have blocks without
    claims.
    """

    console_view = "statemachines.console:items"

    def __init__(self) -> None:
        self._values: dict[int, bytes] = {}
        self._ready: list[int] = []
        self._claims: dict[int, int] = {}
        """From a claim's number to the item's."""
        self._blocks: dict[int, dict[int, int]] = {}
        """For each block the ends of its claims, by `Context.monotonic` and the claim's number."""
        self._first_end: dict[int, int] = {}
        self._expiries: list[tuple[int, int]] = []
        """Pairs of a time and a block."""
        self._expired: list[int] = []
        """Blocks in which claims may have expired."""
        self._as_of = 0
        """Claims that ended by this time count as put back; 0 if all of them are."""
        self._numbers = 0
        self._claimed = 0
        self._delayed_items = 0
        """How many of `_claims` are delays."""

    @command(errors=(Full,))
    def enqueue(self, value: bytes) -> int:
        """Add a value at the end. Returns the item's number."""
        if len(self._values) >= MAX_ITEMS:
            raise Full(MAX_ITEMS)
        self._numbers = number = self._numbers + 1
        self._values[number] = value
        heapq.heappush(self._ready, number)
        return number

    @command(errors=(Full,))
    def enqueue_later(self, context: Context, value: bytes, delay: Delay) -> int:
        """Add a value that cannot be taken for `delay` milliseconds. Returns the item's number."""
        if len(self._values) >= MAX_ITEMS:
            raise Full(MAX_ITEMS)
        number = self._numbers + 1
        self._delay_item(context, number, delay)
        self._numbers = number
        self._values[number] = value
        return number

    @command
    def dequeue(self, context: Context) -> Item | None:
        """Remove and return the first unclaimed item; None if there is none."""
        self._expire_claims(context.monotonic)
        if not self._ready:
            return None
        number = heapq.heappop(self._ready)
        return Item(number, self._values.pop(number))

    @command
    def claim(self, context: Context, ttl: Ttl) -> Claim | None:
        """Take the first unclaimed item for `ttl` milliseconds; None if there is none."""
        self._expire_claims(context.monotonic)
        if not self._ready:
            return None
        number = heapq.heappop(self._ready)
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
        """Give up a claim: the next client that asks gets the item."""
        heapq.heappush(self._ready, self._item_of(claim, context.monotonic))
        self._end_claim(context, claim)

    @command(errors=(NotClaimed,))
    def put_back_later(self, context: Context, claim: int, delay: Delay) -> None:
        """Give up a claim; the item cannot be taken for `delay` milliseconds, as between two tries of a job."""
        self._delay_item(context, self._item_of(claim, context.monotonic), delay)
        self._end_claim(context, claim)

    @command(errors=(NotClaimed,))
    def extend(self, context: Context, claim: int, ttl: Ttl) -> int:
        """Extend a claim to `ttl` milliseconds from now. Returns the log time at which it ends."""
        return self._end_claim_after(context, claim, self._item_of(claim, context.monotonic), ttl)

    @command
    def return_due_items(self, context: Context) -> None:
        """Notice the claims and delays that have ended. Timers call this; clients need not."""
        self._expire_claims(context.monotonic)

    @query
    def size(self) -> int:
        """The number of items, including claimed and delayed ones."""
        return len(self._values)

    @query
    def claimed(self) -> int:
        """The number of claimed items, including claims that have just ended and whose timer has not run yet."""
        return len(self._claims) - self._delayed_items - sum(claim > 0 for claim in self._ended_claims())

    @query
    def delayed(self) -> int:
        """The number of items whose delay has not ended, in the same way."""
        return self._delayed_items - sum(claim < 0 for claim in self._ended_claims())

    @query
    def first_items(self, limit: Limit = 50) -> list[Item]:
        """The items that are taken next, each with the first 1,000 bytes of its value."""
        ended = (self._claims[claim] for claim in self._ended_claims())
        return [self._in_short(number) for number in heapq.nsmallest(limit, chain(self._ready, ended))]

    @query
    def oldest_claims(self, limit: Limit = 50) -> list[tuple[int, Item]]:
        """The numbers of claims, each with its item in the same way."""
        ended = set(self._ended_claims())
        claims = heapq.nsmallest(limit, (each for each in self._claims if each > 0 and each not in ended))
        return [(claim, self._in_short(self._claims[claim])) for claim in claims]

    def _in_short(self, number: int) -> Item:
        return Item(number, self._values[number][:1000])

    def begin_history(self, context: Context) -> None:
        """Skip the numbers of a lost history, so that `done` with one of its claims cannot remove another item."""
        self._numbers = max(self._numbers, context.log_time)
        self._claimed = max(self._claimed, context.log_time)

    def capture(self) -> object:
        """Copies of the items and claims, sharing the values: about 30 ms per million."""
        ends = [block.copy() for block in self._blocks.values()]
        return self._numbers, self._claimed, self._values.copy(), self._claims.copy(), ends, self._as_of

    def write(self, view: Any) -> Iterator[bytes]:
        """The counters and the claims, then the items by number, in chunks of about 256 KiB."""
        numbers, claimed, values, claims, blocks, noticed = view
        ends = sorted((claim, end) for block in blocks for claim, end in block.items() if end > noticed)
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
        """See `StateMachine.restore`."""
        parts = iter(chunks)
        self._numbers, self._claimed, claims = _decode_head(next(parts))
        for part in parts:
            self._values.update(_decode_items(part))
        for claim, (number, end) in claims:
            self._claims[claim] = number
            self._delayed_items += claim < 0
            self._set_end(claim, number, end)
        self._ready = sorted(self._values.keys() - set(self._claims.values()))

    def _ended_claims(self) -> Iterator[int]:
        """The claims that count as put back, and are still stored."""
        blocks = (self._blocks.get(block, _NO_CLAIMS) for block in set(self._expired))
        return (claim for ends in blocks for claim, end in ends.items() if end <= self._as_of)

    def _delay_item(self, context: Context, number: int, delay: int) -> None:
        """Let an item be taken after so many milliseconds. Changes nothing if the cluster has no timers yet."""
        if not delay:
            heapq.heappush(self._ready, number)
            return
        context.call_after(delay * 1000, Queue.return_due_items)
        self._claims[-number] = number
        self._delayed_items += 1
        self._set_end(-number, number, context.monotonic + delay * 1000)

    def _end_claim_after(self, context: Context, claim: int, number: int, ttl: int) -> int:
        """Have a claim end after so many milliseconds; returns the log time of that."""
        if context.has_timers:
            context.call_after(ttl * 1000, Queue.return_due_items, name=f"Queue {claim}")
        self._set_end(claim, number, context.monotonic + ttl * 1000)
        return context.log_time + ttl * 1000

    def _end_claim(self, context: Context, claim: int) -> None:
        context.cancel_timer(f"Queue {claim}")
        self._remove_claim(claim)

    def _set_end(self, claim: int, number: int, end: int) -> None:
        """Have a claim of an item end at this time."""
        block = number >> _BLOCK_BITS
        self._blocks.setdefault(block, {})[claim] = end
        self._schedule_expiry(block, end)

    def _schedule_expiry(self, block: int, end: int) -> None:
        if end < self._first_end.get(block, end + 1):
            self._first_end[block] = end
            heapq.heappush(self._expiries, (end, block))
            if len(self._expiries) > 2 * len(self._first_end) + 64:  # each claim ended earlier than the last
                self._expiries = sorted((first, block) for block, first in self._first_end.items())

    def _item_of(self, claim: int, time: int) -> int:
        """The number of a claimed item. Changes nothing, as the claim may have ended."""
        number = self._claims.get(claim)
        if number is None or claim < 0 or time >= self._blocks[number >> _BLOCK_BITS][claim]:
            raise NotClaimed(claim)
        return number

    def _remove_claim(self, claim: int) -> int:
        """End a claim: the item's number."""
        number = self._claims.pop(claim)
        self._delayed_items -= claim < 0
        block = self._blocks[number >> _BLOCK_BITS]
        del block[claim]
        if not block:
            del self._blocks[number >> _BLOCK_BITS]
        return number

    def _expire_claims(self, time: int) -> None:
        """Put back items whose claims have expired, until the first item of all is the first in `_ready`."""
        while self._expiries and self._expiries[0][0] <= time:
            first, block = heapq.heappop(self._expiries)
            if self._first_end.get(block) == first:
                del self._first_end[block]
                heapq.heappush(self._expired, block)
        while self._expired and (not self._ready or self._expired[0] << _BLOCK_BITS < self._ready[0]):
            self._put_back_expired(heapq.heappop(self._expired), time)
        self._as_of = time if self._expired else 0

    def _put_back_expired(self, block: int, time: int) -> None:
        ends = self._blocks.get(block, _NO_CLAIMS)
        if ends and min(ends.values()) <= time:  # else they were extended
            for claim in [claim for claim, end in ends.items() if end <= time]:
                heapq.heappush(self._ready, self._remove_claim(claim))
        if ends:
            self._schedule_expiry(block, min(ends.values()))


_NO_CLAIMS: Mapping[int, int] = {}
_CHUNK = 1 << 18
_decode_head = msgspec.msgpack.Decoder(tuple[int, int, list[tuple[int, tuple[int, int]]]]).decode
_decode_items = msgspec.msgpack.Decoder(list[tuple[int, bytes]]).decode
