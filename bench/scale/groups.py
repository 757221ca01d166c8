"""`python -m bench.scale.groups`: how the number of Raft groups affects memory, idle CPU, latency and failover."""

import asyncio
import pathlib
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

import click
import msgspec
import uvloop

from bench.harness.cluster import RaftlogNodes, wait_for_status
from bench.harness.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import peak_memory, processor_micros
from raftlog import Client
from raftlog.admin import Operator, StatusReply
from raftlog.core.leadership.transfer import FIT_TIMEOUTS
from statemachines.kv import KeyValue

_BUSY_CALLERS = 256
_LONE_WRITES = 100


class Cost(msgspec.Struct):
    """The measurements of one three-node cluster."""

    name: str
    groups: int
    idle: float = 0.0
    """CPU use of an idle node, in percent of one core."""
    memory: float = 0.0
    """Peak memory of the largest node, in MiB."""
    lone: float = 0.0
    """Median latency of a write to the last group, in milliseconds."""
    beside_load: float = 0.0
    """Median latency of a write to the last group while the first group is under load, in milliseconds."""
    led_again: float = 0.0
    """Seconds from killing the first group's leader until every group has acknowledged a write."""


def _name(group: int) -> str:
    return f"kv{group}" if group else ""


def _flags(groups: int) -> list[str]:
    return [f"--machine={_name(group)}=kv" if group else "--machine=kv" for group in range(groups)] * (
        groups > 1
    )


def _all_led(count: int, status: StatusReply) -> bool:
    return sum(bool(group.leader) for group in status.groups) == count


async def _wait_for_stable_leaders(clusters: Sequence[RaftlogNodes], costs: Sequence[Cost]) -> None:
    """Wait until every group has a leader and leader placement has stabilised."""
    async with Operator() as operator:
        for nodes, cost in zip(clusters, costs, strict=True):
            for address in nodes.addresses:
                await wait_for_status(operator, address, partial(_all_led, cost.groups), 60 + cost.groups)
    await asyncio.sleep(FIT_TIMEOUTS + 2)


def _measure_idle(clusters: Sequence[RaftlogNodes], costs: Sequence[Cost], seconds: float) -> None:
    """Record the idle CPU use and memory of all clusters over the same interval, so that noise affects them equally."""
    before, begun = [processor_micros(nodes.processes.values()) for nodes in clusters], time.monotonic()
    time.sleep(seconds)
    for nodes, cost, used in zip(clusters, costs, before, strict=True):
        pids = nodes.processes.values()
        cost.idle = (processor_micros(pids) - used) / len(pids) / (time.monotonic() - begun) / 1e4
        cost.memory = max(map(peak_memory, pids)) / (1 << 20)


async def _median_write_latency(client: Client) -> float:
    times = []
    for _ in range(_LONE_WRITES):
        begun = time.perf_counter()
        await client.call(KeyValue.put, "lone", b"v")
        times.append(1000 * (time.perf_counter() - begun))
    return statistics.median(times)


async def _keep_busy(client: Client) -> None:
    while True:
        await client.call_many(
            KeyValue.put, [(f"key {number}", bytes(100)) for number in range(_BUSY_CALLERS)]
        )


def _leads_first(status: object) -> bool:
    return isinstance(status, StatusReply) and status.groups[0].role == "leader"


async def _measure_calls(nodes: RaftlogNodes, cost: Cost) -> None:
    async with Client(nodes.addresses, deadline=30) as client, Operator() as operator:
        machines = [client.machine(_name(group)) for group in range(cost.groups)]
        await asyncio.gather(*(machine.call(KeyValue.put, "k", b"v") for machine in machines))
        cost.lone = await _median_write_latency(machines[-1])
        async with Client(nodes.addresses, deadline=30) as second_client, asyncio.TaskGroup() as tasks:
            busy = [tasks.create_task(_keep_busy(second_client)) for _ in range(4)]
            cost.beside_load = await _median_write_latency(machines[-1])
            for task in busy:
                task.cancel()
        statuses = await operator.statuses(nodes.addresses)
        nodes.kill_node(next(address for address, status in statuses.items() if _leads_first(status)))
        begun = time.monotonic()
        await asyncio.gather(*(machine.call(KeyValue.put, "k", b"v") for machine in machines))
        cost.led_again = time.monotonic() - begun


@command()
@click.option(
    "--groups", "counts", type=click.IntRange(1, 256), multiple=True, default=[1, 10, 20], show_default=True
)
@click.option(
    "--seconds",
    type=click.FloatRange(0, min_open=True),
    default=10.0,
    show_default=True,
    help="Duration of the idle measurement.",
)
@click.option(
    "--against",
    "checkout",
    type=click.Path(exists=True, file_okay=False, path_type=pathlib.Path),
    help="Also measure another checkout, with one group.",
)
@directory_option
@json_option
def main(
    counts: Sequence[int],
    seconds: float,
    checkout: pathlib.Path | None,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Measure three-node clusters that run different numbers of key-value stores. All clusters run concurrently."""
    planned = [(Cost("this checkout", count), None) for count in counts]
    costs, sources = zip(*planned, *([(Cost("the other", 1), checkout)] if checkout else []), strict=True)
    with ExitStack() as stack, ProgressBar() as steps:
        steps.begin("starting the nodes")
        clusters = [
            stack.enter_context(
                RaftlogNodes(
                    stack.enter_context(scratch_directory(place)), flags=_flags(cost.groups), source=source
                )
            )
            for cost, source in zip(costs, sources, strict=True)
        ]
        uvloop.run(_wait_for_stable_leaders(clusters, costs))
        steps.begin("doing nothing")
        _measure_idle(clusters, costs, seconds)
        steps.begin("writing, and killing a node")
        for nodes, cost in zip(clusters, costs, strict=True):
            uvloop.run(_measure_calls(nodes, cost))
    figures = "groups", "idle, % of a core", "MiB", "lone write, ms", "beside load, ms", "all led again, s"
    shown = table("Each of three nodes", ["nodes of"], figures)
    for cost in costs:
        times = f"{cost.lone:.1f}", f"{cost.beside_load:.1f}", f"{cost.led_again:.2f}"
        shown.add_row(cost.name, str(cost.groups), f"{cost.idle:.2f}", f"{cost.memory:.0f}", *times)
    print_result(costs, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
