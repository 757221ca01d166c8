"""500 watches of a store with 48 shards, on three real nodes. With `-s`, the test prints what the watches cost."""

import asyncio
import json
import os
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import aiohttp
import pytest

from raftlog import Client, Ok
from raftlog.admin.local_cluster import LocalCluster
from raftlog.util.process.process_limits import raise_file_limit
from statemachines.kv import KeyValue
from statemachines.kv.watch import Watch
from tests.support.polling import until
from tests.support.processes import TIMEOUT, process

pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.linux]

WATCHES, SHARDS, CLIENTS, KEYS, IDLE_SECONDS = 500, 48, 25, 100, 10


def report(text: str) -> None:
    print(text)  # noqa: T201 - a measurement for the manual


async def watch_in_python(client: Client, seen: Counter[str]) -> None:
    async for change in Watch(client.machine("store")):
        seen[change.key] += 1


async def watch_over_http(session: aiohttp.ClientSession, urls: list[str], seen: Counter[str]) -> None:
    """Follow `/kv-watch` as a browser does, but reconnect to the next node."""
    last_id = ""
    while True:
        headers, keys = {"Last-Event-ID": last_id} if last_id else {}, []
        with suppress(aiohttp.ClientError):
            async with session.get(
                f"{urls[0].rstrip('/')}/machines/store/kv-watch", headers=headers
            ) as response:
                async for line in response.content:
                    if line.startswith(b"data: "):
                        keys += [change["key"] for change in json.loads(line[6:]).get("changes", ())]
                    elif line.startswith(b"id: ") and (last_id := line[4:].strip().decode()):
                        seen.update(keys)
                        keys = []
        urls.append(urls.pop(0))
        await asyncio.sleep(1)


async def idle_cost(pids: list[int]) -> str:
    """Return each process's share of a core while nothing is written, and its memory."""

    def read(pid: int) -> tuple[float, int]:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        seconds = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        return seconds, int(fields[21]) * os.sysconf("SC_PAGE_SIZE") >> 20

    before = list(map(read, pids))
    await asyncio.sleep(IDLE_SECONDS)
    return ", ".join(
        f"{(seconds - earlier) / IDLE_SECONDS:.1%} {mib} MiB"
        for (earlier, _), (seconds, mib) in zip(before, map(read, pids), strict=True)
    )


async def count_subscribers(session: aiohttp.ClientSession, url: str) -> int:
    async with session.get(f"{url.rstrip('/')}/metrics") as response:
        lines = (await response.text()).splitlines()
    return next(int(float(line.split()[1])) for line in lines if line.startswith("raftlog_subscribers "))


@pytest.mark.parametrize("through", ["one client", "many clients", "HTTP"])
async def test_every_watch_gets_every_change_once_although_a_node_is_killed(
    tmp_path: Path, through: str
) -> None:
    raise_file_limit()
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(LocalCluster(tmp_path / "cluster", http_port=0))
        await cluster.until_serving()
        add = (
            "machine",
            "add",
            "store=kv",
            f"--shards={SHARDS}",
            "--timeout=120",
            f"--dir={cluster.directory}",
        )
        assert (added := await asyncio.to_thread(process, *add)).code == 0, added.err
        writer = await stack.enter_async_context(Client(cluster.addresses, deadline=TIMEOUT))
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0), timeout=aiohttp.ClientTimeout()
        )
        await stack.enter_async_context(session)
        pids, urls, written = [*cluster.pids, os.getpid()], list(cluster.urls), Counter[str]()
        seen, tasks = [Counter[str]() for _ in range(WATCHES)], list[asyncio.Task[None]]()

        def have_all() -> bool:
            for task in filter(asyncio.Task.done, tasks):
                task.result()
            return all(len(keys) >= len(written) for keys in seen[: len(tasks)])

        async def write(count: int) -> None:
            keys = [f"k{len(written) + n}" for n in range(count)]
            results = await writer.machine("store").call_many(KeyValue.put, [(key, b"v") for key in keys])
            assert all(isinstance(result, Ok) for result in results), results
            written.update(keys)

        async def deliver(what: str) -> None:
            began = time.monotonic()
            await until(have_all, TIMEOUT, interval=0.05, what=what)
            report(f"{what}: {time.monotonic() - began:.1f} s")

        await write(1)
        await asyncio.sleep(IDLE_SECONDS)
        report(f"\n{through}; n1, n2, n3 and the test without watches: {await idle_cost(pids)}")
        clients = [writer]
        if through == "many clients":
            clients = [
                await stack.enter_async_context(Client(cluster.addresses, deadline=TIMEOUT))
                for _ in range(CLIENTS)
            ]
        try:
            for n, keys in enumerate(seen):
                if through == "HTTP":
                    watching = watch_over_http(session, urls[n % 3 :] + urls[: n % 3], keys)
                else:
                    watching = watch_in_python(clients[n % len(clients)], keys)
                tasks.append(asyncio.create_task(watching))
            await deliver("all watches have the first value")
            await write(1)
            await deliver("all watches are subscribed")
            await write(KEYS)
            await deliver(f"all watches have {KEYS} changes")
            await asyncio.sleep(3)
            report(f"with idle watches: {await idle_cost(pids)}")
            streams = [await count_subscribers(session, url) for url in urls]
            report(f"streams: {streams}")
            assert WATCHES <= sum(streams) <= 3 * WATCHES

            await write(KEYS)
            cluster.kill(streams.index(max(streams)))
            await write(KEYS)
            await deliver("all watches have the changes around the kill")
            await asyncio.sleep(3)
            assert all(keys == written for keys in seen)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
