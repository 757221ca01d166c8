"""`raftlog log`: verifies or prints the log and snapshots of a stopped node, without changing them."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import click
from msgspec.structs import asdict

from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.parameters import EXISTING_DIRECTORY
from raftlog.cli.terminal import bytes_bar
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId
from raftlog.core.membership import Membership, decode_membership
from raftlog.core.persistent_state import HardState
from raftlog.machine.builtin.secret_table import without_secrets
from raftlog.machine.routing.naming import group_label
from raftlog.machine.seal import SEAL, describe_seal_change
from raftlog.storage import Disk, LocalDisk
from raftlog.storage.directory.identity import FILE as IDENTITY
from raftlog.storage.directory.identity import INTERRUPTED_RESTORE, RESTORING
from raftlog.storage.errors import DAMAGE_ADVICE
from raftlog.storage.segments.format import BatchHeader, segment_sequence
from raftlog.storage.segments.records import (
    Close,
    EntryRecord,
    FenceRecord,
    GroupCheckpoint,
    GroupListRecord,
    HardStateRecord,
    Impairment,
    Record,
    SparseIndex,
    SyncMark,
    Truncation,
)
from raftlog.storage.snapshots import Manifest
from raftlog.storage.wal.inspection import (
    BatchRow,
    DumpPosition,
    ListRow,
    LogReport,
    LogRow,
    SegmentRow,
    SnapshotRow,
    UnreadableRow,
    dump,
    verify,
)


@click.group("log")
def command() -> None:
    """Inspect the log files of a stopped node without changing them."""


@command.command("verify")
@click.argument("directory", metavar="DIR", type=EXISTING_DIRECTORY)
@json_option
@click.pass_obj
def verify_command(invocation: Invocation, directory: Path) -> None:
    """Check the whole log and every snapshot in DIR, and report any damage and how the node would start.

    Exit code 0: the log is sound; 5: it is damaged. A torn tail that was never synced is not damage: the next start
    truncates it.
    """
    report = asyncio.run(_verify(directory))
    advice = report.way_to_start or DAMAGE_ADVICE
    damaged = f"the log in {directory} is damaged ({len(report.problems)} found): {advice}"
    failed = None if report.sound else CommandFailed(damaged, Exit.DAMAGED)
    invocation.report(_report_json(report), *_report_lines(directory, report), failed=failed)


@command.command("dump")
@click.argument("directory", metavar="DIR", type=EXISTING_DIRECTORY)
@click.option("--payloads", is_flag=True, help="Show the commands of each entry.")
@json_option
@click.pass_obj
def dump_command(invocation: Invocation, directory: Path, payloads: bool) -> None:
    """Print every record in DIR in file order. With --json, print one document per line.

    Exit code 5: some bytes cannot be read; everything else is still printed.
    """
    unreadable = asyncio.run(_dump(invocation, directory, payloads=payloads))
    if unreadable:
        raise CommandFailed(
            f"{unreadable} stretches of the log in {directory} cannot be read: `raftlog log verify {directory}` "
            "tells whether that is a torn tail or damage",
            Exit.DAMAGED,
        )


async def _verify(directory: Path) -> LogReport:
    async with _open_disk(directory, passes=3, label="verifying") as disk:
        return await verify(disk)


async def _dump(invocation: Invocation, directory: Path, *, payloads: bool) -> int:
    unreadable, position = 0, DumpPosition()
    async with _open_disk(directory, passes=1, label="reading") as disk:
        async for row in dump(disk):
            unreadable += isinstance(row, UnreadableRow)
            position.advance(row)
            for value, line in _dump_lines(row, position, payloads=payloads):
                invocation.report(value, line)
    return unreadable


class _DiskWithProgress(LocalDisk):
    """A read-only `LocalDisk` that reports the number of bytes read to a callback."""

    def __init__(self, directory: Path, on_read: Callable[[int], object]) -> None:
        super().__init__(directory, read_only=True)
        self._on_read = on_read

    async def read(self, name: str, offset: int, length: int) -> bytes:
        content = await super().read(name, offset, length)
        self._on_read(len(content))
        return content

    async def checksum(self, name: str) -> bytes:
        found = await super().checksum(name)
        self._on_read(await self.size(name))
        return found


@asynccontextmanager
async def _open_disk(directory: Path, *, passes: int, label: str) -> AsyncIterator[Disk]:
    """Open a data directory read-only, with a progress bar that expects the log to be read `passes` times."""
    bar = bytes_bar()
    task = bar.add_task(label, total=None)
    disk = _DiskWithProgress(directory, lambda length: bar.advance(task, length))
    try:
        names = await disk.names()
        segments = [name for name in names if segment_sequence(name) is not None]
        if RESTORING in names:
            raise CommandFailed(f"{directory}: {INTERRUPTED_RESTORE}")
        if not segments and IDENTITY not in names:
            raise CommandFailed(
                f"{directory} is not a node's data directory: it holds no log and no identity"
            )
        bar.update(task, total=passes * sum([await disk.size(name) for name in segments]))
        with bar:
            yield disk
    finally:
        await disk.close()


# Output of `log verify`.


def _report_lines(directory: Path, report: LogReport) -> Iterator[str]:
    if report.identity is None:
        yield f"{directory} has no identity"
    elif report.identity.cluster is None:
        yield f"node {report.identity.node:016x} waits to be initialised"
    else:
        machine = f", state machine {report.identity.machine}" if report.identity.machine else ""
        yield f"node {report.identity.node:016x} of cluster {report.identity.cluster:016x}{machine}"
    yield f"{report.segments} segments" + (f", ending at {report.end}" if report.end else "")
    listed = report.listed
    for group in report.groups:
        label = group_label(group.group, listed.name_of(group.group))
        vote = f"{group.vote:016x}" if group.vote else "no node"
        yield (
            f"{label}: entries {group.first} to {group.last}, committed to {group.commit} at least, "
            f"term {group.term}, vote for {vote}"
        )
        if group.impairment:
            yield f"{label} is IMPAIRED until it has recovered the rest from other nodes: {group.impairment}"
        if group.fenced:
            yield f"{label} is FENCED until it has the state of a peer: {group.fenced}"
    with_log = {group.group for group in report.groups}
    elsewhere = _groups_elsewhere(report)
    for listed_group in listed.groups:
        if with_log and listed_group.id not in with_log and listed_group.id not in elsewhere:
            yield f"{group_label(listed_group.id, listed_group.name)}: listed, and begun at the next start"
    if elsewhere:
        yield f"stored on other nodes only: {', '.join(map(listed.name_of, elsewhere))}"
    if ended := _ended_groups(listed):
        yield f"groups that have ended, whose records are ignored: {', '.join(map(str, ended))}"
    for snapshot in report.snapshots:
        label = group_label(snapshot.group, listed.name_of(snapshot.group))
        yield (
            f"snapshot of {label} at {snapshot.at}: {snapshot.bytes} bytes in {snapshot.parts} parts"
            + ("" if snapshot.problem else ", whole")
        )
    for name in report.aside:
        yield f"set aside by an earlier start, for you to look at and remove: {name}"
    for torn in report.torn:
        yield f"torn tail, cut at the next start: {torn}"
    for problem in report.problems:
        yield f"DAMAGED: {problem}"
    if report.sound:
        yield "sound"


def _report_json(report: LogReport) -> dict[str, object]:
    identity = report.identity
    placed = {"elsewhere": _groups_elsewhere(report)} if report.listed.placements else {}
    return {
        "sound": report.sound,
        "node": f"{identity.node:016x}" if identity else None,
        "cluster": f"{identity.cluster:016x}" if identity and identity.cluster else None,
        "machine": (identity.machine or None) if identity else None,
        "segments": report.segments,
        "end": str(report.end) if report.end else None,
        "groups": [
            asdict(group) | {"vote": f"{group.vote:016x}" if group.vote else None, "base": str(group.base)}
            for group in report.groups
        ],
        "snapshots": [asdict(snapshot) | {"at": str(snapshot.at)} for snapshot in report.snapshots],
        "aside": list(report.aside),
        "way": report.way_to_start,
        "torn": [str(torn) for torn in report.torn],
        "problems": list(report.problems),
        **placed,
    } | (_group_list_json(report.listed) if report.listed.changes else {})


def _groups_elsewhere(report: LogReport) -> list[GroupId]:
    listed, identity = report.listed, report.identity
    return [group for group in listed.placements if identity and not listed.is_on(group, identity.node)]


def _group_list_json(listed: GroupList) -> dict[str, object]:
    further = [{"group": group.id, "name": group.name, "spec": group.spec} for group in listed.groups]
    return {
        "machines": [{"group": 0, "name": listed.first_name, "spec": None}, *further],
        "ended": _ended_groups(listed),
    }


def _ended_groups(listed: GroupList) -> list[GroupId]:
    return list(filter(listed.was_removed, map(GroupId, range(listed.next_id))))


# Output of `log dump`.


def _dump_lines(
    row: LogRow, position: DumpPosition, *, payloads: bool
) -> Iterator[tuple[dict[str, object], str]]:
    """Yield the JSON form and the text line of each record in a row of the dump."""
    listed = position.listed
    match row:
        case ListRow():
            named = "".join(f", {group.id} {group.name}={group.spec}" for group in listed.groups)
            yield (
                {"kind": "groups", "file": row.file, "changes": listed.changes, **_group_list_json(listed)},
                (
                    f"{row.file}  after {listed.changes} changes: 0 "
                    f"{listed.first_name}{named}; ended: {_ended_groups(listed)}"
                ),
            )
        case SegmentRow():
            head = row.header
            yield (
                {
                    "kind": "segment",
                    "file": row.file,
                    "id": f"{head.id:016x}",
                    "node": f"{head.node:016x}",
                    "cluster": f"{head.cluster:016x}",
                    "size": head.size,
                },
                f"{row.file}  segment {head.id:016x}, {head.size} bytes, node {head.node:016x} of {head.cluster:016x}"
                + (f", continues where {head.cut_point} breaks off" if head.cut_point else ""),
            )
        case BatchRow():
            yield _batch_line(row.file, row.batch)
            for record in row.records:
                fields = _with_name(_record_fields(record, payloads=payloads), listed)
                position.advance(record)
                group = GroupId(number if isinstance(number := fields.get("group"), int) else 0)
                if listed.placement_of(group) is not None and position.is_obsolete(group):
                    fields["replica"] = "deleted"
                words = "  ".join(f"{key} {value}" for key, value in fields.items() if key != "kind")
                yield {"file": row.file, **fields}, f"    {fields['kind']:<11} {words}"
        case SnapshotRow():
            yield _snapshot_line(row.file, row.manifest, listed)
        case UnreadableRow():
            yield (
                {"kind": "unreadable", **asdict(row)},
                f"  {row.file} @{row.offset:<10} UNREADABLE {row.length} bytes: {row.reason}",
            )


def _with_name(fields: dict[str, object], listed: GroupList) -> dict[str, object]:
    """Add the state machine's name after a record's `group` field, if the cluster has ever had several groups."""
    if not listed.changes or not isinstance(group := fields.get("group"), int):
        return fields
    name = "(ended)" if listed.was_removed(GroupId(group)) else listed.name_of(GroupId(group))
    return {"kind": fields["kind"], "group": group, "name": name} | fields


def _batch_line(file: str, batch: BatchHeader) -> tuple[dict[str, object], str]:
    value: dict[str, object] = {
        "kind": "batch",
        "file": file,
        "offset": batch.offset,
        "length": batch.length,
        "records": batch.count,
        "synced_to": str(batch.synced_to),
    }
    return (
        value,
        f"  @{batch.offset:<10} batch of {batch.count} records, {batch.length} bytes, synced to {batch.synced_to}",
    )


def _snapshot_line(file: str, manifest: Manifest, listed: GroupList) -> tuple[dict[str, object], str]:
    value: dict[str, object] = {
        "kind": "snapshot",
        "file": file,
        "id": str(manifest.id),
        "group": manifest.group,
        "at": str(manifest.meta.last),
        "time": manifest.meta.log_time,
        "digest": f"{manifest.digest:016x}",
        "bytes": manifest.size,
        "parts": len(manifest.parts),
        "voters": _voters(manifest.meta.membership.membership),
    }
    value = _with_name(value, listed)
    shown = ("group", "name", "at", "bytes", "parts", "digest", "voters")
    words = "  ".join(f"{key} {value[key]}" for key in shown if key in value)
    return value, f"{file}  snapshot {manifest.id}  {words}"


def _record_fields(record: Record, *, payloads: bool) -> dict[str, object]:
    match record:
        case EntryRecord():
            return _entry_fields(record.entry, payloads=payloads)
        case HardStateRecord():
            return {"kind": "hard state", "group": record.group, **_hard_state(record.hard_state)}
        case GroupCheckpoint():
            return {
                "kind": "standing",
                "group": record.group,
                **_hard_state(record.hard_state),
                "base": str(record.base.last),
                "last": str(record.last),
                "voters": _voters(record.base.membership.membership),
            }
        case Truncation():
            return {"kind": "truncation", "group": record.group, "base": str(record.base.last)}
        case Impairment():
            fields: dict[str, object] = {
                "kind": "impairment",
                "group": record.group,
                "reason": record.reason or "healed",
            }
            return fields if record.base is None else {**fields, "base": str(record.base.last)}
        case FenceRecord():
            return {"kind": "fence", "group": record.group, "reason": record.reason or "let out"}
        case SparseIndex():
            return {"kind": "index", "group": record.group, "points": len(record.points)}
        case GroupListRecord():
            return {"kind": "group list", "changes": record.changes}
        case SyncMark():
            return {"kind": "mark"}
        case Close():
            return {"kind": "close"}


def _entry_fields(entry: Entry, *, payloads: bool) -> dict[str, object]:
    fields: dict[str, object] = {
        "kind": "entry",
        "group": entry.group,
        "id": str(entry.id),
        "of": entry.kind.name.lower().replace("_", "-"),
        "time": entry.log_time,
        "bytes": len(entry.payload),
    }
    if not entry.intact():
        fields["checksum"] = "WRONG"
    try:
        if entry.kind is EntryKind.COMMANDS:
            commands = decode_commands(entry.payload)
            fields["commands"] = len(commands)
            if seals := [command for command in commands if command.machine == SEAL]:
                fields["change"] = describe_seal_change(seals[-1].body)
            if payloads:
                fields["bodies"] = [
                    f"{command.client_id:x}/{command.sequence} {command.body!r}"
                    for command in map(without_secrets, commands)
                ]
        elif entry.kind is EntryKind.MEMBERSHIP:
            fields["voters"] = _voters(decode_membership(entry.payload))
    except ValueError as error:
        fields["payload"] = f"UNREADABLE: {error}"
    return fields


def _hard_state(state: HardState) -> dict[str, object]:
    return {
        "term": state.term,
        "vote": f"{state.vote:016x}" if state.vote else "none",
        "commit": state.commit,
    }


def _voters(membership: Membership) -> Sequence[str]:
    return [
        f"{member.name} {member.id:016x}" for member in membership.members if membership.may_vote(member.id)
    ]
