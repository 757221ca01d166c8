"""The timer table: the replicated calls that commands have scheduled for later, ordered by due time.

`CommandRunner` updates the table and runs the calls. The leader's `TimerSchedule` proposes the commands that fire
the timers.
"""

import heapq
from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from itertools import chain, islice, takewhile
from typing import Annotated, Any, Final, TypeAlias, get_args

import msgspec
from sortedcontainers import SortedList

from raftlog.core.entry import Command
from raftlog.core.ids import Index, Micros
from raftlog.machine.method import command, query
from raftlog.machine.state_machine import TIMERS, Context
from raftlog.machine.timer_requests import LocalTimerChange, TimerChange, stored_name
from raftlog.machine.typed_machine import Machine, method_name_in
from raftlog.machine.values.serialization import split_call

TimerKey: TypeAlias = str | int
"""A timer's name, or its number if the timer is anonymous."""

_CHUNK_BYTES: Final = 1 << 18


class Timer(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """A pending timer. `TimerChange` documents the fields that both types share."""

    due: Micros
    number: int
    """A serial number, so that timers with the same due time run in the order in which they were set."""
    key: TimerKey
    call: bytes
    trusts_clock: bool
    version: int
    ends_on_fault: bool = False
    """False for a timer that was set below `HOLDS_FAILED_TIMERS`, or by the command of such a timer.

    The new timers have the mark, so that a rise of the level changes no table, not even under the seal of a split.
    """
    is_local: bool = False
    """Whether only this shard has the timer although its call has no key, because a call with a key has set it."""


class PendingTimer(msgspec.Struct, frozen=True):
    """A pending timer as operators see it."""

    name: str | None
    due: Micros
    """The log time at which the timer is due, unless time without a leader delays it."""
    method: str
    """The name of the command that the timer runs; empty for a byte-level state machine."""
    is_held: bool = False
    """Whether the timer waits for `resume`, because it is from a backup or has failed after an upgrade."""


class Timers(Machine):
    """The timer table: state machine 3 of every group. An empty table takes no space in snapshots.

    Each timer runs as a command of its own: `fire` names the timer and removes it in the same step. So a timer runs
    once, however often and by whichever leader `fire` is proposed, and only if it is due at that position in the
    log. A timer whose call found no space for its rows has changed nothing, and returns to the table to wait.

    Invariants: each timer is in `_by_key` and in one of the four queues; `since` and `_numbers` are 0 while
    the table is empty.
    """

    name = "raftlog.timers"
    version = 1

    def __init__(self) -> None:
        self._by_key: dict[TimerKey, Timer] = {}
        self._running = _TimerQueue()
        self._held = _TimerQueue()
        """The timers of a backup, which wait for `resume`."""
        self._failed = _TimerQueue()
        """The timers from before an upgrade whose calls have failed. They wait for `resume` too."""
        self._waiting = _TimerQueue()
        """The due timers whose changes did not fit on the disks."""
        self._queues: dict[type[_Chunk], _TimerQueue] = {
            _Chunk: self._running,
            _HeldChunk: self._held,
            _WaitingChunk: self._waiting,
            _FailedChunk: self._failed,
        }
        """The queues by the type of their chunks, in the order of a snapshot."""
        self._numbers = 0
        self._fired: Timer | None = None
        self._counters_before_fire = 0, 0
        self.since: Index = 0
        """The log index at which the empty table last got a timer, or of the last `hold` or `resume` if later."""
        self.left_out: Micros = 0
        """The offset of log time from the monotonic clock, which the applier keeps up to date."""

    @command
    def fire(self, context: Context, key: TimerKey, method: str) -> None:
        """Remove a timer so that its call runs, if it is still pending and due. `method` only helps log readers."""
        self._fired = self._remove_if_due(context, key)

    @command
    def defer(self, context: Context, key: TimerKey) -> None:
        """Let a due timer wait for space, because the leader's dry run of its call did not fit on the disk."""
        if (timer := self._remove_if_due(context, key)) is not None:
            self.wait_for_space(timer)

    def _remove_if_due(self, context: Context, key: TimerKey) -> Timer | None:
        if context.undo is not None and isinstance(key, int):
            key = context.undo.timer_number(key)
        timer = self._by_key.get(key)
        if timer is None or self.log_time_of(timer) > context.log_time:
            return None
        self._counters_before_fire = self.since, self._numbers
        self._remove(key)
        return timer

    @command
    def tick(self) -> None:
        """Do nothing. The entry records that time has passed, which the next leader change would otherwise lose."""

    @command
    def resume(self, context: Context) -> int:
        """Let the held timers run. Returns how many timers are pending."""
        if self._held or self._failed:
            self._running.replace([*self._running, *self._held, *self._failed])
            self._held.replace(())
            self._failed.replace(())
        if self._by_key:
            self.since = context.index
        return len(self._by_key)

    @query
    def pending(
        self, limit: Annotated[int, msgspec.Meta(ge=0, le=10_000)] = 100
    ) -> tuple[int, list[PendingTimer]]:
        """Return the number of pending timers, and up to `limit` timers that are due first."""
        return len(self._by_key), [
            PendingTimer(
                timer.key if isinstance(timer.key, str) else None,
                self.log_time_of(timer),
                method_name_in(timer.call),
                self._awaits_resume(timer),
            )
            for timer in islice(self.in_order(), limit)
        ]

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        """Reject every client command except `resume`. The leader's own commands bypass this check."""
        if not query and method_name_in(body) != Timers.resume.name:
            return "only the leader runs timers"
        return super().check(body, query=query)

    def __len__(self) -> int:
        return len(self._by_key)

    @property
    def last_number(self) -> int:
        """The number of the timer that was set last."""
        return self._numbers

    def due_of(self, name: str) -> Micros | None:
        """Return the due time of the timer with this name on that timer's clock, or None if there is none."""
        timer = self._by_key.get(stored_name(name))
        return None if timer is None else timer.due

    def call_of(self, key: TimerKey) -> bytes | None:
        """Return the call of the pending timer with this key, or None if there is none."""
        timer = self._by_key.get(key)
        return None if timer is None else timer.call

    def call_fired_by(self, body: bytes) -> bytes | None:
        """Return the call of the pending timer that a command of this table fires, if it fires any."""
        return self.call_of(split_call(body)[1]) if method_name_in(body) == Timers.fire.name else None

    def is_held(self, name: str) -> bool:
        """Return whether the timer with this name waits for `resume`, like `PendingTimer.is_held`."""
        if not (self._held or self._failed):
            return False
        timer = self._by_key.get(stored_name(name))
        return timer is not None and self._awaits_resume(timer)

    def _awaits_resume(self, timer: Timer) -> bool:
        return timer in self._held or timer in self._failed

    @property
    def held_count(self) -> int:
        """The number of timers that `hold` has set aside."""
        return len(self._held)

    @property
    def failed_count(self) -> int:
        """The number of timers that `hold_failed` has set aside."""
        return len(self._failed)

    @property
    def first_failed(self) -> Timer | None:
        """The earliest timer that `hold_failed` has set aside."""
        return next(self._merge(*self._failed.lists), None)

    @property
    def waiting_count(self) -> int:
        """The number of timers that wait for space."""
        return len(self._waiting)

    def is_waiting(self, timer: Timer) -> bool:
        """Return whether this very timer, and not a successor with its name, waits for space."""
        return self._by_key.get(timer.key) == timer and timer in self._waiting

    def waiting_after(self, last: Timer | None, max_count: int) -> list[Timer]:
        """Return the earliest timers that wait for space and come after `last`, up to the given count."""

        def following(timers: SortedList[Timer]) -> Iterator[Timer]:
            if last is None:
                return iter(timers)
            return timers.islice(bisect_right(timers, self._rank(last), key=self._rank))

        return list(islice(heapq.merge(*map(following, self._waiting.lists), key=self._rank), max_count))

    def wait_for_space(self, timer: Timer) -> None:
        """Take back the timer that has just fired, because its call has changed nothing for lack of space."""
        self._take_back(timer, self._waiting)

    def hold_failed(self, timer: Timer) -> None:
        """Take back the timer that has just fired and failed, and set it aside until `resume`."""
        self._take_back(timer, self._failed)

    def _take_back(self, timer: Timer, queue: _TimerQueue) -> None:
        self.since, self._numbers = self._counters_before_fire
        self._by_key[timer.key] = timer
        queue.add(timer)

    def is_unsorted_backup(self, restored_at: Index) -> bool:
        """Return whether the table may have timers of a backup that `hold` has not set aside, so that none may run.

        That is so below `HOLDS_RESTORED_TIMERS`, given the cluster's `Membership.restored_at`.
        """
        return 0 < self.since <= restored_at

    def hold(self, index: Index, exempt: Container[TimerKey]) -> None:
        """Set the pending timers aside until `resume`, because they may have run in the cluster of their backup."""
        for queue in self._queues.values():
            queue.replace(())
        timers = self._by_key.values()
        self._running.replace(timer for timer in timers if timer.key in exempt)
        self._held.replace(timer for timer in timers if timer.key not in exempt)
        self.since = index if timers else 0

    def log_time_of(self, timer: Timer) -> Micros:
        """Return the log time at which a timer is due, assuming that the leader does not change."""
        return timer.due if timer.trusts_clock else timer.due + self.left_out

    def in_order(self) -> Iterator[Timer]:
        """Iterate over all timers in order of due time."""
        return self._merge(*(timers for queue in self._queues.values() for timers in queue.lists))

    def in_any_order(self) -> list[Timer]:
        """Return a copy of all timers. Like `is_pending`, this is safe while another thread applies commands."""
        return list(self._by_key.values())

    def is_pending(self, timer: Timer) -> bool:
        return self._by_key.get(timer.key) == timer

    def running_in_order(self) -> Iterator[Timer]:
        """Iterate over the timers that are neither held nor waiting for space, in order of due time."""
        return self._merge(*self._running.lists)

    def _merge(self, *lists: SortedList[Timer]) -> Iterator[Timer]:
        if len(filled := list(filter(None, lists))) == 1:
            return iter(filled[0])
        return heapq.merge(*filled, key=self._rank)

    def _rank(self, timer: Timer) -> tuple[Micros, int]:
        return self.log_time_of(timer), timer.number

    def due_by(self, log_time: Micros, max_count: int) -> list[Timer]:
        """Return the earliest timers that may run at `log_time`, up to the given count."""
        due = takewhile(lambda timer: self.log_time_of(timer) <= log_time, self.running_in_order())
        return list(islice(due, max_count))

    @property
    def first_by_monotonic(self) -> Timer | None:
        """The earliest running timer on the monotonic clock, which stands still while there is no leader."""
        return next(iter(self._running.lists[False]), None)

    def change(self, change: TimerChange, index: Index, *, ends_on_fault: bool = False) -> None:
        """Set or cancel a timer on behalf of a command in the entry at `index`. A new timer is never held."""
        if change.name in self._by_key:
            self._remove(change.name)
        if change.call is not None:
            self.since = self.since or index
            self._numbers = number = self._numbers + 1
            key = number if change.name is None else change.name
            marks = ends_on_fault, type(change) is LocalTimerChange
            timer = Timer(change.due, number, key, change.call, change.trusts_clock, change.version, *marks)
            self._by_key[key] = timer
            self._running.add(timer)

    def keep(self, owns_call: Callable[[bytes], bool]) -> None:
        """Remove the timers that belong to other children of a split. Every child keeps the timers without a key."""
        for queue in self._queues.values():
            owned = (timer for timer in queue if owns_call(timer.call))
            queue.replace(msgspec.structs.replace(timer, is_local=False) for timer in owned)
        self._by_key = {timer.key: timer for queue in self._queues.values() for timer in queue}
        if not self._by_key:
            self.since = self._numbers = 0

    def pop_fired(self) -> Timer | None:
        """Return and forget the timer that the last `fire` command removed. The caller must run the timer's call."""
        fired, self._fired = self._fired, None
        return fired

    def _remove(self, key: TimerKey) -> None:
        timer = self._by_key.pop(key)
        for queue in self._queues.values():
            queue.discard(timer)
        if not self._by_key:
            self.since = self._numbers = 0

    def capture(self) -> object:
        """Return a view of all timers. Only references are copied, at about 20 ms per million timers."""
        return self.since, self._numbers, [(chunk, list(queue)) for chunk, queue in self._queues.items()]

    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize the captured timers in chunks of about 256 KiB. An empty table yields no chunk."""
        since, numbers, queues = view
        for chunk_type, timers in queues:
            start = size = 0
            for end, timer in enumerate(timers, 1):
                size += len(timer.call) + 64
                if size >= _CHUNK_BYTES or end == len(timers):
                    yield msgspec.msgpack.encode(chunk_type(since, numbers, _as_stored(timers[start:end])))
                    start, size = end, 0

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in map(_decode_chunk, chunks):
            self.since, self._numbers = chunk.since, chunk.numbers
            self._by_key.update((timer.key, timer) for timer in chunk.timers)
            queue = self._queues[type(chunk)]
            for timer in chunk.timers:
                queue.add(timer)


class _TimerQueue:
    """Timers in order of due time, in one list for each of the two clocks, which drift apart."""

    def __init__(self) -> None:
        self.replace(())

    def replace(self, timers: Iterable[Timer]) -> None:
        """Hold exactly these timers, which may come from an iteration over this queue."""
        timers = list(timers)
        self.lists: tuple[SortedList[Timer], SortedList[Timer]] = (
            SortedList(timer for timer in timers if not timer.trusts_clock),
            SortedList(timer for timer in timers if timer.trusts_clock),
        )
        """Indexed by `Timer.trusts_clock`."""

    def __len__(self) -> int:
        return len(self.lists[False]) + len(self.lists[True])

    def __iter__(self) -> Iterator[Timer]:
        return chain(*self.lists)

    def __contains__(self, timer: Timer) -> bool:
        return timer in self.lists[timer.trusts_clock]

    def add(self, timer: Timer) -> None:
        self.lists[timer.trusts_clock].add(timer)

    def discard(self, timer: Timer) -> None:
        self.lists[timer.trusts_clock].discard(timer)


class _Chunk(msgspec.Struct, frozen=True, array_like=True, tag="timers"):
    """Timers in a snapshot."""

    since: Index
    numbers: int
    timers: Sequence[Timer]


class _HeldChunk(_Chunk, frozen=True, tag="held timers"):
    """Held timers in a snapshot. Only a state at `HOLDS_RESTORED_TIMERS` or above has any."""


class _WaitingChunk(_Chunk, frozen=True, tag="waiting timers"):
    """Timers in a snapshot that wait for space. Only a state at `TIMERS_WAIT_FOR_SPACE` or above has any."""


class _FailedChunk(_Chunk, frozen=True, tag="failed timers"):
    """Timers in a snapshot that have failed. Only a state at `HOLDS_FAILED_TIMERS` or above has any."""


_AnyChunk: TypeAlias = _Chunk | _HeldChunk | _WaitingChunk | _FailedChunk
_decode_chunk = msgspec.msgpack.Decoder(_AnyChunk).decode
_CHUNK_PREFIXES: Final = tuple(
    b"\x94" + msgspec.msgpack.encode(chunk.__struct_config__.tag) for chunk in get_args(_AnyChunk)
)
"""The prefixes of timer chunks: an array of four that starts with the tag. A session's chunk starts with a number."""

TICK: Final = Command(0, 0, 0, TIMERS, Timers.version, Timers.tick.call.encode())
"""The command that records in the log that time has passed."""


def _as_stored(timers: Iterable[Timer]) -> list[Any]:
    """Leave out the unset marks at the end, so that a table has the same bytes and digest as in earlier releases."""
    return [
        timer if timer.is_local else msgspec.structs.astuple(timer)[: -1 if timer.ends_on_fault else -2]
        for timer in timers
    ]


def is_chunk_of_timers(chunk: bytes) -> bool:
    """Return whether a chunk in a snapshot's first section belongs to the timer table."""
    return chunk.startswith(_CHUNK_PREFIXES)


def command_to_fire(timer: Timer) -> Command:
    """Return the command that fires a timer."""
    return Command(
        0, 0, 0, TIMERS, Timers.version, Timers.fire.call.encode(timer.key, method_name_in(timer.call))
    )


def command_to_defer(fire: Command) -> Command:
    """Return the command that lets a timer wait for space, in place of the command that fires the timer."""
    return msgspec.structs.replace(fire, body=Timers.defer.call.encode(split_call(fire.body)[1]))


def describe_timer_command(machine: str, body: bytes) -> str:
    """Return the name of a timer table command for logs and metrics, such as `Shop.close (timer)`."""
    if method_name_in(body) != Timers.fire.name:
        return f"{Timers.name}.{method_name_in(body)}"
    method = split_call(body)[-1]
    return f"{machine}.{method} (timer)" if method else f"{machine} (timer)"
