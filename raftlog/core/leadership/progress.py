"""`Progress`, the leader's record of one follower: its match index, the next entry to send, and flow control."""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum

from raftlog.core.digests import UNKNOWN_ORIGIN, Origin
from raftlog.core.ids import Index, Micros
from raftlog.core.settings import MAX_VOTE_SPAN
from raftlog.core.versions import Versions

LONG_AGO: Micros = -MAX_VOTE_SPAN
"""A monotonic time so early that any lease counted from it has expired."""


class Mode(Enum):
    """How entries are sent to a follower."""

    PROBE = "probe"
    """The point where the logs match is unknown, so the leader sends one message at a time."""
    REPLICATE = "replicate"
    """The logs match, so the leader pipelines messages up to `max_inflight` bytes."""
    SNAPSHOT = "snapshot"
    """The next entry is compacted on the leader, so the follower needs a snapshot."""


@dataclass(slots=True)
class Progress:
    """The replication state of one follower, as the leader sees it.

    Invariants: `match_index < next_index`; `match_index` is durable on the follower and never decreases within a
    term; `inflight_bytes` is the sum over `inflight`, which is empty unless the mode is `REPLICATE`.
    """

    next_index: Index
    heard_at: Micros
    """The arrival time of the follower's last message, for check-quorum."""
    match_index: Index = 0
    mode: Mode = Mode.PROBE
    probing: bool = False
    """Whether a probe is in flight. The next probe waits for its response, or for a heartbeat response."""
    loading: bool = False
    """Whether entries for this follower are being read from disk."""
    offered: Index | None = None
    """The index of the first snapshot offered to the follower. Later entries are kept until it catches up."""
    offered_round: int = 0
    """The heartbeat round of the last snapshot offer. Only a response to a later round triggers a new offer."""
    applied: Index = 0
    """The follower's applied index at its last heartbeat response."""
    digest: int = 0
    """The follower's running digest at `applied`."""
    impaired: bool = False
    """Whether the follower needs an entry that is unreadable on the leader, so that no entries can be sent."""
    versions: Versions | None = None
    """The versions that the follower supports, or None before its first heartbeat response in this term."""
    level: int = 0
    """The feature level of the follower's release, or 0 before that response."""
    holds_gate: bool = False
    origin: Origin = UNKNOWN_ORIGIN
    """The history of the code that produced the follower's state, as of its last heartbeat response."""
    full: bool = False
    """Whether the follower's disk is full. It is then sent entries only up to the term's no-op or newest membership."""
    unfit: bool = False
    """Whether the follower has reported that it should not lead."""
    serving: bool = False
    """Whether the follower has reported that its front end could serve the group."""
    acked_round: int = 0
    promised_at: Micros = LONG_AGO
    """The send time of the newest heartbeat that the follower acknowledged. The lease counts from this time."""
    moved_at: Micros = 0
    """The time of the last progress: a new acknowledgement, or the first send with nothing in flight."""
    inflight: deque[tuple[Index, int]] = field(default_factory=deque)
    """The last index and the size of each unacknowledged message, oldest first."""
    inflight_bytes: int = 0

    def may_send(self, max_inflight: int) -> bool:
        """Return whether flow control allows another message with entries now."""
        if self.loading or self.impaired or self.mode is Mode.SNAPSHOT:
            return False
        return not self.probing if self.mode is Mode.PROBE else self.inflight_bytes < max_inflight

    def record_sent(self, last: Index, size: int, now: Micros) -> None:
        """Record that entries up to `last` were sent. In `REPLICATE` mode, advance `next_index` optimistically."""
        if not self.inflight:
            self.moved_at = now
        if self.mode is Mode.PROBE:
            self.probing = True
            return
        assert last >= self.next_index, f"sent up to {last}, but {self.next_index} was next"
        self.next_index = last + 1
        self.inflight.append((last, size))
        self.inflight_bytes += size

    def record_accepted(self, match: Index, now: Micros) -> bool:
        """Record an acknowledgement up to `match`, and return whether the match index advanced."""
        while self.inflight and self.inflight[0][0] <= match:
            self.inflight_bytes -= self.inflight.popleft()[1]
        advanced = match > self.match_index
        if advanced:
            self.moved_at = now
        self.match_index = max(self.match_index, match)
        self.next_index = max(self.next_index, match + 1)
        if self.mode is Mode.PROBE:
            self.mode, self.probing = Mode.REPLICATE, False
        return advanced

    def snapshot_done(self) -> None:
        """Resume replication after a snapshot, once the entry after `match_index` is in the leader's log."""
        assert self.mode is Mode.SNAPSHOT, f"it is in {self.mode}"
        self.mode, self.probing, self.offered = Mode.REPLICATE, False, None

    def record_rejected(self, prev: Index, hint: Index) -> bool:
        """Go back to probing after a rejected append. Return False if the rejection is stale.

        The follower's log does not match at `prev`, and `hint` is the highest index at which it still might.
        """
        if prev <= self.match_index or self.mode is Mode.SNAPSHOT:
            return False
        if self.mode is Mode.PROBE and prev != self.next_index - 1:
            return False
        self.probe_from(max(min(prev, hint + 1), self.match_index + 1))
        return True

    def check_stalled(self, now: Micros, timeout: Micros) -> bool:
        """Return whether messages in flight have gone unacknowledged for `timeout`. If so, restart that timer."""
        if not (self.probing or self.inflight) or now - self.moved_at < timeout:
            return False
        self.moved_at = now
        return True

    def probe_from(self, next_index: Index) -> None:
        """Stop pipelining, and probe for the point where the logs match, starting at `next_index`."""
        assert next_index > self.match_index, f"next {next_index} must lie beyond match {self.match_index}"
        self.mode, self.probing, self.next_index = Mode.PROBE, False, next_index
        self.inflight.clear()
        self.inflight_bytes = 0

    def set_full(self, full: bool) -> bool:
        """Record whether the follower's disk is full, and return whether that changed.

        Entries that the follower dropped while full are treated like lost messages: a probe finds them missing.
        """
        changed = self.full is not full
        self.full = full
        return changed

    def enter_snapshot_mode(self) -> None:
        """Switch to `SNAPSHOT` mode and stop sending entries, because the next entry is compacted."""
        self.probe_from(self.next_index)
        self.mode = Mode.SNAPSHOT

    @property
    def has_answered(self) -> bool:
        """Whether the follower has acknowledged any entry or heartbeat from this leader."""
        return self.match_index > 0 or self.acked_round > 0

    @property
    def needed_from(self) -> Index:
        """The first index that the follower may still need from the leader's log."""
        return (self.match_index if self.offered is None else max(self.offered, self.match_index)) + 1
