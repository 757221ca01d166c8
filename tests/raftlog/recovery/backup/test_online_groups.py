"""Backups of clusters with several machines, and the clusters that are restored from them."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from raftlog.core.ids import ClusterId, NodeId
from raftlog.core.membership_change import AddLearner
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.recovery.backup.format import BackupRefused
from raftlog.recovery.backup.online import BackupOptions, CannotBackUp
from raftlog.recovery.backup.reader import BackupReader, check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.recovery.backup.rotation import BackupFolder
from raftlog.recovery.backup.writer import BackupWriter
from raftlog.storage import StorageRefused
from raftlog.testing.network import NetworkConditions
from raftlog.transport.peer.bulk import PieceWanted
from tests.integration.groups.machines import Notes, Purse, add_machine, change, leader_in, remove_machine
from tests.raftlog.machine.timer_machines import Alarms
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    as_member,
    client_of,
    cluster_test,
    leader_of,
    node_of,
    wait_for_leader,
)
from tests.support.polling import until
from tests.support.tally import Tally

LATEST = BackupOptions(latest=True, stall_timeout=2)


def names_in(file: Path) -> list[str]:
    found = check_backup(file)
    return [found.listed.name_of(each.group) for each in found.groups]


async def restored(file: Path, old: SimulatedCluster) -> SimulatedCluster:
    """Three nodes and a spare host, with other ids and addresses than the old ones."""
    await old.stop()
    new = SimulatedCluster(2, machine=Tally, weather=NetworkConditions(), cluster=ClusterId(old.cluster + 1))
    new.hosts = [Host(new, NodeId(old.hosts[-1].id + n)) for n in range(1, 5)]
    new.founders = new.hosts[:3]
    await restore(file, check_backup(file), [host.disk for host in new.founders], clock=new.clock)
    await new.start()
    await wait_for_leader(new, among=new.founders)
    return new


@pytest.mark.medium
@cluster_test()
async def test_restored_cluster_has_all_machines_for_later_nodes_and_backups(
    old: SimulatedCluster, tmp_path: Path
) -> None:
    old.part_size = 100  # the list takes several parts
    for host in old.hosts:
        await host.stop()
        await host.start()
    await wait_for_leader(old)
    await add_machine(old, "gone", Purse)
    notes, alarms = await add_machine(old, "notes", Notes), await add_machine(old, "alarms", Alarms)
    await remove_machine(old, "gone")
    async with client_of(old, "c") as client:
        await client.call(Notes.note, "old")
        await client.call(Alarms.set, "soon", 3_000_000)
    backup = await back_up_to(SimNodes(old), tmp_path / "first")
    assert (
        [each.name for each in backup.groups] == names_in(tmp_path / "first") == ["tally", "notes", "alarms"]
    )

    new = await restored(tmp_path / "first", old)
    assert node_of(new.hosts[0]).wal.listed == check_backup(tmp_path / "first").listed
    late = new.hosts[3]
    await late.bootstrap(new.membership)
    await late.start()
    await asyncio.sleep(1)
    await change(new, AddLearner(replace(as_member(late), promote_when_ready=True)))

    def has_joined(group: int) -> bool:
        peers = node_of(late).peers
        contacts = {each.id for each in peers._all_contacts(peers._replicas[0].raft.contacts)}
        assert contacts <= {host.id for host in new.hosts}, "it dials the old cluster"
        return late.node.serves(group) and late.node.status(group).membership.voters == tuple(range(4, 8))

    await until(lambda: has_joined(notes) and has_joined(alarms))
    await node_of(leader_in(new, alarms)).transfer(alarms, late.id)
    await asyncio.sleep(5)
    assert node_of(late).replicas[alarms].applier.machine.rung == [], "timers are held"
    assert await add_machine(new, "purse", Purse) == alarms + 1
    async with client_of(new, "d", [late]) as client:
        assert await client.call(Notes.note, "new") == 2

    await back_up_to(SimNodes(new), tmp_path / "second", asked=late.id - 1)
    again = await restored(tmp_path / "second", new)
    async with client_of(again, "e", again.founders) as client:
        assert await client.call(Notes.all) == ["old", "new"]
        assert await client.call(Purse.read, "") == 0
    await again.stop()
    await again.hosts[0].disk.remove("groups")
    with pytest.raises(StorageRefused, match="the file 'groups' is missing"):
        await again.hosts[0].start()


@pytest.mark.medium
@pytest.mark.parametrize("at", [1, 2, 3])
@cluster_test()
async def test_backup_begins_again_if_a_machine_is_removed_before_it_was_copied(
    world: SimulatedCluster, tmp_path: Path, at: int
) -> None:
    await add_machine(world, "notes", Notes)
    await add_machine(world, "gone", Purse)
    nodes, pieces = SimNodes(world), []

    async def on_piece(host: Host, wanted: object) -> None:
        pieces.append(wanted)
        if len(pieces) == at:
            await add_machine(world, "new", Notes)
            await remove_machine(world, "gone")

    nodes.on_piece = on_piece
    await back_up_to(nodes, tmp_path / "b")
    assert names_in(tmp_path / "b") == ["tally", "notes", "new"]


@pytest.mark.medium
@cluster_test()
async def test_further_machine_is_copied_anew_if_its_node_dies(
    world: SimulatedCluster, tmp_path: Path
) -> None:
    world.part_size = 100
    for host in world.hosts:
        await host.stop()
        await host.start()
    await wait_for_leader(world)
    await add_machine(world, "notes", Notes)
    async with client_of(world, "c") as client:
        await client.call(Notes.note, "long " * 600)
    nodes, died = SimNodes(world), []

    async def on_piece(host: Host, wanted: PieceWanted) -> None:
        if wanted.part == 25 and not died:  # only the notes have so many
            died.append(host.name)
            await host.crash()

    nodes.on_piece = on_piece
    backup = await back_up_to(nodes, tmp_path / "b")
    assert backup.groups[1].node != died[0]
    assert names_in(tmp_path / "b") == ["tally", "notes"]


@pytest.mark.medium
@cluster_test()
async def test_machine_that_nodes_cannot_run_is_never_left_out(
    world: SimulatedCluster, tmp_path: Path
) -> None:
    await add_machine(world, "notes", Notes)

    def load_nothing(listed: object) -> None:
        raise ValueError("there is no such module")

    world.load_machine = load_nothing
    for host in world.hosts:
        await back_up_to(SimNodes(world), tmp_path / host.name, LATEST)
        assert names_in(tmp_path / host.name) == ["tally", "notes"]
        await host.stop()
        await host.start()
    with pytest.raises(
        CannotBackUp, match=r"the state machine notes \(group 1\) .* no member runs this state machine"
    ):
        await back_up_to(SimNodes(world), tmp_path / "b", BackupOptions(stall_timeout=5))


@cluster_test()
async def test_latest_has_the_machines_of_today(world: SimulatedCluster, tmp_path: Path) -> None:
    await back_up_to(SimNodes(world), tmp_path / "one")
    await add_machine(world, "gone", Purse)
    await back_up_to(SimNodes(world), tmp_path / "two", LATEST)
    await remove_machine(world, "gone")
    await back_up_to(SimNodes(world), tmp_path / "three", LATEST)
    assert [names_in(tmp_path / each) for each in ("two", "three")] == [["tally", "gone"], ["tally"]]


@cluster_test()
async def test_file_that_lacks_a_listed_machine_is_refused(world: SimulatedCluster, tmp_path: Path) -> None:
    await add_machine(world, "notes", Notes)
    await back_up_to(SimNodes(world), tmp_path / "whole")
    with (tmp_path / "whole").open("rb") as source:
        reader = BackupReader(source, "whole")
        manifest, parts = next(reader.groups())
        with BackupWriter(tmp_path / "part", replace(reader.header, groups=(0,))) as writer:
            writer.add_manifest(manifest)
            for number, part in enumerate(parts, start=1):
                writer.add_part(manifest, number, part)
            writer.commit()
    with pytest.raises(
        BackupRefused, match=r"holds the groups \[0\], and its cluster had \[0, 1\] \(tally, notes\)"
    ):
        check_backup(tmp_path / "part")


@cluster_test(groups=(0, 1))
async def test_groups_that_no_list_names_are_backed_up_and_keep_their_ids(
    world: SimulatedCluster, tmp_path: Path
) -> None:
    assert (await back_up_to(SimNodes(world), tmp_path / "b")).header.groups == (0, 1)
    with pytest.raises(MachineNotChanged, match="several groups, but no group list"):
        await node_of(leader_of(world)).machines.add(
            "notes", "tests.integration.groups.machines:Notes", Notes
        )


@pytest.mark.medium
@cluster_test()
async def test_folder_keeps_the_newest_by_all_logs_when_the_clock_goes_back(
    world: SimulatedCluster, tmp_path: Path
) -> None:
    await add_machine(world, "notes", Notes)
    folder, files = BackupFolder(tmp_path, keep=2), []
    async with client_of(world, "c") as client:
        for _ in range(3):
            await client.call(Notes.note, "only this log grows")
            clock = SimpleNamespace(wall=lambda: (100 - len(files)) * 1_000_000)
            kept = await folder.add(SimNodes(world), ["h1:2"], clock=clock, options=BackupOptions())
            files.append(kept.file)
    assert kept.removed == (files[0],)
