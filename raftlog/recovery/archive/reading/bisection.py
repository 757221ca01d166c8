"""Finds the command that made a condition true in a state machine's history.

A binary search over the snapshots comes first, then a search of the entries after one snapshot. A state can only
move forward, so a binary search over entries would replay them again and again. Instead, each replay probes many
positions.
"""

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any

from raftlog.machine.event import Position
from raftlog.recovery.archive.reading.history import MachineHistory
from raftlog.recovery.archive.reading.past import Past

_PROBES = 64
"""The number of positions at which one replay evaluates the condition."""


class Bisection:
    """A search of one state machine's history for the command that made the condition `holds` true.

    The methods raise ArchiveError.
    """

    def __init__(
        self,
        history: MachineHistory,
        open_at: Callable[[Position], Past[Any]],
        holds: Callable[[Past[Any]], object],
    ) -> None:
        self._history = history
        self._open_at = open_at
        self._holds = holds

    def find_change(self, start: Position, end: Position) -> Position | None:
        """Return the position of a command that changed the condition from false to true. It must be true at `end`.

        If the condition changed several times, one of the later changes is found. Returns None if the condition
        holds at every probed position; it may still have been false briefly between two probes.
        """
        snapshot_ends = {Position(snapshot.last + 1) for snapshot in self._history.catalog.snapshots}
        points = [start, *sorted(point for point in snapshot_ends if start < point < end), end]
        interval = self._search_snapshots(points) or self._search_intervals(points)
        # Narrow the interval until it contains a single command.
        while interval is not None and (probes := self._between(*interval)):
            interval = self._probe(interval[0], probes, interval[1]) or (interval[0], probes[0])
        return None if interval is None else interval[0]

    def _search_snapshots(self, points: Sequence[Position]) -> tuple[Position, Position] | None:
        """Return two adjacent points where the condition is false and then true, or None.

        The search gallops backwards from the end, because the condition may also have held long ago.
        """
        high, leap = len(points) - 1, 1
        while self._holds_at(points[low := max(high - leap, 0)]):
            if low == 0:
                return None
            high, leap = low, 2 * leap
        while high - low > 1:
            middle = (low + high) // 2
            low, high = (low, middle) if self._holds_at(points[middle]) else (middle, high)
        return points[low], points[high]

    def _search_intervals(self, points: Sequence[Position]) -> tuple[Position, Position] | None:
        """Probe between adjacent points, latest first, for an interval in which the condition becomes true."""
        for low, high in reversed(list(pairwise(points))):
            is_whole = self._history.catalog.last_contiguous(low.index - 1) >= high.index - 1
            if is_whole and (interval := self._probe(low, [low, *self._between(low, high)], high)):
                return interval
        return None

    def _probe(
        self, low: Position, probes: Sequence[Position], high: Position
    ) -> tuple[Position, Position] | None:
        """Replay once, and return the last probe at which the condition is false, with the next probe or `high`."""
        interval = None
        with self._open_at(low) as past:
            for probe, following in pairwise([*probes, high]):
                past.go_to(probe)
                if not self._holds(past):
                    interval = probe, following
        return interval

    def _between(self, low: Position, high: Position) -> list[Position]:
        """Return evenly spread positions strictly between two positions, or none if they are one command apart."""
        if high.index - low.index > 1:
            step = (high.index - low.index) // _PROBES + 1
            return [Position(index) for index in range(low.index + step, high.index, step)]
        count = len(self._history.commands(self._history.entry(low.index))) if low < high else 0
        positions = [Position(low.index, ordinal) for ordinal in range(count)]
        positions += [Position(low.index + 1, ordinal) for ordinal in range(high.ordinal)]
        positions = [position for position in positions if low < position < high]
        return positions[:: len(positions) // _PROBES + 1]

    def _holds_at(self, position: Position) -> bool:
        with self._open_at(position) as past:
            return bool(self._holds(past))
