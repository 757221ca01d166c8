"""`python -m bench.deployments CHECKOUT`: how long a deployment delays writes, beside another checkout's restart."""

import asyncio
import pathlib
import runpy
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from datetime import datetime
from functools import partial
from typing import Any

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
from bench.harness.processes import ChildFailed
from bench.harness.ranges import Range, range_of
from bench.harness.writers import Writers
from raftlog import Client
from raftlog.admin import Operator, StatusReply, Unreachable
from raftlog.admin.bootstrap import awaits_restart
from raftlog.admin.local_cluster import restart_rank
from raftlog.admin.reports.deployments import is_standby
from raftlog.admin.reports.redundancy import wait_for_verdict
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.ids import META_GROUP

HERE = pathlib.Path(__file__).parent.parent
PATIENCE = 900.0
_PAUSE = 0.01
"""Seconds between two writes, which leave the processors to the nodes."""
_SETTLE_SECONDS = 1.0
_FILL_ROWS = 5_000
_ROWS = {
    "dataclass": "from dataclasses import dataclass\n\n@dataclass\nclass Row:",
    "pydantic": "from pydantic import BaseModel\n\nclass Row(BaseModel):",
}
_MODULE = """
from raftlog import Machine, command
{row}
    owner: str
    amount: int
    is_open: bool

class Rows(Machine):
    rows: dict[str, Row]

    def __init__(self) -> None:
        self.rows = {{}}

    @command
    def put(self, first: int, count: int, amount: int) -> None:
        for number in range(first, first + min(count, {limit})):
            self.rows[f"row-{{number:08}}"] = Row(owner=f"owner-{{number:08}}", amount=amount, is_open=True)
"""
"""Versions differ in a limit that no command reaches, so that every release accepts the change."""


class Wait(msgspec.Struct, frozen=True):
    """The longest wait of a write during one rolling restart."""

    seconds: float
    timeline: list[str]
    """What the nodes logged during that wait, with the seconds since it began."""


class Result(msgspec.Struct, frozen=True):
    """The longest waits with one state, one for each round."""

    rows: str
    entries: int
    deployment: list[Wait]
    restart: list[Wait]
    """Rolling restarts with unchanged code."""
    deployment_there: list[Wait]
    restart_there: list[Wait]
    to_deployment: Range
    """A deployment here, divided by a deployment there in the same round."""
    to_restart: Range
    """A deployment here, divided by a restart there in the same round."""


class Subject:
    """The nodes of one checkout that run `Rows`."""

    flags: Sequence[str] = ()

    def __init__(
        self, directory: pathlib.Path, checkout: pathlib.Path, source: Callable[..., str], count: int = 3
    ) -> None:
        """`source(limit=...)` returns the text of the class's module."""
        self._module, self._source, self._limit = directory / "rows.py", source, _FILL_ROWS
        self._change_code()
        self.machine: Any = runpy.run_path(str(self._module), run_name="rows")["Rows"]
        self._put = self.machine.put
        self.nodes = RaftlogNodes(
            directory,
            flags=("--machine", "rows:Rows", *self.flags),
            count=count,
            source=checkout,
            working_directory=directory,
        )

    async def fill(self, entries: int, start: int = 0) -> None:
        """Write the rows, and let every node take a snapshot."""
        async with Client(self.nodes.addresses, deadline=PATIENCE) as client, Operator() as operator:
            for first in range(start, entries, _FILL_ROWS):
                await client.call(self._put, first, min(_FILL_ROWS, entries - first), 0)
            for address in self.nodes.addresses:
                await wait_for_status(operator, address, _has_hash_seed, PATIENCE)
                await snapshot(operator, address)

    async def restart(self, entries: int, *, changes_code: bool) -> Wait:
        """Restart the nodes one at a time under a writer, and return the writer's longest wait."""
        if changes_code:
            self._change_code()
        log: list[str] = []
        async with Client(self.nodes.addresses, deadline=PATIENCE) as client, Operator() as operator:
            change = self._writer(client, entries)

            async def write(number: int) -> None:
                await asyncio.sleep(_PAUSE)
                await change(number)

            await write(0)  # opens the session
            async with Writers(write, 1) as writers:
                ranks = {each: restart_rank(await operator.status(each)) for each in self.nodes.addresses}
                for address in sorted(ranks, key=ranks.__getitem__):
                    log += await self._restart_node(operator, address)
                for address in ranks:
                    await wait_for_status(operator, address, _runs_its_code, PATIENCE)
                await asyncio.sleep(_SETTLE_SECONDS)
        log += (line for address in ranks for line in self.nodes.log_lines(address))
        longest = max(writers.answers, key=lambda answer: answer.waited)
        seconds, ended = longest.waited - _PAUSE, longest.at + time.time() - time.monotonic()
        return Wait(seconds, _timeline(log, ended - seconds, ended))

    def _writer(self, client: Client, entries: int) -> Callable[[int], Awaitable[object]]:
        """Return the function that makes the write with a number."""
        return lambda number: client.call(self._put, number * 7919 % entries, 1, number)

    async def _restart_node(self, operator: Operator, address: str) -> list[str]:
        """Restart a node by the manual's steps, and return the log of its former process."""
        verdict, _ = await wait_for_verdict(operator, self.nodes.addresses, [address], wait=PATIENCE)
        if not verdict.may_stop:
            raise ChildFailed(str(verdict))
        await asyncio.to_thread(self.nodes.stop_node, address)
        log = self.nodes.log_lines(address)
        self.nodes.restart(address)
        await wait_for_status(operator, address, is_ready, PATIENCE)
        return log

    def _change_code(self) -> None:
        self._limit += 1
        self._module.write_text(self._source(limit=self._limit))


async def snapshot(operator: Operator, address: str) -> None:
    """Let a node take a snapshot. A node that encodes a large dict may not respond for seconds."""
    while True:
        covers = (await wait_for_status(operator, address, lambda node: bool(node.groups))).groups[0].applied
        with suppress(Unreachable):
            await take_snapshot(operator, address, META_GROUP, covers=covers, stall_timeout=PATIENCE)
            return


def is_ready(node: StatusReply) -> bool:
    return node.serving and not node.why_not_ready


def _has_hash_seed(node: StatusReply) -> bool:
    """Return whether a new node has restarted itself with the cluster's hash seed."""
    return is_ready(node) and not awaits_restart(node)


def _runs_its_code(node: StatusReply) -> bool:
    return is_ready(node) and not any(map(is_standby, node.groups))


def _timeline(log: Sequence[str], began: float, ended: float) -> list[str]:
    events = []
    for line in log:
        stamp, _, event = line.partition(" ")
        if stamp.startswith("timestamp="):
            at = datetime.fromisoformat(stamp.removeprefix("timestamp=")).timestamp()
            if began - 5 * _PAUSE <= at <= ended:
                events.append((at - began, event))
    return [f"{at:6.3f} {event}" for at, event in sorted(events)]


async def measure(here: Subject, there: Subject, rows: str, entries: int, rounds: int) -> Result:
    """Fill both clusters, and alternate between their restarts and deployments."""
    cases = (here, True), (here, False), (there, True), (there, False)
    waits: list[list[Wait]] = [[] for _ in cases]
    for subject in here, there:
        await subject.fill(entries)
    for _ in range(rounds):
        for (subject, changes_code), results in zip(cases, waits, strict=True):
            results.append(await subject.restart(entries, changes_code=changes_code))
    deployment, restart, deployment_there, restart_there = waits
    to_deployment, to_restart = (
        range_of(own.seconds / other.seconds for own, other in zip(deployment, baseline, strict=True))
        for baseline in (deployment_there, restart_there)
    )
    return Result(
        rows, entries, deployment, restart, deployment_there, restart_there, to_deployment, to_restart
    )


@command()
@click.argument("checkout", type=click.Path(exists=True, file_okay=False, path_type=pathlib.Path))
@click.option("--entries", type=click.IntRange(1), multiple=True, default=(100, 100_000), show_default=True)
@click.option("--rows", type=click.Choice(list(_ROWS)), multiple=True, default=list(_ROWS), show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option(
    "--timeline", is_flag=True, help="Show what the nodes logged during each deployment's longest wait."
)
@directory_option
@json_option
def main(
    *,
    checkout: pathlib.Path,
    entries: tuple[int, ...],
    rows: tuple[str, ...],
    rounds: int,
    timeline: bool,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Measure the longest wait of a write while three nodes restart one at a time, with and without a changed class.

    The nodes of CHECKOUT do the same in alternating rounds. Create it with `git worktree add --detach ../before
    COMMIT`. The ratios divide a deployment here by a deployment and by a restart there.
    """
    if not (checkout / "raftlog" / "__main__.py").is_file():
        raise click.BadParameter(f"{checkout} is not a raftlog checkout: it has no raftlog/__main__.py")
    results = []
    with ProgressBar() as bar:
        for count, kind in ((count, kind) for count in entries for kind in rows):
            bar.begin(f"{count:,} {kind} rows")
            with ExitStack() as stack:
                here, there = (
                    Subject(
                        stack.enter_context(scratch_directory(place)),
                        source,
                        partial(_MODULE.format, row=_ROWS[kind]),
                    )
                    for source in (HERE, checkout)
                )
                stack.enter_context(here.nodes)
                stack.enter_context(there.nodes)
                results.append(uvloop.run(measure(here, there, kind, count, rounds)))
    figures = [
        "entries",
        "deployment",
        "restart",
        "deployment there",
        "restart there",
        "to deployment",
        "to restart",
    ]
    shown = table("The longest wait of a write in seconds; medians of the rounds", ["rows"], figures)
    for result in results:
        cases = result.deployment, result.restart, result.deployment_there, result.restart_there
        medians = (f"{statistics.median(wait.seconds for wait in waits):.3f}" for waits in cases)
        ratios = (f"{ratio.median:.2f}" for ratio in (result.to_deployment, result.to_restart))
        shown.add_row(result.rows, f"{result.entries:,}", *medians, *ratios)
    print_result(results, [shown], wants_json=wants_json)
    for result in results if timeline and not wants_json else ():
        for wait in result.deployment:
            click.echo(f"\n{result.entries:,} {result.rows} rows: {wait.seconds:.3f} s")
            click.echo("\n".join(wait.timeline))


if __name__ == "__main__":
    main()
