"""A rolling upgrade to the next release fails no call, and cannot be taken back."""

import asyncio
import os
import signal
from collections import Counter
from pathlib import Path

import pytest

from jepsen_like.real.nodes.host import COMMAND as THIS_RELEASE
from jepsen_like.real.nodes.host import Host
from raftlog.client import Client, Ok
from raftlog.core.versions import LEVEL
from raftlog.machine.call_errors import CallFailed, CallUnknown
from statemachines.kv import KeyValue
from tests.integration.processes.kv_processes import TIMEOUT, KeyValueProcesses
from tests.integration.processes.load import Load, missing
from tests.integration.processes.next_release import NEXT_LEVEL, NEXT_RELEASE, NextKeyValue
from tests.integration.processes.store import open_store

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def levels(nodes: KeyValueProcesses) -> Counter[tuple[int, int]]:
    """What is in force at the nodes that answer: feature level, and version of the machine."""
    groups = [status.groups[0].does for status in (await nodes.statuses()).values() if status.groups]
    return Counter((does.level, does.vocabulary) for does in groups)


async def stop(nodes: KeyValueProcesses, name: str) -> Host:
    """Stop a node as a service manager does; it must end without an error."""
    host = nodes.hosts[name]
    os.kill(host.pid, signal.SIGTERM)
    async with asyncio.timeout(TIMEOUT):
        assert await host.wait() == 0, host.last_words()
    return host


async def upgrade(nodes: KeyValueProcesses, name: str) -> None:
    """Stop a node and start the next release in its directory."""
    host = await stop(nodes, name)
    host.command = NEXT_RELEASE
    await host.start()
    await nodes.caught_up()


async def test_three_nodes_are_upgraded_one_by_one_without_a_failed_call(tmp_path: Path) -> None:
    async with KeyValueProcesses(tmp_path) as nodes, open_store(nodes.addresses) as store:
        async with (
            Load(store, lambda n: b"%d" % n, lambda n: f"k{n}", callers=4, pause=0.05) as load,
            Client(nodes.addresses, deadline=TIMEOUT) as client,
        ):
            for name in ("n2", "n3"):
                await upgrade(nodes, name)
                assert await levels(nodes) == {(LEVEL, 1): 3}, (
                    f"the level rose, and only {name} and those before it are upgraded"
                )
            # The client retries until its deadline. An attempt that is in flight then makes the outcome unknown.
            with pytest.raises((CallFailed, CallUnknown), match="speaks version 2 of"):
                await client.options(deadline=5).call(NextKeyValue.put_twice, "early", b"x")
            await upgrade(nodes, "n1")

            async def risen() -> bool:
                return await levels(nodes) == {(NEXT_LEVEL, 2): 3}

            await nodes.until("the level has risen", risen)
            assert isinstance(await client.outcome(NextKeyValue.put_twice, "x", b"x"), Ok)
            written = await client.call(KeyValue.scan, "early"), await client.call(KeyValue.scan, "x")
            assert [bool(page.items) for page in written] == [False, True], "the rejected command was applied"
            await load.until(lambda: len(load.answers) > 100 or bool(load.failures))
        assert len(load.answers) > 100
        assert load.failures == [], "calls failed while nodes were upgraded"
        assert await missing(store, load.acknowledged) == []

        host = await stop(nodes, "n3")
        host.command = THIS_RELEASE
        await host.start()
        async with asyncio.timeout(TIMEOUT):
            assert await host.wait() != 0
        assert f"the group is at feature level {NEXT_LEVEL}, and this release can do" in host.last_words()
        host.command = NEXT_RELEASE
        await host.start()
        await nodes.caught_up()
