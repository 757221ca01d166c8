"""A node full of watches with many reads stays within the manual's memory. With `-s`, the test prints the peak."""

import asyncio
import re
from pathlib import Path

import pytest

from raftlog import Client
from raftlog.admin.local_cluster import LocalCluster
from raftlog.transport.client.watching import MAX_WATCHES
from tests.support.inbox import LOOKUPS, Inbox
from tests.support.polling import until

pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.linux]

LIMIT_MIB, STEP = 500, 500


async def test_15000_watches_of_1000_lookups_fit_and_see_their_changes(tmp_path: Path) -> None:
    users = [f"user-{number:05}@mail.department.example.org" for number in range(MAX_WATCHES)]
    seen, tasks = dict[str, int](), list[asyncio.Task[None]]()

    async def follow(user: str) -> None:
        async for count in client.watch(Inbox.unread, user):
            seen[user] = count

    def peak_mib() -> int:
        status = Path(f"/proc/{cluster.pids[0]}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10

    async def enforce_limit() -> None:
        try:
            while True:
                assert peak_mib() <= LIMIT_MIB, f"with {len(seen)} watches"
                await asyncio.sleep(0.05)
        except AssertionError:
            cluster.kill(0)
            raise

    async with (
        LocalCluster(tmp_path / "cluster", nodes=1, machine="tests.support.inbox:Inbox") as cluster,
        Client(cluster.addresses, deadline=600) as client,
        asyncio.TaskGroup() as group,
    ):
        await cluster.until_serving()
        before = peak_mib()
        tasks.append(group.create_task(enforce_limit()))
        for first in range(0, len(users), STEP):
            tasks.extend(group.create_task(follow(user)) for user in users[first : first + STEP])
            await until(lambda: len(seen) == len(tasks) - 1, 600, interval=0.05)
        changed = dict.fromkeys(users[::149], LOOKUPS - 1)
        for number, user in enumerate(changed):
            await client.call(Inbox.mark, user, number * 9)
        await until(lambda: seen == dict.fromkeys(users, LOOKUPS) | changed, 600, interval=0.2)
        print(f"{before} MiB without watches, and a peak of {peak_mib()} MiB")  # noqa: T201 - for the manual
        assert peak_mib() <= LIMIT_MIB
        for task in tasks:
            task.cancel()
