"""`raftlog handlers`: shows the progress of event handlers, and unblocks them."""

from collections.abc import Iterable, Sequence
from typing import Any

import click
import msgspec
from rich.table import Table
from rich.text import Text

from raftlog.admin import StatusReply
from raftlog.admin.reports.group_view import group_views, select_groups
from raftlog.admin.reports.handlers import handler_warnings, known_handlers, unreported_groups
from raftlog.admin.reports.status import cluster_problem, cluster_statuses
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.client.blocking import BlockingClient
from raftlog.core.topology import Topology, machine_name_in
from raftlog.machine.builtin.outbox import HandlerStatus, Outbox
from raftlog.machine.method import Method
from raftlog.machine.routing.directory import NoSuchMachine
from raftlog.machine.state_machine import OUTBOX
from raftlog.util.text import printable


@click.group("handlers")
def command() -> None:
    """Show how far the handlers of events are behind, and unblock them.

    With an access list, skip, remove and resume need the write role for the whole cluster. See
    `raftlog docs events#side-effects`.
    """


@command.command("list")
@click.pass_obj
def list_(invocation: Invocation) -> None:
    """Show each handler's backlog, oldest event and last error, for all state machines or one --machine."""
    statuses, unreported = _statuses(invocation)
    table = Table("machine", "handler", "backlog", "lag", "failures", "last error", box=None, pad_edge=False)
    for each in statuses:
        cells = (
            each.machine,
            each.name,
            f"{each.backlog:,}",
            f"{each.lag_seconds:,.1f} s",
            f"{each.failures:,}",
        )
        table.add_row(*(Text(printable(cell)) for cell in (*cells, each.error)))
    warnings = (Text(printable(warning)) for warning in handler_warnings(statuses))
    invocation.report(
        {"handlers": msgspec.to_builtins(statuses)}, table if statuses else "there are no handlers", *warnings
    )
    _require_all_groups(unreported)


@command.command()
@click.argument("key")
@click.pass_obj
def skip(invocation: Invocation, key: str) -> None:
    """Drop the event at which a handler fails, so that the handler continues with the next event.

    `raftlog handlers list` shows the KEY. Other handlers and subscribers still get the event.
    """
    key = key.strip().lower()
    statuses, unreported = _statuses(invocation)
    blocked = [each for each in statuses if key and each.key == key]
    if not blocked:
        _require_all_groups(unreported)
    if not any(_call_each(invocation, blocked, Outbox.skip, key)):
        raise CommandFailed(f"no handler waits at an event with the key {key!r}: see `raftlog handlers list`")
    [status] = blocked
    invocation.report(
        {
            "machine": status.machine,
            "handler": status.name,
            "event": status.event,
            "position": status.position,
        },
        Text(printable(f"{status.name} skips {status.event} {status.position} of {status.machine}")),
    )


@command.command()
@click.argument("name")
@click.pass_obj
def remove(invocation: Invocation, name: str) -> None:
    """Drop the unhandled events of a handler that you have deleted from its class, and stop keeping new events."""
    statuses, unreported = _statuses(invocation)
    named = [each for each in statuses if each.name == name]
    if not named:
        _require_all_groups(unreported)
        raise CommandFailed(f"there is no handler {name!r}: see `raftlog handlers list`")
    if len(machines := sorted({machine_name_in(each.machine) for each in named})) > 1:
        raise CommandFailed(f"{' and '.join(machines)} have a handler {name}: choose with --machine")
    dropped = (
        _call_each(invocation, named, Outbox.remove, name)
        if all(each.is_missing for each in named)
        else [None]
    )
    if None in dropped:
        raise CommandFailed(
            f"a leader still has the handler {name}: first run a class without it on every node"
        )
    total = sum(filter(None, dropped))
    invocation.report({"dropped": total}, f"removed {name}; events dropped: {total:,}")
    _require_all_groups(unreported)


@command.command()
@click.pass_obj
def resume(invocation: Invocation) -> None:
    """Let the handlers of a restored cluster handle the events in the backup.

    A restore pauses a handler that has such events, because the old cluster may have handled them since. The events
    keep their keys.
    """
    statuses, unreported = _statuses(invocation)
    held = [each for each in statuses if each.is_held]
    _call_each(invocation, held, Outbox.resume)
    backlog = sum(each.backlog for each in held)
    invocation.report({"resumed": backlog}, f"handlers run; events that were waiting: {backlog:,}")
    _require_all_groups(unreported)


def _statuses(invocation: Invocation) -> tuple[list[HandlerStatus], list[str]]:
    """Return the statuses of the selected state machines' handlers, and the groups whose statuses are missing."""
    answers, name = invocation.run(cluster_statuses), invocation.machine
    replies = [answer for answer in answers.values() if isinstance(answer, StatusReply)]
    if not replies:
        raise CommandFailed(cluster_problem(answers) or "no node responds", Exit.UNREACHABLE)
    try:
        names = {view.name for view in select_groups(group_views(replies), name or None, Topology.serving)}
    except NoSuchMachine as error:
        raise CommandFailed(str(error)) from None
    statuses = [each for each in known_handlers(replies) if each.machine in names]
    return statuses, [group for group in unreported_groups(replies) if group in names]


def _require_all_groups(unreported: Sequence[str]) -> None:
    if unreported:
        raise CommandFailed(
            f"no replica of {', '.join(unreported)} responds, so their handlers are left out: see `raftlog status`, "
            "and repeat this command later",
            Exit.UNREACHABLE,
        )


def _call_each(
    invocation: Invocation,
    statuses: Iterable[HandlerStatus],
    method: Method[..., ..., Any],
    *arguments: object,
) -> list[Any]:
    """Run a command in the outbox of each group of these handlers."""
    with BlockingClient(
        invocation.addresses(), tls=invocation.tls() or False, deadline=invocation.timeout
    ) as client:
        groups = dict.fromkeys(each.machine for each in statuses)
        return [client.machine(name).options(machine=OUTBOX).call(method, *arguments) for name in groups]


add_connection_flags(command, calls_machine=True)
