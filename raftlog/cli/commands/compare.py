"""`raftlog compare`: has all nodes compare their whole states."""

import click
from rich.progress import MofNCompleteColumn, TimeElapsedColumn

from raftlog.cli.exits import CommandFailed
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.parameters import TIMEOUT
from raftlog.cli.terminal import progress
from raftlog.operations.comparison import compare
from raftlog.operations.members import Members


@click.command("compare")
@click.option(
    "--patience",
    "timeout",
    type=TIMEOUT,
    default=60.0,
    show_default=True,
    help="Seconds after which nodes that have not answered are left out.",
)
@click.pass_obj
def command(invocation: Invocation, timeout: float) -> None:
    """Have all nodes compare their whole states, as they are after one entry of the log.

    They go on with their work meanwhile. A node whose state differs from that of a majority takes over the leader's.
    The command waits for that. Exit code 1: a state differed, or a node has not answered.
    """
    with progress(MofNCompleteColumn(), TimeElapsedColumn()) as bar:
        task = bar.add_task("nodes that have digested their state", total=None)
        result = invocation.run(
            lambda operator, addresses: compare(
                Members(operator, addresses),
                timeout=timeout,
                on_progress=lambda done, total: bar.update(task, completed=done, total=total),
            )
        )
    names = result.names
    value = {
        "index": result.index,
        "same": [names[node] for node in result.same],
        "differences": [
            {"node": names[each.node], "first": each.first, "last": each.last, "parts": each.parts}
            for each in result.differences
        ],
        "missing": [names[node] for node in result.missing],
        "fenced": result.fenced,
    }
    same, *problems = result.sentences()
    invocation.report(value, same, failed=CommandFailed("; ".join(problems)) if problems else None)


add_connection_flags(command)
