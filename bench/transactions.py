"""`python -m bench.transactions`: run the same SQLAlchemy transactions on raftlog and on a replicated PostgreSQL."""

import pathlib
import statistics
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import NamedTuple

import click
import msgspec
from sqlalchemy import Engine, create_engine, make_url

from bench import transaction_load
from bench.harness.cluster import RaftlogNodes
from bench.harness.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import START_SECONDS, Child, ChildFailed
from bench.peers import postgres
from bench.transaction_load import Counts

_HERE = pathlib.Path(__file__).parent.parent
_PROCESSES = 4
"""The number of client processes among which concurrent callers are divided."""

LOADS: dict[str, tuple[int, Callable[[Engine, int], None]]] = {
    "one write": (1, transaction_load.write),
    "20 selects": (1, transaction_load.select_twenty),
    "insert": (64, transaction_load.insert),
    "ORM add and commit": (64, transaction_load.add_object),
    "three reads, two writes": (64, transaction_load.read_and_write),
    "one contended row": (64, transaction_load.write_one_row),
    "1 % broken keys": (64, transaction_load.break_some_keys),
}
"""The workloads by label: the number of concurrent callers, and the transaction that each repeats."""
DATABASES = ("postgres", "raftlog", "direct")


class Row(msgspec.Struct, frozen=True):
    """The results of one workload on one database, as medians of the rounds."""

    load: str
    database: str
    rate: float
    """Transactions per second."""
    ratio: float
    """The rate divided by the first database's rate in the same round."""
    p50_ms: float
    longest_ms: float
    refused: int
    """Number of transactions rejected because of a conflict, in all rounds."""


class Target(NamedTuple):
    """A running database and its client processes."""

    name: str
    engine: Engine
    clients: Sequence[Child]


def measure(target: Target, load: str, seconds: float) -> Counts:
    """Run the workload named `load` once, on new tables."""
    callers, work = LOADS[load]
    transaction_load.create_tables(target.engine, deferred_key=work is transaction_load.break_some_keys)
    clients = target.clients[:callers]
    threads = callers // len(clients)
    for number, client in enumerate(clients):
        client.write_line(f"{work.__name__} {1 + number * threads} {threads} {seconds}")
    for client in clients:
        client.expect("ready")
    for client in clients:
        client.write_line("")
    total = Counts()
    for client in clients:
        counts = msgspec.json.decode(client.expect("measured", START_SECONDS + seconds), type=Counts)
        total.latencies += counts.latencies
        total.conflicts += counts.conflicts
    if not total.latencies:
        raise ChildFailed(f"{target.name} ended no transaction in {seconds:g} s: increase --seconds")
    return total


def compare(targets: Sequence[Target], load: str, rounds: int, seconds: float) -> list[Row]:
    """Run a workload on the databases in alternating rounds, and return one row per database."""
    measured = [[measure(target, load, seconds) for target in targets] for _ in range(rounds)]
    rows = []
    for at, target in enumerate(targets):
        latencies = [latency for counts in measured for latency in counts[at].latencies]
        rows.append(
            Row(
                load,
                target.name,
                rate=statistics.median(len(counts[at].latencies) / seconds for counts in measured),
                ratio=statistics.median(
                    len(counts[at].latencies) / len(counts[0].latencies) for counts in measured
                ),
                p50_ms=statistics.median(latencies) * 1000,
                longest_ms=max(latencies) * 1000,
                refused=sum(len(counts[at].conflicts) for counts in measured),
            )
        )
    return rows


def start(stack: ExitStack, name: str, place: pathlib.Path | None, source: pathlib.Path = _HERE) -> Target:
    """Start a database and its clients with the code of `source`. If `name` is a URL, start only the clients."""
    directory = stack.enter_context(scratch_directory(place))
    if "://" in name:
        url, name = name, make_url(name).get_backend_name()
    elif name == "postgres":
        url = stack.enter_context(postgres.replicated_postgres(directory))
    else:
        flags = ["--machine", "statemachines.sql:Sql", *(["--direct-port", "0"] if name == "direct" else [])]
        nodes = stack.enter_context(RaftlogNodes(directory, flags=flags, source=source))
        url = "raftlog:///?" + "&".join(f"host={address}" for address in nodes.addresses)
    client = [sys.executable, transaction_load.__file__, url]
    clients = [
        stack.enter_context(
            Child(f"a client of {name}", client, directory / f"client{number}.stderr", source)
        )
        for number in range(_PROCESSES)
    ]
    engine = create_engine(url)
    stack.callback(engine.dispose)
    return Target(name, engine, clients)


@command()
@click.argument("urls", nargs=-1)
@click.option("--only", multiple=True, type=click.Choice(DATABASES), help="One database; may be repeated.")
@click.option("--load", multiple=True, type=click.Choice(list(LOADS)), help="One load; may be repeated.")
@click.option(
    "--against",
    type=click.Path(exists=True, file_okay=False, path_type=pathlib.Path),
    help="Also measure the nodes and the driver of this checkout, over gRPC.",
)
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True)
@click.option("--seconds", type=click.FloatRange(0, min_open=True), default=2.0, show_default=True)
@directory_option
@json_option
def main(
    *,
    urls: tuple[str, ...],
    only: tuple[str, ...],
    load: tuple[str, ...],
    against: pathlib.Path | None,
    rounds: int,
    seconds: float,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Transactions per second on three nodes, without and with direct ports, and on PostgreSQL.

    PostgreSQL has one synchronous standby, and runs at read committed. URLS name more databases, such as
    postgresql+psycopg://localhost/test, in which the tables bench and bench_log are replaced.
    """
    names = [*(only or DATABASES), *urls]
    if "postgres" in names and (needs := postgres.missing_packages()):
        click.echo(f"PostgreSQL is not measured, because it is not installed: {needs}", err=True)
        names.remove("postgres")
    rows = list[Row]()
    try:
        with ExitStack() as stack, ProgressBar() as progress:
            progress.begin("the databases", len(load or LOADS))
            targets = [start(stack, name, place) for name in names]
            if against is not None:
                targets.append(start(stack, "checkout", place, against))
            for label in load or LOADS:
                rows += compare(targets, label, rounds, seconds)
                progress.advance(label)
    except ChildFailed as failure:
        raise click.ClickException(str(failure)) from failure
    shown = table(
        "transactions",
        ("load", "database"),
        ("callers", "per second", "ratio", "p50 ms", "longest ms", "conflicts"),
    )
    for row in rows:
        figures = f"{row.rate:,.0f}", f"{row.ratio:.2f}", f"{row.p50_ms:.1f}", f"{row.longest_ms:.0f}"
        shown.add_row(row.load, row.database, str(LOADS[row.load][0]), *figures, str(row.refused))
    print_result(rows, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
