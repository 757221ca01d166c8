"""`raftlog archive`: runs the archiver, and shows, verifies, prunes or retires an archive."""

import asyncio
import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import click

from raftlog.admin import Operator, StatusReply
from raftlog.admin.reports.status import cluster_problem, cluster_statuses, known_archives
from raftlog.admin.values import ArchiveReport
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, from_environment, json_option, node_arguments, tls_options
from raftlog.cli.parameters import FILE, GroupWithDefault, Seconds
from raftlog.cli.terminal import print_note
from raftlog.core.ids import ClusterId, Micros
from raftlog.core.topology import machine_name_in
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.encryption import Keys, new_key
from raftlog.recovery.archive.files.format import FOREVER, MARKS, ForgottenRange, Mark, is_archive_file
from raftlog.recovery.archive.files.store import Store, open_store
from raftlog.recovery.archive.files.verifier import ADD_CHECKSUMS
from raftlog.recovery.archive.moments import LATEST, Moment, moment_of
from raftlog.recovery.archive.reading.inspection import MachineContents, contents_of, find_problems
from raftlog.recovery.archive.writing.archiver import run_archiver
from raftlog.recovery.archive.writing.context import ArchiverOptions
from raftlog.recovery.archive.writing.retention import (
    KeepRule,
    Removal,
    describe_suspension,
    dry_run_of,
    forget_in,
    preview_retention,
)
from raftlog.recovery.commands.archive_options import (
    MOMENT,
    UNTIL,
    ParsedType,
    dry_run_option,
    key_option,
    open_archive,
)
from raftlog.util.clock import SystemClock
from raftlog.util.files.fsync import sync_file
from raftlog.util.files.private_files import private_opener
from raftlog.util.timestamps import Day, time_in_words, time_text
from raftlog.util.units import format_size

_MAX_RANGES = 10


_STOP_DETECTION_SECONDS = 3
"""Seconds that nodes need to notice that an archiver has stopped."""
_place_argument = click.argument("place", envvar="RAFTLOG_ARCHIVE")


@click.group("archive", cls=GroupWithDefault, default="follow")
def command() -> None:
    """Archive a cluster continuously, for point-in-time recovery: `raftlog archive ADDR... --to PLACE`.

    An archive contains everything that clients ever sent, including data that they later deleted. See `raftlog docs
    archive`.

    To move or copy an archive, stop its archivers first, because they merge and remove files. Verify the files, and
    restart the archivers with the new --to. If you run an archiver for each location, the copy becomes a separate
    archive. With several archives, run each archiver after you add a node: a node that knows some archives keeps no log
    for the others.

    For your own S3 server, set AWS_ENDPOINT, and AWS_ALLOW_HTTP=true if it has no TLS. The server must support
    conditional writes. Expect one write and one read per second for each busy state machine or shard. gs:// and az://
    URLs are accepted too, but only S3 is tested, against SeaweedFS.

    An archive has the source code of your classes, with any settings module that they import, so keep passwords out of
    those. It has no events, TLS keys or flags of nodes. If you remove a state machine while no archiver runs, its last
    commands may never be archived. If one of its nodes is down then, the archive has a gap of about a second.
    """


@command.command("follow")
@node_arguments
@click.option(
    "--to", "place", metavar="PLACE", required=True, help="A directory, or a URL such as s3://bucket/shop."
)
@click.option(
    "--keep",
    type=ParsedType("rule", KeepRule.parse),
    multiple=True,
    help="A retention rule; may be repeated. 7d keeps every moment for a week, and 90d/1d one moment a day for 90 "
    "days. A rule lasts at least a minute, and has at most 10,000 steps.  [default: everything]",
)
@click.option(
    "--snapshot-every", type=Seconds(1), default=3600.0, help="Interval between snapshots.  [default: 1h]"
)
@click.option(
    "--encrypt-to",
    metavar="PUBLIC_KEY",
    multiple=True,
    help="Encrypt for this public key (age1...) from `raftlog archive key`; may be repeated.",
    **from_environment("--archive-encrypt-to"),
)
@click.option(
    "--leave-out",
    metavar="MACHINE",
    multiple=True,
    help="Do not archive this state machine, which cannot be the first; may be repeated. A restore creates it empty, "
    "so leaving out topics also loses their connectors. The name covers former and future shards.",
)
@click.option("--once", is_flag=True, help="Exit once all writes acknowledged so far are archived.")
@dry_run_option
@tls_options
@json_option
@click.pass_obj
def follow_command(
    invocation: Invocation,
    place: str,
    keep: tuple[KeepRule, ...],
    snapshot_every: float,
    encrypt_to: tuple[str, ...],
    leave_out: tuple[str, ...],
    once: bool,
    dry_run: bool,
) -> None:
    """Archive the cluster at ADDR... (one address is enough) until Ctrl-C, with a lag of about a second.

    You can start archivers on several hosts: one runs and the others stand by. The archive contains everything that
    clients ever sent, including data that they later deleted, so protect it like the nodes or encrypt it.

    The archiver follows changes of members and state machines. Once started, it exits with an error only if it is
    denied access, if PLACE now holds a different archive, or if the cluster is a clone or was rolled back. It
    repairs a lost archive.json and refills an emptied PLACE. It does not recreate the directory of a known
    archive, because a volume may be unmounted. On any host except the last writer, an empty or missing directory
    starts a new archive.

    Retention keeps the same moments for all state machines, and measures age by the earlier of the archiver's and
    the nodes' clocks. If a step begins in a gap, the first moment after the gap is kept. --dry-run previews --keep
    without contacting the cluster.

    The warning about a gap remains until you put its files back, or its range expires or is forgotten.

    The newest state is always kept, and steps of a day fall on midnight UTC. A shorter --snapshot-every makes recovery
    faster and the archive larger. If you archive with --once, also run it after each deployment: a node keeps only its
    last two snapshots and five versions of the code.
    """
    store, keys = open_store(place), Keys(encrypt_to)
    names = frozenset(name.strip().lower() for name in leave_out)
    options = ArchiverOptions(
        snapshot_every=round(snapshot_every * 1e6), keep=keep, leave_out=names, once=once
    )

    rules, removals = _describe_rules(keep, SystemClock().wall()), list[Removal]()
    if dry_run:
        removal = _preview(store, keep)
        invocation.report(
            {"place": store.place, "dry_run": True, "keep": rules, "removed": _removal_json(removal)},
            f"{store.place} {rules}",
            *_removal_lines(removal, dry_run=True),
        )
        return
    if keep:
        _log(f"{store.place} {rules}")

    def on_removed(removal: Removal) -> None:
        if once:
            removals.append(removal)
        elif removal.files:
            for line in _removal_lines(removal):
                _log(line)

    async def follow(operator: Operator, addresses: list[str]) -> Mark | None:
        work = asyncio.create_task(
            run_archiver(
                operator,
                addresses,
                store,
                clock=SystemClock(),
                keys=keys,
                options=options,
                on_event=_log,
                on_removed=on_removed,
            )
        )
        with suppress(RuntimeError, ValueError):  # not in the main thread
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, work.cancel)
        await asyncio.wait([work])
        return None if work.cancelled() else work.result()

    # The archiver returns a mark only when --once has finished. None means that SIGTERM stopped it.
    if (mark := invocation.run(follow)) is None:
        if once:
            raise CommandFailed("the archiver was stopped before the archive was complete")
        return
    # The archive is complete only as far as the state machine that is furthest behind.
    present = [group for group in mark.groups.values() if not (group.ended or group.left_out)]
    end = min(group.complete_until for group in present)
    until, forgotten = time_text(end), ArchiveFiles.open(store, keys).forgotten()
    suspension = describe_suspension(forgotten, [group.name for group in present], end)
    excluded = (group.name for group in mark.groups.values() if group.left_out and not group.ended)
    left_out = list(dict.fromkeys(map(machine_name_in, excluded)))
    summary = (
        f"is not complete: {suspension}" if suspension else f"has all that was acknowledged before {until}"
    )
    value = {
        "place": store.place,
        "complete_until": until,
        "entries": {group.name: group.index for group in present},
    }
    warnings = {"suspended": suspension, "left_out": left_out}
    removal = sum(removals, Removal())
    invocation.report(
        value
        | {"keep": rules, "removed": _removal_json(removal)}
        | {key: warning for key, warning in warnings.items() if warning},
        f"{store.place} {summary}",
        *(f"{name} is left out" for name in left_out),
        *(_removal_lines(removal) if keep or removal.files else ()),
    )


def _preview(store: Store, rules: tuple[KeepRule, ...]) -> Removal:
    if not any(map(is_archive_file, store.names(MARKS))):  # a new place
        return Removal()
    return preview_retention(ArchiveFiles.open(store, Keys()), rules, SystemClock().wall())


def _log(text: str) -> None:
    print_note(f"{datetime.now().astimezone():%F %T} {text}")


@command.command("show")
@_place_argument
@json_option
@click.pass_obj
def show_command(invocation: Invocation, place: str) -> None:
    """Show the time ranges that the archive at PLACE covers for each state machine, and the code they need.

    No key is needed.
    """
    with open_archive(place) as (archive, _):
        history = archive.history
        identity, machines = (
            history.files.identity,
            [contents_of(machine) for machine in history.machines.values()],
        )
    forgotten = [
        {
            "from": time_text(time_range.start),
            "until": time_text(time_range.end),
            "machine": time_range.machine,
        }
        for time_range in history.forgotten
    ]
    invocation.report(
        {
            "cluster": identity.cluster,
            "encrypted": identity.encrypted,
            "machines": machines,
            "forgotten": forgotten,
        },
        f"cluster {identity.cluster}, {'encrypted' if identity.encrypted else 'not encrypted'}",
        *(line for machine in machines for line in _machine_lines(machine)),
        *(f"forgotten: {_forgotten_text(time_range)}" for time_range in history.forgotten),
    )


def _forgotten_text(forgotten: ForgottenRange) -> str:
    start = time_text(forgotten.start) if forgotten.start else "the beginning"
    end = "on" if forgotten.end == FOREVER else f"to {time_text(forgotten.end)}"
    return f"{forgotten.machine or 'all state machines'} from {start} {end}"


def _machine_lines(machine: MachineContents) -> list[str]:
    state = ", removed" if machine.removed else ", left out" if machine.left_out else ""
    return [
        f"{machine.name} (group {machine.group}{state}), {machine.snapshots:,} snapshots",
        *(
            f"  {span.start} to {span.end}, entries {span.first + 1:,} to {span.last:,}"
            for span in machine.spans
        ),
        *(
            f"  from entry {code.first:,}: {code.spec}, version {code.version}, "
            f"code {code.code}, raftlog {code.release}" + (", with its sources" if code.has_sources else "")
            for code in machine.code
        ),
    ]


@command.command("verify")
@_place_argument
@key_option
@click.option(
    "--add-checksums",
    is_flag=True,
    help="Record checksums for intact encrypted files that have none. Needs --key.",
)
@json_option
@click.pass_obj
def verify_command(invocation: Invocation, place: str, key: Path | None, add_checksums: bool = False) -> None:
    """Read the whole archive at PLACE and list every damaged or missing file.

    Without --key, encrypted files are compared with their checksums. Files without a checksum get a warning, because
    only --key can verify them. Exit code 0: no damage was found; 5: the archive is damaged.

    A damaged snapshot loses no moment if an earlier snapshot leads to the same entries. A damaged file of entries
    loses the moments up to the next snapshot. A missing marks/ folder counts as damage, because it records where
    the archive ends. Missing files from the last five seconds cannot be detected.

    The archiver replaces a missing or damaged file of the latest moment with a new snapshot. `raftlog status` warns of
    a snapshot's damaged file until it is replaced, expires, or you delete it.
    """
    if add_checksums and key is None:
        raise click.UsageError("--add-checksums needs --key, to prove that the files are intact")
    with open_archive(place, key=key) as (archive, _):
        files = archive.history.files
        is_read = key is not None or not files.identity.encrypted
        problems = list(find_problems(archive.history, contents=is_read))
        lines = [*problems, f"added {files.add_checksums():,} checksums"] if add_checksums else [*problems]
        unverified = [] if is_read and not add_checksums else sorted(files.unverifiable())
    lines += [f"{files.store.place}/{name} is not verified: it has no checksum" for name in unverified]
    failed = None
    if problems:
        failed = CommandFailed(f"the archive is damaged, in {len(problems):,} places", Exit.DAMAGED)
    elif unverified:
        warning = f"{len(unverified):,} files need their secret key to be verified: run {ADD_CHECKSUMS} once"
        if add_checksums:
            failed = CommandFailed(warning)
        else:
            click.echo(f"warning: {warning}", err=True)
            lines.append("all files are there")
    else:
        lines.append("sound" if is_read else "all files are there, and match their checksums")
    value = {"sound": not (problems or unverified), "read": is_read, "problems": problems}
    invocation.report(value | ({"unverified": unverified} if unverified else {}), *lines, failed=failed)


@command.command("forget")
@_place_argument
@click.option("--from", "start", type=MOMENT, help="Start of the range.  [default: the beginning]")
@click.option(
    "--until",
    type=UNTIL,
    help="End of the range, which may be in the future. A date means the start of that day, "
    "unless --from is on the same day. Required without --machine.  [default with --machine: forever]",
)
@click.option("--machine", default="", metavar="NAME", help="Only this state machine or shard.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@dry_run_option
@json_option
@click.pass_obj
def forget_command(
    invocation: Invocation,
    place: str,
    start: Moment | None,
    until: Moment | Day | None,
    machine: str,
    yes: bool,
    dry_run: bool,
) -> None:
    """Permanently remove a time range or a state machine from the archive at PLACE.

    Archivers skip the range from now on. Whole files are removed, so no moment between the range and the next
    snapshot can be restored. Data that is still in a state machine remains in later snapshots: delete it from the
    state machine first. Topics keep records until their retention ends. No key is needed. A state machine's name
    covers all its shards, including those from before and after a split.

    While a range that ends in the future lasts, the archive is not confirmed and `raftlog status` warns about it.
    `raftlog archive --once` then reports an incomplete archive, but exits with 0. To resume archiving a range or a
    state machine, remove its file in the archive's folder forgotten/. Then forget the range again with --until
    latest, so that its past does not count as a gap.

    Exit code 5: a damaged snapshot prevents the removal of snapshot parts. Delete the damaged file and try again.
    """
    if until is None and not machine:
        raise click.UsageError("give an end time with --until, or a state machine with --machine")
    now = SystemClock().wall()
    first, last = _range_to_forget(start, until, now)
    with open_archive(place) as (archive, _):
        history = archive.history
        chosen = history.choose_shards(LATEST, machine)[0] if machine else None
        name = machine and history.choose_name(LATEST, machine)
        if chosen is not None and name != chosen.machine_name and chosen.place.is_split:
            raise CommandFailed(
                f"{chosen.machine_name} has been split, so other shards had the keys of {name}: name the state machine"
            )
        if chosen is not None and name != chosen.machine_name and until is None:
            raise CommandFailed(
                f"a restore of {chosen.machine_name} needs all its shards: give --until, or name the state machine"
            )
        if chosen is not None and chosen.place.root == 0 and until is None:
            raise CommandFailed(
                f"every restore needs {chosen.machine_name}, whose log lists the other state machines: give --until"
            )
        forgotten = ForgottenRange(first, last, name)
        machines = {
            archived.group: (archived.name, archived.catalog.mark) for archived in history.machines.values()
        }

        def preview(forgotten: ForgottenRange) -> Removal:
            return forget_in(dry_run_of(history.files), machines, forgotten)

        description, notes = _describe_range(forgotten), []
        # A bare date keeps that day. If only that day has anything to remove, the user probably meant to include
        # it, so reject the command instead of silently removing nothing.
        if isinstance(until, Day) and last == until.start:
            is_pointless = forgotten not in history.forgotten and not preview(forgotten).files
            if is_pointless and preview(forgotten._replace(end=until.end)).files:
                raise click.UsageError(
                    f"--until is ambiguous: the archive has nothing to forget before that day. Write "
                    f"'{time_text(until.end + 1)}' to forget the day too, or '{time_text(until.start)}' to keep it"
                )
            notes.append(f"the day of --until is kept: --until '{time_text(until.end + 1)}' includes it")
        if last > now:
            notes.append(
                "the range ends in the future: archivers leave out all of it, so it cannot be restored"
            )
        if not (yes or dry_run):
            for line in (*_removal_lines(preview(forgotten), dry_run=True), *notes):
                print_note(line)
            click.confirm(f"Forget {description} for good?", abort=True, err=True)
        removal = preview(forgotten) if dry_run else forget_in(history.files, machines, forgotten)
    invocation.report(
        {
            "entries": removal.entries,
            "file": forgotten.file,
            "from": time_text(first) if first else None,
            "until": None if last == FOREVER else time_text(last),
            "dry_run": dry_run,
            "removed": _removal_json(removal),
        },
        f"{'would forget' if dry_run else 'forgot'} {description}",
        *_removal_lines(removal, dry_run=dry_run),
        *notes,
    )


def _range_to_forget(start: Moment | None, until: Moment | Day | None, now: Micros) -> tuple[Micros, Micros]:
    """Return the first and the last time to forget."""

    def time_of(moment: Moment) -> Micros:
        if moment.command is not None:
            raise click.UsageError("name times, not commands: `raftlog history list` has the time of each")
        return now if moment.time is None else min(moment.time, FOREVER)

    first = 0 if start is None else max(time_of(start), 0)
    last = FOREVER if until is None else time_of(moment_of(until))
    # Scripts rely on `--until DAY` keeping that day, so it means the day's end only where its start makes no range.
    if isinstance(until, Day) and start is not None and first >= until.start:
        last = min(until.end, FOREVER)
    if first > last:
        raise click.UsageError(
            f"--from, {time_in_words(first)}, is later than --until, {time_in_words(last)}"
        )
    return first, last


@command.command("end")
@node_arguments
@click.option(
    "--to", "place", metavar="PLACE", required=True, help="The archive, as `raftlog status` shows it."
)
@tls_options
@json_option
@click.pass_obj
def end_command(invocation: Invocation, place: str) -> None:
    """Tell the cluster at ADDR... that an archive is retired, so that nodes stop keeping log and alerting for it.

    Stop the archive's archivers first. The archive's files are not removed.
    """
    names = {place, place.rstrip("/"), os.path.abspath(place)}

    async def end(operator: Operator, addresses: list[str]) -> list[str]:
        answers = await cluster_statuses(operator, addresses)
        # An archiver that was stopped a moment ago is still listed, so give the nodes time to notice.
        if any(archive.host and archive.place in names for archive in known_archives(answers)):
            await asyncio.sleep(_STOP_DETECTION_SECONDS)
            answers = await cluster_statuses(operator, addresses)
        known = known_archives(answers)
        replies = {address: answer for address, answer in answers.items() if isinstance(answer, StatusReply)}
        if not (ended := [archive for archive in known if archive.place in names]):
            others = ", ".join(archive.place for archive in known) or "none"
            raise CommandFailed(
                f"the nodes know no such archive; they know: {others}"
                if replies
                else str(cluster_problem(answers))
            )
        if running := next((archive.host for archive in ended if archive.host), None):
            raise CommandFailed(f"an archiver still runs, on {running}: stop it first")
        for address, reply in replies.items():
            for ended_archive in ended:
                report = ArchiveReport(
                    cluster=ClusterId(reply.cluster_id), archive=ended_archive.archive, ended=True
                )
                await operator.report_archive(address, report, invocation.timeout)
        return sorted(set(answers) - set(replies))

    missed = invocation.run(end)
    failed = (
        CommandFailed(f"{', '.join(missed)} did not respond: repeat this command when they do")
        if missed
        else None
    )
    invocation.report(
        {"ended": place}, f"the nodes that respond no longer expect the archive {place}", failed=failed
    )


@command.command("key")
@click.argument("file", type=FILE)
@json_option
@click.pass_obj
def key_command(invocation: Invocation, file: Path) -> None:
    """Write a new secret key to FILE, like `age-keygen`, and print the public key for --encrypt-to.

    Store the file away from the cluster and keep a copy: the archive cannot be read without it. After a key
    rotation, one file may hold several secret keys. `age -d -i FILE ARCHIVED_FILE | zstd -d` decrypts a single file.

    Encryption does not cover the names of state machines and classes, the first members' addresses, times, indexes,
    sizes, or the SHA-256 hashes of topics' files. Commands that read an archive keep decrypted SQL and topic files
    in TMPDIR while they run; `raftlog restore` keeps them next to its target.

    To rotate keys, restart the archiver with a new public key, and keep the old secret key for as long as you need
    earlier moments. Checksums reveal damage without the secret key, but only --key detects deliberate changes.
    """
    secret, public = new_key()
    with open(file, "x", encoding="ascii", opener=private_opener) as target:
        target.write(f"# public key: {public}\n{secret}\n")
        target.flush()
        sync_file(target.fileno())
    invocation.report({"file": str(file), "public_key": public}, public)


def _describe_rules(rules: Sequence[KeepRule], now: Micros) -> str:
    """Describe what the retention rules keep, and since when."""
    if not rules:
        return "keeps everything"
    descriptions = [
        f"{rule}, now since {time_in_words(max(now - rule.span, 0) // 10**6 * 10**6)}"
        for rule in sorted(rules)
    ]
    return f"keeps {'; '.join(descriptions)}; and the newest state. The rest is removed"


def _describe_range(forgotten: ForgottenRange) -> str:
    """Describe the state machines and the time range that `forget` removes."""
    start = time_in_words(forgotten.start) if forgotten.start else "the beginning"
    end = "on, for ever" if forgotten.end == FOREVER else f"to {time_in_words(forgotten.end)}"
    return f"{forgotten.machine or 'all state machines'} from {start} {end}"


def _removal_lines(removal: Removal, *, dry_run: bool = False) -> Iterator[str]:
    """Yield lines that describe the removed files and the time ranges that can no longer be restored."""
    verb, lost = ("would remove", "would lose") if dry_run else ("removed", "lost")
    if not removal.files:
        yield f"{verb} nothing"
        return
    files = f"{removal.files:,} file{'s' * (removal.files != 1)}"
    yield f"{verb} {files} ({format_size(removal.size)}) with {removal.entries:,} entries"
    for time_range in removal.lost[:_MAX_RANGES]:
        start = time_text(time_range.start) if time_range.start else "the beginning"
        yield f"  {time_range.machine} {lost} the moments from {start} to {time_text(time_range.end)}"
    if len(removal.lost) > _MAX_RANGES:
        yield f"  ... and {len(removal.lost) - _MAX_RANGES:,} more ranges; --json has all"
    for name in removal.emptied:
        yield f"  {name} {lost} its last snapshot: no moment of it can be restored until the next one"


def _removal_json(removal: Removal) -> dict[str, object]:
    """Return the `--json` form of a removal."""
    return {
        "files": removal.files,
        "bytes": removal.size,
        "entries": removal.entries,
        "ranges": [
            {
                "machine": time_range.machine,
                "from": time_text(time_range.start),
                "until": time_text(time_range.end),
            }
            for time_range in removal.lost
        ],
        "without_snapshot": list(removal.emptied),
    }
