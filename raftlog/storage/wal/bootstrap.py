"""Turns the directory of a node that waits into that of a cluster's member, with an empty log or a restored state.

A node calls it, as `Wal.bootstrap`, when its cluster is initialised or has let it join.
"""

from collections.abc import Callable, Mapping

import msgspec

from raftlog.clock import SystemClock
from raftlog.core.durable import HardState, SnapshotMeta
from raftlog.core.ids import META_GROUP, NOTHING, ClusterId, GroupId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.failpoints import INERT, Failpoints
from raftlog.storage.damage import StorageRefused
from raftlog.storage.directory.identity import DirectoryIdentity, has_log, save_identity
from raftlog.storage.directory.restored import Restored, adopt, load_restored
from raftlog.storage.disk import Disk
from raftlog.storage.failpoints import at_step, reach, with_failpoints
from raftlog.storage.segments.batch import BatchBody
from raftlog.storage.segments.format import SEGMENT_SIZE, SegmentHeader
from raftlog.storage.segments.records import Standing, encode_group_list, encode_standing
from raftlog.storage.segments.segment import create_first_segment, remove_unfinished

random_id = SystemClock().entropy
"""A random u64, never 0."""


async def bootstrap(
    disk: Disk,
    *,
    identity: DirectoryIdentity,
    cluster_id: ClusterId,
    groups: Mapping[GroupId, Membership],
    restored: Restored | None = None,
    segment_size: int = SEGMENT_SIZE,
    entropy: Callable[[], int] = random_id,
    failpoints: Failpoints = INERT,
) -> DirectoryIdentity:
    """Turn a waiting directory into a member's, in one step: a crash leaves it waiting or initialised.

    Each log begins empty or, with `restored`, after the state there is of its group. A directory that holds a
    restored state is refused unless that is given: a member that joins others must not bring a state of its own.

    Raises:
        StorageRefused: it is initialised already; or its restored state is not the one given, not whole, or of this
            very cluster.
        LogDamaged: what says which state was restored is unreadable.
        DiskError: the disk refused; the directory waits as before.
    """
    assert cluster_id != 0, "0 on disk means a node that waits"
    disk = with_failpoints(disk, failpoints)
    if identity.cluster is not None or await has_log(disk):
        raise StorageRefused(f"node {identity.node:016x} is initialised already; nothing was changed")
    await remove_unfinished(disk)
    bases = {group: SnapshotMeta(NOTHING, MembershipAt(0, each)) for group, each in groups.items()}
    if await load_restored(disk) != restored:
        raise StorageRefused(
            f"node {identity.node:016x} holds a state that was restored to begin a new cluster with: it cannot "
            "become a member otherwise; empty its directory first"
        )
    if restored is not None:
        bases |= await adopt(disk, restored, cluster_id, groups[META_GROUP])
    body = BatchBody()
    if restored is not None and restored.listed.changes:
        body.add_record(encode_group_list(restored.listed.changes))
    for group, base in sorted(bases.items()):
        last = base.last
        body.add_record(encode_standing(Standing(group, HardState(last.term, None, last.index), base)))
    draft = SegmentHeader(0, 1, 0, 0, cluster_id, identity.node)
    await create_first_segment(
        at_step(disk, "bootstrap"), draft, body, groups=len(bases), segment_size=segment_size, entropy=entropy
    )
    await reach(disk, "bootstrap.before_identity")
    member = msgspec.structs.replace(identity, cluster=cluster_id)
    await save_identity(disk, member)
    await reach(disk, "bootstrap.before_answer")
    return member
