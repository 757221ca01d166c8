"""The nodes of `bench.large_table`: a class that keeps its rows in a `Table` or in a `dict`."""

import asyncio
import pathlib
import random
import statistics
import time
from collections import Counter
from collections.abc import Sequence

import click

from bench.deployments import HERE, PATIENCE, Subject
from bench.harness.processes import family_memory, family_use
from raftlog import Client, Ok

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

    def _check(self, number: int, amount: object) -> None:
        self.amounts[number] += 1
        if amount != self.amounts[number]:
            raise click.ClickException(
                f"row {number} has the amount {amount} instead of {self.amounts[number]}"
            )

    def _cpu_seconds(self) -> float:
        return statistics.mean(family_use(pid)[0] for pid in self.nodes.processes.values())
