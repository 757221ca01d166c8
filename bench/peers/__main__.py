"""`python -m bench.peers`: rates and latencies beside other systems. Exits with code 1 if nothing could be measured."""

import pathlib
import sys
from collections.abc import Iterator, Mapping, Sequence

import click
import msgspec

from bench.harness.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
)
from bench.harness.processes import ChildFailed
from bench.harness.workload import READS, STANDARD, TRANSACTIONS, Span, Workload
from bench.peers import floor, system_run
from bench.peers.figures import RoundMeasure, rows
from bench.peers.host import describe_host
from bench.peers.profiling import profile_tables
from bench.peers.report import Report, tables
from bench.peers.systems import DEFAULT_SYSTEMS, DIRECT, PROFILED_SYSTEMS, SYSTEMS, TLS_SYSTEMS, YARDSTICK

_SYNCS = 500
_QUICK_SYNCS = 100


class Selection(msgspec.Struct, frozen=True):
    """The benchmarks to run, and for how long."""

    systems: tuple[str, ...]
    workloads: tuple[Workload, ...]
    rounds: int
    span: Span
    syncs: int
    """Number of samples for each operation in `bench.peers.floor`; 0 skips those measurements."""
    tls: bool = False


def measure(choice: Selection, directory: pathlib.Path) -> Report:
    """Run the chosen benchmarks with their data in `directory`, and return the report."""
    measures: list[RoundMeasure] = []
    missing = {
        name: f"{name} is not measured, because it is not installed: {needs}"
        for name in choice.systems
        if (needs := SYSTEMS[name].missing())
    }
    steps = len(choice.systems) * len(choice.workloads) * choice.rounds + (8 if choice.syncs else 0)
    with ProgressBar() as progress:
        progress.begin("the machine", steps)
        machine = describe_host(directory)
        costs: list[floor.Cost] = []
        for cost in floor.costs(directory, choice.syncs) if choice.syncs else ():
            costs.append(cost)
            progress.advance("the floor")
        for number in range(choice.rounds):
            for system in choice.systems:
                if system in missing:
                    continue
                try:
                    home = directory / f"{system}-{number}"
                    for observed in system_run.measure_system(
                        system, choice.workloads, choice.span, home, tls=choice.tls
                    ):
                        measures.append(RoundMeasure(system, number, observed))
                        progress.advance(f"round {number + 1}: {system}, {observed.measure.workload}")
                except ChildFailed as failure:
                    missing[system] = f"{system} could not be measured: {failure}"
    return Report(
        machine=machine,
        rounds=choice.rounds,
        seconds=choice.span.seconds,
        floor=tuple(costs),
        rows=tuple(rows(measures, YARDSTICK, DIRECT if DIRECT in choice.systems else "raftlog")),
        missing=tuple(missing.values()),
    )


def run_profiled(choice: Selection, directory: pathlib.Path, profiles: pathlib.Path) -> Iterator[str]:
    """Run the workloads once with a profiler in every process, and yield the name of each finished step."""
    profiles.mkdir(parents=True, exist_ok=True)
    for system in choice.systems:
        for observed in system_run.measure_system(
            system, choice.workloads, choice.span, directory / system, profiles, tls=choice.tls
        ):
            yield f"{system}, {observed.measure.workload}"


@command()
@click.option(
    "--only", multiple=True, metavar="SYSTEM", help=f"One of {', '.join(SYSTEMS)}; may be repeated."
)
@click.option(
    "--load", multiple=True, metavar="LOAD", help='One load, such as "64 callers"; may be repeated.'
)
@click.option("--rounds", type=click.IntRange(1), help="Rounds per system (default 5; with --quick, 2).")
@click.option(
    "--seconds", type=click.FloatRange(0.2), help="Seconds per measurement (default 3; with --quick, 1)."
)
@click.option("--tls", is_flag=True, help="Use mutual TLS between all processes.")
@click.option("--quick", is_flag=True, help="A short run, too noisy to quote.")
@click.option(
    "--floor/--no-floor", "with_floor", default=True, help="Also measure the disk, gRPC and the codec alone."
)
@click.option(
    "--profile",
    type=click.Path(file_okay=False, path_type=pathlib.Path),
    help="Run once with every process under cProfile, and write the profiles to this directory.",
)
@directory_option
@json_option
def main(
    *,
    only: tuple[str, ...],
    load: tuple[str, ...],
    rounds: int | None,
    seconds: float | None,
    tls: bool,
    quick: bool,
    with_floor: bool,
    profile: pathlib.Path | None,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Compare raftlog with etcd, PySyncObj and a pipeline without Raft (the yardstick).

    Each system runs three nodes on loopback, with real syncs and 128-byte values. The system `direct` is raftlog
    with direct connections; if it is measured, the ratios are its own.
    """
    standard = PROFILED_SYSTEMS[:2] if profile else DEFAULT_SYSTEMS
    if tls:
        standard = tuple(name for name in standard if name in TLS_SYSTEMS)
        if plain := set(only) & set(SYSTEMS) - set(TLS_SYSTEMS):
            raise click.BadParameter(f"{min(plain)} has no TLS: choose from {', '.join(TLS_SYSTEMS)}")
    if profile and (strange := set(only) & set(SYSTEMS) - set(PROFILED_SYSTEMS)):
        raise click.BadParameter(
            f"{min(strange)} cannot be profiled: choose from {', '.join(PROFILED_SYSTEMS)}"
        )
    choice = Selection(
        systems=_select_by_name(only or standard, {name: name for name in SYSTEMS}, "--only"),
        workloads=_select_by_name(
            load, {workload.name: workload for workload in (*STANDARD, *READS, *TRANSACTIONS)}, "--load"
        ),
        rounds=rounds or (2 if quick else 5),
        span=Span(warm=0.5, seconds=seconds or (1.0 if quick else 3.0)),
        syncs=(_QUICK_SYNCS if quick else _SYNCS) if with_floor else 0,
        tls=tls,
    )
    with scratch_directory(place) as directory:
        if not profile:
            report = measure(choice, directory)
            print_result(report, tables(report), wants_json=wants_json)
            sys.exit(0 if report.rows else 1)
        try:
            _print_profiles(choice, directory, profile)
        except ChildFailed as failure:
            raise click.ClickException(str(failure)) from failure


def _select_by_name[T](chosen: Sequence[str], known: Mapping[str, T], option: str) -> tuple[T, ...]:
    strange = sorted(set(chosen) - set(known))
    if strange:
        raise click.BadParameter(
            f"there is no '{strange[0]}': choose from {', '.join(known)}", param_hint=option
        )
    return tuple(known[name] for name in known if name in chosen or not chosen)


def _print_profiles(choice: Selection, directory: pathlib.Path, profiles: pathlib.Path) -> None:
    with ProgressBar() as progress:
        progress.begin("the nodes", len(choice.systems) * len(choice.workloads))
        for done in run_profiled(choice, directory, profiles):
            progress.advance(done)
    end = f"The profiles are in {profiles}: python -m pstats FILE reads them."
    print_result(None, [*profile_tables(profiles), end], wants_json=False)


if __name__ == "__main__":
    main()
