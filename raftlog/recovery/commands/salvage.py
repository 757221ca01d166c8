"""`raftlog salvage`: creates a backup from the surviving nodes of a cluster that has lost its quorum."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import click
from rich.progress import MofNCompleteColumn, TimeRemainingColumn

from raftlog.admin import Operator, Refused, StatusReply, Unreachable
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.failpoints import failpoints_from_environment
from raftlog.cli.invocation import Invocation, json_option, tls_options
from raftlog.cli.machines import DEFAULT_MACHINE, find_machine, listed_machine_loader
from raftlog.cli.output import utc_date
from raftlog.cli.parameters import EXISTING_DIRECTORY, FILE
from raftlog.cli.terminal import bytes_bar, print_note, progress, read_reporter
from raftlog.core.ids import NOTHING
from raftlog.machine.routing.naming import group_label
from raftlog.recovery.backup.offline_node import OfflineGroup, OfflineNode, read_offline_node
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.salvage import (
    CannotSalvage,
    Coverage,
    EarlierBackup,
    best_survivors,
    coverage_of,
    latest_list,
    salvage,
)
from raftlog.server import Address
from raftlog.server.runtime.build_info import runtime
from raftlog.storage import LocalDisk
from raftlog.storage.snapshots import Manifest
from raftlog.transport.tls import TlsFiles
from raftlog.util.clock import SystemClock

Survivors = Mapping[Path, OfflineNode]

_CONNECT_SECONDS = 2.0
_WARNING = """\
THIS IS FOR A CLUSTER THAT IS LOST: most of its nodes are gone for good. If a majority can be started, start it instead.
- Every old node must be stopped for good, also one that is only unreachable from here: a majority of running nodes goes
  on committing and acknowledging writes, and the new cluster will have none of them.
- Committed entries that never reached this node are lost, acknowledged or not.
- Uncommitted entries may be in the backup: commands that got no response may have happened, and so may failed ones."""
_LOSSES = {
    Coverage.MINORITY: "only a MINORITY of its replicas was read, so its last writes may be lost",
    Coverage.OUTDATED: "may be far OUTDATED, because a move was adding or removing the only replicas here",
    Coverage.MISSING: "MISSING, because no directory has its state",
}


@click.command("salvage")
@click.argument("directory", metavar="DIR", type=EXISTING_DIRECTORY)
@click.option(
    "--to",
    "file",
    type=FILE,
    help="Write a backup to this file. Without it nothing is written.",
)
@click.option("--replace", is_flag=True, help="Overwrite the file if it exists.")
@click.option("--damaged", is_flag=True, help="Continue with the readable part of a damaged directory.")
@click.option(
    "--machine",
    multiple=True,
    default=[DEFAULT_MACHINE],
    show_default=True,
    help="The first state machine, as for `raftlog serve`; then any whose class has moved, as NAME=module:Class.",
)
@click.option(
    "--with",
    "others",
    metavar="DIR",
    type=EXISTING_DIRECTORY,
    multiple=True,
    help="Another survivor's directory, or a copy. Each state machine is taken from its most recent survivor.",
)
@click.option(
    "--with-backup",
    "backup",
    type=FILE,
    help="An earlier backup of the cluster, for placed state machines and shards that the survivors lack. "
    "From an archive, write it with `raftlog restore ARCHIVE --at latest --to FILE`.",
)
@click.option(
    "--accept-loss",
    metavar="NAME",
    multiple=True,
    help="Let this state machine or shard begin empty if it is missing, or from an outdated replica.",
)
@click.option("--accept-torn", is_flag=True, help="Salvage spread topics, although transactions may be torn.")
@click.option(
    "--unchecked", is_flag=True, help="Continue even if the replay may differ from what was acknowledged."
)
@tls_options
@json_option
@click.pass_obj
def command(
    invocation: Invocation,
    directory: Path,
    file: Path | None,
    replace: bool,
    damaged: bool,
    machine: tuple[str, ...],
    others: tuple[Path, ...],
    backup: Path | None,
    accept_loss: tuple[str, ...],
    accept_torn: bool,
    unchecked: bool,
) -> None:
    """Show what the stopped node in DIR holds and, with --to, write a backup of it for `raftlog restore`.

    Use this when a majority of the cluster is permanently lost: see `raftlog docs lost-quorum`. DIR is only read.
    Check every survivor, and choose the one whose last entry has the highest term and then the highest index. With
    several state machines, the best survivor may differ for each, so name the other survivors with --with.
    A state machine whose removal is in the log is left out, even if the removal was not committed. No backup is
    written while a state machine or a shard is missing, or if the replay differs from what was acknowledged.

    No backup is written while a member of the cluster responds, or while something unidentified listens at its
    address. If the cluster uses TLS, pass the TLS flags for this check.

    The log after the newest snapshot is replayed, each command under the code that first ran it: the class of
    --machine, or else the sources in the survivor's folder `code`. So you can salvage during a deployment, with the old
    or the new class. If those sources are missing or cannot be imported, the class of --machine runs all commands.

    Exit code 5: DIR is damaged and --damaged was not given. With --damaged, the log is used up to the damage, or
    in full if an intact snapshot reaches beyond the damage. A survivor is unusable if its log starts after a
    snapshot and none of its snapshots is intact.
    """
    directories = list({path.resolve(): path for path in (directory, *others)}.values())
    earlier = None
    if backup is not None:
        with bytes_bar() as bar:
            earlier = EarlierBackup(backup, check_backup(backup, read_reporter(bar, "verifying", backup)))
    survivors, manifests = asyncio.run(
        _salvage(
            directories,
            file,
            machine,
            invocation.tls(),
            earlier,
            accept_loss,
            replace=replace,
            damaged=damaged,
            checked=not unchecked,
            accept_torn=accept_torn,
        )
    )
    lines = [line for survivor in survivors.values() for line in _survivor_lines(survivor)]
    placed, losses = _placed_groups(survivors, earlier)
    lines += [*_advice(survivors), *losses]
    if file is not None:
        lines.append(f"wrote {file}: `raftlog restore {file} ...` makes new nodes, and a new cluster, of it")
    value, *further = (
        _survivor_json(place, survivor, file, manifests) for place, survivor in survivors.items()
    )
    if further:
        chosen = [
            {"group": group, "directory": str(source)}
            for group, (source, _) in best_survivors(survivors).items()
        ]
        value |= {"others": further, "chosen": chosen}
    if placed:
        value["placed"] = placed
    invocation.report(value, *lines, failed=None if damaged else _damage_error(survivors))


async def _salvage(
    directories: Sequence[Path],
    file: Path | None,
    flags: Sequence[str],
    tls: TlsFiles | None,
    earlier: EarlierBackup | None,
    accept_loss: Sequence[str],
    *,
    replace: bool,
    damaged: bool,
    checked: bool,
    accept_torn: bool,
) -> tuple[Survivors, tuple[Manifest, ...]]:
    """Read the survivors' directories, and write the backup if `file` is given.

    The directories stay locked throughout, so that their nodes cannot start.
    """
    async with AsyncExitStack() as stack:
        survivors: dict[Path, OfflineNode] = {}
        for directory in directories:
            disk = LocalDisk(directory, read_only=True)
            stack.push_async_callback(disk.close)
            survivors[directory] = await read_offline_node(disk)
            if survivors[directory].cluster != survivors[directories[0]].cluster:
                raise CommandFailed(f"{directory} belongs to a different cluster than {directories[0]}")
        if earlier is not None and earlier.contents.header.cluster != survivors[directories[0]].cluster:
            raise CommandFailed(
                f"{earlier.file} is a backup of a different cluster than that of {directories[0]}"
            )
        if file is None:
            return survivors, ()
        click.echo(_WARNING, err=True)
        await _require_members_stopped(survivors, tls)
        if not damaged and (failed := _damage_error(survivors)) is not None:
            raise failed
        return survivors, await _write_backup(
            survivors,
            file,
            flags,
            earlier,
            accept_loss,
            replace=replace,
            checked=checked,
            accept_torn=accept_torn,
        )


async def _require_members_stopped(survivors: Survivors, tls: TlsFiles | None) -> None:
    """Raise `CommandFailed` if a node of the old cluster may be running: diverged clusters cannot be merged."""
    offline = next(iter(survivors.values()))
    members = [member for survivor in survivors.values() for member in survivor.members]
    places = {member.client_address: f"{member.name} at {member.client_address}" for member in members}
    async with Operator(tls or False) as operator:
        answers = await operator.statuses(places)
    living = [
        places[address]
        for address, answer in answers.items()
        if isinstance(answer, StatusReply) and answer.cluster_id == offline.cluster
    ]
    if living:
        raise CommandFailed(
            f"the old cluster is not gone, {', '.join(living)} responded: stop every node of it for good, "
            "or start the others again if they are a majority together. Nothing was written"
        )
    # A node that requires TLS looks unreachable without the right flags, so also probe the port itself.
    silent = [address for address, answer in answers.items() if isinstance(answer, Unreachable)]
    listening = [places[address] for address in silent if await _accepts_connections(address)]
    listening += [places[address] for address, answer in answers.items() if isinstance(answer, Refused)]
    if listening:
        raise CommandFailed(
            f"something listens where {', '.join(listening)} was, and does not say who it is: it may be the old node, "
            "with TLS. Give the --tls- flags of the old cluster, or stop whatever is there. Nothing was written"
        )
    for address, answer in answers.items():
        reason = "another cluster is there now" if isinstance(answer, StatusReply) else str(answer)
        click.echo(f"is {places[address]} off for good? {reason}", err=True)


async def _accepts_connections(address: str) -> bool:
    """Return whether anything accepts a TCP connection at `address`."""
    parsed = Address.parse(address)
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            _, writer = await asyncio.open_connection(parsed.host, parsed.port)
    except OSError, TimeoutError:
        return False
    writer.close()
    return True


async def _write_backup(
    survivors: Survivors,
    file: Path,
    flags: Sequence[str],
    earlier: EarlierBackup | None,
    accept_loss: Sequence[str],
    *,
    replace: bool,
    checked: bool,
    accept_torn: bool,
) -> tuple[Manifest, ...]:
    (directory, offline), *others = survivors.items()
    machine_class = find_machine(flags[0])
    if offline.identity.machine not in ("", machine_class.name):
        raise CommandFailed(
            f"{directory} belongs to the state machine {offline.identity.machine!r}, not "
            f"{machine_class.name!r}: name it with --machine"
        )
    load_machine = listed_machine_loader(latest_list(survivors), flags[1:])
    last = max((group.last.index for group in offline.groups), default=0)
    with progress(MofNCompleteColumn(), TimeRemainingColumn()) as bar:
        task = bar.add_task("applying the log", total=last)
        try:
            return await salvage(
                directory,
                offline,
                file,
                machine=machine_class,
                load_machine=load_machine,
                others=dict(others),
                earlier=earlier,
                accept_loss=[name.lower() for name in accept_loss],
                accept_torn=accept_torn,
                checked=checked,
                clock=SystemClock(),
                replace=replace,
                runtime=runtime(),
                on_entry=lambda index: bar.update(task, completed=index),
                on_warning=print_note,
                failpoints=failpoints_from_environment(),
            )
        except CannotSalvage as error:
            raise CommandFailed(f"no backup can be made of {directory}: {error}") from error


def _damage_error(survivors: Survivors) -> CommandFailed | None:
    for directory, offline in survivors.items():
        if offline.damage:
            return CommandFailed(
                f"{directory} is damaged ({'; '.join(offline.damage)}): look at the other survivors first; "
                "--damaged continues with what can be read here",
                Exit.DAMAGED,
            )
    return None


def _survivor_lines(offline: OfflineNode) -> Iterator[str]:
    identity = offline.identity
    yield (
        f"node {identity.node:016x} of cluster {offline.cluster:016x}, state machine "
        f"{identity.machine or 'unknown'}"
    )
    for group in offline.groups:
        label = group_label(group.group, offline.listed.name_of(group.group))
        yield f"{label}: last entry {group.last.index} of term {group.last.term}, {_proposal_time(group)}"
        if uncertain := group.last.index - group.committed:
            yield f"  committed up to {group.committed} at least; it is unknown whether the {uncertain} after it were"
        if group.last == NOTHING:
            yield "  NO ENTRIES"
        if group.why_unusable:
            yield f"  NO STATE: {group.why_unusable}"
    for damage in offline.damage:
        yield f"DAMAGED: {damage}"


def _advice(survivors: Survivors) -> Iterator[str]:
    listed = latest_list(survivors)
    if len(survivors) > 1:
        for group, (directory, _) in best_survivors(survivors).items():
            yield f"{directory} has most of {group_label(group, listed.name_of(group))}"
    elif listed.groups:
        yield (
            "another survivor may have more entries of some state machine: name copies of their "
            "directories with --with"
        )
    else:
        yield "of several survivors take the one with the highest term and, among equals, the highest index"


def _placed_groups(
    survivors: Survivors, earlier: EarlierBackup | None
) -> tuple[list[dict[str, object]], list[str]]:
    """Return the `--json` form of every placed group, and a line for each group that may have lost writes."""
    listed = latest_list(survivors)
    names = {member.id: member.name for survivor in survivors.values() for member in survivor.members}
    placements, from_earlier = (
        listed.placements,
        set() if earlier is None else earlier.groups_ahead(survivors),
    )
    rows: list[dict[str, object]] = []
    lines = []
    for group, coverage in coverage_of(survivors, listed).items():
        name = listed.name_of(group)
        nodes = sorted(names.get(holder.node, f"{holder.node:016x}") for holder in placements[group].holders)
        rows.append(
            {
                "group": group,
                "name": name,
                "coverage": coverage,
                "nodes": nodes,
                "from_backup": group in from_earlier,
            }
        )
        if coverage is not Coverage.COMPLETE:
            lines.append(f"{name}: {_LOSSES[coverage]}; it was on {', '.join(nodes)}")
            if earlier is not None and group in from_earlier:
                lines.append(f"  taken from {earlier.file} of {utc_date(earlier.contents.header.taken_at)}")
    return rows, lines


def _proposal_time(group: OfflineGroup) -> str:
    return f"proposed at {utc_date(group.log_time)}" if group.log_time else "of unknown time"


def _survivor_json(
    directory: Path, offline: OfflineNode, file: Path | None, manifests: tuple[Manifest, ...]
) -> dict[str, object]:
    return {
        "directory": str(directory),
        "node": f"{offline.identity.node:016x}",
        "cluster": f"{offline.cluster:016x}",
        "machine": offline.identity.machine or None,
        "damage": list(offline.damage),
        "groups": [
            {
                "group": group.group,
                "term": group.last.term,
                "index": group.last.index,
                "decided": group.committed,
                "log_time": group.log_time,
                "missing": group.why_unusable or None,
            }
            | ({"name": offline.listed.name_of(group.group)} if offline.listed.changes else {})
            for group in offline.groups
        ],
        "file": str(file) if manifests else None,
    }
