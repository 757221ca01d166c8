"""`raftlog compare`, which compares the states of real nodes by digests that copies of their processes make."""

import asyncio
import json
from pathlib import Path

import pytest

from raftlog import Client, Level, Machine, command, query
from raftlog.admin.local_cluster import LocalCluster
from tests.support.processes import process


class Stock(Machine):
    """A query of one node changes the state there, as a flipped bit would."""

    items: dict[str, int]

    def __init__(self) -> None:
        self.items = {}

    @command
    def add(self, count: int) -> None:
        self.items |= {f"item {number}": number for number in range(count)}

    @query
    def flip(self) -> int:
        dict.__setitem__(self.items, "item 7", self.items["item 7"] + 1)  # which is not undone
        return self.items["item 7"]

    @query
    def seventh(self) -> int:
        return self.items["item 7"]


async def ask(address: str, method) -> int:
    async with Client([address], level=Level.LOCAL, follow=False) as client:
        return await client.call(method)


@pytest.mark.slow
@pytest.mark.real
async def test_compare_names_and_repairs_a_diverged_replica(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path / "c", machine=f"{__name__}:Stock") as cluster:
        async with Client(cluster.addresses) as client:
            await client.call(Stock.add, 1_000)
        flags = ("--dir", str(tmp_path / "c"))
        equal = await asyncio.to_thread(process, "compare", *flags, "--json")
        assert (equal.code, len(json.loads(equal.out)["same"])) == (0, 3)
        rows = json.loads((await asyncio.to_thread(process, "status", *flags, "--json")).out)["nodes"]
        wrong = next(row for row in rows if row["role"] == "leader")
        assert await ask(wrong["address"], Stock.flip) == 8
        found = await asyncio.to_thread(process, "compare", *flags)
        assert found.code == 1
        assert "in 'items' since" in found.err
        assert wrong["node"] in found.err
        while (await asyncio.to_thread(process, "compare", *flags)).code:
            pass
        assert [await ask(address, Stock.seventh) for address in cluster.addresses] == [7, 7, 7]
