"""`raftlog history`: lists, searches, replays and debugs the commands in an archive."""

import io
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from functools import partial
from typing import Any, NamedTuple

import click
import msgspec

from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option, machine_option
from raftlog.cli.output import show
from raftlog.cli.terminal import print_note
from raftlog.machine.call_errors import ArgumentsRefused, CallError
from raftlog.machine.errors import MachineError
from raftlog.recovery.archive.archive import Archive
from raftlog.recovery.archive.errors import ArchiveError
from raftlog.recovery.archive.moments import LATEST, CommandRef, Moment
from raftlog.recovery.archive.reading.commands import describe
from raftlog.recovery.archive.reading.debugger import debug_next
from raftlog.recovery.archive.reading.past import Past
from raftlog.recovery.commands.archive_options import (
    COMMAND,
    MOMENT,
    UNTIL,
    open_archive,
    place_option,
    reading_options,
    without_option,
)
from raftlog.recovery.commands.history_format import difference_lines, encode_json, format_command
from raftlog.recovery.commands.past_queries import QUERIES_HELP, FindPast, run_query
from raftlog.util.process import hash_seed
from raftlog.util.timestamps import Day

_HOUR = 3_600_000_000
_until_option = click.option(
    "--until",
    type=UNTIL,
    default=LATEST,
    help="The last moment; a date includes that day.  [default: latest]",
)


@click.group("history")
def command() -> None:
    """List the commands in an archive, find a command by its effect, replay commands, or debug one.

    A moment is a time ("2026-05-01 14:04", "yesterday 14:04", "10min ago"), "before sql:1234.0", "after sql:1234.0"
    or "latest". See `raftlog docs archive#point-in-time-recovery`.

    These commands see only what the archiver has written, so wait a few seconds after a mistake. A moment that has
    expired, was erased or lies in a gap cannot be read.

    Without --archived-code, commands from before a deployment run under your current class, and other results are an
    error. Installed packages, including the ready-made state machines, always run in their current version. A replay
    that contradicts a digest in the log fails, and names what has changed. After the last digest, another library,
    variable or data file causes a warning.
    """


@command.command("list")
@place_option
@click.option("--from", "start", type=MOMENT, help="The first moment.  [default: an hour before the last]")
@_until_option
@machine_option
@click.option("--method", default="", help="Only commands of this method.")
@click.option("--session", type=click.IntRange(0), help="Only commands of this session.")
@click.option("--grep", "text", default="", help="Only commands whose arguments contain this text or number.")
@click.option("--all", "internal", is_flag=True, help="Include session keep-alives and moves of replicas.")
@click.option(
    "--answers/--no-answers", default=True, help="Show results, which requires the class and a replay."
)
@click.option("--whole", is_flag=True, help="Do not shorten long arguments and results.")
@reading_options
@json_option
@click.pass_obj
def list_command(
    invocation: Invocation,
    /,
    place: str,
    start: Moment | None,
    until: Moment | Day,
    whole: bool,
    **options: Any,
) -> None:
    """List the commands in a time range, one line or JSON document each, for one state machine or all.

    To show the results of a sharded state machine, the command holds all shards in memory. --no-answers avoids that.

    A command that a client retried may appear twice, but only the first was applied. `machine add` may appear once
    per node, because every node proposes the state machines of its --machine flags; the repeats change nothing.

    If the name of a removed state machine was reused, the list has the commands of both. A command id always refers
    to the later state machine, while `find` and `replay` read the state machine that had the name at --until.

    Exit code 1: the list stopped at a range that the archive lacks. Continue with a later --from; `raftlog archive
    show` prints the available ranges.
    """
    filters = {name: options.pop(name) for name in ("method", "session", "text", "internal", "answers")}
    with open_archive(place, **options) as (archive, bar):
        if start is None and isinstance(until, Day):
            start = Moment(until.start)
        until = _last_moment(archive, start, until)
        ends = (span.end for machine in archive.history.machines.values() for span in machine.catalog.spans())
        start = start or Moment((archive.history.as_time(until).time or max(ends, default=0)) - _HOUR)
        for past_command in archive.commands(start, until, invocation.machine, **filters):
            bar.hide()
            hash_seed.forbid_restart()
            click.echo(
                encode_json(past_command) if invocation.json else format_command(past_command, whole=whole)
            )


def _last_moment(archive: Archive, start: Moment | None, until: Moment | Day) -> Moment:
    """Resolve `--until` to a moment, and print to standard error how the range's times were interpreted."""
    last = archive.last_moment(until)
    if isinstance(until, Day) or any(
        moment is not None and moment.time is not None for moment in (start, last)
    ):
        end = Moment(until.end) if isinstance(until, Day) else last
        print_note(("" if start is None else f"from {start.in_words()} ") + f"until {end.in_words()}")
    return last


_FIND_HELP = f"""Find the command that changed the result of QUESTION to its value at the last moment.

Use a yes-or-no query, such as: sql "select count(*) from orders where id = 7". If the result has changed
several times, one of the later changes is found. A result that lasted for less than 1/64 of the time between two
snapshots may be missed. Narrow the search with --from and --until. QUESTION is one of:

{QUERIES_HELP}

Exit code 1: the result was the same at every moment that was tried.
"""


@command.command("find", help=_FIND_HELP, context_settings={"ignore_unknown_options": True})
@click.argument("question", nargs=-1, type=click.UNPROCESSED)
@place_option
@click.option("--from", "start", type=MOMENT, help="The first moment.  [default: the first in the archive]")
@_until_option
@machine_option
@reading_options
@json_option
@click.pass_obj
def find_command(
    invocation: Invocation,
    /,
    question: tuple[str, ...],
    place: str,
    start: Moment | None,
    until: Moment | Day,
    **options: Any,
) -> None:
    if question == ("python",):
        raise click.UsageError("give an expression")
    with open_archive(place, **options) as (archive, bar):
        last_moment = _last_moment(archive, start, until)
        # Run the query at the last moment. This gives the result to search for, and reveals which state machine the
        # query reads.
        with ExitStack() as stack:
            queried: list[str] = []

            def find_last(kind: str) -> Past[Any]:
                queried.append(archive.history.choose_name(last_moment, invocation.machine, kind))
                return stack.enter_context(archive.at(last_moment, queried[0]))

            last = _query_output(question, find_last)
        if not queried:
            raise click.UsageError(f"that query reads no state machine: {last.text}")

        def holds(past: Past[Any], *, if_it_fails: bool) -> bool:
            answer = _query_output(question, lambda kind: past)
            failures.append(answer != last and answer.has_failed)
            return answer == last or (if_it_fails and failures[-1])

        # Search first with failed queries counted as matches, so that the creation of a table is reported only if
        # no other command changed the result.
        failures: list[bool] = []
        culprit = archive.find(queried[0], partial(holds, if_it_fails=True), start, last_moment)
        if culprit is None and any(failures):
            culprit = archive.find(queried[0], partial(holds, if_it_fails=False), start, last_moment)
        if culprit is None:
            raise CommandFailed(
                f"the result is the same at every moment that was tried: {last.text}. If it differed only for a "
                "short time, name a moment within that time with --from"
            )
        # The command may be in a parent of the named shard.
        with archive.at(f"before {culprit.id}", CommandRef.parse(culprit.id).machine or queried[0]) as past:
            before = _query_output(question, lambda kind: past)
        bar.hide()
    if invocation.json:
        click.echo(encode_json({"command": culprit, "before": before.text, "after": last.text}))
    else:
        show(
            format_command(culprit),
            "before it:",
            *before.text.splitlines(),
            "after it:",
            *last.text.splitlines(),
        )


class _Output(NamedTuple):
    text: str
    has_failed: bool = False


def _query_output(question: tuple[str, ...], find_past: FindPast) -> _Output:
    """Run a query against archived state, and return its output or its error message."""
    output = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", errors="backslashreplace", write_through=True)
    try:
        with redirect_stdout(output), redirect_stderr(io.StringIO()):
            run_query(question, find_past, json=False)
    except (CommandFailed, CallError, MachineError, ArgumentsRefused) as error:
        return _Output(f"it fails: {error}", has_failed=True)
    assert isinstance(output.buffer, io.BytesIO), "the wrapper was created around a BytesIO"
    return _Output(output.buffer.getvalue().decode(errors="backslashreplace").rstrip("\n"))


@command.command("replay")
@place_option
@click.option(
    "--from", "start", type=MOMENT, help="The first moment.  [default: the first --without command]"
)
@_until_option
@machine_option
@without_option
@reading_options
@json_option
@click.pass_obj
def replay_command(
    invocation: Invocation,
    /,
    place: str,
    start: Moment | None,
    until: Moment | Day,
    without: tuple[CommandRef, ...],
    **options: Any,
) -> None:
    """Replay a state machine's commands with the current class or --without some, and list results that change.

    The original results are computed by running the source code stored in the archive. Nothing is changed: use
    `raftlog restore --without` to create a cluster from the outcome. A new `version` of the class takes over where
    the log says so; to test a new migration, use `check_upgrade`.

    Exit code 1: a result differs that no `revision` approves, and --without was not given.
    """
    if start is None and not without:
        raise click.UsageError(
            'give a start time, as in --from "1d ago", or a command to leave out with --without'
        )
    with open_archive(place, **options) as (archive, _):
        until = _last_moment(archive, start, until)
        differences = archive.replay(invocation.machine, start, until, without=map(str, without))
    differs = differences.unapproved and not without
    failed = (
        CommandFailed(f"{differences.unapproved:,} results differ, and no revision approves the difference")
        if differs
        else None
    )
    invocation.report(
        msgspec.json.decode(encode_json(differences)), *difference_lines(differences), failed=failed
    )


@command.command("debug")
@click.argument("wanted", metavar="COMMAND", type=COMMAND)
@place_option
@reading_options
def debug_command(wanted: CommandRef, place: str, **options: Any) -> None:
    """Run one COMMAND, such as shop:1234.0, in Python's debugger, on the state that it originally ran on."""
    with open_archive(place, **options) as (archive, bar), archive.at(Moment(command=wanted)) as past:
        bar.hide()
        entry = past.history.command_entry(wanted)
        if not (commands := past.history.commands(entry)):
            raise ArchiveError(f"entry {wanted.entry} has no commands")
        result = debug_next(past, commands[wanted.ordinal])
        if result is not None:
            debugged = commands[wanted.ordinal]
            described = describe(past.history.name, entry, wanted.ordinal, debugged, result, past.state)
            show(format_command(described))
