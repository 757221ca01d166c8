"""`python -m bench.reads`: compares the speed of reads of each consistency level on one cluster."""

import pathlib
from collections.abc import Sequence
from contextlib import AsyncExitStack

import click
import msgspec
import uvloop

from bench.cluster import RaftlogNodes
from bench.command import command, directory_option, json_option, print_result, scratch_directory, table
from bench.figures import Range, range_of
from bench.interleaving import run_interleaved, speed_ratio
from bench.raftlog_target import RaftlogTarget
from bench.workload import READS, Span
from raftlog import Level


class ReadPath(msgspec.Struct, frozen=True):
    """A consistency level, and the kind of node that serves the read."""

    level: str
    node: str
    """"leader" or "follower" for a client that stays at that node, or "any node" for a default client."""

    @property
    def name(self) -> str:
        """The label in the results table."""
        return f"{self.level}, {self.node}"


READ_PATHS = (
    ReadPath("linearizable", "any node"),
    ReadPath("linearizable", "leader"),
    ReadPath("lease", "leader"),
    ReadPath("linearizable", "follower"),
    ReadPath("lease", "follower"),
    ReadPath("own-writes", "follower"),
    ReadPath("bounded:1", "follower"),
    ReadPath("local", "follower"),
)
"""The read paths to measure. The first is the default, and the baseline for the ratios."""


class ReadRow(msgspec.Struct, frozen=True):
    """The aggregated rounds of one workload on one read path. `ratio` is the speed relative to the default path."""

    way: str
    workload: str
    rate: Range
    p50_ms: Range
    ratio: Range


async def measure(addresses: Sequence[str], rounds: int, span: Span) -> list[ReadRow]:
    """Measure every read path under every read workload, in interleaved rounds."""
    rows = []
    async with AsyncExitStack() as stack:
        targets = []
        for way in READ_PATHS:
            node = addresses[way.node == "follower"]
            target = RaftlogTarget([node], follow=way.node == "any node", level=Level.parse(way.level))
            await target.open()
            stack.push_async_callback(target.close)
            targets.append((target, ()))
        for load in READS:
            samples = await run_interleaved(targets, load, rounds, span)
            for way, turns in zip(READ_PATHS, samples, strict=True):
                rows.append(
                    ReadRow(
                        way=way.name,
                        workload=load.name,
                        rate=range_of(turn.measure.rate for turn in turns),
                        p50_ms=range_of(turn.measure.p50_ms for turn in turns),
                        ratio=speed_ratio(turns, samples[0]),
                    )
                )
    return rows


@command()
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option("--seconds", type=click.FloatRange(0, min_open=True), default=2.0, show_default=True)
@directory_option
@json_option
def main(rounds: int, seconds: float, place: pathlib.Path | None, wants_json: bool) -> None:
    """Measure reads at each consistency level, on the leader and on a follower, with one client and no writes.

    Ratios are relative to a default client's reads in the same round. They compare latency for one caller,
    and throughput for 64.
    """
    with scratch_directory(place) as home, RaftlogNodes(home) as nodes:
        rows = uvloop.run(measure(nodes.addresses, rounds, Span(warm=min(0.5, seconds / 2), seconds=seconds)))
        nodes.stop()
    shown = table("", ["level", "load"], ["reads/s", "p50 ms", "ratio"])
    for row in rows:
        figures = (f"{row.rate.median:,.0f}", f"{row.p50_ms.median:.2f}", f"{row.ratio.median:.2f}")
        shown.add_row(row.way, row.workload, *figures)
    print_result(rows, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
