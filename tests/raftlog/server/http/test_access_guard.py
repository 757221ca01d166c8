"""A node without an access list serves its own names, and no name that somebody else could register."""

import pytest
from aiohttp.test_utils import make_mocked_request

from raftlog.server.access import Access, AccessRole
from raftlog.server.http.access_guard import HttpGuard
from raftlog.server.http.routing import HttpRefused


def check(host):
    own = frozenset({"n1", "db-0.db.dev.svc", "node.example.com"})
    guard = HttpGuard(Access(), own, is_certified=lambda name: name == "api.example.com")
    return guard.check(make_mocked_request("GET", "/", {"Host": f"{host}:7080"}), AccessRole.READ)


@pytest.mark.parametrize(
    "host",
    ["N1", "shop-n1-1", "shop_n1_1", "db", "db.dev.svc", "db-0.db.dev.svc.cluster.local.", "api.example.com"],
)
def test_names_of_the_certificate_the_container_and_the_service_are_served(host):
    assert check(host) is AccessRole.ADMIN


@pytest.mark.parametrize(
    "host", ["db.dev", "db.dev.svc.evil.example", "example.com", "shop-n1-1.example", "evil", "notlocalhost"]
)
def test_similar_names_are_rejected(host):
    with pytest.raises(HttpRefused, match="not known as"):
        check(host)
