"""`Settings` of the Raft algorithm: timeouts and sizes. None of them can switch off a guarantee."""

import msgspec

from raftlog.core.ids import Micros

MAX_VOTE_SPAN: Micros = 2_000_000
"""The longest time for which a heartbeat may ask its receiver to refuse votes.

A restarted voter refuses votes for all of it, because it cannot remember what it has promised. A release that lowers it
breaks the leases of leaders that run earlier ones.
"""
DRIFT_SHARE = 5
"""A lease is shorter than the promises it rests on by one part in so many, because clocks run at different speeds.

This covers a voter's clock that gains a quarter on the leader's. The worst case is clocks that are corrected without a
jump: chrony lets them run up to a twelfth too fast or too slow, so two of them may differ by 13 to 11, almost a fifth.
"""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Times in microseconds, sizes in bytes.

    Invariants: `heartbeat * 3 <= election_timeout`; sizes nest: `max_append <= max_inflight <= max_unapplied`.
    """

    election_timeout: Micros = 1_000_000
    """A follower campaigns after 1 to 1.5 of these without a leader; a leader steps down after one without a quorum."""
    heartbeat: Micros = 100_000
    max_append: int = 256 * 1024
    """Bytes of entries in one append message, unless a single entry is larger."""
    max_inflight: int = 1024 * 1024
    """Bytes of entries sent to one follower and not yet acknowledged."""
    max_unapplied: int = msgspec.field(default=32 * 1024 * 1024, name="max_undecided")
    """Bytes of entries that a leader has accepted and not yet applied; beyond it proposals are refused as busy.

    Stored plans of simulations have it under its old name.
    """
    max_recent: int = 16 * 1024 * 1024
    """Bytes of durable entries kept in memory, for followers and to be applied; older ones are read from disk."""
    thrifty: bool = True
    """Under load, followers that no quorum needs get entries together, five times in a heartbeat interval."""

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
        """Between the heartbeats of a group that has nothing to do.

        An answer may be held back for as long (see `Raft.pulse`): both together are well within a lease.
        """
        return max(self.heartbeat, self.vote_span // 4)

    @property
    def pause(self) -> Micros:
        """For how long followers are spared under load; 0: they are not."""
        return self.heartbeat // 5 if self.thrifty else 0

    @property
    def vote_span(self) -> Micros:
        """For how long heartbeats ask followers to refuse votes; never longer than followers wait for a leader."""
        return min(self.election_timeout, MAX_VOTE_SPAN)

    @property
    def lease(self) -> Micros:
        """How long a lease lasts after a heartbeat has left: less than the time for which receivers refuse votes."""
        return self.vote_span - self.vote_span // DRIFT_SHARE


def next_common_beat(now: Micros, interval: Micros) -> Micros:
    """The groups of a node beat at the same moments, so that one packet to each peer takes all their heartbeats."""
    return now + interval - now % interval
