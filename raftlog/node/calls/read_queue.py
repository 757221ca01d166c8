"""`ReadQueue`: the pending reads of one group, which wait for a read index and then until that index is applied.

Reads that name their own minimum index skip the first step, and wait in `IndexWaiters` with a timeout.
"""

from collections import deque
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush

import msgspec

from raftlog.core.ids import Boot, Index, Micros, RequestId
from raftlog.machine.result import Result
from raftlog.transport.client.consistency import Level, LevelKind

_SPARE = 16
"""The number of timed-out requests that may stay in the heap before the heap is rebuilt."""


ReadDone = Callable[[Result | None], None]
"""A read's callback, called exactly once: with None if the current state may be read, or with an error reply."""


class IndexRequest(msgspec.Struct, frozen=True):
    """One read index request to the core, shared by a batch of reads."""

    id: RequestId
    asked_at: Micros
    """The local time of the request. The read index covers every write acknowledged before this time."""
    lease: bool
    reads: list[ReadDone]


class ReadQueue:
    """The pending reads of one group. Reads of one kind that arrive between two runs share a read index request.

    A bounded-staleness read may reuse an earlier request that is recent enough, so that staleness depends only on
    this node's clock. The arrival time of a heartbeat proves nothing, since the heartbeat may have been delayed.
    Neither does a lease read, which trusts other nodes' clocks.

    Invariants: request ids never repeat within a boot; released requests are ordered by index; only bounded reads
    join a request that was already sent.
    """

    def __init__(self, boot: Boot, limit: int, timeout: Micros) -> None:
        """`timeout` applies to reads that name a minimum index."""
        self._boot = boot
        self._limit = limit
        self._counter = 0
        self._count = 0
        self._waiting: list[ReadDone] = []
        self._lease_reads: list[ReadDone] = []
        """The new reads that the leader's lease may answer."""
        self._needs_commit_index = False
        """Whether to request a read index just to learn the commit index, for a read that names an index."""
        self._asked: dict[RequestId, IndexRequest] = {}
        self._newest: IndexRequest | None = None
        """The latest request that does not use the lease, until its reads are answered."""
        self._released: deque[tuple[Index, IndexRequest]] = deque()
        self._awaited: IndexWaiters[ReadDone] = IndexWaiters(timeout)
        self._applied: Index = 0
        self._reflects_until: Micros | None = None
        """The time before which every acknowledged write is known to be in the state."""

    def __len__(self) -> int:
        return self._count

    @property
    def full(self) -> bool:
        """Whether the queue has reached its limit."""
        return self._count >= self._limit

    @property
    def deadline(self) -> Micros | None:
        """The time at which the next read with a minimum index times out, if any."""
        return self._awaited.deadline

    def add_read(self, level: Level, done: ReadDone, now: Micros) -> None:
        """Queue a read, or answer it now if the state is fresh enough. `now` must be taken after the read arrived."""
        bound = level.bound or 0
        match level.promise:
            case LevelKind.LOCAL:
                done(None)
                return
            case LevelKind.AT_LEAST if bound <= self._applied:
                done(None)
                return
            case LevelKind.BOUNDED if (
                self._reflects_until is not None and self._reflects_until >= now - bound
            ):
                done(None)
                return
            case LevelKind.AT_LEAST:
                self._awaited.add(bound, done, now)
                self._needs_commit_index = True
            case LevelKind.BOUNDED if self._newest is not None and self._newest.asked_at >= now - bound:
                self._newest.reads.append(done)
            case LevelKind.LEASE:
                self._lease_reads.append(done)
            case LevelKind.LINEARIZABLE | LevelKind.BOUNDED:
                self._waiting.append(done)
        self._count += 1

    def add_witnessed(self, index: Index, done: ReadDone, now: Micros) -> None:
        """Queue or answer a read whose index the client confirms."""
        if index <= self._applied:
            done(None)
            return
        self._count += 1
        # Like a lease read, this read does not prove to bounded reads that the state is fresh.
        self.release(self._new_request([done], now, lease=True).id, index)

    def pop_requests(self, now: Micros) -> Iterator[IndexRequest]:
        """Yield the read index requests for the new reads. `now` must be taken before the core gets the requests."""
        if self._waiting:
            reads, self._waiting = self._waiting, []
            self._newest = self._new_request(reads, now, lease=False)
            yield self._newest
        if self._lease_reads or self._needs_commit_index:
            lease_reads, self._lease_reads, self._needs_commit_index = self._lease_reads, [], False
            yield self._new_request(lease_reads, now, lease=True)

    def _new_request(self, reads: list[ReadDone], now: Micros, *, lease: bool) -> IndexRequest:
        self._counter += 1
        request = IndexRequest(RequestId(self._boot, self._counter), now, lease, reads)
        self._asked[request.id] = request
        return request

    def release(self, id: RequestId, index: Index) -> None:
        """Record a request's read index, so that its reads are answered once `index` is applied. Ignore unknown ids."""
        request = self._asked.pop(id, None)
        if request is None:
            return
        if self._released:
            index = max(index, self._released[-1][0])
        self._released.append((index, request))

    def reject(self, id: RequestId, result: Result) -> None:
        """Reject the reads of a request for which the core could not confirm leadership."""
        request = self._asked.pop(id, None)
        if request is not None:
            self._end(request, result)

    def requeue(self, id: RequestId) -> None:
        """Move a request's reads into the next request, because the leader that was asked has stepped down."""
        request = self._asked.pop(id, None)
        if request is None:
            return
        if request is self._newest:
            self._newest = None
        if request.lease:
            self._lease_reads[:0], self._needs_commit_index = request.reads, True
        else:
            self._waiting[:0] = request.reads

    def answer_up_to(self, index: Index) -> None:
        """Answer the reads that wait for `index` or less, now that the state at `index` may be served."""
        self._applied = max(self._applied, index)
        while self._released and self._released[0][0] <= index:
            _, request = self._released.popleft()
            if not request.lease:
                self._reflects_until = max(request.asked_at, self._reflects_until or 0)
            self._end(request, None)
        if self._count:
            self._answer(self._awaited.pop_reached(index), None)

    def expire_reads(self, now: Micros, result: Result) -> None:
        """Reject the reads whose minimum index was not applied in time."""
        self._answer(self._awaited.pop_overdue(now), result)

    def reject_beyond(self, index: Index, result: Result) -> None:
        """Reject the reads whose read index is greater than `index`."""
        while self._released and self._released[-1][0] > index:
            self._end(self._released.pop()[1], result)

    def abandon(self, result: Result) -> None:
        """Reject all pending reads."""
        for id in list(self._asked):
            self.reject(id, result)
        while self._released:
            self._end(self._released.popleft()[1], result)
        waiting, self._waiting, self._lease_reads = self._waiting + self._lease_reads, [], []
        self._answer(iter(waiting), result)
        self._answer(self._awaited.pop_all(), result)

    def _end(self, request: IndexRequest, result: Result | None) -> None:
        if request is self._newest:
            self._newest = None
        self._answer(iter(request.reads), result)

    def _answer(self, reads: Iterator[ReadDone], result: Result | None) -> None:
        for done in reads:
            self._count -= 1
            done(result)


class IndexWaiters[T]:
    """Requests that each wait until an index is applied or a timeout passes.

    Invariants: all requests have the same timeout, so the oldest expires first; each request is returned once.
    """

    def __init__(self, timeout: Micros) -> None:
        self._timeout = timeout
        self._serial = 0
        self._by_index: list[tuple[Index, int]] = []
        self._waiting: dict[int, tuple[Micros, T]] = {}
        """The deadline and the request, by serial number."""

    @property
    def deadline(self) -> Micros | None:
        """The time at which the oldest request times out, if there is one."""
        return next((until for until, _ in self._waiting.values()), None)

    def add(self, index: Index, request: T, now: Micros) -> None:
        """Add a request that waits for an index."""
        self._serial += 1
        self._waiting[self._serial] = now + self._timeout, request
        heappush(self._by_index, (index, self._serial))

    def pop_reached(self, index: Index) -> Iterator[T]:
        """Remove and return the requests that waited for `index` or less."""
        while self._by_index and self._by_index[0][0] <= index:
            _, serial = heappop(self._by_index)
            if (waiter := self._waiting.pop(serial, None)) is not None:
                yield waiter[1]

    def pop_overdue(self, now: Micros) -> Iterator[T]:
        """Remove and return the requests whose timeout has passed."""
        while (until := self.deadline) is not None and until <= now:
            yield self._waiting.pop(next(iter(self._waiting)))[1]
        if len(self._by_index) > 2 * len(self._waiting) + _SPARE:
            self._by_index = [item for item in self._by_index if item[1] in self._waiting]
            heapify(self._by_index)

    def pop_all(self) -> Iterator[T]:
        """Remove and return all requests."""
        waiting, self._waiting, self._by_index = self._waiting, {}, []
        yield from (request for _, request in waiting.values())
