"""The routes that call a state machine's method: `POST /v1/METHOD`, and the older `POST /call/METHOD`."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

from raftlog.machine.calls import (
    CallError,
    CallFailed,
    CallUnknown,
    IdempotencyKeyReused,
    decode_arguments,
    fields_of,
    plain_value,
)
from raftlog.machine.errors import MachineError
from raftlog.machine.json_calls import read_arguments, result_form
from raftlog.machine.json_form import BadJson
from raftlog.machine.method import Method
from raftlog.machine.sharding import partial_command_reason, shard_of
from raftlog.machine.state_machine import StateMachine
from raftlog.server.access import AccessRole
from raftlog.server.http.call_runner import (
    ALL_SHARDS,
    CALL_PARAMETERS,
    IDEMPOTENCY_KEY,
    INDEX_HEADER,
    authorize_call,
    call_options,
    declared_error,
    encode_form,
    form_response,
    level_of,
    role_for,
    route_call,
    run_call,
)
from raftlog.server.http.call_runner import MAX_DEADLINE as MAX_DEADLINE
from raftlog.server.http.routing import (
    PERMIT,
    HttpMachines,
    HttpRefused,
    Route,
    TargetMachine,
    check_query,
    json_response,
    raise_if_denied,
    with_named_variant,
)
from raftlog.server.services.routing import check_level_of_all_shards, has_method, methods_of
from raftlog.util.event_loop import thread_if_large
from raftlog.util.text import describe_error


def v1_call_routes(machines: HttpMachines) -> Sequence[Route]:
    """Return the routes `POST /v1/METHOD`, which take arguments by name and respond with `{"result": ...}`.

    Values are in the form of `raftlog.machine.json_form`, and errors are typed. `POST /v1/all-shards/METHOD` runs a
    call in each shard, and its result is the list of their results.
    """

    async def handle(request: web.Request, *, all_shards: bool = False) -> web.Response:
        name, content = request.match_info["name"], await request.read()
        machine = machines.find(request, lambda kind: has_method(kind, name), f"the method {name}")
        raise_if_denied(request[PERMIT].why_denied_within(AccessRole.READ, machine.name))
        method = _method(machine.kind, name)
        raise_if_denied(request[PERMIT].why_denied_within(role_for(method), machine.name))
        check_query(request, CALL_PARAMETERS)
        try:
            arguments = await thread_if_large(len(content), lambda: read_arguments(method, content))
        except BadJson as error:
            raise HttpRefused(400, f"{method.call.where}: {error}", fields={"path": error.path}) from None
        if all_shards:
            return await _call_all_shards(request, machine, method, arguments)
        try:
            value = await run_call(request, machine, method, arguments)
        except MachineError as error:
            raise declared_error(error, machine) from None
        return await form_response(machine, result_form(method), value, wrap="result")

    route = Route("POST", r"/v1/{name:[\s\S]*}", AccessRole.READ, handle, takes_limited_roles=True)
    of_all_shards = replace(route, path=ALL_SHARDS + "{name}", handler=partial(handle, all_shards=True))
    return (*with_named_variant(of_all_shards), *with_named_variant(route))


async def _call_all_shards(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], arguments: Sequence[object]
) -> web.Response:
    """Run a call in every shard. Unless all succeed, respond with an error that has each shard's own response."""
    if not machine.shards:
        raise HttpRefused(400, f"{machine.name} has no shards: call /v1/{method.name}")
    try:
        if shard_of(method.call, method.call.encode(*arguments), machine.shards) is not None:
            raise ValueError(f"this call has a shard key, so it runs in one shard: call /v1/{method.name}")
        check_level_of_all_shards(level_of(request))
    except (TypeError, ValueError) as error:
        raise HttpRefused(400, str(error)) from None
    authorize_call(request, machine, method, arguments)

    async def call(shard: TargetMachine) -> msgspec.Raw | HttpRefused:
        try:
            value = await run_call(request, shard, method, arguments)
            return msgspec.Raw((await encode_form(result_form(method), value)).rstrip())
        except MachineError as error:
            return declared_error(error, shard)
        except HttpRefused as error:
            return error

    results = await asyncio.gather(*(call(machine.shard(number)) for number in range(machine.shards)))
    if not (failures := {at: result for at, result in enumerate(results) if isinstance(result, HttpRefused)}):
        return json_response({"result": results})
    number, first = next(iter(failures.items()))
    reason = (
        f"{len(failures)} of {machine.shards} shards have no result; {machine.shard(number).name}: {first}"
    )
    shards = [
        failures[at].body if at in failures else {"result": result} for at, result in enumerate(results)
    ]
    if method.call.is_query or all(shard.get("applied") == "no" for shard in shards):
        raise HttpRefused(first.status, reason, type=first.type, fields={**first.fields, "shards": shards})
    reason = partial_command_reason(machine.shards - len(failures), machine.shards, number, str(first))
    raise HttpRefused(504, reason, fields={"shards": shards}, applied="unknown")


def call_routes(machines: HttpMachines) -> Sequence[Route]:
    """Return the routes `POST /call/METHOD`, in whose JSON bytes are base64 and some objects are arrays.

    The response status gives the outcome:

    - 200: success; the body is the result.
    - 409: the state machine raised a declared error, and nothing changed.
    - 400, 503: the call certainly had no effect.
    - 500: the state machine failed while running the call.
    - 504: the outcome is unknown.

    The node sends each request through its own client session, so a request is applied at most once. A request that
    the caller repeats is a new command, unless it has an `Idempotency-Key`. The level `own-writes` covers only
    calls made through this node. The header `Raftlog-Index` is an index in the called state machine's log.
    """

    async def handle(request: web.Request) -> web.Response:
        name, content = request.match_info["name"], await request.read()
        machine = machines.find(request, lambda kind: has_method(kind, name), f"the method {name}")
        return await _call(request, machine, _method(machine.kind, name), content)

    return with_named_variant(
        Route("POST", "/call/{name}", AccessRole.READ, handle, takes_limited_roles=True)
    )


def _method(kind: type[StateMachine], name: str) -> Method[..., ..., Any]:
    methods = methods_of(kind)
    if name in methods:
        return methods[name]
    known = ", ".join(dict.fromkeys(method.name for method in methods.values())) or "none"
    raise HttpRefused(404, f"{kind.name} has no method {name}; it has: {known}")


async def _call(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], content: bytes
) -> web.Response:
    raise_if_denied(request[PERMIT].why_denied_within(role_for(method), machine.name))
    try:
        arguments = decode_arguments(method, content)
        # JSON holds values that a call cannot, such as integers beyond 64 bits.
        route_call(request, machine, method, method.call.encode(*arguments))
        options = call_options(request, machine)
    except (TypeError, ValueError) as error:
        return _error_response(400, "failed", str(error))
    except Exception as error:  # noqa: BLE001 - the user's classes validate themselves, with any exception
        return _error_response(400, "failed", f"{method.call.where}: {describe_error(error)}")
    authorize_call(request, machine, method, arguments)
    try:
        value = await options.call(method, *arguments)
    except MachineError as error:
        return _declared_error_response(error)
    except IdempotencyKeyReused as error:
        return _error_response(422, "failed", str(error))
    except CallFailed as error:
        response = _error_response(503, "failed", str(error))
        if IDEMPOTENCY_KEY in request.headers:
            response.headers["Retry-After"] = "1"
        return response
    except CallUnknown as error:
        return _error_response(504, "unknown", str(error))
    except CallError as error:
        return _error_response(500, "fault", str(error))
    except Exception as error:  # noqa: BLE001 - decoding a result runs the user's code, which must not stop the node
        return _error_response(500, "fault", describe_error(error))
    try:
        response = json_response(plain_value(method, value))
    except Exception as error:  # noqa: BLE001 - such as a dict whose keys are tuples
        return _error_response(
            500, "fault", f"the call ran, but /call/ cannot show its result; use /v1/: {error}"
        )
    response.headers[INDEX_HEADER] = str(machine.reflected)
    return response


def _declared_error_response(error: MachineError) -> web.Response:
    name = type(error).__name__
    try:
        return _error_response(409, "error", name, fields=fields_of(error))
    except Exception:  # noqa: BLE001 - only /v1/ can show some fields, such as a dict whose keys are tuples
        return _error_response(409, "error", name)


def _error_response(status: int, outcome: str, error: str, **more: object) -> web.Response:
    return json_response({"outcome": outcome, "error": error, **more}, status)
