"""The worker process that builds a snapshot for a node, by replaying the log from the previous snapshot."""

import asyncio
import gc
import os
import sys
from collections.abc import Iterator
from decimal import setcontext
from pathlib import Path

import msgspec

from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import SnapshotNotRestorable, verify_snapshot
from raftlog.machine.applying.state_parts import digest_attributes
from raftlog.machine.code.dependencies import libraries
from raftlog.machine.code.sources import pinned_imports
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_machine import ApplyStopped
from raftlog.machine.values.serialization import MachineRefused
from raftlog.node.replay.file_readers import UnusableFile, read_entries, read_snapshot
from raftlog.node.replay.job import JobOutcome, SnapshotJob
from raftlog.storage.disk import DiskError
from raftlog.storage.local_disk import LocalDisk
from raftlog.storage.segments.group_index import Stretch
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.writer import SnapshotWriter
from raftlog.util.text import describe_error
from raftlog.util.worker import ParentProcess, load_machine_factory
from raftlog.util.worker.process import lower_priority, start_replay_worker

NICE = 5
"""The worker's nice value, which gives it about a quarter of a contended processor. With less, it could starve."""


def main() -> None:
    """Read one job from standard input, run it, and write the outcome to standard output."""
    node = start_replay_worker()
    job = node.receive(SnapshotJob)
    if job is None:
        return
    lower_priority(0 if job.urgent else NICE)
    node.send(_run_job(job, _receive_stretches(node, job.stretches)))
    os._exit(0)  # skip interpreter cleanup, which is slow for a large state


def _receive_stretches(node: ParentProcess, count: int) -> Iterator[Stretch]:
    """Yield the log stretches that the node sends. If the pipe closes, the process exits immediately."""
    received = node.listen(Stretch, exit_code=1)
    for _ in range(count):
        yield received.get()


def _run_job(job: SnapshotJob, stretches: Iterator[Stretch]) -> JobOutcome:
    try:
        with pinned_imports(*job.machine.sources):
            return JobOutcome(made=build_snapshot(job, stretches))
    except (SnapshotNotRestorable, MachineRefused) as problem:
        return JobOutcome(failed=str(problem), unreadable=True)
    except (UnusableFile, SnapshotRefused, ApplyStopped, DiskError, OSError) as problem:
        return JobOutcome(failed=str(problem))
    except Exception as error:  # noqa: BLE001 - the user's machine, imported anew
        return JobOutcome(failed=describe_error(error))


def build_snapshot(job: SnapshotJob, stretches: Iterator[Stretch]) -> Manifest:
    """Restore the previous snapshot, apply the later entries, write the new snapshot, and return its manifest.

    Raises:
        UnusableFile: a file is damaged, the entries end at the wrong place, or the code or its results have changed.
        SnapshotRefused: the previous snapshot cannot be restored.
        ApplyStopped: an entry cannot be applied.
        SnapshotNotRestorable: the new snapshot cannot be restored.
        DiskError: writing failed.
    """
    directory = Path(job.directory)
    machine = job.machine
    # With the node's texts, the import must not look for the files.
    make = load_machine_factory(
        msgspec.structs.replace(machine, origin="", file="") if machine.sources else machine
    )
    if machine.arithmetic is not None:
        setcontext(machine.arithmetic.context())
    applier = Applier(
        make,
        group=job.group,
        versions=machine.versions,
        skipped=machine.skipped,
        code=machine.identity,
        checks_code=machine.identity is not None,
    )
    # The node has checked the digests in the log, and compares the outcome with its own.
    applier.gate.checks_digests_after = sys.maxsize
    if not machine.sources and machine.code not in (0, applier.class_versions.code):
        raise UnusableFile(
            f"the code of {machine.module}:{machine.path} has changed since the node was started"
        )
    for name, version in libraries(applier.class_versions.newest).items():
        if machine.libraries.get(name, version) != version:
            raise UnusableFile(f"the library {name} has changed since the node was started")
    if job.begins_with is not None:
        applier.restore(read_snapshot(directory, job.begins_with))
        gc.freeze()
    checked_index, expected = job.earlier_state or (0, 0)
    for stretch in stretches:
        for entry in read_entries(directory, job.group, stretch):
            applier.apply(entry)
            if entry.index == checked_index:
                state = applier.run_isolated(digest_attributes, applier.machine)
                if state is None or state.digest != expected:
                    raise UnusableFile(
                        f"the state after entry {entry.index} differs from the node's: a library or a data file may "
                        "have changed since the node was started"
                    )
    if (applier.applied, applier.log_time) != (job.meta.last, job.meta.log_time):
        raise UnusableFile(f"the entries end with {applier.applied} instead of {job.meta.last}")
    manifest = asyncio.run(_write(job, applier, directory))
    # Restore the new snapshot once, before the node relies on it and compacts the log.
    applier.run_isolated(
        verify_snapshot, applier.rebuild, lambda: read_snapshot(directory, manifest), applier.machine
    )
    return manifest


async def _write(job: SnapshotJob, applier: Applier, directory: Path) -> Manifest:
    disk = LocalDisk(directory, without_lock=True)
    writer = SnapshotWriter(
        disk,
        lambda manifest: None,
        id=job.id,
        cluster=job.cluster,
        group=job.group,
        meta=job.meta,
        part_size=job.part_size,
    )
    try:
        for piece in applier.write(applier.capture()):
            await writer.write(piece)
        return await writer.finish(applier.digest)
    finally:
        await disk.close()
