"""The core tier installs the snapshot that a core has accepted."""

from jepsen_like.sim.plan import Snapshotting
from tests.jepsen_like.sim.core.clusters import started
from tests.jepsen_like.sim.node.plan_builders import SECOND, plan


def test_the_fetched_snapshot_is_installed_although_the_disk_has_a_newer_snapshot() -> None:
    context, cluster, _ = started(plan(voters=1, snapshot=Snapshotting(entries=2, takes=(1_000,))))
    (host,) = context.hosts.values()
    context.timeline.run_until(2 * SECOND)
    older = host.store.durable.snapshot
    context.timeline.run_until(3 * SECOND)
    assert host.store.durable.snapshot_index > older.meta.last.index

    host.running.fetched = older
    cluster.driver.snapshots.install(host.running, older.meta)
    assert host.running.machine.applied == older.meta.last.index
