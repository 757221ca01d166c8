"""The options `tls` and `roles` of the fixture `raft_cluster`."""

from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import pytest
from sqlalchemy import create_engine, text

from jepsen_like.real.nodes.credentials import Credentials
from raftlog import CallFailed, CallUnknown
from statemachines.kv import KeyValue

ROLES = {"shop": "write:kv", "report": ["read"], "stranger": []}


def status_of_put(url, tls):
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=tls.client_context()))
    try:
        with opener.open(Request(f"{url}/kv/k", b"v", method="PUT")) as response:
            return response.status
    except HTTPError as error:
        with error:
            return error.code


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.raft_cluster(machine=["kv", "sql"], roles=ROLES, http=True, direct=True)
def test_roles_hold_on_every_way_in(raft_cluster):
    shop, report = raft_cluster.application("shop"), raft_cluster.application("report")
    with shop.client(deadline=60) as client:
        client.call(KeyValue.put, "k", b"v")
        with shop.lose_response(), pytest.raises(CallUnknown):
            client.options(deadline=3).call(KeyValue.put, "k", b"v")
    for reader in (
        report.client(deadline=60),
        raft_cluster.client(deadline=60, tls=raft_cluster.tls("report")),
    ):
        with reader:
            assert reader.call(KeyValue.get, "k").value == b"v"
            with pytest.raises(CallFailed, match="write"):
                reader.call(KeyValue.put, "k", b"other")
    assert status_of_put(shop.http_urls[0], shop.tls()) in (200, 204)
    assert status_of_put(shop.http_urls[0], shop.tls("report")) == 403
    assert status_of_put(shop.http_urls[0], shop.tls("stranger")) == 401
    engine = create_engine(raft_cluster.url + "&machine=sql")
    with engine.connect() as connection:
        assert connection.scalar(text("select 1")) == 1
    engine.dispose()
    raft_cluster.wipe("n2").end()
    raft_cluster.check()


@pytest.mark.parametrize(
    "roles, message",
    [
        ({"shop": "wirte"}, "wirte"),
        ({"ca": "read"}, "cannot be named"),
        ({"../x": []}, "cannot be named"),
        (["shop"], "names no clients"),
    ],
)
def test_invalid_roles(tmp_path, roles, message):
    with pytest.raises(ValueError, match=message):
        Credentials(tmp_path).create(roles)


def test_a_mistyped_client_is_an_error_and_not_a_client_without_roles(tmp_path):
    credentials = Credentials(tmp_path)
    credentials.create(ROLES)
    with pytest.raises(ValueError, match="did you mean 'report'"):
        credentials.client("reprot")
