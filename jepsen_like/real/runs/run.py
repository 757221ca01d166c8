"""A single test run: clients call a cluster under faults, then the history and the nodes' logs are checked."""

import asyncio
import shutil
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from random import Random
from statistics import quantiles
from time import monotonic_ns

import msgspec

from jepsen_like.check import Verdict, write_jsonl
from jepsen_like.faults import AnyFault, OneWay, Partition, Ring
from jepsen_like.real.faults.nemesis import Nemesis, Stage
from jepsen_like.real.faults.schedules import SCHEDULES, schedule
from jepsen_like.real.nodes.broken_builds import CLIENTS
from jepsen_like.real.nodes.cluster_base import RaftlogCluster
from jepsen_like.real.nodes.system import RAFTLOG
from jepsen_like.real.runs.clients import FIRST_AND_LAST_CLIENT, Clients
from jepsen_like.real.runs.cpu_pressure import CpuPressure
from jepsen_like.real.runs.log_check import check_logs, read_log
from jepsen_like.real.runs.recovery_times import (
    HEALED_LIMIT,
    Successes,
    late_waits,
    waits_after_heals,
    waits_after_lost_leaders,
    with_waits,
)
from jepsen_like.real.system import HostFailed, Nodes, System
from jepsen_like.real.trial import Figures, InjectedFault, Outcome, Report, Trial, Wait
from jepsen_like.report.pages.files import HISTORY, REPORT, write_run
from jepsen_like.sim.campaign import build_info
from jepsen_like.workloads.registry import OVER_HTTP
from jepsen_like.workloads.workload import CheckerVerdict, Workload
from raftlog.core.ids import Index

LEAST_SHARE_OF_SUCCESSES = 0.2
"""The fraction of the planned operations that must succeed for a run to be valid."""
_DIRECT_POLL_SECONDS = 0.5


async def run(
    trial: Trial,
    workload: Workload,
    directory: Path,
    progress: Callable[[str], None] = lambda line: None,
    *,
    system: System = RAFTLOG,
    command: str = "",
) -> Report:
    """Run a trial, and write the history, the report, an HTML page and the nodes' log files to `directory`.

    The nodes' data directories are deleted if the run passes, because a whole matrix of runs would fill the disk.
    `command` is recorded in the report as the shell command that repeats the run.
    """
    random = Random(f"{trial.seed}/{trial.workload}/{trial.schedule}")
    names = [f"n{number}" for number in range(1, trial.nodes + 1)]
    scheduled = schedule(trial.schedule, random, names, trial.seconds * 1_000_000)
    faults = [fault for fault in scheduled if system.can(fault)]
    async with system.nodes(trial, workload.machine, directory, random) as cluster:
        running = _Run(trial, workload, cluster, system, faults, random, progress)
        report = msgspec.structs.replace(
            await running.run(), command=command, commit=build_info.this_build().commit
        )
    if report.outcome == "passed":
        for host in cluster.hosts.values():
            shutil.rmtree(host.directory, ignore_errors=True)
    with (directory / HISTORY).open("wb") as file:
        write_jsonl(running.clients.history, file)
    (directory / REPORT).write_bytes(msgspec.json.format(msgspec.json.encode(report), indent=2))
    write_run(directory)
    return report


class _Run:
    """The state of a run in progress on a started cluster."""

    def __init__(
        self,
        trial: Trial,
        workload: Workload,
        cluster: Nodes,
        system: System,
        faults: Sequence[AnyFault],
        random: Random,
        progress: Callable[[str], None],
    ) -> None:
        self._trial = trial
        self._workload = workload
        self._cluster = cluster
        self._connect = partial(system.client, trial)
        self._progress = progress
        self._setup_requests = list(workload.first())
        self._nemesis = Nemesis(cluster, faults, self._observe)
        self.clients = Clients(
            workload,
            cluster.addresses,
            rate=trial.rate,
            random=random,
            session=trial.broken not in CLIENTS,
            connect=self._connect,
        )
        self._pressure = CpuPressure()
        self._began = 0
        self._active: dict[int, InjectedFault] = {}
        """The faults in progress, keyed by `id(fault)`."""
        self._faults: list[InjectedFault] = []
        """Faults that have ended or were skipped."""
        self._problems: list[str] = []
        self._was_direct = False
        """Whether both peers and clients had direct connections just before the first fault."""
        self._healed: float | None = None
        self._recovered_after: float | None = None

    async def run(self) -> Report:
        """Run the workload under faults, heal the cluster, run the checkers, and return the report."""
        # Set up the workload's initial state. These calls are not part of the history.
        async with self._connect(self._cluster.addresses, Random(self._trial.seed)) as client:
            for request in self._setup_requests:
                await self._workload.perform(client, request, FIRST_AND_LAST_CLIENT)
        self._began = monotonic_ns()
        async with asyncio.TaskGroup() as tasks:
            sampling = tasks.create_task(self._pressure.run(self._began), name="pressure")
            watching = tasks.create_task(self._watch_direct_links(), name="direct links")
            tasks.create_task(self.clients.run(self._trial.clients), name="clients")
            await self._nemesis.run()
            await self._nemesis.sleep_until(self._trial.seconds)
            # Heal while the clients are still running, to measure how soon the cluster serves again.
            await self._heal()
            self.clients.stop()
            sampling.cancel()
            watching.cancel()
        # The logs can be read only from stopped nodes, and compared only if the nodes converged.
        committed = await self._stop_nodes()
        verdicts = list(self._workload.judge(self.clients.history))
        if committed:
            verdicts.append(await self._check_logs(committed))
        return self._report(verdicts)

    def _observe(self, stage: Stage, fault: AnyFault, targets: Sequence[str], leader: str) -> None:
        """Record the time at which a fault reached a stage. This is the nemesis's `Observer`."""
        now = self._now()
        match stage:
            case "begins":
                self._active[id(fault)] = InjectedFault(
                    fault=fault, targets=tuple(targets), began=now, leader=leader
                )
                kind = type(fault).__name__.lower()
                self._progress(f"{now:6.1f} s  {kind} {', '.join(dict.fromkeys(targets))}")
            case "hits":
                self._active[id(fault)] = msgspec.structs.replace(self._active[id(fault)], hit=now)
            case "ends":
                self._faults.append(msgspec.structs.replace(self._active.pop(id(fault)), ended=now))
            case "skipped":
                self._faults.append(InjectedFault(fault=fault, targets=(), began=now))

    async def _watch_direct_links(self) -> None:
        """Report each change in the nodes' numbers of direct connections, until cancelled."""
        previous = ""
        while self._trial.direct and isinstance(self._cluster, RaftlogCluster):
            links = {name: status.direct for name, status in (await self._cluster.statuses()).items()}
            if not (self._active or self._faults):
                has_peers = self._trial.nodes == 1 or any(node.peers for node in links.values())
                has_clients = self._trial.workload in OVER_HTTP or any(
                    node.clients for node in links.values()
                )
                self._was_direct = has_peers and has_clients
            counts = ", ".join(f"{name} {len(node.peers)}/{node.clients}" for name, node in links.items())
            if counts != previous:
                self._progress(f"{self._now():6.1f} s  direct peers/clients: {counts or 'no node responds'}")
                previous = counts
            await asyncio.sleep(_DIRECT_POLL_SECONDS)

    def _now(self) -> float:
        """Return the seconds since the clients started."""
        return (monotonic_ns() - self._began) / 1e9

    async def _heal(self) -> None:
        await self._nemesis.heal()
        self._healed = healed = self._now()
        try:
            async with asyncio.timeout(HEALED_LIMIT):
                await self.clients.next_success()
            self._recovered_after = self._now() - healed
        except TimeoutError:
            self._problems.append(f"nothing succeeded within {HEALED_LIMIT:g} s of the heal")

    async def _stop_nodes(self) -> Index:
        """Make the final reads, wait for the nodes to converge, and stop the nodes.

        Returns:
            The commit index, or 0 if the reads timed out or the nodes did not converge.
        """
        try:
            async with asyncio.timeout(6 * HEALED_LIMIT):
                await self.clients.read_all()
            return await self._cluster.settled()
        except HostFailed as failed:
            self._problems.append(str(failed))
        except TimeoutError:
            self._problems.append("the last reads got no response")
        return Index(0)

    async def _check_logs(self, committed: Index) -> CheckerVerdict:
        members = [host for host in self._cluster.hosts.values() if not host.wiped]
        logs = {host.name: await read_log(host.directory) for host in members}
        return check_logs(logs, committed, self._setup_requests, self.clients.history, self._workload.command)

    def _report(self, verdicts: Sequence[CheckerVerdict]) -> Report:
        invalid = self._invalid_reasons()
        faults = with_waits(
            sorted(self._faults, key=lambda fault: fault.began), self._successes(), self._pressure
        )
        return Report(
            trial=self._trial,
            outcome=_outcome(verdicts, self._problems, invalid),
            judged=tuple(verdicts),
            figures=self._figures(faults),
            struck=faults,
            problems=(*self._problems, *invalid),
            began=self._began,
            healed=self._healed,
            late=tuple(late_waits(faults, self._trial.nodes)),
        )

    def _successes(self) -> Successes:
        calls = zip(self.clients.success_times, self.clients.latencies, strict=True)
        return Successes(
            [((ended - latency - self._began) / 1e9, (ended - self._began) / 1e9) for ended, latency in calls]
        )

    def _invalid_reasons(self) -> list[str]:
        """Return the reasons why the run is inconclusive: too few successful calls, or no effective fault."""
        trial, counts = self._trial, self.clients.counts
        reasons: list[str] = []
        min_successes = LEAST_SHARE_OF_SUCCESSES * trial.clients * trial.rate * trial.seconds
        if counts["ok"] < min_successes:
            reasons.append(f"only {counts['ok']} operations succeeded; a valid run needs {min_successes:.0f}")
        injected = [record.fault for record in self._faults if record.ended is not None]
        if SCHEDULES[trial.schedule] and not injected:
            reasons.append(
                "no fault of the schedule was injected: the run was too short, or had no leader when one was due"
            )
        partitioned = any(isinstance(fault, Partition | OneWay | Ring) for fault in injected)
        if partitioned and not self._cluster.network.blocked_count:
            reasons.append("the partitions had no effect: no traffic hit a cut link")
        if trial.cut_direct_only and not partitioned:
            reasons.append("no direct port was blocked: the schedule injected no partition")
        if trial.direct and not self._was_direct:
            reasons.append("the peers or the clients had no direct connection before the first fault")
        return reasons

    def _figures(self, faults: Sequence[InjectedFault]) -> Figures:
        times, latencies = sorted(self.clients.success_times), sorted(self.clients.latencies)
        percentiles = quantiles(latencies, n=100) if len(latencies) > 1 else [0.0] * 99
        counts = self.clients.counts
        return Figures(
            ok=counts["ok"],
            failed=counts["fail"],
            unknown=counts["info"],
            longest_gap=max((later - earlier for earlier, later in pairwise(times)), default=0) / 1e9,
            recovered_after=self._recovered_after,
            median_ms=percentiles[49] / 1e6,
            p99_ms=percentiles[98] / 1e6,
            leader_lost=_longest(waits_after_lost_leaders(faults, self._trial.nodes)),
            healed=_longest(waits_after_heals(faults)),
        )


def _longest(waits: Iterable[tuple[InjectedFault, Wait]]) -> float | None:
    return max((wait.seconds for _, wait in waits), default=None)


def _outcome(verdicts: Sequence[CheckerVerdict], problems: Sequence[str], invalid: Sequence[str]) -> Outcome:
    if problems or any(result.verdict is Verdict.INVALID for result in verdicts):
        return "failed"
    if invalid or any(result.verdict is Verdict.UNKNOWN for result in verdicts):
        return "invalid"
    return "passed"
