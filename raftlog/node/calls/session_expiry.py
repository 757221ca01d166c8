"""Expires sessions by a command in the log, which the leader proposes when one is due."""

from collections.abc import Callable, Sequence

from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.core.raft import Raft
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.machine.contract import SESSIONS
from raftlog.machine.result import Result
from raftlog.machine.session_table.sessions import Sessions

CHECK_INTERVAL: Micros = 1_000_000
"""The interval between two checks for expired sessions, and so how late a session may end."""

_EXPIRE = Command(0, 0, 0, SESSIONS, Sessions.version, encode_call(Sessions.expire))


class SessionExpiry:
    """Proposes `Sessions.expire` when a session is due, and only then: an idle cluster writes nothing.

    What is due is told by the state here, so by entries that are applied. A command that renews a session may be under
    way: it comes before or after in the log, and `expire` looks again at its own place there. One proposal at a time.
    """

    def __init__(
        self, raft: Raft, submit: Callable[[Sequence[Command], Callable[[Sequence[Result]], None]], None]
    ) -> None:
        self._raft = raft
        self._submit = submit
        self._next_check: Micros = 0
        self._proposed = False

    def expire_sessions(self, applier: Applier, now: Micros) -> None:
        """Check for due sessions, from time to time and at the leader only."""
        if now < self._next_check or self._proposed or not self._raft.leads:
            return
        self._next_check = now + CHECK_INTERVAL
        if self.is_due(applier, now):
            self._proposed = True
            self._submit((_EXPIRE,), self._on_answer)

    def is_due(self, applier: Applier, now: Micros) -> bool:
        """Whether a session has expired by the log time of an entry created now, in the same leadership as the last
        one."""
        due, log_time = applier.sessions.due, self._raft.role.log_time_at(now)
        if due is None or log_time is None or applier.applied.term != self._raft.state.term:
            return False
        return due <= applier.sessions.time + log_time - applier.log_time

    def _on_answer(self, results: Sequence[Result]) -> None:
        self._proposed = False
