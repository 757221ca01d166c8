"""`python -m bench.sql`: compare replicated SQLite with plain SQLite, or measure nodes with a large database."""

import asyncio
import json
import pathlib
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing

import click

from bench.harness.cluster import RaftlogNodes, has_applied, wait_for_status
from bench.harness.processes import peak_memory, python
from bench.harness.writers import Writers
from raftlog import Client, Level
from raftlog.admin import Operator
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.ids import META_GROUP
from statemachines.sql import Sql, Statement, Value

_MACHINE = ("--machine", "statemachines.sql:Sql")
_TABLE = "create table if not exists t (id integer primary key, key text unique, value text)"
_PUT = "insert into t (key, value) values (?, ?) on conflict (key) do update set value = excluded.value"
_TIMEOUT = 600.0
Figures = Mapping[str, float]


def _row(number: int) -> list[Value]:
    """Return one of 10,000 keys with a fresh value. SQLite would skip the write if the value were unchanged."""
    return [f"k{number % 10_000}", f"{time.monotonic_ns():0128}"]


def measure_plain_sqlite(directory: pathlib.Path, seconds: float) -> float:
    """Return the writes per second of plain SQLite, with each write in its own synced transaction."""
    connection = sqlite3.Connection(directory / "plain.db", isolation_level=None)
    connection.execute("pragma journal_mode = wal")
    connection.execute("pragma synchronous = full")
    connection.execute(_TABLE)
    until, done = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        connection.execute(_PUT, _row(done))
        done += 1
    connection.close()
    return done / seconds


def _writers(client: Client, callers: int, row: Callable[[int], list[Value]] = _row) -> Writers:
    return Writers(lambda number: client.call(Sql.execute, [Statement(_PUT, row(number))]), callers)


async def measure_cluster(addresses: tuple[str, ...], callers: int, seconds: float) -> float:
    """Return the writes per second that `callers` concurrent callers reach on the cluster."""
    async with Client(addresses) as client:
        await client.call(Sql.execute, [Statement(_TABLE)])
        async with _writers(client, callers) as writers:
            await asyncio.sleep(0.5)
            before = len(writers.answers)
            await asyncio.sleep(seconds)
            return (len(writers.answers) - before) / seconds


def compare(directory: pathlib.Path, seconds: float, rounds: int) -> Iterator[Figures]:
    """Yield, for each round, the write rates of plain SQLite and of a cluster with 1 and with 64 callers."""
    with RaftlogNodes(directory, flags=_MACHINE) as nodes:
        for _ in range(rounds):
            yield {
                "plain": measure_plain_sqlite(directory, seconds),
                "1 caller": asyncio.run(measure_cluster(nodes.addresses, 1, seconds)),
                "64 callers": asyncio.run(measure_cluster(nodes.addresses, 64, seconds)),
            }


class Phases:
    """Prints each phase's duration, write latencies and stalls of the leader's event loop."""

    def __init__(self, nodes: RaftlogNodes) -> None:
        self._nodes = nodes
        self._begun = time.time()

    def end(self, what: str, writers: Writers | None = None) -> None:
        """Print the results of the phase `what`, and start timing the next phase."""
        figures = {"seconds": time.time() - self._begun}
        if writers is not None:
            waits = [1000 * seconds for seconds in writers.latencies(time.monotonic() - figures["seconds"])]
            gaps = self._nodes.gaps(self._nodes.addresses[0], self._begun)
            figures |= {
                "writes": len(waits),
                "wait_p99_ms": waits[len(waits) * 99 // 100],
                "wait_longest_ms": waits[-1],
                "loop_own_ms": max((gap.own for gap in gaps), default=0),
                "loop_blocked_ms": max((gap.blocked for gap in gaps), default=0),
            }
        _print_phase(what, **figures)
        self._begun = time.time()


def make_nodes(directory: pathlib.Path, rows: int) -> None:
    """Create the data directories of two nodes from an imported table with `rows` rows of 1 kB."""
    file, backup = directory / "large.db", directory / "large.backup"
    with closing(sqlite3.Connection(file)) as database:
        database.execute("pragma journal_mode = off")
        database.execute("pragma synchronous = off")
        database.execute(_TABLE)
        every = ((_key(number), "y" * 980) for number in range(rows))
        database.executemany("insert into t (key, value) values (?, ?)", every)
        database.commit()
    begun = time.monotonic()
    _run("backup", "import", file, "--to", backup)
    file.unlink()
    imported = time.monotonic()
    for name in ("n1", "n2"):
        _run("restore", backup, "--data-dir", directory / name)
    backup.unlink()
    _print_phase("import", seconds=imported - begun)
    _print_phase("restore two nodes", seconds=time.monotonic() - imported)


def _run(*arguments: object) -> None:
    subprocess.run(python("raftlog", *map(str, arguments)), check=True, stdout=subprocess.DEVNULL)


def _key(number: int) -> str:
    return f"r{number:09}"


def _print_phase(phase: str, **figures: float) -> None:
    click.echo(json.dumps({"phase": phase} | {name: round(value, 1) for name, value in figures.items()}))


async def measure_large_database(nodes: RaftlogNodes, rows: int) -> None:
    """Time the startup of two nodes, and then, under load, a third node's join, a snapshot and a restart."""
    leader, follower = nodes.addresses
    async with Client(nodes.addresses, deadline=_TIMEOUT) as client, Operator() as operator:
        phases = Phases(nodes)
        await client.call(Sql.execute, [Statement(_TABLE)])
        for address in nodes.addresses:
            await _caught_up(operator, leader, address)
        phases.end("start")
        async with _writers(
            client, 8, lambda number: [_key(number * 7919 % rows), f"{number:0128}"]
        ) as writers:
            await asyncio.sleep(20)
            phases.end("serve", writers)
            joined = nodes.join()
            await _caught_up(operator, leader, joined)
            phases.end("feed a new node", writers)
            await take_snapshot(operator, leader, META_GROUP, stall_timeout=_TIMEOUT)
            phases.end("take a snapshot", writers)
            nodes.kill_node(follower)
            nodes.restart(follower)
            await _caught_up(operator, leader, follower)
            phases.end("restart a node", writers)
        for address in (follower, joined):
            await _caught_up(operator, leader, address)
    contents = [await _content(address) for address in nodes.addresses]
    assert contents == contents[:1] * len(contents), f"the nodes have different rows: {contents}"
    peaks = {f"peak_mib_{role}": peak_memory(pid) / (1 << 20) for role, pid in nodes.processes.items()}
    _print_phase("the rows are the same", **peaks)


async def _content(address: str) -> list[Value]:
    """Return a summary of one node's local copy of the table, to compare replicas."""
    every = "select count(*), sum(id), sum(length(value)), sum(cast(substr(value, -18) as integer)) from t"
    async with Client([address], follow=False, level=Level.LOCAL, deadline=_TIMEOUT) as client:
        [result] = await client.call(Sql.select, [Statement(every)])
        return result.rows[0]


async def _caught_up(operator: Operator, leader: str, address: str) -> None:
    goal = (await operator.status(leader)).groups[0].committed
    await wait_for_status(operator, address, has_applied(goal), _TIMEOUT)


@click.command()
@click.option("--gigabytes", type=float, help="Measure a database of this size instead.")
@click.option("--seconds", type=float, default=3.0, show_default=True)
@click.option("--rounds", type=int, default=3, show_default=True)
@click.option("--place", type=click.Path(path_type=pathlib.Path), help="Where the nodes write.")
def main(gigabytes: float | None, seconds: float, rounds: int, place: pathlib.Path | None) -> None:
    """Compare replicated SQLite with plain SQLite. Prints one JSON object per round, or per phase with --gigabytes.

    A round writes rows of 128 bytes to three nodes, and to a plain SQLite file with one synced transaction per row.

    With --gigabytes, two nodes start from an imported database. Callers write rows all over the table while a third
    node joins, the leader takes a snapshot, and a follower restarts. This needs disk space of about eight times the
    database's size.
    """
    with tempfile.TemporaryDirectory(dir=place) as name:
        directory = pathlib.Path(name)
        if gigabytes is None:
            for figures in compare(directory, seconds, rounds):
                click.echo(json.dumps({label: round(value) for label, value in figures.items()}))
        else:
            rows = int(gigabytes * 1e6)
            make_nodes(directory, rows)
            with RaftlogNodes(directory, flags=_MACHINE, count=2, watched=True) as nodes:
                asyncio.run(measure_large_database(nodes, rows))


if __name__ == "__main__":
    sys.exit(main())
