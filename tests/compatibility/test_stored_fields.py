"""What files store does not change without a decision about their format version."""

import pkgutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftlog.core.ids import META_GROUP
from raftlog.recovery.backup.format import HEADER_PREFIX, Header
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.writer import BackupWriter
from tests.raftlog.recovery.backup import samples
from tests.support import ROOT

STORED = """
    raftlog.recovery.backup.format:Header raftlog.recovery.archive.files.format:Identity
    raftlog.recovery.archive.files.format:Batch raftlog.recovery.archive.files.format:Checkpoint
    raftlog.recovery.archive.files.format:SnapshotInfo raftlog.recovery.archive.files.format:Mark
    raftlog.client.cluster_file:ClusterFile raftlog.core.entry:Command raftlog.core.entry:AuthenticatedCommand
    raftlog.machine.builtin.idempotency:_Chunk raftlog.machine.saving.stream_format:SnapshotHead
    raftlog.machine.builtin.sessions:_Row raftlog.machine.builtin.sessions:_OwnedRow
    raftlog.machine.builtin.timer_table:_Chunk raftlog.machine.builtin.shard_identity:_Chunk
    raftlog.machine.builtin.secret_table:_Chunk raftlog.machine.builtin.outbox:_Chunk raftlog.core.deployment:Record
    raftlog.core.deployment:Switch raftlog.recovery.archive_registry:_Stored
    raftlog.storage.directory.new_addresses:NewAddresses raftlog.machine.atomic.table_stream:TableHead
    raftlog.machine.atomic.table_stream:_SavedIndex raftlog.machine.atomic.records.rows:Packed
    raftlog.machine.atomic.records.rows:Record raftlog.machine.atomic.records.index_base:Slots
    raftlog.machine.builtin.handler_commands:_Chunk raftlog.shards.trials.trials:_Stored
    raftlog.storage.directory.restored:Restored raftlog.machine.builtin.idempotency:MarkedResult
    raftlog.storage.directory.skipped_commands:_Skipped
    raftlog.storage.result_log:Header raftlog.storage.result_log:StateRecord raftlog.storage.result_log:_Entries
    raftlog.storage.events.format:EventFileHead raftlog.storage.snapshots.manifest:Manifest
    statemachines.kv.state.snapshot:Record statemachines.lock:Lock
    statemachines.lock:EndedSession statemachines.lock:Resource statemachines.queue:Item statemachines.queue:Claim
    statemachines.topics.snapshot:Head
"""
"""The outermost types in files. The test finds the types that these contain."""


def describe(info: Any, seen: set[type]) -> Iterator[str]:
    """Yield a line with the fields of each class within a type."""
    if isinstance(
        info, msgspec.inspect.StructType | msgspec.inspect.DataclassType | msgspec.inspect.NamedTupleType
    ):
        if info.cls in seen:
            return
        seen.add(info.cls)
        yield " ".join([f"{info.cls.__name__}:", *(field.encode_name for field in info.fields)])
    if isinstance(info, msgspec.Struct | tuple):
        for inner in info if isinstance(info, tuple) else msgspec.structs.astuple(info):
            yield from describe(inner, seen)


def stored_fields() -> list[str]:
    return sorted(
        describe(msgspec.inspect.multi_type_info(list(map(pkgutil.resolve_name, STORED.split()))), set())
    )


def test_the_stored_fields_are_those_of_the_list() -> None:
    assert stored_fields() == (ROOT / "tests/compatibility/stored_fields.txt").read_text().splitlines(), (
        "if an earlier release cannot read the changed file, give it a new format version from a new feature level "
        "on (docs/contributing/formats.md); then update stored_fields.txt"
    )


@pytest.mark.parametrize("version", [1, 2])
def test_both_formats_of_a_backup_are_read(tmp_path: Path, monkeypatch, version: int) -> None:
    manifest, parts = samples.state(META_GROUP, 1)
    header = Header(cluster=samples.CLUSTER, taken_at=0, release="9", groups=(META_GROUP,))
    monkeypatch.setattr("raftlog.recovery.backup.format.FORMAT", version)
    with BackupWriter(file := tmp_path / "backup", header) as writer:
        writer.add_manifest(manifest)
        for number, part in enumerate(parts, start=1):
            writer.add_part(manifest, number, part)
        writer.commit()
    assert HEADER_PREFIX.unpack_from(file.read_bytes())[1] == version
    check_backup(file)
