"""Turns the commands of a test into log entries.

`CommandLog` decides which commands share an entry, and each entry's log time. `TimedLog` also inserts the entries
that fire timers while the log is applied, as a leader would.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from raftlog.core.entry import Command, Entry, EntryKind, create_entry, encode_commands
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.timer_table import command_to_fire
from raftlog.machine.state_machine import MACHINE

START: Final[Micros] = 1_700_000_000_000_000
"""The log time before the first entry: 14 November 2023."""
_ENTRY_SIZES: Final = (1, 2, 3)
"""The repeating pattern of commands per entry, for a test that gives no times."""
_ENTRY_INTERVAL: Final[Micros] = 1000
"""The log time between two entries, for a test that gives no times."""

MAX_TIMERS_IN_A_ROW: Final = 20
"""Max timers fired between two entries of the test, or after the last: a timer may reschedule itself forever."""
MAX_TIMERS: Final = 200
"""Max timers fired in one log."""
LATE_EVERY: Final = 3
"""No timer fires before every n-th entry of the test, because on a cluster a command may overtake a due timer."""


class CommandLog(msgspec.Struct, frozen=True):
    """The encoded commands of a test, in order, with optional log times."""

    commands: Sequence[bytes]
    times: Sequence[Micros] = ()
    """The log time of each command, in microseconds since `START`. Commands with equal times share an entry. If
    empty, entries have one, two and three commands in rotation, a millisecond apart.
    """
    is_partly_shrunk: bool = False
    """Whether shrinking reached its time limit, so that a shorter log may show the same failure."""

    def entries(self, version: int = 1) -> Iterator[Entry]:
        """Yield the log entries, with commands as sent by clients that have this `version` of the class."""
        for index, (start, end, time) in enumerate(self.spans(), 1):
            yield entry_of(self.commands[start:end], index, START + time, version)

    def place(self, index: int, ordinal: int) -> str:
        """Format a command's position in `commands`, given its entry's index and its ordinal."""
        start, _, _ = list(self.spans())[index - 1]
        return f"command {start + ordinal}"

    def spans(self) -> Iterator[tuple[int, int, Micros]]:
        """Yield each entry's start and end in `commands`, and its time."""
        start = index = 0
        while start < len(self.commands):
            if self.times:
                time = self.times[start]
                end = start + next(
                    (n for n, later_time in enumerate(self.times[start:]) if later_time != time),
                    len(self.times) - start,
                )
            else:
                end = min(start + _ENTRY_SIZES[index % len(_ENTRY_SIZES)], len(self.commands))
                time = (index + 1) * _ENTRY_INTERVAL
            yield start, end, time
            start, index = end, index + 1


class TimedLog:
    """The entries of a `CommandLog`, interleaved with an entry for each timer that becomes due."""

    def __init__(self, log: CommandLog, version: int) -> None:
        self._spans = list(log.spans())
        self.entries = list(log.entries(version))
        """The log. Only the part after the last applied entry ever changes."""
        self._original_indexes = list(range(1, len(self.entries) + 1))
        """For each entry, its index in the `CommandLog`; 0 for a timer's entry."""
        self._consecutive_timers = self._total_timers = 0

    def add_due_timer(self, applier: Applier) -> None:
        """Insert an entry that fires the earliest timer, if no entry of the test comes before the timer is due."""
        applied_index, timers = applier.applied.index, applier.timers
        self._consecutive_timers = (
            0 if self._original_indexes[applied_index - 1] else self._consecutive_timers + 1
        )
        if not timers or self._consecutive_timers >= MAX_TIMERS_IN_A_ROW or self._total_timers >= MAX_TIMERS:
            return
        timer = next(timers.in_order())
        fire_time = max(timers.log_time_of(timer), applier.log_time)
        later_entries = self.entries[applied_index:]
        if later_entries and (
            fire_time > later_entries[0].log_time or self._original_indexes[applied_index] % LATE_EVERY == 0
        ):
            return
        # Insert the timer's entry, and rebuild the later entries, whose indexes move up by one.
        self._total_timers += 1
        self._original_indexes.insert(applied_index, 0)
        rest = [
            (fire_time, encode_commands([command_to_fire(timer)])),
            *((entry.log_time, entry.payload) for entry in later_entries),
        ]
        self.entries[applied_index:] = [
            entry_for(applier, index, *time_and_payload)
            for index, time_and_payload in enumerate(rest, applied_index + 1)
        ]

    def place(self, index: int, ordinal: int) -> str:
        """Format the position of a command or timer, for messages."""
        if original_index := self._original_indexes[index - 1]:
            start, _, _ = self._spans[original_index - 1]
            return f"command {start + ordinal}"
        _, end, _ = self._spans[max(self._original_indexes[:index]) - 1]
        return f"a timer after command {end - 1}"


def entry_of(
    commands: Sequence[bytes], index: int, log_time: Micros, version: int = 1, group: GroupId = META_GROUP
) -> Entry:
    """Build an entry of commands that belong to no session."""
    return create_entry(
        group=group,
        at=EntryId(1, index),
        kind=EntryKind.COMMANDS,
        log_time=log_time,
        payload=encode_commands([Command(0, 0, 0, MACHINE, version, body) for body in commands]),
    )


def entry_for(applier: Applier, index: int, log_time: Micros, payload: bytes) -> Entry:
    """Build an entry with encoded commands, in the group and term of `applier`."""
    entry_id = EntryId(applier.applied.term, index)
    return create_entry(
        group=applier.group, at=entry_id, kind=EntryKind.COMMANDS, log_time=log_time, payload=payload
    )
