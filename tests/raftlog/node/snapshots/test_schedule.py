"""When a node takes snapshots and how, how it retries failed ones, and when idle groups compact their logs."""

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import msgspec
import pytest

from raftlog import command
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Index
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, OLDEST_LEVEL
from raftlog.node.snapshots import schedule
from raftlog.node.snapshots.retention import Retention
from tests.raftlog.node.snapshots.support import ControlledBuilder, controlled_builder_test, run_scenario
from tests.support.cluster import SMALL, Host, SimulatedCluster, add, additions, cluster_test, submit
from tests.support.polling import until
from tests.support.scenarios import simulated
from tests.support.tally import Tally


@pytest.fixture(autouse=True)
def _treat_states_as_large(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let another process make the snapshots of the small states here."""
    monkeypatch.setattr(schedule, "SMALL_STATE", 0)


class Unrestorable(Tally):
    """Its state is written and cannot be read again."""

    def capture(self) -> object:
        return self.counts.copy()

    def write(self, view: Any) -> Iterator[bytes]:
        yield msgspec.msgpack.encode(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        raise NotImplementedError


single_node_test = simulated(run_scenario, provided=2)


def snapshot_ids(host: Host) -> list[EntryId]:
    return [each.meta.last for each in host.node.wal.snapshots.all(META_GROUP)]


@pytest.mark.medium
@controlled_builder_test()
async def test_s19_snapshot_due_during_another_is_taken_next(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    await add(world, 60)
    assert len(builder.asked) == 1
    await add(world, 300)
    assert len(builder.asked) == 1, "two at once"
    builder.told.put_nowait("the process died")
    await asyncio.sleep(12)  # nothing else happens meanwhile: no entry calls it back to mind
    assert builder.asked[1:] == [applied_index(host)]
    builder.told.put_nowait("and again")
    await asyncio.sleep(12)
    assert snapshot_ids(host)[-1].index == applied_index(host), (
        "after two failures the state in use is captured"
    )
    assert len(builder.asked) == 2


@controlled_builder_test()
async def test_small_state_is_captured_in_process(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule, "SMALL_STATE", 1000)

    for taken in (1, 2):
        await add(world, 60)
        await asyncio.sleep(1)
        assert len(snapshot_ids(host)) == taken
    assert builder.asked == []
    await add(world, 60, size=2000)
    assert len(builder.asked) == 1, "the state has grown"


@controlled_builder_test()
async def test_snapshot_after_a_slow_one_is_urgent(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    await add(world, 60)
    await add(world, 100)
    builder.told.put_nowait("too late")
    await asyncio.sleep(11)
    assert builder.urgent == [False, True]


@single_node_test(retention=Retention(entries=50))
async def test_state_replaced_during_cleanup_does_not_block_snapshots(
    world: SimulatedCluster, host: Host
) -> None:
    """None was in the making, so there was none to be thrown away."""
    for _ in range(3):
        await add(world, 60)
        await asyncio.sleep(1)  # the next one is not due earlier
    snapshotting = host.node.replicas[META_GROUP].snapshot_schedule
    host.disk.hold("read")
    freeing = asyncio.get_running_loop().create_task(snapshotting.compact(or_take_snapshot=True))
    await asyncio.sleep(0.1)
    assert not freeing.done(), "nothing is let go: no test"
    snapshotting.abort()
    host.disk.release("read")
    await freeing
    snapshotting.request()
    asked_at = applied_index(host)
    await add(world, 1)
    await asyncio.sleep(1)
    assert snapshot_ids(host)[-1].index >= asked_at


def applied_index(host: Host) -> Index:
    return host.node.status().applied


@pytest.mark.medium
@controlled_builder_test()
async def test_s19_replay_outrun_by_the_log_is_replaced_by_a_capture(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    await add(world, 60)
    await add(world, 7 * SMALL.entries)
    assert builder.ended == 0, "too soon"
    await add(world, SMALL.entries)
    await asyncio.sleep(11)
    assert builder.ended == 1
    assert snapshot_ids(host)[-1].index == applied_index(host)
    assert len(builder.asked) == 1, "the same again would be outrun again"


@controlled_builder_test()
async def test_replay_is_tried_again_after_a_capture(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    for reason in ("one", "two"):
        builder.told.put_nowait(reason)
    await add(world, 60)
    await asyncio.sleep(25)
    assert len(snapshot_ids(host)) == 1
    await add(world, 60)
    assert len(builder.asked) == 3


@single_node_test()
async def test_snapshot_follows_soon_after_a_doubt_about_the_state(
    world: SimulatedCluster, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other nodes may wait for this state: ten seconds, as after a failure, would keep them behind."""
    answers = [False, True]

    async def confirmed() -> bool:
        return answers.pop(0)

    monkeypatch.setattr(host.node.replicas[META_GROUP].snapshot_schedule, "_confirmed", confirmed)
    await add(world, 60)
    await asyncio.sleep(3)
    assert snapshot_ids(host)


@single_node_test(machine=Unrestorable)
async def test_unreadable_capture_is_not_kept(world: SimulatedCluster, host: Host) -> None:
    await add(world, 60)
    await asyncio.sleep(1)
    assert snapshot_ids(host) == []
    (impairment,) = host.node.impairments
    assert "Unrestorable could not restore its state: NotImplementedError" in impairment


@pytest.mark.medium
@controlled_builder_test()
async def test_i13_replay_with_another_digest_is_reported(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    builder.told.put_nowait("")
    await add(world, 60)
    await asyncio.sleep(1)
    (impairment,) = host.node.impairments
    assert "ANOTHER STATE" in impairment
    assert f"{4711:016x}" in impairment
    assert any("ANOTHER STATE" in line for line in world.log)
    await add(world, 200)
    await asyncio.sleep(60)
    assert snapshot_ids(host) == []
    assert len(builder.asked) == 1, "the same again at once helps nobody"


@controlled_builder_test()
async def test_node_stops_during_a_snapshot(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    await add(world, 60)
    assert builder.asked
    async with asyncio.timeout(5):
        await world.stop()


def make_local_machine() -> type[Tally]:
    class Local(Tally):
        pass

    return Local


@controlled_builder_test(machine=make_local_machine())
async def test_machine_that_cannot_be_imported_is_captured(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    assert any("taken in this process" in line and "inside a function" in line for line in world.log)
    await add(world, 60)
    await asyncio.sleep(1)
    assert len(snapshot_ids(host)) == 1
    assert builder.asked == []


def first_log_index(host: Host) -> Index:
    return host.node.status().first


@single_node_test(retention=Retention(age=timedelta(seconds=20), keep_age=timedelta(seconds=20)))
async def test_idle_log_is_compacted_by_age(world: SimulatedCluster, host: Host) -> None:
    await add(world, 1)
    last = applied_index(host)
    await asyncio.sleep(22)
    assert [each.index for each in snapshot_ids(host)] == [last]
    assert first_log_index(host) == 1, "with one snapshot the log is kept: it may be damaged"
    await asyncio.sleep(110)
    last += 2  # a mark and its record
    assert [each.index for each in snapshot_ids(host)] == [last, last]
    assert first_log_index(host) == last + 1
    before = snapshot_ids(host)
    await asyncio.sleep(110)
    assert snapshot_ids(host) == before, "there is nothing left to do"
    await host.crash()
    await host.start()
    await asyncio.sleep(5)
    await add(world, 1)
    assert applied_index(host) > last


IDLE = GroupId(1)
TWO_GROUPS = (META_GROUP, IDLE)


@pytest.mark.medium
@single_node_test(
    groups=TWO_GROUPS,
    retention=Retention(
        entries=50, age=timedelta(seconds=20), keep_entries=10, keep_age=timedelta(seconds=20)
    ),
)
async def test_idle_group_does_not_pin_segments(world: SimulatedCluster, host: Host) -> None:
    wal = host.node.wal
    await submit(host.node, additions(), IDLE).wait()
    await add(world, 400, size=1000)
    assert wal.groups_in_oldest_segment == (IDLE,)
    assert wal.size > 400_000, "nothing would be freed: no test"
    await asyncio.sleep(44)
    await add(world, 120, size=1000)
    await asyncio.sleep(1)
    assert wal.size < 300_000, f"{wal.size} bytes, for {wal.groups_in_oldest_segment}"
    await host.crash()
    await host.start()
    await asyncio.sleep(5)
    assert host.node.status(IDLE).applied == host.node.status(IDLE).last


@pytest.mark.medium
@single_node_test(groups=TWO_GROUPS, retention=Retention(entries=50, keep_entries=10, most_bytes=300_000))
async def test_long_log_compacts_idle_groups_early(world: SimulatedCluster, host: Host) -> None:
    await submit(host.node, additions(), IDLE).wait()
    await add(world, 400, size=1000)
    assert host.node.wal.size > 300_000, "nothing hurries: no test"
    await asyncio.sleep(130)  # two snapshots a minute apart, far from the hour of age
    await add(world, 60, size=1000)
    await asyncio.sleep(1)
    assert host.node.wal.size < 300_000


@pytest.mark.medium
@single_node_test(retention=Retention(entries=50, keep_entries=1000, keep_age=timedelta(minutes=1)))
async def test_recent_entries_are_kept_for_followers(world: SimulatedCluster, host: Host) -> None:
    await add(world, 120)
    await asyncio.sleep(1)
    assert len(snapshot_ids(host)) == 2
    assert first_log_index(host) == 1
    old = applied_index(host)
    await asyncio.sleep(62)
    await add(world, 55)
    await asyncio.sleep(1)
    newest = snapshot_ids(host)
    assert first_log_index(host) == newest[0].index + 1, "older than a minute, and two snapshots stand for it"
    assert newest[0].index <= old


@pytest.mark.parametrize("field", ["keep_age", "keep_entries", "keep_bytes"])
def test_negative_retention_is_refused(field: str) -> None:
    with pytest.raises(ValueError, match="positive"):
        Retention(**{field: timedelta(seconds=-1) if field == "keep_age" else -1})


@pytest.mark.parametrize("field", ["age", "keep_age"])
def test_an_age_needs_a_unit(field: str) -> None:
    with pytest.raises(TypeError, match="pass a timedelta"):
        Retention(**{field: 3600})


class Mistyped(Tally):
    """A restore turns its tuple into a list."""

    names: list[str]

    def __init__(self) -> None:
        super().__init__()
        self.names = []

    @command
    def add(self, name: str, amount: int) -> int:
        self.names = (name,)
        return super().add(name, amount)


@single_node_test(machine=Mistyped, level=COMMANDS_ARE_ATOMIC - 1)
async def test_a_snapshot_that_changes_the_state_shows_as_a_problem(
    world: SimulatedCluster, host: Host
) -> None:
    await add(world, 60)
    await asyncio.sleep(1)
    replica = host.node.replica(META_GROUP)
    assert snapshot_ids(host)
    [condition] = replica.snapshot_schedule.conditions()
    assert condition.name == "restore_differs"
    assert "a restore changes the state" in condition.sentence
    assert "Once all members are upgraded, a command fails if" in condition.sentence


@single_node_test(machine=Mistyped)
async def test_a_restore_does_not_change_what_a_commit_has_accepted(
    world: SimulatedCluster, host: Host
) -> None:
    await add(world, 60)
    await asyncio.sleep(1)
    assert snapshot_ids(host)
    assert not list(host.node.replica(META_GROUP).snapshot_schedule.conditions())


@cluster_test(machine=Mistyped, retention=Retention(entries=50), level=COMMANDS_ARE_ATOMIC - 1)
async def test_the_problem_of_a_changed_state_ends_when_the_level_rises(world: SimulatedCluster) -> None:
    first, *others = world.hosts
    world.level = COMMANDS_ARE_ATOMIC
    for upgraded, problems in (([first], ["restore_differs"]), (others, [])):
        for host in upgraded:
            await host.stop()
            await host.start()
            await asyncio.sleep(5)
        await add(world, 60)
        await asyncio.sleep(1)
        assert [
            each.name for each in first.node.replica(META_GROUP).snapshot_schedule.conditions()
        ] == problems


@dataclass
class Guest:
    name: str


class Sharing(Tally):
    """Keeps one object in two places, which a restore separates. Because of the set, that fails a snapshot."""

    by_name: dict[str, Guest]
    in_order: list[Guest]
    tags: set[str]

    def __init__(self) -> None:
        super().__init__()
        self.by_name, self.in_order, self.tags = {}, [], set()

    @command
    def add(self, name: str, amount: int) -> int:
        self.by_name[name] = guest = Guest(name)
        self.in_order.append(guest)
        return super().add(name, amount)


@cluster_test(machine=Sharing, nodes=1, level=OLDEST_LEVEL - 1)
async def test_a_failure_is_forgotten_when_the_level_rises(world: SimulatedCluster) -> None:
    [host] = world.hosts
    await add(world, 1)
    await host.crash()
    world.level = COMMANDS_ARE_ATOMIC
    await host.start()
    await until(lambda: snapshot_ids(host), 30)
    snapshots = host.node.replica(META_GROUP).snapshot_schedule
    assert snapshots.progress.failures == 1
    assert not list(snapshots.conditions())
