"""`raftlog topics`: starts a cluster on this machine to which clients of Apache Kafka connect, or defines links."""

import os
from pathlib import Path

import click
from click.core import ParameterSource

from statemachines.topics.links.cli import fill, follow, list_links, unlink
from statemachines.topics.settings import PARTITIONS_VARIABLE
from statemachines.topics.transactions_cli import transactions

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
    help="How many; a cluster that has more or fewer is changed.  [default: 3, or what the directory has]",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65_527),
    default=9092,
    show_default=True,
    help="Where clients reach the first node; the others have the ports after it.",
)
@click.option(
    "--partitions",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="Of a topic that is made because a client asked for it.",
)
@click.option("--machine", "name", metavar="NAME", help="What the machine is called.  [default: topics]")
@click.pass_context
def topics(
    context: click.Context,
    directory: Path | None,
    nodes: int | None,
    port: int,
    partitions: int,
    name: str | None,
) -> None:
    """Run a cluster of topics on this machine until Ctrl-C, for clients of Apache Kafka.

    The same as `raftlog cluster` with this machine and its front end. With a COMMAND it starts nothing, and
    links the topics of a running cluster to its tables and events, or shows their transactions.
    """
    if context.invoked_subcommand is not None:
        if any(context.get_parameter_source(each) is not ParameterSource.DEFAULT for each in context.params):
            raise click.UsageError(
                f"write the flags after the command: raftlog topics {context.invoked_subcommand} ..."
            )
        return
    if directory is None:
        raise click.UsageError("Missing option '--dir'.")
    os.environ[PARTITIONS_VARIABLE] = str(partitions)  # the nodes inherit it
    raftlog = context.find_root().command
    assert isinstance(raftlog, click.Group), "it is a command of `raftlog`"
    cluster = raftlog.get_command(context, "cluster")
    assert cluster is not None, "`raftlog` has it"
    machine = f"{name}={MACHINE}" if name else MACHINE
    context.invoke(cluster, directory=directory, nodes=nodes, machine=(machine,), front_end_port=port)


for _command in (follow, fill, list_links, unlink, transactions):
    topics.add_command(_command)
