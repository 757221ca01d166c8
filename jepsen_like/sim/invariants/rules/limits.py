"""Checks that nodes respect their resource limits: a leader's flow control, and a full disk.

- `LeaderLimits` checks the bytes in one append, in flight to a follower, and not yet applied (D4).
- `DiskSpace` checks that a leader with a full disk proposes no commands and hands over leadership if possible, and
  that a follower with a full disk accepts only the commands that fit into its reserve (D10).

The codes in parentheses name invariants in `jepsen_like.sim.invariants.catalog`.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.verdict import violation
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.leadership.progress import Mode, Progress
from raftlog.core.message import AppendAccepted, AppendRejected, AppendRequest, Message, SnapshotOffer
from raftlog.core.roles.role import Role
from raftlog.core.settings import Settings

TIMEOUTS = 2
"""The election timeouts that a leader with a full disk gets to hand over leadership: twice the core's own limit."""


@dataclass(slots=True)
class _OutstandingBytes:
    """A queue of byte counts, each of which is released when its log index is reached."""

    items: deque[tuple[Index, int]] = field(default_factory=deque)
    bytes: int = 0

    def add(self, index: Index, size: int) -> None:
        self.items.append((index, size))
        self.bytes += size

    def release(self, index: Index) -> None:
        """Release all bytes up to and including `index`."""
        while self.items and self.items[0][0] <= index:
            self.bytes -= self.items.popleft()[1]


@dataclass(slots=True)
class _Leadership:
    """The outstanding bytes of one leader in one term."""

    role: Role
    unapplied: _OutstandingBytes = field(default_factory=_OutstandingBytes)
    """The commands that the leader has accepted and not yet applied."""
    inflight: dict[NodeId, tuple[Progress, _OutstandingBytes]] = field(default_factory=dict)
    """The progress and the unacknowledged bytes of each follower. A new `Progress` object resets the count."""


class LeaderLimits:
    """A check of a leader's memory limits, counted independently from what the leader writes and sends (D4).

    - An append carries at most `max_append` bytes, unless it carries a single entry.
    - A follower with `max_inflight` unacknowledged bytes is sent no more entries.
    - A leader holds at most `max_unapplied` bytes of commands that are not applied.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._leaderships: dict[NodeId, _Leadership] = {}

    def before_message(self, message: Message, view: CoreView) -> None:
        """Release the in-flight bytes that an incoming append response settles."""
        if isinstance(message, AppendAccepted | AppendRejected) and message.term == view.state.term:
            inflight = self._leadership(message.to, view).inflight
            if message.sender not in inflight:
                return
            progress, waiting = inflight[message.sender]
            if isinstance(message, AppendAccepted) and progress.mode is Mode.REPLICATE:
                waiting.release(message.match)
            else:
                del inflight[message.sender]

    def message_made(self, message: Message, view: CoreView) -> None:
        """Check an outgoing append against the limits. A snapshot offer resets the follower's in-flight bytes."""
        match message:
            case SnapshotOffer():
                self._leadership(message.sender, view).inflight.pop(message.to, None)
            case AppendRequest(entries=entries) if entries:
                self._check_append(message, view)
            case _:
                pass

    def write_queued(self, node: NodeId, view: CoreView, entries: Sequence[Entry]) -> None:
        """Check that the entries that a leader writes stay within `max_unapplied`."""
        if view.progress is None:
            return
        unapplied, limit = self._leadership(node, view).unapplied, self._settings.max_unapplied
        unapplied.release(view.state.applied)
        for entry in entries:
            if entry.kind is EntryKind.COMMANDS:
                unapplied.add(entry.index, len(entry.payload))
        if unapplied.bytes > limit:
            raise violation(
                "D4",
                node,
                f"has accepted {unapplied.bytes} bytes of commands that are not applied, not {limit}",
            )

    def _check_append(self, message: AppendRequest, view: CoreView) -> None:
        entries, settings = message.entries, self._settings
        size = sum(entry.size for entry in entries)
        if size > settings.max_append and len(entries) > 1:
            raise violation(
                "D4",
                message.sender,
                f"sends {len(entries)} entries of {size} bytes at once, not {settings.max_append}",
            )
        if view.progress is None or message.to not in view.progress:
            return
        progress = view.progress[message.to]
        inflight = self._leadership(message.sender, view).inflight
        known, waiting = inflight.get(message.to, (progress, _OutstandingBytes()))
        if known is not progress:
            waiting = _OutstandingBytes()
        if waiting.bytes >= settings.max_inflight:
            raise violation(
                "D4",
                message.sender,
                f"sends n{message.to} more entries, although {waiting.bytes} bytes are unacknowledged",
            )
        waiting.add(entries[-1].index, size)
        inflight[message.to] = progress, waiting

    def _leadership(self, node: NodeId, view: CoreView) -> _Leadership:
        known = self._leaderships.get(node)
        if known is None or known.role is not view.role:
            known = self._leaderships[node] = _Leadership(view.role)
        return known


class DiskSpace:
    """A check of how nodes behave when their disk is full (D10).

    - A leader without space proposes no commands, even while it is being removed.
    - A follower accepts only as many commands as fit into its reserve.
    - A leader without space hands over within `TIMEOUTS` election timeouts if a reachable voter has space and the
      whole log.
    """

    def __init__(self, reserve: int, election_timeout: Micros) -> None:
        """Allow `reserve` bytes of commands on a full disk."""
        self._reserve = reserve
        self._timeout = election_timeout
        self._remaining_reserve: dict[NodeId, int] = {}
        """The remaining reserve of each node that knows that its disk is full."""
        self._successor_since: dict[NodeId, tuple[Role, Micros]] = {}
        """For each full leader, its role object and the time since which a voter could have taken over."""

    def space_reported(self, node: NodeId, *, full: bool) -> None:
        """Record that a node has been told whether its disk is full."""
        self._successor_since.pop(node, None)
        if full:
            self._remaining_reserve[node] = self._reserve
        else:
            self._remaining_reserve.pop(node, None)

    def write_queued(self, node: NodeId, view: CoreView, entries: Sequence[Entry]) -> None:
        """Check the commands that a node with a full disk writes."""
        commands = [entry for entry in entries if entry.kind is EntryKind.COMMANDS]
        if node not in self._remaining_reserve or not commands:
            return
        if view.progress is not None:
            raise violation("D10", node, f"has no space, and proposes {commands[0].id}")
        self._remaining_reserve[node] -= sum(entry.size for entry in commands)
        if self._remaining_reserve[node] < 0:
            raise violation(
                "D10",
                node,
                f"has a reserve of {self._reserve} bytes for commands, and accepts up to {commands[-1].id}",
            )

    def after_tick(self, node: NodeId, view: CoreView) -> None:
        """Check that a leader with a full disk hands over leadership in time."""
        now, role = view.state.now, view.role
        if node not in self._remaining_reserve or not self._has_successor(view):
            self._successor_since.pop(node, None)
            return
        known, since = self._successor_since.get(node, (role, now))
        if known is not role:
            since = now
        self._successor_since[node] = role, since
        if now - since > TIMEOUTS * self._timeout:
            raise violation(
                "D10", node, f"still leads with a full disk, although a voter has had space since {since}"
            )

    def _has_successor(self, view: CoreView) -> bool:
        progress, state, membership = view.progress, view.state, view.membership.membership
        return progress is not None and any(
            follower.match_index == state.log.last.index
            and follower.acked_round > 0
            and not follower.full
            and state.now - follower.heard_at < self._timeout
            for peer, follower in progress.items()
            if peer in (*membership.voters, *membership.outgoing)
        )
