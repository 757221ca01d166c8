"""`raftlog init`: bootstraps a cluster from waiting nodes."""

import click

from raftlog.admin import Operator
from raftlog.admin.bootstrap import BootstrapPlan, initialise, until_serving
from raftlog.cli.invocation import Invocation, json_option, nodes_argument, tls_options
from raftlog.cli.parameters import Seconds

_TIMEOUT = 30.0
"""Seconds to wait for all nodes to serve before the remaining nodes are reported."""


@click.command("init")
@nodes_argument("ADDR...", required=True)
@tls_options
@click.option(
    "--wait",
    type=Seconds(0, 3600),
    default=0.0,
    show_default=True,
    help="Seconds to keep retrying while nodes are unreachable.",
)
@json_option
@click.pass_obj
def command(invocation: Invocation, wait: float) -> None:
    """Form a cluster from the waiting nodes at ADDR... (list every node, as host:port).

    The command fails if a node already belongs to another cluster. If it stops halfway, fix the reported problem
    and run the same command again to continue. If the nodes already form one cluster, nothing changes and the exit
    code is 0.

    All nodes must respond, and each address may appear only once. A cluster of two nodes is allowed, but stops when
    either node fails. A member whose data directory was wiped has forgotten its votes, so this command rejects that
    node: use `raftlog member replace`.

    The command returns when every node is serving, or after 10 seconds with a list of the nodes that are not.
    """

    async def make_cluster(operator: Operator, addresses: list[str]) -> tuple[BootstrapPlan, tuple[str, ...]]:
        plan = await initialise(
            operator,
            addresses,
            wait=wait,
            on_wait=lambda why: click.echo(f"waiting: {why}", err=True),
        )
        return plan, await until_serving(operator, addresses, _TIMEOUT)

    plan, late = invocation.run(make_cluster)
    shown = [_describe_plan(plan)]
    if late:
        shown.append(
            f"not serving yet after {_TIMEOUT:g} s: {', '.join(late)}; check with `raftlog status "
            f"{invocation.nodes[0]}`"
        )
    invocation.report(_plan_json(plan) | {"not_serving": list(late)}, *shown)
    if len(plan.membership.voters) == 2 and not invocation.json:
        click.echo(
            "a cluster of two stops when either node fails: add a third with `raftlog member add`", err=True
        )


def _describe_plan(plan: BootstrapPlan) -> str:
    members = ", ".join(f"{voter.name} ({voter.client_address})" for voter in plan.membership.members)
    cluster = f"cluster {plan.cluster:016x} of {members}"
    if not plan.waiting:
        return f"{cluster} is initialised already; nothing was changed"
    if plan.done:
        return f"completed {cluster}: {', '.join(plan.waiting)} had been left out"
    return f"initialised {cluster}"


def _plan_json(plan: BootstrapPlan) -> dict[str, object]:
    return {
        "cluster": f"{plan.cluster:016x}",
        "initialised": list(plan.waiting),
        "already": list(plan.done),
        "voters": [
            {"id": f"{voter.id:016x}", "name": voter.name, "address": voter.client_address}
            for voter in plan.membership.members
        ],
    }
