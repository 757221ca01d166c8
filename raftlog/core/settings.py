"""The timeouts and size limits of the Raft algorithm. No setting can disable a safety guarantee."""

from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias

import msgspec

from raftlog.core.ids import Micros

MAX_VOTE_SPAN: Micros = 2_000_000
"""The longest time for which a heartbeat may ask its receiver to refuse votes.

A restarted voter refuses votes for this long, because it cannot remember what it promised. Lowering the value would
break the leases of leaders that run the previous release.
"""
DRIFT_SHARE = 5
"""A lease is shorter than the voters' promises by `1 / DRIFT_SHARE`, to allow for clock drift.

This covers a voter's clock that runs a quarter faster than the leader's. The worst case is slewing: chrony runs a
clock up to a twelfth too fast or too slow, so two clock rates may differ by 13 to 11, almost a fifth.
"""


# A struct has one type for a field and its argument. With `Any`, type checkers accept a `timedelta` as the argument.
if TYPE_CHECKING:
    MicrosField: TypeAlias = Micros | Any
else:
    MicrosField = Micros
"""A field that takes a duration with a unit, and holds microseconds."""


class TakesDurations(msgspec.StructMeta):
    """The metaclass of a keyword-only struct whose constructor takes a `timedelta` for each of its `duration_fields`.

    Decoding and `replace` do not call the constructor, and therefore pass the stored microseconds.
    """

    duration_fields: tuple[str, ...]

    def __call__(cls, /, *args: Any, **fields: Any) -> Any:  # noqa: N805 - a metaclass
        for name in cls.duration_fields:
            value: Any = fields.get(name)
            if hasattr(value, "total_seconds"):  # the core imports no module with a clock
                fields[name] = round(value.total_seconds() * 1_000_000)
            elif value:
                raise TypeError(f"{name} is {value!r}: pass a timedelta, such as timedelta(seconds=1)")
        return super().__call__(*args, **fields)


class Settings(msgspec.Struct, metaclass=TakesDurations, frozen=True, kw_only=True):
    """The timeouts and size limits (in bytes) of one Raft core.

    Pass a timeout as a `timedelta`. The field holds microseconds.

    Invariants: `heartbeat * 3 <= election_timeout`; `max_append <= max_inflight <= max_unapplied`.
    """

    duration_fields: ClassVar = ("election_timeout", "heartbeat")

    election_timeout: MicrosField = 1_000_000
    """A follower campaigns after 1 to 1.5 timeouts without a leader. A leader steps down after 1 without a quorum."""
    heartbeat: MicrosField = 100_000
    max_append: int = 256 * 1024
    """The max bytes of entries in one `AppendRequest`. A single larger entry is still sent."""
    max_inflight: int = 1024 * 1024
    """The max bytes of unacknowledged entries in flight to one follower."""
    max_unapplied: int = msgspec.field(default=32 * 1024 * 1024, name="max_undecided")
    """The max bytes of entries that a leader has accepted but not applied. Further proposals get `Busy`.

    Stored simulation plans encode this field as `max_undecided`.
    """
    max_recent: int = 16 * 1024 * 1024
    """The max bytes of entries cached in memory for replication and apply. Older entries are read from disk."""
    thrifty: bool = True
    """Whether, under load, followers outside the fastest quorum get entries in batches, five per heartbeat interval."""

    def __post_init__(self) -> None:
        if self.heartbeat <= 0 or self.heartbeat * 3 > self.election_timeout:
            raise ValueError(
                f"heartbeat {self.heartbeat / 1000:g} ms must be positive and at most a third of the election timeout,"
                f" {self.election_timeout / 1000:g} ms, or one lost heartbeat costs a leader its leadership"
            )
        if not 0 < self.max_append <= self.max_inflight <= self.max_unapplied:
            raise ValueError("sizes must nest: 0 < max_append <= max_inflight <= max_unapplied")

    @property
    def idle_heartbeat(self) -> Micros:
        """The heartbeat interval of an idle group.

        The response to a coalesced heartbeat may be delayed by another such interval; the sum is well within a
        lease.
        """
        return max(self.heartbeat, self.vote_span // 4)

    @property
    def pause(self) -> Micros:
        """How long a busy leader batches entries for followers outside the fastest quorum; 0 unless `thrifty`."""
        return self.heartbeat // 5 if self.thrifty else 0

    @property
    def vote_span(self) -> Micros:
        """How long a heartbeat asks followers to refuse votes; never longer than the election timeout."""
        return min(self.election_timeout, MAX_VOTE_SPAN)

    @property
    def lease(self) -> Micros:
        """How long a lease lasts after a heartbeat is sent: the vote span minus a margin for clock drift."""
        return self.vote_span - self.vote_span // DRIFT_SHARE


def next_aligned_heartbeat(now: Micros, interval: Micros) -> Micros:
    """Return the next multiple of `interval` after `now`.

    All groups of a node send heartbeats at these times, so that one packet per peer carries them all.
    """
    return now + interval - now % interval
