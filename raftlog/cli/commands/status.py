"""`raftlog status`: shows the role, term and log of every node, as a table or as JSON."""

import asyncio
import contextlib
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from raftlog.admin import Forbidden, Operator, StatusReply, Unreachable
from raftlog.admin.bootstrap import awaits_restart
from raftlog.admin.node_process import NodeProcess
from raftlog.admin.reports.deployments import describe_codes, has_only_standbys, known_codes
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.outages import describe_tolerance, unreachable_members
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import (
    NodeStatuses,
    cluster_figures,
    cluster_problem,
    cluster_statuses,
    cluster_warnings,
    known_placement,
    machine_values,
    member_addresses,
    node_values,
)
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, json_option, node_arguments, tls_options
from raftlog.cli.parameters import TIMEOUT
from raftlog.cli.terminal import output_console, print_note
from raftlog.client.cluster_file import FILE, ClusterFile
from raftlog.util.text import printable
from raftlog.util.waiting import WaitReporter

_REFRESH_SECONDS = 0.5
_POLL_SECONDS = 0.1
_COLUMNS = (
    "node",
    "id",
    "role",
    "term",
    "leader",
    "committed",
    "applied",
    "last",
    "durable",
    "lag",
    "level",
    "pid",
    "address",
)
_IF_UNREACHABLE = (
    ". Start it again. If it has ended by itself, its log says why. "
    "If its host is lost, see `raftlog docs membership`"
)
_IF_TLS_FAILS = ". If the cluster uses TLS, check RAFTLOG_TLS_CA, RAFTLOG_TLS_CERT and RAFTLOG_TLS_KEY"
_GRPC_TIMEOUTS = ("timed out", "Deadline Exceeded", "handshaker shutdown")
_NODE_COLUMNS = ("node", "id", "role", "leads", "lag", "level", "pid", "address")
"""The columns of the node table in a cluster with several state machines."""
_MACHINE_COLUMNS = ("machine", "group", "class", "leader", "preferred", "term", "committed")
_NUMERIC_COLUMNS = (
    "group",
    "leads",
    "term",
    "committed",
    "applied",
    "last",
    "durable",
    "lag",
    "level",
    "pid",
)


@click.command("status")
@node_arguments
@tls_options
@click.option("--watch", is_flag=True, help="Refresh the status until Ctrl-C.")
@click.option(
    "--wait",
    type=TIMEOUT,
    metavar="SECONDS",
    help="Wait up to this long for the cluster to become healthy; useful in startup scripts.",
)
@json_option
@click.pass_obj
def command(invocation: Invocation, watch: bool, wait: float | None) -> None:
    """Show the nodes at ADDR... and all members they know.

    The default is RAFTLOG_NODES, the project's cluster, or 127.0.0.1:7001.

    Exit code 0: a majority responds, and each state machine has a leader, equal replicas and a node that runs its
    code; 1: the cluster is unhealthy, or a copy of a node is running; 4: no node responds. `raftlog docs cli#status`
    explains the columns.

    With --json, each node has `impairments` (its problems), `conditions` (with their names and groups), `start` (its
    progress while it starts) and `runtime` (its versions of Python, SQLite and time-zone data, which should be equal on
    all nodes). With several state machines there are also `machines`, and `groups` in each node; a node's own role,
    term and indexes are those of the first state machine. Further fields are:

    \b
    - `spare_voters`: how many nodes may still fail, or null without a majority.
    - `may_stop`: the answer of `raftlog may-stop` for each node.
    - `code`: the code in force of your classes, and the nodes with other code.
    - `tables`: the rows and bytes of each table, by state machine or shard.
    - `handlers`: the output of `raftlog handlers list`.
    - `placement`: the output of `raftlog placement`, if anything is placed.
    - `splits`: the progress of running splits.
    - `record_groups`: the state of the groups that store spread topics.

    The role `starting` means that a node is still reading its log, which can take minutes. With several state
    machines, a second table shows the leader and lag of each: `preferred` is the node that normally leads, and
    `absent` marks a node that does not run the state machine.
    """
    deadline, directory = time.monotonic() + (wait or 0.0), invocation.local_directory()
    while directory is not None and not (directory / FILE).exists() and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)  # `raftlog cluster` has just been started
    if watch and invocation.json:
        raise click.UsageError("--watch cannot be combined with --json: poll with --json instead")
    if watch and wait:
        raise click.UsageError("--watch runs until Ctrl-C: leave out --wait")
    if watch:
        with contextlib.suppress(KeyboardInterrupt):
            invocation.run(_watch)
    else:
        _report(
            invocation,
            invocation.run(lambda operator, addresses: _until_healthy(operator, addresses, deadline)),
        )


def _report(invocation: Invocation, answers: NodeStatuses) -> None:
    problem, failed = cluster_problem(answers), None
    if problem is not None:
        silent = not any(isinstance(answer, StatusReply | Forbidden) for answer in answers.values())
        failed = CommandFailed(problem, Exit.UNREACHABLE if silent else Exit.FAILED)
    redundancy = Redundancy(answers)
    value = {
        "healthy": problem is None,
        "verdict": problem,
        "spare_voters": redundancy.spare,
        "may_stop": redundancy.verdicts_by_name(),
        **as_document(answers),
    }
    invocation.report(
        value, as_table(answers), *_last_errors(invocation.local_directory(), answers), failed=failed
    )


def _last_errors(directory: Path | None, answers: NodeStatuses) -> Iterator[Text]:
    """Yield the last logged error of each unreachable node of a local `raftlog cluster`."""
    cluster = None if directory is None else ClusterFile.read(directory)
    if directory is None or cluster is None:
        return
    for entry in cluster.nodes:
        error = NodeProcess(directory, entry).final_error()
        if error and isinstance(answers.get(entry.address), Unreachable):
            yield Text(printable(f"{entry.name} ended: {error}"))


async def _until_healthy(operator: Operator, addresses: list[str], deadline: float) -> NodeStatuses:
    """Poll all nodes until the cluster is healthy, access is denied or `deadline` passes; return their statuses."""
    waiting, restarting = WaitReporter(print_note), set[str]()
    while True:
        answers = await cluster_statuses(operator, addresses)
        if problem := cluster_problem(answers):
            waiting.report(problem)
        denied = any(isinstance(answer, Forbidden) for answer in answers.values())
        is_ready = all(figures.is_ready(row) for figures, rows in cluster_figures(answers) for row in rows)
        # A node does not respond during its restart.
        restarting = {
            address
            for address, answer in answers.items()
            if awaits_restart(answer) or (address in restarting and isinstance(answer, Exception))
        }
        is_ready &= not restarting
        if (
            denied
            or (is_ready and cluster_problem(answers) is None)
            or time.monotonic() + _REFRESH_SECONDS > deadline
        ):
            return answers
        await asyncio.sleep(_REFRESH_SECONDS)


async def _watch(operator: Operator, addresses: list[str]) -> None:
    with Live(console=output_console(), auto_refresh=False) as live:
        members: list[str] = []
        while True:
            answers = await cluster_statuses(operator, addresses, members)
            members = member_addresses(answers) or members
            live.update(as_table(answers), refresh=True)
            await asyncio.sleep(_REFRESH_SECONDS)


def as_document(answers: NodeStatuses) -> dict[str, object]:
    """Return the `--json` form of the status: nodes, state machines if there are several, and any archives."""
    machines = machine_values(answers)
    placement = known_placement(answers)
    further = {
        "machines": machines,
        "code": [code.as_json() for code in known_codes(group_views(answers.values()))],
        "placement": placement and placement.as_json(),
        **{figures.key: list(map(figures.as_json, rows)) for figures, rows in cluster_figures(answers)},
    }
    return {"nodes": list(node_values(answers)), **{name: rows for name, rows in further.items() if rows}}


def as_table(answers: NodeStatuses) -> RenderableType:
    """Render the status: a row per node, a row per state machine if there are several, then any problems."""
    nodes, machines = list(node_values(answers)), machine_values(answers)
    tables: list[RenderableType] = (
        [_table(_NODE_COLUMNS, map(_node_row, nodes)), Text(), _machine_table(machines)]
        if machines
        else [_table(_COLUMNS, nodes)]
    )
    moves = () if (placement := known_placement(answers)) is None else placement.progress()
    views = group_views(answers.values())
    lines = [
        *describe_codes(known_codes(views), len(views)),
        *_direct_links(nodes),
        *moves,
        *(line for figures, rows in cluster_figures(answers) for line in figures.describe(rows)),
        *_problems(answers),
    ]
    return Group(*tables, *(Text(printable(line)) for line in dict.fromkeys(lines)))


def _direct_links(nodes: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """Yield a line for each node that has a direct port or uses a peer's."""
    for node in nodes:
        if links := node.get("direct"):
            port = f"direct port {links['port']}" if links["port"] else "no direct port"
            peers = "".join(f"; to {name}: {transport}" for name, transport in links["peers"].items())
            yield f"{node['node']}: {port}; client connections: {links['clients']}{peers}"


def _problems(answers: NodeStatuses) -> Iterator[str]:
    """Yield the warnings, the members that are down or not ready, and which nodes may be stopped."""
    views = group_views(answers.values())
    down = unreachable_members(answers, views)
    others = {address: answer for address, answer in answers.items() if answer not in down.values()}
    is_tls = all(isinstance(answer, Unreachable) and "TLS" in answer.reason for answer in answers.values())
    yield from cluster_warnings(others, if_unreachable=_IF_TLS_FAILS if is_tls else _IF_UNREACHABLE)
    for name, error in down.items():
        if any(text in error.reason for text in _GRPC_TIMEOUTS):
            reason = "timed out. The node is paused or overloaded, or its host cannot be reached"
        else:
            reason = f"{error.reason}{_IF_UNREACHABLE}"
        yield f"{name} does not respond at {error.address}: {reason}"
    for node in others.values():
        if isinstance(node, StatusReply) and node.serving and node.why_not_ready:
            yield f"{node.name} is not ready: {node.why_not_ready.removesuffix(': see `raftlog status`')}"
    redundancy = Redundancy(answers, views)
    if down:
        yield describe_tolerance(redundancy.spare, views)
    # Without a node that runs the code in force, the remedy is a restart.
    if redundancy.groups and redundancy.groups[0].has_leader and not any(map(has_only_standbys, views)):
        yield str(redundancy.may_stop())


def _node_row(node: Mapping[str, Any]) -> Mapping[str, object]:
    """Return a node's table row, with its leaderships and lag summed over all groups."""
    if not (groups := node.get("groups")):
        return node
    return {
        **node,
        "role": "no member" if node["role"] == "no member" else "voter" if node["voter"] else "learner",
        "leads": sum(group["role"] == "leader" for group in groups),
        "lag": sum(group["lag"] for group in groups),
    }


def _machine_table(machines: Sequence[Mapping[str, Any]]) -> Table:
    """Build the table of state machines, with a lag column for each node, or with the nodes of placed groups."""
    rows = (
        {
            **machine,
            "machine": machine["name"],
            "class": _class_cell(machine),
            "leader": machine["leader"] or "none",
            "error": not machine["healthy"],
            **{f"lag {node}": lag for node, lag in machine["lag"].items()},
            **{f"lag {node}": "absent" for node in machine["absent"]},
            "lag": max(machine["lag"].values(), default=None),
            "nodes": " -> ".join(" ".join(machine[key]) for key in ("nodes", "moving_to") if machine.get(key))
            or "all",
        }
        for machine in machines
    )
    if any("nodes" in machine for machine in machines):
        return _table((*_MACHINE_COLUMNS, "lag", "nodes"), rows)
    return _table((*_MACHINE_COLUMNS, *(f"lag {node}" for node in machines[0]["lag"])), rows)


def _class_cell(machine: Mapping[str, Any]) -> object:
    if not machine.get("retired"):
        return machine["machine"]
    return "(old events)" if machine["group"] else "(list of groups)"


def _table(columns: Sequence[str], rows: Iterable[Mapping[str, object]]) -> Table:
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in columns:
        is_number = column.partition(" ")[0] in _NUMERIC_COLUMNS
        table.add_column(printable(column), justify="right" if is_number else "left", no_wrap=True)
    for row in rows:
        style = "red" if row["error"] else "bold" if row.get("role") == "leader" else ""
        cells = ["" if (value := row.get(column)) is None else printable(str(value)) for column in columns]
        table.add_row(*cells, style=style)
    return table
