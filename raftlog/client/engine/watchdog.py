"""`Watchdog`: the rules by which a client doubts or gives up a link that has calls in flight."""

from typing import Final, NamedTuple

from raftlog.client.options import ClientLimits
from raftlog.core.ids import Index
from raftlog.transport.client.pieces import Progress, max_silence

_PING_GRACE: Final = 1 / 8
"""The share of `ping_after` that a node has for responding to a ping, before it counts as suspect."""
_MIN_PAUSE: Final = 0.001


class Verdict(NamedTuple):
    """The result of a watchdog's check: whether to ping, doubt or give up a link."""

    pause: float
    """The seconds until the next check."""
    should_ping: bool = False
    is_suspect: bool = False
    """Whether a ping is unanswered, so that other nodes should be asked for a newer leader."""
    is_stalled: bool = False
    """Whether commands wait and the node applies nothing. It may have lost its followers, even if it responds."""
    silent_seconds: float = 0.0
    """The seconds of the node's silence if the link must be given up; otherwise 0."""


class Watchdog:
    """Judges one link. It has no I/O, so that a `Connection` and a blocking caller's thread follow the same rules.

    Whatever arrives is a sign of life, also a piece of a result or the acknowledgement of a piece of a call.
    """

    def __init__(self, limits: ClientLimits, progress: Progress, now: float) -> None:
        self._limits = limits
        self._progress = progress
        self._waiting_since = self._applied_at = now
        self._applied: Index | None = None
        self._pinged_at = float("-inf")

    def restart(self, now: float) -> None:
        """Note that a call was sent on an idle link."""
        self._waiting_since = now

    def record_applied(self, applied: Index) -> bool:
        """Note the `applied` index of a frame that has just arrived. Return whether the node has made progress."""
        earlier = self._applied
        if earlier is not None and applied <= earlier:
            return False
        self._applied = applied
        if earlier is not None:
            self._applied_at = self._progress.at
        return earlier is not None

    def stalled_seconds(self, now: float) -> float:
        """Return for how long calls have waited while the node has neither applied an entry nor moved a piece."""
        return now - max(self._waiting_since, self._applied_at, self._progress.piece_at)

    def is_transferring(self, now: float) -> bool:
        """Return whether a large frame is making progress, which no move to another node may interrupt."""
        return self._progress.is_transferring(now, self._limits.ping_after)

    def check(self, now: float, *, has_commands: bool, unrepeatable_bytes: int) -> Verdict:
        """Judge a link that has calls in flight.

        A link that suddenly slows down in the middle of a piece looks dead. A new link, with small pieces, is the
        quickest way out. But the commands that cannot be resent, of `unrepeatable_bytes` in all, must wait.
        """
        progress = self._progress
        heard_at = max(self._waiting_since, progress.at)
        silent, ping_after = now - heard_at, max(self._limits.ping_after, progress.patience * 2 / 3)
        timeout = max(self._limits.silence_timeout, progress.patience, max_silence(unrepeatable_bytes))
        if silent >= timeout:
            return Verdict(0.0, silent_seconds=silent)
        until_stalled = ping_after - self.stalled_seconds(now)
        is_stalled = has_commands and until_stalled <= 0
        if silent < ping_after:
            pause = min(ping_after - silent, until_stalled if until_stalled > 0 else ping_after / 2)
            return Verdict(max(pause, _MIN_PAUSE), is_stalled=is_stalled)
        if self._pinged_at <= heard_at:  # uvloop's clock counts milliseconds, and a response may take less
            self._pinged_at = now
            return Verdict(ping_after * _PING_GRACE, should_ping=True, is_stalled=is_stalled)
        pause = min(ping_after / 2, timeout - silent)
        return Verdict(max(pause, _MIN_PAUSE), is_suspect=True, is_stalled=is_stalled)
