"""`raftlog cluster`: starts several nodes on this machine, initialises them once, and keeps them running."""

import asyncio
import shlex
import signal
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import click
from rich.text import Text

from raftlog.admin import Operator
from raftlog.cli.commands.status import as_document, as_table
from raftlog.cli.exits import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.machine import MACHINES_HELP, find_machines
from raftlog.cli.output import typed_command
from raftlog.cli.parameters import DIRECTORY, ELECTION_TIMEOUT, HEARTBEAT
from raftlog.cli.terminal import busy, remark
from raftlog.cluster import ClusterFailed, LocalCluster
from raftlog.operations.groups import GroupView, group_views
from raftlog.operations.status import settled_status

_EXAMPLES = {
    "KeyValue": ("kv put greeting hello {flags}", "kv get greeting {flags}"),
    "Sql": ('sql "select 1 + 1" {flags}',),
    "Locks": ("lock reports {flags} -- date",),
}
"""Commands that call a machine, by the name of its class."""


@click.command("cluster")
@click.option(
    "--nodes",
    type=click.IntRange(1, 9),
    help="How many; a cluster that has more or fewer is changed.  [default: 3, or what the directory has]",
)
@click.option(
    "--dir",
    "directory",
    type=DIRECTORY,
    required=True,
    help="Where the nodes keep their data; the same directory starts the same cluster again.",
)
@click.option("--machine", multiple=True, help=f"{MACHINES_HELP}  [default: the key-value store]")
@click.option("--election-timeout", type=ELECTION_TIMEOUT, help="Milliseconds; see `raftlog serve`.")
@click.option("--heartbeat", type=HEARTBEAT, help="Milliseconds; see `raftlog serve`.")
@click.option(
    "--front-end-port",
    type=click.IntRange(1, 65_527),
    help="Where clients of the machine's front end reach the first node; the others have the ports after it.",
)
@click.option(
    "--http-port",
    type=click.IntRange(0, 65_527),
    default=0,
    help="The same for the console and the HTTP API, on loopback.  [default: free ports]",
)
@json_option
@click.pass_obj
def command(
    invocation: Invocation,
    nodes: int | None,
    directory: Path,
    machine: tuple[str, ...],
    election_timeout: int | None,
    heartbeat: int | None,
    front_end_port: int | None,
    http_port: int,
) -> None:
    """Run several nodes on this machine until Ctrl-C; one that ends by itself is started again.

    With --json, the nodes are printed as one document as soon as they serve.
    """
    find_machines(machine)  # as the nodes do
    flags: list[str] = []
    for flag, value in (("--election-timeout", election_timeout), ("--heartbeat", heartbeat)):
        if value is not None:
            flags += [flag, str(value)]
    cluster = LocalCluster(
        directory,
        nodes=nodes,
        machine=machine,
        flags=flags,
        front_end_port=front_end_port,
        http_port=http_port,
        supervised=True,
        on_event=remark,
    )
    try:
        asyncio.run(_run(cluster, invocation))
    except* ClusterFailed as failed:
        raise CommandFailed(str(failed.exceptions[0])) from failed


async def _run(cluster: LocalCluster, invocation: Invocation) -> None:
    stop = asyncio.Event()
    async with AsyncExitStack() as stack:
        with busy("starting the nodes"):
            await stack.enter_async_context(cluster)
            await until_serving(cluster)
            async with Operator() as operator:
                answers = await settled_status(operator, list(cluster.addresses))
        invocation.report(
            {"dir": str(cluster.directory), **as_document(answers)},
            as_table(answers),
            Text(commands_to_try(cluster, group_views(answers.values())), style="dim"),
        )
        # Not earlier: until now a Ctrl-C gives up the start.
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        await stop.wait()
        remark("stopping")


async def until_serving(cluster: LocalCluster) -> None:
    """However long that takes: nodes read a state of gigabytes first. A Ctrl-C gives it up."""
    while True:
        try:
            return await cluster.until_serving()
        except ClusterFailed as failed:  # one that ended is started again
            remark(f"{failed}; waiting on")


def commands_to_try(cluster: LocalCluster, machines: Sequence[GroupView]) -> str:
    """Commands that a user can try in another terminal."""
    program = typed_command()
    where = f"--dir {shlex.quote(str(cluster.directory))}"
    calls = "".join(f"  {program} {example}\n" for example in _examples(machines, where))
    if any(each.machine not in _EXAMPLES for each in machines):
        calls += f"  raftlog.Client({list(cluster.addresses)})    # in Python\n"
    if cluster.front_ends:
        calls += f"  {','.join(cluster.front_ends)}    # for clients of its front end\n"
    return (
        f"\nThe console, on any node: {'  '.join(cluster.urls[node] for node in cluster.members)}\n"
        "The cluster runs until Ctrl-C. To play with it, from another terminal:\n"
        f"  {program} status {where} --watch\n"
        f"{calls}"
        f"  {program} kill leader {where}    # it is started again, and catches up\n"
        f"What the nodes say is in {cluster.directory}/*.log"
    )


def _examples(machines: Sequence[GroupView], where: str) -> Iterator[str]:
    """For the first machine of each class that has a command."""
    for kind, examples in _EXAMPLES.items():
        if names := [each.name for each in machines if each.machine == kind]:
            flags = where if len(names) == 1 else f"--machine {names[0]} {where}"
            yield from (example.format(flags=flags) for example in examples)
    if len(machines) > 1:
        yield f"machine list {where}"
