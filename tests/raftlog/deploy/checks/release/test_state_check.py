"""The findings about one group's state, without a cluster."""

from pathlib import Path

import pytest
import xxhash

from raftlog import Machine
from raftlog.core.ids import ClusterId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.deploy.checks.release.cluster_copy import GroupCopy
from raftlog.deploy.checks.release.findings import Finding, Severity
from raftlog.deploy.checks.release.state_check import check_state
from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.machine.stored_values.approvals import Approved
from raftlog.storage.snapshots.manifest import Manifest, SnapshotId, SnapshotPart
from tests.raftlog.deploy.taking_over.support import deployed, shop
from tests.support.codes import code_named
from tests.support.logs import Log, Replica, snapshot


def findings_of(
    old: Applier, machine: type[Machine], folder: Path, approved: Approved = frozenset()
) -> list[Finding]:
    """Check a class against a snapshot of an applier."""
    content = b"".join(snapshot(old))
    manifest = Manifest(
        id=SnapshotId(1),
        cluster=ClusterId(1),
        group=old.group,
        meta=SnapshotMeta(old.applied, MembershipAt(0, Membership(versions=old.versions))),
        digest=old.digest,
        parts=(SnapshotPart(len(content), xxhash.xxh3_64_intdigest(content)),),
    )
    (part := folder / manifest.part_name(1)).parent.mkdir(parents=True, exist_ok=True)
    part.write_bytes(content)
    copy = GroupCopy(folder, manifest, StreamReader([content]).head())
    return [*check_state(machine, code_named("New"), copy, approved, folder, lambda step, share: None)]


def test_an_approval_leaves_the_other_losses_as_obstacles(tmp_path: Path) -> None:
    old, new = deployed(shop(sold=(int, int), visits=(int, int)), Log()), shop(total=(int, int))
    old.machine.sold, old.machine.visits = 5, 3
    sold, visits = findings_of(old, new, tmp_path)
    findings = findings_of(old, new, tmp_path, sold.loss)
    assert [(each.severity, each.loss) for each in findings] == [
        (Severity.DROPPED, sold.loss),
        (Severity.OBSTACLE, visits.loss),
    ]


@pytest.mark.parametrize("is_corrected", [False, True])
def test_a_migration_that_has_failed_in_the_cluster_is_tried_again(
    tmp_path: Path, is_corrected: bool
) -> None:
    def release(*, fails: bool) -> type[Machine]:
        class Shop(Machine, predecessor=shop()):
            version = 2

            def migrate(self, old: Machine) -> None:
                if fails:
                    raise ValueError("a typo")

        return Shop

    replica = Replica(release(fails=True))
    replica.applier.apply(replica.log.rise(version=2))
    [finding] = findings_of(replica.applier, release(fails=not is_corrected), tmp_path)
    assert ("succeeds" if is_corrected else "would fail: ValueError: a typo") in finding.text
