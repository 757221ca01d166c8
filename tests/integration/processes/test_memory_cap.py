"""Real nodes with little memory reject a writer that never stops, and keep running."""

import resource
from itertools import count

import pytest

from raftlog import Client, LocalCluster
from statemachines.kv import KeyValue, Put, QuotaExceeded

pytestmark = [pytest.mark.real, pytest.mark.accept]

CAP = 1 << 30


@pytest.mark.parametrize("keys, size", [(1, 900_000), (2000, 100)])
async def test_the_default_quota_fits_the_memory(tmp_path, keys, size):
    async def write_forever():
        for batch in count():
            await client.call(KeyValue.put_many, [Put(f"{batch}/{key}", bytes(size)) for key in range(keys)])

    limits = resource.getrlimit(resource.RLIMIT_DATA)
    resource.setrlimit(resource.RLIMIT_DATA, (CAP, limits[1]))  # the nodes inherit the cap
    try:
        async with LocalCluster(tmp_path) as cluster, Client(cluster.addresses, deadline=60) as client:
            pids = cluster.pids
            with pytest.raises(QuotaExceeded) as caught:
                await write_forever()
            assert caught.value.quota == CAP // 4
            assert await client.call(KeyValue.delete_prefix, "0/") == keys
            for status in await cluster.statuses():
                assert any("of its quota" in text for text in status.impairments)
            assert cluster.pids == pids
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, limits)
