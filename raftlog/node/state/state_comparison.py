"""Computes a digest of a replica's whole state when a log entry requests one, so that replicas can be compared.

The leader requests a comparison once an hour.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec

from raftlog.core.digests import StateDigest
from raftlog.core.entry import COMPARE, COMPARE_PARTS, Entry, EntryKind
from raftlog.core.ids import GroupId, Index, Micros
from raftlog.core.raft import Raft
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_digests import state_digest
from raftlog.machine.builtin.secret_table import has_calls
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.node.background.fork import Forker, ForkFailed
from raftlog.node.context import GroupContext
from raftlog.util.text import describe_error

COMPARISON_INTERVAL: Final[Micros] = 3_600_000_000
"""How often the states of a group that has commands are compared."""
_MAX_CAPTURED_BYTES = 32 << 20
"""The largest snapshot size of a state that is captured when the process cannot fork: about 0.2 s of the event loop."""
_IDLE_POLL_SECONDS = 0.25
_CHECK = "state_comparison"
_encode = msgspec.msgpack.encode


class StateDigests:
    """Computes one replica's state digests, one at a time.

    A request that arrives during a computation is skipped, and the leader repeats it. A state that is cheap to
    capture is digested in a thread, and any other state in a forked process.

    The process does not fork while another group's command or query runs. The child would inherit the locks that
    such code holds, and OpenBLAS deadlocks if a process forks during a computation.
    """

    def __init__(self, context: GroupContext, group: GroupId, raft: Raft) -> None:
        self._context = context
        self._group = group
        self._raft = raft
        self._due: Micros = context.clock.monotonic() + COMPARISON_INTERVAL
        self._changed = False
        """Whether any command was applied since the last comparison."""
        self._digested: StateMachine | None = None
        """The state that is being digested."""
        self._last_skipped: Index = 0
        """The index of the last entry whose request for a digest was skipped."""

    def on_applied(self, entry: Entry, applier: Applier, *, recent: bool) -> None:
        """Start a digest if the applied entry requests one. `recent` is False for entries replayed at startup."""
        if has_calls(entry):
            self._changed = True
        elif entry.kind is EntryKind.NO_OP and entry.payload in (COMPARE, COMPARE_PARTS):
            self._due = self._context.clock.monotonic() + COMPARISON_INTERVAL
            self._changed = False
            if self._digested is not None:
                self._last_skipped = entry.index
            elif recent and self._context.runs_state_machine_code and self._needs_fork(applier):
                self._context.start_background(self._skip_until_idle(entry.index))
            elif recent:
                self._begin(applier, in_parts=entry.payload == COMPARE_PARTS)
            else:
                self._raft.state_digest_skipped(entry.index)

    def compare_when_due(self, now: Micros) -> None:
        """Propose a state comparison if this node leads and a comparison is due."""
        if now >= self._due and self._changed and self._raft.leads:
            self._due = now + COMPARISON_INTERVAL
            self._raft.compare_states(now)

    @property
    def _forker(self) -> Forker | None:
        forker = self._context.copies
        return forker if forker is not None and forker.is_available else None

    def _needs_fork(self, applier: Applier) -> bool:
        """Return whether capturing the state would block the event loop for too long."""
        if self._forker is None or not traits_of(type(applier.machine)).can_fork:
            return False
        newest = self._context.wal.snapshots.newest(self._group)
        return newest is not None and newest.size > _MAX_CAPTURED_BYTES

    async def _skip_until_idle(self, index: Index) -> None:
        """Wait until the process can fork, then ask the leader to repeat the comparison."""
        while self._context.runs_state_machine_code:  # noqa: ASYNC110 - no event covers all groups
            await asyncio.sleep(_IDLE_POLL_SECONDS)
        self._last_skipped = max(self._last_skipped, index)
        self._raft.state_digest_skipped(self._last_skipped)
        self._context.schedule_full_run()

    def _begin(self, applier: Applier, *, in_parts: bool) -> None:
        """Freeze the current state by capture or fork, and compute its digest in the background."""
        forker = None if self._context.runs_state_machine_code else self._forker
        digesting: Callable[[], Awaitable[bytes]]
        try:
            if forker is None or not traits_of(type(applier.machine)).can_fork:
                digesting = partial(self._in_thread, state_digest(applier, in_parts=in_parts))
            else:
                forked = forker.begin(lambda: _encode(state_digest(applier, in_parts=in_parts)()))
                digesting = lambda: forked  # noqa: E731
        except (Exception, LocalFailure) as error:  # noqa: BLE001 - the machine's own code
            self._report_failure(error)
            return
        self._digested = applier.machine
        self._context.start_background(self._report_digest(digesting, applier))

    def _in_thread(self, compute: Callable[[], StateDigest]) -> Awaitable[bytes]:
        return self._context.offload.run(lambda: _encode(compute()))

    async def _report_digest(self, digesting: Callable[[], Awaitable[bytes]], applier: Applier) -> None:
        try:
            digest = msgspec.msgpack.decode(await digesting(), type=StateDigest)
            self._context.skipped_checks.clear(_CHECK, self._group)
            if applier.machine is self._digested:
                self._raft.state_digested(digest, self._context.clock.monotonic())
            else:  # another state has taken its place, and the leader must not wait for this digest
                self._last_skipped = max(self._last_skipped, digest.index)
        except asyncio.CancelledError:
            raise
        except (Exception, LocalFailure) as error:  # noqa: BLE001 - the machine's own code
            self._report_failure(error)
        finally:
            self._digested = None
            self._raft.state_digest_skipped(self._last_skipped)
            self._context.schedule_full_run()

    def _report_failure(self, error: BaseException) -> None:
        self._changed = True  # so that a leader tries again, even without new commands
        reason = str(error) if isinstance(error, ForkFailed) else describe_error(error)
        self._context.skipped_checks.report(
            _CHECK, f"its state could not be compared with those of others: {reason}", self._group
        )
