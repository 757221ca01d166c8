"""Runs the examples of docs/locks.md."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from statemachines.held import holder_of, watch_holder
from statemachines.lock import Locks, Resource
from tests.docs.pages import python_blocks
from tests.docs.reader import follow
from tests.support.cluster import SimulatedCluster, client_of, cluster_test
from tests.support.polling import until

PAGE: dict[str, Any] = {}
for source in python_blocks("docs/locks.md")[:-1]:  # the last block is the queue's program
    exec(compile(source, "docs/locks.md", "exec"), PAGE)  # noqa: S102 - our own page


@pytest.mark.real
@pytest.mark.slow
def test_a_reader_runs_commands_under_a_lock(tmp_path: Path) -> None:
    assert follow("docs/locks.md", tmp_path, sections=["run-a-command-under-a-lock"]) == 3


def test_the_fence_refuses_an_old_token() -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript("create table fence as select 0 as token; create table reports (text)")
        PAGE["publish"](database, 2, "first")
        PAGE["publish"](database, 2, "second")
        with pytest.raises(PermissionError):
            PAGE["publish"](database, 1, "late")
        assert database.execute("select * from reports").fetchall() == [("first",), ("second",)]


@cluster_test(machine=Locks)
async def test_a_leader_is_found_and_campaigns_again(world: SimulatedCluster) -> None:
    async with client_of(world, "service") as client:
        await PAGE["write_report"](client)
        assert await client.call(Locks.resource, "reports") == Resource(1, b"the report")
        seen: list[str | None] = []

        async def watch_leader() -> None:
            async for leader in watch_holder(client, "scheduler"):
                seen.append(leader and leader.value)  # noqa: PERF401 - the list is read meanwhile

        follower = asyncio.create_task(watch_leader())
        await until(lambda: seen == [None])

        async def lead(token: int) -> None:
            assert (await holder_of(client, "scheduler")).value == "10.0.0.1:80"
            await until(lambda: seen[-1] is not None)
            if token == 2:
                await client.call(Locks.release, "scheduler", token)
                await asyncio.Event().wait()

        await PAGE["campaign"](client, "10.0.0.1:80", lead)
        await until(lambda: seen == [None, "10.0.0.1:80", None, "10.0.0.1:80", None])
        follower.cancel()
        await asyncio.wait([follower])
