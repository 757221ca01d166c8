"""`raftlog skip`: marks a command that no node can apply as skipped, in a stopped node's data directory."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.parameters import EXISTING_DIRECTORY
from raftlog.cli.stopped_node import stopped_member
from raftlog.core.entry import Command, CommandId, Entry, EntryKind, decode_commands
from raftlog.core.ids import EntryId, GroupId, Index
from raftlog.core.topology import Topology
from raftlog.machine.event import Position
from raftlog.machine.routing.naming import stored_topology
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.replay.file_readers import UnusableFile, read_entries
from raftlog.storage import DirectoryIdentity, LocalDisk, LogDamaged
from raftlog.storage.directory.skipped_commands import by_group, load_all_skipped, save_skipped
from raftlog.storage.result_log import ResultLog
from raftlog.storage.segments.group_index import GroupLog
from raftlog.storage.snapshots.manifest import Manifest, is_manifest
from raftlog.storage.snapshots.store import read_manifest
from raftlog.storage.snapshots.writer import discard_snapshot
from raftlog.storage.wal.recovery import examine


@click.command("skip")
@click.argument("directory", metavar="DIR", type=EXISTING_DIRECTORY)
@click.argument("place", metavar="[ENTRY.COMMAND]", default="")
@click.option("--undo", is_flag=True, help="Stop skipping the command.")
@click.option(
    "--machine", default="", metavar="NAME", help="The state machine or shard, if the cluster has several."
)
@json_option
@click.pass_obj
def command(invocation: Invocation, directory: Path, place: str, undo: bool, machine: str) -> None:
    """Make the stopped node in DIR skip one command of its log, such as 17.0, or list the skipped commands.

    Use this for a command that no node can apply because it exhausts memory or never ends. The nodes' logs and
    `raftlog status` name that command. Stop every node, run `raftlog skip` with the same command on each directory,
    and start the nodes again. The skipped command has no effect, and its caller is told that it was skipped. The
    log itself is not changed. For a placed state machine or a shard, only the nodes that store it must be stopped.

    A node that skips different commands than the other nodes diverges from them and is fenced. So run the command
    also on any node that joins later and replays that entry.
    """
    rows, is_placed = asyncio.run(_skip(directory, place, machine, undo=undo))
    shown = [
        "  ".join(str(row[key]) for key in ("machine", "command", "method") if key in row) for row in rows
    ] or ["no command is skipped"]
    if place:
        others = f"every other node of {machine}" if is_placed else "every other node"
        shown.append(f"run the same on the directory of {others} before any of them is started")
    invocation.report({"directory": str(directory), "skipped": rows}, *shown)


async def _skip(
    directory: Path, place: str, machine: str, *, undo: bool
) -> tuple[list[dict[str, object]], bool]:
    """Skip or unskip the command at `place`, if given, and return one output row per skipped command.

    Also return whether the named state machine is placed. Skipped commands of deleted replicas are dropped.
    """
    async with stopped_member(directory, read_only=not place) as (disk, identity):
        examined = await examine(disk, identity)
        topology = stored_topology(examined.listed, identity.machine)
        skipped = {
            group: command_ids
            for group, command_ids in (await load_all_skipped(disk)).items()
            if group in examined.groups
        }
        selected = _select_groups(topology, machine, only_one=bool(place))
        group = selected[0]
        if place:
            if not examined.listed.is_on(group, identity.node):
                raise CommandFailed(
                    f"{directory} has no replica of {topology[group].name}, and need not skip; nothing was changed"
                )
            if group not in examined.groups:
                raise CommandFailed(f"{directory} has no entry of {machine} yet; nothing was changed")
            log = examined.groups[group]
            snapshots = await _read_snapshots(disk, identity, group)
            of_stop = await _removable_stop_snapshot(disk, identity, log, snapshots)
            covered = max((each.meta.last.index for each in snapshots if each is not of_stop), default=0)
            target = _find_command(directory, log, place, covered)
            others = tuple(command_id for command_id in skipped.get(group, ()) if command_id != target)
            if undo and target not in skipped.get(group, ()):
                raise CommandFailed(f"command {target} is not skipped in {directory}: nothing was changed")
            is_change = undo or target not in skipped.get(group, ())
            if is_change and of_stop is not None and target.entry.index <= of_stop.meta.last.index:
                await discard_snapshot(disk, of_stop.name, of_stop.own_names)
            skipped = by_group({**skipped, group: others if undo else (*others, target)})
            await save_skipped(disk, skipped)
        rows: list[dict[str, object]] = [
            {
                "command": str(command_id),
                "term": command_id.entry.term,
                "method": _method_name(directory, examined.groups[skipped_group], command_id),
            }
            | (
                {"machine": topology[skipped_group].name, "group": skipped_group}
                if examined.listed.changes
                else {}
            )
            for skipped_group, commands in skipped.items()
            if place or not machine or skipped_group in selected
            for command_id in commands
        ]
        return rows, examined.listed.placement_of(group) is not None


def _select_groups(topology: Topology, machine: str, *, only_one: bool) -> list[GroupId]:
    """Return the groups of the named state machine or shard, or all groups without a name.

    A change needs `only_one`, because entry numbers repeat across logs and a wrongly skipped command is lost.
    """
    select = topology.named if only_one else topology.storing
    if not (groups := select(machine) if machine else topology.groups):
        raise click.UsageError(topology.why_unknown(machine))
    if only_one and len(groups) > 1:
        if machine:
            raise click.UsageError(
                f"each shard of {machine} has its own log: name one, as in --machine {groups[0].name}"
            )
        choices = ", ".join(f"{group.name} (group {group.id})" for group in groups)
        raise click.UsageError(
            f"the cluster has several state machines: name one of {choices} with --machine"
        )
    return [group.id for group in groups]


def _find_command(directory: Path, log: GroupLog, place: str, snapshot: Index) -> CommandId:
    try:
        position = Position.parse(place)
    except ValueError:
        raise click.UsageError(f"{place!r} is not a command id: write ENTRY.COMMAND, such as 17.0") from None
    if position.index <= snapshot:
        raise CommandFailed(
            f"entry {position.index} is behind the snapshot at {snapshot}: it has been applied; nothing was changed"
        )
    commands = _read_commands(directory, log, position.index)
    if position.ordinal >= len(commands):
        contents = (
            f"has {len(commands)} commands, from {position.index}.0 on" if commands else "has no commands"
        )
        raise CommandFailed(f"entry {position.index} {contents}; nothing was changed")
    return CommandId(EntryId(log.term_at(position.index), position.index), position.ordinal)


def _read_commands(directory: Path, log: GroupLog, index: Index) -> Sequence[Command]:
    if not log.base.last.index < index <= log.last.index:
        raise CommandFailed(
            f"the log has entries {log.base.last.index + 1} to {log.last.index}, and not {index}; nothing was changed"
        )
    try:
        entry: Entry = next(read_entries(directory, log.group, log.stretches(index, index)[0]))
    except (UnusableFile, OSError) as error:
        raise CommandFailed(
            f"entry {index} cannot be read: {error}; nothing was changed",
            Exit.DAMAGED if isinstance(error, UnusableFile) else Exit.FAILED,
        ) from error
    return decode_commands(entry.payload) if entry.kind is EntryKind.COMMANDS else ()


def _method_name(directory: Path, log: GroupLog, at: CommandId) -> str:
    """Return the name of the method that a command calls, or "" if its entry has been compacted."""
    if not log.base.last.index < at.entry.index <= log.last.index:
        return ""
    return method_name_in(_read_commands(directory, log, at.entry.index)[at.ordinal].body)


async def _read_snapshots(disk: LocalDisk, identity: DirectoryIdentity, group: GroupId) -> list[Manifest]:
    """Return a group's snapshots, oldest first. A node never starts from a damaged snapshot, so those are left out."""
    assert identity.cluster is not None, "`stopped_member` accepts only the directories of members"
    snapshots = []
    for name in filter(is_manifest, await disk.names()):
        with suppress(LogDamaged):
            snapshots.append(await read_manifest(disk, identity.cluster, name))
    return sorted((each for each in snapshots if each.group == group), key=lambda each: each.meta.last.index)


async def _removable_stop_snapshot(
    disk: LocalDisk, identity: DirectoryIdentity, log: GroupLog, snapshots: Sequence[Manifest]
) -> Manifest | None:
    """Return the newest snapshot if a clean stop has taken it, and the node can replay the log without it."""
    results = ResultLog(disk.journal, identity)
    await results.load()
    *_, earlier, newest = 0, 0, *(each.meta.last.index for each in snapshots)
    is_of_stop = 0 < newest == results.records_of(log.group).header.stop_snapshot
    return snapshots[-1] if is_of_stop and log.base.last.index <= earlier else None
