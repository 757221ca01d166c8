"""The routes that call a state machine's method: `POST /v1/METHOD` and `POST /v1/all-shards/METHOD`."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

from raftlog.core.topology import shard_name
from raftlog.machine.as_json.json_calls import read_arguments
from raftlog.machine.as_json.json_form import BadJson
from raftlog.machine.calls import is_query
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method
from raftlog.machine.result import Result
from raftlog.server.access import AccessRole
from raftlog.server.http.call_runner import (
    ALL_SHARDS,
    CALL_PARAMETERS,
    CallOptions,
    declared_error,
    dispatch_to_all_shards,
    encoded_result,
    failure_of,
    indexed_response,
    reject_preconditions,
    result_json,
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
from raftlog.server.services.failures import (
    CALL_FAILURES,
    CallFailure,
    FailureKind,
    partial_failure,
    user_code,
)
from raftlog.server.services.json_arguments import read_json, reject_unless_in_force
from raftlog.server.services.routing import match_method, methods_of


def call_routes(machines: HttpMachines) -> Sequence[Route]:
    """Return the routes `POST /v1/METHOD`, which take arguments by name and respond with `{"result": ...}`.

    Values are in the form of `raftlog.machine.as_json.json_form`. `POST /v1/all-shards/METHOD` runs a
    call in each shard, and its result is the list of their results.
    """

    async def handle(request: web.Request, *, all_shards: bool = False) -> web.Response:
        content = await request.read()
        machine, method = find_method(request, machines)
        check_query(request, CALL_PARAMETERS)
        try:
            with user_code(FailureKind.INVALID, method.call.where, passes=(BadJson,)):
                arguments = await read_json(
                    machine.dispatcher.node,
                    machine.running,
                    method.call,
                    content,
                    partial(read_arguments, method),
                )
        except BadJson as error:
            raise HttpRefused(400, f"{method.call.where}: {error}", fields={"path": error.path}) from None
        if all_shards:
            return await _call_all_shards(request, machine, method, arguments)
        try:
            result = await encoded_result(request, machine, CallOptions.of(request), method, arguments)
            body = await result_json(method, result)
        except MachineError as error:
            raise declared_error(error, machine) from None
        except CALL_FAILURES as error:
            raise HttpRefused.of(failure_of(request, machine, method, error)) from None
        return indexed_response(b'{"result":%b}\n' % body, machine.shard_index)

    route = Route("POST", r"/v1/{name:[\s\S]*}", AccessRole.READ, handle, takes_limited_roles=True)
    of_all_shards = replace(route, path=ALL_SHARDS + "{name}", handler=partial(handle, all_shards=True))
    return (*with_named_variant(of_all_shards), *with_named_variant(route))


async def _call_all_shards(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], arguments: Sequence[object]
) -> web.Response:
    """Run a call in every shard. Unless all succeed, respond with an error that has each shard's own response."""
    options = CallOptions.of(request)

    async def render(result: Result) -> msgspec.Raw | HttpRefused:
        try:
            return msgspec.Raw(await result_json(method, result))
        except MachineError as error:
            return declared_error(error, machine)
        except CALL_FAILURES as error:
            return HttpRefused.of(failure_of(request, machine, method, error))

    responses = await dispatch_to_all_shards(request, machine, options, method, arguments)
    results = [await render(result) for result in responses]
    if not (failures := {at: result for at, result in enumerate(results) if isinstance(result, HttpRefused)}):
        return json_response({"result": results})
    shards = [
        failures[at].body if at in failures else {"result": result} for at, result in enumerate(results)
    ]
    effects = {at: (str(failure), failure.applied) for at, failure in failures.items()}
    if not is_query(method) and (unknown := partial_failure(effects, len(results))) is not None:
        raise HttpRefused(504, str(unknown), fields={"shards": shards}, applied="unknown")
    number, first = next(iter(failures.items()))
    reason = f"{len(failures)} of {len(results)} shards have no result; {shard_name(machine.name, number)}: {first}"
    raise HttpRefused(first.status, reason, type=first.type, fields={**first.fields, "shards": shards})


def find_method(request: web.Request, machines: HttpMachines) -> tuple[TargetMachine, Method[..., ..., Any]]:
    """Return a request's state machine and method. Callers without any such role learn nothing of the methods."""
    name = request.match_info["name"]
    machine = machines.find(request, partial(match_method, name), f"the method {name}")
    permit = request[PERMIT]
    raise_if_denied(permit.why_denied_within(AccessRole.READ, machine.name))
    if (method := (methods := methods_of(machine.kind)).get(name)) is None:
        known = ", ".join(dict.fromkeys(method.name for method in methods.values())) or "none"
        problem = f"{machine.kind.name} has no method {name}; it has: {known}"
        try:
            reject_unless_in_force(machine.dispatcher.node, machine.running, name, None, problem)
        except CallFailure as failure:
            raise HttpRefused.of(failure) from None
        raise HttpRefused(404, problem)
    if not is_query(method):
        raise_if_denied(permit.why_denied_within(AccessRole.WRITE, machine.name))
        reject_preconditions(request)
    return machine, method
