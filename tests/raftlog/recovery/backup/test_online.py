"""Backups of simulated clusters: under load, during crashes and elections, and with damaged data."""

import asyncio
from pathlib import Path

import pytest

from raftlog.admin import Unreachable
from raftlog.core.ids import META_GROUP
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.backup.online import BackupOptions, BackupProgress, CannotBackUp, back_up
from raftlog.recovery.backup.reader import BackupReader, check_backup
from raftlog.recovery.backup.writer import CannotWrite
from raftlog.storage.snapshots import PART_SIZE
from raftlog.transport.peer.bulk import PieceWanted
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, backup_test, names_in
from tests.support.cluster import Host, SimulatedCluster, add, followers_of, leader_of, wait_for_equal_states
from tests.support.tally import Tally

LEADER = BackupOptions(from_leader=True)
LATEST = BackupOptions(latest=True)


def state_in(file: Path) -> Applier:
    """The state that a node restores from the backup."""
    applier = Applier(Tally)
    with file.open("rb") as source:
        for _, parts in BackupReader(source, str(file)).groups():
            applier.restore(parts)
    return applier


def size_of(file: Path) -> int:
    return file.stat().st_size


@backup_test(31)
async def test_a_backup_is_the_state_with_everything_acknowledged_before(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    leader = leader_of(world).node
    acknowledged = leader.status().committed
    backup = await back_up_to(nodes, tmp_path / "b")
    (group,) = backup.groups
    assert group.last.index >= acknowledged
    assert group.node in [host.name for host in followers_of(world)], "the leader has enough to do"
    contents = check_backup(tmp_path / "b")
    assert (contents.groups[0].last, contents.size) == (group.last, size_of(tmp_path / "b"))
    restored = state_in(tmp_path / "b")
    assert restored.applied == group.last
    assert (restored.query(encode_call(Tally.read, "x")).body, restored.digest) == (
        leader.query(META_GROUP, 1, encode_call(Tally.read, "x")).body,
        leader.status().digest,
    )
    assert names_in(tmp_path) == ["b"]


@backup_test(45)
async def test_a_backup_fails_at_once_if_no_node_has_space_for_a_snapshot(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    await add(world, 1)
    for host in world.hosts:
        host.disk.capacity = 0
    began = asyncio.get_running_loop().time()
    with pytest.raises(CannotBackUp, match=r"no space.*enlarge that disk, or add --latest"):
        await back_up_to(nodes, tmp_path / "b")
    assert asyncio.get_running_loop().time() - began < BackupOptions().stall_timeout  # in virtual time
    assert names_in(tmp_path) == []


@pytest.mark.medium
@backup_test(44, part_size=PART_SIZE)
async def test_a_backup_is_taken_over_slow_connections(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    async def on_piece(host: Host, request: PieceWanted) -> None:
        await asyncio.sleep(request.length / 1_000)
        if request.length > 5_000:
            raise Unreachable(host.name, "no response in time")

    nodes.on_piece = on_piece
    await add(world, 1, size=50_000)
    await back_up_to(nodes, tmp_path / "b")
    assert check_backup(tmp_path / "b").size > 50_000


@backup_test(33)
async def test_from_leader_copies_from_the_leader(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    assert (await back_up_to(nodes, tmp_path / "b", LEADER)).groups[0].node == leader_of(world).name


@pytest.mark.medium
@backup_test(34)
async def test_latest_copies_the_newest_existing_snapshot(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    with pytest.raises(CannotBackUp, match="not here"):
        await back_up_to(nodes, tmp_path / "b", BackupOptions(latest=True, stall_timeout=1))
    older, newer = followers_of(world)
    for host in (older, newer):
        await add(world, 5)
        await wait_for_equal_states(world)
        await nodes.snapshot(f"{host.name}:2", META_GROUP)
        await asyncio.sleep(1)
    newest = newer.node.status().snapshot
    await add(world, 5)
    nodes.asked.clear()
    backup = await back_up_to(nodes, tmp_path / "b", LATEST)
    assert (backup.groups[0].last.index, backup.groups[0].node) == (newest, newer.name)
    assert "snapshot" not in {method for _, method in nodes.asked}, "nobody was to take one"


@pytest.mark.medium
@backup_test(35)
async def test_a_node_that_dies_in_the_middle_is_replaced_by_another(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    died: list[Host] = []

    async def on_piece(host: Host, request: PieceWanted) -> None:
        if request.part == 3 and not died:
            died.append(host)
            await host.crash()

    nodes.on_piece = on_piece
    backup = await back_up_to(nodes, tmp_path / "b")
    assert died
    assert backup.groups[0].node not in (died[0].name, leader_of(world).name)
    assert check_backup(tmp_path / "b").size == backup.size == size_of(tmp_path / "b")


@pytest.mark.medium
@backup_test(36)
async def test_a_backup_survives_the_death_of_its_source_and_the_leader(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    """The follower that was to be asked dies as well: what is left elects nobody until one of them is back."""
    died: list[Host] = []
    dead = asyncio.Event()

    async def on_piece(host: Host, request: PieceWanted) -> None:
        if request.part == 2 and not died:
            died.extend((host, leader_of(world)))
            for each in died:
                await each.crash()
            dead.set()

    async def come_back() -> None:
        await dead.wait()
        await asyncio.sleep(8)
        await died[1].start()

    nodes.on_piece = on_piece
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(come_back())
        backup = await back_up_to(nodes, tmp_path / "b")
    assert backup.groups[0].node != died[0].name
    assert backup.groups[0].last.term > 1, "nobody was elected meanwhile: no test"
    assert state_in(tmp_path / "b").applied == backup.groups[0].last


@backup_test(37)
async def test_a_damaged_piece_is_not_written(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    first = followers_of(world)[0]
    nodes.spoil = lambda host, content: bytes([content[0] ^ 1]) + content[1:] if host is first else content
    assert (await back_up_to(nodes, tmp_path / "b")).groups[0].node != first.name
    nodes.spoil = lambda host, content: content[:-1]
    with pytest.raises(CannotBackUp, match=r"h1:2 gave part 1 of snapshot .* damaged"):
        await back_up_to(nodes, tmp_path / "c")
    assert names_in(tmp_path) == ["b"]


@pytest.mark.medium
@backup_test(38, Retention(entries=10, keep_entries=5))
async def test_a_snapshot_is_kept_while_a_backup_reads_it(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    """Nodes take one after the other here, faster than a backup reads its pieces."""
    kept: list[int] = []

    async def on_piece(host: Host, request: PieceWanted) -> None:
        await add(world, 60)
        await wait_for_equal_states(world)
        every = host.node.wal.snapshots.all(META_GROUP)
        kept.append(len(every))
        if request.part > 1:
            assert every[0].id.value == request.snapshot, "it was dropped under the reader's hands"
            assert every[1].meta.last.index > every[0].meta.last.index + 20, (
                "no newer ones were taken: no test"
            )

    nodes.on_piece = on_piece
    backup = await back_up_to(nodes, tmp_path / "b")
    assert [call for _, call in nodes.asked].count("manifest") == 1
    assert state_in(tmp_path / "b").applied == backup.groups[0].last
    assert max(kept) == 3, "at most one more than usual"
    host = nodes.host(backup.groups[0].address)
    await asyncio.sleep(60)
    await add(world, 60)
    await wait_for_equal_states(world)
    assert len(host.node.wal.snapshots.all(META_GROUP)) == 2, "one that nobody reads any more stays for ever"


@pytest.mark.slow
@backup_test(44, Retention(entries=10, keep_entries=5))
async def test_a_backup_begins_again_after_its_snapshot_was_dropped(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    """A reader that pauses for more than a minute."""
    paused: list[PieceWanted] = []

    async def on_piece(host: Host, request: PieceWanted) -> None:
        if request.part == 2 and not paused:
            paused.append(request)
            await asyncio.sleep(61)
            await add(world, 60)
            await wait_for_equal_states(world)

    nodes.on_piece = on_piece
    backup = await back_up_to(nodes, tmp_path / "b")
    assert [call for _, call in nodes.asked].count("manifest") == 2
    assert check_backup(tmp_path / "b").groups[0].last == backup.groups[0].last


@pytest.mark.medium
@backup_test(39)
async def test_without_a_source_there_is_no_file(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    for host in world.hosts[1:]:
        await host.crash()
    await asyncio.sleep(10)
    with pytest.raises(CannotBackUp, match=r"h1:2 rejected the request: no leader is known"):
        await back_up_to(nodes, tmp_path / "b")
    with pytest.raises(
        CannotBackUp, match="there is no cluster to take a backup of: no node responds at h2:2"
    ):
        await back_up_to(nodes, tmp_path / "b", asked=1)
    assert names_in(tmp_path) == []


@pytest.mark.medium
@backup_test(40)
async def test_an_existing_file_is_replaced_on_request_by_a_complete_one(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    file = tmp_path / "b"
    file.write_bytes(b"precious")
    with pytest.raises(CannotWrite, match="exists: give another name, or --replace"):
        await back_up_to(nodes, file)

    async def on_piece(host: Host, request: PieceWanted) -> None:
        assert file.read_bytes() == b"precious"
        assert names_in(tmp_path) == ["b", "b.new"]

    nodes.on_piece = on_piece
    await back_up_to(nodes, file, BackupOptions(replace=True))
    check_backup(file)
    assert names_in(tmp_path) == ["b"]


@pytest.mark.medium
@backup_test(41)
async def test_progress_counts_up_to_the_whole(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    steps: list[BackupProgress] = []
    backup = await back_up(
        nodes, ["h1:2"], tmp_path / "b", clock=world.clock, options=BackupOptions(), on_progress=steps.append
    )
    fetched = [step.done for step in steps if step.fetching]
    assert fetched == sorted(fetched)
    assert (fetched[-1], steps[-1].total) == (backup.groups[0].size, backup.groups[0].size)


@backup_test(42)
async def test_two_backups_to_one_name_do_not_mix(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    async def on_piece(host: Host, request: PieceWanted) -> None:
        nodes.on_piece = None
        with pytest.raises(CannotWrite, match="another backup is being written"):
            await back_up_to(nodes, tmp_path / "b")

    nodes.on_piece = on_piece
    await back_up_to(nodes, tmp_path / "b")
    check_backup(tmp_path / "b")
