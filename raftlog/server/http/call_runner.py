"""Runs the call of an HTTP request: its authorization, deadline, level and idempotency key, and its typed errors.

The routes `/v1/METHOD` and the routes of front ends share this module, so they behave alike.
"""

import inspect
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Literal

import msgspec
from aiohttp import web

from raftlog.client.methods import Calls
from raftlog.machine.calls import (
    AnswerGone,
    BadCommand,
    CallError,
    CallFailed,
    CallUnknown,
    IdempotencyKeyReused,
    is_query,
)
from raftlog.machine.errors import MachineError
from raftlog.machine.json_calls import error_fields
from raftlog.machine.json_form import Form
from raftlog.machine.method import Method
from raftlog.machine.sharding import NoShardKey
from raftlog.server.access import AccessRole
from raftlog.server.http.access_guard import caller_of
from raftlog.server.http.routing import PERMIT, PREFIX, HttpRefused, TargetMachine, raise_if_denied
from raftlog.server.services.limits import ServiceLimits
from raftlog.transport.client.consistency import Level, LevelKind
from raftlog.util.event_loop import thread_if_large
from raftlog.util.text import describe_error
from raftlog.util.units import parse_duration

MAX_DEADLINE = 60.0
"""The max `timeout` of a call, in seconds."""
CALL_PARAMETERS = ("timeout", "level")
"""The URL parameters that every call takes."""
IDEMPOTENCY_KEY = "Idempotency-Key"
MAX_IDEMPOTENCY_KEY = 255
INDEX_HEADER = "Raftlog-Index"
ALL_SHARDS = "/v1/all-shards/"
_MAX_CALL_BYTES = ServiceLimits().command_bytes
_CATCH_UP_SECONDS = 0.25
_QUOTED = re.compile(r'"((?:[^"\\]|\\["\\])*)"')


async def run_call(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], arguments: Sequence[object]
) -> Any:
    """Authorize and run a call with the request's options, and return its result.

    Raises:
        MachineError: the state machine raised this declared error.
        HttpRefused: the call has no result for any other reason.
    """
    try:
        calls, body = call_options(request, machine), method.call.encode(*arguments)
        route_call(request, machine, method, body)
    except (TypeError, ValueError) as error:
        raise HttpRefused(400, str(error)) from None
    if (size := len(body)) > _MAX_CALL_BYTES:
        reason = f"the call has {size:,} bytes, and the limit is {_MAX_CALL_BYTES:,}: send less at once"
        raise HttpRefused(413, reason, fields={"size": size, "limit": _MAX_CALL_BYTES})
    authorize_call(request, machine, method, arguments)
    applied: Literal["yes", "no"] = "no" if is_query(method) else "yes"
    try:
        level = level_of(request)
        if (
            is_query(method)
            and level.promise is LevelKind.AT_LEAST
            and (level.bound or 0) > machine.reflected
        ):
            return await _read_ahead(machine, calls, level.bound or 0, method, arguments)
        return await calls.call(method, *arguments)
    except (MachineError, HttpRefused):
        raise
    except CallError as error:
        raise _call_error(error, applied, has_key=IDEMPOTENCY_KEY in request.headers) from None
    except Exception as error:  # noqa: BLE001 - decoding a result runs the user's code, which must not stop the node
        raise HttpRefused(
            500, describe_error(error), applied="no" if applied == "no" else "unknown"
        ) from None


def route_call(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], body: bytes
) -> None:
    """Find the shard of an encoded call if the state machine is sharded. Raises ValueError if there is none."""
    if machine.locate is not None:
        try:
            machine.called = machine.locate(body, level_of(request) if is_query(method) else None)
        except NoShardKey as error:
            raise NoShardKey(f"{error} with POST {PREFIX}{machine.name}{ALL_SHARDS}{method.name}") from None


def call_options(request: web.Request, machine: TargetMachine) -> Calls:
    """Return the state machine's client with the request's deadline, level and idempotency key.

    Raises:
        ValueError: an option is invalid.
    """
    seconds = parse_duration(request.query.get("timeout", "10"))
    if not 0 < seconds <= MAX_DEADLINE:
        raise ValueError(f"timeout is {seconds:g}: give seconds, up to {MAX_DEADLINE:g}")
    level = level_of(request)
    return machine.client.options(deadline=seconds, level=level, idempotency_key=_idempotency_key(request))


def authorize_call(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], arguments: Sequence[object]
) -> None:
    """Raise `HttpRefused` unless the caller has the role for the state machine or for the parts it touches."""
    permit, role = request[PERMIT], role_for(method)
    if permit.why_denied(role) is not None:
        raise_if_denied(
            permit.why_call_denied(role, machine.name, machine.kind, method.call.encode(*arguments))
        )


def role_for(method: Method[..., ..., Any]) -> AccessRole:
    """Return the role that a method requires."""
    return AccessRole.READ if is_query(method) else AccessRole.WRITE


def declared_error(error: MachineError, machine: TargetMachine) -> HttpRefused:
    """Return the response for a declared error: status 409, with the class name as its type."""
    try:
        fields, message = error_fields(error), str(error)
        # Without a message of its own, an error prints as its class and fields. Its docstring says more.
        if message == repr(error) and not (about := inspect.getdoc(error) or "").startswith(
            type(error).__name__
        ):
            message = f"{message}: {about.partition(chr(10))[0]}"
    except Exception as failure:  # noqa: BLE001 - user code: a retried request would stop one node after another
        return HttpRefused(500, f"{type(error).__name__} cannot be shown: {describe_error(failure)}")
    headers = {INDEX_HEADER: str(machine.reflected)}
    return HttpRefused(409, message, type=type(error).__name__, fields=fields, headers=headers)


async def form_response(machine: TargetMachine, form: Form, value: object, *, wrap: str = "") -> web.Response:
    """Return a response with a call's result in the JSON form; with `wrap`, as an object with that one field."""
    headers = {INDEX_HEADER: str(machine.reflected)}
    return web.Response(
        body=await encode_form(form, value, wrap), content_type="application/json", headers=headers
    )


async def encode_form(form: Form, value: object, wrap: str = "") -> bytes:
    """Return the body of a `form_response`. Raises HttpRefused if the value does not match the form."""

    def encode() -> bytes:
        data = form.write(value)
        return msgspec.json.encode({wrap: data} if wrap else data) + b"\n"

    try:
        return await thread_if_large(len(msgspec.msgpack.encode(value)), encode)
    except Exception as error:  # noqa: BLE001 - the user's classes may hold other values than they declare
        reason = f"the call ran, but its result does not match its annotation: {describe_error(error)}"
        raise HttpRefused(500, reason, applied="unknown") from None


async def _read_ahead(
    machine: TargetMachine,
    calls: Calls,
    index: int,
    query: Method[..., ..., Any],
    arguments: Sequence[object],
) -> Any:
    """Run a query at an index that this node may not have reached, and reject an index that no node has reached."""
    patience = min(_CATCH_UP_SECONDS, calls.deadline / 2)
    with suppress(CallFailed):
        return await calls.options(deadline=patience).call(query, *arguments)
    # A linearizable read is at least as recent as every index that a response has had.
    result = await calls.options(deadline=calls.deadline - patience, level=Level.LINEARIZABLE).call(
        query, *arguments
    )
    if machine.reflected < index:
        reason = f"the log of {machine.name} has no index {index}: pass one of its {INDEX_HEADER} headers"
        raise HttpRefused(400, reason, fields={"path": "level"})
    return result


def level_of(request: web.Request) -> Level:
    """Return the request's read level. Raises ValueError if it is invalid."""
    return Level.parse(request.query.get("level", "linearizable"))


def _call_error(error: CallError, applied: Literal["yes", "no"], *, has_key: bool) -> HttpRefused:
    match error:
        case IdempotencyKeyReused():
            return HttpRefused(422, str(error))
        case BadCommand() if not error.refusal.retry_after:
            return HttpRefused(400, str(error))
        case CallFailed():
            return HttpRefused(503, str(error))
        case AnswerGone() if has_key:  # a retry would only get this response again
            reason = f"{error.method}: the command with this idempotency key ran, but its result is no longer stored"
            return HttpRefused(410, reason, applied="unknown")
        case CallUnknown():
            return HttpRefused(504, str(error), applied="unknown")
        case _:
            return HttpRefused(500, str(error), applied=applied)


def _idempotency_key(request: web.Request) -> str | None:
    """Return the request's idempotency key, prefixed with its caller, as all requests share the node's client."""
    if not (values := request.headers.getall(IDEMPOTENCY_KEY, [])):
        return None
    if len(set(values)) > 1:
        raise ValueError(f"the request has several {IDEMPOTENCY_KEY} headers: send one")
    key = values[0].strip()
    if quoted := _QUOTED.fullmatch(key):
        key = re.sub(r"\\(.)", r"\1", quoted[1])
    if not 1 <= len(key) <= MAX_IDEMPOTENCY_KEY:
        raise ValueError(
            f"{IDEMPOTENCY_KEY} has {len(key)} characters: give 1 to {MAX_IDEMPOTENCY_KEY}, such as a UUID"
        )
    return f"{caller_of(request).owner:x} {key}"
