"""Measures the import, export and deletion by prefix of many keys, and how long another client waits meanwhile.

Each size gets a new cluster of three nodes. The commands run as a user runs them, in a process of their own, while one
client alternates writes and linearizable reads. Time and memory should grow no faster than the number of keys.
"""

import asyncio
import os
import pathlib
import subprocess
import time
from collections.abc import Awaitable, Callable
from functools import partial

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
from bench.processes import ChildFailed, cpu_used, peak_memory, python
from bench.writers import Writers
from raftlog import Client
from statemachines.kv import KeyValue
from statemachines.kv.cli.export_file import Record, own_lines

PREFIX = "bulk/"


class Phase(msgspec.Struct):
    """The figures of one phase, in seconds and bytes."""

    name: str
    keys: int
    seconds: float
    command_cpu: float
    leader_cpu: float
    command_memory: int
    node_memory: int
    """The highest peak of any node since its start."""
    longest_wait: float


@command()
@click.option(
    "--keys", type=click.IntRange(10), default=1_000_000, show_default=True, help="The larger size."
)
@click.option(
    "--value-bytes", type=click.IntRange(0), default=100, show_default=True, help="The size of a value."
)
@directory_option
@json_option
def main(keys: int, value_bytes: int, place: pathlib.Path | None, wants_json: bool) -> None:
    """Import, export and delete a tenth of the keys, and then all of them."""
    phases: list[Phase] = []
    with ProgressBar() as bar:
        for size in (keys // 10, keys):
            with scratch_directory(place) as directory, RaftlogNodes(directory) as nodes:
                phases += asyncio.run(_measure(nodes, directory, size, value_bytes, bar))
    columns = [
        "keys",
        "seconds",
        "command CPU s",
        "leader CPU s",
        "command MiB",
        "node MiB",
        "longest wait ms",
    ]
    result = table("Bulk operations", ["phase"], columns)
    for phase in phases:
        result.add_row(
            phase.name,
            f"{phase.keys:,}",
            *(f"{seconds:.1f}" for seconds in (phase.seconds, phase.command_cpu, phase.leader_cpu)),
            *(f"{size >> 20:,}" for size in (phase.command_memory, phase.node_memory)),
            f"{phase.longest_wait * 1000:,.0f}",
        )
    print_result(phases, [result], wants_json=wants_json)


async def _measure(
    nodes: RaftlogNodes, directory: pathlib.Path, keys: int, value_bytes: int, bar: ProgressBar
) -> list[Phase]:
    source, copy, leader = directory / "source.jsonl", directory / "copy.jsonl", nodes.processes["leader"]
    records = (Record(f"{PREFIX}{number:012}", b"%0*d" % (value_bytes, number)) for number in range(keys))
    with source.open("wb") as file:
        file.writelines(own_lines(records, PREFIX, ""))

    def kv(*arguments: str) -> Callable[[], Awaitable[tuple[float, int]]]:
        return partial(
            asyncio.to_thread, _run, *arguments, *(f"--node={address}" for address in nodes.addresses)
        )

    async with Client(nodes.addresses, deadline=60) as client:

        async def call(number: int) -> None:
            await (
                client.call(KeyValue.get, "other") if number % 2 else client.call(KeyValue.put, "other", b"1")
            )

        async def delete() -> tuple[float, int]:
            usage = await kv("delete", "--prefix", PREFIX)()
            # The nodes free the keys in the background. Each key advances the version, as does each of our writes.
            while await client.call(KeyValue.store_version) - (len(other.answers) + 1) // 2 < version + keys:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            return usage

        await call(0)
        phases = []
        steps = {
            "import": kv("import", str(source)),
            "export": kv("export", PREFIX, "-o", str(copy)),
            "delete": delete,
        }
        for name, step in steps.items():
            bar.begin(f"{name}: {keys:,} keys")
            version = await client.call(KeyValue.store_version)
            began, cpu_before = time.monotonic(), cpu_used(leader).whole
            async with Writers(call, 1) as other:
                cpu, memory = await step()
            seconds, leader_cpu = time.monotonic() - began, cpu_used(leader).whole - cpu_before
            node_memory = max(map(peak_memory, nodes.processes.values()))
            wait = max(answer.waited for answer in other.answers)
            phases.append(Phase(name, keys, seconds, cpu, leader_cpu, memory, node_memory, wait))
        left = await client.call(KeyValue.count, PREFIX)
    with source.open("rb") as expected, copy.open("rb") as exported:
        next(expected), next(exported)  # the headers differ in their position
        if left or any(line != other_line for line, other_line in zip(expected, exported, strict=True)):
            raise ChildFailed("the export differs from the import, or the deletion has left keys")
    return phases


def _run(*arguments: str) -> tuple[float, int]:
    """Run `raftlog kv`, and return its CPU seconds and its peak memory in bytes."""
    with subprocess.Popen(
        python("raftlog", "kv", *arguments), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    ) as process:
        assert process.stderr is not None
        errors = process.stderr.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise ChildFailed(f"raftlog kv {arguments[0]} failed: {errors.decode(errors='replace')}")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024


if __name__ == "__main__":
    main()
