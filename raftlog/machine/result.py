"""The result of one command or query: a kind and an encoded body."""

from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final

import msgspec

from raftlog.core.ids import Micros

MAX_RESULT_BYTES: Final = (11 << 20) - 64
"""The max size of a command's encoded return value, which then fits into any message. Replays depend on this number."""


class Kind(IntEnum):
    """The outcome of a call. Kinds below 16 come from applying, equally on all replicas; the rest from one node."""

    OK = 0
    """The call succeeded. The body is the encoded return value."""
    ERROR = 1
    """The state machine raised a declared error and changed nothing. The body is the encoded error."""
    FAULT = 2
    """The state machine raised an undeclared exception, equally on all replicas.

    The command's changes are rolled back, except in a state that a class saves with its own code, and in old logs.

    Nodes also use this kind when they cannot send an applied command's result. The body is then an encoded `Refusal`.
    """
    BAD_COMMAND = 3
    """Nothing changed: no such method, or arguments that do not decode. The body is an encoded `Refusal`."""
    SESSION_EXPIRED = 4
    """Nothing changed: the session is not in the table. An earlier attempt of the command may have been applied."""
    ANSWER_GONE = 5
    """Nothing changed: this sequence number's result is no longer stored. An earlier attempt may have been applied."""
    OUT_OF_ORDER = 6
    """Nothing changed: the command skips a sequence number of an ordered session. The body is the expected number."""
    SKIPPED = 7
    """Nothing changed: operators voted to skip this command."""

    FAILED = 16
    """The call certainly had no effect. The body is an encoded `Refusal`."""
    UNKNOWN = 17
    """The call may or may not have taken effect. The body is an encoded `Refusal`."""


class Refusal(msgspec.Struct, frozen=True, array_like=True):
    """The reason why a call has no regular result, with hints for a retry."""

    reason: str
    leader: str | None = None
    """Client address of the node to ask instead, when one is known."""
    retry_after: Micros = 0
    """How long to wait before a retry; 0 if the node has no advice."""


class UnknownCallRefusal(Refusal, frozen=True, array_like=True):
    """The rejection of a call that nodes with an older class do not know, in whole or in part."""

    known: dict[str, list[Any]] | None = None
    """The parameter shapes that the older nodes know, by command name; empty if they do not know the command."""


class Result(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The result of one command or query. The garbage collector does not track results, as sessions store many."""

    kind: Kind
    body: bytes = b""


def check_result_size(method: str, size: int) -> None:
    """Raise ValueError if a command's return value of `size` bytes is too large to send."""
    if size > MAX_RESULT_BYTES:
        raise ValueError(
            f"the result of {method} has {size:,} bytes, over the limit of {MAX_RESULT_BYTES:,}: have the command "
            "return less, and read the rest with queries"
        )


def result_too_large(size: int, limit: int, *, leader: str | None = None) -> Result:
    """Return the substitute result for a command that was applied, but whose result is too large for a message.

    `leader` is a node that may be able to deliver the result, if the client retries there in its session.
    """
    reason = (
        f"it happened, and what it changed stands, but its answer of {size:,} bytes does not fit into a message,"
        f" for which the limit is {limit:,}: have the command return less, and read the rest with queries"
    )
    return refusal(Kind.FAULT, reason, leader=leader)


def unknown_call_refusal(
    kind: Kind,
    reason: str,
    known: Mapping[str, list[Any]],
    *,
    leader: str | None = None,
    retry_after: Micros = 0,
) -> Result:
    """Return a rejection that lists the `known` parameters, so that the client can retry without unknown defaults."""
    return Result(kind, msgspec.msgpack.encode(UnknownCallRefusal(reason, leader, retry_after, dict(known))))


def refusal(kind: Kind, reason: str, *, leader: str | None = None, retry_after: Micros = 0) -> Result:
    """Return a result of this kind whose body is a `Refusal` with the given reason."""
    return Result(kind, msgspec.msgpack.encode(Refusal(reason, leader, retry_after)))
