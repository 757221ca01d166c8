"""Exceptions that occur while applying, their classification, and the reports that an `Applier` gives its node.

Most exceptions of a command become the result FAULT on every replica. A few come from this node's own resources and
stop the replica instead (`stops_applying`).
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from raftlog.core.deployment import Code, Marked, Record
from raftlog.core.ids import Index, Micros
from raftlog.machine.atomic.limits import TableLimitExceeded
from raftlog.machine.errors import UniqueViolation
from raftlog.machine.local_failure import CallInterrupted as CallInterrupted
from raftlog.machine.local_failure import is_local
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_machine import ApplyStopped
from raftlog.machine.tracking.rollback import NOTHING_CHANGED
from raftlog.machine.values.serialization import split_call
from raftlog.machine.values.type_tree import UnknownZone
from raftlog.past.levels import RELEASE_0_1, RELEASE_0_4
from raftlog.util.tracebacks import describe_with_line

MIGRATION_MANUAL = "`raftlog docs class-upgrades#a-migration-that-fails`"
"""Part of the warning about a failed migration, by which a reload recognizes that warning."""


class QueryCancelled(BaseException):
    """A background query has stopped because its caller no longer waits. The node does not report a fault."""


class DeclaredError(Exception):
    """Stands for a declared error in a report. The message is the error's name, without the values in its fields."""


class NewerCommandVersion(Exception):
    """A command needs a newer version of the state machine than this node runs, so the node must be upgraded."""


class OldCodeUnusable(Exception):
    """Earlier code cannot be loaded, cannot go on, or no longer does what it did. The message says why."""


class OtherCode(ApplyStopped):
    """The entry at `index` belongs to other code than the applier's. The state is intact, and may be handed over."""

    def __init__(self, index: Index, needed: Code, own: Code) -> None:
        Exception.__init__(self, f"entry {index} must run under the code {needed}, and this is {own}")
        self.index, self.ordinal, self.method, self.cause = index, 0, "none", RuntimeError(str(self))
        self.needed = needed


class OtherHashSeed(ApplyStopped):
    """The entry at `index` must run under another hash seed than this process has. The state is intact."""

    def __init__(self, index: Index, needed: int) -> None:
        Exception.__init__(self, f"entry {index} must run under the cluster's hash seed")
        self.index, self.ordinal, self.method, self.cause = index, 0, "none", RuntimeError(str(self))
        self.needed = needed


class ReplayDiffers(ApplyStopped):
    """The state does not have the digests that the entry at `index` holds."""

    def __init__(self, index: Index, record: Record, own: Marked) -> None:
        assert record.marked is not None, "a record without digests cannot differ"
        outcome = "other results" if own.difference(record.marked) == "results" else "another state"
        Exception.__init__(self, f"the entries up to {own.index} now give {outcome} than the log records")
        self.index, self.ordinal, self.method, self.cause = index, 0, "none", RuntimeError(str(self))
        self.marked = record.marked
        self.surroundings = dict(record.surroundings)


def stops_applying(error: BaseException, level: int) -> bool:
    """Return whether an exception must stop this replica at this feature level, instead of becoming a FAULT result."""
    if level < RELEASE_0_1:
        is_ordinary = isinstance(error, Exception) and not isinstance(
            error, MemoryError | RecursionError | OSError
        )
        return not is_ordinary or isinstance(error, NewerCommandVersion)
    if isinstance(error, KeyboardInterrupt) and level < RELEASE_0_4:
        return True
    return is_local(error) or isinstance(error, NewerCommandVersion | UnknownZone)


def needs_state_digest(error: BaseException) -> bool:
    """Return whether the running digest must cover the whole state after this exception.

    Stack depth and files depend on the host, so all replicas may fail, but each at another point. Logs store the
    digests, so this rule must never change. It does not decide which results wait for a quorum: all faults do.
    """
    return isinstance(error, RecursionError) or (isinstance(error, OSError) and error.errno is not None)


def error_in(result: Result) -> Exception:
    """Return an exception that describes a failed result for which no caller waits."""
    if result.kind is not Kind.ERROR:
        return RuntimeError(f"its result is {result.kind.name}")
    with suppress(ValueError, TypeError, RecursionError):  # a byte-level state machine may return any body
        name, *values = split_call(result.body)
        if name == TableLimitExceeded.__name__:  # the class's author has not planned for this error
            return TableLimitExceeded(*values)
        if name == UniqueViolation.__name__ and len(values) == 2:  # a log must not get the value
            return DeclaredError(f"{name} in {values[0]!s:.100}")
        if isinstance(name, str) and name.isidentifier():
            return DeclaredError(name)
    return DeclaredError("an error")


def lacks_space(result: Result) -> bool:
    """Return whether a command has changed nothing because it would have grown the tables beyond their limit."""
    if result.kind is not Kind.ERROR:
        return False
    return isinstance(error := error_in(result), TableLimitExceeded) and error.part == "disk"


@dataclass(frozen=True, slots=True)
class FaultReport:
    """An undeclared exception of a call, or any failure of a timer. The report is logged, and never replicated."""

    index: Index
    """Index of the entry; for a query, the applied index."""
    ordinal: int | None
    """The command's position in its entry; None for a query."""
    method: str
    cause: BaseException
    has_caller: bool = True
    """Whether a client waits for the result. No client waits for a migration, a timer or the end of a session."""
    timer: str = ""
    """A description of the timer that ran the command; empty if no timer did."""
    is_timer_held: bool = False
    """Whether that timer stays pending, and waits for an operator."""
    is_rolled_back: bool = False
    """Whether the command of a caller has changed nothing, because its transaction was rolled back."""

    def as_reply(self) -> Result:
        """Return a result FAULT that names the exception and its line, for the callers of a development cluster."""
        effect = NOTHING_CHANGED if self.is_rolled_back else ""
        return refusal(Kind.FAULT, f"it raised {describe_with_line(self.cause)}{effect}")


class Running(NamedTuple):
    """Identifies the running command by entry and ordinal, or the running query by its serial number."""

    entry: Index
    """The index of the command's entry; 0 for a query."""
    number: int

    @property
    def is_command(self) -> bool:
        """Whether a command is running, as opposed to a query."""
        return self.entry > 0


@dataclass(frozen=True, slots=True)
class SlowCommand:
    """A report of a command that delayed the commands after it.

    Fast commands are timed in groups, so the report may name several candidates. The next 64 commands are timed
    individually, so a slow command that recurs soon is identified exactly.
    """

    index: Index
    ordinal: int
    """The ordinal of the first command that was timed."""
    method: str
    """The distinct names of the timed commands."""
    took: Micros
    """The total duration of the timed commands."""
    count: int = 1
    """The number of commands that were timed together, starting at `ordinal`."""
