"""`raftlog machine`: lists, adds, splits and removes the state machines of a running cluster."""

import sys
from dataclasses import asdict
from pkgutil import resolve_name

import click
from rich.table import Table
from rich.text import Text

from raftlog.admin.machines import MachineRow, add_machine, list_machines, remove_machine, wait_for_archives
from raftlog.admin.members import Members
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.plugins import add_on_commands
from raftlog.cli.terminal import print_note, spinner
from raftlog.core.group_list import MAX_SHARDS
from raftlog.core.topology import shard_name
from raftlog.machine.routing.naming import MachineFlag
from raftlog.util.text import printable

_COLUMNS = ("machine", "group", "class", "leader", "runs on")


@click.group("machine")
def command() -> None:
    """List, add, split and remove the state machines of a running cluster. Each has its own log and leader.

    A cluster can have 256 state machines; with hundreds, busy nodes can take minutes to elect all leaders. Leaders
    are spread over the voters with the highest priority. Limits such as --event-bytes apply to each state machine.
    Leaving out a --machine flag of `raftlog serve` removes nothing, and an old flag brings nothing back.

    HTTP, unary gRPC and `raftlog call` route a request without a state machine's name by its method, event type or
    path. The first state machine wins if it has that name, except that the newer names of a ready-made state machine,
    such as `increment`, yield to your own classes.

    Name the nodes with --node, --dir or RAFTLOG_NODES. One reachable node is enough.

    \b
    --machine, and the arguments that name a state machine, accept these names:
      carts       the whole state machine, with all shards that serve
      carts.3     one shard, or one attached group, such as a record group of topics
      carts~12.3  a new shard that has started while its split continues
      carts~4.3   a former shard: calls, `timers` and `handlers` go to its children,
                  and `snapshot`, `compare` and `transfer` act on its own log

    `kill`, `skip` and `placement move` need a single group. `machine split`, `machine remove`, `placement
    replicas`, `restore --shards` and `archive --leave-out` need a whole state machine.

    Attached groups move like shards, and have the roles of their owner, which stays on all nodes and cannot be
    split. With the owner's name, `compare`, `snapshot`, `transfer` and `machine remove` include them. They cannot
    be removed alone.
    """


@command.command("list")
@click.pass_obj
def list_(invocation: Invocation) -> None:
    """List the state machines and their leaders."""
    rows = invocation.run(lambda operator, addresses: list_machines(Members(operator, addresses)))
    table = Table(*_COLUMNS, box=None, pad_edge=False, header_style="bold")
    for row in rows:
        cells = (
            row.name,
            f"{row.group}-{row.group + row.shards - 1}" if row.shards else str(row.group),
            row.spec or row.machine,
            f"({row.shards} shards)" if row.shards else row.leader or "none",
            (f"{row.replicas} of " if row.replicas and row.shards else "") + ", ".join(row.runs_on),
        )
        table.add_row(*(Text(printable(cell)) for cell in cells))
    invocation.report(
        {"machines": list(map(_as_json, rows))},
        table,
        *(
            f"{row.name} is being split into {row.splitting_into} shards"
            for row in rows
            if row.splitting_into
        ),
        *(
            f"{row.name} has attached groups up to {shard_name(row.name, len(row.attached))}: see `raftlog status`"
            for row in rows
            if row.attached
        ),
    )


def _as_json(row: MachineRow) -> dict[str, object]:
    is_shown = {
        "shards": row.replicas,
        "replicas": row.replicas,
        "splitting_into": row.splitting_into,
        "attached": row.attached,
    }
    return {key: value for key, value in asdict(row).items() if is_shown.get(key, True)}


@command.command("add")
@click.argument("machine", metavar="[NAME=]MACHINE")
@click.option(
    "--shards",
    type=click.IntRange(1, MAX_SHARDS),
    help="Split the state machine into this many shards. `machine split` can multiply them later.",
)
@click.option(
    "--replicas",
    type=click.IntRange(1, 99),
    help="Store the state machine, or each shard, on this many nodes.  [default: all nodes, or 3 with --shards]",
)
@click.pass_obj
def add(invocation: Invocation, machine: str, shards: int | None, replicas: int | None) -> None:
    """Add a state machine: module:Class, or one of kv, locks, queue, sql, topics.

    Every node must be able to import the class, and must have the same code. The command waits until the state
    machine has a leader, and needs the admin role. Repeating the command changes nothing.

    A node that later cannot import the class still runs the other state machines, and retries every five seconds. No
    node needs a new flag. If the class moves, start each node with --machine NAME=module:Class after its first
    --machine.

    NAME defaults to the class name in lowercase. A name is a lowercase letter followed by up to 63 lowercase letters,
    digits, underscores and hyphens.

    Right after a cluster gets its second state machine, a newly elected leader may still route a request without a
    name to the first one. Name the state machine in requests that follow immediately.

    --shards rejects a class that has no `shard_by`, or that seems to have forgotten one: on a method that overrides
    a method with a key, or that takes a parameter with a key's name. With fewer nodes than replicas, the shards are
    short of replicas until more nodes join.
    """
    flag = MachineFlag.parse(machine)
    warnings: list[str] = []

    def warn(text: str) -> None:
        warnings.append(text)
        print_note(text)

    with spinner("adding the state machine"):
        added = invocation.run(
            lambda operator, addresses: add_machine(
                Members(operator, addresses),
                flag,
                timeout=invocation.timeout,
                on_warning=warn,
                shards=shards or 0,
                replicas=replicas or 0,
            )
        )
    value = {"name": added.name, "group": added.group, "machine": added.machine}
    if warnings:
        value["warnings"] = warnings
    if shards:
        invocation.report({**value, "shards": shards}, f"{added.name} runs, with {shards} shards")
    else:
        invocation.report(value, f"{added.name} runs, as group {added.group}")


@command.command("remove")
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def remove(invocation: Invocation, name: str, yes: bool) -> None:
    """Remove a state machine, and delete its state and log on all nodes.

    The cluster's first state machine cannot be removed. The command first waits for running archivers to catch up,
    and warns about what a lagging archive will miss.

    Requests in flight fail or have an unknown outcome. For up to an election timeout, a leader that is cut off may
    still serve lease reads. A state machine that is later added under the same name starts empty.
    """
    if not yes and (invocation.json or not sys.stdin.isatty()):
        raise click.UsageError(f"this deletes all data of {name!r} on all nodes: confirm it with --yes")
    warnings = invocation.run(
        lambda operator, addresses: wait_for_archives(
            Members(operator, addresses), name, timeout=invocation.timeout
        ),
        waiting=f"the leader or an archive has yet to confirm the last commands of {name}",
    )
    for warning in warnings:
        print_note(warning)
    if not yes:
        click.confirm(f"Delete all data of {name!r} on all nodes?", abort=True, err=True)
    group = invocation.run(
        lambda operator, addresses: remove_machine(
            Members(operator, addresses), name, timeout=invocation.timeout
        ),
        waiting="the leader has not confirmed the removal yet",
    )
    invocation.report(
        {"name": name, "group": group, **({"warnings": warnings} if warnings else {})}, f"{name} is removed"
    )


for _command in add_on_commands("machine ").values():
    command.add_command(resolve_name(_command))
add_connection_flags(command)
