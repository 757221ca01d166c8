"""`raftlog restore`: creates the nodes of a new cluster from a backup, or from a moment in an archive.

A restore from an archive first writes the moment to a temporary backup file, and then restores that file.
"""

import asyncio
import os
import re
import shlex
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, nullcontext, redirect_stdout
from functools import cache, partial
from pathlib import Path
from typing import Any, TypeAlias

import click
import msgspec

from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.failpoints import failpoints_from_environment
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.machines import DEFAULT_MACHINE, find_machine, listed_machine_loader
from raftlog.cli.output import typed_command, utc_date
from raftlog.cli.parameters import DIRECTORY, FILE
from raftlog.cli.terminal import bytes_bar, read_reporter
from raftlog.client.cluster_file import FILE as CLUSTER_FILE
from raftlog.client.cluster_file import ClusterFailed, ClusterFile
from raftlog.client.discovery import find_project
from raftlog.core.group_list import GroupList
from raftlog.core.placement import tolerated_failures
from raftlog.core.topology import machine_name_in
from raftlog.machine.routing.naming import SHORT_NAMES, MachineFlag, default_name
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.archive.archive import RestoredMachine
from raftlog.recovery.archive.files.store import is_url
from raftlog.recovery.archive.moments import LATEST, CommandRef, Moment
from raftlog.recovery.archive.resharding import multiply_shards
from raftlog.recovery.backup.reader import BackupContents, check_backup
from raftlog.recovery.backup.restore import machine_of, restore
from raftlog.recovery.commands.archive_options import (
    MOMENT,
    dry_run_option,
    open_archive,
    reading_options,
    without_option,
)
from raftlog.recovery.commands.history_format import difference_lines, encode_json
from raftlog.storage import DirectoryIdentity, LocalDisk
from raftlog.storage.directory.identity import (
    INTERRUPTED_RESTORE,
    RESTORING,
    directory_contents,
    nesting_warning,
)
from raftlog.storage.directory.restored import Share
from raftlog.transport.address import BadAddress
from raftlog.util.clock import SystemClock
from raftlog.util.text import printable

_Report: TypeAlias = tuple[dict[str, object], list[str]]
"""A command's output: the `--json` document and the lines of text."""


def _parse_share(context: click.Context, parameter: click.Parameter, text: str | None) -> Share | None:
    if text is None:
        return None
    match = re.fullmatch(r"(\d{1,4})/(\d{1,4})", text)
    if match is None or not 1 <= int(match[1]) <= int(match[2]):
        raise click.BadParameter(f"{text!r} is not a share: write 2/6 for the second of six nodes")
    return Share(int(match[1]), int(match[2]))


def _parse_shards(context: click.Context, parameter: click.Parameter, texts: Sequence[str]) -> dict[str, int]:
    shards: dict[str, int] = {}
    for text in texts:
        if (match := re.fullmatch(r"([^=]+)=(\d{1,9})", text.strip().lower())) is None:
            raise click.BadParameter(f"{text!r} is not NAME=N: write carts=12 to give carts twelve shards")
        if match[1] in shards:
            raise click.BadParameter(f"{match[1]} is named twice: give one number for it")
        shards[match[1]] = int(match[2])
    return shards


@click.command("restore")
@click.argument("source", metavar="FILE|ARCHIVE")
@click.option("--data-dir", type=DIRECTORY, help="The directory of one new node, for `raftlog serve`.")
@click.option(
    "--share",
    metavar="K/N",
    callback=_parse_share,
    help="With --data-dir: of the placed state machines, restore only the replicas for node K of N. The cluster "
    "forms only if each share is present exactly once. A shard's replicas go to consecutive shares, so alternate "
    "the zones as you number the hosts. --dry-run lists a share's replicas and sizes.  [default: all]",
)
@click.option("--dir", "directory", type=DIRECTORY, help="The directory of a new local `raftlog cluster`.")
@click.option("--nodes", type=click.IntRange(1, 32), help="With --dir: the number of nodes.  [default: 3]")
@click.option(
    "--machine",
    multiple=True,
    help="With --dir or --shards: the first state machine, as for `raftlog cluster`; then any whose class has moved, "
    "as NAME=module:Class.  [default: the key-value store, or the project's class]",
)
@click.option(
    "--shards",
    metavar="NAME=N",
    multiple=True,
    callback=_parse_shards,
    help="Split a state machine into N shards, a multiple of its number so far; may be repeated. Give every "
    "host the same numbers and code, and name a first state machine of your own with --machine. This needs memory "
    "for one old shard, and space for a second copy of the backup. The shards of a state machine that was not placed "
    "get 3 replicas, or 5 or 7 with that many nodes: those of --nodes or --share, or else the backup's voters.",
)
@click.option(
    "--yes",
    is_flag=True,
    help="With --shards: split in spite of the findings that a run without this flag lists.",
)
@click.option(
    "--at", type=MOMENT, help='For an archive: a time, "before sql:1234.0", "after ..." or "latest".'
)
@without_option
@click.option(
    "--accept-torn",
    is_flag=True,
    help="For an archive: restore spread topics even if transactions may be torn.",
)
@click.option("--to", type=FILE, help="For an archive: write a backup file instead of nodes.")
@dry_run_option
@reading_options
@json_option
@click.pass_obj
def command(
    invocation: Invocation,
    /,
    source: str,
    data_dir: Path | None,
    share: Share | None,
    directory: Path | None,
    nodes: int | None,
    machine: tuple[str, ...],
    shards: dict[str, int],
    yes: bool,
    dry_run: bool,
    **archive_options: Any,
) -> None:
    """Create new nodes from a backup FILE, or from an ARCHIVE as it was --at a moment.

    Use --data-dir once on each host of the new cluster, or --dir to create all nodes on this host. Like empty
    nodes, the restored nodes wait for `raftlog init`. They form a new cluster, separate from the old one even if
    that is still running. Nothing is written until the whole state has been verified, and the target directory must
    be empty. After an interrupted restore, empty the directory and try again. Each node reads the whole backup, also
    with --share.

    Restore every node from the same backup: `raftlog init` rejects a mixture, because a node with an older state
    could be elected. A restored node ignores --join, and `raftlog status --json` shows its origin. Every node must
    be able to import the classes of all state machines. Start a local cluster of topics with `raftlog topics --dir`.

    From an archive, all state machines are restored to the same log time. If one end of a connector is then ahead
    of its source, that end is moved back. At "latest" it moves back by at most 2 seconds; beyond that, the command
    prints a warning. Your own classes can take part with `consistency_check` and `after_undo`.
    The groups of spread topics are matched too: see `raftlog docs topics#backups`.

    After --without, an undone timer does not run again: if you undo a key's expiry, the key stays until you write it or
    call `set_ttl`. Later commands keep their versions, lease ids, fencing tokens, item numbers and claims. A change
    that happens only because of the undo shares the version of the change before it. A later `claim` or `dequeue` takes
    its original item, or none.
    """
    targets = [target for target in (data_dir, directory, archive_options["to"]) if target is not None]
    if len(targets) != 1:
        raise click.UsageError(
            "specify one target: --data-dir for one node, or --dir for a cluster on this host"
        )
    if directory is None and (nodes is not None or (machine and not shards)):
        raise click.UsageError("--nodes and --machine go with --dir: each run with --data-dir makes one node")
    if data_dir is None and share is not None:
        raise click.UsageError("--share goes with --data-dir: with --dir, each node gets its share anyway")
    if shards and archive_options["to"] is not None:
        raise click.UsageError("--shards goes with --dir or --data-dir: give it when you restore the backup")
    make_nodes = partial(
        _make_nodes,
        data_dir=data_dir,
        share=share,
        directory=directory,
        nodes=nodes,
        shards=shards,
        yes=yes,
        dry_run=dry_run,
    )
    if is_url(source) or Path(source).expanduser().is_dir():
        value, lines = _from_archive(
            source, targets[0], make_nodes, machine, dry_run=dry_run, **archive_options
        )
    elif any(archive_options.values()):
        raise click.UsageError(f"{source} is not an archive directory, and a backup has one moment only")
    else:
        value, lines = make_nodes(FILE.convert(source, None, None), machine)
    invocation.report(value | {"dry_run": True} if dry_run else value, *lines)


def _from_archive(
    place: str,
    target: Path,
    make_nodes: Callable[[Path, tuple[str, ...]], _Report],
    machine: tuple[str, ...],
    *,
    at: Moment | None,
    without: Sequence[CommandRef],
    to: Path | None,
    dry_run: bool,
    **options: Any,
) -> _Report:
    """Write a moment of an archive to the backup file `to`, or restore new nodes from that moment."""
    if at is None and not without:
        raise click.UsageError(
            'give the moment to restore: --at "2026-05-01 14:04", --at "before sql:1234.0" or --at latest'
        )
    at = at or LATEST
    heading = f"restores to {at.in_words()}" + (
        f", without {', '.join(map(str, without))}" if without else ""
    )
    if to is not None:
        if dry_run and to.exists():
            raise CommandFailed(f"{to} exists: name another file")
        with _scratch_file(to) if dry_run else nullcontext(to) as file:
            machines = _write_moment(place, file, at, without, **options)
        return {"file": str(to), "moment": str(at), "machines": _machines_json(machines)}, [
            heading,
            *_machine_lines(machines),
            f"{'would write' if dry_run else 'wrote'} {to}",
        ]
    # Check the target first, because replaying the archive can take long.
    _require_empty(target)
    options["classes"] += machine
    with _scratch_file(target) as file:
        machines = _write_moment(place, file, at, without, **options)
        first = msgspec.structs.replace(machines[0], name=machine_name_in(machines[0].name))
        is_named = first.name != default_name(first.spec.rpartition(":")[2])
        value, lines = make_nodes(file, machine or (str(MachineFlag(first.name * is_named, first.spec)),))
    value |= {"file": place, "moment": str(at), "machines": _machines_json(machines)}
    return value, [heading, lines[0], *_machine_lines(machines), lines[-1]]


@contextmanager
def _scratch_file(target: Path) -> Iterator[Path]:
    """Yield the path for a temporary backup, on the disk of `target`."""
    with tempfile.TemporaryDirectory(prefix=".raftlog-", dir=_writable_parent(target)) as folder:
        yield Path(folder) / "moment.backup"


def _make_nodes(
    file: Path,
    machine: tuple[str, ...],
    *,
    data_dir: Path | None,
    share: Share | None,
    directory: Path | None,
    nodes: int | None,
    shards: Mapping[str, int],
    yes: bool,
    dry_run: bool,
) -> _Report:
    """Verify the backup `file`, and restore it to one node (`data_dir`) or to a local cluster (`directory`)."""
    source = file
    # Without a share, one node does not know the size of the new cluster.
    size = (nodes or 3) if data_dir is None else share.nodes if share else 0
    with bytes_bar() as bar, ExitStack() as stack:
        contents = check_backup(file, read_reporter(bar, "verifying", file))
        name = machine_of(contents)
        if directory is not None and not machine and name != find_machine().name:
            machine = _machine_of_project()
        if shards and (target := data_dir or directory) is not None:
            _require_empty(target)  # before the division, which can take long
            file = stack.enter_context(_scratch_file(target))
            with redirect_stdout(sys.stderr):  # what the user's commands print is no part of the report
                contents = _multiply_shards(source, contents, file, shards, machine, size, yes=yes)

        def make(places: Sequence[Path], shares: Sequence[Share]) -> list[DirectoryIdentity]:
            if dry_run:
                return []
            return asyncio.run(
                _restore(file, contents, places, shares, read_reporter(bar, "restoring", file))
            )

        for warning in filter(None, map(nesting_warning, filter(None, (data_dir, directory)))):
            click.echo(f"warning: {warning}", err=True)
        if data_dir is not None:
            _require_empty(data_dir)
            identities = make(places := [data_dir], [share] if share else [])
            runs = "" if name == find_machine().name else f" --machine MODULE:{shlex.quote(name)}"
            next_step = (
                f"start it with `{typed_command()} serve --data-dir {shlex.quote(str(data_dir))}{runs}` and the flags "
                f"of its address, the others too; then `{typed_command()} init` with all their addresses, unless "
                "they have --cluster"
                f"{_built_in_advice(name)}{_multi_machine_advice(contents.listed)}"
            )
        else:
            assert directory is not None, "either --data-dir or --dir must be given"
            cluster_file = _prepare_cluster_directory(directory, nodes, machine, contents, dry_run=dry_run)
            if cluster_file is None:
                places = [directory / f"n{number + 1}" for number in range(nodes or 3)]
            else:
                places = [directory / entry.name for entry in cluster_file.nodes]
            identities = make(places, [Share(number + 1, len(places)) for number in range(len(places))])
            # Write the cluster file last, so that an interrupted restore does not look like a cluster.
            if cluster_file is not None:
                cluster_file.write(directory)
            flags = "".join(f" --machine {shlex.quote(flag)}" for flag in machine if len(machine) > 1)
            next_step = (
                f"start it with `{typed_command()} cluster --dir {shlex.quote(str(directory))}{flags}`"
            )
    if timers_held := any(group.has_timers for group in contents.groups):
        next_step += f". The backup has pending timers, which wait for `{typed_command()} timers resume`"
    if any(group.has_unhandled_events for group in contents.groups):
        next_step += (
            f". The backup has unhandled events: their handlers wait for `{typed_command()} handlers resume`"
        )

    # Describe the result, as JSON and as text.
    header, listed = contents.header, contents.listed
    omitted = share.omitted(listed) if share else set()
    stored = msgspec.structs.replace(
        contents, groups=tuple(group for group in contents.groups if group.group not in omitted)
    )
    subject = "a node that waits" if len(places) == 1 else f"{len(places)} nodes that wait"
    value: dict[str, object] = {
        "file": str(source),
        "source": f"{header.cluster:016x}",
        "taken_at": utc_date(header.taken_at),
        "machine": name,
        "timers_held": timers_held,
        "nodes": [f"{identity.node:016x}" for identity in identities],
        "groups": [
            {"group": group.group, "index": group.last.index, "term": group.last.term}
            | ({"name": listed.name_of(group.group), "machine": group.machine} if listed.changes else {})
            for group in stored.groups
        ],
    }
    verb = "would make" if dry_run else "made"
    summary = (
        f"{verb} {subject} with the state of cluster {header.cluster:016x} of {utc_date(header.taken_at)}"
    )
    summary += "".join(f"; {split} is split into {count} shards" for split, count in shards.items())
    if share and listed.placements:
        value["share"] = str(share)
        summary += f"; share {share} has {len(stored.groups)} of its {len(contents.groups)} groups"
    return value, [
        summary,
        *stored.lines(),
        *(_describe_replicas(listed, split, size) for split in shards),
        "this was a dry run: nothing was changed" if dry_run else next_step,
    ]


def _multiply_shards(
    file: Path,
    contents: BackupContents,
    target: Path,
    shards: Mapping[str, int],
    flags: Sequence[str],
    nodes: int,
    *,
    yes: bool,
) -> BackupContents:
    """Write a copy of a backup with more shards, using the classes that the backup and `--machine` name."""
    listed, first = contents.listed, flags[0] if flags else DEFAULT_MACHINE
    first_class, load = find_machine(first), listed_machine_loader(listed, flags[1:])

    def class_of(name: str) -> type[StateMachine]:
        group = next(iter(listed.groups_of(name)), None)
        return first_class if group is None or (group.is_first and flags) else load(group)

    @cache
    def warn_once(text: str) -> None:
        click.echo(f"warning: {printable(text)}", err=True)

    classes = {name: class_of(name) for name in shards}
    return asyncio.run(
        multiply_shards(
            file,
            contents,
            target,
            shards,
            classes=classes,
            nodes=nodes,
            first_name=MachineFlag.parse(first).name,
            on_warning=warn_once,
            is_confirmed=yes,
        )
    )


def _describe_replicas(listed: GroupList, name: str, nodes: int) -> str:
    """Say how many failures the shards of a state machine tolerate on a number of nodes, which is 0 if unknown."""
    replicas = listed.placements[listed.groups_of(name)[0].id].replicas
    return (
        f"replicas of each shard of {name}: {replicas}; tolerated node failures: "
        f"{tolerated_failures(min(replicas, nodes or replicas))}. `raftlog placement replicas {name} N` changes that"
    )


def _built_in_advice(name: str) -> str:
    """Return the flag for the built-in state machine with this class name, or "" if none is needed or known."""
    short = default_name(name)
    return (
        f". For raftlog's own {name}, write --machine {short}"
        if short in SHORT_NAMES and short != "kv"
        else ""
    )


def _multi_machine_advice(listed: GroupList) -> str:
    """Return advice on the flags and imports that nodes with several state machines need, or "" for just one."""
    machines = ", ".join(
        dict.fromkeys(
            f"{machine_name_in(group.name)}={group.spec}"
            for group in listed.groups
            if not (group.is_first or group.is_attached)
        )
    )
    return (
        machines
        and f". The other state machines need no flag, but each node must be able to import them: {machines}"
    )


def _machine_of_project() -> tuple[str, ...]:
    """Return the flag for the first state machine in `[tool.raftlog]`, if any, and let its class be imported."""
    try:
        project = find_project()
    except BadAddress as error:
        raise click.UsageError(str(error)) from None
    if project is None:
        return ()
    sys.path.insert(0, str(project.root))
    flags = project.settings.get("machine", [])
    return tuple(map(str, flags[:1] if isinstance(flags, list) else [flags]))


def _prepare_cluster_directory(
    directory: Path, nodes: int | None, flags: Sequence[str], contents: BackupContents, *, dry_run: bool
) -> ClusterFile | None:
    """Validate the flags against the backup, create the directory and return its cluster file (None in a dry run)."""
    machine, name = str(MachineFlag.parse(flags[0])) if flags else None, machine_of(contents)
    flag_class = find_machine(machine or DEFAULT_MACHINE).name
    try:
        if flag_class != name:
            raise CommandFailed(
                f"the backup is of the state machine {name!r}, not {flag_class!r}: name it with --machine"
                f"{_built_in_advice(name)}"
            )
        listed_machine_loader(contents.listed, flags[1:])
        if (directory / CLUSTER_FILE).exists():
            raise CommandFailed(
                f"{directory} holds a cluster: a restore makes a new one, in another directory"
            )
        if dry_run:
            _require_empty(directory)
            return None
        return ClusterFile.make(directory, nodes, machine)
    except ClusterFailed as error:
        raise CommandFailed(str(error)) from error


def _require_empty(directory: Path) -> None:
    if (directory / RESTORING).exists():
        raise CommandFailed(f"{directory}: {INTERRUPTED_RESTORE}")
    if directory_contents(directory):
        raise CommandFailed(
            f"{directory} is not empty: a restore makes a new node, and never overwrites an existing one"
        )


async def _restore(
    file: Path,
    contents: BackupContents,
    places: Sequence[Path],
    shares: Sequence[Share],
    on_read: Callable[[int], None],
) -> list[DirectoryIdentity]:
    failpoints = failpoints_from_environment()
    async with AsyncExitStack() as stack:
        disks = []
        for place in places:
            disk = LocalDisk(place)
            stack.push_async_callback(disk.close)
            disks.append(disk)
        return await restore(
            file, contents, disks, clock=SystemClock(), shares=shares, on_read=on_read, failpoints=failpoints
        )


def _write_moment(
    place: str,
    file: Path,
    moment: Moment,
    without: Sequence[CommandRef],
    *,
    accept_torn: bool,
    **options: Any,
) -> list[RestoredMachine]:
    """Write the archive's state at `moment` to the backup `file`, and return the restored state machines.

    `options` are passed to `open_archive`. State machines keep their scratch files in the folder of `file`.
    """
    scratch = file.parent if file.parent.is_dir() else None
    with open_archive(place, scratch=scratch, **options) as (archive, _):
        return archive.write_backup(file, moment, without=map(str, without), accept_torn=accept_torn)


def _machines_json(machines: Sequence[RestoredMachine]) -> object:
    """Return the `--json` form of the restored state machines."""
    return msgspec.json.decode(encode_json(machines))


def _machine_lines(machines: Sequence[RestoredMachine]) -> Iterator[str]:
    """Yield lines that describe the point to which each state machine was restored."""
    for machine in machines:
        if not machine.before:
            yield f"{machine.name} begins empty: the archive does not have it"
            if machine.spec.startswith("statemachines.topics"):
                yield (
                    f"the connectors of {machine.name} are lost with its state: create them again (`raftlog "
                    "docs connectors`)"
                )
        else:
            time = (
                ""
                if machine.time is None
                else f"; its last entry is of {machine.time.isoformat(' ', 'milliseconds')}"
            )
            yield f"{machine.name} as it was before {machine.before}{time}"
        if machine.differences is not None:
            yield from difference_lines(machine.differences)
    if len(machines) > 1 and any(machine.differences for machine in machines):
        yield (
            "Other state machines keep what they got from the removed commands "
            "(`raftlog docs archive#undo-one-command`)"
        )


def _writable_parent(target: Path) -> Path | None:
    """Return the nearest existing parent folder of `target`, or None if that folder is not writable."""
    parent = next((folder for folder in target.absolute().parents if folder.is_dir()), None)
    return parent if parent is not None and os.access(parent, os.W_OK) else None
