"""`python -m bench.scale.spreading`: how more nodes divide the work and the data of a spread topic.

All clusters get the same batches at the same fixed rate from an idempotent producer (confluent-kafka), in alternating
rounds. The topic has one partition in each record group.
"""

import asyncio
import pathlib
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from random import Random

import click
import msgspec
import uvloop
from confluent_kafka import KafkaError, Producer

from bench.harness.cluster import RaftlogNodes
from bench.harness.command import (
    ProgressBar,
    command,
    direct_option,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.scale.shards import (
    SETUP_SECONDS,
    allocated_bytes,
    nodes_option,
    processor_seconds,
    wait_for_preferred_leaders,
)
from bench.topics import BROKER_FLAGS, brokers_of
from raftlog import Client
from raftlog.admin import Operator
from raftlog.admin.machines import attach_groups
from raftlog.admin.members import Members
from raftlog.machine.routing.naming import spec_of_class
from statemachines.topics import Topics
from statemachines.topics.record_group import RecordGroup

_TOPIC = "load"
_VALUE = Random(0).randbytes(1000)
_BATCH_RECORDS = 250
_BATCH_MB = _BATCH_RECORDS * len(_VALUE) / 1e6


class Share(msgspec.Struct):
    """The measurements of the busiest node of one cluster."""

    nodes: int
    millis_per_mb: list[float] = []
    """For each round, the node's processor time divided by the MB that the whole cluster received."""
    mb_per_second: list[float] = []
    """The rate that each round reached. A host that falls short of `--rate` is overloaded."""
    disk_bytes: int = 0


async def spread(addresses: Sequence[str], shards: int) -> str:
    """Add record groups, wait until their preferred leaders are announced, and return the brokers' addresses."""
    async with Operator() as operator, Client(addresses) as client, asyncio.timeout(SETUP_SECONDS):
        members = Members(operator, addresses)
        await attach_groups(members, "topics", spec_of_class(RecordGroup), shards, timeout=SETUP_SECONDS)
        await wait_for_preferred_leaders(members)
        while True:
            groups = await client.call(Topics.record_groups)
            if sum(bool(group.leader.node) for group in groups.values()) == shards:
                return await brokers_of(addresses)
            await asyncio.sleep(0.2)


async def _create_topic(nodes: RaftlogNodes, partitions: int) -> None:
    async with Client(nodes.addresses) as client:
        await client.call(Topics.create, _TOPIC, partitions, {})


class _Load:
    """A producer that sends full batches to the partitions in turn, so that all clusters get the same requests."""

    def __init__(self, brokers: str, partitions: int, mb_per_second: float) -> None:
        self._partitions = partitions
        self._interval = _BATCH_MB / mb_per_second
        self._errors: list[KafkaError] = []
        self._producer = Producer(
            {
                "bootstrap.servers": brokers,
                "enable.idempotence": True,
                "batch.num.messages": _BATCH_RECORDS,
                "linger.ms": 1000,
                "queue.buffering.max.messages": 0,
                "delivery.report.only.error": True,
                "on_delivery": lambda error, _: self._errors.append(error),
                "log_level": 0,
            }
        )

    def run(self, seconds: float) -> float:
        """Produce for about `seconds`, and return the MB that were acknowledged."""
        batches = self._partitions * max(round(seconds / self._interval / self._partitions), 1)
        begun = time.monotonic()
        for number in range(batches):
            time.sleep(max(begun + number * self._interval - time.monotonic(), 0))
            for _ in range(_BATCH_RECORDS):
                self._producer.produce(_TOPIC, _VALUE, partition=number % self._partitions)
            self._producer.poll(0)
        if self._producer.flush(SETUP_SECONDS) or self._errors:
            reason = self._errors[0] if self._errors else "timed out"
            raise click.ClickException(f"records were not acknowledged ({reason}): lower --rate")
        return batches * _BATCH_MB


def _measure(load: _Load, nodes: RaftlogNodes, share: Share, seconds: float) -> None:
    before, begun = processor_seconds(nodes), time.monotonic()
    megabytes = load.run(seconds)
    busiest = max(after - used for used, after in zip(before, processor_seconds(nodes), strict=True))
    share.millis_per_mb.append(1000 * busiest / megabytes)
    share.mb_per_second.append(megabytes / (time.monotonic() - begun))


@command()
@nodes_option
@click.option("--shards", type=click.IntRange(1, 256), default=12, show_default=True, help="Record groups.")
@click.option("--rate", type=click.FloatRange(0.1), default=6.0, show_default=True, help="MB per second.")
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True)
@click.option(
    "--seconds", type=click.FloatRange(0.5), default=5.0, show_default=True, help="Duration of a round."
)
@direct_option
@directory_option
@json_option
def main(
    counts: Sequence[int],
    shards: int,
    rate: float,
    rounds: int,
    seconds: float,
    direct: bool,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Measure the busiest node's processor time and disk space, as a ratio to the first cluster size."""
    shares = [Share(nodes) for nodes in counts]
    flags = [*BROKER_FLAGS, *(["--direct-port=0"] if direct else [])]
    with ExitStack() as stack, ProgressBar() as bar:
        directories = [stack.enter_context(scratch_directory(place)) for _ in counts]
        runs = []
        for share, directory in zip(shares, directories, strict=True):
            bar.begin(f"starting {share.nodes} nodes")
            nodes = stack.enter_context(RaftlogNodes(directory, flags=flags, count=share.nodes))
            load = _Load(uvloop.run(spread(nodes.addresses, shards)), shards, rate)
            uvloop.run(_create_topic(nodes, shards))
            load.run(0)  # connecting is not measured
            runs.append((load, nodes, share))
        bar.begin("producing", total=rounds * len(runs))
        for load, nodes, share in runs * rounds:
            bar.advance(f"producing on {share.nodes} nodes")
            _measure(load, nodes, share, seconds)
        for share, directory in zip(shares, directories, strict=True):
            share.disk_bytes = max(map(allocated_bytes, directory.iterdir()))
    columns = ["cluster's MB/s", "ms per MB", "ratio", "disk, MiB", "ratio"]
    shown, first = table(f"The busiest node, with {shards} record groups", ["nodes"], columns), shares[0]
    for share in shares:
        ratios = (own / base for own, base in zip(share.millis_per_mb, first.millis_per_mb, strict=True))
        shown.add_row(
            str(share.nodes),
            f"{statistics.median(share.mb_per_second):.1f}",
            f"{statistics.median(share.millis_per_mb):.1f}",
            f"{statistics.median(ratios):.2f}",
            str(share.disk_bytes >> 20),
            f"{share.disk_bytes / first.disk_bytes:.2f}",
        )
    if any(statistics.median(share.mb_per_second) < 0.9 * rate for share in shares):
        shown.caption = "This host did not hold the rate: lower --rate, or compare fewer clusters at once."
    print_result(shares, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
