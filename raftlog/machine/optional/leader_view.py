"""`LeaderView`: lets the queries of a state machine see the commands that its leader has accepted and not applied.

`statemachines.sql` uses the view to run the next transaction on top of commits that are still being replicated.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol, runtime_checkable

import msgspec

from raftlog.machine.result import Result


class QueuedCommands(msgspec.Struct, eq=False):
    """Commands that the leader has queued for the log together. They may never be applied."""

    bodies: Sequence[bytes]
    is_answered: bool = False
    """Whether the commands were applied or rejected, or the node has lost its leadership."""


class QueryCaller:
    """The sender of a query. The methods are thread-safe, and their defaults describe a caller that never leaves."""

    __slots__ = ()

    def is_connected(self) -> bool:
        """Return whether the caller's connection is still open, also after the query was answered."""
        return True

    def may_write(self) -> bool:
        """Return False if the caller is known to have no role for commands."""
        return True

    def may_have_read_stale(self) -> bool:
        """Return whether the query was a witnessed read, and this node has since found that it no longer leads.

        The client may then have discarded the result, so later queries must not rely on the state that the query saw.
        """
        return False

    def is_waiting(self) -> bool:
        """Return whether the caller still wants the query's result."""
        return self.is_connected()

    def observe(self, ask: Callable[[int, bytes], Result]) -> Callable[[int, bytes], Result]:
        """Return what the node uses in place of `ask` to run this caller's queries, on the state machine's thread."""
        return ask

    def begin_slice(self, now: Callable[[], int], length: int) -> Callable[[], bool]:
        """Return a function that says after each query whether a time slice is over. Called after `observe`."""
        until = now() + length
        return lambda: now() >= until


PATIENT_CALLER: Final = QueryCaller()


class CommandAdmission(Protocol):
    """A condition for queueing a command at the leader. A batch's commands with equal conditions wait together."""

    @property
    def reason(self) -> str:
        """The error message for a command that is not admitted."""
        ...

    @property
    def max_wait(self) -> float | None:
        """The seconds after which `request` rejects the command, if there is a limit."""
        ...

    def request(self, caller: QueryCaller) -> bool:
        """Return whether to queue or to reject the command. Runs on the event loop, while no command or query runs.

        Raises:
            AnswerLater: the command has to wait.
        """
        ...


class LeaderView:
    """Hints that a node and its state machine exchange. They are not replicated, so no command may depend on them.

    The defaults describe a state machine without a node, as in a unit test.
    """

    def __init__(self) -> None:
        # The node sets these fields.
        self.seconds_since_failover: Callable[[], float | None] = lambda: math.inf
        """Returns how long ago this node took over from a leader, or None unless it leads and has caught up."""
        self.feature_level: Callable[[], int | None] = lambda: None
        """Returns the feature level of the last applied entry, which may be above the last command's."""
        self.size_limit: Callable[[], int] = lambda: 0
        """Returns the `Context.table_limit` of the last applied entry."""
        self.monotonic: Callable[[], float] = lambda: 0.0
        """Returns the time of this node, in seconds."""
        self.caller = PATIENT_CALLER
        """The sender of the running query."""
        self.queued: deque[QueuedCommands] = deque()
        """New commands in log order, while `on_change` is set. The state machine removes them."""
        self.propose_now: Callable[[], object] = lambda: None
        """Call this on the event loop after `expects_commands` has become false."""
        self.submit: Callable[[bytes], object] = lambda command: None
        """Call this in `on_change` to send an encoded command to the leader, once and without a result."""
        # The state machine sets these fields.
        self.on_change: Callable[[], object] | None = None
        """Called on the event loop, while nothing runs, after commands were queued or answered, or a caller left."""
        self.admission_of: Callable[[bytes], CommandAdmission | None] | None = None
        """Returns what a new command must wait for, if anything. Needs `on_change`. May run while a command runs."""
        self.dry_run_of: Callable[[bytes], bytes | None] | None = None
        """Returns a query to run before a new command, if any. An OK body replaces the command; FAILED rejects it."""
        self.expects_commands: Callable[[], bool] = lambda: False
        """Returns whether more commands are about to arrive, so that the queued commands should wait for them."""


@runtime_checkable
class WatchesLeader(Protocol):
    """A state machine that uses a `LeaderView`."""

    def attach_leader_view(self, view: LeaderView) -> None:
        """Keep `view`, which is no part of the state."""
        ...
