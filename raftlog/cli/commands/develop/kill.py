"""`raftlog kill`: kills a node of a local `raftlog cluster`, to demonstrate failover."""

import asyncio
import signal
import time
from pathlib import Path

import click

from raftlog.admin import Operator, StatusReply
from raftlog.admin.reports.group_view import group_views, select_groups
from raftlog.admin.reports.status import NodeStatuses, cluster_problem
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.local_nodes import LocalNodes, directory_option
from raftlog.cli.terminal import spinner
from raftlog.core.topology import GroupRole


@click.command("kill")
@click.argument("node", default="leader")
@directory_option
@click.option(
    "--machine", metavar="NAME", help="Kill the leader of this state machine or shard.  [default: the first]"
)
@json_option
@click.pass_obj
def command(invocation: Invocation, node: str, directory: Path, machine: str | None) -> None:
    """Kill NODE (n1, n2, ...; by default the leader) with SIGKILL, and wait until the cluster is serving again.

    `raftlog cluster` restarts the node, which then catches up.
    """
    asyncio.run(_kill(invocation, node.lower(), directory, machine))


async def _kill(invocation: Invocation, name: str, directory: Path, machine: str | None) -> None:
    async with Operator(tls=False) as operator:
        nodes = LocalNodes(directory, operator)
        answers = await nodes.statuses()
        if (problem := cluster_problem(answers)) is not None:
            raise CommandFailed(f"{problem}: nothing was done")
        running = {answer.name: answer for answer in answers.values() if isinstance(answer, StatusReply)}
        leader = _leader(answers, machine)
        if (victim := leader if name == "leader" else running.get(name)) is None:
            raise CommandFailed(f"there is no running node {name}; running nodes: {', '.join(running)}")
        nodes.send_signal(victim, signal.SIGKILL)
        began = time.monotonic()

        def serves(now: NodeStatuses) -> bool:
            leaders = [view.leader for view in group_views(now.values())]
            return cluster_problem(now) is None and all(
                leader and leader.node.boot != victim.boot for leader in leaders
            )

        with spinner("waiting for a leader"):
            leader = _leader(await nodes.wait_until(victim, serves), machine)
    assert leader is not None, "the wait ends only when every state machine has a leader"
    seconds = time.monotonic() - began
    invocation.report(
        {"killed": victim.name, "pid": victim.pid, "leader": leader.name, "seconds": seconds},
        f"killed {victim.name}; {leader.name} leads after {seconds:.1f} s",
    )


def _leader(answers: NodeStatuses, machine: str | None) -> StatusReply | None:
    first, *others = select_groups(group_views(answers.values()), machine)
    if machine and others and first.place.role is not GroupRole.HOME:
        raise click.UsageError(
            f"each shard of {machine} has its own leader: name one, as in --machine {first.name}"
        )
    leader = first.leader
    return None if leader is None else leader.node
