"""`raftlog backup`: takes backups of a running cluster, verifies them, and converts them to and from SQLite."""

import asyncio
from collections.abc import Callable
from datetime import datetime
from math import inf
from pathlib import Path
from typing import Any

import click
from rich.progress import Progress, TaskID

from raftlog.admin import Operator, Refused, Unreachable
from raftlog.admin.members import Members, Unled
from raftlog.cli.failpoints import failpoints_from_environment
from raftlog.cli.invocation import Invocation, json_option, node_arguments, tls_options
from raftlog.cli.machines import find_machine
from raftlog.cli.output import utc_date
from raftlog.cli.parameters import DIRECTORY, FILE, TIMEOUT, GroupWithDefault, RetentionLimit, Seconds
from raftlog.cli.terminal import bytes_bar, print_note, read_reporter, spinner
from raftlog.core.ids import Micros
from raftlog.machine.routing.naming import group_label
from raftlog.recovery.backup.format import BackupDamaged, Header
from raftlog.recovery.backup.online import (
    BackedUpGroup,
    Backup,
    BackupOptions,
    BackupProgress,
    CannotBackUp,
    back_up,
)
from raftlog.recovery.backup.reader import GroupState, check_backup
from raftlog.recovery.backup.rotation import AddedBackup, BackupFolder
from raftlog.recovery.backup.sqlite_conversion import export_database, import_database
from raftlog.recovery.backup.writer import CannotWrite
from raftlog.sql import SqlMachine
from raftlog.util.clock import SystemClock

_RETRY_SECONDS = 60.0
"""The delay before a failed scheduled backup is retried."""
_REFRESH_SECONDS = 60.0
"""The interval at which the member list is refreshed between scheduled backups."""


@click.group("backup", cls=GroupWithDefault, default="take")
def command() -> None:
    """Take a backup (`raftlog backup ADDR... --to FILE`), take backups on a schedule, or verify a backup.

    See `raftlog docs backup`.
    """


_latest_option = click.option(
    "--latest", is_flag=True, help="Use the newest existing snapshot instead of taking a new one."
)
_accept_torn_option = click.option(
    "--accept-torn",
    is_flag=True,
    help="With --latest: copy spread topics, although transactions may be torn.",
)


@command.command("take")
@node_arguments
@click.option("--to", "file", type=FILE, required=True, help="The file to write.")
@click.option("--replace", is_flag=True, help="Overwrite the file if it exists.")
@_latest_option
@_accept_torn_option
@click.option("--from-leader", is_flag=True, help="Ask the leader first; otherwise it is asked last.")
@click.option(
    "--patience",
    "stall_timeout",
    type=TIMEOUT,
    default=30.0,
    show_default=True,
    help="Give up after this many seconds without progress.",
)
@tls_options
@json_option
@click.pass_obj
def take_command(invocation: Invocation, /, file: Path, **options: Any) -> None:
    """Write the state of the cluster at ADDR... (one address is enough) to a file.

    The backup contains every write that was acknowledged before this command started, unless you pass --latest. The
    file appears only once it is complete and durable. SIGKILL or a crash leaves FILE.new, which the next
    backup overwrites.

    If a node fails, the backup continues with another node, and gives up after ten broken transfers. A node sends
    at most 64 MiB per second. Every state machine that existed at the start is included unless it is removed
    meanwhile; the command fails if no node can provide a state machine. Even with --latest, a state machine takes
    a new snapshot if it has none, and the first state machine does so if others were added or removed since.

    A standby is skipped like a failed node. Each placed state machine or shard comes from a node that stores it, so the
    command must be able to reach all nodes. A new snapshot needs a majority of the replicas; --latest does not.
    """
    with bytes_bar() as bar:
        backup = invocation.run(
            lambda operator, addresses: back_up(
                operator,
                addresses,
                file,
                clock=SystemClock(),
                options=BackupOptions(**options),
                on_progress=_progress_reporter(bar),
                on_note=lambda text: print_note(text, bar),
                failpoints=failpoints_from_environment(),
            )
        )
    invocation.report(
        _backup_json(file, backup),
        *(
            f"{group_label(group.group, group.name)} at {group.last}, {group.size} bytes, from {group.node}"
            for group in backup.groups
        ),
        f"wrote {file}: cluster {backup.header.cluster:016x}, {backup.size} bytes",
    )


@command.command("keep")
@node_arguments
@click.option("--in", "folder", type=DIRECTORY, required=True, help="The backup folder; created if missing.")
@click.option(
    "--count", type=click.IntRange(1), default=14, show_default=True, help="Number of backups to keep."
)
@click.option(
    "--every",
    type=RetentionLimit(Seconds(1, destructive=True)),
    help="Keep running, and take a backup at this interval, such as 6h or 30min.  [default: once]",
)
@_latest_option
@_accept_torn_option
@tls_options
@json_option
@click.pass_obj
def keep_command(
    invocation: Invocation, /, folder: Path, count: int, every: float | None, **options: Any
) -> None:
    """Add a backup of the cluster at ADDR... to a folder, verify it, and remove the oldest backups.

    Files are named after their time in UTC, such as 2026-05-01T06-00-00Z.backup. Files with other names and backups
    of other clusters are never removed.

    With --every, a failed backup is reported and retried within a minute. After a restart, the command waits until
    the next backup is due. It follows membership changes, so the nodes at ADDR... may be replaced.
    """

    def report(kept: AddedBackup) -> None:
        value = {**_backup_json(kept.file, kept.backup), "removed": [str(path) for path in kept.removed]}
        invocation.report(
            value,
            f"wrote {kept.file}, {kept.backup.size} bytes, and read it back",
            *(f"removed {path}: --count is {count}" for path in kept.removed),
        )

    async def keep(operator: Operator, addresses: list[str]) -> None:
        backups, members = BackupFolder(folder, keep=count), Members(operator, addresses)
        await _run_schedule(backups, operator, members, BackupOptions(**options), every, report)

    invocation.run(keep)


@command.command("verify")
@click.argument("file", metavar="FILE", type=FILE)
@json_option
@click.pass_obj
def verify_command(invocation: Invocation, file: Path) -> None:
    """Read a whole backup, and show its contents or the position of the first damage.

    Exit code 0: the backup is sound; 5: it is damaged and unusable; 1: the file is not a backup, or is from a later
    release.

    Checksums detect accidents but not tampering, so store backups where only you can write.
    """
    with bytes_bar() as bar:
        contents = check_backup(file, read_reporter(bar, "verifying", file))
    header, listed = contents.header, contents.listed
    groups = [
        _group_json(group, listed.name_of(group.group))
        | {"machine": group.machine, "machine_version": group.machines[-1][1]}
        for group in contents.groups
    ]
    invocation.report(
        {
            **_file_json(file, contents.size, header),
            "sound": True,
            "format": 1,
            "release": header.release,
            "groups": groups,
        },
        f"{file}: cluster {header.cluster:016x}, {utc_date(header.taken_at)}, by raftlog {header.release}",
        *contents.lines(),
        "sound",
    )


@command.command("export")
@click.argument("backup", metavar="BACKUP", type=FILE)
@click.argument("file", metavar="DATABASE", type=FILE)
@click.option(
    "--machine", default="", metavar="NAME", help="The state machine, if the backup has several databases."
)
@json_option
@click.pass_obj
def export_command(invocation: Invocation, backup: Path, file: Path, machine: str) -> None:
    """Export the database of an `SqlMachine` from BACKUP to the SQLite file DATABASE.

    rqlite's shell loads the file with `.restore`. For PostgreSQL, run pgloader with `--cast "type real to float using
    float-to-string"`, or it silently rounds `real` columns. Read its output, because it can exit with code 0 after an
    error. Then recreate views, triggers, constraints, defaults and generated ids.
    """
    with spinner("exporting"):
        size = export_database(backup, file, machine)
    invocation.report({"file": str(file), "bytes": size}, f"wrote {file}, {size} bytes")


@command.command("import")
@click.argument("file", metavar="DATABASE", type=FILE)
@click.option("--to", "backup", type=FILE, required=True, help="The backup to write.")
@click.option(
    "--machine",
    default="statemachines.sql:Sql",
    show_default=True,
    help="The `SqlMachine` class that will use the database, as module:Class.",
)
@json_option
@click.pass_obj
def import_command(invocation: Invocation, file: Path, backup: Path, machine: str) -> None:
    """Convert the SQLite file DATABASE to a backup, from which `raftlog restore` can create a cluster.

    If your own class will serve the database, pass --machine module:Class here and to `raftlog restore`. The import
    then runs the class's migrations, so first set the file's `user_version` to the number of migrations that it
    already contains.
    """
    machine_class = find_machine(machine)
    if not issubclass(machine_class, SqlMachine):
        raise click.UsageError(f"{machine} keeps no SQLite database")
    with spinner("importing"):
        manifest = asyncio.run(import_database(file, machine_class, backup, clock=SystemClock()))
    invocation.report(
        {"file": str(backup), "bytes": manifest.size},
        f"wrote {backup}: make the nodes of a cluster from it with `raftlog restore`",
    )


async def _run_schedule(
    folder: BackupFolder,
    operator: Operator,
    members: Members,
    options: BackupOptions,
    every: float | None,
    report: Callable[[AddedBackup], None],
) -> None:
    """Add one backup to `folder`, or, if `every` is set, keep adding one at that interval in seconds.

    The schedule follows the newest backup in the folder, so it survives a restart. The member list is refreshed
    while waiting, because every member may be replaced over time.
    """
    clock = SystemClock()
    # The given addresses may all be out of date, so also try the members that the folder knows.
    if not await _refresh_members(members):
        members.known += folder.members()
    while every is not None:
        while 0 <= (age := _seconds_since(folder.newest(clock.wall()), clock.wall())) < every:
            await asyncio.sleep(min(every - age, _REFRESH_SECONDS))
            await _refresh_members(members)
        try:
            report(
                await folder.add(operator, members.known, clock=clock, options=options, on_note=print_note)
            )
        except (CannotBackUp, CannotWrite, BackupDamaged) as error:
            print_note(f"{utc_date(clock.wall())} {error}")
            await asyncio.sleep(min(every, _RETRY_SECONDS))
    report(
        await folder.add(
            operator,
            members.known,
            clock=clock,
            options=options,
            on_note=print_note,
            failpoints=failpoints_from_environment(),
        )
    )


async def _refresh_members(members: Members) -> bool:
    """Refresh the member list, and return whether the cluster responded."""
    try:
        await members.view()
    except Unreachable, Refused, Unled:
        return False
    return True


def _seconds_since(time: datetime | None, now: Micros) -> float:
    return inf if time is None else now / 1e6 - time.timestamp()


def _progress_reporter(bar: Progress) -> Callable[[BackupProgress], None]:
    tasks: dict[int, TaskID] = {}

    def report(step: BackupProgress) -> None:
        if step.group not in tasks:
            tasks[step.group] = bar.add_task("", total=None)
        phase = "from" if step.fetching else "is being taken at"
        description = f"backup group {step.group} {phase} {step.node}"
        bar.update(tasks[step.group], description=description, completed=step.done, total=step.total)

    return report


def _backup_json(file: Path, backup: Backup) -> dict[str, object]:
    groups = [
        _group_json(group, group.name) | {"node": group.node, "address": group.address}
        for group in backup.groups
    ]
    return {**_file_json(file, backup.size, backup.header), "groups": groups}


def _file_json(file: Path, size: int, header: Header) -> dict[str, object]:
    cluster, taken_at = f"{header.cluster:016x}", utc_date(header.taken_at)
    return {"file": str(file), "bytes": size, "cluster": cluster, "taken_at": taken_at}


def _group_json(group: BackedUpGroup | GroupState, name: str) -> dict[str, object]:
    last, named = group.last, {"name": name} if name else {}
    return {"group": group.group, **named, "index": last.index, "term": last.term, "bytes": group.size}
