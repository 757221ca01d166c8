"""The command `python -m jepsen_like real`: one run on real processes, or a matrix of them."""

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import click
from rich.table import Table

from jepsen_like.cli.sim_options import json_option
from jepsen_like.faults.spelling import public_name, stored_kind
from jepsen_like.real.containers import cluster as containers
from jepsen_like.real.faults.schedules import SCHEDULES
from jepsen_like.real.network.namespace import NoNamespaces, check_namespace_support
from jepsen_like.real.nodes.broken_builds import BUILDS
from jepsen_like.real.runs.matrix import RunMatrix
from jepsen_like.real.trial import Report, Trial
from jepsen_like.report.pages.files import PAGE
from jepsen_like.util.console import print_json, stderr_console, stdout_console
from jepsen_like.util.exit_codes import Exit
from jepsen_like.workloads.registry import OVER_HTTP, WORKLOADS
from raftlog.cli.parameters import WholeDuration

ALL = "all"


class _ScheduleChoice(click.Choice[str]):
    """The name of a schedule in either spelling, converted to the form that reports store."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return stored_kind(super().convert(public_name(value), param, ctx))


@click.command()
@click.option(
    "--workload",
    "workloads",
    type=click.Choice([*WORKLOADS, ALL]),
    multiple=True,
    default=("register",),
    show_default=True,
    help="May be repeated. `all` leaves out http-txn.",
)
@click.option(
    "--schedule",
    "schedules",
    type=_ScheduleChoice([*map(public_name, SCHEDULES), ALL]),
    multiple=True,
    default=("kill",),
    show_default=True,
    help="Which faults; may be repeated.",
)
@click.option(
    "--broken",
    type=click.Choice(BUILDS),
    default=None,
    help="A build with a planted bug.",
)
@click.option("--runs", type=click.IntRange(1), default=1, show_default=True, help="Runs per combination.")
@click.option("--first-seed", type=click.IntRange(0), default=0, show_default=True)
@click.option(
    "--seconds",
    type=WholeDuration("seconds", 20),
    default=60,
    show_default=True,
    help="Duration of the load, per run.",
)
@click.option("--nodes", type=click.IntRange(1, 9), default=3, show_default=True)
@click.option("--clients", type=click.IntRange(1), default=8, show_default=True)
@click.option(
    "--rate",
    type=click.FloatRange(0.1),
    default=20.0,
    show_default=True,
    help="Operations per client and second.",
)
@click.option(
    "--network",
    type=click.Choice(["streams", "packets"]),
    default="streams",
    show_default=True,
    help="What the network between nodes delays or loses; `packets` needs root.",
)
@click.option("--direct", is_flag=True, help="Give each node a direct port; needs --network packets.")
@click.option(
    "--cut-direct-only", is_flag=True, help="Make partitions block only the direct ports; needs --direct."
)
@click.option(
    "--old-release",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Run the even-numbered nodes from this checkout of an earlier release.",
)
@click.option(
    "--compose",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Run the nodes in the containers of this Compose file: the docker-compose.yml of a checkout.",
)
@click.option(
    "--at-once",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Runs at the same time; each keeps about two processors busy.",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("runs"),
    show_default=True,
    help="The directory with a folder for each run; a run that has a report is not repeated.",
)
@json_option
def real(
    workloads: tuple[str, ...],
    schedules: tuple[str, ...],
    broken: str | None,
    runs: int,
    first_seed: int,
    seconds: int,
    nodes: int,
    clients: int,
    rate: float,
    network: Literal["streams", "packets"],
    direct: bool,
    cut_direct_only: bool,
    old_release: Path | None,
    compose: Path | None,
    at_once: int,
    directory: Path,
    as_json: bool,
) -> int:
    """Run a cluster of real processes, inject faults, and check every response that its clients receive.

    Every combination of the given workloads and schedules runs `--runs` times. Each run gets a folder with its
    history, its report and the nodes' logs.

    Exit codes: 0 all runs passed; 1 a run failed; 2 no run failed, but a run could not start, or proves nothing
    because too few requests succeeded or no fault was injected.
    """
    known_schedules = list(SCHEDULES)
    if direct and network != "packets":
        raise click.UsageError(
            "direct connections would bypass the proxies that inject faults: add --network packets"
        )
    if cut_direct_only and not (direct and shutil.which("nft")):
        raise click.UsageError(
            "--cut-direct-only needs --direct, and the command nft from the package nftables"
        )
    if old_release and compose:
        raise click.UsageError("with --compose all nodes run one image: remove --old-release")
    if old_release and not (old_release / "raftlog" / "__init__.py").exists():
        raise click.UsageError(f"{old_release} is not a checkout of raftlog")
    if network == "packets":
        try:
            check_namespace_support()
        except NoNamespaces as missing:
            raise click.ClickException(str(missing)) from None
    if compose is not None:
        if over_http := [name for name in workloads if name in OVER_HTTP]:
            raise click.UsageError(f"with --compose there is no workload {over_http[0]}")
        known_schedules = list(containers.SCHEDULES)
        if problem := containers.unsupported_reason(
            _expand_all(schedules, known_schedules), nodes, network, broken
        ):
            raise click.UsageError(f"with --compose {problem}")
    trials = [
        Trial(
            workload=workload,
            schedule=schedule,
            seed=seed,
            nodes=nodes,
            seconds=seconds,
            clients=clients,
            rate=rate,
            disk="volatile" if schedule == "power" else "local",
            broken=broken or "",
            network=network,
            direct=direct,
            cut_direct_only=cut_direct_only,
            old_release=str(old_release or ""),
            compose="" if compose is None else str(compose),
        )
        for workload in _expand_all(workloads, [name for name in WORKLOADS if name not in OVER_HTTP])
        for schedule in _expand_all(schedules, known_schedules)
        for seed in range(first_seed, first_seed + runs)
    ]
    reports = _run_all(trials, directory, at_once)
    if as_json:
        print_json(reports)
    else:
        stdout_console().print(_table(reports))
    return _exit_code(reports, len(trials))


def _expand_all(names: Sequence[str], known: Sequence[str]) -> Sequence[str]:
    return list(dict.fromkeys(each for name in names for each in (known if name == ALL else [name])))


def _run_all(trials: Sequence[Trial], directory: Path, at_once: int) -> list[Report]:
    console = stderr_console()

    def show(folder: str, text: str) -> None:
        console.print(f"{folder}  {text}", markup=False, soft_wrap=True)

    results = asyncio.run(RunMatrix(directory, show, at_once=at_once).run(trials))
    reports = [report for report in results if report is not None]
    if not reports:
        raise click.ClickException("no run could begin")
    console.print(f"a page over all runs: {directory / PAGE}", markup=False, soft_wrap=True)
    return reports


def _table(reports: Sequence[Report]) -> Table:
    table = Table(title="Runs on real processes", box=None, title_justify="left")
    for name in ("workload", "schedule", "seed", "outcome"):
        table.add_column(name)
    for name in (
        "ok",
        "failed",
        "unknown",
        "faults",
        "longest gap s",
        "leader died s",
        "fault over s",
        "p50 ms",
        "p99 ms",
    ):
        table.add_column(name, justify="right")
    for report in reports:
        trial, figures = report.trial, report.figures
        table.add_row(
            trial.workload,
            trial.schedule,
            str(trial.seed),
            report.outcome,
            f"{figures.ok:,}",
            str(figures.failed),
            str(figures.unknown),
            str(sum(fault.ended is not None for fault in report.struck)),
            f"{figures.longest_gap:.2f}",
            "-" if figures.leader_lost is None else f"{figures.leader_lost:.2f}",
            "-" if figures.healed is None else f"{figures.healed:.2f}",
            f"{figures.median_ms:.1f}",
            f"{figures.p99_ms:.1f}",
            style="red" if report.outcome == "failed" else "",
        )
    return table


def _exit_code(reports: Sequence[Report], trials: int) -> Exit:
    outcomes = {report.outcome for report in reports}
    if "failed" in outcomes:
        return Exit.FAILED
    return Exit.INVALID if "invalid" in outcomes or len(reports) < trials else Exit.CLEAN
