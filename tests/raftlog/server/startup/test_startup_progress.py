"""A node that reads a long log: it reports progress, refuses calls, and can be stopped."""

import asyncio
import signal
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest

from raftlog.admin import Operator, Unreachable
from raftlog.client import Client, Failed
from raftlog.client.cluster_file import reserve_ports
from raftlog.server import Address, Server
from raftlog.server.startup.startup_progress import StartupProgress
from raftlog.testing.loop import run
from raftlog.util.clock import Clock
from statemachines.kv import KeyValue
from tests.raftlog.server.failing_disks import UnreadableDisk
from tests.support.processes import running_node
from tests.support.servers import create_log, member, options


class ScriptedClock(Clock):
    """A clock that returns these seconds, one for each reading."""

    def __init__(self, *seconds: float) -> None:
        self._seconds: Iterator[float] = iter(seconds)

    def monotonic(self) -> int:
        return int(next(self._seconds) * 1e6)


class ReplayingNode:
    """A node with 100 entries to apply."""

    at = 20

    def groups(self) -> tuple[int, ...]:
        return (0,)

    def applied(self, group: int) -> int:
        return self.at

    def replays_to(self, group: int) -> int | None:
        return 100 if self.at < 100 else None


def test_the_remaining_time_is_estimated_from_the_speed() -> None:
    lines: list[str] = []
    start = StartupProgress(ScriptedClock(0, 0, 10, 10, 10), lines.append)
    run(start.on_read(0, 800 << 20), seed=1)
    run(start.on_read(200 << 20, 800 << 20), seed=1)
    assert lines == ["reads its log: 200 of 800 MiB, about 30 s left"]
    replay, start = ReplayingNode(), StartupProgress(ScriptedClock(0, 1, 2, 3), lines.append)
    assert str(start.progress(replay)) == "applies its log: 20 of 100 entries"
    start._samples.append((0, 10))
    assert str(start.progress(replay)) == "applies its log: 20 of 100 entries, about 16 s left"
    replay.at = 100
    assert start.progress(replay) is None


def test_the_progress_of_a_start_counts_all_groups() -> None:
    applied, ends = {0: 5, 3: 10}, {0: 10, 3: 90}
    node = SimpleNamespace(
        groups=lambda: tuple(ends),
        applied=applied.get,
        replays_to=lambda group: ends[group] if applied[group] < ends[group] else None,
    )
    start = StartupProgress(ScriptedClock(0, 0, 0, 0), print)
    assert str(start.progress(node)) == "applies its log: 15 of 100 entries"
    applied[0] = 12
    assert str(start.progress(node)) == "applies its log: 20 of 100 entries"
    applied[3] = 90
    assert start.progress(node) is None


@pytest.mark.medium
@pytest.mark.real
async def test_a_node_that_reads_its_log_reports_progress_and_refuses_calls(tmp_path: Path) -> None:
    listen, http = (Address("127.0.0.1", port) for port in reserve_ports(2))
    async with member(tmp_path, KeyValue):
        pass
    (tmp_path / "wait").touch()
    slow = options(tmp_path, KeyValue, listen=listen, http=http, disk_factory=UnreadableDisk)
    starting = asyncio.create_task(Server(slow).__aenter__())
    async with Operator() as operator, Client([str(listen)], deadline=3) as client:
        while isinstance(status := (await operator.statuses([str(listen)]))[str(listen)], Unreachable):
            assert not starting.done()
            await asyncio.sleep(0.01)
        assert (status.start.stage, status.serving, len(status.groups)) == ("reading", False, 0)
        refused = await client.outcome(KeyValue.get, "key")
        assert isinstance(refused, Failed)
        assert "is starting, and reads its log" in str(refused)
    async with aiohttp.ClientSession() as session, session.get(f"http://{http}/readyz") as answer:
        assert (answer.status, "reads its log" in await answer.text()) == (503, True)
    starting.cancel()
    await asyncio.wait([starting])


@pytest.mark.medium
@pytest.mark.real
def test_a_process_can_be_stopped_while_it_reads_its_log(tmp_path: Path) -> None:
    asyncio.run(create_log(tmp_path))
    (tmp_path / "wait").touch()
    with running_node(
        tmp_path, "--disk-factory", "tests.raftlog.server.failing_disks:UnreadableDisk"
    ) as server:
        server.event("access")  # the last event before the log is read
        server.process.send_signal(signal.SIGTERM)
        assert server.end() == 0
        assert server.event("stopped before it had started")
