"""`python -m bench.witnesses`: default clients beside clients whose reads the leader always confirms by itself."""

import asyncio
import pathlib
import random
import subprocess
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, nullcontext
from statistics import median
from unittest.mock import patch

import click
import msgspec
import uvloop

from bench.cluster import RaftlogNodes
from bench.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.processes import python
from raftlog import BlockingClient, Client
from statemachines.kv import KeyValue

_KEYS = [f"key {number}" for number in range(256)]
_VALUE = bytes(128)


class Mix(msgspec.Struct, frozen=True):
    """Callers that read random keys, and perhaps write some."""

    name: str
    callers: int
    write_share: float = 0.0
    is_blocking: bool = False


MIXES = (
    Mix("1 reader", 1),
    Mix("64 readers", 64),
    Mix("16 callers, half writes", 16, write_share=0.5),
    Mix("1 thread", 1, is_blocking=True),
    Mix("16 threads", 16, is_blocking=True),
)


class WitnessRow(msgspec.Struct, frozen=True):
    """The median requests per second of one mix with each kind of client, and the median of the rounds' ratios."""

    mix: str
    ordinary: float
    default: float
    ratio: float


async def measure_rate(client: Client, blocking: BlockingClient, mix: Mix, seconds: float) -> float:
    """Run a mix, and return its requests per second."""
    started = time.perf_counter()

    async def in_task(choices: random.Random) -> int:
        count = 0
        while not count or time.perf_counter() - started < seconds:
            if choices.random() < mix.write_share:
                await client.call(KeyValue.put, choices.choice(_KEYS), _VALUE)
            else:
                await client.call(KeyValue.get, choices.choice(_KEYS))
            count += 1
        return count

    def in_thread(choices: random.Random) -> int:
        count = 0
        while not count or time.perf_counter() - started < seconds:
            blocking.call(KeyValue.get, choices.choice(_KEYS))
            count += 1
        return count

    callers = map(random.Random, range(mix.callers))
    if mix.is_blocking:
        with ThreadPoolExecutor(mix.callers) as pool:
            counts = list(pool.map(in_thread, callers))
    else:
        counts = await asyncio.gather(*map(in_task, callers))
    return sum(counts) / (time.perf_counter() - started)


async def measure(addresses: Sequence[str], machine: str, rounds: int, seconds: float) -> list[WitnessRow]:
    rows, sides = [], []
    async with AsyncExitStack() as stack:
        progress = stack.enter_context(ProgressBar())
        progress.begin("the clients", len(MIXES))
        for probes in (patch("raftlog.client.router.ProbeStreams", return_value=None), nullcontext()):
            with probes:
                client = await stack.enter_async_context(Client(addresses, machine=machine))
                blocking = stack.enter_context(BlockingClient(addresses, machine=machine))
                blocking.call_many(KeyValue.put, [(key, _VALUE) for key in _KEYS])
            sides.append((client, blocking))
        for mix in MIXES:
            for side in sides:
                await measure_rate(*side, mix, 3 * seconds)  # warm up
            pairs = [[await measure_rate(*side, mix, seconds) for side in sides] for _ in range(rounds)]
            ordinary, default = map(median, zip(*pairs, strict=True))
            rows.append(WitnessRow(mix.name, ordinary, default, median(new / old for old, new in pairs)))
            progress.advance(mix.name)
    return rows


@command()
@click.option("--rounds", type=click.IntRange(1), default=7, show_default=True)
@click.option("--seconds", type=click.FloatRange(0, min_open=True), default=0.3, show_default=True)
@click.option("--nodes", "count", type=click.IntRange(3), default=3, show_default=True)
@click.option("--shards", type=click.IntRange(0), default=0, help="Use a store with this many shards.")
@click.option("--direct", is_flag=True, help="Give the nodes direct ports.")
@click.option("--dead-follower", is_flag=True, help="Kill a follower first.")
@directory_option
@json_option
def main(
    *,
    rounds: int,
    seconds: float,
    count: int,
    shards: int,
    direct: bool,
    dead_follower: bool,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Measure what witnesses gain for several loads, on one cluster and in alternating rounds."""
    flags = ("--direct-port", "0") if direct else ()
    with scratch_directory(place) as home, RaftlogNodes(home, flags=flags, count=count) as nodes:
        if shards:
            add = "machine", "add", "sharded=kv", f"--shards={shards}", f"--node={nodes.addresses[0]}"
            subprocess.run(python("raftlog", *add), check=True, stdout=subprocess.DEVNULL)
        if dead_follower:
            nodes.kill_node(nodes.addresses[-1])
        rows = uvloop.run(measure(nodes.addresses, "sharded" if shards else "", rounds, seconds))
    shown = table("Requests per second", ["load"], ["ordinary reads", "default", "ratio"])
    for row in rows:
        shown.add_row(row.mix, f"{row.ordinary:,.0f}", f"{row.default:,.0f}", f"{row.ratio:.2f}")
    print_result(rows, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
