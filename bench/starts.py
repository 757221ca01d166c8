"""`python -m bench.starts`: how long a developer waits for imports, commands, a new cluster and a reload."""

import json
import pathlib
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

import click

from bench.command import command, directory_option, json_option, print_result, scratch_directory, table
from raftlog import BlockingClient
from raftlog.client.cluster_file import reserve_ports
from statemachines.kv import KeyValue

_IMPORTS = (
    "import asyncio, click, grpc, msgspec",
    "from raftlog import Machine",
    "from raftlog import Client",
)
"""The import statements to time. The first is the baseline: libraries that raftlog cannot do without."""
_RAFTLOG = (sys.executable, "-m", "raftlog")
_COUNTER = """
from raftlog import Machine, command


class Counter(Machine):
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return {edit}
"""
_POLL_SECONDS = 0.02
_SETTLING_SECONDS = 1.0
"""The pause in which new nodes finish their start. The baseline runs on an idle host too."""
_THINKING_SECONDS = 4.0
"""The pause before an edit, in which the cluster prepares the processes for its next reload."""


def seconds_of(*words: str) -> float:
    """Run a command that must succeed, and return the elapsed time."""
    began = time.monotonic()
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


@contextmanager
def running_cluster(directory: pathlib.Path, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run `raftlog cluster` in a new working directory, without waiting for its start."""
    words = (*_RAFTLOG, "cluster", "--dir", "data", "--json", *flags)
    with subprocess.Popen(words, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as cluster:
        try:
            yield cluster
        finally:
            cluster.terminate()


def wait_for_start(cluster: subprocess.Popen[bytes]) -> None:
    if cluster.stdout is None or not cluster.stdout.readline():
        raise click.ClickException("the cluster did not start")


def time_new_cluster(directory: pathlib.Path) -> dict[str, float]:
    directory.mkdir()
    began, data = time.monotonic(), directory / "data"
    with running_cluster(directory) as cluster:
        wait_for_start(cluster)
        with BlockingClient(data) as client:
            client.call(KeyValue.put, "key", b"value")
            first_write = time.monotonic() - began
        time.sleep(_SETTLING_SECONDS)
        return {
            "raftlog kv get": seconds_of(*_RAFTLOG, "kv", "get", "key", "--dir", str(data)),
            "a new cluster's first write": first_write,
        }


def time_reload(directory: pathlib.Path) -> float:
    """Return the time from saving a class until the first node's HTTP port gives a result of the new code."""
    directory.mkdir()
    file, (port,) = directory / "counter.py", reserve_ports(1)
    file.write_text(_COUNTER.format(edit=0))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call() -> object:
        with opener.open(f"http://127.0.0.1:{port}/v1/add", b"{}", timeout=60) as response:
            return json.load(response)["result"]

    with running_cluster(
        directory, "--machine", "counter:Counter", "--reload", "--http-port", str(port)
    ) as cluster:
        wait_for_start(cluster)
        call()
        time.sleep(_THINKING_SECONDS)
        began = time.monotonic()
        file.write_text(_COUNTER.format(edit=1))
        while call() != 1:
            time.sleep(_POLL_SECONDS)
        return time.monotonic() - began


def one_round(directory: pathlib.Path) -> dict[str, float]:
    """Run every measurement once, and return the seconds by label."""
    directory.mkdir()
    return {
        **{statement: seconds_of(sys.executable, "-c", statement) for statement in _IMPORTS},
        "raftlog --help": seconds_of(*_RAFTLOG, "--help"),
        **time_new_cluster(directory / "new"),
        "from saving to the new code's response": time_reload(directory / "reload"),
    }


@command()
@click.option("--rounds", type=click.IntRange(1), default=7, show_default=True)
@directory_option
@json_option
def main(rounds: int, place: pathlib.Path | None, wants_json: bool) -> None:
    """Print the median elapsed times, and their ratio to importing the libraries alone. Bytecode caching must be on."""
    with scratch_directory(place) as home:
        timings = [one_round(home / str(number)) for number in range(rounds)]
    medians = {label: statistics.median(timing[label] for timing in timings) for label in timings[0]}
    shown = table("", ["what"], ["seconds", "ratio"])
    for name, seconds in medians.items():
        shown.add_row(name, f"{seconds:.2f}", f"{seconds / medians[_IMPORTS[0]]:.1f}")
    print_result(medians, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
