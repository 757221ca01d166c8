"""Describes the routes of a state machine in OpenAPI: `/v1/METHOD`, its watch, `/v1/events`, each `FrontEndRoute`."""

import inspect
import re
from collections.abc import Iterable, Mapping
from typing import Any

from raftlog.machine.as_json.json_calls import arguments_form, result_form
from raftlog.machine.as_json.json_form import Components, Schema, class_form, error_form
from raftlog.machine.errors import MachineError, subclasses_of
from raftlog.machine.method import Method
from raftlog.machine.typed_machine import Machine, machine_methods, public_methods
from raftlog.server.http.call_runner import (
    ALL_SHARDS,
    IDEMPOTENCY_KEY,
    INDEX_HEADER,
    MAX_DEADLINE,
    MAX_IDEMPOTENCY_KEY,
)
from raftlog.server.http.front_end import FrontEndRoute, typed_routes
from raftlog.server.http.routing import ERROR_TYPES, PREFIX
from raftlog.server.http.watches import WATCH

_STATUSES = {
    400: "The request is invalid. The field `path` names the offending argument, if there is one. If the body is "
    "incomplete, or stalls for over 75 seconds, no part of it runs.",
    401: "Present a token or a certificate.",
    403: "The caller lacks the role.",
    404: "There is no such state machine, method or key.",
    413: "The request is too large.",
    421: "The node does not know the host name.",
    500: "The state machine or the node failed. `applied` is `no` if the command was rolled back.",
    503: "The request had no effect, and is safe to retry.",
}
_COMMAND_STATUSES = {
    410: "The command with this idempotency key ran, but its result is no longer stored.",
    422: "The idempotency key was used for a different command.",
    504: "The command may have been applied. Retry with the same idempotency key.",
}
_STRING = {"type": "string"}
_FROM = (
    "An event's id, `now` to skip the history, or `INDEX.0.0`, where INDEX may be a Raftlog-Index plus one. "
    "A position beyond the log's end gets a 400."
)
_TIMEOUT = {
    "name": "timeout",
    "in": "query",
    "description": "The deadline in seconds. The default is 10.",
    "schema": {"type": "number", "minimum": 1, "maximum": MAX_DEADLINE},
}
_LEVEL = {
    "name": "level",
    "in": "query",
    "description": "The read consistency. The default is linearizable.",
    "schema": {
        "type": "string",
        "pattern": "^(linearizable|lease|local|own-writes|at-least:[0-9]+|bounded:[0-9]+([.][0-9]+)?[a-z]*)$",
    },
}
_KEY = {
    "name": IDEMPOTENCY_KEY,
    "in": "header",
    "description": "A unique text, such as a UUID. Requests with one key are applied once, and get one result. "
    "A key belongs to your token or certificate, and is kept for 24 hours, or under load for at least two minutes.",
    "schema": {"type": "string", "minLength": 1, "maxLength": MAX_IDEMPOTENCY_KEY},
}
_INDEX = {
    INDEX_HEADER: {
        "description": "Query with level=at-least:INDEX to see at least the state of this response.",
        "schema": {"type": "integer"},
    }
}


def typed_paths(
    machine: type[Machine], name: str, components: Components, *, sharded: bool = False
) -> dict[str, dict[str, Any]]:
    """Return the OpenAPI paths of a state machine, and add their schemas to `components`.

    A `name` is added as a prefix to paths and operation ids.
    """
    operations = [
        ("post", f"/v1/{method.name}", _call(method, components))
        for method in public_methods(machine).values()
    ]
    operations += [
        ("post", ALL_SHARDS + method.name, _call(method, components, all_shards=True))
        for method in public_methods(machine).values()
        if sharded
        and not (method.call.shard_rule and method.call.shard_rule.paths)  # a named key is never absent
    ]
    operations += [
        ("get", WATCH + method.name, _watch(method, components))
        for method in public_methods(machine).values()
        if method.call.is_query
    ]
    if machine.emits:
        operations.append(("get", "/v1/events", _events(machine, components)))
    for route in typed_routes(machine):
        operations.append(
            (route.method.lower(), documented_path(route), _front_end(machine, route, components))
        )
    root, prefix = (f"{PREFIX}{name}", f"{name}.") if name else ("", "")
    paths: dict[str, dict[str, Any]] = {}
    for verb, path, operation in operations:
        paths.setdefault(root + path, {})[verb] = {
            **operation,
            "operationId": prefix + operation["operationId"],
        }
    return paths


def documented_path(route: FrontEndRoute) -> str:
    """Return a route's path in OpenAPI's syntax, which has no patterns."""
    return re.sub(r"\{(\w+):[^}]*\}", r"{\1}", route.path)


def _call(method: Method[..., ..., Any], components: Components, *, all_shards: bool = False) -> Schema:
    result = result_form(method).schema(components, is_input=False)
    if all_shards:
        result = {"type": "array", "items": result, "description": "The result of each shard."}
    arguments = arguments_form(method).inline_schema(components, is_input=True)
    success = {
        "description": "The value that the method returned.",
        "headers": _INDEX,
        "content": _json({"type": "object", "properties": {"result": result}, "required": ["result"]}),
    }
    is_command = not method.call.is_query
    return {
        **_heading(f"v1.{'all_shards.' * all_shards}{method.name}", method, "v1"),
        "parameters": [_TIMEOUT, _KEY if is_command else _LEVEL],
        "requestBody": {"required": bool(method.call.required), "content": _json(arguments)},
        "responses": {"200": success, **_errors(method.errors, components, is_command=is_command)},
    }


def _watch(method: Method[..., ..., Any], components: Components) -> Schema:
    parameters = [
        {
            "name": name,
            "in": "query",
            "required": member.required,
            **_as_parameter(member.form.ruled_schema(components, is_input=True), member.form.kinds),
        }
        for name, member in arguments_form(method).members.items()
    ]
    responses = _errors(method.errors, components, is_command=False)
    result = {
        "type": "object",
        "properties": {"result": result_form(method).schema(components, is_input=False)},
    }
    declared = (
        responses.pop("409")["content"]["application/json"]["schema"]["anyOf"] if "409" in responses else []
    )
    stream = {
        "description": "Server-sent events: the current result or declared error, and then each different one. The "
        "event `failed` has any other error, and ends the stream.",
        "content": {
            "text/event-stream": {"schema": _STRING, "x-events": {"message": {"anyOf": [result, *declared]}}}
        },
    }
    return {
        **_heading(f"v1.watch.{method.name}", method, "stream"),
        "parameters": parameters,
        "responses": {"200": stream, **responses},
    }


def _as_parameter(schema: Schema, kinds: tuple[type, ...]) -> Schema:
    """Describe a URL parameter. A list or an object is written as JSON."""
    is_structure = {list, dict} & set(kinds) and str not in kinds
    return {"content": _json(schema)} if is_structure else {"schema": schema}


def _events(machine: type[Machine], components: Components) -> Schema:
    events = {kind.__name__: class_form(kind).schema(components, is_input=False) for kind in machine.emits}
    parameters = [
        ("from", "query", _STRING, _FROM),
        ("prefix", "query", _STRING, "Only the events whose keys start with this text."),
        (
            "kind",
            "query",
            {"type": "array", "items": {"type": "string", "enum": [*events]}},
            "Only these events.",
        ),
        ("Last-Event-ID", "header", _STRING, "The last id received, to resume at any node."),
    ]
    stream = {
        "description": "Server-sent events, named after their classes. `gone` says that the next events are deleted.",
        "content": {"text/event-stream": {"schema": _STRING, "x-events": events}},
    }
    return {
        "operationId": "v1.events.stream",
        "summary": "Stream the state machine's events.",
        "tags": ["stream"],
        "parameters": [
            dict(zip(("name", "in", "schema", "description"), row, strict=True)) for row in parameters
        ],
        "responses": {"200": stream, **_errors((), components, is_command=False)},
    }


def _front_end(machine: type[Machine], route: FrontEndRoute, components: Components) -> Schema:
    def with_schemas(value: Any) -> Any:
        if isinstance(value, type):
            return class_form(value).schema(components, is_input=False)
        return (
            {key: with_schemas(item) for key, item in value.items()} if isinstance(value, Mapping) else value
        )

    is_command, methods = route.role == "write", machine_methods(machine)
    declared = [error for method in route.calls for error in methods.get(method.name, method).errors]
    responses = _errors(declared, components, is_command=is_command)
    responses["501"] = _problem(
        501, "The state machine's class has replaced a method that the route needs.", components
    )
    for status, response in route.responses.items():
        if status >= 400:
            responses[str(status)] = _problem(status, response["description"], components)
        else:
            headers = {} if route.streams else {"headers": {**response.get("headers", {}), **_INDEX}}
            responses[str(status)] = with_schemas(response) | headers
    return {
        **_heading(route.name, route.handler, "stream" if route.streams else "routes"),
        "parameters": [
            *route.parameters,
            *(() if route.streams else (_TIMEOUT, _KEY if is_command else _LEVEL)),
        ],
        **({"requestBody": route.body} if route.body else {}),
        "responses": dict(sorted(responses.items())),
    }


def _heading(operation_id: str, documented: object, tag: str) -> Schema:
    text = inspect.cleandoc(documented.__doc__ or "")
    return {
        "operationId": operation_id,
        "summary": text.partition("\n")[0],
        "description": text,
        "tags": [tag],
    }


def _errors(declared: Iterable[type[MachineError]], components: Components, *, is_command: bool) -> Schema:
    statuses = _STATUSES | (_COMMAND_STATUSES if is_command else {})
    responses = {str(status): _problem(status, text, components) for status, text in statuses.items()}
    declared = list(declared)
    schemas = []
    for error in dict.fromkeys((*declared, *subclasses_of(declared))):
        try:
            schemas.append(_declared_error(error, components))
        except TypeError, NameError:  # a subclass that no node could send
            continue
    if schemas:
        description = "The state machine raised a declared error, and nothing was changed."
        responses["409"] = {
            "description": description,
            "headers": _INDEX,
            "content": _json({"anyOf": schemas}),
        }
    return dict(sorted(responses.items()))


def _declared_error(error: type[MachineError], components: Components) -> Schema:
    fields = error_form(error).inline_schema(components, is_input=False)  # type: ignore[arg-type]
    return components.refer((error, "error"), error.__name__, lambda: _error_schema([error.__name__], fields))


def _problem(status: int, description: str, components: Components) -> Schema:
    fields = {"type": "object", "additionalProperties": True}
    schema = components.refer("problem", "Problem", lambda: _error_schema(list(ERROR_TYPES.values()), fields))
    retry = {
        "Retry-After": {"description": "The seconds to wait before a retry.", "schema": {"type": "integer"}}
    }
    return {
        "description": description,
        **({"headers": retry} if status == 503 else {}),
        "content": _json(schema),
    }


def _error_schema(types: list[str], fields: Schema) -> Schema:
    applied = {
        "type": "string",
        "enum": ["no", "yes", "unknown"],
        "description": "Whether the command took effect.",
    }
    properties = {
        "type": {"type": "string", "enum": types},
        "message": _STRING,
        "fields": fields,
        "applied": applied,
    }
    return {"type": "object", "properties": properties, "required": [*properties]}


def _json(schema: Schema) -> Schema:
    return {"application/json": {"schema": schema}}
