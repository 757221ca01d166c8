"""A check that cannot run shows in the status and the metrics until it runs again."""

import asyncio
import shutil
from unittest.mock import AsyncMock, Mock

import pytest

from raftlog.admin.values import ArchivedGroup, ArchiveReport
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.leadership.state_comparison import _TIMEOUT
from raftlog.node.background.fork import ForkFailed
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.node.snapshots import builders
from raftlog.node.state import state_recorder
from raftlog.recovery import archive_registry
from raftlog.server import data_directory
from raftlog.server.http.metrics import ServerMetrics, families
from raftlog.shards.trials.dry_run import CallRefused, dry_run_parent
from raftlog.storage import DiskError
from raftlog.storage.checksummed_file import save_checksummed
from tests.support.cluster import add, cluster_test, node_of, run_cluster, wait_for_leader
from tests.support.polling import until
from tests.support.servers import member
from tests.support.tally import Tally


def raised_series(node):
    """The labels of the series that indicate a problem or a skipped check."""
    return [
        sample.labels
        for family in families(
            ServerMetrics(
                labels={}, serving=True, node=node.measures(), conditions=list(node.report.conditions())
            )
        )
        for sample in family.samples
        if family.name in ("raftlog_problem", "raftlog_check_skipped") and sample.value
    ]


def test_a_skipped_check_shows_until_it_is_cleared():
    async def scenario(world):
        node = node_of(await wait_for_leader(world))
        node.skipped_checks.report("sums", "no memory", 0)
        [warning] = node.impairments
        assert "the check sums could not run: no memory" in warning
        assert raised_series(node) == [{"check": "sums", "group": "0"}, {"problem": "check_skipped"}]
        node.skipped_checks.clear("sums", 0)
        assert (node.impairments, raised_series(node)) == ((), [])

    run_cluster(scenario)


def test_each_cause_is_logged_once_as_a_warning():
    levels = []
    checks = SkippedChecks(lambda text, fields: levels.append(fields["level"]))
    for cause in ("no memory", "no memory", "no files"):
        checks.report("sums", cause)
    assert levels == ["warning", "warning"]


def test_a_replica_that_leaves_takes_only_its_own_checks_along():
    checks = SkippedChecks(lambda text, fields: None)
    for group in (None, 0, 1):
        checks.report("sums", "no memory", group)
    checks.clear_group(1)
    assert [check.group for check in checks.current(NO_GROUPS)] == [None, 0]


async def until_skipped(node, *names):
    await until(lambda: tuple(check.name for check in node.measures().skipped_checks) == names, 30)


async def only_replica(world):
    node = node_of(await wait_for_leader(world))
    await add(world, 1)
    return node, node.replica(0)


async def take_snapshot(world, node):
    await add(world, 1)
    before = node.newest_snapshot(0)
    node.replica(0).snapshot_schedule.request()
    await until(lambda: node.newest_snapshot(0) != before, 60)
    return node.newest_snapshot(0)


class FlakyForker:
    is_available = fails = True

    def begin(self, work):
        if self.fails:
            raise ForkFailed("cannot fork this process")
        return asyncio.sleep(0, work())


@cluster_test(nodes=1)
async def test_a_comparison_whose_fork_fails(world):
    node, replica = await only_replica(world)
    forker = replica.context.copies = FlakyForker()
    for forker.fails, names in ((True, ["state_comparison"]), (False, [])):
        replica.raft.compare_states(node.clock.monotonic())
        replica.context.schedule_full_run()
        await until_skipped(node, *names)
        await asyncio.sleep(_TIMEOUT / 1e6 + 1)  # the leader waits for the missing digest


@pytest.mark.parametrize("is_available", [True, False])
def test_a_digest_without_a_fork_is_retried(monkeypatch, is_available):
    monkeypatch.setattr(state_recorder, "SMALL_STATE", 0)
    monkeypatch.setattr(state_recorder, "_MAX_CAPTURED", 0)

    async def scenario(world):
        node, replica = await only_replica(world)
        forker = replica.context.copies = FlakyForker()
        forker.is_available = is_available
        await until_skipped(node, "state_digest")
        forker.is_available, forker.fails = True, False
        await until_skipped(node)
        assert replica.state.replay.last_state[0] == replica.applied

    run_cluster(scenario, nodes=1)


def test_a_snapshot_that_is_too_large_to_restore(monkeypatch):
    async def scenario(world):
        node, _ = await only_replica(world)
        for limit, names in ((1, ["snapshot_restore"]), (1 << 20, [])):
            monkeypatch.setattr(builders, "MAX_VERIFIED_BYTES", limit)
            await take_snapshot(world, node)
            await until_skipped(node, *names)

    run_cluster(scenario, nodes=1)


@cluster_test(nodes=1)
async def test_the_checksum_of_a_snapshot_file_is_retried(world):
    node, replica = await only_replica(world)
    manifest = await take_snapshot(world, node)
    check = node.wal.snapshots.check = AsyncMock(side_effect=DiskError("I/O error"))
    checking = asyncio.create_task(replica.state._restorer._check_part(manifest, 1))
    await until_skipped(node, "snapshot_files")
    check.side_effect = None
    await checking
    assert not node.impairments


def test_a_quota_that_raises(monkeypatch):
    report = Mock(side_effect=KeyError, return_value=None)
    monkeypatch.setattr(Tally, "report_quota_usage", report, raising=False)

    async def scenario(world):
        node, _ = await only_replica(world)
        await until_skipped(node, "quota")
        report.side_effect = None
        await until_skipped(node)

    run_cluster(scenario, nodes=1)


@cluster_test(nodes=1)
async def test_an_unreadable_record_of_archives_keeps_the_log(world):
    [host] = world.hosts
    await save_checksummed(host.disk, archive_registry.FILE, b"DAMAGED!", 1, {"a": 1})
    await host.crash()
    await host.start()
    await until_skipped(host.node, "archive_lag")
    assert host.node.log_needed_after(0) == 0
    host.archives.record_report(
        ArchiveReport(cluster=1, archive=7, archiver=1, groups=(ArchivedGroup(0, 9),))
    )
    assert host.node.log_needed_after(0) == 8


@cluster_test(nodes=1)
async def test_a_dry_run_fails_if_the_log_is_unreadable(world):
    node, replica = await only_replica(world)
    node.wal.read = AsyncMock(side_effect=DiskError("I/O error"))
    with pytest.raises(CallRefused, match="recent commands cannot be read"):
        await dry_run_parent(replica, Mock())


@pytest.mark.real
async def test_probes_of_the_disk_that_fail(tmp_path, monkeypatch):
    monkeypatch.setattr(data_directory, "_DELETION_POLL_SECONDS", 0.01)
    async with member(tmp_path) as server:
        for name, owner, function, error in (
            ("disk_space", shutil, "disk_usage", OSError),
            ("data_directory", server._context.directory.disk, "size", DiskError),
        ):
            with monkeypatch.context() as patch:
                patch.setattr(owner, function, Mock(side_effect=error("stale handle")))
                await until(lambda: "stale handle" in str(server.status().impairments), 30)
                await until_skipped(server.node, name)
            await until(lambda: "stale handle" not in str(server.status().impairments), 30)
