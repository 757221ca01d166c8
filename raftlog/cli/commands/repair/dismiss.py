"""`raftlog dismiss`: ends the notices that an operator has read."""

from collections.abc import Sequence

import click

from raftlog.admin import Operator
from raftlog.admin.approvals import Approved, approve_on_all, find_members
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, add_connection_flags


@click.command("dismiss")
@click.option("--machine", metavar="NAME", help="Only this state machine or shard.  [default: all]")
@click.pass_obj
def command(invocation: Invocation, machine: str | None) -> None:
    """End the notices of `raftlog status` that wait for an operator, on all nodes. No data changes.

    These are the notices about dropped values, unverified states, and checks of a changed class that could not run.
    The command prints each notice once more. The files with dropped values stay.

    Exit code 1: a node did not respond; repeat the command when it does.
    """

    async def dismiss(operator: Operator, addresses: Sequence[str]) -> tuple[list[Approved], list[str]]:
        members = await find_members(operator, addresses)
        return await approve_on_all(members, lambda address: operator.dismiss_notices(address, machine or ""))

    notices, missing = invocation.run(dismiss)
    rows = [{"node": each.node, "machine": each.machine, "notice": each.text} for each in notices]
    lines = [f"{each.node}: no longer shows that {each.text} ({each.machine})" for each in notices]
    invocation.report(
        {"dismissed": rows, "missing": missing},
        *(lines or ["no node has a notice to dismiss"]),
        failed=CommandFailed("; ".join(missing)) if missing else None,
    )


add_connection_flags(command)
