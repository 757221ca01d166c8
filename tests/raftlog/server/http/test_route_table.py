"""`RouteTable` routes like aiohttp's router."""

from random import Random

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from raftlog.server.access import AccessRole
from raftlog.server.http.route_table import RouteTable
from raftlog.server.http.routing import Route

METHODS = ["GET", "POST", "PUT"]
PATTERNS = ["a", "b", "a.b", "", "{x%d}", "a{x%d}", "{x%d:.*}", r"{x%d:\d+}"]
SEGMENTS = ["a", "a", "b", "b", "a.b", "aXb", "", "12", "a%2Fb", "%252F", "%C3%A4", "%FF", "%0A"]


async def handle(request):
    return web.Response()


def generate_route(random):
    segments = [random.choice(PATTERNS).replace("%d", str(at)) for at in range(random.randint(1, 3))]
    return Route(random.choice([*METHODS, "*"]), "/" + "/".join(segments), AccessRole.NONE, handle)


@pytest.mark.parametrize("seed", range(4))
async def test_routes_values_and_allowed_methods_are_those_of_aiohttp(seed):
    random, outcomes = Random(seed), set()
    template = make_mocked_request("GET", "/")
    for _ in range(10):
        table, model, routes = RouteTable(), web.UrlDispatcher(), {}
        for route in (generate_route(random) for _ in range(12)):
            try:
                routes[model.add_route(route.method, route.path, route.handler)] = route
            except RuntimeError:
                with pytest.raises(RuntimeError):
                    table.add([route])
            else:
                table.add([route])
        for _ in range(60):
            url = (
                "/a"[: random.randint(0, 1) * 2]
                + "/"
                + "/".join(random.choices(SEGMENTS, k=random.randint(1, 2)))
            )
            request = template.clone(method=random.choice(METHODS), rel_url=url)
            expected, path = await model.resolve(request), request.rel_url.path_safe
            found, error = table.find(request.method, path), expected.http_exception
            outcomes.add(200 if error is None else error.status)
            if error is None:
                assert found.route is routes[expected.route], url
                assert found.values == dict(expected), url
            else:
                assert found is None, url
                assert table.methods_at(path) == getattr(error, "allowed_methods", set()), url
    assert outcomes == {200, 404, 405}
