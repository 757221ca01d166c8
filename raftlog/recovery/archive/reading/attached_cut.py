"""Finds the positions at which a home and its attached groups match, for `ConsistentCut`.

An attached group follows its home, and the home's class compares their states (`HasAttachedGroups`). The state just
before a group gets ahead of the home always matches, because the group reached it after the home's state was committed.
So moving an attached group never forces another group to move. The home moves only for a group whose archive ends too
early, or whose command defines the moment.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from raftlog.core.ids import Micros
from raftlog.machine.event import Position
from raftlog.machine.optional.protocols import AttachedMatch
from raftlog.recovery.archive.errors import NotArchived
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.archive.reading.bisection import Bisection
from raftlog.recovery.archive.reading.history import MAX_SKEW, MachineHistory
from raftlog.recovery.archive.reading.past import Past

OpenAt: TypeAlias = Callable[[MachineHistory, Position], Past[Any]]

_CLOCK_TOLERANCE: Micros = 2_000_000
"""How long before the end of a group's archive, by the home's clock, the home may refer to data after that end."""


class AttachedState(NamedTuple):
    """What a cut keeps of an attached group, because the states of all groups may not fit on one host."""

    number: int
    summary: object = None
    """The result of `summarize_attached`, or None if the group begins empty or is not listed."""
    position: Position = Position(0)
    known_until: Micros = 0
    """The time up to which the cut could move the group."""
    is_last: bool = False
    """Whether no later state is better, up to the command that puts the group ahead of the home."""
    is_fixed: bool = False
    """Whether the group must stay at its position, as when its command defines the moment."""
    is_listed: bool = True
    """Whether group 0 has added the group by the time of the cut."""

    @classmethod
    def of(cls, home: Past[Any], past: Past[Any]) -> AttachedState:
        summary = home.state.summarize_attached(past.state)
        return cls(past.history.shard, summary, past.position, past.log_time)

    def match(self, home: Past[Any]) -> AttachedMatch:
        if not self.is_listed:
            return AttachedMatch(may_lack_data=self.number in home.state.attached_numbers())
        match: AttachedMatch = home.state.match_attached(self.number, self.summary)
        return match

    def is_consistent(self, home: Past[Any]) -> bool:
        match = self.match(home)
        return self.is_last or not (match.lead > 0 or match.may_lack_data)


def locate_attached(
    home: Past[Any], history: MachineHistory, start: Position, open_at: OpenAt
) -> AttachedState:
    """Return the state nearest to `start` that matches the home or, if the archive has none, the best state."""

    def is_ahead(past: Past[Any]) -> bool:
        return AttachedState.of(home, past).match(home).lead > 0

    with open_at(history, start) as past:
        if not is_ahead(past):
            return _advance_attached(home, past)
    change = _find_change(history, history.earliest_before(start), start, is_ahead, open_at)
    with open_at(history, change or start) as past:
        return AttachedState.of(home, past)._replace(is_last=change is not None)


def locate_home(home: Past[Any], state: AttachedState, open_at: OpenAt) -> Position | None:
    """Return where the home must move for an attached group that cannot move, or None if no move would help."""
    history, match = home.history, state.match(home)
    if state.is_last:
        return None
    if match.lead > 0:
        with open_at(history, home.position) as past:
            return next((past.position for _ in _steps(past) if state.match(past).lead <= 0), None)

    def is_too_late(past: Past[Any]) -> bool:
        # The restored home would repeat the very command before which a fixed group must stop.
        match = state.match(past)
        return match.may_lack_data or (state.is_fixed and match.lead < 0)

    first = history.earliest_before(home.position)
    if is_too_late(home):
        return _find_change(history, first, home.position, is_too_late, open_at)
    if not match.dangling or home.log_time <= (safe_time := state.known_until - _CLOCK_TOLERANCE):
        return None
    # References that dangled well before the group's archive ends also dangled in the cluster.
    with suppress(NotArchived):
        first = max(first, history.locate(Moment(safe_time)))
    with open_at(history, first) as past:
        new = match.dangling - state.match(past).dangling

    def is_dangling(past: Past[Any]) -> bool:
        return bool(new & state.match(past).dangling)

    return _find_change(history, first, home.position, is_dangling, open_at) if new else None


def _advance_attached(home: Past[Any], past: Past[Any]) -> AttachedState:
    """Replay an attached group until it has the data that the home refers to, and no further."""
    best = previous = AttachedState.of(home, past)
    wanted, steps = best.match(home), _steps(past)
    # A reference may dangle for ever, and must not pull in everything after the moment.
    deadline = max(home.log_time, past.log_time) + MAX_SKEW
    while (wanted.may_lack_data or wanted.dangling) and next(steps, None) is not None:
        state = AttachedState.of(home, past)
        match = state.match(home)
        if match.lead > 0:
            return (previous if wanted.may_lack_data else best)._replace(is_last=True)
        if not wanted.may_lack_data and past.log_time > deadline:
            break
        if wanted.may_lack_data or match.dangling < wanted.dangling:
            best, wanted = state, match
        previous = state
    ends = (span.end for span in past.history.catalog.spans() if span.last >= past.position.index - 1)
    return best._replace(known_until=next(ends, past.log_time))


def _steps(past: Past[Any]) -> Iterator[Position]:
    """Apply one command at a time until the archive ends or has a gap, and yield each new position."""
    history, first = past.history, past.position.index
    for batch in history.batches(first, history.catalog.last_contiguous(first - 1)):
        for entry in batch.entries:
            ordinals = range(past.position.ordinal + 1, len(history.commands(entry)))
            for position in (*(Position(entry.index, each) for each in ordinals), Position(entry.index + 1)):
                past.go_to(position)
                yield position


def _find_change(
    history: MachineHistory,
    start: Position,
    end: Position,
    holds: Callable[[Past[Any]], bool],
    open_at: OpenAt,
) -> Position | None:
    return Bisection(history, partial(open_at, history), holds).find_change(start, end)
