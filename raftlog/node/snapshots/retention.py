"""`Retention`: when snapshots are taken, and how much of the log is kept behind them."""

from typing import ClassVar

import msgspec

from raftlog.core.ids import Index, Micros
from raftlog.core.settings import MicrosField, TakesDurations


class Retention(msgspec.Struct, metaclass=TakesDurations, frozen=True, kw_only=True):
    """The policy for taking snapshots and compacting the log.

    A snapshot is due when `entries`, `bytes` or `age` is reached since the last snapshot, or when the state machine
    has deleted `bytes` of files that older snapshots still hold.

    Entries before the newest snapshot are kept for lagging followers, within `keep_entries`, `keep_bytes` and
    `keep_age`. The log always reaches back to the previous snapshot, in case the newest is damaged. Entries that a
    connected follower or an archive needs are kept too. Once the log reaches `most_bytes`, only the entries after
    the previous snapshot are kept. An idle group drops its old entries after `age`, because groups share segment
    files. A node that is short of disk space keeps only the newest snapshot, and the log need not reach further.

    Pass an age as a `timedelta`. The field holds microseconds.

    Example:
        retention = Retention(entries=10_000, keep_entries=1_000)
    """

    duration_fields: ClassVar = ("age", "keep_age")

    entries: int = 100_000
    bytes: int = 64 << 20
    """The size of new entries, as stored in the log, that makes a snapshot due."""
    age: MicrosField = 3_600_000_000
    keep_entries: int = 10_000
    keep_bytes: int = 16 << 20
    keep_age: MicrosField = 3_600_000_000
    """The max age, in log time, of entries kept for followers. Checked after each snapshot."""
    most_bytes: int = 1 << 30
    """The size of the whole log on disk beyond which only the entries that the state needs are kept."""
    event_bytes: int = 64 << 20
    """The bytes of events kept per group for subscribers, independently of the log. The oldest are dropped first."""

    def __post_init__(self) -> None:
        if (
            min(self.entries, self.bytes, self.age, self.event_bytes) <= 0
            or min(self.keep_entries, self.keep_bytes, self.keep_age) < 0
        ):
            raise ValueError(f"retention must be positive: {self}")


class SinceSnapshot(msgspec.Struct):
    """Counts the entries that were applied since the last snapshot."""

    index: Index
    at: Micros
    """When the last snapshot was taken, or when this process started."""
    entries: int = 0
    size: int = 0

    def count(self, size: int, retention: Retention) -> bool:
        """Count an applied entry, and return whether the totals have crossed a multiple of a snapshot threshold."""
        self.entries += 1
        self.size += size
        return self.entries % retention.entries == 0 or self.size % retention.bytes < size

    def overdue(self, retention: Retention, times: float) -> bool:
        """Return whether the applied entries have reached `times` times a snapshot threshold."""
        return self.entries >= times * retention.entries or self.size >= times * retention.bytes

    def due(self, retention: Retention, now: Micros, times: float = 1) -> bool:
        """Return whether a snapshot is due by age, or by `times` times the threshold for entries or bytes."""
        return bool(self.entries) and (self.overdue(retention, times) or now - self.at >= retention.age)
