"""`python -m bench.watches`: how soon watchers get a change, and what they cost writers, beside etcd.

The writers share one client, and the watchers share a client in a second process. Each round runs the writers
without watchers, and directly afterwards with them. "writes/s" is the rate without watchers, "every" is the mean time
between two results of one watcher, and "age" is the time from the start of a write to the result that shows it.
"""

import asyncio
import os
import pathlib
import shutil
import statistics
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from itertools import cycle
from typing import NamedTuple

import click
import msgspec
import uvloop
from rich.table import Table

from bench.deployments import HERE, Subject
from bench.harness.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import Child, family_use, host_cpu_seconds, python
from bench.harness.ranges import Range, range_of
from bench.harness.writers import Writers
from bench.peers.etcd import EtcdNodes
from bench.peers.host import HostInfo, describe_host
from bench.watch_clients import MODULE, Arrival, Endpoint, Plan, Store, connect
from raftlog import Client
from raftlog.transport.client.watching import POLL_SECONDS

_WRITERS = 64
_ROWS = 30_000
_SCAN_SECONDS = 0.05
_LONE_CALLS_PER_SECOND = 60
_PAUSE = 0.01
"""Seconds after a lone write, in which its watcher gets the result and begins to wait again."""


class Case(NamedTuple):
    """What the watchers watch, and which keys the writers write in turn."""

    name: str
    plan: Plan
    written: range

    @property
    def is_quiet(self) -> bool:
        """Whether the writers change no watched result."""
        return self.written.start > 0


class Delay(msgspec.Struct, frozen=True):
    """The times of a lone write with one watcher, as medians in milliseconds."""

    system: str
    read_ms: float
    from_acknowledgement_ms: float
    """Negative if the watcher is notified before the writer."""
    from_start_ms: float
    from_acknowledgement: Range
    """In lone reads of the same round, like `from_start`."""
    from_start: Range


class Cost(msgspec.Struct, frozen=True):
    """The medians of one case's rounds."""

    system: str
    case: str
    watchers: int
    writes_alone: float
    """Writes per second without watchers."""
    ratio: Range
    """The rate of writes with watchers, divided by the rate without them in the same round."""
    results: float
    """The results per second of all watchers together."""
    age_ms: float | None
    """The time from the start of a write to the arrival of the result that shows it."""
    others: float
    """The share of the host's processor time that unrelated processes used."""


class Report(msgspec.Struct, frozen=True):
    host: HostInfo
    scan_ms: float
    delays: list[Delay]
    costs: list[Cost]


class Watchers:
    """The process that runs the watchers."""

    def __init__(self, directory: pathlib.Path) -> None:
        self._results = directory / "arrivals"
        program = python("bench.watch_clients", str(self._results))
        self.process = Child("the watchers", program, directory / "watchers.stderr", HERE)

    @asynccontextmanager
    async def running(self, plan: Plan) -> AsyncIterator[list[Arrival]]:
        """Run watchers during a block. The yielded list gets their results when the block ends."""
        arrivals: list[Arrival] = []
        self.process.write_line(msgspec.json.encode(plan).decode())
        await asyncio.to_thread(self.process.expect, "watching")
        yield arrivals
        self.process.write_line("stop")
        await asyncio.to_thread(self.process.expect, "stopped")
        arrivals += msgspec.msgpack.decode(self._results.read_bytes(), type=list[Arrival])


async def measure_delay(endpoint: Endpoint, watchers: Watchers, rounds: int, seconds: float) -> Delay:
    """Alternate between lone reads, and lone writes of a watched key."""
    calls, samples = max(1, round(seconds * _LONE_CALLS_PER_SECOND)), []
    async with connect(endpoint) as store:
        await store.put(0, 0)
        for _ in range(rounds):
            reads, acknowledged = [], {}
            async with watchers.running(Plan(endpoint, 1)) as arrivals:
                for _ in range(calls):
                    began = time.monotonic_ns()
                    await store.get(0)
                    reads.append(time.monotonic_ns() - began)
                for _ in range(calls):
                    await asyncio.sleep(_PAUSE)
                    await store.put(0, stamp := time.monotonic_ns())
                    acknowledged[stamp] = time.monotonic_ns()
                await asyncio.sleep(10 * _PAUSE)
            if not arrivals:
                raise click.ClickException(f"{endpoint.system}'s watcher got no result: increase --seconds")
            # A write that was skipped arrives with the next result.
            seen = {
                stamp: next(each.at for each in arrivals if each.stamp >= stamp)
                for stamp in acknowledged
                if stamp <= arrivals[-1].stamp
            }
            late = [at - acknowledged[stamp] for stamp, at in seen.items()]
            whole = [at - stamp for stamp, at in seen.items()]
            samples.append([statistics.median(times) / 1e6 for times in (reads, late, whole)])
    read_ms, late_ms, whole_ms = map(statistics.median, zip(*samples, strict=True))
    ratios = [range_of(sample[column] / sample[0] for sample in samples) for column in (1, 2)]
    return Delay(endpoint.system, read_ms, late_ms, whole_ms, *ratios)


async def measure_cost(case: Case, watchers: Watchers, rounds: int, seconds: float) -> Cost:
    """Alternate between writers without watchers and with them."""
    alone, ratios, results, ages = [], [], [], []
    # Quiet watchers only renew their polls, all at about the same time. A shorter run would miss that.
    watched_seconds = max(seconds, POLL_SECONDS) if case.is_quiet else seconds
    others_before, total_before = _unrelated_seconds()
    async with connect(case.plan.endpoint) as store:
        for _ in range(rounds):
            alone.append((await _write(store, case.written, seconds / 3, seconds))[0])
            async with watchers.running(case.plan) as arrivals:
                rate, window = await _write(store, case.written, seconds / 3, watched_seconds)
            counted = [each for each in arrivals if each.at in window]
            ratios.append(rate / alone[-1])
            results.append(len(counted) / len(window) * 1e9)
            ages += [(each.at - each.stamp) / 1e6 for each in counted]
    others, total = _unrelated_seconds()
    return Cost(
        system=case.plan.endpoint.system,
        case=case.name,
        watchers=case.plan.watchers,
        writes_alone=statistics.median(alone),
        ratio=range_of(ratios),
        results=statistics.median(results),
        age_ms=statistics.median(ages) if ages else None,
        others=max(0.0, (others - others_before) / (total - total_before)),
    )


def _unrelated_seconds() -> tuple[float, float]:
    """Return the processor seconds that were used outside the benchmark, and all that the host has had."""
    busy, total = host_cpu_seconds()
    return busy - family_use(os.getpid())[0], total


async def _write(store: Store, keys: range, warm: float, seconds: float) -> tuple[float, range]:
    """Run the writers. Return their rate, and the monotonic nanoseconds in which it was measured."""
    numbers = cycle(keys)
    async with Writers(lambda _: store.put(next(numbers), time.monotonic_ns()), _WRITERS) as writers:
        await writers.until(lambda: writers.calls > 0)
        await asyncio.sleep(warm)
        began, before = time.monotonic_ns(), writers.calls
        await asyncio.sleep(seconds)
        await writers.until(lambda: writers.calls > before)
        window = range(began, time.monotonic_ns())
        return (writers.calls - before) / len(window) * 1e9, window


async def _calibrate_scan(subject: Subject) -> tuple[int, float]:
    """Return the number of rows whose scan takes about `_SCAN_SECONDS`, and the seconds that it takes."""
    async with Client(subject.nodes.addresses) as client:

        async def time_scan(rows: int) -> float:
            times = []
            for _ in range(5):
                began = time.monotonic()
                await client.call(subject.machine.latest, rows, 0)
                times.append(time.monotonic() - began)
            return statistics.median(times)

        rows = _ROWS // 10
        for _ in range(2):
            rows = min(_ROWS, round(rows * _SCAN_SECONDS / await time_scan(rows)))
        return rows, await time_scan(rows)


def cases_of(endpoints: Sequence[Endpoint], scales: Sequence[int], scanned_rows: int) -> list[Case]:
    """Return the cases, with `scale` watchers of keys and a tenth as many of scans. Only raftlog has scans."""
    cases = []
    for scale in scales:
        for name, first in (("keys, all written", 0), ("keys, others written", scale)):
            cases += [Case(name, Plan(each, scale), range(first, first + scale)) for each in endpoints]
        for name, is_distinct in (("equal scans", False), ("different scans", True)):
            plan = Plan(endpoints[0], scale // 10, scanned_rows, is_distinct)
            cases.append(Case(name, plan, range(min(1000, scanned_rows))))
    return cases


def _tables(report: Report) -> list[Table]:
    delays = table(
        "From a write to its watcher",
        ["system"],
        ["lone read, ms", "from the acknowledgement, ms", "in reads", "from the start, ms", "in reads"],
    )
    for delay in report.delays:
        figures = (
            delay.read_ms,
            delay.from_acknowledgement_ms,
            delay.from_acknowledgement.median,
            delay.from_start_ms,
            delay.from_start.median,
        )
        delays.add_row(delay.system, *(f"{figure:.2f}" for figure in figures))
    costs = table(
        f"{_WRITERS} writers with watchers; a scan takes {report.scan_ms:.0f} ms",
        ["system", "watched"],
        ["watchers", "writes/s", "ratio", "results/s", "every, s", "age, ms", "others"],
    )
    for cost in report.costs:
        costs.add_row(
            cost.system,
            cost.case,
            f"{cost.watchers:,}",
            f"{cost.writes_alone:,.0f}",
            f"{cost.ratio.median:.2f} ({cost.ratio.least:.2f}-{cost.ratio.most:.2f})",
            f"{cost.results:,.0f}",
            f"{cost.watchers / cost.results:.2f}" if cost.results else "",
            "" if cost.age_ms is None else f"{cost.age_ms:,.0f}",
            f"{cost.others:.0%}",
        )
    return [delays, costs]


@command()
@click.option(
    "--watchers",
    "scales",
    type=click.IntRange(10, _ROWS // 2),
    multiple=True,
    default=(1_000, 10_000),
    show_default=True,
    help="The watchers of keys; scans get a tenth as many. May be repeated.",
)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option("--seconds", type=click.FloatRange(0, min_open=True), default=1.2, show_default=True)
@directory_option
@json_option
def main(
    *, scales: tuple[int, ...], rounds: int, seconds: float, place: pathlib.Path | None, wants_json: bool
) -> None:
    """Measure watches of a Table on three nodes, and of etcd's keys if `etcd` is installed."""
    with ProgressBar() as bar, ExitStack() as stack:
        bar.begin("starting")
        home = stack.enter_context(scratch_directory(place))
        host, subject, watchers = describe_host(home), Subject(home, HERE, MODULE.format), Watchers(home)
        stack.enter_context(watchers.process)
        endpoints = [Endpoint("raftlog", stack.enter_context(subject.nodes).addresses, str(home / "rows.py"))]
        if shutil.which("etcd"):
            etcd = stack.enter_context(EtcdNodes(stack.enter_context(scratch_directory(place))))
            endpoints.append(Endpoint("etcd", etcd.addresses))
        else:
            click.echo("etcd is not measured, because it is not installed: apt install etcd-server", err=True)

        async def measure() -> Report:
            await subject.fill(_ROWS)
            scanned_rows, scan_seconds = await _calibrate_scan(subject)
            delays = [await measure_delay(each, watchers, rounds, seconds) for each in endpoints]
            cases, costs = cases_of(endpoints, scales, scanned_rows), []
            bar.begin("writing", len(cases))
            for case in cases:
                bar.advance(f"{case.plan.endpoint.system}: {case.plan.watchers:,} {case.name}")
                costs.append(await measure_cost(case, watchers, rounds, seconds))
            return Report(host, scan_seconds * 1e3, delays, costs)

        report = uvloop.run(measure())
    print_result(report, _tables(report), wants_json=wants_json)


if __name__ == "__main__":
    main()
