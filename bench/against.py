"""`python -m bench.against CHECKOUT`: compare the speed of this checkout's nodes with another checkout's."""

import pathlib
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack

import click
import msgspec
import uvloop

from bench.cluster import RaftlogNodes
from bench.command import (
    command,
    direct_option,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.figures import Range, range_of
from bench.interleaving import Sample, run_interleaved, speed_ratio
from bench.raftlog_target import RaftlogTarget
from bench.system_run import measure_workloads
from bench.workload import READS, STANDARD, Span, Workload
from raftlog import BlockingClient
from statemachines.kv import HistoryLimits, KeyValue

_HERE = pathlib.Path(__file__).parent.parent
_WARM = 0.15


class Comparison(msgspec.Struct, frozen=True):
    """The results of one workload on both checkouts. Ratios divide this checkout by the other within a round."""

    workload: str
    here: float
    """Median calls per second of this checkout; `there` is the other checkout's."""
    there: float
    speed: Range
    """Speed ratio; above 1, this checkout is faster."""
    work: Range
    """Ratio of the nodes' or the clients' CPU time per call; below 1, this checkout is cheaper."""


async def compare(
    clusters: Sequence[RaftlogNodes], loads: Sequence[Workload], rounds: int, span: Span
) -> list[Comparison]:
    """Run each workload on the two clusters in interleaved rounds, and return one comparison per workload."""
    async with AsyncExitStack() as stack:
        targets = []
        for nodes in clusters:
            client = RaftlogTarget(nodes.addresses)
            await client.open()
            stack.push_async_callback(client.close)
            targets.append((client, nodes.processes.values()))
        return [_comparison(load, *await run_interleaved(targets, load, rounds, span)) for load in loads]


def compare_clients(
    nodes: RaftlogNodes, checkout: pathlib.Path, load: Workload, rounds: int, span: Span
) -> Comparison:
    """Run a workload on one cluster with the clients of both checkouts, in alternating rounds."""
    runs: tuple[list[Sample], list[Sample]] = [], []
    with scratch_directory() as home:
        for _ in range(rounds):
            for source, samples in zip((_HERE, checkout), runs, strict=True):
                [observed] = measure_workloads("raftlog", nodes, (load,), span, home, source=source)
                samples.append(Sample(observed.measure, observed.spent["client"].whole_us))
    return _comparison(load, *runs)


def _comparison(load: Workload, here: Sequence[Sample], there: Sequence[Sample]) -> Comparison:
    return Comparison(
        workload=load.name,
        here=range_of(turn.measure.rate for turn in here).median,
        there=range_of(turn.measure.rate for turn in there).median,
        speed=speed_ratio(here, there),
        work=range_of(current.work / baseline.work for current, baseline in zip(here, there, strict=True)),
    )


@command()
@click.argument("checkout", type=click.Path(exists=True, file_okay=False, path_type=pathlib.Path))
@click.option("--rounds", type=click.IntRange(1), default=20, show_default=True)
@click.option("--seconds", type=click.FloatRange(0, min_open=True), default=0.5, show_default=True)
@click.option(
    "--load",
    multiple=True,
    type=click.Choice([workload.name for workload in (*STANDARD, *READS)]),
    help="Run this workload instead of the default write workloads; may be repeated.",
)
@click.option("--history", is_flag=True, help="Let this checkout's store keep 100,000 past versions.")
@direct_option
@click.option("--clients", is_flag=True, help="Compare the clients instead, both on this checkout's nodes.")
@directory_option
@json_option
def main(
    *,
    checkout: pathlib.Path,
    rounds: int,
    seconds: float,
    load: tuple[str, ...],
    history: bool,
    direct: bool,
    clients: bool,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Compare three nodes of this checkout with three nodes of CHECKOUT, using this checkout's client for both.

    Create a checkout with `git worktree add --detach ../before COMMIT`. To see the noise, compare this checkout
    with itself.
    """
    if not (checkout / "raftlog" / "__main__.py").is_file():
        raise click.BadParameter(f"{checkout} is not a raftlog checkout: it has no raftlog/__main__.py")
    loads = [workload for workload in (*STANDARD, *READS) if workload.name in load] or STANDARD
    flags, span = ("--direct-port", "0") if direct else (), Span(warm=_WARM, seconds=seconds)
    with ExitStack() as stack:
        clusters = [
            stack.enter_context(
                RaftlogNodes(stack.enter_context(scratch_directory(place)), flags=flags, source=source)
            )
            for source in ((_HERE,) if clients else (_HERE, checkout))
        ]
        if history:
            with BlockingClient(clusters[0].addresses) as client:
                client.call(KeyValue.keep_history, HistoryLimits(versions=100_000))
        if clients:
            rows = [compare_clients(clusters[0], checkout, workload, rounds, span) for workload in loads]
        else:
            rows = uvloop.run(compare(clusters, loads, rounds, span))
    shown = table("", ["load"], ["calls/s", "there", "speed", "processor time"])
    for row in rows:
        figures = (
            f"{row.here:,.0f}",
            f"{row.there:,.0f}",
            f"{row.speed.median:.2f}",
            f"{row.work.median:.2f}",
        )
        shown.add_row(row.workload, *figures)
    print_result(rows, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
