"""`raftlog accept`: accepts a replay that differs from what was acknowledged."""

import sys
from collections.abc import Sequence

import click

from raftlog.admin import Operator
from raftlog.admin.approvals import Approved, approve_on_all, dismissible_notices, find_members
from raftlog.admin.reports.status import cluster_warnings
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.terminal import print_note


@click.command("accept")
@click.option("--machine", metavar="NAME", help="Only this state machine or shard.  [default: all]")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def command(invocation: Invocation, machine: str | None, *, yes: bool) -> None:
    """Accept the differences in replay that `raftlog status` names, on all nodes.

    A restarted node replays its log. If a command now has another outcome than the one that was acknowledged, the
    node does not serve. Undo the change that caused this if you can: after `raftlog accept`, the nodes serve the
    state that the replay produces now, and the acknowledged state is lost.

    The log gets digests of the state a minute after a command, and less often for large states. After the last digest,
    a node relies on its own records, which can miss a difference:

    \b
    - A power failure can lose the records of the last 5 s.
    - A state above 256 KiB is recorded only every 6 s per MB, and at SIGTERM.
    - Only results are recorded for SQL, topics, a class with its own `write`,
      a `defaultdict` of pydantic models or with a function as its factory,
      and after a query has changed the state.
    - If all nodes were killed, only the leader may have records of the last
      commands. The others may serve until they hear from it.

    The command also confirms that a fault in the log of an earlier release is not new. The nodes then take snapshots
    again, and the feature level rises. It approves the loss for which a node has rejected new code.

    In a terminal, the command shows the cluster's warnings and asks first, except with --yes or --json. It ends no
    notice: `raftlog dismiss` does. While a notice is shown, a script must confirm with --yes that it means the loss.

    Exit code 1: a node did not respond, so repeat the command when it does; or --yes is missing.
    """
    members = invocation.run(find_members)
    notices = dismissible_notices(members.nodes.values())
    # A script that captures the output may still have the terminal as its input, and nobody would see the question.
    asks = not (yes or invocation.json) and sys.stdin.isatty() and sys.stderr.isatty()
    if asks:
        for warning in (*cluster_warnings(members.nodes), *members.missing):
            print_note(f"warning: {warning}")
        click.confirm(
            f"Accept all differences and losses in {repr(machine) if machine else 'every state machine'}? "
            "Acknowledged state that differs is lost for good.",
            abort=True,
            err=True,
        )

    async def accept(operator: Operator, _: Sequence[str]) -> tuple[list[Approved], list[str]]:
        return await approve_on_all(members, lambda address: operator.accept_replay(address, machine or ""))

    if asks or yes or not notices:
        accepted, missing = invocation.run(accept)
    elif any(status.impairments for status in members.nodes.values()):
        raise CommandFailed(
            "`raftlog accept` discards acknowledged state that differs, and the cluster shows a notice: end the notice "
            f"with `raftlog dismiss`, or confirm the loss with --yes. Nothing was changed. {notices[0]}"
        )
    else:  # the caller may mean only the notice, so no node gets a request
        accepted, missing = [], members.missing
    rows = [{"node": each.node, "machine": each.machine, "difference": each.text} for each in accepted]
    lines = [f"{each.node}: accepted that {each.text} ({each.machine})" for each in accepted]
    if notices:
        print_note("the notices stay: `raftlog dismiss` ends them")
    invocation.report(
        {"accepted": rows, "missing": missing},
        *(lines or ["no node has a difference to accept"]),
        failed=CommandFailed("; ".join(missing)) if missing else None,
    )


add_connection_flags(command)
