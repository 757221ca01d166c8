"""Tracks whether a node's disk is full or slow, which decides whether the node should lead."""

from collections.abc import Sequence
from dataclasses import dataclass

from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import Index, Micros
from raftlog.core.settings import Settings

ENTRY_OVERHEAD = 1024
"""The disk space in bytes reserved for each entry in addition to its size."""

LAG_SHARE = 4
"""A sample is late if the leader's disk trails a quorum by `1 / LAG_SHARE` of an election timeout or more."""
LATE_SAMPLES = 4
"""The number of consecutive late samples after which the leader's disk counts as slow."""


class DiskHealth:
    """The free space and write latency of one node's disk, as reported by the driver."""

    __slots__ = ("_next_probe", "_settings", "lagging", "room", "wants_probe", "writing_since")

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.room: int | None = None
        """The bytes of commands that still fit on a full disk, or None if the disk is not full."""
        self.writing_since: Micros | None = None
        """The time at which the oldest incomplete write was submitted to storage."""
        self.lagging = False
        """Whether a write took too long, and no write has completed quickly since."""
        self.wants_probe = False
        """Whether the hard state is to be written again, only to measure the disk's latency."""
        self._next_probe: Micros = 0

    @property
    def full(self) -> bool:
        return self.room is not None

    def stalled(self, now: Micros) -> bool:
        """Return whether a write has been in progress for an election timeout."""
        since = self.writing_since
        return since is not None and now - since >= self._settings.election_timeout

    def slow(self, now: Micros) -> bool:
        """Return whether the disk is lagging or stalled."""
        return self.lagging or self.stalled(now)

    def write_done(self, duration: Micros) -> None:
        """Record a write's duration. A slow write on a full disk is ignored, since it may have waited for space."""
        if duration <= self._settings.heartbeat:
            self.lagging = False
        elif duration >= self._settings.election_timeout and not self.full:
            self.lagging = True

    def probe_if_lagging(self, now: Micros) -> None:
        """Request a write to learn whether an idle disk is still slow."""
        if self.lagging:
            self.probe(now)

    def probe(self, now: Micros) -> None:
        """Request a write that only measures the disk's latency, at most once per election timeout."""
        if self.writing_since is None and not self.full and now >= self._next_probe:
            self.wants_probe, self._next_probe = True, now + self._settings.election_timeout

    def has_room(self, entries: Sequence[Entry]) -> bool:
        """Return whether the entries fit on the disk. Entries without commands always fit: storage reserves space."""
        if self.room is None or all(entry.kind is not EntryKind.COMMANDS for entry in entries):
            return True
        return sum(map(disk_space_for, entries)) <= self.room

    def reserve(self, entries: Sequence[Entry]) -> None:
        """Subtract entries that are about to be written from the space left on a full disk."""
        if self.room is not None:
            self.room = max(0, self.room - sum(map(disk_space_for, entries)))


@dataclass(slots=True)
class DiskLag:
    """Measures how far the leader's disk trails a quorum of its followers.

    A sample begins when a quorum without the leader has acknowledged more than is durable on the leader, and ends
    when the leader's disk catches up. If no such quorum is faster there are no samples, because another leader
    would do no better.
    """

    _target: Index = 0
    """The index that ends the current sample, or 0 if no sample is in progress."""
    _since: Micros = 0
    _late: int = 0

    @property
    def sampling(self) -> bool:
        """Whether a sample is in progress."""
        return self._target > 0

    def begin(self, target: Index, now: Micros) -> None:
        """Start a sample that ends when the leader's disk reaches `target`, which a quorum has already stored."""
        assert not self.sampling, f"a sample up to {self._target} is under way"
        self._target, self._since = target, now

    def too_slow(self, durable: Index, now: Micros, election_timeout: Micros) -> bool:
        """Record the leader's durable index, and return whether `LATE_SAMPLES` samples in a row were late."""
        if self.sampling and durable >= self._target:
            late = (now - self._since) * LAG_SHARE >= election_timeout
            self._late = self._late + 1 if late else 0
            self._target = 0
        return self._late >= LATE_SAMPLES


def disk_space_for(entry: Entry) -> int:
    """Return the max disk space that an entry takes, including the overhead of a batch of its own."""
    return entry.size + ENTRY_OVERHEAD
