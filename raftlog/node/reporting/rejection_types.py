"""The subclasses of `Result` for rejected requests, one per reason, so that metrics can count each reason.

`ErrorReplies` creates the replies. They are encoded like any other result, so clients see no difference.
"""

from typing import ClassVar, Self

from raftlog.machine.result import Result


class ErrorReply(Result, frozen=True, array_like=True, gc=False):
    """The base class of error replies, also used for rare reasons that have no class of their own."""

    reason: ClassVar[str] = "other"
    """The label under which metrics count the reply."""

    @classmethod
    def of(cls, result: Result) -> Self:
        """Convert a result to this class."""
        return cls(result.kind, result.body)


class BusyReply(ErrorReply, frozen=True, array_like=True, gc=False):
    """The reply when too many requests are pending."""

    reason = "busy"


class NoLeaderReply(ErrorReply, frozen=True, array_like=True, gc=False):
    """The reply when no leader is known, or the leader is unreachable."""

    reason = "no_leader"


class NotLeaderReply(ErrorReply, frozen=True, array_like=True, gc=False):
    """The reply that redirects the client to the leader."""

    reason = "not_leader"


class NoSpaceReply(ErrorReply, frozen=True, array_like=True, gc=False):
    """The reply when too few nodes have disk space for commands."""

    reason = "no_space"


class NoStateReply(ErrorReply, frozen=True, array_like=True, gc=False):
    """The reply when this node cannot serve its state, because it is fenced, lags behind or cannot apply."""

    reason = "no_state"


class OutdatedReply(ErrorReply, frozen=True, array_like=True, gc=False):
    """The reply when some members run code that is too old for the command."""

    reason = "outdated"


class ClosingReply(ErrorReply, frozen=True, array_like=True, gc=False):
    """The reply while this node is shutting down."""

    reason = "closing"


BY_LEADER = "by_leader"
"""The label for error replies that the leader gave to commands which this node forwarded."""
REASONS = (
    *(
        reply_class.reason
        for reply_class in (
            BusyReply,
            NoLeaderReply,
            NotLeaderReply,
            NoSpaceReply,
            NoStateReply,
            OutdatedReply,
            ClosingReply,
            ErrorReply,
        )
    ),
    BY_LEADER,
)
