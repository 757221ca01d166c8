"""Real nodes under load whose disks are full, slow, failing or damaged (docs/troubleshooting.md)."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from jepsen_like.faults import Failpoint
from jepsen_like.real.control import Begin, End
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.ids import META_GROUP
from tests.integration.processes.kv_processes import NAMES, TIMEOUT, KeyValueProcesses
from tests.integration.processes.load import Load, missing
from tests.integration.processes.mounts import clear, fill, small_disks
from tests.integration.processes.store import Store, open_store

pytestmark = [pytest.mark.real, pytest.mark.slow]

CALLERS = 4


@asynccontextmanager
async def under_load(store: Store, size: int = 100) -> AsyncIterator[Load]:
    """Load while the block runs; afterwards every acknowledged write is read.

    Callers pause after each write, as speed is not what these tests are about.
    """
    load = Load(store, lambda n: n.to_bytes(8, "big") * (size // 8), lambda n: f"key-{n % 50}", CALLERS, 0.01)
    unique = Load(store, lambda n: n.to_bytes(8, "big"), lambda n: f"only-{n}", 1, 0.01)
    async with load, unique:
        yield load
    assert unique.acknowledged, "nothing was promised, so nothing is shown"
    async with asyncio.timeout(TIMEOUT):
        assert await missing(store, unique.acknowledged) == []


async def wait_for_more_writes(load: Load) -> None:
    """Wait until the load has got further."""
    before = len(load.answers)
    async with asyncio.timeout(TIMEOUT):
        await load.until(lambda: len(load.answers) >= before + 10)


def test_a_leader_with_a_full_disk_transfers_leadership_and_recovers(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with KeyValueProcesses(tmp_path) as nodes, open_store(nodes.addresses) as store:
            full, term = await nodes.wait_for_leader()
            directory = nodes.hosts[full].directory
            fill(directory)
            async with under_load(store, 100_000):
                await nodes.until_impaired(full, "its disk is full")
            async with under_load(store) as load:
                other, _ = await nodes.wait_for_leader(above=term)
                assert other != full
                await nodes.until_impaired(other, f"the disk of {full} is full")
                await wait_for_more_writes(load)
                clear(directory)
                await nodes.until_healthy(*NAMES)
            await nodes.caught_up()

    with small_disks(tmp_path, NAMES, 256):
        asyncio.run(scenario())


@pytest.mark.parametrize(
    "trouble",
    [
        pytest.param("delay(5s)", id="stalled"),
        pytest.param("delay(400ms)", id="far-slower", marks=pytest.mark.accept),
    ],
)
async def test_a_leader_with_a_slow_disk_steps_down(trouble: str, tmp_path: Path) -> None:
    async with KeyValueProcesses(tmp_path) as nodes, open_store(nodes.addresses) as store:
        slow, term = await nodes.wait_for_leader()
        async with under_load(store) as load:
            await wait_for_more_writes(load)
            await nodes.hosts[slow].tell(arm(f"wal.append.before_write={trouble}"))
            other, _ = await nodes.wait_for_leader(above=term)
            assert other != slow
            await wait_for_more_writes(load)
            await nodes.until_impaired(slow, "than an election timeout")
            await nodes.hosts[slow].tell(End())
            await nodes.until_healthy(slow)
        await nodes.caught_up()


async def test_a_failed_sync_ends_one_node_and_loses_nothing(tmp_path: Path) -> None:
    async with KeyValueProcesses(tmp_path) as nodes, open_store(nodes.addresses) as store:
        broken, term = await nodes.wait_for_leader()
        async with under_load(store) as load:
            await wait_for_more_writes(load)
            host = nodes.hosts[broken]
            await host.tell(arm("wal.append.before_sync=error"))
            async with asyncio.timeout(TIMEOUT):
                assert await host.wait() != 0
            assert "wal.append.before_sync" in host.last_words(3_000)
            await nodes.wait_for_leader(above=term)
            await wait_for_more_writes(load)
            await host.start()
        await nodes.caught_up()


async def test_a_node_stops_when_its_data_directory_is_deleted(tmp_path: Path) -> None:
    async with KeyValueProcesses(tmp_path) as nodes:
        host = nodes.hosts[NAMES[0]]
        shutil.rmtree(host.directory, ignore_errors=True)
        async with asyncio.timeout(TIMEOUT):
            assert await host.wait() != 0
        assert "was deleted or moved while the node ran" in host.last_words(3_000)


def arm(rule: str) -> Begin:
    """The message that arms a failpoint."""
    return Begin(fault=Failpoint(at=0, node="", arm=rule, down=0))


def newest(directory: Path, pattern: str) -> Path:
    """The newest file of a kind."""
    return max(directory.glob(pattern), key=lambda path: path.stat().st_mtime)


async def flip_bit_under_load(
    nodes: KeyValueProcesses, store: Store, name: str, pattern: str, place: float
) -> None:
    """Stop a node under load, turn a bit of one of its files, start it: it heals while the load goes on."""
    async with under_load(store) as load:
        await wait_for_more_writes(load)
        host = nodes.hosts[name]
        await host.kill()
        file = newest(host.directory, pattern)
        content = bytearray(file.read_bytes())
        used = len(content.rstrip(b"\0"))
        content[int(used * place)] ^= 8
        file.write_bytes(content)
        await wait_for_more_writes(load)
        await host.start()

        async def damage_is_found() -> bool:
            return any(host.directory.glob("*.bad*"))

        await nodes.until("the damage is found", damage_is_found)
        await wait_for_more_writes(load)
    await nodes.caught_up()


async def test_a_flipped_bit_in_the_log_is_found_and_healed(tmp_path: Path) -> None:
    async with KeyValueProcesses(tmp_path) as nodes, open_store(nodes.addresses) as store:
        leader, _ = await nodes.wait_for_leader()
        follower = next(name for name in NAMES if name != leader)
        await flip_bit_under_load(nodes, store, follower, "0000000000000001.seg", 0.5)

        async def has_healed() -> bool:
            return "has again all it ever acknowledged" in nodes.hosts[follower].log.read_text()

        await nodes.until("the follower reports that it has healed", has_healed)


async def test_a_flipped_bit_in_a_snapshot_is_found_and_healed(tmp_path: Path) -> None:
    async with KeyValueProcesses(tmp_path) as nodes, open_store(nodes.addresses) as store:
        leader, _ = await nodes.wait_for_leader()
        follower = next(name for name in NAMES if name != leader)
        await store.put("before", b"1")
        await take_snapshot(nodes.operator, nodes.hosts[follower].address, META_GROUP, stall_timeout=TIMEOUT)
        await flip_bit_under_load(nodes, store, follower, "*.part", 0.5)
