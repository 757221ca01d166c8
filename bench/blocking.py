"""`python -m bench.blocking`: the speed of `BlockingClient` with and without direct ports."""

import pathlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median

import click
import msgspec

from bench.cluster import RaftlogNodes
from bench.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from raftlog import BlockingClient, Level
from statemachines.kv import KeyValue

REQUESTS: dict[str, Callable[[BlockingClient], object]] = {
    "write": lambda client: client.call(KeyValue.put, "key", bytes(128)),
    "linearizable read": lambda client: client.call(KeyValue.get, "key"),
    "local read": lambda client: client.at(Level.LOCAL).call(KeyValue.get, "key"),
}
LOADS = (*((request, 1) for request in REQUESTS), ("write", 16))


class BlockingRow(msgspec.Struct, frozen=True):
    """The median requests per second of one load on each transport, and the median of the rounds' ratios."""

    request: str
    threads: int
    grpc: float
    direct: float
    ratio: float


def measure_rate(client: BlockingClient, request: str, threads: int, seconds: float) -> float:
    """Repeat a request in several threads, and return the requests per second."""
    started = time.perf_counter()

    def repeat(_: int) -> int:
        count = 0
        while not count or time.perf_counter() - started < seconds:
            REQUESTS[request](client)
            count += 1
        return count

    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(repeat, range(threads))) / (time.perf_counter() - started)


@command()
@click.option("--rounds", type=click.IntRange(1), default=7, show_default=True)
@click.option("--seconds", type=click.FloatRange(0, min_open=True), default=0.5, show_default=True)
@directory_option
@json_option
def main(rounds: int, seconds: float, place: pathlib.Path | None, wants_json: bool) -> None:
    """Measure a BlockingClient on two three-node clusters, with and without direct ports, in alternating rounds."""
    rows = []
    with ExitStack() as stack, ProgressBar() as progress:
        progress.begin("the nodes", len(LOADS))
        clients = []
        for flags in ((), ("--direct-port", "0")):
            home = stack.enter_context(scratch_directory(place))
            nodes = stack.enter_context(RaftlogNodes(home, flags=flags))
            clients.append(stack.enter_context(BlockingClient(nodes.addresses)))
            measure_rate(clients[-1], "write", 1, seconds)  # warm up
        for request, threads in LOADS:
            pairs = [
                [measure_rate(client, request, threads, seconds) for client in clients] for _ in range(rounds)
            ]
            grpc, direct = zip(*pairs, strict=True)
            ratio = median(pair[1] / pair[0] for pair in pairs)
            rows.append(BlockingRow(request, threads, median(grpc), median(direct), ratio))
            progress.advance(request)
    shown = table("Requests per second", ["request"], ["threads", "gRPC", "direct", "ratio"])
    for row in rows:
        shown.add_row(
            row.request, str(row.threads), f"{row.grpc:,.0f}", f"{row.direct:,.0f}", f"{row.ratio:.2f}"
        )
    print_result(rows, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
