"""The commands that manage connectors: `raftlog topics follow`, `fill`, `links` and `unlink`.

A connector, called a link in the code, runs in the cluster and copies data between a topic and another state
machine.

- `follow` copies a table's rows and changes, or a state machine's events, to a topic.
- `fill` writes a topic's records to a table.
- `links` lists the connectors with their lag and errors.
- `unlink` removes a connector, and keeps its topics and table.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, BinaryIO

import click
import msgspec

from raftlog import BlockingClient, CallFailed, Invocation
from raftlog.extend import NotText, RetentionLimit, Seconds, decode_text, printable
from statemachines.cli_arguments import table_lines
from statemachines.topics.errors import TopicsError
from statemachines.topics.link_state import KEEP_MS, EventsLink, FillLink, Link, LinkState, TableLink
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Part

_COLUMNS = ("connector", "from", "to", "state", "lag", "delivered", "rejected")
_NOT_RUN = (
    "no node has started the connector: connectors run on the leader of the topics, which needs --front-end"
)


def _link_options[F: Callable[..., Any]](function: F) -> F:
    name = click.option(
        "--name", help="Name of the connector.  [default: derived from its source and target]"
    )
    keep = click.option(
        "--keep",
        type=RetentionLimit(Seconds(0, 10**9, destructive=True)),
        default=KEEP_MS / 1000,
        help="How long the database retains delivered changes; must exceed a backup's duration.  [default: 1h]",
    )
    return name(keep(function))


@click.command()
@click.argument("source")
@click.option("--table", "tables", multiple=True, help="A table of the database; may be repeated.")
@click.option("--event", "events", multiple=True, help="Only events of this class; may be repeated.")
@click.option(
    "--topic", help="The target topic, created if missing.  [default: SOURCE.TABLE, or SOURCE.events]"
)
@click.option(
    "--partitions",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="Number of partitions, if the topic is created.",
)
@click.option("--schemas", is_flag=True, help="Add schemas to records, as Kafka Connect expects by default.")
@_link_options
@click.pass_obj
def follow(
    raftlog: Invocation,
    source: str,
    tables: tuple[str, ...],
    events: tuple[str, ...],
    topic: str | None,
    partitions: int,
    schemas: bool,
    name: str | None,
    keep: float,
) -> None:
    """Copy a table of the state machine SOURCE to a topic: first its rows, then every change.

    Without --table, copy the events of SOURCE. Each change arrives once and in order, in Debezium's format. The
    cluster keeps the connector running after this command returns, and repeating the command changes nothing.
    A sharded SOURCE gets one connector for each shard.

    A missing topic for a table is created with cleanup.policy=compact; create the topic first for other settings.
    You cannot delete a topic while a connector uses it. See `raftlog docs connectors`.
    """
    if tables and events:
        raise click.UsageError(
            "a connector copies either a table or events: pass --table or --event, not both"
        )
    if len(tables) > 1 and (topic or name):
        raise click.UsageError(
            "each table gets its own topic and connector: --topic and --name need a single --table"
        )
    source, links = source.lower(), list[Link]()
    option = schemas or msgspec.UNSET
    for table in tables:
        target = topic or f"{source}.{table}"
        links.append(
            TableLink(
                name=name or target,
                topic=target,
                machine=source,
                table=table,
                keep_ms=round(keep * 1000),
                schemas=option,
            )
        )
    if not tables:
        target = topic or f"{source}.events"
        links.append(
            EventsLink(name=name or target, topic=target, machine=source, events=events, schemas=option)
        )
    _add(raftlog, links, partitions)


@click.command()
@click.argument("database")
@click.option("--table", required=True, help="The table that gets the rows.")
@click.option("--topic", required=True, help="The topic with the records.")
@click.option("--create", is_flag=True, help="Create the table, and add columns, when a record needs them.")
@click.option("--schema", type=click.File("rb"), help="A JSON Schema that each row must fit.")
@click.option("--refused", help="The dead letter topic for rejected records.  [default: TOPIC.refused]")
@_link_options
@click.pass_obj
def fill(
    raftlog: Invocation,
    database: str,
    table: str,
    topic: str,
    create: bool,
    schema: BinaryIO | None,
    refused: str | None,
    name: str | None,
    keep: float,
) -> None:
    """Write the records of a topic to a table of the state machine DATABASE, each exactly once.

    A record is a JSON object or a change in Debezium's format. A tombstone (a key without a value) deletes its row.
    """
    database = database.lower()
    try:
        text = "" if schema is None else decode_text(schema.read()) or " "
    except NotText as error:
        raise raftlog.refuse(f"the schema: {error}; nothing was done") from error
    link = FillLink(
        name=name or "_".join(f"{topic}-to-{database}.{table}".split()),
        topic=topic,
        machine=database,
        table=table,
        refused=refused or f"{topic}.refused",
        schema=text,
        create=create,
        keep_ms=round(keep * 1000),
    )
    _add(raftlog, [link], 1)


@click.command("links")
@click.pass_obj
def list_links(raftlog: Invocation) -> None:
    """List the connectors between topics and other state machines, with their lag and errors.

    The state is new (no node has started the link), snapshot, running, waiting (for a leader) or failed. The lag
    counts the changes of the source database, the entries of the source's log, or the records of the source topic.
    The refused column counts the records that a table rejected, or the changes and events that were truncated.

    Every broker exports these figures as the metrics raftlog_link_lag, raftlog_link_delivered and
    raftlog_link_refused, with the label `link`. raftlog_link_stopped is 1 unless the state is snapshot or running.
    """
    with raftlog.connect(Topics) as client:
        _show(raftlog, client.call(Topics.links))


@click.command()
@click.argument("name")
@click.pass_obj
def unlink(raftlog: Invocation, name: str) -> None:
    """Remove the connector NAME.

    Its topics and table are kept. A new connector between them starts from the beginning.
    """
    with raftlog.connect(Topics) as client:
        if not client.call(Topics.remove_link, name):
            raise raftlog.refuse(f"there is no connector {name!r}: `raftlog topics links` lists them")
    raftlog.answer({"removed": name}, f"removed the connector {printable(name)}")


def _add(raftlog: Invocation, links: Sequence[Link], partitions: int) -> None:
    """Add connectors and wait for each to start. A new one that fails is removed, with a topic created for it."""
    with raftlog.connect(Topics) as client:
        states, wanted, shards = list[LinkState](), links[0], _count_shards(client, links[0])
        if isinstance(wanted, EventsLink) and shards > 1:
            links = _for_each_shard(raftlog, wanted, shards, client.call(Topics.links, wanted.topic))
        for link in links:
            is_new = _find(client, link) is None
            had_topic = bool(client.call(Topics.topics, [link.written]))
            try:
                client.call(Topics.add_link, link, partitions)
            except TopicsError as error:
                raise raftlog.refuse(f"{error.reason}{_added(states)}") from error
            state = _wait_for_start(client, link, raftlog.timeout)
            if state is None:
                raise raftlog.refuse(f"the connector {link.name} was removed just now{_added(states)}")
            if is_new and state.status.state == "failed" and not state.step:
                _roll_back(client, link, had_topic=had_topic)
                raise raftlog.refuse(f"{state.status.error}{_added(states)}")
            states.append(state)
        if shards > 1 and _count_shards(client, wanted) != shards:
            raise raftlog.refuse(
                f"{wanted.machine} was split meanwhile, so new connectors may miss keys: unlink them, and try again"
            )
        _show(raftlog, states)


def _count_shards(client: BlockingClient, link: Link) -> int:
    """Return the number of logs that have the events of a connector's source."""
    with suppress(CallFailed):  # the connector itself reports an unknown source
        if isinstance(link, EventsLink):
            return len(client.machine(link.machine).shards(Topics))  # a name overrides the class
    return 1


def _for_each_shard(
    raftlog: Invocation, link: EventsLink, shards: int, states: Sequence[LinkState]
) -> Sequence[Link]:
    """Return the connectors for a sharded source, given the existing connectors of their topic.

    A connector continues with the new shards after a split, so further connectors would copy each event twice.
    """

    def divided(count: int) -> list[EventsLink]:
        return [
            msgspec.structs.replace(
                link, name=f"{link.name}.{shard}-of-{count}", machine=f"{link.machine}.{shard}"
            )
            for shard in range(count)
        ]

    links = divided(shards)
    sources = {link.machine, *(each.machine for each in links)}
    existing = {state.link.name for state in states if state.link.machine in sources}
    if existing <= {each.name for each in links}:
        return links
    for earlier in ([link], *(divided(count) for count in range(2, shards + 1) if shards % count == 0)):
        if existing >= {each.name for each in earlier}:
            return earlier
    raise raftlog.refuse(
        f"the connector {min(existing)} already copies events of {link.machine} to {link.topic}: choose another "
        f"--topic, or follow single shards, such as {link.machine}.0; no connector was created"
    )


def _roll_back(client: BlockingClient, link: Link, *, had_topic: bool) -> None:
    client.call(Topics.remove_link, link.name, link.written)
    if not had_topic:
        with suppress(TopicsError):  # another link may use the topic by now
            (read,) = client.call(Topics.read, [Part(link.written, 0, 0, 0)], 0)
            if read.end == 0:
                client.call(Topics.delete, link.written)


def _added(states: Sequence[LinkState]) -> str:
    return (
        f"; only these were created: {', '.join(state.link.name for state in states)}"
        if states
        else "; no connector was created"
    )


def _find(client: BlockingClient, link: Link) -> LinkState | None:
    return next(
        (state for state in client.call(Topics.links, link.topic) if state.link.name == link.name), None
    )


def _wait_for_start(client: BlockingClient, link: Link, seconds: float) -> LinkState | None:
    end = time.monotonic() + seconds
    while (
        (state := _find(client, link)) and state.status.state in ("new", "waiting") and time.monotonic() < end
    ):
        time.sleep(0.1)
    return state


def _show(raftlog: Invocation, states: Sequence[LinkState]) -> None:
    described = [_describe(state) for state in states]
    lines = table_lines([_COLUMNS, *(_row(state) for state in states)])
    for description in described:
        lines += (
            printable(f"{description['name']}: {description[kind]}")
            for kind in ("error", "warning")
            if description[kind]
        )
    raftlog.answer(described, "\n".join(lines) if states else "there are no connectors")


def _describe(state: LinkState) -> dict[str, Any]:
    status = msgspec.structs.asdict(state.status)
    link: dict[str, Any] = msgspec.to_builtins(state.link)
    if "refused" in link:
        link["refused_topic"] = link.pop("refused")
    return link | status | ({"error": _NOT_RUN} if state.status.state == "new" else {})


def _row(state: LinkState) -> tuple[str, ...]:
    link, status = state.link, state.status
    other_end = (
        f"events of {link.machine}"
        if isinstance(link, EventsLink)
        else f"table {link.table} of {link.machine}"
    )
    ends = (f"topic {link.topic}", other_end)[:: 1 if isinstance(link, FillLink) else -1]
    counts = (f"{count:,}" for count in (status.lag, status.delivered, status.refused))
    return (*map(printable, (link.name, *ends)), status.state, *counts)
