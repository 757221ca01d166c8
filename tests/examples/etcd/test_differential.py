"""Random requests get the same responses and events from three real nodes as from a real etcd."""

from contextlib import AsyncExitStack
from random import Random

import grpc
import pytest
from raft_etcd.machine import Etcd

from tests.examples.etcd.clients import call, needs, outcome, real_etcd, watching
from tests.examples.etcd.random_requests import KEYS, RandomRequests

pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.asyncio, needs("etcd")]


async def comparable(server, method, fields):
    """Return an outcome without what depends on the time or on the order of a Go map."""
    result = await outcome(server, method, fields)
    if method == "lease_time_to_live":
        result["ttl"] = round(int(result["ttl"]) / int(result.get("grantedTtl", 1)))
        result.get("keys", []).sort()
    elif method == "lease_leases":
        result.get("leases", []).sort(key=str)
    return result


async def replay(server, fields, end):
    """Return what a new watch receives before the revision `end`, from which on every key has both kinds of events."""
    async with watching(server) as stream:
        response, events = await stream.create(**fields), []
        while not response.canceled and not (events and events[-1].kv.mod_revision >= end):
            response = await stream.receive()
            events += response.events
    return (
        response.cancel_reason,
        response.compact_revision,
        [each for each in events if each.kv.mod_revision < end],
    )


@pytest.mark.raft_cluster(machine=Etcd)
@pytest.mark.parametrize("seed", range(3))
async def test_responses_and_events_are_equal(seed, async_raft_cluster, tmp_path):
    requests = RandomRequests(random := Random(seed))
    compacted = event_count = 0
    async with real_etcd(tmp_path) as etcd, AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(grpc.aio.insecure_channel(each))
            for each in async_raft_cluster.front_ends
        ]
        for step in range(1, 3001):
            method, fields = requests.next()
            expected = await comparable(etcd, method, fields)
            assert await comparable(random.choice(nodes), method, fields) == expected, (step, method, fields)
            if isinstance(expected, dict):
                requests.revision = int(expected["header"]["revision"])
                compacted = fields["revision"] if method == "compact" else compacted
            if step % 50:
                continue

            for server in (etcd, nodes[0]):
                await call(server, "txn", success=[{"put": {"key": key}} for key in KEYS])
                await call(server, "delete_range", key=b"\0", range_end=b"\0")
            watch = {
                **requests.keys(),
                # Not at the compaction itself, where older releases of etcd lose deletions.
                "start_revision": max(1, compacted + random.choice((-1, 1, 1, 1))),
                "prev_kv": random.random() < 0.5,
                "excluded": random.choice(([], [], ["PUT"], ["DELETE"])),
            }
            expected = await replay(etcd, watch, requests.revision + 1)
            assert await replay(nodes[0], watch, requests.revision + 1) == expected, (step, watch)
            event_count += len(expected[2])
    assert event_count > 100
