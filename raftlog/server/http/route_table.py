"""`RouteTable`, which finds the route for a method and a path."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from aiohttp import web

from raftlog.server.http.routing import Route


class Found(NamedTuple):
    """The route of a request, and the values of the placeholders in the route's path."""

    route: Route
    values: dict[str, str]


class RouteTable:
    """Routes with aiohttp's syntax and precedence: the longest fixed prefix wins, and then the route added first.

    Every request asks several tables, because state machines come and go with their routes. aiohttp's router builds a
    whole 404 response for each miss, so it only compiles and validates the paths here.
    """

    def __init__(self, routes: Iterable[Route] = ()) -> None:
        self._compiler = web.UrlDispatcher()
        self._by_prefix: dict[str, list[tuple[str, re.Pattern[str], Route]]] = {}
        """Each route with its method and pattern, by the whole segments before its first placeholder."""
        self.add(routes)

    def add(self, routes: Iterable[Route]) -> None:
        """Add routes. Raises ValueError or RuntimeError at the first invalid route, and keeps those before it."""
        for route in routes:
            compiled = self._compiler.add_route(route.method, route.path, route.handler)
            info = compiled.get_info()
            pattern = info.get("pattern") or re.compile(re.escape(info["path"]))
            fixed, placeholder, _ = (info.get("formatter") or info["path"]).partition("{")
            prefix = (fixed.rpartition("/")[0] if placeholder else fixed).rstrip("/")
            self._by_prefix.setdefault(prefix, []).append((compiled.method, pattern, route))

    def find(self, method: str, path: str) -> Found | None:
        """Return the route for a method and a URL's `path_safe`, or None."""
        prefix = path
        while True:
            for own_method, pattern, route in self._by_prefix.get(prefix, ()):
                if own_method in (method, "*") and (match := pattern.fullmatch(path)):
                    values = match.groupdict()
                    if "%" in path:  # `path_safe` has decoded all other characters
                        values = {
                            name: value.replace("%2F", "/").replace("%25", "%")
                            for name, value in values.items()
                        }
                    return Found(route, values)
            if not prefix:
                return None
            prefix = prefix.rpartition("/")[0]

    def methods_at(self, path: str) -> set[str]:
        """Return the methods that have a route for a URL's `path_safe`."""
        methods = {route.method for route in self._compiler.routes()}
        return {method for method in methods if self.find(method, path)}
