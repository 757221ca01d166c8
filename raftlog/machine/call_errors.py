"""The exceptions of a call that ends with neither a value nor a declared error, and the results that cause them."""

import msgspec

from raftlog.machine.builtin.idempotency import KEY_REUSED
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.tracking.rollback import NOTHING_CHANGED, UNEXPLAINED_FAULT
from raftlog.machine.typed_machine import INVALID_ARGUMENT
from raftlog.util.picklable_error import Portable

_READ_FIRST = "and an earlier try may have happened: read before you call it again"
SESSION_LOST = refusal(
    Kind.FAILED,
    "it has not happened: the nodes had not heard of this client for so long that they ended its session, and released"
    " what was bound to it, such as locks; take them again if you need them",
)
"""The result that a client produces when its session ended with something bound to it, and the command never ran.

A node cannot produce this result, because only the client knows whether it sent the command before.
"""

DEADLINE_PASSED = "the deadline passed"
"""The prefix of the reason when a client gives up on a call."""
NOT_IN_FORCE = "the class in force differs from the caller's: "
"""The prefix of the reason for a call that only another class can run. The text is part of the protocol."""


class CallError(Portable, Exception):
    """A call ended with neither a value nor a declared error. The subclass says whether the call took effect.

    Example:
        try:
            await client.call(Counter.add, 3)
        except CallFailed:
            ...  # not applied: safe to retry
        except CallUnknown:
            ...  # possibly applied: read the state first
    """

    def __init__(self, method: str, refusal: Refusal | None = None) -> None:
        """Create the error. Without `refusal`, parse `method` as a whole message, which is how Celery recreates it."""
        if refusal is None:
            method, _, reason = method.partition(": ")
            refusal = Refusal(reason)
        super().__init__(f"{method}: {refusal.reason}")
        self.method = method
        self.refusal = refusal

    @property
    def timed_out(self) -> bool:
        """Whether the call ended because its deadline passed."""
        return self.refusal.reason.startswith(DEADLINE_PASSED)


class CallFailed(CallError):
    """The call certainly had no effect, so a retry is safe."""


class CallUnknown(CallError):
    """The call may or may not have taken effect."""


class MachineFault(CallError):
    """The call ran, but there is no value to return.

    Either the state machine raised an undeclared exception on every replica, or the result is too large to send.
    The message says which. A command that has raised has changed nothing, unless its class saves its state with its
    own code. A result of over 11 MiB fails its command in the same way. If a smaller result cannot be sent, as
    when its JSON form is too large, the command's changes remain.
    """

    @property
    def rolled_back(self) -> bool:
        """Whether the node has confirmed that the command changed nothing."""
        return self.refusal.reason.endswith(NOTHING_CHANGED)


class BadCommand(CallFailed):
    """The call had no effect: the state machine has no such method, or the arguments do not match it.

    If `refusal.retry_after` is set, the caller's class is not deployed, and the same call may succeed once it is.

    No call is applied without a part that you sent, with two exceptions: a field or parameter that the nodes do not
    know is dropped if it has your class's default, or if a deployment has removed it and the method has nothing new
    in its place. After you go back to earlier code, a removed field counts as new. Where the defaults of the two
    classes differ, your default applies. A call is also rejected if its result lacks a field that a deployment has
    removed or may have renamed.
    """


class InvalidArgument(BadCommand, ValueError):
    """The call had no effect: an argument breaks a limit or validator of pydantic, or its value cannot be sent.

    Example:
        try:
            await client.call(Wallet.add, cents=-500)
        except InvalidArgument as error:
            assert error.path == "cents"
    """

    @property
    def path(self) -> str:
        """The place of the invalid value, such as `order.lines[2].count`."""
        return self.refusal.reason.removeprefix(INVALID_ARGUMENT).partition(": ")[0]


class UnencodableArgument(InvalidArgument, TypeError):
    """The call was not sent: an integer has over 64 bits, or a text has a lone surrogate.

    Like every failure to encode a call, the error is also a `TypeError`.
    """


class IdempotencyKeyReused(CallFailed):
    """The command had no effect: its caller has already used the idempotency key for another method or arguments."""


class CallForbidden(CallFailed):
    """The call had no effect: the client of a front end lacks the required role. `OwnNode` raises this error."""


class CallTooLarge(CallFailed):
    """The call had no effect: its encoded arguments have `size` bytes, over `limit`. Only nodes see this class."""

    def __init__(self, method: str, size: int, limit: int) -> None:
        super().__init__(method, Refusal(f"{size} bytes are over the limit of {limit} for one call"))
        self.size = size
        self.limit = limit


class OutOfOrder(CallFailed):
    """The command had no effect: an earlier command of its ordered session is missing."""

    def __init__(self, method: str, expected: int) -> None:
        super().__init__(method, Refusal(f"its ordered session goes on with sequence {expected}"))
        self.expected = expected


class Skipped(CallFailed):
    """The command had no effect: operators voted to skip it."""


class SessionLost(CallFailed):
    """The command had no effect: the client was silent for its `session_ttl`, so the nodes ended its session.

    Everything bound to the session, such as locks, was released and may now belong to other clients. The next call
    opens a new session, in which you must acquire again what you still need.
    """


class SessionExpired(CallUnknown):
    """The session has ended, and everything bound to it, such as locks, was released.

    This attempt did not run the command, but an earlier attempt may have.
    """


class AnswerGone(CallUnknown):
    """This attempt did not run the command. An earlier attempt may have, but its result is no longer stored.

    The result of an idempotency key is also gone once a release has replaced one of its fields.
    """


class LeadershipLost(Portable, Exception):
    """The block of `Server.leading` or `OwnNode.leading` was cancelled, because its node has stopped leading."""


class ArgumentsRefused(ValueError):
    """A method name or its JSON arguments do not match the state machine."""


def is_invalid_argument(reason: str) -> bool:
    """Return whether a rejection is for an invalid argument. Results are stored and sent without a field for that."""
    return reason.startswith(INVALID_ARGUMENT)


def is_not_in_force(reason: str) -> bool:
    """Return whether only another class can run a rejected call. Results have no field for that either."""
    return reason.startswith(NOT_IN_FORCE)


def call_error(method: str, result: Result) -> CallError:
    """Return the exception for a result that is neither a value nor a declared error."""
    match result.kind:
        case Kind.OK | Kind.ERROR:
            raise AssertionError(f"{method}: a result of kind {result.kind.name} is an answer, not a refusal")
        case Kind.FAULT:
            default_refusal = Refusal(UNEXPLAINED_FAULT)
            return MachineFault(method, _read_refusal(result) if result.body else default_refusal)
        case Kind.BAD_COMMAND | Kind.FAILED if is_invalid_argument(_read_refusal(result).reason):
            return InvalidArgument(method, _read_refusal(result))
        case Kind.FAILED if is_not_in_force(_read_refusal(result).reason):
            return BadCommand(method, _read_refusal(result))
        case Kind.BAD_COMMAND if result == KEY_REUSED:
            # The stored text cannot change, and omits that a retry looks different after some releases.
            retry = (
                "unless this is a retry after a release has changed the parameters: then the command has run"
            )
            return IdempotencyKeyReused(method, Refusal(f"{_read_refusal(result).reason}, {retry}"))
        case Kind.BAD_COMMAND:
            return BadCommand(method, _read_refusal(result))
        case Kind.SESSION_EXPIRED:
            reason = "its session is gone, with what was bound to it, such as locks"
            return SessionExpired(method, Refusal(f"{reason}, {_READ_FIRST}"))
        case Kind.ANSWER_GONE:
            return AnswerGone(method, Refusal(f"its answer is no longer kept, {_READ_FIRST}"))
        case Kind.OUT_OF_ORDER:
            return OutOfOrder(method, msgspec.msgpack.decode(result.body, type=int))
        case Kind.SKIPPED:
            return Skipped(method, Refusal("operators voted it out"))
        case Kind.FAILED:
            return (SessionLost if result == SESSION_LOST else CallFailed)(method, _read_refusal(result))
        case Kind.UNKNOWN:
            return CallUnknown(method, _read_refusal(result))


def _read_refusal(result: Result) -> Refusal:
    return msgspec.msgpack.decode(result.body, type=Refusal)
