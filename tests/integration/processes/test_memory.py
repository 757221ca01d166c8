"""The memory of nodes stays bounded while a follower is paused or a disk is stalled."""

import asyncio
from pathlib import Path
from time import monotonic

import pytest

from jepsen_like.faults import DiskStall
from jepsen_like.real.control import Begin, End
from tests.integration.processes.kv_processes import NAMES, TIMEOUT, KeyValueProcesses, seeded_random
from tests.integration.processes.load import Load
from tests.integration.processes.store import open_store

pytestmark = [pytest.mark.real, pytest.mark.slow]

MB = 1_000_000
KEYS = 64
"""Written again and again, so that the state machine does not grow."""
MISSED = 8_000
"""Writes of 4 KiB that the paused follower misses at least: more than a leader may keep in memory for it."""


class Peak:
    """Watches the resident memory of processes; `growth` is the most that any of them grew since the start."""

    def __init__(self, *pids: int) -> None:
        self._before = {pid: resident(pid) for pid in pids}
        self.growth = 0

    async def watch(self) -> None:
        """Sample until cancelled."""
        while True:
            self.sample()
            await asyncio.sleep(0.1)

    def sample(self) -> None:
        """Take one sample."""
        for pid, before in self._before.items():
            self.growth = max(self.growth, resident(pid) - before)


def resident(pid: int) -> int:
    """The resident memory of a process, in bytes."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise AssertionError(f"the process {pid} has no memory: it has ended")


async def paused_follower(directory: Path, seconds: float) -> None:
    """Load a cluster, stop one follower for a while, let it go on."""
    random = seeded_random()
    async with KeyValueProcesses(directory, random=random) as nodes, open_store(nodes.addresses) as store:
        leader, _ = await nodes.wait_for_leader()
        follower = random.choice([name for name in NAMES if name != leader])
        async with Load(
            store, lambda n: random.randbytes(4096), lambda n: f"k{n % KEYS}", callers=64
        ) as load:
            # Until the windows that are kept in memory anyway (16 MiB of recent entries) are full.
            async with asyncio.timeout(4 * TIMEOUT):
                await load.until(lambda: load.calls >= 6_000)
            peak = Peak(nodes.hosts[leader].pid)
            watching = asyncio.create_task(peak.watch())
            began, before = monotonic(), load.calls
            async with nodes.paused(follower), asyncio.timeout(seconds + 8 * TIMEOUT):
                # The length of the pause is the test's subject, not a way to wait for something.
                await asyncio.sleep(seconds)
                await load.until(lambda: load.calls >= before + MISSED)
            paused = monotonic() - began
            # While the load goes on; it has missed as much as the disk and two busy processors took in that time.
            nearly = lambda: behind_by_less_than(nodes, follower, leader, 50)  # noqa: E731
            await nodes.until(f"{follower} has nearly caught up", nearly, timeout=TIMEOUT + 3 * paused)
        watching.cancel()
        await nodes.caught_up()
        assert peak.growth <= 50 * MB, f"the leader grew by {peak.growth / MB:.1f} MB"


async def behind_by_less_than(nodes: KeyValueProcesses, name: str, leader: str, entries: int) -> bool:
    """Whether a node has nearly caught up, while load goes on."""
    found = await nodes.statuses()
    if not {name, leader} <= set(found):
        return False
    return found[leader].groups[0].committed - found[name].groups[0].applied < entries


@pytest.mark.parametrize("seconds", [5.0, pytest.param(60.0, marks=pytest.mark.accept)])
@pytest.mark.linux
def test_a_paused_follower_costs_the_leader_no_memory(seconds: float, tmp_path: Path) -> None:
    asyncio.run(paused_follower(tmp_path, seconds))


async def stalled_disk(directory: Path, callers: int, seconds: float) -> None:
    """Many callers with large values while the leader's disk completes nothing."""
    async with KeyValueProcesses(directory) as nodes, open_store(nodes.addresses) as store:
        await store.put("k0", bytes(65_536))
        leader, term = await nodes.wait_for_leader()
        stall = DiskStall(at=0, node=leader, span=0)
        peak = Peak(*(host.pid for host in nodes.hosts.values()))
        watching = asyncio.create_task(peak.watch())
        load = Load(store, lambda n: n.to_bytes(4, "big") * 16_384, lambda n: f"k{n % KEYS}", callers)
        await nodes.hosts[leader].tell(Begin(fault=stall))
        async with asyncio.timeout(seconds + 4 * TIMEOUT), load:
            # As long as the stall lasts, which is the test's subject.
            await asyncio.sleep(seconds)
            await nodes.wait_for_leader(above=term)  # on a busy host, the election can take longer
            await nodes.hosts[leader].tell(End(fault=stall))
        watching.cancel()
        outcomes = f"{len(load.answers)} ok, {load.failed} failed, {load.unknown} unknown"
        print(f"grew by {peak.growth / MB:.0f} MB; {load.calls} calls: {outcomes}")  # noqa: T201
        assert load.calls >= callers, "some calls have no outcome"
        _, now = await nodes.wait_for_leader()
        assert now > term, "the leader did not step down without a disk"
        await nodes.caught_up()
        assert peak.growth <= 200 * MB, f"a node grew by {peak.growth / MB:.0f} MB"


@pytest.mark.parametrize("callers, seconds", [(512, 3.0), pytest.param(4096, 10.0, marks=pytest.mark.accept)])
@pytest.mark.linux
def test_callers_behind_a_stalled_disk_cost_bounded_memory(
    callers: int, seconds: float, tmp_path: Path
) -> None:
    asyncio.run(stalled_disk(tmp_path, callers, seconds))
