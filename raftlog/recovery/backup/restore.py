"""Restores a backup into the data directories of new nodes, which then wait for `raftlog init`."""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.recovery.backup.format import BackupDamaged, BackupRefused
from raftlog.recovery.backup.reader import BackupContents, BackupReader
from raftlog.storage import DirectoryIdentity, Disk, DiskError
from raftlog.storage.directory.restored import Restored, RestoreWriter, Share
from raftlog.storage.snapshots import Manifest
from raftlog.util.clock import Clock
from raftlog.util.failpoints import INERT, Failpoints
from raftlog.util.process import hash_seed


async def restore(
    file: Path,
    contents: BackupContents,
    disks: Sequence[Disk],
    *,
    clock: Clock,
    shares: Sequence[Share] = (),
    on_read: Callable[[int], None] = lambda offset: None,
    failpoints: Failpoints = INERT,
) -> list[DirectoryIdentity]:
    """Restore a backup into empty directories, each for a new node that waits to be initialised.

    Either all directories are restored or none. A crash leaves directories on which a node refuses to start, with
    advice. The file is read once, one part at a time, however many directories there are.

    Args:
        file: the backup.
        contents: the result of `check_backup` for the file.
        disks: the empty directories.
        clock: generates the node ids.
        shares: each directory's share of the placed groups. By default, every directory gets all groups.
        on_read: called with the number of bytes read so far.
        failpoints: this process's failpoints.

    Raises:
        BackupDamaged, BackupRefused: the file has changed since `check_backup` read it.
        StorageRefused: a directory is not empty.
        DiskError: a disk operation failed.
    """
    assert len(shares) in (0, len(disks)), "each directory needs a share"
    assert len({share.nodes for share in shares}) <= 1, "the shares are of one cluster"
    shares = shares if contents.listed.placements else ()
    begun: list[RestoreWriter] = []
    try:
        for disk in disks:
            target = RestoreWriter(disk, failpoints)
            await target.begin()
            begun.append(target)
        share_of = dict(zip(begun, shares, strict=False))
        omitted = {target: share_of[target].omitted(contents.listed) if shares else set() for target in begun}
        manifests = await _copy(file, omitted, on_read)
        if seed := next((state.hash_seed for state in contents.groups if state.hash_seed), 0):
            for file_of_seed in filter(None, (disk.path(hash_seed.FILE) for disk in disks)):
                with suppress(OSError):  # the node would learn the seed from its state, and restart
                    await asyncio.to_thread(hash_seed.write, file_of_seed.parent, seed)
        restored = Restored(
            source=contents.header.cluster,
            taken_at=contents.header.taken_at,
            machine=machine_of(contents),
            manifests=tuple(manifests),
            listed=contents.listed,
            shares=shares[0].nodes if shares else 0,
        )
        return [await target.finish(restored, _new_node_id(clock, share_of.get(target))) for target in begun]
    except Exception:
        for target in begun:
            with suppress(DiskError):  # any leftovers are complete, or are marked as unfinished
                await target.abort()
        raise


def machine_of(contents: BackupContents) -> str:
    """Return the name of the state machine in a backup's group 0.

    Raises:
        BackupRefused: the backup has no group 0.
    """
    for state in contents.groups:
        if state.group == META_GROUP:
            return state.machine
    raise BackupRefused(f"the backup has no group {META_GROUP}: it cannot be restored")


def _new_node_id(clock: Clock, share: Share | None) -> NodeId:
    """Return a random id that stands for the node's share, if the node has a share."""
    while True:
        node = NodeId(clock.entropy())
        if share is None or Share.of(node, share.nodes) == share:
            return node


async def _copy(
    file: Path, targets: Mapping[RestoreWriter, Collection[GroupId]], on_read: Callable[[int], None]
) -> Sequence[Manifest]:
    """Copy a backup into each directory, except for its omitted groups. Return all manifests, sorted by group."""
    manifests: list[Manifest] = []
    try:
        with file.open("rb") as source:
            reader = BackupReader(source, str(file))
            for manifest, parts in reader.groups():
                for number, content in enumerate(parts, start=1):
                    for target, omitted in targets.items():
                        if manifest.group not in omitted:
                            await target.store_part(manifest, number, content)
                    on_read(reader.offset)
                manifests.append(manifest)
    except OSError as error:
        raise BackupDamaged(str(file), "the file", 0, f"cannot be read: {error.strerror}") from None
    return sorted(manifests, key=lambda manifest: manifest.group)
