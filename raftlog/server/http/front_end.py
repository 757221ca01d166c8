"""HTTP front ends: routes that a state machine defines, typically to serve the clients of another system's API.

`Machine.http_front_end` names one of two things:

- A function that returns `(method, path, role, handler)` tuples. The routes need the role for the whole state machine.
  A subclass that names its own front end replaces them.
- A sequence of `FrontEndRoute`s, which behave like the routes `/v1/METHOD`. A subclass that names its own front end
  keeps them, unless the name is empty.
"""

import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import chain
from pkgutil import resolve_name
from typing import Any, ParamSpec, TypeVar

import msgspec
from aiohttp import web

from raftlog.client import Client
from raftlog.machine.as_json.json_form import class_form
from raftlog.machine.call_errors import InvalidArgument
from raftlog.machine.calls import received_arguments
from raftlog.machine.errors import MachineError
from raftlog.machine.event import Now, Position
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import approximate_size
from raftlog.server.access import AccessRole, Scope
from raftlog.server.http.call_runner import (
    CALL_PARAMETERS,
    INDEX_HEADER,
    declared_error,
    failure_of,
    form_response,
    run_call,
)
from raftlog.server.http.events import event_start, is_beyond_log, stream_events
from raftlog.server.http.port import with_head_and_options
from raftlog.server.http.route_table import Found, RouteTable
from raftlog.server.http.routing import (
    CALLER_ROLE,
    OWNS_PARAMETERS,
    PERMIT,
    HttpMachines,
    HttpRefused,
    Route,
    TargetMachine,
    check_query,
    machine_named_in_path,
    raise_if_denied,
    with_named_variant,
)
from raftlog.server.http.stream_memory import room_for_page
from raftlog.server.services.routing import methods_of
from raftlog.transport.client.consistency import Level
from raftlog.util.event_loop import thread_if_large
from raftlog.util.text import describe_error
from raftlog.util.units import Duration, to_seconds

P = ParamSpec("P")
R = TypeVar("R")
Members = Callable[[], Awaitable[Sequence[Mapping[str, Any]]]]
_PLACEHOLDER = re.compile(r"\{(\w+):[^{}]*\}")
"""A part of a path with a pattern, such as `{key:.*}`. Messages show only its name."""
_CLAIMANTS: web.RequestKey[frozenset[type[StateMachine]]] = web.RequestKey("claimants")
"""Request key of the classes that have a route or a method for the request's URL."""


@dataclass(frozen=True, slots=True)
class FrontEndNode:
    """The view of the local node that an HTTP front end's handler receives.

    Prefer `call`, which checks the caller's roles, to the attribute `client`, which does not.

    Example:
        async def increment(node: FrontEndNode, request: web.Request) -> web.Response:
            return web.Response(text=str(await node.call(Counter.add, 1)))
    """

    client: Client
    """A client that calls the state machine through this node. It does not check the caller's roles."""
    members: Members
    """Returns every member's status, at most a second old, in the format of `raftlog status --json`.

    Role, term and indexes are those of the state machine's group.
    """
    _served: tuple[web.Request, TargetMachine] | None = field(default=None, repr=False)
    _deadline: float | None = None
    _level: Level | None = None

    def options(self, *, deadline: Duration | None = None, level: Level | None = None) -> FrontEndNode:
        """Return a view whose `call` has this deadline, or this level, in place of the URL's parameter.

        Use this if the other system's API writes `timeout` or `level` in its own way.
        """
        return replace(self, _deadline=to_seconds(deadline), _level=level)

    async def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a call as `/v1/METHOD` does: with the caller's roles, `timeout`, `level` and `Idempotency-Key`.

        With a key, a repeated request must run the same commands in the same order, and each is applied once. If the
        state machine's class overrides the method, the override runs.

        Raises:
            MachineError: the state machine raised this declared error. Unless you catch it, the response is a 409.
            HttpRefused: the call has no result for any other reason.
        """
        request, machine = self._request_and_machine
        own, names = methods_of(machine.kind).get(method.name), method.call.names
        if own is None or own.call.names[: len(names)] != names or own.call.required > len(names):
            raise HttpRefused(
                501, f"this route needs {method.call.where}, which {machine.kind.name} has replaced"
            )
        try:
            arguments = (
                received_arguments(own, *args, **kwargs)
                if own.call.has_rules
                else method.call.as_decoded(*args, **kwargs)
            )
        except InvalidArgument as error:
            raise HttpRefused.of(failure_of(request, machine, own, error)) from None
        result: R = await run_call(
            request, machine, own, arguments, deadline=self._deadline, level=self._level
        )
        return result

    async def json(self, value: object) -> web.Response:
        """Return a response with a struct or dataclass in the JSON form of `/v1/METHOD`."""
        return await form_response(self._request_and_machine[1], class_form(type(value)), value)

    async def stream_start(self) -> Position | Now | None:
        """Return the start in the request's `Last-Event-ID` or `from`; None if there is none, or the log ends sooner.

        Raises:
            HttpRefused: the text is no position.
        """
        request, machine = self._request_and_machine
        start = event_start(request)
        return None if await is_beyond_log(machine, start) else start

    async def stream(
        self, prefix: str, events: AsyncGenerator[tuple[str, object, str]]
    ) -> web.StreamResponse:
        """Respond with server-sent events, as long as the caller may read the events with this key prefix.

        `events` yields each event's name, its data as a struct or dataclass, and its id. An item without a name only
        sets the id. Yield an item every few seconds, as only a write notices that the client has left.
        """

        def encode(name: str, value: object, position: str) -> bytes:
            data = msgspec.json.encode(class_form(type(value)).write(value))
            return (
                b"event: %b\ndata: %b\n" % (name.encode(), data) if name else b""
            ) + b"id: %b\n\n" % position.encode()

        async def chunks() -> AsyncGenerator[bytes]:
            try:
                async for event in events:
                    yield await thread_if_large(approximate_size(event), partial(encode, *event))
                    del event  # a stream that waits holds no events
            finally:
                await events.aclose()

        return await stream_events(*self._request_and_machine, prefix, chunks())

    def _room_for_page(self, max_size: int) -> AbstractAsyncContextManager[Callable[[object], None]]:
        """Return the block in which a stream may read and yield one page. See `room_for_page`."""
        request, machine = self._request_and_machine
        return room_for_page(request, machine.dispatcher.node.watch_memory, max_size)

    @property
    def _request_and_machine(self) -> tuple[web.Request, TargetMachine]:
        assert self._served is not None, "only a node that serves a request can act for its caller"
        return self._served


FrontEnd = Callable[[type[Machine]], Iterable[tuple[str, str, str, "FrontEndHandler"]]]
"""The type of a function that `Machine.http_front_end` names. It yields (method, path, role, handler) tuples."""
FrontEndHandler = Callable[[FrontEndNode, web.Request], Awaitable[web.StreamResponse]]
"""A stateless handler that answers an HTTP request by calling the state machine."""


@dataclass(frozen=True, slots=True)
class FrontEndRoute:
    """A route of a front end that passes declared errors on, and appears in `/v1/openapi.json`.

    A role for a part of the state machine is enough to reach the handler, which must therefore use the state machine
    only through `FrontEndNode.call` and `FrontEndNode.stream`. Unknown URL parameters are rejected.

    Let `Machine.http_front_end` name a list of these routes, as `KeyValue` does. A subclass with its own front end
    keeps them, unless it sets `http_front_end = ""`.

    Example:
        ROUTES = [FrontEndRoute("POST", "/increment", "write", increment, name="increment")]
    """

    method: str
    path: str
    """The path in aiohttp's syntax."""
    role: str
    """`read` or `write`."""
    handler: FrontEndHandler
    """The handler, whose docstring describes the route."""
    name: str
    """The `operationId`."""
    parameters: Sequence[Mapping[str, Any]] = ()
    """OpenAPI parameter objects, except for those that every call takes."""
    body: Mapping[str, Any] | None = None
    """An OpenAPI request body object."""
    responses: Mapping[int, Mapping[str, Any]] = field(default_factory=dict)
    """OpenAPI response objects, except for the usual errors. A class may stand for the schema of its JSON form."""
    calls: Sequence[Method[..., ..., Any]] = ()
    """The methods whose declared errors the handler may pass on."""
    streams: bool = False
    """Whether the response is a stream, which ends when the node stops."""


_Entry = tuple[AccessRole, FrontEndHandler] | FrontEndRoute
_Handlers = Mapping[tuple[str, str], _Entry]
"""The required role and the handler for each (method, path)."""


class FrontEndRoutes:
    """Resolves requests to the HTTP front ends of state machines, which can be added and removed at any time.

    A URL that several state machines would serve must name one of them. Within a state machine, the routes of a
    function come first, then `FrontEndRoute`s, and the built-in routes `/v1/...` last.
    """

    def __init__(
        self,
        configured: Sequence[type[StateMachine]],
        machines: HttpMachines,
        members: Callable[[AccessRole], Awaitable[Sequence[Mapping[str, Any]]]],
        log: Callable[..., None],
        *,
        streams: HttpMachines | None = None,
        built_in: Iterable[Route] = (),
    ) -> None:
        """Load the front ends of `configured`, the classes in the server's options. Load errors propagate.

        `streams` has the client for routes that stream, and `built_in` are the routes with the lowest precedence.
        """
        self._configured = configured
        self._machines = machines
        self._streams = streams or machines
        self._members = members
        self._log = log
        self._handlers = {kind: _load(kind) for kind in configured}
        self._tables: dict[type[StateMachine], list[RouteTable]] = {}
        """The routes of each class: first those of its function, and then its `FrontEndRoute`s."""
        self._built_in = RouteTable(with_head_and_options(built_in))

    def find(self, request: web.Request) -> Found | None:
        """Return the route for a request, or None if no front end has the path.

        Raises:
            web.HTTPMethodNotAllowed: a front end has the path, but not for this method.
        """
        method, path = request.method, request.rel_url.path_safe
        kinds = dict.fromkeys([*self._machines.kinds, *self._configured])
        # Different patterns may match one URL, so ask every class.
        hits: dict[type[StateMachine], Found] = {}
        for kind in kinds:
            for table in self._tables_of(kind):
                if (found := table.find(method, path)) is not None:
                    hits[kind] = found
                    break
        built_in = self._built_in.find(method, path)
        if hits:
            return self._choose(request, hits, built_in, kinds)
        if built_in is None:
            for table in (*chain.from_iterable(map(self._tables_of, kinds)), self._built_in):
                if allowed := table.methods_at(path):
                    raise web.HTTPMethodNotAllowed(method, allowed)
        return built_in

    def _choose(
        self,
        request: web.Request,
        hits: Mapping[type[StateMachine], Found],
        built_in: Found | None,
        kinds: Iterable[type[StateMachine]],
    ) -> Found:
        """Return which route serves a request. That route rejects an ambiguous request, after authentication."""
        first = next(iter(hits.values()))
        method = None if built_in is None else built_in.values.get("name")
        claimants = request[_CLAIMANTS] = frozenset(
            kind for kind in kinds if kind in hits or method in methods_of(kind)
        )
        if len(hits) > 1 or built_in is not None:
            name = machine_named_in_path(first.values)
            with suppress(HttpRefused):
                kind = self._machines.find(request, claimants.__contains__, name=name).kind
                return hits.get(kind) or built_in or first
        return first

    def _tables_of(self, kind: type[StateMachine]) -> list[RouteTable]:
        if kind not in self._tables:
            tables = self._tables[kind] = []
            routes: dict[bool, list[Route]] = {}
            try:
                if kind not in self._handlers:
                    self._handlers[kind] = _load(kind)
                for key, entry in self._handlers[kind].items():
                    route = Route(
                        *key, _role(entry), partial(self._answer, key, entry), takes_limited_roles=True
                    )
                    routes.setdefault(isinstance(entry, FrontEndRoute), []).extend(with_named_variant(route))
                for is_typed in sorted(routes):
                    tables.append(RouteTable())
                    tables[-1].add(with_head_and_options(routes[is_typed]))
            except Exception as error:  # noqa: BLE001 - user code must not crash every node
                self._log("cannot load an HTTP front end", machine=kind.name, error=describe_error(error))
        return self._tables[kind]

    async def _answer(self, key: tuple[str, str], found: _Entry, request: web.Request) -> web.StreamResponse:
        if isinstance(found, FrontEndRoute) and "machine" in _query_parameters(found):
            request[OWNS_PARAMETERS] = True
        path, match = _shown(key[1]), request[_CLAIMANTS].__contains__
        machine = self._machines.find(request, match, f"the route {path}")
        self._tables_of(machine.kind)
        if (entry := self._handlers.get(machine.kind, {}).get(key)) is None:
            raise HttpRefused(404, f"the machine {machine.name} has nothing at {path}")
        if isinstance(entry, FrontEndRoute):
            raise_if_denied(request[PERMIT].why_denied_within(_role(entry), machine.name))
            names = _query_parameters(entry)
            check_query(request, names if entry.streams else [*names, *CALL_PARAMETERS])
            handler = entry.handler
            if entry.streams:
                machine = self._streams.find(request, match, f"the route {path}")
        else:
            role, handler = entry
            raise_if_denied(request[PERMIT].why_denied(role, Scope(machine.name)))
        node = FrontEndNode(
            machine.client, partial(self._members_of, machine.name, request[CALLER_ROLE]), (request, machine)
        )
        try:
            response = await handler(node, request)
        except MachineError as error:
            if isinstance(entry, FrontEndRoute):
                raise declared_error(error, machine) from None
            raise
        if isinstance(entry, FrontEndRoute) and not response.prepared and not entry.streams:
            response.headers.setdefault(INDEX_HEADER, str(machine.reflected))
        return response

    async def _members_of(self, name: str, role: AccessRole) -> Sequence[Mapping[str, Any]]:
        return [_in_group(member, name) for member in await self._members(role)]


def typed_routes(kind: type[StateMachine]) -> list[FrontEndRoute]:
    """Return the `FrontEndRoute`s of a state machine class; none if its front end cannot be loaded."""
    try:
        return [entry for entry in _load(kind).values() if isinstance(entry, FrontEndRoute)]
    except Exception:  # noqa: BLE001 - user code, whose error `FrontEndRoutes` logs
        return []


def match_route(route: FrontEndRoute, kind: type[StateMachine]) -> bool:
    """Match the classes whose front end has a route with the same method and path."""
    try:
        return (route.method, route.path) in _load(kind)
    except Exception:  # noqa: BLE001 - user code, whose error `FrontEndRoutes` logs
        return False


@cache
def _shown(path: str) -> str:
    """Return a route's path for messages."""
    return _PLACEHOLDER.sub(r"{\1}", path)


def _query_parameters(route: FrontEndRoute) -> list[str]:
    return [parameter["name"] for parameter in route.parameters if parameter["in"] == "query"]


@cache
def _load(kind: type[StateMachine]) -> _Handlers:
    if not issubclass(kind, Machine):
        return {}
    handlers: dict[tuple[str, str], _Entry] = {}
    has_function = False
    for name in (vars(base)["http_front_end"] for base in kind.__mro__ if "http_front_end" in vars(base)):
        if not name:
            break
        try:
            front_end: FrontEnd | Sequence[FrontEndRoute] = resolve_name(name)
        except ImportError, AttributeError, ValueError:
            if has_function:  # the front end of a base class, which a subclass has replaced
                continue
            raise
        if not callable(front_end):
            for route in front_end:
                handlers.setdefault((route.method, route.path), route)
        elif not has_function:
            has_function = True
            for method, path, role, handler in front_end(kind):
                handlers[method, path] = AccessRole[role.upper()], handler
    return handlers


def _role(entry: _Entry) -> AccessRole:
    return AccessRole[entry.role.upper()] if isinstance(entry, FrontEndRoute) else entry[0]


def _in_group(member: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return a member's status with the fields of group 0 replaced by those of the state machine `name`."""
    if "groups" not in member:
        return member
    absent = {"role": "no member", "voter": False}
    return {**member, **next((group for group in member["groups"] if group["name"] == name), absent)}
