"""A command that never ends: the node stays up and names it, and operators remove it from the stopped node's log."""

import asyncio
from functools import partial

import pytest

from raftlog import CallUnknown, Client
from raftlog.node.applying import machine_thread
from tests.integration.groups.machines import Spinning
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.servers import member


@pytest.mark.medium
@pytest.mark.real
async def test_a_command_that_never_ends_is_named_and_can_be_removed_from_the_log(tmp_path, monkeypatch):
    monkeypatch.setattr(machine_thread, "CHECK_INTERVAL", 0.02)
    async with member(tmp_path, Spinning) as server, Client([server.advertised], deadline=60) as client:
        assert await client.call(Spinning.add) == 1
        with pytest.raises(CallUnknown, match=r"command (\d+\.0) \(Spinning.spin\) is still running") as told:
            await client.options(deadline=3).call(Spinning.spin)
        assert "Spinning.spin" in server.status().impairments[0]
    skip = partial(asyncio.to_thread, raftlog, "skip")
    stuck = str(told.value).split("command ")[1].split()[0]
    assert (await skip(tmp_path, "1.0")).error.startswith("entry 1 has no commands")
    assert f"{stuck}  spin" in (await skip(tmp_path, stuck)).out
    async with member(tmp_path, Spinning) as server, Client([server.advertised], deadline=30) as client:
        assert await client.call(Spinning.add) == 2
    assert (await skip(tmp_path, stuck, "--undo")).out.startswith("no command is skipped")


@pytest.mark.medium
@pytest.mark.real
async def test_a_skip_removes_the_snapshot_of_a_clean_stop_and_no_other(tmp_path):
    skip = partial(asyncio.to_thread, raftlog, "skip", tmp_path)
    places = []
    async with member(tmp_path, Spinning) as server, Client([server.advertised]) as client:
        replica = server.node.replica(0)
        for count in (1, 2, 3):
            assert await client.call(Spinning.add) == count
            places.append(f"{replica.state.applied}.0")
            if count == 1:
                replica.snapshot_schedule.request()
                replica.context.schedule_full_run()
                await until(lambda: replica.raft.state.snapshot.index)
    assert "is behind the snapshot" in (await skip(places[0])).error
    assert f"{places[1]}  add" in (await skip(places[1])).out
    async with member(tmp_path, Spinning) as server, Client([server.advertised]) as client:
        assert await client.call(Spinning.add) == 3
