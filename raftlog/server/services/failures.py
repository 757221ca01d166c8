"""Classifies why a call has no result. Each entrance renders a `CallFailure` in its own protocol."""

from collections.abc import Mapping
from enum import Enum, auto
from types import TracebackType
from typing import Literal

from raftlog.machine.call_errors import (
    AnswerGone,
    BadCommand,
    CallError,
    CallFailed,
    CallForbidden,
    CallTooLarge,
    CallUnknown,
    IdempotencyKeyReused,
    InvalidArgument,
    MachineFault,
)
from raftlog.machine.routing.directory import NoSuchMachine
from raftlog.machine.routing.sharding import partial_command_reason
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.tracking.rollback import UNEXPLAINED_FAULT, rolls_back
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.server.runtime.internal_errors import INTERNAL_ERROR
from raftlog.server.services.routing import MachineNotReady, UnclearMachine
from raftlog.util.picklable_error import Portable
from raftlog.util.text import describe_error

Applied = Literal["no", "yes", "unknown"]


class FailureKind(Enum):
    """The reason why a call has neither a value nor a declared error."""

    INVALID = auto()
    FORBIDDEN = auto()
    NOT_FOUND = auto()
    TOO_LARGE = auto()
    KEY_REUSED = auto()
    UNAVAILABLE = auto()
    """The call had no effect, and may succeed later or on another node."""
    RESULT_GONE = auto()
    UNKNOWN = auto()
    FAULT = auto()
    """The user's code raised an undeclared exception."""
    INTERNAL = auto()
    """The node's own code raised an exception before the call had any effect."""


class CallFailure(Portable, Exception):
    """A classified failure. The message is one sentence for the caller, and `applied` refers to the command."""

    def __init__(
        self,
        kind: FailureKind,
        message: str,
        applied: Applied = "no",
        fields: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(message)
        self.kind = kind
        self.applied = applied
        self.fields = fields or {}

    @property
    def outcome(self) -> Literal["failed", "unknown", "fault"]:
        """The outcome, for protocols that have no finer kinds."""
        if self.kind is FailureKind.FAULT:
            return "fault"
        return "failed" if self.applied == "no" else "unknown"


CALL_FAILURES = (CallFailure, CallError, NoSuchMachine, NotShardable)
"""The exceptions that `classify` knows."""


def classify(
    error: Exception, *, is_query: bool = False, has_key: bool = False, machine: type = object
) -> CallFailure:
    """Return the failure that one of the `CALL_FAILURES` stands for.

    `has_key` refers to an idempotency key, and `machine` is the class that was called.
    """
    match error:
        case CallFailure():
            return error
        case MachineNotReady():
            return CallFailure(FailureKind.UNAVAILABLE, str(error))
        case UnclearMachine() | NotShardable():
            return CallFailure(FailureKind.INVALID, str(error))
        case NoSuchMachine():
            return CallFailure(FailureKind.NOT_FOUND, str(error))
        case CallForbidden():
            return CallFailure(FailureKind.FORBIDDEN, error.refusal.reason)
        case CallTooLarge():
            fields = {"size": error.size, "limit": error.limit}
            return CallFailure(FailureKind.TOO_LARGE, error.refusal.reason, fields=fields)
        case IdempotencyKeyReused():
            return CallFailure(FailureKind.KEY_REUSED, str(error))
        case InvalidArgument():
            return CallFailure(FailureKind.INVALID, str(error), fields={"path": error.path})
        case BadCommand() if not error.refusal.retry_after:
            return CallFailure(FailureKind.INVALID, str(error))
        case CallFailed() if INTERNAL_ERROR in error.refusal.reason:
            return CallFailure(FailureKind.INTERNAL, str(error))
        case CallFailed():
            return CallFailure(FailureKind.UNAVAILABLE, str(error))
        case AnswerGone() if has_key:  # a retry would only get this response again
            reason = f"{error.method}: the command with this idempotency key ran, but its result is no longer stored"
            return CallFailure(FailureKind.RESULT_GONE, reason, "unknown")
        case CallUnknown():
            return CallFailure(FailureKind.UNKNOWN, str(error), "unknown")
        case MachineFault() if is_query or error.rolled_back:
            return CallFailure(FailureKind.FAULT, str(error))
        case MachineFault() if rolls_back(machine) and error.refusal.reason == UNEXPLAINED_FAULT:
            # The result is a stored one that gives no reason, or comes from an earlier version of the class.
            return CallFailure(FailureKind.FAULT, str(error), "unknown")
        case _:
            return CallFailure(FailureKind.FAULT, str(error), "no" if is_query else "yes")


def partial_failure(failures: Mapping[int, tuple[str, Applied]], shards: int) -> CallFailure | None:
    """Return the failure of a command in all shards, or None if the command has changed no shard.

    `failures` has the message and the effect for each shard without a result.
    """
    if len(failures) == shards and all(applied == "no" for _, applied in failures.values()):
        return None
    shard = min(failures)
    reason = partial_command_reason(shards - len(failures), shards, shard, failures[shard][0])
    return CallFailure(FailureKind.UNKNOWN, reason, "unknown")


class user_code:  # noqa: N801 - named like `suppress`; `contextmanager` would cost every request far more
    """Turns any exception, except those in `passes`, into a `CallFailure` whose message starts with `context`.

    Use this wherever a request makes the user's classes build or convert values. They may raise anything, which is no
    internal error of the node.
    """

    __slots__ = ("_applied", "_context", "_kind", "_passes")

    def __init__(
        self,
        kind: FailureKind,
        context: str,
        applied: Applied = "no",
        *,
        passes: tuple[type[Exception], ...] = (),
    ) -> None:
        self._kind = kind
        self._context = context
        self._applied = applied
        self._passes = passes

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, USER_ERRORS) and not isinstance(error, (CallFailure, *self._passes)):
            raise CallFailure(
                self._kind, f"{self._context}: {describe_error(error)}", self._applied
            ) from None
