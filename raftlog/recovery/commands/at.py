"""`raftlog at`: queries a state machine as it was at a past moment, using an archive."""

from contextlib import ExitStack
from typing import Any

import click

from raftlog.cli.invocation import Invocation, json_option, machine_option
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.archive.reading.past import Past
from raftlog.recovery.archive.reading.sharded_past import ShardedPast
from raftlog.recovery.commands.archive_options import MOMENT, open_archive, place_option, reading_options
from raftlog.recovery.commands.past_queries import QUERIES_HELP, run_query

_HELP = f"""Query a state machine as it was at MOMENT, using an archive. No cluster is needed.

MOMENT is a time ("2026-05-01 14:04", "yesterday 14:04", "10min ago"), "before sql:1234.0", "after sql:1234.0" or
"latest". QUESTION is the query to run, in one of these forms:

{QUERIES_HELP}

Times are log times, so different state machines and shards are only as consistent with each other as their leaders'
clocks. "latest" is the last archived entry of each, and these can be a second or more apart: to cut all logs at the
same time, name a time. Past tables and databases are kept in TMPDIR, so point that at a disk if /tmp is in memory.
"""


@click.command("at", help=_HELP, context_settings={"ignore_unknown_options": True})
@click.argument("moment", type=MOMENT)
@click.argument("question", nargs=-1, type=click.UNPROCESSED)
@place_option
@machine_option
@reading_options
@json_option
@click.pass_obj
def command(
    invocation: Invocation, /, moment: Moment, question: tuple[str, ...], place: str, **options: Any
) -> None:
    with open_archive(place, **options) as (archive, bar), ExitStack() as stack:

        def find_past(kind: str) -> Past[Any]:
            name = archive.history.choose_name(moment, invocation.machine, kind)
            past = stack.enter_context(archive.at(moment, name))
            bar.hide()
            if isinstance(past, ShardedPast):
                past.on_rebuilt = bar.hide
            return past

        run_query(question, find_past, json=invocation.json)
