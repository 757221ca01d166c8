"""`Route`: a path of the HTTP port, with the role that it requires and its handler."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec
from aiohttp import web

from raftlog.portable import Portable
from raftlog.server.access import AccessRole, Permit

STILL_ALLOWED: web.RequestKey[Callable[[], object]] = web.RequestKey("still allowed")
"""The key in a request of a function that raises `HttpRefused` once its caller has lost the role: for long answers."""

CALLER_ROLE: web.RequestKey[AccessRole] = web.RequestKey("role")
"""The key in a request of its caller's role for the whole cluster."""

PERMIT: web.RequestKey[Permit] = web.RequestKey("permit")
"""The key in a request of what decides its caller's calls."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@dataclass(frozen=True, slots=True)
class Route:
    """One method of one path."""

    method: str
    path: str
    """As aiohttp writes it: `/call/{method}`."""
    role: AccessRole
    """The role that a caller needs."""
    handler: Handler
    takes_limited_roles: bool = False
    """The role for anything in the cluster will do: the handler asks `PERMIT` once it knows the machine."""


class HttpRefused(Portable, Exception):
    """A request that is not carried out; becomes a JSON answer with this status and the text as its `error`."""

    def __init__(self, status: int, sentence: str) -> None:
        super().__init__(sentence)
        self.status = status


def refuse_if(refusal: str | None) -> None:
    """Raises HttpRefused if a `Permit` has refused."""
    if refusal is not None:
        raise HttpRefused(403, refusal)


def json_response(value: object, status: int = 200) -> web.Response:
    """A JSON answer."""
    return web.Response(body=msgspec.json.encode(value), status=status, content_type="application/json")
