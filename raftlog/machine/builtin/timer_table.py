"""The timer table: the replicated calls that commands have scheduled for later, ordered by due time.

`CommandRunner` updates the table and runs the calls. The leader's `TimerSchedule` proposes the commands that fire
the timers.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, takewhile
from typing import Annotated, Any, Final, TypeAlias

import msgspec
from sortedcontainers import SortedList

from raftlog.core.entry import Command
from raftlog.core.ids import Index, Micros
from raftlog.machine.method import command, query
from raftlog.machine.serialization import split_call
from raftlog.machine.state_machine import TIMERS, Context
from raftlog.machine.timer_requests import TimerChange, stored_name
from raftlog.machine.typed_machine import Machine, method_name_in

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


class PendingTimer(msgspec.Struct, frozen=True):
    """A pending timer as operators see it."""

    name: str | None
    due: Micros
    """The log time at which the timer is due, unless time without a leader delays it."""
    method: str
    """The name of the command that the timer runs; empty for a byte-level state machine."""


class Timers(Machine):
    """The timer table: state machine 3 of every group. An empty table takes no space in snapshots.

    Each timer runs as a command of its own: `fire` names the timer and removes it in the same step. So a timer runs
    once, however often and by whichever leader `fire` is proposed, and only if it is due at that position in the
    log.

    Invariants: each timer is in `_by_key` and in one of the two sorted lists; `since` and `_numbers` are 0 while
    the table is empty.
    """

    name = "raftlog.timers"
    version = 1

    def __init__(self) -> None:
        self._by_key: dict[TimerKey, Timer] = {}
        self._by_monotonic: SortedList[Timer] = SortedList()
        self._by_log_time: SortedList[Timer] = SortedList()
        self._numbers = 0
        self._fired: Timer | None = None
        self.since: Index = 0
        """The index since which the table has never been empty, or the index of the last `resume` if that is later."""
        self.left_out: Micros = 0
        """The offset of log time from the monotonic clock, which the applier keeps up to date."""

    @command
    def fire(self, context: Context, key: TimerKey, method: str) -> None:
        """Remove a timer so that its call runs, if it is still pending and due. `method` only helps log readers."""
        if context.undo is not None and isinstance(key, int):
            key = context.undo.timer_number(key)
        timer = self._by_key.get(key)
        if timer is not None and self.log_time_of(timer) <= context.log_time:
            self._remove(key)
            self._fired = timer

    @command
    def tick(self) -> None:
        """Do nothing. The entry records that time has passed, which the next leader change would otherwise lose."""

    @command
    def resume(self, context: Context) -> int:
        """Let the timers of a restored cluster run. Returns how many are pending."""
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

    def are_held(self, restored_at: Index) -> bool:
        """Return whether the timers are paused until `resume`, given the cluster's `Membership.restored_at`.

        Timers from a backup are paused because they may already have run in the original cluster.
        """
        return 0 < self.since <= restored_at

    def log_time_of(self, timer: Timer) -> Micros:
        """Return the log time at which a timer is due, assuming that the leader does not change."""
        return timer.due if timer.trusts_clock else timer.due + self.left_out

    def in_order(self) -> Iterator[Timer]:
        """Iterate over all timers in order of due time."""
        if not self._by_log_time:
            return iter(self._by_monotonic)
        return heapq.merge(
            self._by_monotonic, self._by_log_time, key=lambda timer: (self.log_time_of(timer), timer.number)
        )

    def due_by(self, log_time: Micros, max_count: int) -> list[Timer]:
        """Return the earliest timers that are due at `log_time`, up to the given count."""
        due = takewhile(lambda timer: self.log_time_of(timer) <= log_time, self.in_order())
        return list(islice(due, max_count))

    @property
    def first_by_monotonic(self) -> Timer | None:
        """The earliest timer on the monotonic clock, which stands still while there is no leader."""
        return self._by_monotonic[0] if self._by_monotonic else None

    def change(self, change: TimerChange, index: Index) -> None:
        """Set or cancel a timer on behalf of a command in the entry at `index`."""
        if change.name in self._by_key:
            self._remove(change.name)
        if change.call is not None:
            self.since = self.since or index
            self._numbers = number = self._numbers + 1
            key = number if change.name is None else change.name
            timer = Timer(change.due, number, key, change.call, change.trusts_clock, change.version)
            self._by_key[key] = timer
            self._list_of(timer).add(timer)

    def keep(self, owns_call: Callable[[bytes], bool]) -> None:
        """Remove the timers that belong to other children of a split."""
        self._by_monotonic = SortedList(timer for timer in self._by_monotonic if owns_call(timer.call))
        self._by_log_time = SortedList(timer for timer in self._by_log_time if owns_call(timer.call))
        self._by_key = {timer.key: timer for timer in (*self._by_monotonic, *self._by_log_time)}
        if not self._by_key:
            self.since = self._numbers = 0

    def pop_fired(self) -> Timer | None:
        """Return and forget the timer that the last `fire` command removed. The caller must run the timer's call."""
        fired, self._fired = self._fired, None
        return fired

    def _remove(self, key: TimerKey) -> None:
        timer = self._by_key.pop(key)
        self._list_of(timer).remove(timer)
        if not self._by_key:
            self.since = self._numbers = 0

    def _list_of(self, timer: Timer) -> SortedList[Timer]:
        return self._by_log_time if timer.trusts_clock else self._by_monotonic

    def capture(self) -> object:
        """Return a view of all timers. Only references are copied, at about 20 ms per million timers."""
        return self.since, self._numbers, [*self._by_monotonic, *self._by_log_time]

    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize the captured timers in chunks of about 256 KiB. An empty table yields no chunk."""
        since, numbers, timers = view
        start = size = 0
        for end, timer in enumerate(timers, 1):
            size += len(timer.call) + 64
            if size >= _CHUNK_BYTES or end == len(timers):
                yield msgspec.msgpack.encode(_Chunk(since, numbers, timers[start:end]))
                start, size = end, 0

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in map(_decode_chunk, chunks):
            self.since, self._numbers = chunk.since, chunk.numbers
            self._by_key.update((timer.key, timer) for timer in chunk.timers)
            for timer in chunk.timers:
                self._list_of(timer).add(timer)


class _Chunk(msgspec.Struct, frozen=True, array_like=True, tag="timers"):
    """Timers in a snapshot."""

    since: Index
    numbers: int
    timers: Sequence[Timer]


_decode_chunk = msgspec.msgpack.Decoder(_Chunk).decode
_CHUNK_PREFIX: Final = b"\x94" + msgspec.msgpack.encode("timers")
"""The prefix of a timer chunk: an array of four that starts with the tag. A session's chunk starts with a number."""

TICK: Final = Command(0, 0, 0, TIMERS, Timers.version, Timers.tick.call.encode())
"""The command that records in the log that time has passed."""


def is_chunk_of_timers(chunk: bytes) -> bool:
    """Return whether a chunk in a snapshot's first section belongs to the timer table."""
    return chunk.startswith(_CHUNK_PREFIX)


def command_to_fire(timer: Timer) -> Command:
    """Return the command that fires a timer."""
    return Command(
        0, 0, 0, TIMERS, Timers.version, Timers.fire.call.encode(timer.key, method_name_in(timer.call))
    )


def describe_timer_command(machine: str, body: bytes) -> str:
    """Return the name of a timer table command for logs and metrics, such as `Shop.close (timer)`."""
    if method_name_in(body) != Timers.fire.name:
        return f"{Timers.name}.{method_name_in(body)}"
    method = split_call(body)[-1]
    return f"{machine}.{method} (timer)" if method else f"{machine} (timer)"
