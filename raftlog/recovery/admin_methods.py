"""`RecoveryMethods`: the methods of pb.Admin through which backups copy snapshots, beside those for archivers."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from raftlog.admin.values import (
    BegunCheckpoint,
    CheckpointProgress,
)
from raftlog.core.entry import Command
from raftlog.core.ids import GroupId
from raftlog.machine.calls import decode_result, encode_call, version_of
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE
from raftlog.node import Node
from raftlog.recovery.archive_registry import ArchiveRegistry
from raftlog.recovery.archive_service import ArchiveService, wait_for_copy
from raftlog.server.admin_service import check_code, check_disk, check_replay, translate_machine_errors
from raftlog.server.extension import AdminMethods
from raftlog.server.services.unary import CallRefused, Code
from raftlog.storage.snapshots.manifest import encode_manifest
from raftlog.transport.peer.bulk import MAX_PIECE, ManifestWanted, PieceWanted, SnapshotRequest
from raftlog.util.event_loop import future_of_callback

_OFFER_TIME = 10_000_000


class RecoveryMethods(ArchiveService):
    """Every method raises `CallRefused` if the request is invalid or cannot be executed."""

    def __init__(self, service: AdminMethods, archives: ArchiveRegistry, folder: Path | None) -> None:
        super().__init__(service.running, archives, folder)
        self._read_piece = service.read_piece

    async def begin_checkpoint(self, group: GroupId) -> BegunCheckpoint:
        """Run the command that begins a checkpoint of a home and its attached groups: see `HasCheckpoints`."""
        node = self._node(group)
        replica = node.replica(group)
        method = getattr(type(replica.applier.machine), "begin_checkpoint", None)
        if method is None or replica.applier.last_checkpoint is None:
            return BegunCheckpoint()
        command = Command(0, 0, 0, MACHINE, version_of(method), encode_call(method))
        replica.context.schedule_run()
        results: Sequence[Result] = await future_of_callback(partial(replica.proposals.submit, (command,)))
        with translate_machine_errors():
            id, attached = decode_result(method, results[0])
        return BegunCheckpoint(id=id, attached=tuple(attached))

    def hold_checkpoint(self, group: GroupId, id: int) -> CheckpointProgress:
        """Return the progress of the snapshot at a checkpoint, and keep that snapshot for another `HOLD_TIME`."""
        node = self._node(group)
        replica = node.replica(group)
        schedule, last = replica.snapshot_schedule, replica.applier.last_checkpoint
        if last is None or not id:
            raise CallRefused(Code.INVALID_ARGUMENT, f"group {group} has no checkpoint {id}")
        if node.is_fenced_or_gone(group):
            return CheckpointProgress(lost="its state is being replaced")
        if (manifest := schedule.checkpoints.hold(id)) is not None:
            return CheckpointProgress(manifest=encode_manifest(manifest))
        check_code(node, group)
        check_replay(node, group)
        if not replica.state.may.apply:
            raise CallRefused(Code.FAILED_PRECONDITION, replica.apply_queue.problem or "")
        if schedule.checkpoints.is_writing(id):
            check_disk(node, group)
            return CheckpointProgress(writing=True, written=schedule.progress.written)
        if last.id < id or replica.applied < last.entry:
            return CheckpointProgress()
        return CheckpointProgress(lost=schedule.progress.trouble or "later snapshots have replaced it")

    async def read_snapshot(self, group: GroupId, request: SnapshotRequest) -> bytes:
        """Return the manifest of the group's newest snapshot, or a byte range of one of a snapshot's files."""
        node = self._node(group)
        if isinstance(request, PieceWanted) and not (request.part >= 1 and 1 <= request.length <= MAX_PIECE):
            raise CallRefused(
                Code.INVALID_ARGUMENT,
                f"{request.length} bytes of part {request.part}: parts count from 1, a piece has {MAX_PIECE} bytes at "
                "most",
            )
        if isinstance(request, ManifestWanted) and (newest := node.newest_or_export(group)) is not None:
            # Under load, a newer snapshot may have followed the one whose export the caller has waited for.
            offered_at = node.replica(group).snapshot_schedule.row_exports.offered_at
            is_offered = offered_at is not None and node.clock.monotonic() < offered_at + _OFFER_TIME
            await wait_for_copy(node, (node.snapshot_to_copy(group) if is_offered else None) or newest)
        content = await _read_export(node, group, request) or await self._read_piece(request)
        if content is None:
            raise CallRefused(Code.NOT_FOUND, "that snapshot is not here, or no longer")
        return content


async def _read_export(node: Node, group: GroupId, request: SnapshotRequest) -> bytes | None:
    """Return the requested manifest or piece if it belongs to an export. Peers must never get an export."""
    snapshots = node.wal.snapshots
    for export in snapshots.exports(group):
        if isinstance(request, ManifestWanted) and export == node.snapshot_to_copy(group):
            snapshots.record_sent(export, node.clock.monotonic())
            return encode_manifest(export)
        if (
            isinstance(request, PieceWanted)
            and request.snapshot == export.id.value
            and request.part <= len(export.parts)
            and not node.is_fenced_or_gone(group)
        ):
            snapshots.record_sent(export, node.clock.monotonic())
            return await snapshots.piece(export, request.part, request.offset, request.length)
    return None
