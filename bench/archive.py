"""Measures the cost of archiving, and the worst-case time of a point-in-time query.

    python -m bench.archive day [COMMANDS]      CPU time per gigabyte; worst-case query time, for kv and SQL
    python -m bench.archive calls [ROUNDS]      call latency with and without an archiver, interleaved

The simulated day sends 23 hours of commands through a node in batches, and archives them with snapshots. The last
hour is written directly into the archive with one command per entry, which is the slowest form to replay and would
take too long to send.
"""

import asyncio
import io
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from random import Random
from statistics import median, quantiles

import click
import msgspec

from bench.processes import children_cpu_seconds, cpu_used, peak_memory
from bench.raftlog_target import RaftlogTarget
from jepsen_like.real.raft_cluster import RaftCluster, raft_cluster
from raftlog import Archive, BlockingClient
from raftlog.archive.files.archive_files import compress
from raftlog.archive.files.catalog import GroupCatalog
from raftlog.archive.files.format import Batch, EntriesFile
from raftlog.cli.app import run
from raftlog.core.entry import Command, EntryKind, create_entry, encode_commands
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.machine.calls import encode_call
from raftlog.machine.state_machine import MACHINE
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement

_KEYS, _CALLS_A_SECOND, _ROUND_SECONDS = 100_000, 200, 10.0
_TABLE = "create table orders (id integer primary key, item text, price integer)"
_ROWS = """
    with n(i) as (select 1 union all select i + 1 from n limit ?)
    insert into orders (item, price) select 'tea', i from n
"""
_READER = """
import os, sys
from bench.processes import peak_memory
from raftlog.cli.app import run
assert not run(sys.argv[1:])
print("", peak_memory(os.getpid()))
"""
_random = Random(0)


def _pair(number: int, size: int = 100) -> tuple[str, bytes]:
    """Return a key and a random value that compresses to half its size."""
    return f"key-{number * 7919 % _KEYS:06d}", _random.randbytes(size // 2).hex().encode()


@contextmanager
def _cluster(machine: str, nodes: int) -> Iterator[tuple[RaftCluster, BlockingClient, Path]]:
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        raft_cluster(Path(directory), machine=machine, nodes=nodes) as cluster,
        cluster.client(deadline=600) as client,
    ):
        yield cluster, client, Path(directory) / "archive"


def _pids(cluster: RaftCluster) -> list[int]:
    return [host.pid for host in cluster._cluster.hosts.values()]


def _archive_once(cluster: RaftCluster, place: Path, snapshot_every: str) -> tuple[float, float]:
    """Run the archiver once, and return the CPU seconds used by the archiver and by the nodes."""

    def used() -> tuple[float, float]:
        return time.process_time(), sum(
            cpu_used(pid).whole + children_cpu_seconds(pid) for pid in _pids(cluster)
        )

    before = used()
    flags = "--to", str(place), "--once", "--snapshot-every", snapshot_every
    with redirect_stdout(io.StringIO()), redirect_stderr(stderr := io.StringIO()):
        assert not run(["archive", *cluster.addresses, *flags]), stderr.getvalue()
    after = used()
    return after[0] - before[0], after[1] - before[1]


def _print_cost(what: str, place: Path, seconds: Sequence[tuple[float, float]]) -> None:
    files = Archive(place).history.files
    catalog = GroupCatalog.load(files, META_GROUP, files.newest_mark()[1].groups[META_GROUP])
    batches = (batch for file in catalog.entries for batch in files.batches(META_GROUP, file))
    size = sum(entry.size for batch in batches for entry in batch.entries) / 1e9
    stored = sum(path.stat().st_size for path in place.rglob("*")) / 1e9
    archiver, nodes = (sum(samples) / size for samples in zip(*seconds, strict=True))
    print(
        f"{what}: {size:.2f} GB of entries, {len(catalog.snapshots)} snapshots, {stored:.2f} GB stored; "
        f"processor seconds a gigabyte: archiver {archiver:.1f}, nodes {nodes:.1f}"
    )


def _add_single_command_entries(place: Path, commands: int, body: Callable[[int], bytes]) -> None:
    """Append an hour of single-command entries to the archive, in five-minute files with one batch per second."""
    files = Archive(place).history.files
    catalog = GroupCatalog.load(files, META_GROUP, files.newest_mark()[1].groups[META_GROUP])
    last = list(files.batches(META_GROUP, catalog.entries[-1]))[-1].entries[-1]
    for start in range(0, commands, step := -(-commands // 12)):
        entries = [
            create_entry(
                group=META_GROUP,
                at=EntryId(last.term, last.index + 1 + n),
                kind=EntryKind.COMMANDS,
                log_time=last.log_time + n * 3_600_000_000 // commands,
                payload=encode_commands([Command(0, 0, 0, MACHINE, 1, body(n))]),
            )
            for n in range(start, min(start + step, commands))
        ]
        batch_size = -(-step // 300)
        batches = (Batch(entries[at : at + batch_size]) for at in range(0, len(entries), batch_size))
        file = EntriesFile(entries[0].index, entries[-1].index, entries[0].log_time, entries[-1].log_time)
        files.write(
            files.entries_name(META_GROUP, file),
            b"".join(compress(msgspec.msgpack.encode(b)) for b in batches),
        )


def _print_worst_case_query(place: Path, node_memory: int, *question: str) -> None:
    begun = time.monotonic()
    command = [sys.executable, "-c", _READER, "at", "latest", "--in", str(place), *question]
    memory = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout.split()[-1]
    print(
        f"{question[0]}: the moment an hour after a snapshot took {time.monotonic() - begun:.1f} s "
        f"and {int(memory) / 1e6:.0f} MB; the node took {node_memory / 1e6:.0f} MB"
    )


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Measure the cost of archiving."""


@main.command()
@click.argument("commands", type=click.IntRange(24), default=10_000_000)
def day(commands: int) -> None:
    """Archive a simulated day, and print the CPU time per gigabyte and the worst-case query time."""
    hour = commands // 24
    with _cluster("kv", 1) as (cluster, client, place):
        seconds = [_archive_once(cluster, place, "1h")]
        for _ in range(10):
            for start in range(0, commands // 1000, 100):
                client.call_many(KeyValue.put, [_pair(n % 1000, 10_000) for n in range(start, start + 100)])
            seconds.append(_archive_once(cluster, place, "1h"))
        _print_cost("values of 10 kB", place, seconds)
    with _cluster("kv", 1) as (cluster, client, place):
        seconds = [_archive_once(cluster, place, "1h")]
        for first in range(0, 23 * hour, hour):
            for start in range(first, first + hour, 10_000):
                client.call_many(
                    KeyValue.put, [_pair(n) for n in range(start, min(start + 10_000, first + hour))]
                )
            seconds.append(_archive_once(cluster, place, "1s"))
        _print_cost("values of 100 bytes", place, seconds)
        _add_single_command_entries(place, hour, lambda n: encode_call(KeyValue.put, *_pair(n)))
        _print_worst_case_query(place, peak_memory(_pids(cluster)[0]), "kv", "get", _pair(0)[0])
    with _cluster("sql", 1) as (cluster, client, place):
        client.call(Sql.execute, [Statement(_TABLE)])
        for _ in range(23):
            client.call(Sql.execute, [Statement(_ROWS, [hour])])
        for _ in range(2):  # the first snapshot is the empty state
            _archive_once(cluster, place, "1s")
        insert = "insert into orders (item, price) values ('tea', ?)"
        _add_single_command_entries(place, hour, lambda n: encode_call(Sql.execute, [Statement(insert, [n])]))
        _print_worst_case_query(place, peak_memory(_pids(cluster)[0]), "sql", "select max(id) from orders")


async def _latencies(addresses: Sequence[str]) -> list[float]:
    """Return the latencies of puts sent at random times, each measured from its scheduled time."""
    target, latencies = RaftlogTarget(addresses), list[float]()

    async def put(due: float) -> None:
        await target.put(*_pair(len(latencies)))
        latencies.append(time.perf_counter() - due)

    await target.open()
    await target.put(*_pair(0))
    async with asyncio.TaskGroup() as calls:
        due = time.perf_counter()
        for _ in range(int(_ROUND_SECONDS * _CALLS_A_SECOND)):
            due += _random.expovariate(_CALLS_A_SECOND)
            await asyncio.sleep(due - time.perf_counter())
            calls.create_task(put(due))
    await target.close()
    return latencies


@main.command()
@click.argument("rounds", type=click.IntRange(1), default=10)
def calls(rounds: int) -> None:
    """Print the latency of puts with and without a running archiver."""
    latencies, share = {False: list[list[float]](), True: list[list[float]]()}, list[float]()
    with _cluster("kv", 3) as (cluster, _, place):
        command = [sys.executable, "-m", "raftlog", "archive", *cluster.addresses, "--to", str(place)]
        for _ in range(rounds):
            latencies[False].append(asyncio.run(_latencies(cluster.addresses)))
            with subprocess.Popen(command, stderr=subprocess.DEVNULL) as archiver:
                time.sleep(4)
                before = cpu_used(archiver.pid).whole
                latencies[True].append(asyncio.run(_latencies(cluster.addresses)))
                share.append((cpu_used(archiver.pid).whole - before) / _ROUND_SECONDS)
                archiver.terminate()
    for name, at in (("median", 49), ("99th percentile", 98)):
        without, beside = (
            [1000 * quantiles(samples, n=100)[at] for samples in latencies[key]] for key in (False, True)
        )
        ratios = [with_archiver / baseline for with_archiver, baseline in zip(beside, without, strict=True)]
        print(
            f"{name}: {median(without):.1f} ms without an archiver, {median(beside):.1f} ms with one; "
            f"ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        )
    print(f"the archiver took {median(share):.1%} of a core")


if __name__ == "__main__":
    main()
