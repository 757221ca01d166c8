"""The `raftlog topics` command, which runs a local cluster for Kafka clients, and its `transactions` subcommand.

The subcommands that manage links are in `links.cli`.
"""

import os
import time
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from raftlog import Invocation, printable
from statemachines.topics.errors import TopicsError
from statemachines.topics.links.cli import fill, follow, list_links, unlink
from statemachines.topics.machine import Topics
from statemachines.topics.settings import PARTITIONS_VARIABLE
from statemachines.topics.transactions import Transaction

MACHINE = "statemachines.topics:Topics"


@click.group(invoke_without_command=True, subcommand_metavar="[COMMAND]")
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="Where the nodes keep their data; the same directory starts the same cluster again.",
)
@click.option(
    "--nodes",
    type=click.IntRange(1, 9),
    help="Number of nodes; an existing cluster is resized.  [default: 3, or what the directory has]",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65_527),
    default=9092,
    show_default=True,
    help="Kafka port of the first node; the other nodes use the following ports.",
)
@click.option(
    "--partitions",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="Number of partitions of an auto-created topic.",
)
@click.option("--machine", "name", metavar="NAME", help="Name of the state machine.  [default: topics]")
@click.pass_context
def topics(
    context: click.Context,
    directory: Path | None,
    nodes: int | None,
    port: int,
    partitions: int,
    name: str | None,
) -> None:
    """Run a local cluster for Apache Kafka clients until Ctrl-C.

    This is `raftlog cluster` with the topics state machine and its Kafka port. With a COMMAND, nothing is started:
    the commands connect the topics of a running cluster to tables and events, or show open transactions.
    """
    if context.invoked_subcommand is not None:
        if any(context.get_parameter_source(name) is not ParameterSource.DEFAULT for name in context.params):
            raise click.UsageError(
                f"write the flags after the command: raftlog topics {context.invoked_subcommand} ..."
            )
        return
    if directory is None:
        raise click.UsageError("Missing option '--dir'.")
    os.environ[PARTITIONS_VARIABLE] = str(partitions)  # the nodes inherit it
    raftlog = context.find_root().command
    assert isinstance(raftlog, click.Group), "`topics` must run as a subcommand of `raftlog`"
    cluster = raftlog.get_command(context, "cluster")
    assert cluster is not None, "`raftlog` must have the subcommand `cluster`"
    machine = f"{name}={MACHINE}" if name else MACHINE
    context.invoke(cluster, directory=directory, nodes=nodes, machine=(machine,), front_end_port=port)


@click.command()
@click.option("--abort", "id", metavar="ID", help="Abort the open transaction of this transactional id.")
@click.pass_obj
def transactions(raftlog: Invocation, id: str | None) -> None:
    """List the open transactions, oldest first. They block consumers that use read_committed."""
    with raftlog.connect(Topics) as client:
        open_transactions = client.call(Topics.transactions, None if id is None else [id], only_open=True)
        if id is None:
            described = [_describe(transaction) for transaction in open_transactions]
            raftlog.answer(described, "\n".join(map(_line, described)) or "no transaction is open")
            return
        if not open_transactions:
            raise raftlog.refuse(
                f"{id!r} has no open transaction: `raftlog topics transactions` lists the open ones"
            )
        try:
            client.call(Topics.abort_transaction, id, open_transactions[0].count)
        except TopicsError as error:
            raise raftlog.refuse(error.reason) from None
    raftlog.answer({"id": id, "aborted": True}, f"aborted the transaction of {id!r}")


def _describe(transaction: Transaction) -> dict[str, Any]:
    return {
        "id": transaction.id,
        "open_seconds": round(max(time.time() - transaction.changed / 1e6, 0), 1),
        "timeout_seconds": transaction.timeout_ms / 1000,
        "partitions": transaction.partitions,
        "groups": list(transaction.offsets),
    }


def _line(transaction: dict[str, Any]) -> str:
    parts = [f"{topic} {sorted(numbers)}" for topic, numbers in transaction["partitions"].items()]
    parts += (f"offsets of {group}" for group in transaction["groups"])
    age = f"open for {transaction['open_seconds']:.0f} s of {transaction['timeout_seconds']:.0f} s"
    return printable(f"{transaction['id']}: {age}; {', '.join(parts)}")


for _command in (follow, fill, list_links, unlink, transactions):
    topics.add_command(_command)
