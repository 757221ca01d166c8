"""The session table: a replicated cache of results, so that a retried command takes effect only once (thesis 6.3).

`Sessions` is the built-in state machine that `CommandRunner` consults before each command with a session. Each
`Session` stores its results in a `ResultCache`, and an `ExpiryHeap` finds the next session to expire. The table
also holds the `IdempotencyKeys` of callers that have no session.

Sessions begin and end in the log. A session's id identifies the command that opened it, and another command ends the
session, so all replicas end it at the same entry.
"""

import heapq
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Annotated, Any, Protocol, TypeAlias

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import Index, Micros
from raftlog.machine.builtin.idempotency import IdempotencyKeys, is_chunk_of_keys
from raftlog.machine.method import command, query
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_4

OVERHEAD = 64
"""The bytes that a stored result counts towards the limits, in addition to its body."""

Row: TypeAlias = tuple[int, Result]


EXPIRED = Result(Kind.SESSION_EXPIRED)
LOST = Result(Kind.SESSION_EXPIRED, msgspec.msgpack.encode(True))
"""The result for an expired session to which a state machine had bound something."""
GONE = Result(Kind.ANSWER_GONE)

SHORTEST_TTL, LONGEST_TTL = 1_000, 24 * 3_600_000
"""The range of a session's time to live, in milliseconds."""
DEFAULT_TTL = 3_600_000
"""The default time to live of a session, in milliseconds."""
Ttl = Annotated[int, msgspec.Meta(ge=SHORTEST_TTL, le=LONGEST_TTL)]
MAX_EXPIRED = 1_000
"""The max number of sessions that one command ends, since a state machine may have work to do for each."""


class SessionLimits(msgspec.Struct, frozen=True):
    """The limits of the session table. Results depend on them, so they are fixed and equal on all replicas.

    Eviction depends on the log alone: the least recently used sessions go first, and within a session the lowest
    sequence numbers. A retry whose result was evicted gets ANSWER_GONE and is never applied again.
    """

    sessions: int = 16_384
    session_answers: int = 8_192
    session_bytes: int = 16 << 20
    total_bytes: int = 64 << 20
    """The limit for the results of all sessions together. Each result counts as its body plus 64 bytes."""
    keys: int = 200_000
    """The max number of idempotency keys."""
    key_bytes: int = 64 << 20
    """The limit for the results of all idempotency keys together."""


class Session:
    """One client's duplicate filter.

    Invariants:

    - `floor` is at least 1 and never decreases. A sequence number below `floor` is never applied again.
    - Every stored result has a sequence number from `floor` to `top`.
    - In an ordered session, all stored results are below `next`, and only `next` may be applied.
    - `due` never decreases.
    """

    __slots__ = (
        "answers",
        "bound",
        "floor",
        "id",
        "last_used_at",
        "next",
        "open",
        "ordered",
        "owner",
        "top",
        "ttl",
        "used",
    )

    def __init__(self, session_id: int, *, ordered: bool, used: Index, ttl: int, seen: Micros) -> None:
        self.id = session_id
        self.ordered = ordered
        self.used = used
        """The index of the last entry with a command of this session."""
        self.ttl = ttl
        """The milliseconds for which the session stays open without a command."""
        self.last_used_at = seen
        """The time of the session's last use, on the table's clock."""
        self.floor = 1
        self.next = 1
        self.top = 0
        """An upper bound of the stored sequence numbers. It only saves lookups, and is not replicated state."""
        self.answers = ResultCache()
        self.open = True
        self.bound = False
        """Whether a command has read `Context.session`, so that a lock or the like may be bound to the session."""
        self.owner = 0
        """The `Command.caller` who opened the session; 0 if unknown, so that every writer may use the session."""

    def accepts(self, command: Command) -> bool:
        """Return whether the sender of a command may use this session."""
        # A caller of 0 came through a node without an access list, where everyone is an administrator.
        return not self.owner or command.caller in (self.owner, 0) or command.by_admin

    @property
    def due(self) -> Micros:
        """The time on the table's clock at which the session may expire, unless it is used first."""
        return self.last_used_at + self.ttl * 1_000

    def confirm(self, below: int) -> int:
        """Raise the floor to `below`, drop the results under the new floor, and return the bytes freed."""
        freed = self.answers.drop_below(self.floor, below)
        self.floor = below
        return freed


class Sessions(Machine):
    """The session table: state machine 0 of every group.

    A session's id is the identity of the command that opened it, so ids are never reused. `admit` decides whether a
    command is applied, and `store_answer` stores its result for retries. An unordered session applies each sequence
    number once, in any order. An ordered session applies only the next number, so pipelined commands keep their
    order without gaps.

    The table's clock, `time`, is log time without the gaps between one leader's last entry and the next leader's
    first. Such a gap is the difference of two hosts' clocks, and a wrong clock must not end all sessions. An
    overdue session stays open until the leader's `expire` command is applied, and any use before then renews it.

    A client whose session ended with something bound to it, such as a lock, must learn that before it opens a new
    session. So the table remembers the ids of the newest such sessions, up to the max number of sessions.

    Session ids are easy to guess, so a session belongs to the caller who opened it. To every other caller except an
    administrator, the session appears to have ended.
    """

    name = "raftlog.sessions"
    version = 1

    def __init__(self, limits: SessionLimits | None = None) -> None:
        self._limits = limits or SessionLimits()
        self._sessions: OrderedDict[int, Session] = OrderedDict()  # the least recently used first
        self._bytes = 0
        self._expiry = ExpiryHeap()
        self._ended: list[int] = []
        self._lost: OrderedDict[int, None] = OrderedDict()  # the newest last
        self._running: Command | None = None
        """The table's own command that is being applied, if its sender is known."""
        self.keys = IdempotencyKeys(self._limits.keys, self._limits.key_bytes)
        self.time: Micros = 0
        """The table's clock. Only differences are meaningful: the clock restarts with each restored state."""

    def apply_command(self, command: Command, context: Context) -> Result:
        """Apply a command of the table itself on behalf of the command's sender."""
        if command.client_id and command.body == PROBE and context.level >= RELEASE_0_4:
            return NOT_RUN
        self._running = command if context.level >= RELEASE_0_3 else None
        return self.apply(command.body, context)

    @command
    def open(self, context: Context, ordered: bool = False, ttl: Ttl = DEFAULT_TTL) -> int:
        """Open a session, and return the id to send as `client_id`. A retry opens a second, unused session.

        The session may expire once it has been idle for `ttl` milliseconds.
        """
        while len(self._sessions) >= self._limits.sessions:
            self._remove(next(iter(self._sessions)))
        session = Session(context.identity, ordered=ordered, used=context.index, ttl=ttl, seen=self.time)
        session.owner = self._running.caller if self._running else 0
        self._add(session)
        return session.id

    @command
    def renew(self, context: Context, session: int) -> bool:
        """Keep an idle client's session from expiring, and return whether the session is still open."""
        record = self._session_of_sender(session)
        if record is not None:
            self._mark_used(record, context.index)
        return record is not None

    @command
    def expire(self) -> int:
        """End up to 1,000 overdue sessions, the longest overdue first, and return how many were ended.

        The command names no session and depends only on log time. So it is harmless if it arrives late, twice or
        from a deposed leader: a session that was used in the meantime is not overdue.
        """
        count = 0
        while count < MAX_EXPIRED and (first := self._expiry.first()) is not None and first.due <= self.time:
            self._remove(first.id)
            count += 1
        return count

    @command
    def close(self, session: int) -> bool:
        """Close a session, and return whether it was open."""
        return self._session_of_sender(session) is not None and self._remove(session, closed=True)

    @query
    def count(self) -> int:
        """Return the number of open sessions."""
        return len(self._sessions)

    @query
    def stored(self) -> int:
        """Return the bytes that the stored results count towards the table's limit."""
        return self._bytes

    @property
    def due(self) -> Micros | None:
        """The time on the table's clock at which the first session may expire; None if no session is open."""
        first = self._expiry.first()
        return None if first is None else first.due

    @property
    def has_bindings(self) -> bool:
        """Whether the state machine may have bound something to an open session."""
        return any(session.bound for session in self._sessions.values())

    def is_unbound(self, session: int) -> bool:
        """Return whether a session is open, and has never had anything bound to it. Safe while a command runs."""
        return (record := self._sessions.get(session)) is not None and not record.bound

    def pop_ended(self) -> Sequence[int]:
        """Return the ids of the sessions that have ended since the last call, in order."""
        ended, self._ended = self._ended, []
        return ended

    def bind(self, session: int) -> None:
        """Mark a session as one to which a state machine may have bound something."""
        record = self._sessions.get(session)
        if record is not None:
            record.bound = True

    def forget_lost(self, session: int) -> None:
        """Stop reporting an ended session as lost: nothing was bound to it, so its client may just open a new one."""
        self._lost.pop(session, None)

    def admit(self, command: Command, index: Index) -> Session | Result:
        """Return the command's session if the command must be applied, or else the result to respond with."""
        session = self._sessions.get(command.client_id)
        if session is None:
            return LOST if command.client_id in self._lost else EXPIRED
        if session.owner and not session.accepts(command):
            # The sender may be the owner with new credentials, who must learn that its locks are out of reach.
            return LOST if session.bound else EXPIRED
        if session.used != index:
            self._mark_used(session, index)
        sequence = command.sequence
        below = command.answered_below
        if session.ordered:
            if sequence > session.next:
                return Result(Kind.OUT_OF_ORDER, msgspec.msgpack.encode(session.next))
            below = min(below, session.next)  # a client cannot confirm a result that does not exist
        # The client has received all results below this number, so they need not be stored any longer.
        if below > session.floor:
            self._bytes -= session.confirm(below)
        # Without its result there is no telling whether the command ran before, so it must not run now.
        if sequence < session.floor:
            return GONE
        if sequence > session.top:
            return session
        answer = session.answers.get(sequence)
        return session if answer is None else answer

    def store_answer(self, session: Session, sequence: int, result: Result) -> None:
        """Store the result of an admitted command, and evict old results if a limit is exceeded."""
        if not session.open:  # the command closed its own session, or evicted it by opening another
            return
        session.next = sequence + 1
        if sequence > session.top:
            session.top = sequence
        answers, limits = session.answers, self._limits
        self._bytes += answers.store_answer(sequence, result)
        if answers.size > limits.session_bytes or answers.count > limits.session_answers:
            self._drop_lowest_answers(session)
        if self._bytes > limits.total_bytes:
            self._drop_oldest_answers()

    def admit_new(
        self, commands: Sequence[Command], start: int, end: int, index: Index
    ) -> tuple[int, Session | None]:
        """Admit the longest prefix of `commands[start:end]` that is certainly new. Return its end and its session.

        This is the fast path for a client that numbers its commands consecutively and retries nothing. The commands
        of a batch share their sender, session, state machine and version. Each sequence number is above all stored
        ones, and not below what its command confirms.

        Storing one result cannot affect the admission of the next command, because eviction only removes lower
        numbers. So the caller may admit the batch, run it, and then call `store_new_answers`. The commands must not
        be for the session table itself.
        """
        first = commands[start]
        client, machine, version = first.client_id, first.machine, first.machine_version
        sequence, below = first.sequence, first.answered_below
        session = self._sessions.get(client)
        if session is None or below > sequence:
            return start, None
        if (
            sequence != session.next
            if session.ordered
            else sequence <= session.top or sequence < session.floor
        ):
            return start, None
        if session.owner not in (0, caller := first.caller):
            return start, None
        number = sequence
        for queued in commands[start:end]:
            if (
                queued.sequence != number
                or queued.client_id != client
                or queued.machine_version != version
                or queued.machine != machine
                or queued.caller != caller
            ):
                break
            if queued.answered_below != below:
                if not below < queued.answered_below <= number:
                    break
                below = queued.answered_below
            number += 1
        if session.used != index:
            self._mark_used(session, index)
        return start + number - sequence, session

    def store_new_answers(
        self, session: Session, commands: Sequence[Command], results: Sequence[Result], start: int
    ) -> None:
        """Store `results[start:]` for a batch from `admit_new`, and drop the results that its commands confirm.

        The effect equals that of calling `admit` and `store_answer` for each command in turn.
        """
        new_results = list(results[start:])
        size = accounted_size(new_results)
        answers, limits = session.answers, self._limits
        if (
            answers.size + size > limits.session_bytes
            or answers.count + len(new_results) > limits.session_answers
            or self._bytes + size > limits.total_bytes
        ):
            # Near a limit, go one by one: eviction must not depend on how this node happened to batch the commands.
            for queued, result in zip(commands[start:], new_results, strict=False):
                self._confirm(session, queued.answered_below)
                self.store_answer(session, queued.sequence, result)
            return
        first = commands[start].sequence
        answers.extend(first, new_results, size)
        self._bytes += size
        session.next = first + len(new_results)
        session.top = session.next - 1
        # `answered_below` never decreases within a batch, so the last command confirms the most.
        self._confirm(session, commands[start + len(new_results) - 1].answered_below)

    def _session_of_sender(self, session_id: int) -> Session | None:
        session, running = self._sessions.get(session_id), self._running
        return session if session is None or running is None or session.accepts(running) else None

    def _confirm(self, session: Session, below: int) -> None:
        if below > session.floor:
            self._bytes -= session.confirm(below)

    def _drop_lowest_answers(self, session: Session) -> None:
        # Down to three quarters, so that the sorting is paid for by many commands.
        count = self._limits.session_answers * 3 // 4
        size = self._limits.session_bytes * 3 // 4
        left, bytes_left = session.answers.count, session.answers.size
        floor = session.floor
        for sequence, result in session.answers.rows():
            if left <= count and bytes_left <= size:
                break
            left -= 1
            bytes_left -= accounted_size((result,))
            floor = sequence + 1
        self._bytes -= session.confirm(floor)

    def _drop_oldest_answers(self) -> None:
        """Drop all results of the least recently used sessions, until the table is at 7/8 of its byte limit."""
        for session in self._sessions.values():
            if self._bytes <= self._limits.total_bytes * 7 // 8:
                return
            if session.answers.count:
                self._bytes -= session.confirm(session.answers.highest() + 1)

    def _add(self, session: Session) -> None:
        self._sessions[session.id] = session
        self._expiry.push(session, open_count=len(self._sessions))

    def _mark_used(self, session: Session, index: Index) -> None:
        session.used = index
        session.last_used_at = self.time
        self._sessions.move_to_end(session.id)

    def _remove(self, session_id: int, *, closed: bool = False) -> bool:
        session = self._sessions.pop(session_id, None)
        if session is None:
            return False
        session.open = False
        self._bytes -= session.answers.size
        self._ended.append(session_id)
        if session.bound and not closed:
            self._lost[session_id] = None
            if len(self._lost) > self._limits.sessions:
                self._lost.popitem(last=False)
        return True

    def capture(self) -> object:
        """Return the lost and the open sessions, least recently used first, and the keys. Takes 60 ns per result."""
        lost = [_Row(id, False, 0, 1, 1, [], _LOST) for id in self._lost]
        rows = lost + [_row(session, self.time) for session in self._sessions.values()]
        return rows, self.keys.capture(self.time)

    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize each captured session as one chunk, and then the idempotency keys."""
        rows, write_keys = view
        yield from map(msgspec.msgpack.encode, rows)
        yield from write_keys()

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in chunks:
            if is_chunk_of_keys(chunk):
                self.keys.restore(chunk, self.time)
                continue
            row = _decode_row(chunk)
            if row.ttl == _LOST:
                self._lost[row.id] = None
                continue
            seen = self.time + row.left - row.ttl * 1_000
            session = Session(row.id, ordered=row.ordered, used=row.used, ttl=row.ttl, seen=seen)
            session.floor = row.floor or _END_OF_SEQUENCES
            session.next = row.next or _END_OF_SEQUENCES
            session.bound = row.bound
            session.owner = row.owner
            session.answers.restore(row.answers)
            session.top = session.answers.highest()
            self._add(session)
            self._bytes += session.answers.size


PROBE = Sessions.renew.call.encode(0)
"""Sent with a command's sequence number or idempotency key, this call gets the stored result, or else `NOT_RUN`."""
NOT_RUN = Result(Kind.OK, b"\xc1")
"""No method has this result, because MessagePack never uses the byte."""


class _Row(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A session in a snapshot."""

    id: int
    ordered: bool
    used: Index
    floor: int
    next: int
    answers: list[Row]
    ttl: int = DEFAULT_TTL
    left: Micros = DEFAULT_TTL * 1_000
    """The time until the session expires; negative if it is overdue."""
    bound: bool = False


class _OwnedRow(_Row, frozen=True):
    """A session with an owner. Other sessions have a shorter row, on which stored digests depend."""

    owner: int = 0


_LOST = 0
"""The `ttl` that marks the row of a session which ended with something bound to it."""
_END_OF_SEQUENCES = 1 << 64
"""The number after the highest sequence number. MessagePack cannot encode it, so a row has 0 instead."""
_decode_row = msgspec.msgpack.Decoder(_OwnedRow).decode


def _row(session: Session, time: Micros) -> _Row:
    row = _Row(
        session.id,
        session.ordered,
        session.used,
        session.floor % _END_OF_SEQUENCES,
        session.next % _END_OF_SEQUENCES,
        session.answers.rows(),
        session.ttl,
        session.due - time,
        session.bound,
    )
    return _OwnedRow(**msgspec.structs.asdict(row), owner=session.owner) if session.owner else row


class ResultCache:
    """The stored results of one session by sequence number. Each result counts as its body plus `OVERHEAD` bytes.

    Consecutive sequence numbers are stored and dropped together, as runs; other results are stored singly. The
    division into runs depends on the node's time slices, so no method may reveal that division.

    Invariants:

    - Runs are ascending, disjoint and not empty, and no single result lies inside a run.
    - `count` is the number of results, and `size` is their accounted size.
    """

    __slots__ = ("_runs", "_singles", "count", "size")

    def __init__(self) -> None:
        self._runs: list[_Run] = []
        self._singles: dict[int, Result] = {}
        self.count = 0
        self.size = 0

    def get(self, sequence: int) -> Result | None:
        """Return the stored result for a sequence number, or None."""
        result = self._singles.get(sequence)
        if result is None and self._runs:
            at = bisect_right(self._runs, sequence, key=_first)
            return self._runs[at - 1].get(sequence) if at else None
        return result

    def store_answer(self, sequence: int, result: Result) -> int:
        """Store the result for a sequence number that has none yet, and return its accounted size."""
        self._singles[sequence] = result
        size = len(result.body) + OVERHEAD
        self.count += 1
        self.size += size
        return size

    def extend(self, first: int, results: list[Result], size: int) -> None:
        """Store a run of results from sequence `first` on, above all stored results. `size` is their accounted size."""
        assert results, f"an empty run at {first}"
        assert not self._runs or self._runs[-1].end <= first, f"{first} lies below {self._runs[-1].end}"
        self._runs.append(_Run(first, results, size))
        self.count += len(results)
        self.size += size

    def drop_below(self, floor: int, below: int) -> int:
        """Drop the results with sequence numbers less than `below`, and return the bytes freed.

        `floor` is the lowest sequence number that may still be stored.
        """
        freed = self._drop_runs_below(below) if self._runs else 0
        if singles := self._singles:
            confirmed: Iterable[int] = range(floor, below)
            if below - floor > len(singles):  # the client chooses `below`, so the range may be huge
                confirmed = [sequence for sequence in singles if sequence < below]
            for sequence in confirmed:
                if sequence in singles:  # absent if the command never arrived, or was stored in a run
                    freed += len(singles.pop(sequence).body) + OVERHEAD
                    self.count -= 1
        self.size -= freed
        return freed

    def _drop_runs_below(self, below: int) -> int:
        runs, freed, dropped_runs = self._runs, 0, 0
        for run in runs:
            if run.end > below:
                if run.first < below:
                    self.count -= below - run.first
                    freed += run.cut(below)
                break
            freed += run.size
            self.count -= len(run.results)
            dropped_runs += 1
        del runs[:dropped_runs]
        return freed

    def highest(self) -> int:
        """Return the highest sequence number with a stored result, or 0."""
        return max(max(self._singles, default=0), self._runs[-1].end - 1 if self._runs else 0)

    def rows(self) -> list[Row]:
        """Return all results in sequence order. Only references are copied, at about 60 ns each."""
        rows = [row for run in self._runs for row in enumerate(run.results, run.first)]
        return sorted([*rows, *self._singles.items()], key=_sequence) if self._singles else rows

    def restore(self, rows: Iterable[Row]) -> None:
        """Store the pairs of sequence number and result from a snapshot, in any order."""
        for sequence, result in rows:
            self.store_answer(sequence, result)


class _Run:
    """The results of consecutive sequence numbers."""

    __slots__ = ("first", "results", "size")

    def __init__(self, first: int, results: list[Result], size: int) -> None:
        self.first = first
        self.results = results
        self.size = size

    @property
    def end(self) -> int:
        return self.first + len(self.results)

    def get(self, sequence: int) -> Result | None:
        at = sequence - self.first
        return self.results[at] if at < len(self.results) else None

    def cut(self, below: int) -> int:
        """Drop the results before `below`, which must lie inside the run, and return the bytes freed."""
        count = below - self.first
        freed = accounted_size(self.results[:count])
        del self.results[:count]
        self.first = below
        self.size -= freed
        return freed


def accounted_size(results: Sequence[Result]) -> int:
    """Return the bytes that these results count towards the session limits."""
    return sum(map(len, map(_body, results))) + OVERHEAD * len(results)


def _sequence(row: Row) -> int:
    return row[0]


_body = attrgetter("body")
_first = attrgetter("first")


class ExpiringObject(Protocol):
    """An object that expires unless it is used, such as a session."""

    id: int
    open: bool

    @property
    def due(self) -> Micros:
        """The time at which the object may expire. Each use postpones this time; it never decreases."""
        ...


class ExpiryHeap:
    """A heap of sessions by expiry time. Using a session costs nothing: its row is only updated on reaching the top.

    Invariant: each open session has one row, whose time is at most the session's `due`. So an up-to-date top row
    belongs to the session that expires first. Ties go to the lowest id.
    """

    __slots__ = ("_rows",)

    def __init__(self) -> None:
        self._rows: list[tuple[Micros, int, ExpiringObject]] = []

    def push(self, new: ExpiringObject, open_count: int) -> None:
        """Add a session. `open_count`, the number of open sessions, limits how many stale rows are tolerated."""
        if len(self._rows) > 2 * open_count + 64:
            self._rows = [row for row in self._rows if row[2].open]
            heapq.heapify(self._rows)
        heapq.heappush(self._rows, (new.due, new.id, new))

    def first(self) -> ExpiringObject | None:
        """Return the open session that expires first, or None."""
        rows = self._rows
        while rows:
            due, _, top = rows[0]
            if not top.open:
                heapq.heappop(rows)
            elif top.due > due:
                heapq.heapreplace(rows, (top.due, top.id, top))
            else:
                return top
        return None
