"""A table of etcd's semantics. The example must pass it in the simulator, and a real etcd confirms the table."""

import pytest
from google.protobuf.message import Message
from raft_etcd.errors import EtcdError
from raft_etcd.machine import Etcd

from tests.examples.etcd.clients import ALL, call, needs, real_etcd, services_at
from tests.support.cluster import follower_of, run_cluster

A, B, C = ({"key": key} for key in (b"a", b"b", b"c"))


def at(revision, **fields):
    return {"header": {"revision": revision}, **fields}


def then(*operations):
    return {"success": operations}


# A step is a method, a request, and either fields of the response or the text of an error.
SETUP = [
    ("range", ALL, at(1, count=0)),
    ("put", {**A, "value": b"2"}, at(2)),
    ("put", {**B, "value": b"1"}, at(3)),
]
CASES = {
    "a deletion restarts the version": [
        ("put", {**A, "prev_kv": True}, at(4, prev_kv={"value": b"2"})),
        ("range", A, {"kvs": [{"create_revision": 2, "mod_revision": 4, "version": 2}]}),
        ("delete_range", ALL, at(5, deleted=2)),
        ("delete_range", ALL, at(5, deleted=0)),
        ("put", A, at(6)),
        ("range", A, {"kvs": [{"create_revision": 6, "version": 1}]}),
    ],
    "the count ignores limit and filters": [
        ("range", {**ALL, "limit": 1}, {"count": 2, "more": True, "kvs": [A]}),
        ("range", {**ALL, "limit": 2}, {"more": False}),
        ("range", {**ALL, "min_mod_revision": 3}, {"count": 2, "kvs": [B]}),
        ("range", {**ALL, "count_only": True, "limit": 1}, {"count": 2, "more": False, "kvs": []}),
    ],
    "ranges exclude their end, and sort before values are dropped": [
        ("range", {**A, "range_end": b"b"}, {"kvs": [A]}),
        ("range", {**B, "range_end": b"a"}, {"kvs": []}),
        ("range", {**ALL, "sort_target": "VALUE", "keys_only": True}, {"kvs": [{**B, "value": b""}, A]}),
        ("range", {**ALL, "sort_order": "DESCEND", "limit": 1}, {"kvs": [B]}),
    ],
    "the past is readable from the compaction on": [
        ("delete_range", A, at(4)),
        ("compact", {"revision": 3}, at(4)),
        ("range", {**ALL, "revision": 3}, at(4, kvs=[A, B])),
        ("range", {**ALL, "revision": -1}, {"kvs": [B]}),
        ("range", {**ALL, "revision": 2}, "has been compacted"),
        ("compact", {"revision": 3}, "has been compacted"),
        ("compact", {"revision": 5}, "future revision"),
    ],
    "a failed transaction has no effect": [
        ("compact", {"revision": 3}, {}),
        ("txn", then({"put": C}, {"range": {**A, "revision": 2}}), "has been compacted"),
        ("txn", then({"put": C}, {"range": {**A, "revision": 4}}), "future revision"),
        ("txn", then({"put": C}, {"put": {**A, "lease": 9}}), "lease not found"),
        ("range", C, at(3, count=0)),
    ],
    "reads see a transaction's writes, but nested comparisons do not": [
        (
            "txn",
            then({"put": C}, {"range": C}, {"txn": {"compare": [{**C, "version": 0}]}}),
            at(4, responses=[{}, {"range": {"count": 1}}, {"txn": {"succeeded": True}}]),
        ),
    ],
    "a missing key has no value, and a range compares every key": [
        (
            "txn",
            {"compare": [{**C, "target": "VALUE", "result": "NOT_EQUAL", "value": b"x"}]},
            {"succeeded": False},
        ),
        ("txn", {"compare": [{**C, "target": "LEASE", "result": "GREATER"}]}, {"succeeded": False}),
        ("txn", {"compare": [{**ALL, "target": "MOD", "mod_revision": 2}]}, {"succeeded": False}),
        ("txn", {"compare": [{**ALL, "version": 1}]}, at(3, succeeded=True)),
    ],
    "a branch writes a key once": [
        ("txn", {"failure": [{"put": A}, {"put": A}]}, "duplicate key"),
        ("txn", then({"put": A}, {"txn": then({"delete_range": A})}), "duplicate key"),
        ("txn", then({"txn": {"success": [{"put": A}], "failure": [{"put": A}]}}), at(4)),
        ("txn", then({"delete_range": A}, {"delete_range": A}), at(5)),
    ],
    "two overlaps escape that rule": [
        ("txn", then({"delete_range": ALL}, {"put": A}), at(4)),
        ("txn", then({"txn": then({"put": C})}, {"txn": then({"delete_range": C})}), at(5)),
        ("range", ALL, {"kvs": [{**A, "version": 1}]}),
    ],
    "a lease deletes the keys that still name it": [
        ("lease_grant", {"id": 7, "ttl": 600}, at(3, id=7, ttl=600)),
        ("lease_grant", {"id": 7, "ttl": 600}, "already exists"),
        ("txn", then(*({"put": {**key, "lease": 7}} for key in (A, B, C))), at(4)),
        ("put", A, at(5)),
        ("put", {**B, "ignore_lease": True}, at(6)),
        ("lease_revoke", {"id": 7}, at(7)),
        ("range", ALL, {"kvs": [A]}),
        ("lease_keep_alive", {"id": 7}, {"id": 7, "ttl": 0}),
        ("lease_time_to_live", {"id": 7}, {"ttl": -1}),
        ("lease_revoke", {"id": 7}, "lease not found"),
    ],
    "requests have limits": [
        ("put", {}, "key is not provided"),
        ("put", {**C, "ignore_value": True}, "key not found"),
        ("put", {**A, "ignore_value": True, "value": b"x"}, "value is provided"),
        ("put", {**A, "value": bytes(1600 << 10)}, "request is too large"),
        ("txn", then(*[{"range": A}] * 129), "too many operations"),
        ("txn", then({}), "key not found"),
        ("lease_grant", {"ttl": 10**10}, "too large lease TTL"),
        ("lease_grant", {"ttl": -1}, {"ttl": 2}),
    ],
}


def matches(found, expected):
    if isinstance(found, Message):
        return all(matches(getattr(found, name), value) for name, value in expected.items())
    if isinstance(expected, list):
        return len(found) == len(expected) and all(map(matches, found, expected))
    return found == expected


async def check(server, case):
    for method, request, expected in (*SETUP, *CASES[case]):
        if isinstance(expected, str):
            with pytest.raises(EtcdError, match=expected):
                await call(server, method, **request)
        else:
            assert matches(await call(server, method, **request), expected), (method, request)


@pytest.mark.parametrize("case", CASES)
def test_the_example(case):
    run_cluster(lambda world: check(services_at(world, follower_of(world)), case), machine=Etcd)


@needs("etcd")
@pytest.mark.accept
@pytest.mark.real
@pytest.mark.asyncio
@pytest.mark.parametrize("case", CASES)
async def test_a_real_etcd(case, tmp_path):
    async with real_etcd(tmp_path) as etcd:
        await check(etcd, case)
