"""`raftlog timers`: lists pending timers, and resumes held timers."""

from collections.abc import Callable
from typing import Final

import click
from rich.table import Table
from rich.text import Text

from raftlog.cli.exit_codes import CommandFailed, Exit, exit_code_of
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.machine_choice import choose_machine, read_directory
from raftlog.cli.output import utc_date
from raftlog.client.blocking import BlockingCalls, BlockingClient
from raftlog.core.ids import Micros
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.call_errors import CallError, CallForbidden
from raftlog.machine.state_machine import TIMERS
from raftlog.transport.client.consistency import Level
from raftlog.util.text import printable

_LAST_DATE: Final[Micros] = 253_402_300_799_000_000
"""The end of the year 9999."""


@click.group("timers")
def command() -> None:
    """List the timers that state machines have set, and resume held timers."""


@command.command("list")
@click.option(
    "--limit", type=click.IntRange(0, 10_000), default=20, show_default=True, help="Max timers to show."
)
@click.pass_obj
def list_(invocation: Invocation, limit: int) -> None:
    """Show the number of pending timers and the next ones due, for all state machines or one --machine.

    With an access list, the command needs the role admin, because the name of a timer may contain data.
    """
    pending, failed = _call_each(invocation, lambda calls: calls.call(Timers.pending, limit))
    count = sum(count for count, _ in pending.values())
    timers = [(name, timer) for name, (_, first) in pending.items() for timer in first]
    rows = [
        {
            "due": _date(timer.due),
            "machine": name,
            "method": timer.method,
            "name": timer.name,
            "held": timer.is_held,
        }
        for name, timer in sorted(timers, key=lambda named_timer: named_timer[1].due)[:limit]
    ]
    table = Table("due", "machine", "command", "name", box=None, pad_edge=False)
    for row in rows:
        cells = (
            f"{row['due']} (held)" if row["held"] else row["due"],
            row["machine"],
            row["method"],
            row["name"],
        )
        table.add_row(*(Text(printable(str(cell or ""))) for cell in cells))
    invocation.report(
        {"pending": count, "first": rows}, *([table] if rows else []), _pending(count), failed=failed
    )


@command.command()
@click.pass_obj
def resume(invocation: Invocation) -> None:
    """Let held timers run. Overdue timers run immediately.

    A restore holds the backup's timers, because they may already have run in the old cluster. A timer from before an
    upgrade is held if its command fails. Other timers run without this command. Without --machine it applies to all
    state machines.

    The time between the backup and the start of the restored cluster does not count towards a timer, unless the timer
    was set for a date. The command needs the write role for the whole cluster.
    """
    pending, failed = _call_each(invocation, lambda calls: calls.call(Timers.resume))
    count = sum(pending.values())
    invocation.report({"pending": count}, f"timers run; {_pending(count)}", failed=failed)


def _call_each[T](
    invocation: Invocation, call: Callable[[BlockingCalls], T]
) -> tuple[dict[str, T], CommandFailed | None]:
    """Run `call` on the timer table of each selected group.

    Return the results by name, and the error to report afterwards if only some of the groups responded.
    """
    results: dict[str, T] = {}
    errors: dict[str, CallError] = {}
    with BlockingClient(
        invocation.addresses(), tls=invocation.tls() or False, deadline=invocation.timeout
    ) as client:
        names = _selected_groups(client, invocation.machine)
        for name in names:
            try:
                results[name] = call(client.machine(name).options(machine=TIMERS))
            except CallForbidden:
                raise
            except CallError as error:
                errors[name] = error
    if not errors:
        return results, None
    worst = max(errors.values(), key=exit_code_of)
    if not results:
        raise worst
    return results, CommandFailed(f"no response from {', '.join(errors)}: {worst}", Exit(exit_code_of(worst)))


def _selected_groups(client: BlockingCalls, name: str) -> list[str]:
    """Return the names of all groups, or of the named state machine's groups. Each shard has its own timers."""
    if not name:
        return [each.name for each in read_directory(client).topology.groups if each.serves]
    for level in (Level.LOCAL, Level.LINEARIZABLE):  # a local read may miss a new state machine
        if groups := read_directory(client, level).topology.serving(name):
            return [group.name for group in groups]
    return [choose_machine(client, name, "") or ""]  # explains why there is none


def _date(log_time: Micros) -> str:
    return utc_date(min(max(log_time, 0), _LAST_DATE))


def _pending(count: int) -> str:
    return "1 timer is pending" if count == 1 else f"{count:,} timers are pending"


add_connection_flags(command, calls_machine=True)
