"""`raftlog snapshot`: makes nodes take a snapshot now, and waits until it is durable."""

import asyncio
from collections.abc import AsyncIterator

import click
from rich.progress import DownloadColumn, Progress, TaskID, TimeElapsedColumn

from raftlog.admin import Forbidden, Operator, Refused, SnapshotProgress, Unreachable
from raftlog.admin.reports.group_view import group_views, machines_suffix, select_groups
from raftlog.admin.snapshots import NoSnapshot, take_snapshot
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, json_option, node_arguments, tls_options
from raftlog.cli.parameters import TIMEOUT
from raftlog.cli.terminal import progress
from raftlog.machine.routing.directory import NoSuchMachine

_Row = dict[str, object]


@click.command("snapshot")
@node_arguments
@tls_options
@click.option(
    "--patience",
    "stall_timeout",
    type=TIMEOUT,
    default=30.0,
    show_default=True,
    help="Give up on a node after this many seconds without progress.",
)
@click.option("--machine", metavar="NAME", help="Only this state machine or shard.  [default: each in turn]")
@json_option
@click.pass_obj
def command(invocation: Invocation, stall_timeout: float, machine: str | None) -> None:
    """Make each node at ADDR... take a snapshot now.

    The default is RAFTLOG_NODES, the project's cluster, or 127.0.0.1:7001.

    A node that has applied nothing since its last snapshot reports that snapshot, unless it cannot store or apply
    entries, as with a full disk. Exit code 0: every node has a snapshot.

    The command returns once the snapshots are durable. Each node handles its state machines one at a time, and
    continues if one of them fails. Of placed state machines and shards, a node handles only those that it stores.

    Nodes also take snapshots by themselves (`raftlog docs troubleshooting#snapshots`), and of your own classes when
    they stop cleanly. A node keeps its last two snapshots and the log between them, unless its disk is nearly full. If
    the newest is damaged, the node uses the older one, or else fetches the state from another node.
    """

    async def take_all(operator: Operator, addresses: list[str]) -> list[list[_Row | Exception]]:
        async def of_node(address: str) -> list[_Row | Exception]:
            answers: list[_Row | Exception] = []
            try:
                async for answer in _take_snapshots(operator, address, machine, stall_timeout, bar):
                    answers.append(answer)  # noqa: PERF401 - keep the rows that precede an error
            except (Unreachable, Refused, NoSuchMachine) as error:
                answers.append(error)
            return answers

        with progress(DownloadColumn(), TimeElapsedColumn()) as bar:
            return await asyncio.gather(*map(of_node, dict.fromkeys(addresses)))

    answers = [answer for of_node in invocation.run(take_all) for answer in of_node]
    taken = [answer for answer in answers if isinstance(answer, dict)]
    errors = [answer for answer in answers if isinstance(answer, Exception)]
    if not answers:
        errors.append(NoSnapshot(f"none of these nodes stores {machine}: `raftlog status` shows its nodes"))
    failed = None
    if errors:
        silent = not taken and all(isinstance(error, Unreachable) for error in errors)
        failed = CommandFailed(
            "; ".join(dict.fromkeys(map(str, errors))), Exit.UNREACHABLE if silent else Exit.FAILED
        )
    invocation.report(
        {"snapshots": taken, "failed": [str(error) for error in errors]},
        *(
            f"{row['node']}: {_row_label(row)} at {row['index']}@{row['term']}, {row['bytes']} bytes"
            for row in taken
        ),
        failed=failed,
    )


async def _has_moved_away(operator: Operator, address: str, group: int) -> bool:
    status = await operator.status(address)
    return any(view.group == group and not (view.replicas or view.absent) for view in group_views([status]))


def _row_label(row: _Row) -> object:
    return row.get("machine") or f"group {row['group']}"


async def _take_snapshots(
    operator: Operator, address: str, machine: str | None, stall_timeout: float, bar: Progress
) -> AsyncIterator[_Row | Exception]:
    """Snapshot each selected state machine of one node in turn, yielding a result row or an error for each."""
    status = await operator.status(address)
    if not status.groups:
        reason = "it still reads its log" if status.cluster_id else "it waits for `raftlog init`"
        raise Refused(f"{address} ({status.name}) has nothing to take a snapshot of: {reason}")
    views = group_views([status])
    for view in select_groups(views, machine):
        row: _Row = {"node": status.name, "address": address, "group": view.group}
        if len(views) > 1:
            row["machine"] = view.name
        if view.absent:
            yield NoSnapshot(
                f"{status.name} does not run the state machine {view.name}: see `raftlog status`"
            )
            continue
        # A replica that is still arriving may have no state yet.
        if view.listed.replicas and not (
            view.replicas and (view.newest.applied or status.node_id in view.listed.nodes)
        ):
            continue
        task = bar.add_task(f"{status.name}, {_row_label(row)}", total=None)

        def show(reply: SnapshotProgress, task: TaskID = task) -> None:
            bar.update(task, completed=reply.written)

        try:
            newest = await take_snapshot(
                operator, address, view.group, stall_timeout=stall_timeout, on_progress=show
            )
        except Forbidden:
            raise
        except (NoSnapshot, Refused) as error:
            if view.listed.replicas and await _has_moved_away(operator, address, view.group):
                continue
            yield NoSnapshot(f"{error}{machines_suffix([view.name], len(views))}")
        else:
            yield row | {
                "index": newest.index,
                "term": newest.term,
                "bytes": newest.size,
                "id": f"{newest.id:016x}",
            }
        finally:
            bar.remove_task(task)
