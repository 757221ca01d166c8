"""Authorizes HTTP requests by the caller's role and the request's Origin and Host headers."""

import ipaddress
import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from urllib.parse import urlsplit

from aiohttp import web

from raftlog.server.access import Access, AccessRole, Caller, Permit, identify_caller, names_in
from raftlog.server.http.routing import CALLER_ROLE, PERMIT, HttpRefused

_READING = frozenset(("GET", "HEAD"))
_KUBERNETES_NAME = re.compile(
    r"(?P<pod>[^.]+\.)?(?P<service>[^.]+)(?P<namespace>\.[^.]+\.svc)(?P<domain>\..+)?"
)


class HttpGuard:
    """Rejects HTTP requests that lack a route's role or come from another site's page.

    A browser sends the user's credentials, from the user's host, on behalf of any page. To prevent cross-site
    request forgery, a request other than GET or HEAD must come from a page of this port or from a program that is
    not a browser. To prevent DNS rebinding, a node without an access list responds only to host names that are
    certainly its own.
    """

    def __init__(
        self,
        access: Access,
        own_names: frozenset[str],
        *,
        is_certified: Callable[[str], bool] = lambda name: False,
    ) -> None:
        """Create the guard. IP addresses and localhost are always accepted as hosts.

        Args:
            access: the node's access policy.
            own_names: the host names in the node's options.
            is_certified: returns whether the node's current certificate has a host name.
        """
        self._access = access
        patterns = (
            pattern for name in sorted(own_names) for pattern in _name_patterns(name.removesuffix("."))
        )
        self._own_names = re.compile("|".join((r"(.*\.)?localhost", *patterns)))
        self._is_certified = is_certified

    def check(
        self, request: web.Request, role: AccessRole, *, takes_limited_roles: bool = False
    ) -> AccessRole:
        """Authorize a request, and return the caller's cluster-wide role, which also becomes the `CALLER_ROLE`.

        With `takes_limited_roles`, having `role` for any part of the cluster is enough. The request then gets a
        `PERMIT`.

        Raises:
            HttpRefused: the caller lacks the role, the host name is unknown, or another site's page sent the
                request.
        """
        caller = _caller_of(request)
        if takes_limited_roles:
            request[PERMIT] = Permit(self._access, caller)
        if role is AccessRole.NONE:
            request[CALLER_ROLE] = role
            return role
        try:
            is_known_host = self._access.restricted or self._is_own(request.host)
            is_cross_site = request.method not in _READING and not _same_origin(request)
        except ValueError:
            raise HttpRefused(400, "the request's Host or Origin header is malformed") from None
        if not is_known_host:
            raise HttpRefused(
                421,
                f"this node is not known as {request.host}: ask by its address, or start it with that name in "
                "--advertise or in its certificate, or with --access. A proxy must send such a name as Host "
                "(nginx: proxy_set_header)",
            )
        if is_cross_site:
            raise HttpRefused(403, "a page of another site sent this request")
        rights = self._access.rights(caller)
        granted = request[CALLER_ROLE] = rights.role()
        if granted < role:
            why_denied = self._access.why_denied_within if takes_limited_roles else self._access.why_denied
            if (refusal := why_denied(caller, role)) is not None:
                raise HttpRefused(403 if rights.roles else 401, refusal)
        return granted

    def _is_own(self, host: str) -> bool:
        name = _name_in(host)
        return name is None or bool(self._own_names.fullmatch(name)) or self._is_certified(name)


@lru_cache(maxsize=64)
def _name_in(host: str) -> str | None:
    """Return the name in a Host header, or None if the header has an IP address. Raises ValueError."""
    name = (urlsplit(f"//{host}").hostname or "").removesuffix(".")
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name
    return None


def _name_patterns(name: str) -> Iterator[str]:
    """Yield regular expressions for a host name, and for the other names that Compose or Kubernetes gives that host.

    Nobody can register any of the other names. That rules out `SERVICE.NAMESPACE`, which may be `raftlog.dev`.
    """
    yield re.escape(name)
    if "." not in name:
        yield rf"[^.]+[-_]{re.escape(name)}[-_]\d+"  # a container of Compose: PROJECT-SERVICE-NUMBER
    elif match := _KUBERNETES_NAME.fullmatch(name):
        pod, service, namespace, domain = map(re.escape, match.groups(""))
        yield service
        yield rf"({pod})?{service}{namespace}({domain}|\.cluster\.local)?"


def _same_origin(request: web.Request) -> bool:
    """Return whether a request is not cross-site. Browsers always send the origin; other programs never do."""
    site = request.headers.get("Sec-Fetch-Site")
    if site is not None:
        return site in ("same-origin", "none")
    origin = request.headers.get("Origin")
    return origin is None or urlsplit(origin).netloc.lower() == request.host.lower()


def _caller_of(request: web.Request) -> Caller:
    """Identify an HTTP caller by its connection's certificate and the request's token."""
    certificate = request.transport.get_extra_info("peercert") if request.transport else None
    return identify_caller(
        names_in(certificate) if certificate else (), request.headers.get("Authorization", "")
    )
