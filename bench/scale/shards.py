"""`python -m bench.scale.shards`: how more nodes divide the work and the data of a sharded key-value store.

All clusters get the same loads at the same fixed rates, in alternating rounds.
"""

import asyncio
import pathlib
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, suppress
from itertools import count
from random import Random
from typing import NamedTuple

import click
import msgspec
import uvloop

from bench.harness.cluster import RaftlogNodes
from bench.harness.command import (
    ProgressBar,
    command,
    direct_option,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import children_cpu_seconds, cpu_used
from raftlog import Client
from raftlog.admin import Operator
from raftlog.admin.machines import add_machine
from raftlog.admin.members import Members
from raftlog.machine.routing.naming import MachineFlag
from statemachines.kv import KeyValue

_VALUE = Random(0).randbytes(1000)
SETUP_SECONDS = 120.0


class Load(NamedTuple):
    name: str
    requests_per_second: int
    puts_per_request: int
    value_bytes: int


_LOADS = Load("single", 100, 1, 1000), Load("batched", 5, 600, 1000), Load("bulk", 2, 4096, 100)


class Share(msgspec.Struct):
    """The measurements of the busiest node of one cluster."""

    nodes: int
    micros: dict[str, list[float]] = {}
    """For each load and round, the node's processor time divided by the commands of the whole cluster."""
    disk_bytes: int = 0


async def _add_shards(nodes: RaftlogNodes, shards: int) -> None:
    """Add the store, and wait until each shard has its preferred leader."""
    async with Operator() as operator, asyncio.timeout(SETUP_SECONDS):
        members = Members(operator, nodes.addresses)
        await add_machine(members, MachineFlag.parse("kv"), timeout=SETUP_SECONDS, shards=shards, replicas=3)
        await wait_for_preferred_leaders(members)


async def wait_for_preferred_leaders(members: Members) -> None:
    while True:
        if all(view.newest.leader == view.newest.preferred for view in await members.groups()):
            return
        await asyncio.sleep(0.5)


def processor_seconds(nodes: RaftlogNodes) -> list[float]:
    """Return each node's processor time, including its finished snapshot processes."""
    return [cpu_used(pid).whole + children_cpu_seconds(pid) for pid in nodes.processes.values()]


async def _run_load(
    client: Client, nodes: RaftlogNodes, load: Load, seconds: float, keys: Iterator[int]
) -> float:
    """Write new keys at the load's rate, and return the busiest node's microseconds per command."""
    before, begun = processor_seconds(nodes), time.monotonic()
    requests = max(round(seconds * load.requests_per_second), 1)
    async with asyncio.TaskGroup() as tasks:
        for number in range(requests):
            await asyncio.sleep(begun + number / load.requests_per_second - time.monotonic())
            puts = [(f"key {next(keys)}", _VALUE[: load.value_bytes]) for _ in range(load.puts_per_request)]
            tasks.create_task(client.call_many(KeyValue.put, puts))
    busiest = max(after - used for used, after in zip(before, processor_seconds(nodes), strict=True))
    return 1e6 * busiest / (requests * load.puts_per_request)


async def _measure(
    clusters: Sequence[RaftlogNodes], shares: Sequence[Share], rounds: int, seconds: float, bar: ProgressBar
) -> None:
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(Client(nodes.addresses, deadline=60)) for nodes in clusters
        ]
        runs = [(*run, count()) for run in zip(clients, clusters, shares, strict=True)]
        bar.begin("warming up", total=len(_LOADS) * rounds * len(runs))
        for client, nodes, _, keys in runs:
            await _run_load(client, nodes, _LOADS[0], 1.0, keys)
        for load in _LOADS:
            for client, nodes, share, keys in runs * rounds:
                bar.advance(f"{load.name} puts on {share.nodes} nodes")
                share.micros.setdefault(load.name, []).append(
                    await _run_load(client, nodes, load, seconds, keys)
                )


def allocated_bytes(directory: pathlib.Path) -> int:
    total = 0
    for file in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += 512 * file.stat().st_blocks
    return total


nodes_option = click.option(
    "--nodes", "counts", type=click.IntRange(3, 32), multiple=True, default=[3, 6, 12], show_default=True
)


@command()
@nodes_option
@click.option("--shards", type=click.IntRange(1, 256), default=12, show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option(
    "--seconds",
    type=click.FloatRange(0.5),
    default=5.0,
    show_default=True,
    help="Duration of each load in a round.",
)
@direct_option
@directory_option
@json_option
def main(
    counts: Sequence[int],
    shards: int,
    rounds: int,
    seconds: float,
    direct: bool,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Measure the busiest node's processor time and disk space, as a ratio to the first cluster size."""
    shares = [Share(nodes) for nodes in counts]
    flags = ["--machine=locks", *(["--direct-port=0"] if direct else [])]
    with ExitStack() as stack, ProgressBar() as bar:
        directories = [stack.enter_context(scratch_directory(place)) for _ in counts]
        clusters = []
        for share, directory in zip(shares, directories, strict=True):
            bar.begin(f"starting {share.nodes} nodes")
            clusters.append(stack.enter_context(RaftlogNodes(directory, flags=flags, count=share.nodes)))
            uvloop.run(_add_shards(clusters[-1], shards))
        uvloop.run(_measure(clusters, shares, rounds, seconds, bar))
        for share, directory in zip(shares, directories, strict=True):
            share.disk_bytes = max(map(allocated_bytes, directory.iterdir()))
    columns = [column for load in _LOADS for column in (f"{load.name} puts, µs", "ratio")]
    shown, first = (
        table(f"The busiest node, with {shards} shards", ["nodes"], [*columns, "disk, MiB", "ratio"]),
        shares[0],
    )
    for share in shares:
        cells = []
        for name, micros in share.micros.items():
            ratios = (own / base for own, base in zip(micros, first.micros[name], strict=True))
            cells += [f"{statistics.median(micros):.1f}", f"{statistics.median(ratios):.2f}"]
        shown.add_row(
            str(share.nodes),
            *cells,
            str(share.disk_bytes >> 20),
            f"{share.disk_bytes / first.disk_bytes:.2f}",
        )
    print_result(shares, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
