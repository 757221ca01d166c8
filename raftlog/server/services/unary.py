"""Executes unary calls: single protobuf requests with JSON arguments, for tools such as grpcurl.

Also defines `CallRefused`, with which all unary services reject a request.
"""

from collections.abc import Sequence
from enum import Enum
from functools import partial
from typing import Any

import msgspec
from google.protobuf.message import DecodeError

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.as_json.json_calls import (
    error_fields,
    read_arguments,
    read_words,
    result_form,
    result_transcoder,
    signature_of,
)
from raftlog.machine.builtin.idempotency import FIRST_KEY_ID
from raftlog.machine.call_errors import ArgumentsRefused, call_error
from raftlog.machine.calls import is_query, method_named
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Result, result_too_large
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, public_methods
from raftlog.node import Node
from raftlog.pb import client_pb2 as pb
from raftlog.server.access import AccessRole, Permit
from raftlog.server.services.dispatcher import Dispatcher, Request
from raftlog.server.services.failures import (
    CALL_FAILURES,
    Applied,
    CallFailure,
    FailureKind,
    classify,
    partial_failure,
    user_code,
)
from raftlog.server.services.json_arguments import read_json, reject_unless_in_force
from raftlog.server.services.responses import too_large
from raftlog.server.services.routing import (
    RunningMachine,
    find_by_method,
    find_machine,
    has_several_machines,
    is_placed,
    name_of,
    running_machines,
)
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.watching import UNCHANGED, digest_of
from raftlog.util.event_loop import thread_if_large
from raftlog.util.picklable_error import Portable

_OUTCOMES = {"failed": pb.OUTCOME_FAILED, "unknown": pb.OUTCOME_UNKNOWN, "fault": pb.OUTCOME_FAULT}
_WITHOUT_EFFECT = (pb.OUTCOME_FAILED, pb.OUTCOME_ERROR)


class Code(Enum):
    """The gRPC status code of a rejected request."""

    INVALID_ARGUMENT = "INVALID_ARGUMENT"
    FAILED_PRECONDITION = "FAILED_PRECONDITION"
    NOT_FOUND = "NOT_FOUND"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    UNAVAILABLE = "UNAVAILABLE"


class CallRefused(Portable, Exception):
    """A unary request was rejected. The message is one sentence for the caller."""

    def __init__(self, code: Code, sentence: str) -> None:
        super().__init__(sentence)
        self.code = code


async def answer_call(
    dispatcher: Dispatcher,
    first: type[Machine] | None,
    encoded: bytes,
    permit: Permit | None,
    client: str = "",
) -> bytes:
    """Execute an encoded pb.CallRequest, and return the encoded pb.CallReply. `first` is the class of group 0.

    Raises:
        CallRefused: the request is invalid or not allowed, and had no effect.
    """
    message = None
    try:
        dispatcher.admit_size(len(encoded))
        message = _decode(encoded)
        return (await _answer(dispatcher, first, message, permit, client)).SerializeToString()
    except CALL_FAILURES as error:
        # Keep no reference to the error: its traceback leads back to this frame, which holds the request.
        kind, reason, applied = classify(error).kind, str(classify(error)), classify(error).applied
    match kind:
        case FailureKind.FAULT:
            return pb.CallReply(outcome=pb.OUTCOME_FAULT, reason=reason, applied=applied).SerializeToString()
        case FailureKind.FORBIDDEN:
            code = Code.PERMISSION_DENIED
        case FailureKind.UNAVAILABLE:
            # A caller cannot tell UNAVAILABLE from a lost response, but released callers expect that code.
            has_json = message is not None and message.HasField("json") and not message.list_methods
            code = Code.FAILED_PRECONDITION if has_json else Code.UNAVAILABLE
        case _:
            code = Code.INVALID_ARGUMENT
    raise CallRefused(code, reason)


async def _answer(
    dispatcher: Dispatcher,
    first: type[Machine] | None,
    message: pb.CallRequest,
    permit: Permit | None,
    client: str,
) -> pb.CallReply:
    node, call = dispatcher.node, message.json
    if not node.cluster_id:
        raise CallRefused(Code.FAILED_PRECONDITION, "this node has not been initialised: run `raftlog init`")
    if message.list_methods:
        return pb.CallReply(outcome=pb.OUTCOME_OK, methods=_methods(node, message.machine, permit))
    if message.HasField("json"):
        if message.body or message.client_id or (call.arguments and call.words):
            reason = "with `json`, give no `body` or `client_id`, and `arguments` or `words`"
            raise CallRefused(Code.INVALID_ARGUMENT, reason)
    machine = _machine(node, first, message)
    method = _method(node, machine, message)
    dispatcher.admit_json(call.SerializeToString())
    body = message.body if method is None else await _body(node, machine, method, call)
    query = message.query if method is None else is_query(method)
    has_key = message.client_id >= FIRST_KEY_ID
    answered_below = message.answered_below if has_key else min(message.answered_below, message.sequence)
    request = Request(
        machine=machine,
        body=body,
        level=_level(message) if query else None,
        permit=permit,
        client=client,
        version=1 if method is None else machine.kind.version,
        method=None if method is None else method.call,
        key=call.idempotency_key,
        session=(message.client_id, message.sequence, answered_below),
    )
    render, index = partial(_reply, method, machine=machine.kind, query=query), 0
    digest = 0
    if call.HasField("seen"):
        if not query or call.all_shards or request.level != Level.LINEARIZABLE:
            reason = "only a query can be watched, and without a level or all shards"
            raise CallRefused(Code.INVALID_ARGUMENT, reason)
        result, index = await dispatcher.poll(request, call.seen)
        if result == UNCHANGED:
            return pb.CallReply(outcome=pb.OUTCOME_OK, unchanged=True)
        reply, digest = await thread_if_large(len(result.body), partial(render, result)), digest_of(result)
    elif call.all_shards:
        results = [response.result for response in await dispatcher.run_in_all_shards(request)]
        size = sum(len(result.body) for result in results)
        reply = await thread_if_large(size, lambda: _reply_of_all(list(map(render, results)), query=query))
    else:
        result, index = await dispatcher.run(request)
        reply = await thread_if_large(len(result.body) * message.HasField("json"), partial(render, result))
    limit = dispatcher.limits.frame_bytes
    if (size := reply.ByteSize()) > limit:
        reply = render((too_large if query else result_too_large)(size, limit))
        reply.may_retry = False
    reply.index, reply.digest = index, digest
    return reply


def _decode(encoded: bytes) -> pb.CallRequest:
    try:
        return pb.CallRequest.FromString(encoded)
    except DecodeError:
        raise CallRefused(
            Code.INVALID_ARGUMENT, f"these {len(encoded)} bytes are not a valid CallRequest"
        ) from None


def _machine(node: Node, first: type[Machine] | None, request: pb.CallRequest) -> RunningMachine:
    """Return the state machine that a request is for. `first` is the class of group 0, if that has named methods."""
    if request.machine and request.group:
        raise CallRefused(
            Code.INVALID_ARGUMENT, "a state machine has one group: give its name or its number, not both"
        )
    if request.machine or (request.json.method and not request.group and has_several_machines(node)):
        return find_by_method(node, request.machine, request.json.method)
    group = GroupId(request.group)
    if group == META_GROUP and not (own := node.machines.directory.topology[group]).is_public:
        return find_by_method(node, own.machine_name, request.json.method)
    if not (node.serves(group) or is_placed(node, group)):
        raise CallRefused(Code.INVALID_ARGUMENT, f"this node has no group {group}")
    kind = first if group == META_GROUP else node.machines.class_of(group)
    if kind is None and is_placed(node, group):
        raise CallRefused(Code.FAILED_PRECONDITION, f"this node does not run group {group}: ask another node")
    return RunningMachine(group, name_of(node, group), kind or StateMachine)


def _methods(node: Node, name: str, permit: Permit | None) -> list[pb.MethodInfo]:
    """Describe the methods of the named state machine, or of all that the caller may read."""
    machines = [find_machine(node, name)] if name else running_machines(node)
    methods = []
    for machine in machines:
        denial = None if permit is None else permit.why_denied_within(AccessRole.READ, machine.name)
        if denial and name:
            raise CallRefused(Code.PERMISSION_DENIED, denial)
        if denial is None and issubclass(machine.kind, Machine):
            methods += [
                pb.MethodInfo(
                    machine=machine.name,
                    name=method.name,
                    kind="query" if is_query(method) else "command",
                    signature=signature_of(method),
                    summary=(method.__doc__ or "").strip().partition("\n")[0],
                )
                for method in public_methods(machine.kind).values()
            ]
    return methods


def _method(node: Node, machine: RunningMachine, request: pb.CallRequest) -> Method[..., ..., Any] | None:
    """Return the method that a request names, or None if the request has an encoded body."""
    if not request.json.method:
        if not request.body:
            reason = "the request has neither `json.method` nor `body`: give one"
            raise CallRefused(Code.INVALID_ARGUMENT, reason)
        return None
    if not issubclass(machine.kind, Machine):
        raise CallRefused(
            Code.INVALID_ARGUMENT,
            "this node's state machine has no named methods: send an encoded body instead",
        )
    try:
        return method_named(machine.kind, request.json.method)
    except ArgumentsRefused as error:
        reject_unless_in_force(node, machine, request.json.method, None, str(error))
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None


async def _body(
    node: Node, machine: RunningMachine, method: Method[..., ..., Any], call: pb.JsonCall
) -> bytes:
    """Encode the call that a request gives as JSON or as words."""

    def encode(content: bytes) -> bytes:
        return method.call.encode_decoded(
            *(read_words(method, call.words) if call.words else read_arguments(method, content))
        )

    # Words have no fields to remove, but their size decides whether a thread reads them.
    given = b" ".join(call.words) or call.arguments.encode()
    with user_code(FailureKind.INVALID, method.call.where):
        try:
            return await read_json(node, machine, method.call, given, encode)
        except (TypeError, ValueError) as error:
            raise CallFailure(FailureKind.INVALID, f"{error}; the method is {signature_of(method)}") from None


def _level(request: pb.CallRequest) -> Level:
    try:
        level = Level.parse(request.level or "linearizable")
    except ValueError as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    if level.bound is None:
        reason = (
            f"{level} needs a client that remembers its responses: write at-least:INDEX, with the last "
            "reply's index"
        )
        raise CallRefused(Code.INVALID_ARGUMENT, reason)
    return level


def _reply_of_all(replies: Sequence[pb.CallReply], *, query: bool) -> pb.CallReply:
    """Return the list of all shards' results, or the first failure. A partly applied command is `OUTCOME_UNKNOWN`."""
    failures: dict[int, tuple[str, Applied]] = {
        shard: (
            reply.reason,
            "no" if reply.outcome in _WITHOUT_EFFECT or reply.applied == "no" else "unknown",
        )
        for shard, reply in enumerate(replies)
        if reply.outcome != pb.OUTCOME_OK
    }
    if not failures:
        values = ",".join(reply.result_json for reply in replies)
        return pb.CallReply(outcome=pb.OUTCOME_OK, result_json=f"[{values}]")
    if not query and (failure := partial_failure(failures, len(replies))) is not None:
        return pb.CallReply(outcome=pb.OUTCOME_UNKNOWN, reason=str(failure))
    first = replies[shard := min(failures)]
    first.reason = f"shard {shard}: {first.reason}"
    return first


def _reply(
    method: Method[..., ..., Any] | None, result: Result, *, machine: type, query: bool
) -> pb.CallReply:
    if result.kind not in (Kind.OK, Kind.ERROR):
        error = call_error("" if method is None else method.call.where, result)
        leader = f" (ask {error.refusal.leader})" if error.refusal.leader else ""
        classified = classify(error, is_query=query, machine=machine)
        return pb.CallReply(
            outcome=_OUTCOMES[classified.outcome],
            applied=classified.applied if result.kind is Kind.FAULT else "",
            reason=f"{error.refusal.reason if method is None else error}{leader}",
            may_retry=result.kind is Kind.FAILED,
        )
    if method is None:
        return pb.CallReply(
            outcome=pb.OUTCOME_OK if result.kind is Kind.OK else pb.OUTCOME_ERROR, body=result.body
        )
    try:
        with user_code(
            FailureKind.FAULT, f"{method.call.where} ran, but its result does not match its annotation"
        ):
            return _json_reply(method, result)
    except CallFailure as failure:
        applied = "yes" if result.kind is Kind.OK and not query else "no"
        return pb.CallReply(outcome=pb.OUTCOME_FAULT, reason=str(failure), applied=applied)


def _json_reply(method: Method[..., ..., Any], result: Result) -> pb.CallReply:
    """Return the reply with a value, or with a declared error's `type` and `fields`, in the JSON form."""
    if result.kind is Kind.OK:
        content = result_transcoder(method)(result.body) or msgspec.json.encode(
            result_form(method).write(method.call.decode_result(result.body))
        )
        return pb.CallReply(outcome=pb.OUTCOME_OK, result_json=content.decode())
    declared = method.call.decode_error(result.body)
    text = msgspec.json.encode({"type": type(declared).__name__, "fields": error_fields(declared)}).decode()
    return pb.CallReply(outcome=pb.OUTCOME_ERROR, result_json=text, reason=str(declared))
