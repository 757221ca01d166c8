"""A node full of watches, or of stalled readers, stays within the manual's memory. `-s` shows the peaks."""

import asyncio
import re
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from raftlog import NOW, Client
from raftlog.admin.local_cluster import LocalCluster
from raftlog.transport.client.frames import SubscribeFrame, encode_subscribe_frame
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.client.link import Purpose, close_quickly
from raftlog.transport.client.pieces import ClientEnd
from raftlog.transport.client.watching import MAX_WATCHES
from statemachines.kv import Changed, HistoryLimits, KeyValue
from tests.raftlog.server.http.support import stalled_reader
from tests.support.inbox import LOOKUPS, Inbox
from tests.support.polling import until
from tests.support.stock import Stock, poll_frame

pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.linux]

LIMIT_MIB, STEP = 500, 500
RESULT_BYTES = 900_000
STREAMS, WRITES, VALUE = 300, 24, b"x" * 200_000
BURST = 50
"""The streams that connect at once. More could overflow the port's backlog."""


def peak_mib(cluster: LocalCluster) -> int:
    status = Path(f"/proc/{cluster.pids[0]}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10


async def test_15000_watches_of_1000_lookups_fit_and_see_their_changes(tmp_path: Path) -> None:
    users = [f"user-{number:05}@mail.department.example.org" for number in range(MAX_WATCHES)]
    seen, tasks = dict[str, int](), list[asyncio.Task[None]]()

    async def follow(user: str) -> None:
        async for count in client.watch(Inbox.unread, user):
            seen[user] = count

    async def enforce_limit() -> None:
        try:
            while True:
                assert peak_mib(cluster) <= LIMIT_MIB, f"with {len(seen)} watches"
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
        before = peak_mib(cluster)
        tasks.append(group.create_task(enforce_limit()))
        for first in range(0, len(users), STEP):
            tasks.extend(group.create_task(follow(user)) for user in users[first : first + STEP])
            await until(lambda: len(seen) == len(tasks) - 1, 600, interval=0.05)
        changed = dict.fromkeys(users[::149], LOOKUPS - 1)
        for number, user in enumerate(changed):
            await client.call(Inbox.mark, user, number * 9)
        await until(lambda: seen == dict.fromkeys(users, LOOKUPS) | changed, 600, interval=0.2)
        print(f"{before} MiB without watches, and a peak of {peak_mib(cluster)} MiB")  # noqa: T201 - for the manual
        assert peak_mib(cluster) <= LIMIT_MIB
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize("watchers", ["distinct HTTP", "equal HTTP", "gRPC", "direct"])
async def test_stalled_watchers_fit_and_keep_nobody_out(tmp_path: Path, watchers: str) -> None:
    flags = ("--direct-port", "0") if watchers == "direct" else ()
    async with (
        LocalCluster(
            tmp_path / "cluster", nodes=1, machine="tests.support.stock:Stock", http_port=0, flags=flags
        ) as cluster,
        Client(cluster.addresses, deadline=600) as client,
        AsyncExitStack() as stack,
    ):
        await cluster.until_serving()
        before, [address] = peak_mib(cluster), cluster.addresses
        if watchers.endswith("HTTP"):
            for number in range(800 if watchers == "equal HTTP" else 400):
                size = RESULT_BYTES + number * (watchers == "distinct HTTP")
                path = f"/v1/watch/label?item=tea&size={size}"
                stack.enter_context(await stalled_reader(cluster.urls[0].removeprefix("http://"), path))
                assert peak_mib(cluster) <= LIMIT_MIB
        else:
            stack.push_async_callback((dialer := GrpcDialer(timeout=60)).close)
            links = [await dialer.dial(address) for _ in range(10)]
            if watchers == "direct":
                await until(lambda: dialer.reaches_directly(address), 60)
            for number, link in enumerate(links):
                readers = range(60 * number, 60 * (number + 1))
                await ClientEnd(link).send(poll_frame(RESULT_BYTES, readers))
                # This query runs after the stalled watcher's queries, so it shows that the node has got this far.
                async with client.watch(Stock.label, "tea", RESULT_BYTES, -1 - number) as watch:
                    await watch.get()
                assert peak_mib(cluster) <= LIMIT_MIB
        async with client.watch(Stock.label, "tea", RESULT_BYTES) as watch:
            for count in range(1, 9):
                await client.call(Stock.put, "tea", count)
                assert int(await watch.get()) == count
        print(f"{watchers}: {before} MiB without watches, and a peak of {peak_mib(cluster)} MiB")  # noqa: T201
        assert peak_mib(cluster) <= LIMIT_MIB


@pytest.mark.parametrize(
    "stream", ["/kv-watch", "/kv-watch?from=now", "/v1/events?from=now", "/kv-changes?since=", "gRPC"]
)
async def test_stalled_event_streams_fit_and_keep_nobody_out(tmp_path: Path, stream: str) -> None:
    async with (
        LocalCluster(tmp_path / "cluster", nodes=1, http_port=0) as cluster,
        Client(cluster.addresses, deadline=600) as client,
        AsyncExitStack() as stack,
    ):
        await cluster.until_serving()
        await client.call(KeyValue.keep_history, HistoryLimits())
        for number in range(8):
            version = await client.call(KeyValue.put, f"old {number}", VALUE)
        before, [address] = peak_mib(cluster), cluster.addresses
        if stream == "gRPC":
            _, end = await client.call_with_position(KeyValue.count)
            stack.push_async_callback((dialer := GrpcDialer(timeout=60)).close)
            request = encode_subscribe_frame(SubscribeFrame(start=end.in_history("")))
            for _ in range(STREAMS):
                link = ClientEnd(await dialer.dial(address, Purpose.EVENTS), Purpose.EVENTS)
                stack.push_async_callback(close_quickly, link)
                await link.send(request)
        else:
            path = f"{stream}{version}" if stream.endswith("=") else stream
            host = cluster.urls[0].removeprefix("http://")
            for _ in range(STREAMS // BURST):
                for reader in await asyncio.gather(*(stalled_reader(host, path) for _ in range(BURST))):
                    stack.enter_context(reader)
        async with client.subscribe(Changed, start=NOW) as changes:
            for number in range(WRITES):
                await client.call(KeyValue.put, f"new {number % 8}", VALUE)
                assert (await anext(changes)).key == f"new {number % 8}"
        print(f"{stream}: {before} MiB without streams, and a peak of {peak_mib(cluster)} MiB")  # noqa: T201
        assert peak_mib(cluster) <= LIMIT_MIB
