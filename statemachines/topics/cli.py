"""The `raftlog topics` command, which runs a local cluster for Kafka clients, and its subcommands.

`list` and `transactions` are here. The subcommands that manage links are in `links.cli`, and `spread` is in
`spread.cli`.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from raftlog import BlockingClient, CallError, Invocation
from raftlog.extend import format_duration, format_size, printable
from statemachines.cli_arguments import table_lines
from statemachines.topics.errors import TopicsError
from statemachines.topics.links.cli import fill, follow, list_links, unlink
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Part, PartitionView, TopicView
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.settings import DEFAULTS, PARTITIONS_VARIABLE, split_list
from statemachines.topics.spread.cli import spread
from statemachines.topics.transactions import TopicPartition, Transaction

MACHINE = "statemachines.topics:Topics"
_PARTITIONS_PER_READ = 2000
"""The number of partitions whose offsets fit into one query, even with the longest topic names."""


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
    the commands list or spread the topics of a running cluster, connect them to tables and events, or show open
    transactions.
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


@click.command("list")
@click.option("--partitions", is_flag=True, help="List each partition with its group, leader and nodes.")
@click.pass_obj
def list_topics(raftlog: Invocation, partitions: bool) -> None:
    """List the topics with their partitions, records, size and retention.

    Records are counted by their offsets, so the count includes transaction markers and records that compaction has
    removed. The size is that of one replica. Figures that depend on a record group which does not respond are
    `unknown`, or null in JSON. Partitions have no metrics of their own, so use --partitions to see their sizes.

    To find records by the text of their keys or values, open the topic in the console. That search is case-sensitive,
    returns only committed records, and scans up to 50 matches or 32 MiB per request.
    """
    with raftlog.connect(Topics) as client:
        views = sorted(client.call(Topics.topics), key=lambda view: view.name)
        stored = _home_partitions(client, views) | _spread_partitions(raftlog, client, views)
        home = raftlog.machine_name(client, Topics) if partitions else ""
    if partitions:
        locations = raftlog.group_locations()
        described = [
            _describe_partition(view, at, stored.get((view.name, at)), home, locations)
            for view in views
            for at in range(view.partitions)
        ]
        rows = [
            ("topic", "partition", "records", "size", "group", "leader", "nodes"),
            *map(_partition_row, described),
        ]
    else:
        described = [_describe_topic(view, stored) for view in views]
        rows = [("name", "partitions", "records", "size", "retention"), *map(_topic_row, described)]
    raftlog.answer(described, "\n".join(table_lines(rows)) if views else "there are no topics")


def _home_partitions(client: BlockingClient, views: list[TopicView]) -> dict[TopicPartition, PartitionView]:
    parts = [Part(view.name, at, -1, 0) for view in views if not view.logs for at in range(view.partitions)]
    reads = []
    for first in range(0, len(parts), _PARTITIONS_PER_READ):
        reads += client.call(Topics.read, parts[first : first + _PARTITIONS_PER_READ], 0)
    return PartitionView.of_reads(parts, reads, client.call(Topics.sizes))


def _spread_partitions(
    raftlog: Invocation, client: BlockingClient, views: list[TopicView]
) -> dict[TopicPartition, PartitionView]:
    """Ask all record groups concurrently, and print a warning for each group that does not respond."""
    if not (logs := sorted({log for view in views for log in view.logs})):
        return {}
    if raftlog.past is not None:
        advice = "query a record group, as in `--machine topics.1 call partition_views`"
        click.echo(f"warning: the records of spread topics are not counted in an archive: {advice}", err=True)
        return {}
    home, stored = raftlog.machine_name(client, Topics), dict[TopicPartition, PartitionView]()
    with ThreadPoolExecutor(len(logs)) as threads:
        calls = threads.map(lambda log: _ask_record_group(client, f"{home}.{log}"), logs)
        for result in calls:
            stored.update(((view.topic, view.partition), view) for view in result)
    return stored


def _ask_record_group(client: BlockingClient, name: str) -> list[PartitionView]:
    try:
        return client.machine(name).call(RecordGroup.partition_views)
    except CallError as error:
        warning = f"warning: the partitions in {name} are unavailable (see `raftlog status`): {error.refusal.reason}"
        click.echo(printable(warning), err=True)
        return []


def _describe_partition(
    topic: TopicView,
    number: int,
    stored: PartitionView | None,
    home: str,
    locations: dict[str, tuple[str | None, list[str]]],
) -> dict[str, Any]:
    group = f"{home}.{topic.logs[number]}" if topic.logs else home
    leader, nodes = locations.get(group, (None, None))
    return {
        "topic": topic.name,
        "partition": number,
        **_totals([stored]),
        "group": group,
        "leader": leader,
        "nodes": nodes,
    }


def _partition_row(partition: dict[str, Any]) -> tuple[str, ...]:
    nodes = partition["nodes"]
    location = (partition["leader"] or "none", " ".join(nodes)) if nodes else ("unknown", "unknown")
    return (
        partition["topic"],
        str(partition["partition"]),
        *_total_cells(partition),
        partition["group"],
        *map(printable, location),
    )


def _totals(partitions: list[PartitionView | None]) -> dict[str, int | None]:
    """Return the records and bytes of some partitions. Both are None if any partition is unavailable."""
    known = list(filter(None, partitions))
    if len(known) < len(partitions):
        return {"records": None, "bytes": None}
    return {
        "records": sum(view.end - view.start for view in known),
        "bytes": sum(view.size for view in known),
    }


def _total_cells(totals: dict[str, Any]) -> tuple[str, str]:
    if totals["records"] is None:
        return "unknown", "unknown"
    return f"{totals['records']:,}", format_size(totals["bytes"])


def _describe_topic(view: TopicView, stored: dict[TopicPartition, PartitionView]) -> dict[str, Any]:
    """Return a topic's JSON form. A retention limit is None if it is unset, or if the cleanup policy ignores it."""
    settings = {**DEFAULTS, **view.settings}
    policy = split_list(settings["cleanup.policy"])
    age, max_size = (
        int(settings[name]) if "delete" in policy else -1 for name in ("retention.ms", "retention.bytes")
    )
    return {
        "name": view.name,
        "partitions": view.partitions,
        **_totals([stored.get((view.name, at)) for at in range(view.partitions)]),
        "spread": bool(view.logs),
        "retention_ms": age if age >= 0 else None,
        "retention_bytes": max_size if max_size >= 0 else None,
        "compacted": "compact" in policy,
    }


def _topic_row(topic: dict[str, Any]) -> tuple[str, ...]:
    retention = ["compacted"] if topic["compacted"] else []
    if topic["retention_ms"] is not None:
        retention.append(format_duration(topic["retention_ms"] / 1000))
    if topic["retention_bytes"] is not None:
        retention.append(f"{format_size(topic['retention_bytes'])} per partition")
    counts = f"{topic['partitions']:,}", *_total_cells(topic)
    return topic["name"], *counts, ", ".join(retention) or "forever"


@click.command()
@click.option("--abort", "id", metavar="ID", help="Abort the open transaction of this transactional id.")
@click.pass_obj
def transactions(raftlog: Invocation, id: str | None) -> None:
    """List the open transactions, oldest first. They block consumers that use read_committed.

    On spread topics, an ended transaction blocks them until its record groups have followed. A warning names each
    record group with undelivered instructions.

    A transaction that has been open for 10 seconds also appears in `raftlog status`, and in the metric
    raftlog_open_transaction_seconds.
    """
    with raftlog.connect(Topics) as client:
        open_transactions = client.call(Topics.transactions, None if id is None else [id], only_open=True)
        if id is None:
            described = [_describe(transaction) for transaction in open_transactions]
            raftlog.answer(described, "\n".join(map(_line, described)) or "no transaction is open")
            _warn_of_undelivered(raftlog, client)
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


def _warn_of_undelivered(raftlog: Invocation, client: BlockingClient) -> None:
    if raftlog.past is not None:
        return
    home = raftlog.machine_name(client, Topics)
    views = client.call(Topics.record_groups)
    if late := [f"{home}.{log} ({view.pending:,})" for log, view in views.items() if view.pending]:
        click.echo(
            f"warning: undelivered instructions wait for {', '.join(late)}, so ended transactions may still block "
            "readers there. Up to a second is normal: `raftlog status` shows the age",
            err=True,
        )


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


for _command in (list_topics, follow, fill, list_links, unlink, transactions, spread):
    topics.add_command(_command)
