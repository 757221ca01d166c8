"""`python -m bench.fixtures`: how long a test of a FastAPI route takes, with the in-process node and with real nodes.

One run of pytest alternates between both kinds of test. A test's time includes the setup and the teardown of its
fixtures. The first test of each kind also imports modules, so it is shown apart from the median of the others.
"""

import pathlib
import statistics
import subprocess
from xml.etree import ElementTree as ET

import click

from bench.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.processes import python

_FILES = {
    "pyproject.toml": '[tool.raftlog]\nmachine = "shop:Shop"\n',
    "shop.py": """
from dataclasses import dataclass

from raftlog import Machine, Table, command, query


@dataclass
class Order:
    customer: str


class Shop(Machine):
    orders: Table[int, Order]

    @command
    def place(self, customer: str) -> int:
        self.orders[id := len(self.orders) + 1] = Order(customer)
        return id

    @query
    def order(self, id: int) -> Order:
        return self.orders[id]
""",
    "test_route.py": """
from contextlib import asynccontextmanager

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from raftlog import Client
from shop import Order, Shop

client = Client()


@asynccontextmanager
async def lifespan(app):
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/orders")
async def place(customer: str) -> Order:
    return await client.call(Shop.order, await client.call(Shop.place, customer))


KINDS = {
    "real": pytest.mark.raft_cluster(nodes=NODES),
    "in_process": pytest.mark.raft_cluster(in_process=True),
}
CASES = [pytest.param(kind, marks=mark, id=f"{kind}-{n}") for n in range(TESTS) for kind, mark in KINDS.items()]


@pytest.mark.parametrize("kind", CASES)
def test_route(raft_cluster, kind):
    with TestClient(app) as browser:
        assert browser.post("/orders?customer=ann").json() == {"customer": "ann"}
""",
}


def measure(folder: pathlib.Path, rounds: int, nodes: int) -> dict[str, list[float]]:
    """Run the tests in a new project, and return the seconds of each test by its kind."""
    for name, text in _FILES.items():
        (folder / name).write_text(text.replace("NODES", str(nodes)).replace("TESTS", str(rounds + 1)))
    flags = ("-q", "-p", "no:cacheprovider", "--junitxml=times.xml", f"--basetemp={folder / 'tmp'}")
    done = subprocess.run(python("pytest", *flags), cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        raise click.ClickException(f"the tests have failed:\n{done.stdout}{done.stderr}")
    seconds: dict[str, list[float]] = {"real": [], "in_process": []}
    for case in ET.parse(folder / "times.xml").iter("testcase"):
        seconds[case.attrib["name"].partition("[")[2].partition("-")[0]].append(float(case.attrib["time"]))
    return seconds


@command()
@click.option("--rounds", type=click.IntRange(1), default=9, show_default=True)
@click.option(
    "--nodes", type=click.IntRange(1), default=3, show_default=True, help="The number of real nodes."
)
@directory_option
@json_option
def main(rounds: int, nodes: int, place: pathlib.Path | None, wants_json: bool) -> None:
    """Print the seconds of a test with real nodes and with `in_process=True`, and the ratio of their medians."""
    with scratch_directory(place) as folder, ProgressBar() as bar:
        bar.begin("running the tests")
        seconds = measure(folder, rounds, nodes)
    first = {kind: times[0] for kind, times in seconds.items()}
    medians = {kind: statistics.median(times[1:]) for kind, times in seconds.items()}
    shown = table("", ["nodes"], ["first test, s", "median, s", "ratio"])
    for kind, label in ("real", f"{nodes} real"), ("in_process", "1 in the process"):
        shown.add_row(
            label, f"{first[kind]:.3f}", f"{medians[kind]:.3f}", f"{medians[kind] / medians['real']:.3f}"
        )
    result = {"first": first, "median": medians, "ratio": medians["in_process"] / medians["real"]}
    print_result(result, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
