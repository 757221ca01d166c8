"""`Meter`: measures the processor time of a section's loads in a worker, and reports it to the comparing process."""

import asyncio
import gc
import pathlib
import resource
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Mapping, Sequence
from contextlib import asynccontextmanager
from statistics import mean
from typing import Final

import msgspec

from bench.harness.processes import family_use

MICROS: Final = "µs"
PER_SECOND: Final = "per second"
_APPLY_SECONDS: Final = 0.05
"""The longest wait after a load, in which followers apply its last commands."""
_IDLE_SECONDS: Final = 0.5

type Load = Callable[[], int | Awaitable[int]]
"""A function that does some work, and returns its number of operations."""


class Size(msgspec.Struct, frozen=True):
    """How much a run measures."""

    scale: float
    rounds: int


class Cost(msgspec.Struct, frozen=True):
    """The microseconds of processor time for one operation."""

    nodes: float
    client: float

    @property
    def total(self) -> float:
        return self.nodes + self.client


class Series(msgspec.Struct, frozen=True):
    """The values of one figure in one checkout, by round."""

    name: str
    unit: str
    values: list[float]
    baseline: str | None = None
    """The name of the figure that this figure is a multiple of."""
    client: list[float] = []
    """The part of each value that the client spent, if the figure includes nodes."""


class Meter:
    """Measures loads in this process, in the commands that it runs, and in the nodes that `include` names.

    A cost does not include what the nodes use when idle.
    """

    def __init__(self, home: pathlib.Path, size: Size) -> None:
        self.home = home
        """An empty directory for the section's files."""
        self.size = size
        self._pids: Sequence[int] = ()
        self._idle_share = 0.0

    def scaled(self, count: int, minimum: int = 1) -> int:
        """Return a number of rows or calls at this run's scale."""
        return max(round(count * self.size.scale), minimum)

    @asynccontextmanager
    async def include(self, *pids: int) -> AsyncIterator[None]:
        """Count these processes and their descendants as the nodes. They must be idle now."""
        self._pids, shares = pids, list[float]()
        for _ in range(2):
            before, began = self.node_seconds(), time.monotonic()
            await asyncio.sleep(_IDLE_SECONDS * min(self.size.scale, 1))
            shares.append((self.node_seconds() - before) / (time.monotonic() - began))
        self._idle_share = min(shares)
        try:
            yield
        finally:
            self._pids, self._idle_share = (), 0.0

    async def compare(
        self,
        title: str,
        loads: Mapping[str, Load],
        *,
        rounds: int | None = None,
        in_parts: bool = False,
        local: Container[str] = (),
    ) -> dict[str, list[Cost]]:
        """Measure the loads in alternation, and report each as the figure "title: name". The first is the baseline.

        Args:
            rounds: replaces the run's number of rounds.
            in_parts: the rounds are the parts of one job, such as filling a table, so only their mean is reported.
            local: the names of the loads that do not call the nodes, whose background work would only add noise.
        """
        costs: dict[str, list[Cost]] = {name: [] for name in loads}
        for _ in range(rounds or self.size.rounds):
            for name, load in loads.items():
                costs[name].append(await self.measure(f"{title}: {name}", load, is_local=name in local))
        first = next(iter(loads))
        for name, found in costs.items():
            if in_parts:
                found = [Cost(mean(cost.nodes for cost in found), mean(cost.client for cost in found))]
            self.report_costs(f"{title}: {name}", found, None if name == first else f"{title}: {first}")
        return costs

    async def measure(self, label: str, load: Load, *, is_local: bool = False) -> Cost:
        """Run a load once, without reporting its cost."""
        async with self.exclusive(label):
            gc.freeze()  # the benchmark's own data must not slow down collections
            nodes, began, client = self.node_seconds(), time.monotonic(), _own_seconds()
            count = await perform(load)
            client = _own_seconds() - client
            if is_local or not self._pids:
                return Cost(0, client / count * 1e6)
            await asyncio.sleep(min((time.monotonic() - began) / 2, _APPLY_SECONDS))
            nodes = self.node_seconds() - nodes - self._idle_share * (time.monotonic() - began)
        return Cost(max(nodes, 0) / count * 1e6, client / count * 1e6)

    @asynccontextmanager
    async def exclusive(self, label: str) -> AsyncIterator[None]:
        """Run a block while the other checkout's worker waits. That worker runs its block of this label next to it."""
        await _ask(f"ready {label}")
        yield
        await _ask("done")

    def report_costs(self, name: str, costs: Sequence[Cost], baseline: str | None = None) -> None:
        client = [cost.client for cost in costs] if any(cost.nodes for cost in costs) else []
        self.report(Series(name, MICROS, [cost.total for cost in costs], baseline, client))

    def report(self, series: Series) -> None:
        print("series", msgspec.json.encode(series).decode(), flush=True)

    def node_seconds(self) -> float:
        """Return the processor seconds that the nodes have used since their start."""
        return sum(family_use(pid)[0] for pid in self._pids)


async def perform(load: Load) -> int:
    """Run a load without measuring it, and return its number of operations."""
    result = load()
    return result if isinstance(result, int) else await result


def _own_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


async def _ask(line: str) -> None:
    """Print a line, and wait for the comparing process's permission to continue. Open clients keep running."""
    print(line, flush=True)
    if not await asyncio.to_thread(sys.stdin.readline):
        raise EOFError("the comparing process has ended")
