"""`raftlog compare`: checks that all replicas have the same state."""

from collections.abc import Mapping

import click
from rich.progress import MofNCompleteColumn, TimeElapsedColumn

from raftlog.admin import Forbidden, Refused, Unreachable
from raftlog.admin.members import Members, Unled
from raftlog.admin.reports.group_view import merge_messages, select_groups
from raftlog.admin.state_comparison import ComparisonResult, compare
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.parameters import TIMEOUT
from raftlog.cli.terminal import progress


@click.command("compare")
@click.option(
    "--patience",
    "timeout",
    type=TIMEOUT,
    default="60s",
    show_default=True,
    help="How long to wait for a node before leaving it out.",
)
@click.option("--machine", metavar="NAME", help="Only this state machine or shard.  [default: each in turn]")
@click.pass_obj
def command(invocation: Invocation, timeout: float, machine: str | None) -> None:
    """Compare the complete state of all nodes at the same log index.

    The nodes keep serving meanwhile. A node whose state differs from the majority's replaces its state with the
    leader's, and the command waits for that. Exit code 1: a state differed, or a node was left out.

    "Differed from the leader" means that no majority agreed against that node. Nodes keep their findings in memory,
    so a diverged leader that restarts during the command is repaired, but may not be named. With several state
    machines, --patience applies to each.

    Nodes also run this comparison once an hour. The digests in heartbeats cover results, events and the writes to
    attributes and tables, but not the order of a dict, the index of an insertion into a list, an SQL database, the
    state of a ready-made base, or what a class saves with its own code.

    Only state that a snapshot contains is compared. Tables are compared by running totals, compacted topics by their
    last segment, and a class with its own `write` by the length and sum of its bytes. During a deployment, nodes whose
    code is not in force are left out. Each node forks for an in-memory state, which can briefly double its memory.

    If every voter has a different state, all adopt the leader's. Followers that all have other libraries, data files,
    variables or versions than the leader are fenced instead of the leader. A fenced node renames its snapshots to
    *.bad, and stays fenced across restarts until it is repaired.
    """
    results, machines = invocation.run(
        lambda operator, addresses: _compare_each(Members(operator, addresses), machine, timeout)
    )
    compared = {name: result for name, result in results.items() if isinstance(result, ComparisonResult)}
    problems = merge_messages(
        {
            name: [result] if isinstance(result, str) else result.lines()[1:]
            for name, result in results.items()
        },
        machines,
    )
    value = next(map(_result_json, compared.values()), {})
    if machines > 1:
        value["machines"] = [{"machine": name, **_result_json(result)} for name, result in compared.items()]
    lines = (f"{f'{name}: ' * (machines > 1)}{result.lines()[0]}" for name, result in compared.items())
    invocation.report(value, *lines, failed=CommandFailed("; ".join(problems)) if problems else None)


async def _compare_each(
    members: Members, machine: str | None, timeout: float
) -> tuple[Mapping[str, ComparisonResult | str], int]:
    """Compare the replicas of each selected state machine.

    Return the result or error message by state machine name, and the number of state machines in the cluster.
    """
    views = await members.groups()
    chosen = select_groups(views, machine)
    results: dict[str, ComparisonResult | str] = {}
    with progress(MofNCompleteColumn(), TimeElapsedColumn()) as bar:
        task = bar.add_task("", total=None)
        for view in chosen:
            subject = "their state" if len(views) == 1 else view.name
            bar.update(task, description=f"nodes that have checksummed {subject}", completed=0)
            try:
                results[view.name] = await compare(
                    members.answering(),
                    timeout=timeout,
                    group=view.group,
                    on_progress=lambda done, total: bar.update(task, completed=done, total=total),
                )
            except (Unreachable, Unled, Refused) as error:
                if len(chosen) == 1 or isinstance(error, Forbidden):
                    raise
                results[view.name] = f"not compared: {error}"
    return results, len(views)


def _result_json(result: ComparisonResult) -> dict[str, object]:
    names = result.names
    return {
        "index": result.index,
        "same": [names[node] for node in result.same],
        "differences": [
            {
                "node": names[difference.node],
                "first": difference.first,
                "last": difference.last,
                "parts": difference.parts,
            }
            for difference in result.differences
        ],
        "missing": [names[node] for node in result.missing],
        "standbys": [names[node] for node in result.standbys],
        "fenced": result.fenced,
    }


add_connection_flags(command)
