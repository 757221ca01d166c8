"""`python -m bench.tables`: a class with a `Table`, beside the same class with a `dict`."""

import asyncio
import pathlib
import random
import statistics
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack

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
from bench.deployments import HERE, PATIENCE, Subject, is_ready, snapshot
from bench.figures import Range, range_of
from bench.processes import family_memory, family_use
from raftlog import Client, Ok
from raftlog.admin import Operator

_LONE_CALLS = 300
_BATCH, _BATCHES = 500, 40
_MODULE = """
from dataclasses import dataclass
from hashlib import blake2b
from itertools import islice
from typing import Annotated

import raftlog
from raftlog import ByKey, Machine, Table, command, query

@dataclass
class Row:
    owner: str
    {note}
    amount: int
    paid: bool = False
{fields}

class Rows(Machine):
    rows: Annotated[{container}[str, Row], ByKey]
{indexes}

    def __init__(self) -> None:
        self.rows = {{}}

    @command
    def put(self, first: int, count: int, amount: int) -> None:
        for number in range(first, first + min(count, {limit})):
            note = blake2b(b"%d" % number, digest_size=34).hexdigest()
            self.rows[f"row-{{number:010}}"] = Row(f"c{{number:08}}", note, amount)

    @command
    def pay(self, number: int) -> int:
        row = self.rows[f"row-{{number:010}}"]
        row.paid, row.amount = True, row.amount + 1
        return row.amount

    @command(shard_by="key")
    def touch(self, key: str) -> None:
        self.rows[key].owner = self.rows[key].owner.swapcase()

    @query
    def amounts(self, first: int, count: int) -> list[int]:
        return [row.amount for _, row in islice(self.rows.range(f"row-{{first:010}}"), count)]
"""
"""A key and its row have about 120 bytes."""


class Figure(msgspec.Struct, frozen=True):
    """Medians of the rounds, and the ratio of the table to the dict within each round."""

    name: str
    with_dict: float
    with_table: float
    ratio: Range


class Store(Subject):
    """Nodes that keep their rows in a `container`. Each update is checked against the expected amount."""

    flags: Sequence[str] = ("--keep-entries", "1")
    """A few entries write all rows here. With the default, a new node would replay them instead of a snapshot."""

    def __init__(
        self, directory: pathlib.Path, container: str, count: int, checkout: pathlib.Path = HERE
    ) -> None:
        self.fields = ""
        """Further fields of a row, from the next change of the code on."""
        self.indexes = ""
        """The lines that declare indexes, from the next change of the code on."""
        self.note = "note: str"
        """The declaration of a field that no method names."""
        super().__init__(
            directory,
            checkout,
            lambda limit: _MODULE.format(
                container=container, note=self.note, fields=self.fields, indexes=self.indexes, limit=limit
            ),
            count,
        )
        self.amounts = Counter[int]()
        self.rng = random.Random(1)
        self._peak = 0

    async def watch_memory(self) -> None:
        """Sample the memory of each node with its child processes, until cancelled."""
        while True:
            for pid in list(self.nodes.processes.values()):
                _, resident = await asyncio.to_thread(family_use, pid)
                if resident > self._peak:  # far cheaper, but counts the pages of a fork twice
                    self._peak = max(self._peak, await asyncio.to_thread(family_memory, pid))
            await asyncio.sleep(0.25)

    def pop_peak(self) -> float:
        """Return a node's peak memory since the last call, in MiB."""
        peak, self._peak = self._peak, 0
        return peak / (1 << 20)

    async def time_lone_calls(self, entries: int) -> float:
        """Return the median milliseconds of an update of a random row."""
        times = []
        async with Client(self.nodes.addresses, deadline=PATIENCE) as client:
            for number in self.rng.choices(range(entries), k=_LONE_CALLS):
                began = time.perf_counter()
                self._check(number, await client.call(self.machine.pay, number))
                times.append(time.perf_counter() - began)
        return statistics.median(times) * 1000

    async def time_batches(self, entries: int) -> float:
        """Return a node's microseconds of processor time for each random update in a batch."""
        async with Client(self.nodes.addresses, deadline=PATIENCE) as client:
            began = self._cpu_seconds()
            for _ in range(_BATCHES):
                numbers = self.rng.choices(range(entries), k=_BATCH)
                outcomes = await client.outcomes(self.machine.pay, [(number,) for number in numbers])
                for number, outcome in zip(numbers, outcomes, strict=True):
                    self._check(number, outcome.value if isinstance(outcome, Ok) else outcome)
            return (self._cpu_seconds() - began) / (_BATCH * _BATCHES) * 1e6

    async def time_snapshot(self) -> float:
        """Return the processor seconds of a single node's snapshot."""
        async with Operator() as operator:
            began = self._cpu_seconds()
            await snapshot(operator, self.nodes.addresses[0])
            return self._cpu_seconds() - began

    async def time_restart(self) -> float:
        """Return a single node's processor seconds from its start to its first write."""
        self.nodes.kill_node(address := self.nodes.addresses[0])
        self.nodes.restart(address)
        async with Operator() as operator, Client([address], deadline=PATIENCE) as client:
            await wait_for_status(operator, address, is_ready, PATIENCE)
            self._check(0, await client.call(self.machine.pay, 0))
        return self._cpu_seconds()

    def _check(self, number: int, amount: object) -> None:
        self.amounts[number] += 1
        if amount != self.amounts[number]:
            raise click.ClickException(
                f"row {number} has the amount {amount} instead of {self.amounts[number]}"
            )

    def _cpu_seconds(self) -> float:
        return statistics.mean(family_use(pid)[0] for pid in self.nodes.processes.values())


async def measure(stores: list[Store], entries: int, rounds: int, bar: ProgressBar) -> list[Figure]:
    """Fill both stores, and take each figure from one directly after the other."""
    watchers = [asyncio.create_task(store.watch_memory()) for store in stores]
    bar.begin("filling", rounds + 1)
    await asyncio.gather(*(store.fill(entries) for store in stores))
    results = []
    for number in range(rounds):
        bar.advance(f"round {number + 1}")
        results.append(
            {
                "a batched random update, processor µs": [
                    await each.time_batches(entries) for each in stores
                ],
                "a lone call, ms": [await each.time_lone_calls(entries) for each in stores],
                "a snapshot, processor s": [await each.time_snapshot() for each in stores],
                "a restart, processor s": [await each.time_restart() for each in stores],
                "peak memory, MiB": [each.pop_peak() for each in stores],
            }
        )
    for watcher in watchers:
        watcher.cancel()
    return [
        Figure(
            name,
            statistics.median(result[name][0] for result in results),
            statistics.median(result[name][1] for result in results),
            range_of(result[name][1] / result[name][0] for result in results),
        )
        for name in results[0]
    ]


@command()
@click.option("--entries", type=click.IntRange(1), default=1_000_000, show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@directory_option
@json_option
def main(*, entries: int, rounds: int, place: pathlib.Path | None, wants_json: bool) -> None:
    """Compare one node that keeps rows of 120 bytes in a Table with one node that keeps them in a dict.

    Memory and processor time include a node's child processes.
    """
    with ProgressBar() as bar, ExitStack() as stack:
        stores = [Store(stack.enter_context(scratch_directory(place)), kind, 1) for kind in ("dict", "Table")]
        for store in stores:
            stack.enter_context(store.nodes)
        figures = uvloop.run(measure(stores, entries, rounds, bar))
    shown = table(f"{entries:,} entries; medians of {rounds} rounds", [""], ["dict", "Table", "ratio"])
    for each in figures:
        shown.add_row(
            each.name, *(f"{value:,.2f}" for value in (each.with_dict, each.with_table, each.ratio.median))
        )
    print_result(figures, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
