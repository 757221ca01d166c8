"""Generates an OpenAPI 3.1 document from the annotations and docstrings of state machines' methods.

`/v1/openapi.json` lists each method once. `/openapi.json` also has the older routes `/call/METHOD`, from which
released clients are generated. The console builds its forms from the description of those routes.
"""

import inspect
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache, partial
from typing import Any

import msgspec
from aiohttp import web

from raftlog.machine.directory import sole_match
from raftlog.machine.errors import MachineError
from raftlog.machine.json_form import Components
from raftlog.machine.method import Method
from raftlog.machine.older_json import named_arguments, older_schema_type
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, public_methods
from raftlog.server.access import AccessRole
from raftlog.server.http.call_runner import MAX_DEADLINE
from raftlog.server.http.front_end import match_route, typed_routes
from raftlog.server.http.openapi_v1 import documented_path, typed_paths
from raftlog.server.http.routing import (
    PERMIT,
    PREFIX,
    HttpMachines,
    HttpRefused,
    Route,
    json_response,
    machine_named_in,
    raise_if_denied,
    with_named_variant,
)
from raftlog.server.services.routing import (
    Match,
    RunningMachine,
    match_events,
    match_method,
    methods_of,
)
from raftlog.util.text import describe_error
from raftlog.util.version import __version__

_PROBLEM = {
    "type": "object",
    "required": ["error"],
    "properties": {
        "outcome": {"enum": ["error", "failed", "fault", "unknown"]},
        "error": {"type": "string", "description": "A declared error's name, or a sentence."},
        "fields": {"type": "object", "description": "The fields of a declared error."},
    },
}
_STATUSES = {
    "400": "The call had no effect: the arguments are invalid.",
    "401": "The call had no effect: present a token or a certificate.",
    "403": "The call had no effect: the caller lacks the role.",
    "409": "The state machine rejected the call with a declared error; nothing was changed.",
    "422": "The call had no effect: its Idempotency-Key was used for a different command.",
    "500": "The call ran, and the state machine failed while running it.",
    "503": "The call certainly had no effect, and is safe to retry.",
    "504": "The call may have been applied, or may still be: read the state before you retry.",
}


def openapi_routes(first: type[StateMachine], machines: HttpMachines, *, v1: bool = False) -> Sequence[Route]:
    """Return the routes of `/openapi.json`, which describes the named state machine or all that the caller may read.

    With `v1` the route is `/v1/openapi.json`, which omits the routes under `/call`.

    Calls of `first`, the class of group 0, appear under `/v1` and `/call`; the others' under `/machines/NAME`. So
    do those calls of `first` that need a name because another state machine has them too.
    """

    async def show(request: web.Request) -> web.Response:
        permit = request[PERMIT]
        sharded = frozenset(machine.name for machine in machines.running if machine.shards)
        if machine_named_in(request):
            machine = machines.find(request)
            raise_if_denied(permit.why_denied_within(AccessRole.READ, machine.name))
            return json_response(merged_document(((machine.kind, machine.name),), sharded, v1=v1))
        if not (running := machines.running):
            return json_response(merged_document(((first, ""),), v1=v1))
        allowed = (
            machine for machine in running if permit.why_denied_within(AccessRole.READ, machine.name) is None
        )
        if running[0].is_first and running[0].shards:
            sharded |= {""}
        document = merged_document(
            tuple((machine.kind, "" if machine.is_first else machine.name) for machine in allowed),
            sharded,
            v1=v1,
        )
        return json_response({**document, "paths": _with_required_names(document["paths"], running)})

    path = "/v1/openapi.json" if v1 else "/openapi.json"
    return with_named_variant(Route("GET", path, AccessRole.READ, show, takes_limited_roles=True))


def _with_required_names(
    paths: Mapping[str, Mapping[str, Any]], running: Sequence[RunningMachine]
) -> dict[str, dict[str, Any]]:
    """Move the operations of the first state machine under its name, where a request without the name is ambiguous."""
    first = running[0]
    matches: dict[tuple[str, str], Match] = {("get", "/v1/events"): partial(match_events, ())}
    for name in methods_of(first.kind):
        matches["post", f"/v1/{name}"] = matches["post", f"/call/{name}"] = partial(match_method, name)
        matches["get", f"/v1/watch/{name}"] = partial(match_method, name)
    for route in typed_routes(first.kind):
        matches[route.method.lower(), documented_path(route)] = partial(match_route, route)
    moved: dict[str, dict[str, Any]] = {}
    for path, operations in paths.items():
        for verb, operation in operations.items():
            match = matches.get((verb, path))
            needs_name = match and sole_match([each for each in running if match(each.kind)]) != first
            moved.setdefault(f"{PREFIX}{first.name}{path}" if needs_name else path, {})[verb] = operation
    return moved


@lru_cache(maxsize=16)
def merged_document(
    machines: tuple[tuple[type[StateMachine], str], ...],
    sharded: frozenset[str] = frozenset(),
    *,
    v1: bool = False,
) -> dict[str, Any]:
    """Merge the OpenAPI documents of several state machines, given as (class, name in paths).

    `sharded` has the names of those with shards. `v1` omits the routes under `/call`, and their schemas.

    Raises:
        HttpRefused: no class has named methods, or a type cannot be described.
    """
    typed = [(kind, name) for kind, name in machines if issubclass(kind, Machine)]
    components = Components()
    try:
        documents = [_cached(kind, name) for kind, name in typed]
        older = [] if v1 else documents
        for document in older:
            components.schemas |= document["components"]["schemas"]
        paths = [typed_paths(kind, name, components, sharded=name in sharded) for kind, name in typed]
    except (TypeError, ValueError) as error:  # a retried request would crash one node after another
        raise HttpRefused(500, f"a machine's types cannot be described: {describe_error(error)}") from error
    if not documents:
        raise HttpRefused(404, "there is no machine with named methods to describe")
    paths += [document["paths"] for document in older]
    return {
        **documents[0],
        "paths": {path: item for some in paths for path, item in some.items()},
        "components": {**documents[0]["components"], "schemas": components.schemas},
    }


def openapi(machine: type[Machine], name: str = "") -> dict[str, Any]:
    """Return the OpenAPI document of the routes `/call/METHOD` of a state machine class, as a JSON value.

    A `name` is added as a prefix to paths, operation ids and schema names.
    """
    root, prefix = (f"{PREFIX}{name}", f"{name}.") if name else ("", "")
    methods = public_methods(machine).values()
    # Two types per method, so `schemas[2 * n]` describes method n's arguments and `schemas[2 * n + 1]` its result.
    types = [
        kind
        for method in methods
        for kind in (named_arguments(method), older_schema_type(method.call.result_type, is_input=False))
    ]
    schemas, components = msgspec.json.schema_components(
        types, ref_template=f"#/components/schemas/{prefix}{{name}}"
    )
    paths = {
        f"{root}/call/{method.name}": {"post": _operation(method, prefix, schemas[2 * n], schemas[2 * n + 1])}
        for n, method in enumerate(methods)
    }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": machine.name,
            "version": str(machine.version),
            "description": inspect.cleandoc(machine.__doc__ or ""),
            "x-raftlog": __version__,
        },
        "paths": paths,
        "security": [{}, {"token": []}, {"basic": []}],
        "components": {
            "schemas": {**{prefix + key: schema for key, schema in components.items()}, "Problem": _PROBLEM},
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "basic": {"type": "http", "scheme": "basic", "description": "The token as password."},
            },
        },
    }


_cached = cache(openapi)


def _operation(
    method: Method[..., ..., Any], prefix: str, arguments: dict[str, Any], result: dict[str, Any]
) -> dict[str, Any]:
    text = inspect.getdoc(method) or ""
    call = method.call
    parameters = [
        _parameter(
            "timeout",
            {"type": "number", "default": 10, "maximum": MAX_DEADLINE},
            "Seconds to wait, or a duration such as 500ms.",
        )
    ]
    if call.is_query:
        level = "linearizable, lease, at-least:INDEX, bounded:SECONDS or local"
        parameters.append(_parameter("level", {"type": "string", "default": "linearizable"}, level))
    error_content = {"application/json": {"schema": {"$ref": "#/components/schemas/Problem"}}}
    return {
        "operationId": prefix + method.name,
        "summary": text.partition("\n")[0],
        "description": "\n\n".join(filter(None, (text, _errors(call.errors)))),
        "tags": ["query" if call.is_query else "command"],
        "deprecated": True,
        "parameters": parameters,
        "requestBody": {
            "required": bool(call.required),
            "content": {"application/json": {"schema": arguments}},
        },
        "responses": {
            "200": {
                "description": "The value that the method returned.",
                "headers": {
                    "Raftlog-Index": {
                        "description": "Query with level=at-least:INDEX to see at least the state of this response.",
                        "schema": {"type": "integer"},
                    }
                },
                "content": {"application/json": {"schema": result}},
            },
            **{status: {"description": text, "content": error_content} for status, text in _STATUSES.items()},
        },
    }


def _parameter(name: str, schema: dict[str, Any], description: str) -> dict[str, Any]:
    return {"name": name, "in": "query", "required": False, "schema": schema, "description": description}


def _errors(errors: Sequence[type[MachineError]]) -> str:
    if not errors:
        return ""
    return "Declared errors: " + ", ".join(
        f"{error.__name__}({', '.join(error._fields)})" for error in errors
    )
