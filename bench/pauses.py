"""`python -m bench.pauses`: the latency of writes at a fixed rate, also during snapshots, comparisons and moves."""

import asyncio
import gc
import pathlib
import statistics
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import click
import msgspec

from bench.harness.cluster import RaftlogNodes
from bench.harness.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import START_SECONDS, ChildFailed, run_tuned
from bench.harness.raftlog_target import RaftlogTarget
from bench.harness.workload import Callers, FixedRate, Measurement, Span, Workload, run
from bench.peers import etcd
from bench.peers.system_run import measure_workloads
from raftlog.admin import Operator
from raftlog.admin.machines import add_machine
from raftlog.admin.members import Members
from raftlog.admin.members.placement import change_placement, wait_for_placement
from raftlog.admin.snapshots import take_snapshot
from raftlog.admin.state_comparison import compare
from raftlog.core.ids import NodeId
from raftlog.core.placement import PlacementChange
from raftlog.machine.routing.naming import MachineFlag

EVENTS = ("nothing", "snapshot", "comparison", "move")
_STORE = "store"
_PATIENCE = 300.0
_ETCD_SNAPSHOT_ENTRIES = 10_000
_WARM = 0.5


class Row(msgspec.Struct, frozen=True):
    """The latencies during one kind of event, as medians of the rounds."""

    during: str
    rate: int
    seconds: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    to_etcd: float | None
    """The 99.9th percentile as a multiple of etcd's in the same round."""


async def cause(event: str, operator: Operator, nodes: RaftlogNodes) -> None:
    """Make the store go through one of the `EVENTS`, and wait for its end."""
    if event == "nothing":
        return
    members = Members(operator, nodes.addresses)
    view = next(view for view in await members.groups() if view.name == _STORE)
    addresses = {(await operator.status(address)).node_id: address for address in nodes.addresses}
    if event == "snapshot":
        for node in view.listed.nodes:
            await take_snapshot(operator, addresses[node], view.group, stall_timeout=_PATIENCE)
    elif event == "comparison":
        await compare(members, timeout=_PATIENCE, group=view.group)
    else:
        source = min(set(view.listed.nodes) - {view.newest.leader})
        move = PlacementChange(
            move=_STORE, source=NodeId(source), target=NodeId(min(set(addresses) - set(view.listed.nodes)))
        )
        await change_placement(members, move, timeout=START_SECONDS)
        await wait_for_placement(members, patience=_PATIENCE)


async def measure(
    nodes: RaftlogNodes,
    load: FixedRate,
    span: Span,
    measured: dict[str, list[Measurement]],
    rounds: int,
    on_etcd: Callable[[Workload], Measurement],
) -> None:
    """Fill a store on three of the nodes, and append a measurement to each list of `measured` in each round."""
    async with Operator() as operator:
        flag = MachineFlag.parse(f"{_STORE}=kv")
        await add_machine(Members(operator, nodes.addresses), flag, timeout=START_SECONDS, replicas=3)
        target = RaftlogTarget(nodes.addresses, machine=_STORE)
        await target.open()
        try:
            with ProgressBar() as progress:
                progress.begin("filling the store", rounds * len(measured))
                await run(msgspec.structs.replace(load, fills=True), target, Span(0, _WARM))
                await cause("snapshot", operator, nodes)
                gc.freeze()  # a collection of this process's keys would count as a pause
                for _ in range(rounds):
                    for event, results in measured.items():
                        progress.advance(event)
                        if event == "etcd":
                            results.append(await asyncio.to_thread(on_etcd, load))
                        else:
                            results.append(
                                await run(load, target, span, during=partial(cause, event, operator, nodes))
                            )
        finally:
            await target.close()


def _row(event: str, rate: int, measured: dict[str, list[Measurement]]) -> Row:
    def median(name: str) -> float:
        return float(statistics.median(getattr(result, name) for result in measured[event]))

    pairs = zip(measured[event], measured.get("etcd", ()), strict=False)
    ratios = [ours.p999_ms / theirs.p999_ms for ours, theirs in pairs]
    to_etcd = statistics.median(ratios) if ratios else None
    return Row(event, rate, median("seconds"), median("p50_ms"), median("p99_ms"), median("p999_ms"), to_etcd)


@command()
@click.option(
    "--during", multiple=True, type=click.Choice(EVENTS), help="One kind of event; may be repeated."
)
@click.option("--keys", type=click.IntRange(1), default=500_000, show_default=True)
@click.option("--rate", type=click.IntRange(1), help="Run this many writes a second, and leave etcd out.")
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True)
@click.option(
    "--seconds", type=click.FloatRange(0.2), default=8.0, show_default=True, help="The min length of a run."
)
@directory_option
@json_option
def main(
    *,
    during: tuple[str, ...],
    keys: int,
    rate: int | None,
    rounds: int,
    seconds: float,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Measure the latency of writes at a third of the rate that etcd reaches with 512 callers.

    The store has replicas on three of four nodes with direct ports. A run lasts until its event has ended: a snapshot
    on each replica in turn, a comparison of the replicas, or the move of a follower. etcd takes a snapshot every 10,000
    writes.
    """
    if rate is None and (needs := etcd.missing_packages()):
        raise click.ClickException(f"etcd is not installed: pass --rate, or run: {needs}")
    span = Span(_WARM, seconds)
    measured: dict[str, list[Measurement]] = {event: [] for event in during or EVENTS}
    try:
        with scratch_directory(place) as home, scratch_directory(place) as etcd_home, ExitStack() as stack:
            peer = etcd.EtcdNodes(etcd_home)

            def on_etcd(load: Workload, span: Span = span) -> Measurement:
                [observed] = measure_workloads("etcd", peer, (load,), span, etcd_home)
                return observed.measure

            if rate is None:
                peer.snapshot_entries, measured["etcd"] = _ETCD_SNAPSHOT_ENTRIES, []
                stack.enter_context(peer)
                on_etcd(FixedRate(100, keys=keys, fills=True), Span(0, 1))
                rate = round(on_etcd(Callers(512, keys=keys)).rate / 3)
            # Only the requested snapshots are taken.
            flags = ("--direct-port=0", "--snapshot-entries=1000000000", "--snapshot-bytes=100GiB")
            nodes = stack.enter_context(RaftlogNodes(home, flags=flags, count=4))
            run_tuned(measure(nodes, FixedRate(rate, keys=keys), span, measured, rounds, on_etcd))
    except ChildFailed as failure:
        raise click.ClickException(str(failure)) from failure
    rows = [_row(event, rate, measured) for event in measured]
    shown = table(
        f"{rate:,} writes a second", ["during"], ["seconds", "p50 ms", "p99 ms", "p99.9 ms", "to etcd"]
    )
    for row in rows:
        figures = (f"{figure:.1f}" for figure in (row.seconds, row.p50_ms, row.p99_ms, row.p999_ms))
        shown.add_row(row.during, *figures, "" if row.to_etcd is None else f"{row.to_etcd:.2f}")
    print_result(rows, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
