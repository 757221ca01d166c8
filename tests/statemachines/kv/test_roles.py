"""Roles for a key prefix: which calls they cover, and that they and the owners of sessions hold on a real node."""

import pytest

from raftlog import CallFailed, Machine, SubscriptionRefused, command, encode_call
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.state_machine import SESSIONS
from raftlog.machine.typed_machine import machine_methods
from raftlog.pb import client_pb2 as pb
from raftlog.server.access import Access, AccessRole, Permit, identify_caller
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.tls import TlsFiles
from statemachines.kv import Changed, Delete, DeletePrefix, Get, IfValue, Increment, KeyValue, Put, Scan
from statemachines.kv.live_copy import LiveCopy
from tests.raftlog.server.access.support import change_list, client_of, guarded, http_of, write_list

SHOP = ["write:kv/shop/*", "read:kv/flags/*"]


@pytest.fixture
def allows(tmp_path):
    write_list(tmp_path, {"shop": SHOP})
    permit = Permit(Access(tmp_path / "access.toml"), identify_caller(["shop"], ""))

    def allows(method, *arguments, kind=KeyValue, name="kv"):
        role = AccessRole.READ if method.call.is_query else AccessRole.WRITE
        return permit.why_call_denied(role, name, kind, encode_call(method, *arguments)) is None

    return allows


@pytest.mark.parametrize(
    "key, may_read, may_write",
    [("shop/a", True, True), ("shop/", True, True), ("shop/*", True, True), ("flags/a", True, False)]
    + [(key, False, False) for key in ("", "*", "shop", "shop*", "shops/a", "Shop/a", "a/shop/a")],
)
def test_a_key_or_prefix_must_lie_within_a_role(allows, key, may_read, may_write):
    reads = [
        allows(method, key) for method in (KeyValue.get, KeyValue.scan, KeyValue.list_keys, KeyValue.count)
    ]
    reads += [
        allows(KeyValue.key_history, key),
        *(
            allows(method, key, 1)
            for method in (
                KeyValue.get_as_of,
                KeyValue.list_as_of,
                KeyValue.changes_since,
                KeyValue.diff_keys,
            )
        ),
        allows(KeyValue.diff_key, key, 1),
        allows(KeyValue.preview_deletion, key),
        allows(KeyValue.get_many, ["shop/a", key]),
        allows(KeyValue.txn, [IfValue(key, "==", None)]),
        *(allows(KeyValue.txn, [], [], [operation]) for operation in (Get(key), Scan(key))),
    ]
    writes = [allows(method, key) for method in (KeyValue.delete, KeyValue.delete_prefix, KeyValue.increment)]
    writes += [allows(KeyValue.put, key, b""), allows(KeyValue.put_many, [Put("shop/a", b""), Put(key, b"")])]
    writes += [
        allows(KeyValue.erase_history, key),
        allows(KeyValue.roll_back_key, key, 1),
        allows(KeyValue.roll_back_page, key, 1, 2),
        allows(KeyValue.roll_back_keys, key, 1),
        allows(KeyValue.roll_back_as_previewed, key, 1, ""),
        allows(KeyValue.delete_as_previewed, key, ""),
    ]
    for operation in (Put(key, b""), Delete(key), DeletePrefix(key), Increment(key)):
        writes += [allows(KeyValue.txn, [], [operation]), allows(KeyValue.txn, [], [], [operation])]
    assert (set(reads), set(writes)) == ({may_read}, {may_write})


class Audited(KeyValue):
    @command
    def delete(self, key: str) -> bool:
        return False


def test_leases_overrides_and_other_state_machines_are_not_covered(allows):
    assert not any(
        allows(method, 1) for method in (KeyValue.revoke_lease, KeyValue.renew_lease, KeyValue.lease_info)
    )
    assert not allows(KeyValue.put_many, [Put("shop/a", b"", lease=1)])
    assert not allows(KeyValue.txn, [], [], [Put("shop/a", b"", lease=1)])
    assert not allows(machine_methods(Audited)["delete"], "shop/a", kind=Audited)
    assert allows(KeyValue.get, "shop/a", kind=Audited)
    assert not allows(KeyValue.get, "shop/a", name="other")


def test_another_base_class_keeps_its_own_parts():
    class Branches(Machine):
        part_roles = "shop:part_roles"

    class Both(KeyValue, Branches):
        pass

    assert (Both.part_roles, Audited.part_roles) == (Branches.part_roles, KeyValue.part_roles)


@pytest.mark.real
@pytest.mark.medium
async def test_a_prefix_role_holds_for_events_a_live_copy_and_http(tmp_path):
    async with (
        guarded(tmp_path) as server,
        client_of(server, tmp_path, "admin") as admin,
        client_of(server, tmp_path, "shop") as shop,
        http_of(server, tmp_path, "shop") as http,
    ):
        change_list(server, tmp_path, shop=SHOP)
        async with LiveCopy(shop, "flags/") as flags:
            await flags.wait_for(
                await admin.call(KeyValue.put_many, [Put("flags/a", b"on"), Put("secret", b"x")])
            )
            assert dict(flags) == {"flags/a": b"on"}
        for prefix in ("", "flags", "secret"):
            with pytest.raises(SubscriptionRefused, match="needs the role read:kv"):
                await anext(shop.subscribe(Changed, prefix=prefix))
        with pytest.raises(CallFailed, match=r"needs the role write:kv/flags/a\*"):
            await shop.call(KeyValue.put, "flags/a", b"off")

        for method, path, is_allowed in [
            ("PUT", "/kv/shop/a", True),
            ("GET", "/kv/flags/a", True),
            ("GET", "/kv?prefix=flags/", True),
            ("GET", "/kv-watch?prefix=flags/", True),
            ("GET", "/machines/kv/v1/events?prefix=flags/", True),
            ("DELETE", "/kv?prefix=shop/", True),
            ("PUT", "/kv/flags/a", False),
            ("DELETE", "/kv/flags/a", False),
            ("DELETE", "/kv?prefix=s", False),
            *(
                ("GET", path, False)
                for path in (
                    "/kv/secret",
                    "/kv",
                    "/kv-watch",
                    "/machines/kv/v1/events",
                    "/v1/events?kind=Changed&prefix=s",
                )
            ),
        ]:
            async with http.request(method, path) as response:
                assert response.ok if is_allowed else response.status == 403, (method, path)


@pytest.mark.real
@pytest.mark.medium
async def test_sessions_and_idempotency_keys_belong_to_their_callers(tmp_path):
    async with (
        guarded(tmp_path) as server,
        client_of(server, tmp_path, "shop") as shop,
        client_of(server, tmp_path, "other") as other,
        http_of(server, tmp_path, "shop") as shop_http,
        http_of(server, tmp_path, "other") as other_http,
    ):
        change_list(server, tmp_path, shop=["write"], other=["write"])
        await shop.call(KeyValue.put_many, [Put("alive", b"", session=True)])
        await shop_http.put("/kv/by-http")
        sessions = list(server.node.replica(0).applier.sessions._sessions)
        assert len(sessions) == 2, "the client's session, and that of the HTTP port"

        dialer = GrpcDialer(tls=TlsFiles(tmp_path / "ca.pem", token="other"))
        for session in sessions:
            assert await other.options(machine=SESSIONS).call(Sessions.close, session) is False
            request = pb.CallRequest(
                client_id=session, sequence=1, machine="kv", body=KeyValue.delete.call.encode("alive")
            )
            reply = await dialer.call(
                server.advertised, "/raftlog.pb.Log/Call", request.SerializeToString(), timeout=60
            )
            assert "session" in pb.CallReply.FromString(reply).reason
        await dialer.close()
        assert await shop.call(KeyValue.delete, "alive")

        counts = [
            await client.options(idempotency_key="k").call(KeyValue.increment, "n")
            for client in (shop, other, shop)
        ]
        for http in (shop_http, other_http, shop_http):
            response = await http.post("/v1/increment", json={"key": "n"}, headers={"Idempotency-Key": "h"})
            counts.append((await response.json())["result"])
        assert counts == [1, 2, 1, 3, 4, 3]
