"""Passes the call of an HTTP request to the dispatcher, with the request's deadline, level and idempotency key.

Every route that calls a state machine uses this module, so they all behave alike.
"""

import inspect
import re
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec
from aiohttp import web

from raftlog.client.client import reflected_for
from raftlog.client.methods import run_encoded
from raftlog.core.ids import GroupId, Index
from raftlog.machine.as_json.json_calls import error_fields, result_form, result_transcoder
from raftlog.machine.as_json.json_form import Form
from raftlog.machine.builtin.idempotency import key_alias
from raftlog.machine.call_errors import CallError
from raftlog.machine.calls import decode_result, is_query
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Call, Method
from raftlog.machine.result import Kind, Result
from raftlog.machine.routing.sharding import NoShardKey
from raftlog.machine.values.serialization import approximate_size
from raftlog.server.http.routing import PERMIT, PREFIX, HttpRefused, TargetMachine
from raftlog.server.services.dispatcher import Request, Response
from raftlog.server.services.failures import (
    CALL_FAILURES,
    Applied,
    CallFailure,
    FailureKind,
    classify,
    user_code,
)
from raftlog.server.services.routing import stable_name_of
from raftlog.transport.client.consistency import Level, LevelKind
from raftlog.util.event_loop import thread_if_large
from raftlog.util.units import parse_duration

MAX_DEADLINE = 60.0
"""The max `timeout` of a call, in seconds."""
CALL_PARAMETERS = ("timeout", "level")
"""The URL parameters that every call takes."""
IDEMPOTENCY_KEY = "Idempotency-Key"
MAX_IDEMPOTENCY_KEY = 255
INDEX_HEADER = "Raftlog-Index"
ALL_SHARDS = "/v1/all-shards/"
_DEFAULT_DEADLINE = 10.0
_CATCH_UP_SECONDS = 0.25
_QUOTED = re.compile(r'"((?:[^"\\]|\\["\\])*)"')


class CallOptions(NamedTuple):
    """The options of a request's call."""

    deadline: float
    """The timeout, in seconds."""
    level: Level = Level.LINEARIZABLE
    key: str = ""
    """The idempotency key; empty if there is none."""

    @classmethod
    def of(
        cls, request: web.Request, deadline: float | None = None, level: Level | None = None
    ) -> CallOptions:
        """Read a request's options, except for those that are given. Raises `CallFailure` if one is invalid."""
        try:
            query = request.query
            if deadline is None:
                deadline = parse_duration(query["timeout"]) if "timeout" in query else _DEFAULT_DEADLINE
            if not 0 < deadline <= MAX_DEADLINE:
                raise ValueError(f"timeout is {deadline:g}: give seconds, up to {MAX_DEADLINE:g}")
            level = level or (Level.parse(query["level"]) if "level" in query else Level.LINEARIZABLE)
            return cls(
                deadline, level, _idempotency_key(request) if IDEMPOTENCY_KEY in request.headers else ""
            )
        except ValueError as error:
            raise CallFailure(FailureKind.INVALID, str(error)) from None


class _CommandKeys:
    """Gives each command of one request its own idempotency key. With one key, equal commands would run only once."""

    def __init__(self) -> None:
        self._count = 0
        self.unfinished: dict[bytes, str] = {}
        """The keys of the commands that got no result, by body. The handler's retry of such a command keeps its key."""

    def take(self, key: str, body: bytes) -> str:
        if body in self.unfinished:
            return self.unfinished.pop(body)
        self._count += 1
        return key if self._count == 1 else f"{key}\n{self._count}"  # no header has a line break


_COMMAND_KEYS: web.RequestKey[_CommandKeys] = web.RequestKey("command keys")


async def dispatch(
    request: web.Request,
    machine: TargetMachine,
    options: CallOptions,
    method: Method[..., ..., Any],
    arguments: Sequence[object],
) -> Any:
    """Run a call for the request's sender, and return its result.

    Raises:
        MachineError: the state machine raised this declared error.
        One of the `CALL_FAILURES`: the call has no result for any other reason.
    """
    return value_of(method, await encoded_result(request, machine, options, method, arguments))


async def encoded_result(
    request: web.Request,
    machine: TargetMachine,
    options: CallOptions,
    method: Method[..., ..., Any],
    arguments: Sequence[object],
) -> Result:
    """Run a call like `dispatch`, but do not decode its result. Raises one of the `CALL_FAILURES` if it is rejected."""
    call = request_of(request, machine, options, method, arguments)
    execute = partial(_run_in_session, request, machine, options, method.call)
    keys = request.setdefault(_COMMAND_KEYS, _CommandKeys()) if call.key and call.level is None else None
    if keys is not None:
        call = msgspec.structs.replace(call, key=keys.take(call.key, call.body))
    result = None
    try:
        result, machine.shard_index = await machine.dispatcher.run(call, execute)
    finally:
        if keys is not None and (result is None or result.kind in (Kind.FAILED, Kind.UNKNOWN)):
            keys.unfinished[call.body] = call.key
    return result


async def dispatch_to_all_shards(
    request: web.Request,
    machine: TargetMachine,
    options: CallOptions,
    method: Method[..., ..., Any],
    arguments: Sequence[object],
) -> list[Result]:
    """Run a call in every shard, and return their results. Raises one of the `CALL_FAILURES` if it is rejected."""
    call = request_of(request, machine, options, method, arguments)
    execute = partial(_run_in_session, request, machine, options, method.call)
    return [response.result for response in await machine.dispatcher.run_in_all_shards(call, execute)]


async def run_call(
    request: web.Request,
    machine: TargetMachine,
    method: Method[..., ..., Any],
    arguments: Sequence[object],
    *,
    deadline: float | None = None,
    level: Level | None = None,
) -> Any:
    """Dispatch a call with the request's options, unless `deadline` or `level` replaces one, and return its result.

    Raises:
        MachineError: the state machine raised this declared error.
        HttpRefused: the call has no result for any other reason.
    """
    try:
        return await dispatch(request, machine, CallOptions.of(request, deadline, level), method, arguments)
    except CALL_FAILURES as error:
        raise HttpRefused.of(failure_of(request, machine, method, error)) from None


def failure_of(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], error: Exception
) -> CallFailure:
    """Classify one of the `CALL_FAILURES` of a request's call."""
    if isinstance(error, NoShardKey):
        error = NoShardKey(f"{error} with POST {PREFIX}{machine.name}{ALL_SHARDS}{method.name}")
    return classify(
        error, is_query=is_query(method), has_key=IDEMPOTENCY_KEY in request.headers, machine=machine.kind
    )


def value_of(method: Method[..., ..., Any], result: Result) -> Any:
    """Decode a result like `decode_result`, but raise `CallFailure` if the user's classes fail to."""
    applied: Applied = "no" if is_query(method) or result.kind is Kind.ERROR else "unknown"
    with user_code(
        FailureKind.FAULT, "its result cannot be decoded", applied, passes=(MachineError, CallError)
    ):
        return decode_result(method, result)


def reject_preconditions(request: web.Request) -> None:
    """Raise `HttpRefused` if a request has a condition that its route would ignore, and so write unconditionally."""
    for header in ("If-Match", "If-None-Match"):
        if header in request.headers:
            reason = (
                f"this route has no ETags and cannot honour {header}: make the condition part of the command"
            )
            raise HttpRefused(400, reason, fields={"path": header})


def declared_error(error: MachineError, machine: TargetMachine) -> HttpRefused:
    """Return the response for a declared error: status 409, with the class name as its type."""
    name = type(error).__name__
    try:
        with user_code(FailureKind.FAULT, f"{name} cannot be shown"):
            fields, message = error_fields(error), str(error)
            # Without a message of its own, an error prints as its class and fields. Its docstring says more.
            if message == repr(error) and not (about := inspect.getdoc(error) or "").startswith(name):
                message = f"{message}: {about.partition(chr(10))[0]}"
    except CallFailure as failure:
        return HttpRefused.of(failure)
    return HttpRefused(409, message, type=name, fields=fields, headers={INDEX_HEADER: str(machine.reflected)})


def indexed_response(body: bytes, index: Index) -> web.Response:
    """Return a response with a JSON body that reflects the log up to `index`."""
    return web.Response(body=body, content_type="application/json", headers={INDEX_HEADER: str(index)})


async def form_response(machine: TargetMachine, form: Form, value: object) -> web.Response:
    """Return a response with a value in the JSON form. Raises `CallFailure` if the value does not match the form."""
    index = machine.reflected
    body = await thread_if_large(approximate_size(value), partial(_encode_form, form, value))
    return indexed_response(body + b"\n", index)


def result_json(method: Method[..., ..., Any], result: Result) -> Awaitable[bytes]:
    """Convert an encoded result to its JSON form. Raises like `value_of` and `form_response`."""

    def convert() -> bytes:
        content = result_transcoder(method)(result.body) if result.kind is Kind.OK else None
        return content or _encode_form(result_form(method), value_of(method, result))

    return thread_if_large(len(result.body), convert)


def _encode_form(form: Form, value: object) -> bytes:
    with user_code(
        FailureKind.FAULT, "the call ran, but its result does not match its annotation", "unknown"
    ):
        return msgspec.json.encode(form.write(value))


def request_of(
    request: web.Request,
    machine: TargetMachine,
    options: CallOptions,
    method: Method[..., ..., Any],
    arguments: Sequence[object],
) -> Request:
    """Encode a call for the request's sender. Raises CallFailure."""
    try:
        body = machine.dispatcher.for_level(method.call, method.call.encode_decoded(*arguments))
    except (
        TypeError,
        ValueError,
    ) as error:  # JSON holds values that a call cannot, such as integers beyond 64 bits
        raise CallFailure(FailureKind.INVALID, str(error)) from None
    level = options.level if is_query(method) else None
    permit = request[PERMIT]
    client = permit.caller.describe_at(f"{request.remote} (HTTP)")
    return Request(
        machine=machine.running, body=body, level=level, permit=permit, key=options.key, client=client
    )


async def _run_in_session(
    request: web.Request,
    machine: TargetMachine,
    options: CallOptions,
    method: Call,
    group: GroupId,
    call: Request,
) -> Response:
    """Run a call through the node's own client, which retries in its session until the deadline."""
    name = stable_name_of(machine.dispatcher.node, group) or machine.name
    client, level = machine.shared_client, call.level
    reflected = partial(reflected_for, client, name, method, call.body)
    if machine.is_placed and level == Level.OWN_WRITES:
        if (earlier := reflected_for(machine.local_client, name, method, call.body)) > reflected():
            level = Level.at_least(earlier)
    key = alias = None
    if call.key:
        # All requests share the client, so a key includes its caller. The alias is what other entrances call that key.
        permit = request[PERMIT]
        key, alias = f"{permit.caller.owner:x} {call.key}", key_alias(call.key, permit.sender)

    def run(deadline: float, level: Level | None) -> Awaitable[Result]:
        running = run_encoded(
            client, name, method, call.body, deadline, level, key=key, key_alias=alias, is_probe=call.is_probe
        )
        return running if level is None else machine.waiting_queries.run(request, running)

    index = level.bound if level is not None and level.promise is LevelKind.AT_LEAST else None
    if not index or index <= reflected():
        return Response(await run(options.deadline, level), reflected())
    # This node may not have reached the index yet, or no node has.
    patience = min(_CATCH_UP_SECONDS, options.deadline / 2)
    if (result := await run(patience, level)).kind is Kind.FAILED:
        # A linearizable read is at least as recent as every index that a response has had.
        result = await run(options.deadline - patience, Level.LINEARIZABLE)
        if result.kind is Kind.OK and reflected() < index:
            reason = f"the log of {machine.name} has no index {index}: pass one of its {INDEX_HEADER} headers"
            raise CallFailure(FailureKind.INVALID, reason, fields={"path": "level"})
    return Response(result, reflected())


def _idempotency_key(request: web.Request) -> str:
    values = request.headers.getall(IDEMPOTENCY_KEY)
    if len(set(values)) > 1:
        raise ValueError(f"the request has several {IDEMPOTENCY_KEY} headers: send one")
    key = values[0].strip()
    if quoted := _QUOTED.fullmatch(key):
        key = re.sub(r"\\(.)", r"\1", quoted[1])
    if not 1 <= len(key) <= MAX_IDEMPOTENCY_KEY:
        raise ValueError(
            f"{IDEMPOTENCY_KEY} has {len(key)} characters: give 1 to {MAX_IDEMPOTENCY_KEY}, such as a UUID"
        )
    return key
