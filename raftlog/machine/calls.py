"""Encodes typed calls to bytes, decodes results to values or exceptions, and defines those exceptions.

Clients use this module for every call. Servers use it for calls that arrive over HTTP or from front ends.
"""

import dataclasses
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import Annotated, Any, ParamSpec, TypeVar

import msgspec

from raftlog.machine.errors import MachineError, sent_fields
from raftlog.machine.idempotency import KEY_REUSED
from raftlog.machine.json_form import Form, form_of, inlined_schema, parse_json
from raftlog.machine.method import Call, Method, QueryMethod
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.serialization import map_deep, with_private_fields
from raftlog.machine.typed_machine import INVALID_ARGUMENT, Machine, machine_methods
from raftlog.machine.values.codec import ARGUMENTS, codec_of
from raftlog.machine.values.nodes import OBJECT_TYPES, PydanticClass, classes_of, has_node, walk_type
from raftlog.machine.values.object_fields import SCALAR_TYPES, ObjectChecker
from raftlog.machine.values.type_tree import is_native, type_tree
from raftlog.machine.values.validation import InvalidValue, build_from_input, has_rules
from raftlog.util.picklable_error import Portable
from raftlog.util.text import decode_text

_READ_FIRST = "and an earlier try may have happened: read before you call it again"
SESSION_LOST = refusal(
    Kind.FAILED,
    "it has not happened: the nodes had not heard of this client for so long that they ended its session, and released"
    " what was bound to it, such as locks; take them again if you need them",
)
"""The result that a client produces when its session ended with something bound to it, and the command never ran.

A node cannot produce this result, because only the client knows whether it sent the command before.
"""

P = ParamSpec("P")
R = TypeVar("R")

DEADLINE_PASSED = "the deadline passed"
"""The prefix of the reason when a client gives up on a call."""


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
    """The call ran and its changes remain, but there is no value to return.

    Either the state machine raised an undeclared exception on every replica, or the result is too large to send.
    The message says which.
    """


class BadCommand(CallFailed):
    """The call had no effect: the state machine has no such method, or the arguments do not match it."""


class InvalidArgument(BadCommand, ValueError):
    """The call had no effect: an argument breaks a limit or validator of pydantic.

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
    """This attempt did not run the command. An earlier attempt may have, but its result is no longer stored."""


class LeadershipLost(Portable, Exception):
    """The block of `Server.leading` or `OwnNode.leading` was cancelled, because its node has stopped leading."""


class ArgumentsRefused(ValueError):
    """A method name or its JSON arguments do not match the state machine."""


def encode_call(method: Method[..., P, R], *args: P.args, **kwargs: P.kwargs) -> bytes:
    """Encode a command or query with its arguments.

    Raises:
        TypeError: the arguments do not match the method's signature.
        InvalidArgument: an argument breaks a limit or validator of pydantic.

    Example:
        body = encode_call(Counter.add, 3)
    """
    try:
        call = method.call
    except AttributeError:
        raise not_a_method_error(method) from None
    if not call.has_rules:
        return call.encode(*args, **kwargs)
    try:
        return call.encode_validated(*args, **kwargs)
    except InvalidValue as error:
        raise InvalidArgument(call.where, Refusal(f"{INVALID_ARGUMENT}{error}")) from None


def check_unconverted(call: Call, /, *args: Any, **kwargs: Any) -> None:
    """Raise `InvalidArgument` if a bare argument that is sent without conversion breaks a rule for input."""
    try:
        call.rules.check_unconverted(call.shapes[0](*args, **kwargs))
    except InvalidValue as error:
        raise InvalidArgument(call.where, Refusal(f"{INVALID_ARGUMENT}{error}")) from None


def not_a_method_error(value: object) -> TypeError:
    """Return the error for a value that is not a command or query, such as a method of an instance."""
    name = getattr(value, "__qualname__", None) or repr(value)
    return TypeError(
        f"{name} is no command or query: write @command or @query above it, and name it on the class, "
        "as in Counter.add"
    )


def is_query(method: Method[..., P, R]) -> bool:
    """Return whether a method is a query, which one node answers without writing to the log."""
    return isinstance(method, QueryMethod)


def version_of(method: Method[..., P, R]) -> int:
    """Return the `machine_version` to send with calls of a method: the version of the class that defines it."""
    return method.call.version


def decode_result(method: Method[..., P, R], result: Result) -> R:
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


def encode_objects(method: Method[..., ..., Any], arguments: Mapping[str, object]) -> dict[str, bytes]:
    """Encode those of a Python caller's arguments whose objects would be converted again if they were sent as JSON."""
    types = {
        field.name: field.type
        for field in method.call.parameters
        if field.name in arguments and has_rules(field.type) and has_node(field.type, OBJECT_TYPES)
    }
    converted = method.call.rules.convert_named({name: arguments[name] for name in types})
    return {
        name: codec_of(types[name], ARGUMENTS).encode(value)
        for name, value in converted.items()
        if value is not None
    }


def decode_arguments(
    method: Method[..., ..., Any], text: bytes, objects: Mapping[str, bytes] | None = None
) -> tuple[Any, ...]:
    """Decode a call's arguments from a JSON array, or from a JSON object keyed by parameter name. Bytes are base64.

    `objects` has further arguments, from `encode_objects`.

    Raises:
        ArgumentsRefused: the arguments do not match the method.
    """
    call, content = method.call, text.strip() or b"[]"
    if not content.startswith((b"[", b"{")):  # a file with a byte-order mark, or in UTF-16
        content = decode_text(text).strip().encode()
    if call.has_rules or call.own_decoders:
        try:
            return _decode_each_argument(method, content, objects or {})
        except (ValueError, TypeError, RecursionError) as error:
            raise ArgumentsRefused(f"{call.where}: {error}") from None
    if content.startswith(b"{"):
        decode: Callable[[bytes], Any] = msgspec.json.Decoder(named_arguments(method)).decode
    elif content.startswith(b"["):
        # The decoder expects the wire format, in which the method's name precedes the arguments.
        decode, rest = call.decode_json, content[1:].lstrip()
        content = b'["%b"%b%b' % (method.name.encode(), b"" if rest.startswith(b"]") else b",", rest)
    else:
        example = ", ".join(f"<{name}>" for name in call.names)
        raise ArgumentsRefused(
            f"{call.where}: the arguments are a JSON array, such as [{example}], or an object"
        )
    parts = _parse_json_or_none(content)
    try:
        arguments: msgspec.Struct = decode(content)
    except (ValueError, RecursionError) as error:
        raise ArgumentsRefused(
            call.explain_mismatch(parts if isinstance(parts, list) else None, error)
        ) from None
    try:
        call.reject_unknown_fields(
            parts if isinstance(parts, dict) else dict(zip(call.names, parts[1:], strict=False))
        )
    except ValueError as error:
        raise ArgumentsRefused(str(error)) from None
    return msgspec.structs.astuple(arguments)


def _decode_each_argument(
    method: Method[..., ..., Any], content: bytes, objects: Mapping[str, bytes]
) -> tuple[Any, ...]:
    """Decode and convert arguments that msgspec does not decode alone."""
    call = method.call
    given = msgspec.json.decode(content, type=list[msgspec.Raw] | dict[str, msgspec.Raw])
    if len(given) > len(call.names):
        raise ValueError(f"expected at most {len(call.names)} arguments, got {len(given)}")
    arguments = dict(given if isinstance(given, dict) else zip(call.names, given, strict=False))
    for field in msgspec.structs.fields(call.shapes[0]):
        if field.name in arguments:
            try:
                arguments[field.name] = _decode_argument(field.type, bytes(arguments[field.name]))
            except ValueError as error:
                raise (error if isinstance(error, InvalidValue) else InvalidValue(str(error))).within(
                    field.name
                ) from None
    built = objects.keys() - arguments.keys()
    converted = call.rules.convert_input(call.shapes[0](**arguments, **dict.fromkeys(built, msgspec.UNSET)))
    return tuple(
        codec_of(field.type, ARGUMENTS).decode(objects[field.name]) if field.name in built else value
        for field, value in zip(call.parameters, converted, strict=True)
    )


def _decode_argument(annotation: Any, content: bytes) -> Any:
    """Decode an argument in the older form if its type has one, and otherwise in the form of `json_form`."""
    # Keys that msgspec would drop may be aliases.
    if not is_native(annotation) or ObjectChecker.of(annotation).find_data_loss(msgspec.json.decode(content)):
        return form_of(annotation).read(parse_json(content))
    nodes = {
        classes_of(node)[0]: node
        for node in walk_type(type_tree(annotation))
        if isinstance(node, PydanticClass)
    }
    return map_deep(msgspec.json.decode(content, type=annotation), partial(_built_by_pydantic, nodes))


def _built_by_pydantic(nodes: Mapping[type, PydanticClass], value: object) -> object:
    if type(value) not in nodes:
        return value
    fields = ((field, getattr(value, field.name)) for field in dataclasses.fields(value))  # type: ignore[arg-type]
    given = {field.name: item for field, item in fields if field.init and item is not field.default}
    return build_from_input(nodes[type(value)], given)


@cache
def named_arguments(method: Method[..., ..., Any]) -> type[msgspec.Struct]:
    """Return the struct type of a JSON object that holds a method's arguments by name."""
    shape = method.call.shapes[0]
    if method.call.own_decoders:
        fields = [
            (
                field.name,
                older_schema_type(field.type),
                field.default if field.required or type(field.default) in SCALAR_TYPES else msgspec.UNSET,
            )
            for field in msgspec.structs.fields(shape)
        ]
        return msgspec.defstruct(f"{method.name}_arguments", fields, forbid_unknown_fields=True)
    return msgspec.defstruct(f"{method.name}_arguments", [], bases=(shape,), array_like=False, tag=False)


def older_schema_type(annotation: Any, *, is_input: bool = True) -> Any:
    """Return the annotation, or a stand-in with the JSON Schema of its form if msgspec has no schema for it."""
    with suppress(TypeError):
        if is_native(annotation) and msgspec.json.schema(annotation):
            return annotation
    schema = inlined_schema(form_of(annotation), is_input=is_input)
    return Annotated[Any, msgspec.Meta(extra_json_schema=schema)]


def result_json(method: Method[..., ..., Any], result: Result) -> str:
    """Format a result as JSON: the returned value, or `{"error": name, ...fields}` for a declared error.

    Raises:
        CallError: the result is neither a value nor a declared error.
    """
    call = method.call
    match result.kind:
        case Kind.OK:
            value = call.decode_result(result.body)  # dicts came in order
            return msgspec.json.encode(plain_value(method, value)).decode()
        case Kind.ERROR:
            error = call.decode_error(result.body)
            return msgspec.json.encode({"error": type(error).__name__} | fields_of(error)).decode()
        case _:
            raise call_error(call.where, result)


@cache
def result_form(method: Method[..., ..., Any]) -> Form:
    """Return the JSON form of a method's return value."""
    return form_of(method.call.result_type)


def plain_value(method: Method[..., P, R], value: R) -> object:
    """Prepare a method's return value for JSON encoding, so that private fields are included."""
    if not method.call.has_native_result:
        return result_form(method).write(value)
    return with_private_fields(value) if method.call.has_hidden_fields else value


def fields_of(error: MachineError) -> dict[str, object]:
    """Return the fields of a declared error by name, prepared for JSON encoding."""
    fields = dict(zip(error._fields, error.values, strict=True))
    return fields | {
        name: plain_field(kind, fields[name]) for name, kind, _ in sent_fields(type(error)) if name in fields
    }


def plain_field(annotation: Any, value: object) -> object:
    """Prepare a value for JSON encoding: in the form of `json_form`, unless msgspec encodes its type."""
    return value if value is None or is_native(annotation) else form_of(annotation).write(value)


def method_named(machine: type[Machine], name: str) -> Method[..., ..., Any]:
    """Return the command or query with this name or alias.

    Raises:
        ArgumentsRefused: the class has no such method. The message lists the methods that it has.
    """
    methods = machine_methods(machine)
    for method in methods.values():
        if name in method.call.ids:
            return method
    raise ArgumentsRefused(f"{machine.name} has no method {name!r}; it has: {', '.join(methods) or 'none'}")


def _parse_json_or_none(text: bytes) -> Any:
    try:
        return msgspec.json.decode(text)
    except (ValueError, RecursionError):
        return None


def call_error(method: str, result: Result) -> CallError:
    """Return the exception for a result that is neither a value nor a declared error."""
    match result.kind:
        case Kind.OK | Kind.ERROR:
            raise AssertionError(f"{method}: a result of kind {result.kind.name} is an answer, not a refusal")
        case Kind.FAULT:
            default_refusal = Refusal("the machine broke while running it; the nodes' logs say how")
            return MachineFault(method, _read_refusal(result) if result.body else default_refusal)
        case Kind.BAD_COMMAND | Kind.FAILED if _read_refusal(result).reason.startswith(INVALID_ARGUMENT):
            return InvalidArgument(method, _read_refusal(result))
        case Kind.BAD_COMMAND:
            return (IdempotencyKeyReused if result == KEY_REUSED else BadCommand)(
                method, _read_refusal(result)
            )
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
