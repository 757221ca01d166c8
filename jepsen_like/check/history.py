"""Histories in Jepsen's terms: the invocations and completions of client operations, in real-time order.

An operation completes with `ok` (it took effect), `fail` (it did not) or `info` (indeterminate: it may take effect
at any later time, or never).

Checkers use only the order of the events. The `time` field is for display and for merging recordings, so equal
times are harmless.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from enum import Enum
from typing import Any, Final, TypeAlias

import msgspec

from jepsen_like.check.errors import Malformed

Value: TypeAlias = Any
"""An argument or a result: None, bool, int, float, str, bytes, and lists, tuples, dicts and sets of them."""


class EventType(Enum):
    """The type of an event: an invocation, or a completion that is successful, failed or indeterminate (`INFO`)."""

    INVOKE = "invoke"
    OK = "ok"
    FAIL = "fail"
    INFO = "info"


class Unknown(Enum):
    """The type of `UNKNOWN`, which stands for the result of an operation whose response never reached the client."""

    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "?"


UNKNOWN: Final = Unknown.UNKNOWN

NEMESIS: Final = "nemesis"
"""The name of the process that injects faults. Checkers ignore its events."""


class Event(msgspec.Struct, frozen=True):
    """An invocation or a completion in a history.

    - `f` is the name of the operation, such as "read".
    - `time` is in nanoseconds on the recording host's monotonic clock, or None if no time was recorded.
    - `index` is the event's position in its file or recording: a line number, or an index into a vector.
    - `key` names the object that the operation acts on, if the history covers several objects.
    """

    type: EventType
    process: Hashable
    f: str
    value: Value = None
    time: int | None = None
    index: int = 0
    key: Value = None
    error: Value = None


class Operation(msgspec.Struct, frozen=True):
    """An invocation paired with its completion.

    - `outcome` is OK, FAIL or INFO. An operation that never completed is INFO.
    - `result` is the completion's value if `outcome` is OK, and `UNKNOWN` otherwise.
    - `invoked` and `returned` are positions in the history's events. `returned` is None if `outcome` is INFO.
    """

    process: Hashable
    f: str
    key: Value
    argument: Value
    result: Value
    outcome: EventType
    invoked: int
    returned: int | None

    def __str__(self) -> str:
        """Format the operation for error messages, as in `process 3: cas [1, 2] -> ?`."""
        key_suffix = "" if self.key is None else f" of {self.key!r}"
        return f"process {self.process}: {self.f}{key_suffix} {self.argument!r} -> {self.result!r}"


class History:
    """A sequence of events, recorded during a test or read from a file.

    To record an operation, call `invoke`, and then `ok`, `fail` or `info` for the same process. The caller supplies
    the times, in nanoseconds. Read the clock before the client's first await for an invocation, and after the
    result has arrived for a completion. Otherwise operations look less concurrent than they were, and a correct
    system looks broken.

    A process has at most one open operation. In a file, a second `invoke` by a process leaves the first operation
    without a completion. Such an operation is indeterminate, like an `info`: it may take effect at any later time.

    Example:
        history = History()
        history.invoke(0, "write", 3, time=time.monotonic_ns())
        await register.write(3)
        history.ok(0, time=time.monotonic_ns())
    """

    __slots__ = ("_open", "events")

    def __init__(self, events: Iterable[Event] = ()) -> None:
        self.events: list[Event] = list(events)
        self._open: dict[Hashable, Event] = {}

    def __len__(self) -> int:
        return len(self.events)

    def __iter__(self) -> Iterator[Event]:
        return iter(self.events)

    def invoke(self, process: Hashable, f: str, value: Value = None, *, time: int, key: Value = None) -> None:
        """Record that `process` invokes `f` with `value` at `time`, in nanoseconds."""
        assert process not in self._open, (
            f"process {process!r} invokes {f} while {self._open[process]} is open"
        )
        event = Event(EventType.INVOKE, process, f, value, time, len(self.events), key)
        self._open[process] = event
        self.events.append(event)

    def ok(self, process: Hashable, value: Value = None, *, time: int) -> None:
        """Record that the open operation of `process` took effect and returned `value`."""
        self._complete(EventType.OK, process, value, time, None)

    def fail(self, process: Hashable, *, time: int, error: Value = None) -> None:
        """Record that the open operation of `process` certainly did not take effect."""
        self._complete(EventType.FAIL, process, None, time, error)

    def info(self, process: Hashable, *, time: int, error: Value = None) -> None:
        """Record that the open operation of `process` is indeterminate: it may take effect now, later or never."""
        self._complete(EventType.INFO, process, None, time, error)

    def _complete(self, kind: EventType, process: Hashable, value: Value, time: int, error: Value) -> None:
        invocation = self._open.pop(process, None)
        assert invocation is not None, (
            f"process {process!r} has a completion ({kind.value}) but no open operation"
        )
        self.events.append(
            Event(kind, process, invocation.f, value, time, len(self.events), invocation.key, error)
        )

    def operations(self) -> list[Operation]:
        """Return the invocations paired with their completions, in invocation order.

        Raises:
            Malformed: a completion has no matching invocation.
        """
        return pair_events(self.events)

    def upto(self, position: int) -> History:
        """Return the prefix of the history that ends with the event at `position`."""
        return History(self.events[: position + 1])

    @staticmethod
    def merged(*recordings: History) -> History:
        """Merge several recordings from one host into one history, ordered by time.

        Among events with equal times, invocations go first. Their operations then count as concurrent, so a tie
        never makes a correct system look broken.
        """
        events = [event for recording in recordings for event in recording.events]
        events.sort(key=lambda event: (event.time or 0, event.type is not EventType.INVOKE))
        return History(msgspec.structs.replace(event, index=index) for index, event in enumerate(events))


def pair_events(events: Sequence[Event]) -> list[Operation]:
    """Pair each invocation with the next completion of its process, and return the operations in invocation order.

    Nemesis events are skipped, and so is an `info` without an invocation.

    Raises:
        Malformed: an `ok` or `fail` has no invocation, or a completion's `f` or key differs from its invocation's.
    """
    completion_of: dict[int, int] = {}
    open_at: dict[Hashable, int] = {}
    for position, event in enumerate(events):
        if event.process == NEMESIS:
            continue
        if event.type is EventType.INVOKE:
            open_at[event.process] = position
            continue
        invoked = open_at.pop(event.process, None)
        if invoked is not None:
            invocation = events[invoked]
            if event.f != invocation.f or (event.key is not None and event.key != invocation.key):
                raise Malformed(
                    position,
                    f"process {event.process} invoked {_describe(invocation)} but has a completion for "
                    f"{_describe(event)}",
                )
            completion_of[invoked] = position
        elif event.type is not EventType.INFO:
            raise Malformed(
                position,
                f"process {event.process} has a completion ({event.type.value}) without an invocation",
            )
    return [
        _operation(events, position, completion_of.get(position))
        for position, event in enumerate(events)
        if event.type is EventType.INVOKE and event.process != NEMESIS
    ]


def _describe(event: Event) -> str:
    return event.f if event.key is None else f"{event.f} of {event.key!r}"


def _operation(events: Sequence[Event], invoked: int, completed: int | None) -> Operation:
    invocation = events[invoked]
    outcome = EventType.INFO if completed is None else events[completed].type
    succeeded = outcome is EventType.OK
    return Operation(
        process=invocation.process,
        f=invocation.f,
        key=invocation.key,
        argument=invocation.value,
        result=events[completed].value if succeeded and completed is not None else UNKNOWN,
        outcome=outcome,
        invoked=invoked,
        returned=None if outcome is EventType.INFO else completed,
    )
