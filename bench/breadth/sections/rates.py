"""The rates of `kv` over gRPC, with the workloads, nodes and event loop of `bench.peers`."""

from typing import Final

from bench.breadth.meter import PER_SECOND, Meter, Series
from bench.harness.cluster import RaftlogNodes
from bench.harness.processes import run_tuned
from bench.harness.raftlog_target import RaftlogTarget
from bench.harness.workload import Callers, Readers, Span, Workload, run

RUN: Final = run_tuned
_WORKLOADS: Final[dict[str, Workload]] = {
    "1 writer": Callers(1),
    "64 writers": Callers(64),
    "512 writers": Callers(512),
    "1 reader": Readers(1),
}


async def measure(meter: Meter) -> None:
    span = Span(warm=0.1 * meter.size.scale, seconds=0.5 * meter.size.scale)
    async with RaftlogNodes(meter.home) as nodes, RaftlogTarget(nodes.addresses) as target:
        for number, (name, workload) in enumerate(_WORKLOADS.items()):
            await run(workload, target, span)
            rates = []
            for _ in range(2 * meter.size.rounds + 1):  # elapsed time is noisier than processor time
                async with meter.exclusive(name):
                    rates.append((await run(workload, target, span)).rate)
            meter.report(Series(name, PER_SECOND, rates, "1 writer" if number else None))
