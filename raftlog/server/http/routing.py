"""Shared pieces of the HTTP handlers: `Route`, error and JSON responses, and the lookup of state machines."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, replace
from urllib.parse import unquote

import msgspec
from aiohttp import web
from aiohttp.http import HttpProcessingError

from raftlog.client import Client
from raftlog.client.client import reflected_for
from raftlog.core.ids import Index
from raftlog.machine.routing.directory import NoSuchMachine
from raftlog.machine.state_kinds import for_other_threads
from raftlog.machine.state_machine import StateMachine
from raftlog.node import Node
from raftlog.server.access import AccessRole, Permit
from raftlog.server.http.waiting_queries import WaitingQueries
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.server.services.failures import Applied, CallFailure, FailureKind, classify
from raftlog.server.services.routing import (
    STILL_STARTING,
    Match,
    RunningMachine,
    UnclearMachine,
    find_machine,
    is_forwarded,
    name_of,
    running_machines,
)
from raftlog.util.picklable_error import Portable
from raftlog.util.text import printable

CALLER_ROLE: web.RequestKey[AccessRole] = web.RequestKey("role")
"""Request key of the caller's cluster-wide role."""
PERMIT: web.RequestKey[Permit] = web.RequestKey("permit")
"""Request key of the caller's `Permit`. Set only on routes with `takes_limited_roles`."""
OWNS_PARAMETERS: web.RequestKey[bool] = web.RequestKey("owns parameters")
"""Request key that is set if a URL parameter `machine` is an argument, so that only the path names a state machine."""
UNREADABLE_BODY = (web.RequestPayloadError, HttpProcessingError)
"""The errors from reading a malformed request body. Handlers let them through, and the port responds with 400."""
Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
PREFIX = "/machines/"
"""The prefix of paths that name a state machine, as in `/machines/shop/v1/sell`."""
_NAME = "raftlog_machine"
ERROR_TYPES = {
    400: "invalid_request",
    401: "unauthenticated",
    403: "forbidden",
    404: "not_found",
    405: "method_not_allowed",
    410: "result_gone",
    412: "precondition_failed",
    413: "too_large",
    421: "unknown_host",
    422: "idempotency_key_reused",
    500: "fault",
    501: "not_supported",
    503: "unavailable",
    504: "outcome_unknown",
}
"""The error type of each status. These are in lower case, unlike the class names of declared errors."""
_STATUSES = {
    FailureKind.INVALID: 400,
    FailureKind.FORBIDDEN: 403,
    FailureKind.NOT_FOUND: 404,
    FailureKind.RESULT_GONE: 410,
    FailureKind.TOO_LARGE: 413,
    FailureKind.KEY_REUSED: 422,
    FailureKind.FAULT: 500,
    FailureKind.INTERNAL: 500,
    FailureKind.UNAVAILABLE: 503,
    FailureKind.UNKNOWN: 504,
}


@dataclass(frozen=True, slots=True)
class Route:
    """An HTTP method and path, with the required role and the handler."""

    method: str
    path: str
    """The path in aiohttp's syntax, such as `/v1/{method}`."""
    role: AccessRole
    """The role that a caller needs."""
    handler: Handler
    takes_limited_roles: bool = False
    """Whether `role` for any part of the cluster is enough to reach the handler.

    The handler must then check `PERMIT` once it knows the state machine.
    """


class HttpRefused(Portable, Exception):
    """An HTTP request ends with an error response, which has this status and message.

    The error's default `type` is `invalid_request` (400), `unauthenticated` (401), `forbidden` (403), `not_found`
    (404), `result_gone` (410), `precondition_failed` (412), `too_large` (413), `unknown_host` (421),
    `idempotency_key_reused` (422), `fault` (500), `unavailable` (503) or `outcome_unknown` (504).

    Example:
        raise HttpRefused(404, f"there is no key {key!r}", fields={"key": key})
    """

    def __init__(
        self,
        status: int,
        sentence: str,
        *,
        type: str = "",
        fields: Mapping[str, object] | None = None,
        applied: Applied = "no",
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Create the error. `type` follows from the status by default, and `applied` refers to the command."""
        super().__init__(sentence)
        self.status = status
        self.type = type or ERROR_TYPES.get(status, ERROR_TYPES[400])
        self.fields = fields or {}
        self.applied = applied
        self.headers = headers or {}

    @classmethod
    def of(cls, failure: CallFailure) -> HttpRefused:
        """Return the response for a call that has no result."""
        return cls(_STATUSES[failure.kind], str(failure), fields=failure.fields, applied=failure.applied)

    @property
    def body(self) -> dict[str, object]:
        """The JSON body of the response."""
        return {
            "type": self.type,
            "message": printable(str(self)),
            "fields": self.fields,
            "applied": self.applied,
        }


def raise_if_denied(refusal: str | None) -> None:
    """Raise `HttpRefused` with status 403 if a `Permit` check returned a reason for denial."""
    if refusal is not None:
        raise HttpRefused(403, refusal)


def json_response(value: object, status: int = 200) -> web.Response:
    """Return a response with `value` encoded as JSON."""
    return web.Response(body=msgspec.json.encode(value), status=status, content_type="application/json")


def check_query(request: web.Request, names: Collection[str], *, repeatable: Collection[str] = ()) -> None:
    """Raise `HttpRefused` if the URL has an unknown or repeated parameter, or one that is not UTF-8."""
    if not (text := request.rel_url.raw_query_string):
        return
    try:
        unquote(text, errors="strict").encode()
    except UnicodeError:
        raise HttpRefused(
            400, "the URL's parameters are not UTF-8: encode text as UTF-8, then with %"
        ) from None
    for name in request.query:
        if name not in names and name not in repeatable and (name != "machine" or OWNS_PARAMETERS in request):
            known = ", ".join((*names, *repeatable))
            raise HttpRefused(400, f"unknown URL parameter {name!r}; expected {known}", fields={"path": name})
        if name not in repeatable and len(request.query.getall(name)) > 1:
            raise HttpRefused(400, f"the URL has the parameter {name!r} twice", fields={"path": name})


@dataclass(slots=True)
class TargetMachine:
    """The state machine that an HTTP request is for."""

    running: RunningMachine
    dispatcher: Dispatcher
    shared_client: Client
    """The client of all requests, which calls through the local node unless the state machine is placed."""
    is_placed: bool
    """Whether calls may go to other nodes, as they also do while this node is a standby."""
    local_client: Client
    """The client that has called the state machine before its first placement, if there was such a time."""
    waiting_queries: WaitingQueries
    shard_index: Index = 0
    """The index in the shard of the request's last call; 0 if all shards were asked."""

    @property
    def name(self) -> str:
        return self.running.name

    @property
    def client(self) -> Client:
        """A view of `shared_client` that is bound to this state machine."""
        return self.shared_client.machine(self.running.name)

    @property
    def kind(self) -> type[StateMachine]:
        return self.running.kind

    @property
    def shards(self) -> int:
        """The number of shards; 0 if the request is for a single group, which may be one shard."""
        return self.running.shards

    @property
    def reflected(self) -> Index:
        """The index that results reflect at most, in the log of the last routed call; 0 if all shards were asked."""
        return (
            self.shard_index
            if self.shards
            else reflected_for(self.shared_client, self.name) or self.shard_index
        )

    def is_serving(self) -> bool:
        """Return whether the local node is in contact with the state machine's leader; always true if it is placed."""
        node, group = self.dispatcher.node, self.running.group
        return self.is_placed or (node.serves(group) and node.is_group_serving(group))


class HttpMachines:
    """Looks up a node's state machines for HTTP handlers. The set may change between any two requests."""

    def __init__(self, dispatcher: Callable[[], Dispatcher | None], client: Callable[[bool], Client]) -> None:
        """Create the lookup.

        `dispatcher` returns that of the running node, or None. `client` returns the node's client for placed state
        machines if its argument is true, and otherwise its local client.
        """
        self._dispatcher = dispatcher
        self._client = client
        self._waiting_queries = WaitingQueries()

    def _node(self) -> Node | None:
        return None if (dispatcher := self._dispatcher()) is None else dispatcher.node

    @property
    def running(self) -> list[RunningMachine]:
        """The state machines that this node serves, starting with that of group 0."""
        node = self._node()
        return [] if node is None else running_machines(node)

    @property
    def kinds(self) -> list[type[StateMachine]]:
        """The classes of the `running` state machines."""
        if (dispatcher := self._dispatcher()) is None:
            return []
        machines = dispatcher.node.machines
        return [kind for each in machines.directory.by_age if (kind := machines.class_of(each.group))]

    def replica(self, name: str) -> StateMachine | None:
        """Return this node's instance of the state machine `name`, or None if it does not run here."""
        if (node := self._node()) is None:
            return None
        groups = [
            group
            for group in node.groups()
            if name_of(node, group) == name and not (node.is_sealed(group) or node.stands_by(group))
        ]
        return for_other_threads(node.replica(groups[0]).applier.machine) if groups else None

    def find(
        self, request: web.Request, match: Match | None = None, description: str = "", *, name: str = ""
    ) -> TargetMachine:
        """Return the state machine that the request names, or else the one whose class matches, by default the first.

        `name` replaces the name in the request.

        Raises:
            HttpRefused: none matches (404), several match (400), or the node is not ready (503).
        """
        if (dispatcher := self._dispatcher()) is None:
            raise HttpRefused(503, STILL_STARTING)
        try:
            machine = find_machine(dispatcher.node, name or machine_named_in(request), match, description)
        except UnclearMachine as error:
            raise HttpRefused(400, f"{error}, as in {PREFIX}NAME{request.path}") from None
        except NoSuchMachine as error:
            raise HttpRefused.of(classify(error)) from None
        placed = is_forwarded(dispatcher.node, machine.group)
        return TargetMachine(
            machine, dispatcher, self._client(placed), placed, self._client(False), self._waiting_queries
        )


def machine_named_in(request: web.Request) -> str:
    """Return the state machine name in the request's path or `machine` parameter, or "" if there is none."""
    if in_path := machine_named_in_path(request.match_info):
        return in_path
    in_query = request.query.get("machine", "")
    return "" if not in_query or OWNS_PARAMETERS in request else in_query


def machine_named_in_path(match_info: Mapping[str, str]) -> str:
    """Return the NAME of a path that begins with `/machines/NAME`, or "" for another path."""
    return match_info.get(_NAME, "")


def with_named_variant(route: Route) -> tuple[Route, Route]:
    """Return a route together with its copy under `/machines/NAME`."""
    return route, replace(route, path=f"{PREFIX}{{{_NAME}}}{route.path}")
