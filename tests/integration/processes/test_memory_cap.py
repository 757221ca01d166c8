"""Real nodes with little memory reject a writer that never stops, and keep running."""

import asyncio
import resource
import subprocess
import sys
from itertools import count

import pytest

from raftlog import Client, LocalCluster
from statemachines.kv import KeyValue, Put, QuotaExceeded

pytestmark = [pytest.mark.real, pytest.mark.accept]

CAP = 1 << 30


@pytest.mark.parametrize("keys, size", [(1, 900_000), (2000, 100)])
def test_the_default_quota_fits_the_memory(tmp_path, keys, size):
    # The nodes inherit the cap from a new process, because earlier tests may have made this one larger than the cap.
    subprocess.run([sys.executable, "-P", __file__, tmp_path, str(keys), str(size)], check=True)


async def fill(directory, keys, size):
    async def write_forever():
        for batch in count():
            await client.call(KeyValue.put_many, [Put(f"{batch}/{key}", bytes(size)) for key in range(keys)])

    async with LocalCluster(directory) as cluster, Client(cluster.addresses, deadline=60) as client:
        pids = cluster.pids
        with pytest.raises(QuotaExceeded) as caught:
            await write_forever()
        assert caught.value.quota == CAP // 4
        assert await client.call(KeyValue.delete_prefix, "0/") == keys
        for status in await cluster.statuses():
            assert any("of its quota" in text for text in status.impairments)
        assert cluster.pids == pids


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_DATA, (CAP, CAP))
    asyncio.run(fill(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
