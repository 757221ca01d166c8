"""`python -m bench.large_table`: ten million rows on three nodes, through a failover, a catch-up and a deployment."""

import asyncio
import pathlib
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median

import click
import msgspec
import uvloop

from bench.cluster import wait_for_status
from bench.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.deployments import PATIENCE, is_ready
from bench.tables import Store
from bench.writers import Writers
from raftlog import Client
from raftlog.admin import Operator

_PAGE = 20_000


class Step(msgspec.Struct):
    name: str
    seconds: float = 0
    peak_mib: float = 0
    """The most memory of any node with its child processes."""
    figures: dict[str, float] = {}


class Result(msgspec.Struct):
    steps: list[Step] = []
    verified_rows: int = 0


async def measure(store: Store, entries: int, bar: ProgressBar) -> Result:
    """Run all steps. Raises `ClickException` if a write is lost or doubled."""
    result, nodes, watcher = Result(), store.nodes, asyncio.create_task(store.watch_memory())

    @contextmanager
    def step(name: str) -> Iterator[dict[str, float]]:
        bar.begin(name)
        result.steps.append(current := Step(name))
        began = time.monotonic()
        yield current.figures
        current.seconds, current.peak_mib = time.monotonic() - began, store.pop_peak()
        click.echo(msgspec.json.encode(current), err=True)  # a later step may fail

    for start, size in (0, entries // 10), (entries // 10, entries):
        with step(f"fill to {size:,} rows") as figures:
            await store.fill(size, start)
            figures["lone call, ms"] = median([await store.time_lone_calls(size) for _ in range(5)])
            figures["batched update, processor µs"] = await store.time_batches(size)
    async with Client(nodes.addresses, deadline=PATIENCE) as client, Operator() as operator:

        async def write(_: int) -> None:
            await client.call(store.machine.pay, number := store.rng.randrange(entries))
            store.amounts[number] += 1
            await asyncio.sleep(0.01)

        statuses = {address: await operator.status(address) for address in nodes.addresses}
        leader = next(address for address, node in statuses.items() if node.groups[0].leader == node.node_id)
        wiped = next(address for address in statuses if address != leader)
        for name, address in ("kill and restart the leader", leader), ("wipe a node", wiped):
            with step(name) as figures:
                async with Writers(write, 2) as writers:
                    await writers.first_answer_after(0)
                    nodes.kill_node(address)
                    await asyncio.to_thread(nodes.wipe if address == wiped else nodes.restart, address)
                    await wait_for_status(operator, address, is_ready, PATIENCE)
                figures["longest wait, s"] = writers.latencies(0)[-1]
    with step("read all rows from the new node"):
        async with Client([wiped], follow=False, deadline=PATIENCE) as client:
            for first in range(0, entries, _PAGE):
                expected = [
                    store.amounts.get(number, 0) for number in range(first, min(first + _PAGE, entries))
                ]
                if await client.call(store.machine.amounts, first, _PAGE) != expected:
                    raise click.ClickException(
                        f"the rows from {first} on differ from the acknowledged writes"
                    )
                result.verified_rows += len(expected)
    with step("deploy") as figures:
        figures["longest wait, s"] = (await store.restart(entries, changes_code=True)).seconds
    watcher.cancel()
    return result


@command()
@click.option("--entries", type=click.IntRange(10), default=10_000_000, show_default=True)
@directory_option
@json_option
def main(*, entries: int, place: pathlib.Path | None, wants_json: bool) -> None:
    """Fill a Table on three nodes, kill the leader, wipe a node, verify every row, and deploy a changed class.

    Ten million entries need about 30 GB of disk.
    """
    with ProgressBar() as bar, scratch_directory(place) as directory:
        store = Store(directory, "Table", 3)
        with store.nodes:
            result = uvloop.run(measure(store, entries, bar))
    shown = table(f"{result.verified_rows:,} rows are verified", [""], ["seconds", "peak MiB", ""])
    for step in result.steps:
        figures = "; ".join(f"{name}: {value:.2f}" for name, value in step.figures.items())
        shown.add_row(step.name, f"{step.seconds:.0f}", f"{step.peak_mib:.0f}", figures)
    print_result(result, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
