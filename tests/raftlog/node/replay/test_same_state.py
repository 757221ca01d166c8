"""A restart, a snapshot by replay and a salvage rebuild the same state from a log."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from raftlog import Client, MachineFault
from raftlog.admin import Operator
from raftlog.core.entry import CommandId
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.recovery.backup.salvage import salvage
from raftlog.storage import LocalDisk
from raftlog.storage.directory.skipped_commands import save_skipped
from raftlog.util.clock import SystemClock
from tests.raftlog.node.replay.machines import OldToll, Toll
from tests.raftlog.recovery.backup.sim_nodes import offline_node_of
from tests.support.servers import member

pytestmark = pytest.mark.real


async def skip(directory: Path, *commands: CommandId) -> None:
    disk = LocalDisk(directory)
    await save_skipped(disk, commands)
    await disk.close()


@pytest.mark.medium
async def test_a_replay_uses_the_machine_class_of_each_entry_and_omits_skipped_commands(
    tmp_path: Path,
) -> None:
    home = tmp_path / "n1"
    async with member(home, OldToll) as server, Client([server.advertised]) as client:
        assert [await client.call(OldToll.add) for _ in range(2)] == [1, 2]
        added = server.node.status()
        with pytest.raises(MachineFault):
            await client.call(OldToll.stumble)
        await client.call(OldToll.spoil)
        spoilt = server.node.status().applied
        server.node.replica(META_GROUP).state.snapshot_before_stop = AsyncMock()  # as after a crash
    of_another_leader = CommandId(EntryId(added.term + 7, added.applied), 0)
    await skip(home, CommandId(EntryId(added.term, spoilt), 0), of_another_leader)

    async with member(home, Toll) as server:
        async with Client([server.advertised]) as client:
            total = await client.call(Toll.add)
            assert total in (3, 12), "what was taken out counts, or an entry of another term is taken out"
            while total < 10:
                total = await client.call(Toll.add)
        lived = server.node.status()

    (made,) = await salvage(
        home, await offline_node_of(home), tmp_path / "saved", machine=Toll, clock=SystemClock()
    )
    assert (made.meta.last.index, made.digest) == (lived.applied, lived.digest)

    async with member(home, Toll) as server, Operator() as operator:
        progress = await operator.snapshot(server.advertised, META_GROUP)
        while not progress.done and not progress.failures:
            await asyncio.sleep(0.05)
            progress = await operator.snapshot(server.advertised, META_GROUP, covers=progress.covers)
        assert not progress.trouble
