"""Executes unary calls: single protobuf requests with JSON arguments, for tools such as grpcurl.

Also defines `CallRefused`, with which all unary services reject a request.
"""

import asyncio
from collections.abc import Sequence
from enum import Enum
from functools import partial
from typing import Any

import msgspec
from google.protobuf.message import DecodeError

from raftlog.core.entry import Command
from raftlog.core.group_list import without_shard
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.calls import (
    ArgumentsRefused,
    CallFailed,
    CallUnknown,
    call_error,
    decode_arguments,
    is_query,
    method_named,
    result_json,
)
from raftlog.machine.directory import NoSuchMachine
from raftlog.machine.idempotency import FIRST_KEY_ID, NO_KEYS_YET, key_fields
from raftlog.machine.json_calls import error_fields, read_arguments, read_words, result_form, signature_of
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Result, refusal, result_too_large
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.sharding import call_in, merge_results, partial_command_reason, shard_of
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.node import Node
from raftlog.pb import client_pb2 as pb
from raftlog.server.access import AccessRole, Permit
from raftlog.server.services.gateway import Forwarded, Gateway
from raftlog.server.services.limits import ServiceLimits
from raftlog.server.services.responses import too_large
from raftlog.server.services.routing import (
    MachineNotReady,
    RunningMachine,
    check_level_of_all_shards,
    find_by_method,
    find_machine,
    groups_of_call,
    has_method,
    is_placed,
    name_of,
    running_machines,
)
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import Query
from raftlog.util.event_loop import future_of_callback, thread_if_large
from raftlog.util.picklable_error import Portable
from raftlog.util.text import describe_error

_USER_MACHINE = 1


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
    node: Node,
    machine: type[Machine] | None,
    limits: ServiceLimits,
    encoded: bytes,
    permit: Permit | None,
    gateway: Gateway | None = None,
) -> bytes:
    """Execute an encoded pb.CallRequest, and return the encoded pb.CallReply. `machine` is the class of group 0.

    Raises:
        CallRefused: the request is invalid or not allowed, and had no effect.
    """
    request = _decode(encoded)
    if not node.cluster_id:
        raise CallRefused(Code.FAILED_PRECONDITION, "this node has not been initialised: run `raftlog init`")
    if request.list_methods:
        return pb.CallReply(
            outcome=pb.OUTCOME_OK, methods=_methods(node, request.machine, permit)
        ).SerializeToString()
    if request.HasField("json"):
        if (
            request.method
            or request.body
            or request.client_id
            or (request.json.arguments and request.json.words)
        ):
            raise CallRefused(
                Code.INVALID_ARGUMENT,
                "with `json`, give no `method`, `body` or `client_id`, and `arguments` or `words`",
            )
        request.method = request.json.method
    group, shards = _group(node, machine, request)
    request.group = group
    if gateway is not None and not is_placed(node, group):
        gateway = None
    if gateway is None and (shards or not node.serves(group)):
        raise CallRefused(Code.INVALID_ARGUMENT, f"this node has no group {group}")
    if group != META_GROUP:
        kind = node.machines.class_of(group)
        machine = kind if kind is not None and issubclass(kind, Machine) else None
    query, body = await thread_if_large(request.json.ByteSize(), partial(_body, machine, request))
    role = AccessRole.READ if query else AccessRole.WRITE
    if permit is not None and (denial := permit.why_call_denied(role, name_of(node, group), machine, body)):
        raise CallRefused(Code.PERMISSION_DENIED, denial)
    if len(body) > limits.command_bytes:
        size, limit = len(body), limits.command_bytes
        raise CallRefused(Code.INVALID_ARGUMENT, f"{size} bytes are over the limit of {limit} for one call")
    version = machine.version if machine is not None and request.method else 1
    if key := request.json.idempotency_key:
        request.client_id, request.sequence, request.answered_below = key_fields(key, body)
    call = _level(request) if query else _command(request, version, body, permit)
    if request.json.all_shards:
        if gateway is None or machine is None or not shards:
            raise CallRefused(Code.INVALID_ARGUMENT, f"{name_of(node, group)} has no shards")
        results = await _forward_to_all(gateway, machine, group, shards, call, body)
        size = sum(len(result.body) for result in results)
        reply = await thread_if_large(size, partial(_reply_of_all, machine, request, results, query=query))
        if (size := reply.ByteSize()) > limits.frame_bytes:
            reply = _reply(
                machine, request, (too_large if query else result_too_large)(size, limits.frame_bytes)
            )
        return reply.SerializeToString()
    index = 0
    if gateway is not None:
        result, index = await _forward(node, gateway, group, shards, call, body)
    else:
        result = await (
            _query(node, group, call, body) if isinstance(call, Level) else _execute(node, group, call)
        )
    may_retry = result.kind is Kind.FAILED
    if key and result.kind is Kind.SESSION_EXPIRED:  # the group took the key for the id of a session
        result = NO_KEYS_YET
    size = len(result.body) if request.HasField("json") else 0
    reply = await thread_if_large(size, partial(_reply, machine, request, result))
    reply.may_retry = may_retry
    # Make the reply fit into one message: first drop the duplicate encoding, then the result itself.
    if reply.result_json and reply.ByteSize() > limits.frame_bytes:
        reply.body = b""  # it repeats `result_json`
    if (size := reply.ByteSize()) > limits.frame_bytes:
        size_error = too_large if query else result_too_large
        reply = _reply(machine, request, size_error(size, limits.frame_bytes))
    is_local = gateway is None and node.serves(group)  # the group may have been removed during the call
    reply.index = node.status_frame(group).reflected if is_local else index
    return reply.SerializeToString()


def _decode(encoded: bytes) -> pb.CallRequest:
    try:
        return pb.CallRequest.FromString(encoded)
    except DecodeError:
        raise CallRefused(
            Code.INVALID_ARGUMENT, f"these {len(encoded)} bytes are not a valid CallRequest"
        ) from None


def _group(node: Node, first: type[Machine] | None, request: pb.CallRequest) -> tuple[GroupId, int]:
    """Return the group that a request is for, and its `RunningMachine.shards`. `first` is the class of group 0."""
    if request.machine and request.group:
        raise CallRefused(
            Code.INVALID_ARGUMENT, "a state machine has one group: give its name or its number, not both"
        )
    is_for_first = not request.method or (first is not None and has_method(first, request.method))
    if not request.machine and (request.group or is_for_first):
        return GroupId(request.group), 0
    try:
        machine = find_by_method(node, request.machine, request.method)
    except MachineNotReady as error:
        # A caller cannot tell UNAVAILABLE from a lost response, but released callers expect that code.
        code = Code.FAILED_PRECONDITION if request.HasField("json") else Code.UNAVAILABLE
        raise CallRefused(code, str(error)) from None
    except NoSuchMachine as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    return machine.group, machine.shards


def _methods(node: Node, name: str, permit: Permit | None) -> list[pb.MethodInfo]:
    """Describe the methods of the named state machine, or of all that the caller may read."""
    try:
        machines = [find_machine(node, name, lambda _: True, "")] if name else running_machines(node)
    except NoSuchMachine as error:
        code = Code.UNAVAILABLE if isinstance(error, MachineNotReady) else Code.INVALID_ARGUMENT
        raise CallRefused(code, str(error)) from None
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
                for method in machine_methods(machine.kind).values()
            ]
    return methods


def _body(machine: type[Machine] | None, request: pb.CallRequest) -> tuple[bool, bytes]:
    """Return whether the request is a query, and the encoded body of its call."""
    if not request.method:
        if not request.body:
            raise CallRefused(
                Code.INVALID_ARGUMENT, "the request names neither a method nor a body: give one"
            )
        return request.query, request.body
    if machine is None:
        raise CallRefused(
            Code.INVALID_ARGUMENT,
            "this node's state machine has no named methods: send an encoded body instead",
        )
    try:
        method = method_named(machine, request.method)
        if request.HasField("json"):
            return is_query(method), _json_body(method, request.json)
        return is_query(method), method.call.encode(
            *decode_arguments(method, request.arguments_json.encode())
        )
    except ArgumentsRefused as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    except Exception as error:  # noqa: BLE001 - values that cannot be encoded, and the user's own validation
        raise CallRefused(Code.INVALID_ARGUMENT, describe_error(error)) from None


def _json_body(method: Method[..., ..., Any], call: pb.JsonCall) -> bytes:
    try:
        arguments = (
            read_words(method, call.words) if call.words else read_arguments(method, call.arguments.encode())
        )
        return method.call.encode(*arguments)
    except (TypeError, ValueError) as error:
        raise ArgumentsRefused(f"{error}; the method is {signature_of(method)}") from None


def _command(request: pb.CallRequest, version: int, body: bytes, permit: Permit | None) -> Command:
    has_key = request.client_id >= FIRST_KEY_ID
    answered_below = request.answered_below if has_key else min(request.answered_below, request.sequence)
    command = Command(request.client_id, request.sequence, answered_below, _USER_MACHINE, version, body)
    return command if permit is None else permit.authenticate([command])[0]


async def _execute(node: Node, group: GroupId, command: Command) -> Result:
    refused = node.check(group, command)
    if refused is not None:
        return Result(Kind.FAILED, refused.body)
    results: Sequence[Result] = await future_of_callback(partial(node.submit, group, [command]))
    return results[0]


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


async def _query(node: Node, group: GroupId, level: Level, body: bytes) -> Result:
    refused: Result | None = await future_of_callback(partial(node.read, group, level))
    if refused is not None:
        return refused
    answer = node.query(group, _USER_MACHINE, body)
    return answer if isinstance(answer, Result) else await answer


async def _forward(
    node: Node, gateway: Gateway, group: GroupId, shards: int, call: Command | Level, body: bytes
) -> Forwarded:
    """Run a command, or a query at a level, on the holders of a placed group or of the call's shards."""
    if (kind := node.machines.class_of(group)) is None:
        raise CallRefused(Code.FAILED_PRECONDITION, f"this node does not run group {group}: ask another node")
    machine = RunningMachine(group, without_shard(name_of(node, group)), kind, shards=shards)
    try:
        groups = groups_of_call(node, machine, body, call if isinstance(call, Level) else None)
    except NotShardable as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    row = _row(call, body)
    if len(groups) == 1:
        return await gateway.run(groups[0], row)
    responses = await asyncio.gather(*(gateway.run(shard, row) for shard in groups))
    try:
        return Forwarded(
            merge_results(call_in(kind, body), body, [response.result for response in responses])
        )
    except Exception as error:  # noqa: BLE001 - user code: a retried call would stop one node after another
        return Forwarded(
            refusal(Kind.FAULT, f"the shards' results cannot be merged: {describe_error(error)}")
        )


def _row(call: Command | Level, body: bytes) -> Command | Query:
    return Query(call.promise, _USER_MACHINE, 1, body, call.bound or 0) if isinstance(call, Level) else call


async def _forward_to_all(
    gateway: Gateway, machine: type[Machine], first: GroupId, shards: int, call: Command | Level, body: bytes
) -> list[Result]:
    """Run a call without a shard key in every shard. `first` is the group of shard 0."""
    try:
        if shard_of(call_in(machine, body), body, shards) is not None:
            raise NotShardable("this call has a shard key, so it runs in one shard: do not ask all shards")
        if isinstance(call, Level):
            check_level_of_all_shards(call)
    except NotShardable as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    runs = (gateway.run(GroupId(first + shard), _row(call, body)) for shard in range(shards))
    return [response.result for response in await asyncio.gather(*runs)]


def _reply_of_all(
    machine: type[Machine], request: pb.CallRequest, results: Sequence[Result], *, query: bool
) -> pb.CallReply:
    """Return the list of all shards' results, or the first failure. A partly applied command is `OUTCOME_UNKNOWN`."""
    replies = [_reply(machine, request, result) for result in results]
    if not (failed := [shard for shard, reply in enumerate(replies) if reply.outcome != pb.OUTCOME_OK]):
        values = ",".join(reply.result_json for reply in replies)
        return pb.CallReply(outcome=pb.OUTCOME_OK, result_json=f"[{values}]")
    shard, first = failed[0], replies[failed[0]]
    if query or all(reply.outcome in (pb.OUTCOME_FAILED, pb.OUTCOME_ERROR) for reply in replies):
        first.reason = f"shard {shard}: {first.reason}"
        first.may_retry = results[shard].kind is Kind.FAILED
        return first
    reason = partial_command_reason(len(replies) - len(failed), len(replies), shard, first.reason)
    return pb.CallReply(outcome=pb.OUTCOME_UNKNOWN, reason=reason)


def _reply(machine: type[Machine] | None, request: pb.CallRequest, result: Result) -> pb.CallReply:
    method = method_named(machine, request.method) if request.method and machine is not None else None
    if result.kind in (Kind.OK, Kind.ERROR):
        if method is not None and request.HasField("json"):
            return _json_reply(method, result)
        outcome = pb.OUTCOME_OK if result.kind is Kind.OK else pb.OUTCOME_ERROR
        try:
            text = "" if method is None else result_json(method, result)
        except Exception as failure:  # noqa: BLE001 - user code: a retried call would stop one node after another
            reason = f"the result of {request.method} cannot be shown as JSON: {describe_error(failure)}"
            outcome = pb.OUTCOME_FAULT if result.kind is Kind.OK else outcome
            return pb.CallReply(outcome=outcome, reason=reason, body=result.body)
        return pb.CallReply(outcome=outcome, result_json=text, body=result.body)
    error = call_error("" if method is None else method.call.where, result)
    match error:
        case CallUnknown():
            outcome = pb.OUTCOME_UNKNOWN
        case CallFailed():
            outcome = pb.OUTCOME_FAILED
        case _:
            outcome = pb.OUTCOME_FAULT
    leader = f" (ask {error.refusal.leader})" if error.refusal.leader else ""
    return pb.CallReply(
        outcome=outcome, reason=f"{error.refusal.reason if method is None else error}{leader}"
    )


def _json_reply(method: Method[..., ..., Any], result: Result) -> pb.CallReply:
    """Return the reply with a value, or with a declared error's `type` and `fields`, in the JSON form."""
    try:
        if result.kind is Kind.OK:
            data = result_form(method).write(method.call.decode_result(result.body))
            return pb.CallReply(outcome=pb.OUTCOME_OK, result_json=msgspec.json.encode(data).decode())
        declared = method.call.decode_error(result.body)
        text = msgspec.json.encode(
            {"type": type(declared).__name__, "fields": error_fields(declared)}
        ).decode()
        return pb.CallReply(outcome=pb.OUTCOME_ERROR, result_json=text, reason=str(declared))
    except Exception as error:  # noqa: BLE001 - user code: a retried call would stop one node after another
        reason = (
            f"{method.call.where} ran, but its result does not match its annotation: {describe_error(error)}"
        )
        return pb.CallReply(outcome=pb.OUTCOME_FAULT, reason=reason)
