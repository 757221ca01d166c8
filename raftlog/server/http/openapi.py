"""The route `/v1/openapi.json`: an OpenAPI 3.1 document, whose paths come from `openapi_v1`."""

import inspect
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Any

from aiohttp import web

from raftlog.machine.as_json.json_form import Components
from raftlog.machine.routing.directory import sole_match
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.server.access import AccessRole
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


def openapi_routes(first: type[StateMachine], machines: HttpMachines) -> Sequence[Route]:
    """Return the routes of `/v1/openapi.json`, which describes the named state machine or all that the caller may read.

    Calls of `first`, the class of group 0, appear under `/v1`; the others' under `/machines/NAME`. So
    do those calls of `first` that need a name because another state machine has them too.
    """

    async def show(request: web.Request) -> web.Response:
        permit = request[PERMIT]
        sharded = frozenset(machine.name for machine in machines.running if machine.shards)
        if machine_named_in(request):
            machine = machines.find(request)
            raise_if_denied(permit.why_denied_within(AccessRole.READ, machine.name))
            return json_response(merged_document(((machine.kind, machine.name),), sharded))
        if not (running := machines.running):
            return json_response(merged_document(((first, ""),)))
        allowed = (
            machine for machine in running if permit.why_denied_within(AccessRole.READ, machine.name) is None
        )
        if running[0].is_first and running[0].shards:
            sharded |= {""}
        document = merged_document(
            tuple((machine.kind, "" if machine.is_first else machine.name) for machine in allowed),
            sharded,
        )
        return json_response({**document, "paths": _with_required_names(document["paths"], running)})

    return with_named_variant(
        Route("GET", "/v1/openapi.json", AccessRole.READ, show, takes_limited_roles=True)
    )


def _with_required_names(
    paths: Mapping[str, Mapping[str, Any]], running: Sequence[RunningMachine]
) -> dict[str, dict[str, Any]]:
    """Move the operations of the first state machine under its name, where a request without the name is ambiguous."""
    first = running[0]
    matches: dict[tuple[str, str], Match] = {("get", "/v1/events"): partial(match_events, ())}
    for name in methods_of(first.kind):
        matches["post", f"/v1/{name}"] = partial(match_method, name)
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
) -> dict[str, Any]:
    """Merge the OpenAPI documents of several state machines, given as (class, name in paths).

    `sharded` has the names of those with shards.

    Raises:
        HttpRefused: no class has named methods, or a type cannot be described.
    """
    typed = [(kind, name) for kind, name in machines if issubclass(kind, Machine)]
    if not typed:
        raise HttpRefused(404, "there is no machine with named methods to describe")
    components = Components()
    try:
        paths = [typed_paths(kind, name, components, sharded=name in sharded) for kind, name in typed]
    except (TypeError, ValueError) as error:  # a retried request would crash one node after another
        raise HttpRefused(500, f"a machine's types cannot be described: {describe_error(error)}") from error
    first, _ = typed[0]
    return {
        "openapi": "3.1.0",
        "info": {
            "title": first.name,
            "version": str(first.version),
            "description": inspect.cleandoc(first.__doc__ or ""),
            "x-raftlog": __version__,
        },
        "paths": {path: item for some in paths for path, item in some.items()},
        "security": [{}, {"token": []}, {"basic": []}],
        "components": {
            "schemas": components.schemas,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "basic": {"type": "http", "scheme": "basic", "description": "The token as password."},
            },
        },
    }
