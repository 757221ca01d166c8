"""Encodes typed calls to bytes, and decodes their results to values or exceptions.

Clients use this module for every call. Servers use it for calls that arrive over HTTP or from front ends.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import astuple

# Task queues pickle call errors, and a process of 0.6.0 names this module as their home.
from raftlog.machine.call_errors import (  # noqa: F401
    AnswerGone,
    ArgumentsRefused,
    BadCommand,
    CallError,
    CallFailed,
    CallForbidden,
    CallTooLarge,
    CallUnknown,
    IdempotencyKeyReused,
    InvalidArgument,
    LeadershipLost,
    MachineFault,
    OutOfOrder,
    SessionExpired,
    SessionLost,
    Skipped,
    UnencodableArgument,
    call_error,
)
from raftlog.machine.method import Call, Method, QueryMethod
from raftlog.machine.result import Kind, Refusal, Result
from raftlog.machine.typed_machine import INVALID_ARGUMENT, Machine, machine_methods, public_methods
from raftlog.machine.values.codec import Mismatch
from raftlog.machine.values.serialization import MachineRefused
from raftlog.machine.values.validation import ConvertedValue, InvalidValue


def encode_call[**P, R](method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> bytes:
    """Encode a command or query with its arguments.

    Raises:
        TypeError: the arguments do not match the method's signature.
        InvalidArgument: an argument breaks a limit or validator of pydantic, or is an integer of over 64 bits.
        MachineRefused: a validator outside pydantic's classes converts an argument.

    Example:
        body = encode_call(Counter.add, 3)
    """
    try:
        call = method.call
    except AttributeError:
        raise not_a_method_error(method) from None
    try:
        return call.encode_validated(*args, **kwargs) if call.has_rules else call.encode(*args, **kwargs)
    except ConvertedValue as error:
        raise MachineRefused(f"{call.where}: {error}") from None
    except InvalidValue as error:
        raise InvalidArgument(call.where, Refusal(f"{INVALID_ARGUMENT}{error}")) from None
    except TypeError as error:
        raise encoding_error(call, args, kwargs, error) from None


def encoding_error(
    call: Call, args: Sequence[object], kwargs: Mapping[str, object], error: TypeError
) -> TypeError:
    """Return the error of `Call.encode`, or `UnencodableArgument` if its cause is a value and not a wrong type."""
    cause, path = error.__context__, ""
    if isinstance(cause, Mismatch):  # our own codecs add the place of the value, once for each level
        path = re.sub(r"^\[(\d+)]", lambda position: call.names[int(position[1]) - 1], cause.path)
        while isinstance(cause, Mismatch):
            cause = cause.__context__
    if not isinstance(cause, OverflowError | UnicodeEncodeError):
        return error
    arguments = {**dict(zip(call.names, args, strict=False)), **kwargs}
    path = path or next((name for name, value in arguments.items() if not _is_encodable(value)), "")
    return UnencodableArgument(call.where, Refusal(f"{INVALID_ARGUMENT}{path}: {cause}"))


def _is_encodable(value: object) -> bool:
    try:
        msgspec.msgpack.encode(value)
    except TypeError, OverflowError, UnicodeEncodeError:
        return False
    return True


def received_arguments(method: Method[..., ..., Any], /, *args: Any, **kwargs: Any) -> tuple[Any, ...]:
    """Return all arguments of a call as its method would get them on a node. Raises what `encode_call` does."""
    call = method.call
    if call.has_rules or call.has_datetimes:
        body = encode_call(method, *args, **kwargs)
        with suppress(ValueError):  # the node explains a mismatch
            return astuple(call.decode(body))
    return call.as_decoded(*args, **kwargs)


def not_a_method_error(value: object) -> TypeError:
    """Return the error for a value that is not a command or query, such as a method of an instance."""
    name = getattr(value, "__qualname__", None) or repr(value)
    return TypeError(
        f"{name} is no command or query: write @command or @query above it, and name it on the class, "
        "as in Counter.add"
    )


def is_query[**P, R](method: Method[..., P, R]) -> bool:
    """Return whether a method is a query, which one node answers without writing to the log."""
    return isinstance(method, QueryMethod)


def version_of[**P, R](method: Method[..., P, R]) -> int:
    """Return the `machine_version` to send with calls of a method: the version of the class that defines it."""
    return method.call.version


def decode_result[**P, R](method: Method[..., P, R], result: Result) -> R:
    """Decode a result, and return the method's return value.

    Raises:
        MachineError: the state machine raised this declared error and changed nothing.
        MachineFault: the state machine raised an undeclared exception.
        CallFailed: the call had no effect. The subclass says why.
        CallUnknown: the call may or may not have taken effect. The subclass says why.
        ValueError: the value does not match the return annotation, as when client and node have different classes.

    Example:
        result = Counter().apply(encode_call(Counter.add, 3), Context())
        assert decode_result(Counter.add, result) == 3
    """
    call, kind = method.call, result.kind
    if kind is Kind.OK:
        try:
            value: R = call.decode_result(result.body)
        except ValueError as error:
            raise call.result_mismatch_error(error) from None
        return value
    raise call.decode_error(result.body) if kind is Kind.ERROR else call_error(call.where, result)


def method_named(machine: type[Machine], name: str) -> Method[..., ..., Any]:
    """Return the command or query with this name or alias.

    Raises:
        ArgumentsRefused: the class has no such method. The message lists the methods that it has.
    """
    for method in machine_methods(machine).values():
        if name in method.call.ids:
            return method
    names = ", ".join(public_methods(machine)) or "none"
    raise ArgumentsRefused(f"{machine.name} has no method {name!r}; it has: {names}")
