"""`Quarantine`: withholds the results, events and snapshots of a state that may differ from the quorum's.

Each replica has one `Quarantine`. It becomes active after an entry that raised an undeclared exception on this node,
and possibly on no other. If the others have raised it too, that lasts about one round trip (`Raft.confirm_applied`).
Storage uses the word for something else: to quarantine a file is to rename it to `*.bad`.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from raftlog.core.ids import Index, Micros
from raftlog.core.raft import Raft
from raftlog.node.state.apply_queue import ApplyQueue
from raftlog.util.clock import Clock
from raftlog.util.event_loop import future_of_callback


@dataclass(frozen=True, slots=True)
class _HeldAnswer:
    """A withheld result that was computed from an unconfirmed state."""

    index: Index
    """The index at which a quorum must have the same state before the result is released."""
    until: Micros
    release: Callable[[], object]
    reject: Callable[[], object]


class Quarantine:
    """Withholds everything that depends on an *unconfirmed* entry, until a quorum confirms the state.

    An entry is unconfirmed if it raised an undeclared exception here, of whatever type. Everything after such an
    entry may be wrong: the results of later commands and retries, queries, events and snapshots. All of these wait
    until a quorum is known to have the same state, at that entry or later. If the state is replaced instead, they
    are never released.

    The quarantine also ends if the states cannot be compared because the quorum runs different code. If another
    replica differs but no quorum agrees, the state is rebuilt from the log, once per unconfirmed entry, since the
    failure may have been transient. But if all voters differ, the leader's state wins: its snapshots go on, and its
    results wait until the followers have copied that state.

    After five election timeouts, waiting commands end with an unknown outcome, and queries go to another node.

    Invariants: unconfirmed entries are ordered by index; nothing is withheld without an unconfirmed entry.
    """

    def __init__(self, raft: Raft, apply_queue: ApplyQueue, clock: Clock, timeout: Micros) -> None:
        """`timeout` limits how long results are withheld, and how long to wait for a quorum before a rebuild."""
        self._raft = raft
        self._apply_queue = apply_queue
        self._applier = apply_queue.applier
        self._clock = clock
        self._timeout = timeout
        self._unconfirmed: deque[Index] = deque()
        """The indexes of the unconfirmed entries, oldest first."""
        self._held: deque[_HeldAnswer] = deque()
        self._snapshots: list[Callable[[bool], object]] = []
        """The callbacks of the snapshots in `wait_for_quorum`."""
        self._state: object = None
        """The session table of the quarantined state. A new state has a new table, so this identifies the state."""
        self._since: Micros = 0
        """The time since which the first unconfirmed entry has been the oldest."""
        self._rebuilt_for: Index = 0
        """The index of the newest unconfirmed entry that caused a rebuild."""
        self.origin_changed_at: Micros = 0
        """When the state got another origin. Its peers then seem to run other code, until they report the same."""

    def __bool__(self) -> bool:
        """Return whether results must be withheld."""
        return bool(self._unconfirmed)

    @property
    def first_unconfirmed(self) -> Index | None:
        """The index of the oldest unconfirmed entry, if any. Everything before that entry is trusted."""
        return self._unconfirmed[0] if self._unconfirmed else None

    def add_unconfirmed(self, index: Index, now: Micros) -> None:
        """Mark the entry at `index` as unconfirmed. Call this before the entry is reported to the core as applied."""
        if self._state is not self._applier.sessions:
            self._drop()
            self._state = self._applier.sessions
        if not self._unconfirmed:
            self._since = now
        # A rebuilt state is compared with other replicas only beyond the index that the old state had reached.
        self._unconfirmed.append(max(index, self._raft.state.applied + 1))

    def hold(self, release: Callable[[], object], reject: Callable[[], object]) -> None:
        """Call `release` once a quorum confirms the current state.

        Call `reject` instead on a timeout, or if the state is replaced.
        """
        if self._unconfirmed:
            until = self._clock.monotonic() + self._timeout
            self._held.append(_HeldAnswer(self._unconfirmed[-1], until, release, reject))
        else:
            release()

    def confirmation(self) -> asyncio.Future[bool]:
        """Return a future of whether a quorum has the current state. Later faults do not delay the result."""
        return future_of_callback(lambda done: self.hold(partial(done, True), partial(done, False)))

    async def wait_for_quorum(self) -> bool:
        """Wait until a snapshot of the current state may be kept. Return False on a timeout or a new state."""
        outcome = asyncio.get_running_loop().create_future()

        def decide(is_confirmed: bool) -> None:
            if not outcome.done():
                outcome.set_result(is_confirmed)

        self.hold(lambda: decide(True), lambda: decide(False))
        self._snapshots.append(decide)
        try:
            return bool(await outcome)
        finally:
            self._snapshots.remove(decide)

    @property
    def deadline(self) -> Micros | None:
        """The time at which the oldest withheld result times out, if there is one."""
        return self._held[0].until if self._held else None

    def release_confirmed(self, now: Micros) -> None:
        """Release the results that a quorum has confirmed, and reject those that have timed out."""
        replaced = self._state is not self._applier.sessions
        if replaced or self._apply_queue.awaits_state or self._raft.state.fence.reason:
            if self._apply_queue.awaits_state and not replaced:
                self._distrust_events()
            self._drop()
            return
        state = self._raft.state
        is_foreign = state.fence.foreign and now >= self.origin_changed_at + self._timeout // 4
        agreed = state.applied if is_foreign else state.fence.agreed
        while self._unconfirmed and self._unconfirmed[0] <= agreed:
            self._unconfirmed.popleft()
            self._since = now
        while self._held and self._held[0].index <= agreed:
            self._held.popleft().release()
        while self._held and self._held[0].until <= now:
            self._held.popleft().reject()
        if self._raft.role.imposes_state:
            self._since = now
            for decide in self._snapshots:
                decide(True)
        # Another replica differs and no quorum has decided. Replay the log, in case the failure was transient.
        if self._unconfirmed and self._raft.role.differs and now >= self._since + self._timeout:
            newest = self._unconfirmed[-1]
            if newest > self._rebuilt_for:
                self._rebuilt_for = newest
                self._apply_queue.request_rebuild(
                    "a command failed on this node, and another node's state differs"
                )
                self._distrust_events()
            self._drop()

    def _distrust_events(self) -> None:
        if self._unconfirmed and self._apply_queue.events is not None:
            self._apply_queue.events.distrust(self._unconfirmed[0])

    def _drop(self) -> None:
        self._unconfirmed.clear()
        while self._held:
            self._held.popleft().reject()

    close = _drop
