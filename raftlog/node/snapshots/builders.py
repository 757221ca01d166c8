"""The two ways to take a snapshot: a worker process replays the log, or this process captures and writes its state.

A capture copies the state between two entries and writes the copy in another thread. Calls wait for the copy, which a
state machine can shorten with its own `capture`. Captures are used for small states, and wherever no worker can import
the class: a class in a function or in the main program, a simulation, or a `Node` without a `snapshot_builder`.

A replay runs in a low-priority process that restores the last snapshot, applies the log after it, and writes the next
snapshot. The class must belong to a module; a `functools.partial` with plain arguments works too. The snapshot counts
only if both processes have the same digest of all results, which detects a dependence on hash order and flipped bits.
If memory runs out, Linux kills the worker before the node.

The new snapshot is then restored and compared with the original, including types, time zones and shared objects. A
capture is checked in the node's own memory, and therefore only up to `MAX_VERIFIED_BYTES`.

That check is necessary because MessagePack cannot tell a `defaultdict` from a `dict`, or a shared object from two equal
objects. The order of dicts counts too, because a state machine can observe it.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any

import msgspec

from raftlog.core.ids import GroupId, Index
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.live_rows import without_table_files
from raftlog.machine.applying.snapshot_check import SnapshotNotRestorable, verify_snapshot
from raftlog.machine.code.fingerprint import own_fingerprint
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import traits_of
from raftlog.node.context import GroupContext
from raftlog.node.replay import (
    MachineSpec,
    OutOfResources,
    SnapshotBuilder,
    SnapshotBuildFailed,
    SnapshotJob,
    StateNotRestorable,
)
from raftlog.storage import CompactedLog, DiskError, LogDamaged, Wal
from raftlog.storage.snapshots import Manifest, SnapshotId, Snapshots
from raftlog.util.text import describe_error
from raftlog.util.units import format_size

RESTORE_CHECK = "snapshot_restore"
MAX_VERIFIED_BYTES = 16 << 20
"""The max bytes of a captured snapshot that is verified by restoring it."""

type SnapshotMaker = Callable[[], Coroutine[object, object, Manifest]]


class SnapshotNotTaken(Exception):
    """No snapshot was taken, and the attempt's files were removed. The message says why."""


class ReplayDiverged(SnapshotNotTaken):
    """Replaying the log produced a state that differs from this node's state."""


class SnapshotUnrestorable(SnapshotNotTaken):
    """The state machine cannot save or restore its state, so a node could not restart from the snapshot."""


class ReplayOvertaken(SnapshotNotTaken):
    """The log grew much faster than the worker process replayed it, or the worker is stuck."""


class StateUnconfirmed(SnapshotNotTaken):
    """An entry failed on this node, and no quorum has confirmed the resulting state yet."""


class ReplayOutOfResources(SnapshotNotTaken):
    """The host lacked the memory or processes to build a snapshot by replay.

    A capture would need as much memory, and could kill the node.
    """


class ExportFailed(SnapshotNotTaken):
    """The live rows of a snapshot's tables could not be read or written."""


class StateTooLarge(SnapshotNotTaken):
    """The state is too large to be captured in the node's own process."""


class StatePoint(msgspec.Struct, frozen=True):
    """The metadata and running digest that identify this node's state between two entries."""

    meta: SnapshotMeta
    digest: int
    earlier_state: tuple[Index, int] | None = None
    """The index and attribute digest of a recent state, through which a replay must pass."""
    is_export: bool = False
    """Whether the snapshot is only for backups and archives, and must not be committed (see `Snapshots`)."""


async def snapshot_by_replay(
    wal: Wal,
    snapshot_builder: SnapshotBuilder,
    group: GroupId,
    machine: MachineSpec,
    point: StatePoint,
    *,
    urgent: bool,
    overtaken: asyncio.Event,
) -> Manifest:
    """Build the snapshot at `point` in a worker process, from the newest snapshot and the log.

    The worker has a low priority unless `urgent` is set. Setting `overtaken` kills the worker.

    Raises:
        ReplayOvertaken: `overtaken` was set before the worker finished.
        SnapshotUnrestorable: the state machine cannot restore the snapshot.
        ReplayDiverged: the worker's digest differs from this node's. Either may be wrong, so the snapshot is
            discarded.
        ReplayOutOfResources: the host could not start the worker, or killed it.
        SnapshotNotTaken: the worker failed, or a file could not be read or written.
    """
    snapshots, newest, id = wal.snapshots, wal.snapshots.newest(group), wal.snapshots.new_id()
    try:
        after = 0 if newest is None else newest.meta.last.index
        job = SnapshotJob(
            cluster=snapshots.cluster,
            group=group,
            machine=machine,
            begins_with=newest,
            meta=point.meta,
            id=id,
            part_size=snapshots.part_size,
            urgent=urgent,
            earlier_state=point.earlier_state,
        )
        building = snapshot_builder.make(job, wal.stretches(group, after + 1, point.meta.last.index))
        manifest = await _run_unless_overtaken(overtaken, building)
        if manifest.digest != point.digest:
            raise ReplayDiverged(_difference(manifest, newest, point))
        if point.is_export:
            snapshots.add_export(manifest)
        else:
            await snapshots.adopt(manifest)
        return manifest
    except SnapshotNotTaken:
        await _remove_attempt(snapshots, id)
        raise
    except StateNotRestorable as problem:
        await _remove_attempt(snapshots, id)
        raise SnapshotUnrestorable(_unrestorable_message(problem)) from problem
    except OutOfResources as problem:
        await _remove_attempt(snapshots, id)
        raise ReplayOutOfResources(f"a snapshot could not be made by replay: {problem}") from problem
    except (SnapshotBuildFailed, CompactedLog, LogDamaged, DiskError) as problem:
        await _remove_attempt(snapshots, id)
        raise SnapshotNotTaken(f"a snapshot could not be made by replay: {problem}") from problem


async def _run_unless_overtaken(overtaken: asyncio.Event, work: Coroutine[Any, Any, Manifest]) -> Manifest:
    """Run `work`, but cancel it and raise `ReplayOvertaken` if the event is set first.

    Always wait for `work` to end.
    """
    task = asyncio.get_running_loop().create_task(work)
    task.add_done_callback(lambda _: overtaken.set())
    try:
        await overtaken.wait()
        if task.done():
            return task.result()
        raise ReplayOvertaken("the process that replays the log cannot keep up, or is stuck, and was killed")
    finally:
        task.cancel()
        await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()  # reported already, or not waited for any more


def _difference(manifest: Manifest, newest: Manifest | None, point: StatePoint) -> str:
    start = "the beginning" if newest is None else str(newest)
    return (
        f"THE LOG LEADS TO ANOTHER STATE than this node's: replayed from {start}, results and writes up to "
        f"{point.meta.last} have the digest {manifest.digest:016x}, here it is {point.digest:016x}. The "
        "state machine is not deterministic (it may depend on the order of hashes), or memory or disk has "
        "changed something. The new snapshot is not used. See whether the nodes' digests differ (raftlog "
        "status), and test the state machine (raftlog.check_machine)"
    )


async def snapshot_by_capture(
    context: GroupContext,
    group: GroupId,
    pieces: Iterator[bytes | SharedFile],
    point: StatePoint,
    applier: Applier,
) -> Manifest:
    """Write the captured state at `point` piece by piece, serializing it off the event loop.

    A state of up to `MAX_VERIFIED_BYTES` bytes is verified by restoring it; a larger state would take too much memory.

    Raises:
        SnapshotUnrestorable: the state machine cannot restore the snapshot.
        SnapshotNotTaken: serializing or writing failed.
    """
    snapshots, id = context.wal.snapshots, context.wal.snapshots.new_id()
    writer = snapshots.begin(group, point.meta, id)
    written: list[bytes | SharedFile] = []
    size = 0
    try:
        while (piece := await context.offload.run(partial(next, pieces, None))) is not None:
            await writer.write(piece)
            size += len(piece)
            if size <= MAX_VERIFIED_BYTES:
                written.append(piece)
            else:
                written.clear()
        if size <= MAX_VERIFIED_BYTES:
            await context.offload.run(
                partial(applier.run_isolated, verify_snapshot, applier.rebuild, lambda: written)
            )
            context.skipped_checks.clear(RESTORE_CHECK, group)
        elif traits_of(type(applier.machine)).fits_in_memory and own_fingerprint(
            applier.class_versions.newest
        ):
            # Only a user's serialization is in doubt. Without the snapshot, the log would fill the disk.
            cause = "no second process built the snapshot, and it is too large to restore in the node's own"
            context.skipped_checks.report(RESTORE_CHECK, cause, group)
        if point.is_export:
            snapshots.add_export(manifest := await writer.finish(point.digest))
            return manifest
        return await writer.commit(point.digest)
    except SnapshotNotTaken:
        await _remove_attempt(snapshots, id)
        raise
    except (DiskError, LocalFailure) as problem:  # a file-backed state machine raises `LocalFailure`
        await _remove_attempt(snapshots, id)
        raise SnapshotNotTaken(f"a snapshot could not be written: {problem}") from problem
    except SnapshotNotRestorable as problem:
        await _remove_attempt(snapshots, id)
        raise SnapshotUnrestorable(_unrestorable_message(problem)) from problem
    except Exception as error:
        await _remove_attempt(snapshots, id)
        raise SnapshotNotTaken(
            f"the state machine could not be serialized: {describe_error(error)}"
        ) from error


async def export_live_rows(
    context: GroupContext, source: Manifest, on_bytes: Callable[[int], None]
) -> Manifest:
    """Write an export of a snapshot that has only the live rows of its tables, in place of their files.

    Raises:
        ExportFailed: reading or writing failed, or would fill the disk.
    """
    if (free := context.free_bytes()) is not None and free < source.size // 2:  # at least that much is live
        raise ExportFailed(
            f"an export of the tables needs up to {format_size(source.size)} of free disk space"
        )
    snapshots, id = context.wal.snapshots, context.wal.snapshots.new_id()
    writer = snapshots.begin(source.group, source.meta, id)
    try:
        pieces = without_table_files([piece async for piece in snapshots.stream(source)])
        while (piece := await context.offload.run(partial(next, pieces, None))) is not None:
            on_bytes(len(piece))
            await writer.write(piece)
        snapshots.add_export(manifest := await writer.finish(source.digest))
    except SnapshotNotTaken:
        await _remove_attempt(snapshots, id)
        raise
    except (DiskError, LogDamaged, LocalFailure, ValueError) as problem:
        await _remove_attempt(snapshots, id)
        raise ExportFailed(f"the rows of a snapshot could not be exported: {problem}") from problem
    return manifest


def _unrestorable_message(problem: Exception) -> str:
    return (
        f"no snapshot can be taken that could be read back: {problem}. The log stays and grows until the "
        "state machine's class is fixed"
    )


async def _remove_attempt(snapshots: Snapshots, id: SnapshotId) -> None:
    """Remove the files of an attempt; those that cannot be removed now are removed at the next start."""
    try:
        await snapshots.remove_attempt(id)
    except DiskError:
        return
