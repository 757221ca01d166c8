"""`python -m bench.starts`: how long imports, a command and a new cluster take, beside the libraries alone."""

import pathlib
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from bench.command import command, directory_option, json_option, print_result, scratch_directory, table

_IMPORTS = (
    "import asyncio, click, google.protobuf.descriptor_pool, grpc, msgspec",
    "import raftlog",
    "from raftlog import Client",
)
"""The first is the baseline: what a command needs of others."""
_RAFTLOG = (sys.executable, "-m", "raftlog")


def processor_seconds(*words: str) -> float:
    """Of a command that succeeds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


@contextmanager
def new_cluster(directory: pathlib.Path) -> Iterator[float]:
    """Runs `raftlog cluster`; gives the seconds until it has served."""
    began, words = time.monotonic(), (*_RAFTLOG, "cluster", "--dir", str(directory), "--json")
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as cluster:
        try:
            if cluster.stdout is None or not cluster.stdout.readline():
                raise click.ClickException(f"the cluster did not start: see its logs in {directory}")
            yield time.monotonic() - began
        finally:
            cluster.terminate()


def one_round(directory: pathlib.Path) -> dict[str, float]:
    """Seconds, by what was done."""
    found = {each: processor_seconds(sys.executable, "-c", each) for each in _IMPORTS}
    with new_cluster(directory) as seconds:
        processor_seconds(*_RAFTLOG, "kv", "put", "key", "value", "--dir", str(directory))
        found["raftlog kv get"] = processor_seconds(*_RAFTLOG, "kv", "get", "key", "--dir", str(directory))
    return {**found, "a new raftlog cluster serves (elapsed)": seconds}


@command()
@click.option("--rounds", type=click.IntRange(1), default=7, show_default=True)
@directory_option
@json_option
def main(rounds: int, place: pathlib.Path | None, wants_json: bool) -> None:
    """Medians of processor time, and their ratio to that of importing the libraries. Python must keep its bytecode."""
    with scratch_directory(place) as home:
        found = [one_round(home / str(number)) for number in range(rounds)]
    medians = {what: statistics.median(each[what] for each in found) for what in found[0]}
    shown = table("", ["what"], ["seconds", "ratio"])
    for what, seconds in medians.items():
        shown.add_row(what, f"{seconds:.2f}", f"{seconds / medians[_IMPORTS[0]]:.1f}")
    print_result(medians, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
