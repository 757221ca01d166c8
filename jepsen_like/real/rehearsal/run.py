"""One rehearsal: start the deployment, load and disturb it, check what happened, and write the report."""

import asyncio
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from time import monotonic
from typing import Any

import msgspec

from jepsen_like.check import write_jsonl
from jepsen_like.real.rehearsal.configuration import STORE
from jepsen_like.real.rehearsal.deployment import ARCHIVE, Deployment, until
from jepsen_like.real.rehearsal.disturbances import DISTURBANCES, LANES, Lane
from jepsen_like.real.rehearsal.loads import LOADS, RunningLoad
from jepsen_like.real.rehearsal.monitor import Monitor, check_metrics
from jepsen_like.real.rehearsal.report import LoadResult, Options, Report, Violation
from raftlog import CallFailed, CallUnknown, Client
from raftlog.util.tracebacks import leaf_errors
from statemachines.kv import KeyValue

REPORT = "report.json"
_EXTRA_ROUNDS = 5
"""How often a disturbance that has not been exercised is tried again after the planned end."""
_PROGRESS_SECONDS = 10.0


async def rehearse(
    options: Options, directory: Path, progress: Callable[[str], None] = lambda line: None
) -> Report:
    """Run a rehearsal in an empty directory, which afterwards has the report, the histories and the programs' logs.

    The run ends at the first failure. The nodes' data and the archive are deleted if the run passes.

    Raises:
        CannotRehearse: the host lacks nginx or /proc.
    """
    async with Deployment(directory, options.python) as deployment:
        rehearsal = _Rehearsal(options, deployment, progress)
        violations = await rehearsal.run()
    report = rehearsal.report(violations)
    (directory / REPORT).write_bytes(msgspec.json.format(msgspec.json.encode(report), indent=2))
    if report.outcome == "passed":
        for name in (ARCHIVE, *(node.name for node in deployment.all_nodes)):
            shutil.rmtree(directory / name)
    return report


class _Rehearsal:
    """The state of a rehearsal in progress."""

    def __init__(self, options: Options, deployment: Deployment, progress: Callable[[str], None]) -> None:
        self._options = options
        self._deployment = deployment
        self._progress = progress
        self._loads = [
            RunningLoad(name, load, deployment, Random(f"{options.seed}/{name}"))
            for name, load in LOADS.items()
        ]
        self._monitor = Monitor(deployment, lambda: sum(load.writes for load in self._loads))
        self._exercised = Counter(dict.fromkeys(options.disturbances, 0))
        self._latest: dict[str, str] = {}
        """The disturbance that each lane has started last."""
        self._began = monotonic()

    async def run(self) -> list[str]:
        """Run all phases, and return the violations that ended the run early."""
        violations: list[str] = []
        try:
            async with _in_background(self._monitor.watch_processes(), self._monitor.watch_metrics()):
                await self._run_phases()
            self._monitor.check_programs()
        except* Violation as group:
            context = f" (latest disturbances: {', '.join(self._latest.values())})" if self._latest else ""
            violations += [f"at {self._now():.0f} s{context}: {error}" for error in leaf_errors(group)]
        return violations

    def report(self, violations: list[str]) -> Report:
        """Save the histories and the samples, run the checkers, and decide the outcome."""
        self._progress("checking the histories")
        directory = self._deployment.directory
        (directory / "samples.json").write_bytes(msgspec.json.encode(dict(self._monitor.samples)))
        results: dict[str, LoadResult] = {}
        for load in self._loads:
            history = load.history()
            with (directory / f"{load.name}.jsonl").open("wb") as file:
                write_jsonl(history, file)
            results[load.name] = load.check(history)
        return Report.of(
            self._options,
            violations=violations,
            exercised=dict(self._exercised),
            loads=results,
            trends=list(self._monitor.trends()),
        )

    async def _run_phases(self) -> None:
        self._progress("starting the nodes, nginx and an archiver")
        await self._deployment.start()
        for load in self._loads:
            await load.set_up()

        self._began = monotonic()
        async with _in_background(self._report_progress()), asyncio.TaskGroup() as clients:
            for load in self._loads:
                clients.create_task(load.run(), name=load.name)
            async with asyncio.TaskGroup() as lanes:
                for lane in LANES:
                    lanes.create_task(self._run_lane(lane), name=lane.name)
                await asyncio.sleep(self._options.seconds)
            async with asyncio.TaskGroup() as finishing:
                for load in self._loads:
                    finishing.create_task(load.finish())

        self._progress("making the final reads, and verifying the archive")
        for load in self._loads:
            await load.read_all()
        await self._wait_for_archiver()
        for node in self._deployment.all_nodes:
            await check_metrics(self._deployment, node)
        await self._deployment.stop()
        await self._verify_archive()

    async def _run_lane(self, lane: Lane) -> None:
        """Run a lane's disturbances one at a time, in shuffled cycles, during the lane's periods."""
        random, seconds = Random(f"{self._options.seed}/{lane.name}"), self._options.seconds
        names = [name for name in self._options.disturbances if DISTURBANCES[name].lane is lane]
        if not names:
            return
        order = _shuffled_cycles(names, random)
        for start, end in lane.periods:
            await asyncio.sleep(max(0, start * seconds - self._now()))
            while self._now() < end * seconds:
                await self._disturb(next(order), random)
                await asyncio.sleep(max(0, min(lane.pause, end * seconds - self._now())))
        # A slow host makes the run longer, not invalid.
        for name in names * _EXTRA_ROUNDS:
            if not self._exercised[name]:
                await self._disturb(name, random)

    async def _disturb(self, name: str, random: Random) -> None:
        disturbance = DISTURBANCES[name]
        self._latest[disturbance.lane.name] = name
        self._log(f"{name} begins")
        count = await disturbance.run(self._deployment, Random(random.random()))
        self._exercised[name] += count
        self._log(f"{name} ends: {count} exercised")

    def _log(self, event: str) -> None:
        """Record an event with a timestamp in the format of the nodes' logs."""
        with (self._deployment.directory / "disturbances.log").open("a") as log:
            log.write(f"timestamp={datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ} {event}\n")

    async def _wait_for_archiver(self) -> None:
        """Write a last key, and wait until the running archiver has copied it."""
        deployment, value = self._deployment, f"end of seed {self._options.seed}"

        async def is_written() -> bool:
            try:
                async with Client(
                    deployment.addresses(), tls=deployment.tls_files("app"), machine=STORE
                ) as client:
                    await client.call(KeyValue.put, "last", value.encode())
            except CallFailed, CallUnknown:
                return False
            return True

        async def is_archived() -> bool:
            read = ("at", "latest", "--in", ARCHIVE, "kv", "get", "last", "--machine", STORE)
            return await deployment.raftlog(*read) == (0, value)

        await until("the last key is written", is_written)
        await until("the archive has the last key", is_archived)

    async def _verify_archive(self) -> None:
        code, output = await self._deployment.raftlog("archive", "verify", ARCHIVE)
        if code:
            raise Violation(f"`raftlog archive verify` exited with code {code}: {output}")

    async def _report_progress(self) -> None:
        while True:
            await asyncio.sleep(max(_PROGRESS_SECONDS, self._options.seconds / 60))
            operations = ", ".join(f"{load.name} {load.successes:,}" for load in self._loads)
            exercised = sum(map(bool, self._exercised.values()))
            self._progress(
                f"{self._now():.0f} of {self._options.seconds} s: operations: {operations}; "
                f"{exercised} of {len(self._exercised)} disturbances exercised"
            )

    def _now(self) -> float:
        """Return the seconds since the clients started."""
        return monotonic() - self._began


@asynccontextmanager
async def _in_background(*coroutines: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run coroutines until the block ends. An exception in any of them cancels the block."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in coroutines]
        yield
        for task in tasks:
            task.cancel()


def _shuffled_cycles(names: Sequence[str], random: Random) -> Iterator[str]:
    while True:
        yield from random.sample(names, len(names))
