"""`python -m bench.scale.spread_transactions`: what a Kafka transaction costs across record groups."""

import asyncio
import pathlib
import statistics
import time

import click
import msgspec
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined] # it is there, and documented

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
from bench.harness.processes import START_SECONDS
from bench.scale.spreading import spread
from bench.topics import BROKER_FLAGS
from statemachines.topics.settings import SPREAD

_GROUPS = 3
_LAYOUTS = (("home", (0, 1, 2)), ("spread", (0, 3, 6)), ("spread", (0, 1, 2)))
"""The topic and partitions of a transaction in the home, in one record group, and in three."""
_LOADS = ((3, 40), (3_000, 15))
"""Pairs of records per transaction and transactions per round."""


class Cost(msgspec.Struct):
    """The medians of one load. The ratios are medians of paired rounds."""

    records: int
    home_ms: float
    one_group_ms: float
    three_groups_ms: float
    to_home: float
    to_one_group: float


def _commit(producer: Producer, topic: str, partitions: tuple[int, ...], records: int, count: int) -> float:
    """Commit `count` transactions, and return the milliseconds per transaction."""
    began, value = time.perf_counter(), bytes(100)
    for _ in range(count):
        producer.begin_transaction()
        for number in range(records):
            producer.produce(topic, value, partition=partitions[number % len(partitions)])
        producer.commit_transaction(START_SECONDS)
    return (time.perf_counter() - began) * 1000 / count


def _measure(addresses: str, rounds: int, bar: ProgressBar) -> list[Cost]:
    admin = AdminClient({"bootstrap.servers": addresses})
    topics = [NewTopic("home", 3, config={SPREAD: "false"}), NewTopic("spread", 3 * _GROUPS)]
    for created in admin.create_topics(topics).values():
        created.result(START_SECONDS)
    producer = Producer({"bootstrap.servers": addresses, "transactional.id": "bench"})
    producer.init_transactions(START_SECONDS)
    for layout in _LAYOUTS:
        _commit(producer, *layout, 3, 5)
    costs = []
    for records, count in _LOADS:
        bar.begin(f"{records:,} records per transaction")
        times = [[_commit(producer, *layout, records, count) for layout in _LAYOUTS] for _ in range(rounds)]
        rows = ((home, one, three, three / home, three / one) for home, one, three in times)
        costs.append(Cost(records, *map(statistics.median, zip(*rows, strict=True))))
    return costs


@command()
@click.option("--rounds", type=click.IntRange(1), default=9, show_default=True)
@direct_option
@directory_option
@json_option
def main(rounds: int, direct: bool, place: pathlib.Path | None, wants_json: bool) -> None:
    """Time one producer's transactions on three partitions: in the home, in one record group, and in three."""
    flags = [*BROKER_FLAGS, *(["--direct-port=0"] if direct else [])]
    with (
        ProgressBar() as bar,
        scratch_directory(place) as directory,
        RaftlogNodes(directory, flags=flags) as nodes,
    ):
        costs = _measure(asyncio.run(spread(nodes.addresses, _GROUPS)), rounds, bar)
    columns = ["home ms", "one group ms", "three groups ms", "to home", "to one group"]
    shown = table("Transactions", ["records"], columns)
    for cost in costs:
        shown.add_row(f"{cost.records:,}", *(f"{figure:.1f}" for figure in msgspec.structs.astuple(cost)[1:]))
    print_result(costs, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
