"""Runs one benchmark of one system: starts its nodes and the load generator, and stops them."""

import pathlib
from collections.abc import Iterator

from bench.load import Plan
from bench.observed import Observed, observe
from bench.process_group import ProcessGroup
from bench.processes import Child, ChildFailed
from bench.systems import SYSTEMS
from bench.workload import Span, Workload


def measure_system(
    system: str,
    workloads: tuple[Workload, ...],
    span: Span,
    home: pathlib.Path,
    profiles: pathlib.Path | None = None,
) -> Iterator[Observed]:
    """Start fresh nodes of one system in `home`, run the workloads, stop them. With `profiles`, all under a profiler.

    Workloads are left out where the system's clients have no call for them.

    Raises:
        ChildFailed: a process did not start, answered wrongly or died, or no workload is left.
    """
    home.mkdir(parents=True)
    workloads = tuple(each for each in workloads if isinstance(each, SYSTEMS[system].loads))
    if not workloads:
        raise ChildFailed("its clients have no call for these loads")
    with SYSTEMS[system].start(home, profiles) as nodes:
        yield from measure_workloads(system, nodes, workloads, span, home, profiles)
        nodes.stop()


def measure_workloads(
    system: str,
    nodes: ProcessGroup,
    workloads: tuple[Workload, ...],
    span: Span,
    home: pathlib.Path,
    profiles: pathlib.Path | None = None,
) -> Iterator[Observed]:
    """Run the workloads on nodes that are running.

    Raises:
        ChildFailed: the load generator failed.
    """
    plan = Plan(
        system=system,
        addresses=nodes.addresses,
        workloads=workloads,
        span=span,
        home=str(home / "load"),
        profile=str(profiles / f"{system}-client.prof") if profiles else None,
    )
    with Child("the load generator", SYSTEMS[system].load(plan), home / "load.stderr") as load:
        processes = {SYSTEMS[system].load_is: load.pid, **nodes.processes}
        timeout = 60.0 + span.warm + span.seconds
        for _ in workloads:
            yield observe(load, processes, timeout)
        load.wait()
