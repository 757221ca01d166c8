"""`raftlog accept`: accepts a replay that differs from what was acknowledged."""

import sys
from collections.abc import Sequence

import click

from raftlog.admin import Absent, Forbidden, Operator, Refused, StatusReply, Unreachable
from raftlog.admin.status import cluster_statuses, cluster_warnings
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.terminal import print_note
from raftlog.core.versions import RECORDS_RESULTS
from raftlog.node.conditions import ACKNOWLEDGED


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
    again, and the feature level rises. It approves the loss for which a node has rejected new code. It also ends the
    notices about dropped values, unverified states, and checks of a changed class that could not run.

    In a terminal, the command shows the cluster's warnings and asks first, except with --yes or --json.

    Exit code 1: a node did not respond; repeat the command when it does.
    """
    # A script that captures the output may still have the terminal as its input, and nobody would see the question.
    if not (yes or invocation.json) and sys.stdin.isatty() and sys.stderr.isatty():
        _confirm(invocation, machine)
    rows, missing = invocation.run(lambda operator, addresses: _accept(operator, addresses, machine))
    notices = [
        {
            "node": row["node"],
            "machine": row["machine"],
            "notice": row["difference"].removeprefix(ACKNOWLEDGED),
        }
        for row in rows
        if row["difference"].startswith(ACKNOWLEDGED)
    ]
    rows = [row for row in rows if not row["difference"].startswith(ACKNOWLEDGED)]
    lines = [f"{row['node']}: accepted that {row['difference']} ({row['machine']})" for row in rows]
    lines += [f"{row['node']}: no longer shows that {row['notice']} ({row['machine']})" for row in notices]
    invocation.report(
        {"accepted": rows, "acknowledged": notices, "missing": missing},
        *(lines or ["no node has a difference to accept"]),
        failed=CommandFailed("; ".join(missing)) if missing else None,
    )


def _confirm(invocation: Invocation, machine: str | None) -> None:
    statuses = invocation.run(cluster_statuses)
    if not any(isinstance(status, StatusReply) for status in statuses.values()):
        raise next(error for error in statuses.values() if isinstance(error, Exception))
    for warning in cluster_warnings(statuses):
        print_note(f"warning: {warning}")
    click.confirm(
        f"Accept all differences and losses in {repr(machine) if machine else 'every state machine'}? "
        "Acknowledged state that differs is lost for good.",
        abort=True,
        err=True,
    )


async def _accept(
    operator: Operator, addresses: Sequence[str], machine: str | None
) -> tuple[list[dict[str, str]], list[str]]:
    """Ask every member, which needs no leader. Return the accepted differences, and an error for each other member."""
    statuses = await operator.statuses(addresses)
    nodes = {
        status.node_id: (at, status) for at, status in statuses.items() if isinstance(status, StatusReply)
    }
    if not nodes:
        raise next(error for error in statuses.values() if isinstance(error, Exception))
    members = {
        member.id: member
        for _, status in nodes.values()
        for group in status.groups[:1]
        for member in group.members
    }
    others = {member.client_address: member for member in members.values() if member.id not in nodes}
    rows, missing = [], []
    for address, status in (await operator.statuses(list(others))).items():
        if isinstance(status, StatusReply):
            nodes[status.node_id] = address, status
        else:
            missing.append(f"{others[address].name} was not asked: {status}")
    for address, status in nodes.values():
        if status.can.level < RECORDS_RESULTS:
            continue
        try:
            accepted = await operator.accept_replay(address, machine or "")
        except Absent, Forbidden:
            raise
        except (Unreachable, Refused) as error:
            missing.append(f"{status.name} may not have accepted: {error}")
        else:
            rows += [{"node": status.name, "machine": name, "difference": text} for name, text in accepted]
    return rows, missing


add_connection_flags(command)
