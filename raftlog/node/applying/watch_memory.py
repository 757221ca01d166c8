"""`WatchMemory`, which limits the memory of all watched queries and event streams of a node."""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from typing import Final

from raftlog.core.ids import Micros

MAX_BYTES = 160 << 20
"""The memory for all watches of a node: their arguments, what they have read, and their kept and unsent results."""
MAX_UNSENT_BYTES = 64 << 20
"""The part of `MAX_BYTES` that results and events may use on their way to receivers."""
STALL_TIME: Micros = 2_000_000
"""How long a receiver may accept nothing before it is ended, if its memory is needed."""
_GENEROUS_BYTES = 64 << 20
"""Until this much is used, a watch may take more than `_SMALL_BYTES`. The rest suffices for a full node's watches."""
_SMALL_BYTES: Final = 2048
_READ_SHARE: Final = 128
"""The reads of one query get the spare memory divided by this number."""
_STALL_CHECK_SECONDS: Final = 0.1
_MAX_PAGES_AHEAD: Final = 4
"""The max pages in memory while events wait for room, which a few long loads would otherwise keep from them."""


class Share(Enum):
    """How far a reservation of an event stream may fill the room for unsent data.

    A stream that holds events may need a page to go on, so events must leave room for pages. Both leave room for the
    results of watches, which cannot wait.
    """

    EVENTS = 0.5
    PAGES = 0.85


class WatchMemory:
    """The memory account that the watches of all replicas of a node share.

    As it fills, large results are no longer kept and reads are recorded more coarsely. When it is full, polls are
    rejected. A result for which there is no room is dropped, and its watcher polls again. Stalled receivers are ended
    first, so that they cannot keep others out. Event streams lose nothing: they wait for room before they read.
    """

    def __init__(self, monotonic: Callable[[], Micros]) -> None:
        self._monotonic = monotonic
        self.used = 0
        """The bytes that the replicas hold."""
        self.unsent = 0
        """The bytes that all `Outbox` objects hold."""
        self._outboxes: OrderedDict[Outbox, Micros] = OrderedDict()
        """The outboxes that wait for their receivers, in the order of the times of their last progress."""
        self._sharers = Counter[int]()
        """The number of outboxes that hold each shared buffer, by its `id`."""
        self._queues = {share: asyncio.Lock() for share in Share}
        """The streams that wait for room, in the order of their arrival."""
        self._pages = set["Outbox"]()
        """The outboxes that hold a reservation of `Share.PAGES`."""
        self._freed = asyncio.Event()

    def admits(self, size: int, *, is_new: bool) -> bool:
        """Return whether a poll fits. Established watchers have a little more room than new watchers."""
        if not is_new:
            return self.used + size <= MAX_BYTES + MAX_BYTES // 20
        return self.used + size <= MAX_BYTES and self._make_room(
            lambda: self.used + self.unsent + size <= MAX_BYTES
        )

    def room_for_result(self) -> int:
        return self._room(_GENEROUS_BYTES - self.used)

    def room_for_reads(self) -> int:
        return self._room((_GENEROUS_BYTES - self.used) // _READ_SHARE)

    def _room(self, spare: int) -> int:
        return min(max(spare, _SMALL_BYTES), MAX_BYTES - self.used - self.unsent)

    def _fits_unsent(self, size: int, share: float = 1.0) -> bool:
        """A full node must still deliver results, and a single result of any size."""
        room = min(max(MAX_BYTES - self.used, MAX_BYTES // 20), MAX_UNSENT_BYTES)
        return self.unsent + size <= room * share or not self.unsent

    def _make_room(self, fits: Callable[[], bool]) -> bool:
        """End stalled receivers, the longest stalled first, until `fits` holds. Return whether it does."""
        while not fits():
            outbox, progress_at = next(iter(self._outboxes.items()), (None, 0))
            if outbox is None or self._monotonic() - progress_at < STALL_TIME:
                return False
            outbox.end()
        return True


class Outbox:
    """The memory that results use on their way to one receiver, which is a client's stream or an HTTP response."""

    def __init__(self, memory: WatchMemory, on_stall: Callable[[], None] | None = None) -> None:
        """`on_stall` must end the receiver at once, and free its results. Omit it if they wait only for the node."""
        self._memory = memory
        self._on_stall = on_stall
        self._is_closed = False
        self._size = 0
        self._shared: dict[int, bytes] = {}

    def hold(self, size: int, *shared: bytes) -> bool:
        """Charge `size` bytes, and the `shared` buffers that no outbox holds yet. Return False if there is no room."""
        memory = self._memory

        def cost() -> int:
            return size + sum(len(buffer) for buffer in shared if id(buffer) not in memory._sharers)

        # Making room may end this very outbox.
        if not memory._make_room(lambda: self._is_closed or memory._fits_unsent(cost())) or self._is_closed:
            return False
        memory.unsent += cost()
        self._size += size
        for buffer in shared:
            if id(buffer) not in self._shared:
                self._shared[id(buffer)] = buffer
                memory._sharers[id(buffer)] += 1
        self._await_progress()
        return True

    def try_reserve(self, size: int, share: Share) -> bool:
        """Charge `size` bytes if there is room, and no other stream waits for it."""
        return not self._memory._queues[share].locked() and self._reserve_now(size, share)

    async def reserve(self, size: int, share: Share) -> None:
        """Wait in line for room, and charge `size` bytes. The caller must not hold what it has read meanwhile."""
        memory = self._memory
        async with memory._queues[share]:
            while not self._reserve_now(size, share):
                memory._freed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_STALL_CHECK_SECONDS):
                        await memory._freed.wait()

    def _reserve_now(self, size: int, share: Share) -> bool:
        memory = self._memory
        is_page = share is Share.PAGES
        if is_page and memory._queues[Share.EVENTS].locked() and len(memory._pages) >= _MAX_PAGES_AHEAD:
            return False
        if fits := memory._make_room(lambda: memory._fits_unsent(size, share.value)):
            self.charge(size)
            if is_page:
                memory._pages.add(self)
        return fits

    def charge(self, size: int) -> None:
        """Raise the charge to `size` bytes that the caller already holds, whether or not there is room."""
        if self._is_closed:
            return
        memory, growth = self._memory, max(size - self._size, 0)
        memory.unsent += growth
        self._size += growth
        self._await_progress()

    def resize(self, size: int) -> None:
        """Replace a reservation by the `size` that has turned out to be needed."""
        if size < self._size:
            self.release(self._size - size)
        else:
            self.charge(size)

    @property
    def is_empty(self) -> bool:
        return not (self._size or self._shared)

    def _await_progress(self) -> None:
        if self._on_stall is not None and self not in self._memory._outboxes:
            self._memory._outboxes[self] = self._memory._monotonic()

    def record_progress(self) -> None:
        """Note that the receiver has accepted data."""
        if self in (outboxes := self._memory._outboxes):
            outboxes[self] = self._memory._monotonic()
            outboxes.move_to_end(self)

    def release(self, size: int) -> None:
        """Return a part of the bytes that are not shared, because the receiver has accepted their results."""
        if size >= self._size:
            self.clear()
        else:
            self._size -= size
            self._memory.unsent -= size
            self._memory._freed.set()
            self.record_progress()

    def clear(self) -> None:
        """Return all memory."""
        memory = self._memory
        memory.unsent -= self._size
        for key, buffer in self._shared.items():
            memory._sharers[key] -= 1
            if not memory._sharers[key]:
                del memory._sharers[key]
                memory.unsent -= len(buffer)
        self._size, self._shared = 0, {}
        memory._outboxes.pop(self, None)
        memory._pages.discard(self)
        memory._freed.set()

    def close(self) -> None:
        """Return all memory, and hold no more."""
        self.clear()
        self._is_closed, self._on_stall = True, None

    def end(self) -> None:
        """End the receiver, which has stalled."""
        on_stall = self._on_stall
        self.close()
        if on_stall is not None:
            on_stall()
