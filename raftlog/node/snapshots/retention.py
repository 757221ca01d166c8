"""`Retention`: when snapshots are taken, and how much of the log is kept behind them."""

import msgspec

from raftlog.core.ids import Index, Micros


class Retention(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot is due when one of the first three is reached since the last one, or when the machine has dropped so
    many bytes of files that older snapshots hold.

    Behind the newest snapshot entries are kept for followers that were away, as long as each of `keep_entries`,
    `keep_bytes` and `keep_age` allows, and always back to the snapshot before it: should the newest be damaged, that
    one and the log still give the state. A follower in contact that needs more is waited for, and so is an archive.
    None of this holds once the log has `most_bytes`. A group without new entries lets go of its old ones after `age`,
    for other groups' sake.
    """

    entries: int = 100_000
    bytes: int = 64 << 20
    """Of entries, as they lie in the log."""
    age: Micros = 3_600_000_000
    keep_entries: int = 10_000
    keep_bytes: int = 16 << 20
    keep_age: Micros = 3_600_000_000
    """By log time, looked at whenever a snapshot was taken."""
    most_bytes: int = 1 << 30
    """Bytes of the whole log on disk beyond which nothing is kept but what the state needs."""
    event_bytes: int = 64 << 20
    """Of what a group's machine emits, kept for subscribers whatever becomes of the log; the oldest goes first."""

    def __post_init__(self) -> None:
        if (
            min(self.entries, self.bytes, self.age, self.event_bytes) <= 0
            or min(self.keep_entries, self.keep_bytes, self.keep_age) < 0
        ):
            raise ValueError(f"retention must be positive: {self}")


class SinceSnapshot(msgspec.Struct):
    """The entries that were applied since the last snapshot."""

    index: Index
    at: Micros
    """When it was taken, or this process began."""
    entries: int = 0
    size: int = 0

    def count(self, size: int, retention: Retention) -> bool:
        """Count an applied entry; returns whether as much as makes a snapshot due has come, or again as much."""
        self.entries += 1
        self.size += size
        return self.entries % retention.entries == 0 or self.size % retention.bytes < size

    def overdue(self, retention: Retention, times: int) -> bool:
        """Whether `times` as much was applied as makes a snapshot due."""
        return self.entries >= times * retention.entries or self.size >= times * retention.bytes

    def due(self, retention: Retention, now: Micros, times: int = 1) -> bool:
        """Whether the next snapshot is due: after `times` as much as usual, or its age."""
        return bool(self.entries) and (self.overdue(retention, times) or now - self.at >= retention.age)
