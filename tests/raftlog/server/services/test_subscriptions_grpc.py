"""Event subscriptions to a real server over gRPC: asyncio and blocking clients, restarts, and clean stops."""

import asyncio
from collections.abc import AsyncIterable
from contextlib import AsyncExitStack
from itertools import islice
from pathlib import Path

import pytest

from raftlog import NOW, Context, Machine, MachineFault, command
from raftlog.client import BlockingClient, Client
from raftlog.machine.event import Position
from statemachines.kv import Changed, KeyValue
from statemachines.kv.watch import Watch
from tests.support.polling import until
from tests.support.servers import member

pytestmark = pytest.mark.real


def blocking(address: str) -> tuple[list[Changed], Position]:
    """The first two changes, as a program without an event loop sees them."""
    with BlockingClient([address]) as client:
        changes = client.subscribe(Changed)
        seen = list(islice(changes, 2))
        position = changes.position
        changes.close()
        assert list(changes) == []
    return seen, position


class Loud(Machine, emits=[Changed]):
    """Emits as much as it is told to."""

    @command
    def emit(self, context: Context, size: int) -> int:
        context.emit(Changed("k", bytes(size), 1))
        return size


async def test_a_command_that_emits_too_many_events_is_refused_with_the_limit(tmp_path: Path) -> None:
    async with member(tmp_path, Loud) as server, Client([server.advertised]) as client:
        assert await client.call(Loud.emit, 9) == 9
        with pytest.raises(
            MachineFault, match=r"emitted 5,000,\d+ bytes .* may emit 4194304 bytes per command"
        ):
            await client.call(Loud.emit, 5_000_000)


@pytest.mark.medium
async def test_a_subscription_resumes_after_its_server_has_restarted(tmp_path: Path) -> None:
    first, second, third = Changed("a", b"1", 1), Changed("b", b"2", 2), Changed("a", None, 3)
    async with AsyncExitStack() as stack:
        async with member(tmp_path, KeyValue) as server:
            address = server.address
            client = await stack.enter_async_context(Client([str(address)]))
            changes = client.subscribe(Changed)
            await client.call(KeyValue.put, "a", b"1")
            await client.call(KeyValue.put, "b", b"2")
            assert [await anext(changes), await anext(changes)] == [first, second]
            seen, position = await asyncio.to_thread(blocking, str(address))
            assert seen == [first, second]
            waiting = asyncio.get_running_loop().create_task(anext(changes))
        await stack.enter_async_context(member(tmp_path, KeyValue, listen=address))
        await client.call(KeyValue.delete, "a")
        assert await waiting == third
        async with client.subscribe(Changed, start=position) as later:
            assert await anext(later) == third


@pytest.mark.medium
async def test_a_blocking_subscription_begins_with_its_call_and_ends_by_its_condition(tmp_path: Path) -> None:
    def follow(address: str) -> list[str]:
        seen: list[str] = []
        with BlockingClient(address) as client:
            client.call(KeyValue.put, "before", b"")
            changes = client.subscribe(Changed, start=NOW, until=lambda: seen)
            client.call(KeyValue.put, "after", b"")
            seen.extend(change.key for change in changes)
        return seen

    async with member(tmp_path, KeyValue) as server:
        assert await asyncio.to_thread(follow, server.advertised) == ["after"]


async def test_leaving_a_subscription_loop_early_closes_its_connection(tmp_path: Path) -> None:
    """As in the manual's example: nobody closes the `Watch` of a loop that returns."""

    async def first(changes: AsyncIterable[Changed]) -> bytes | None:
        async for change in changes:
            return change.value
        return None

    def blocked(address: str) -> bytes | None:
        with BlockingClient([address]) as client:
            return [next(iter(client.subscribe(Changed))).value for _ in range(3)][-1]

    async with member(tmp_path, KeyValue) as server, Client([server.advertised]) as client:

        async def has_no_subscribers() -> bool:
            return not server._port.log.subscribers

        await client.call(KeyValue.put, "key", b"value")
        for _ in range(3):
            assert await first(Watch(client, "key")) == await first(client.subscribe(Changed)) == b"value"
        await until(has_no_subscribers, timeout=60, what="closed streams")
        assert await asyncio.to_thread(blocked, server.advertised) == b"value"
        await until(has_no_subscribers, timeout=60, what="closed streams")
