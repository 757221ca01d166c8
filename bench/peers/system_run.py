"""Runs one benchmark of one system: starts its nodes and the load generator, and stops them."""

import pathlib
from collections.abc import Iterator

from bench.harness.cluster import issue_certificates
from bench.harness.process_group import ProcessGroup
from bench.harness.processes import Child, ChildFailed
from bench.harness.workload import Span, Workload
from bench.peers.load import Plan
from bench.peers.observed import Observed, observe
from bench.peers.systems import SYSTEMS


def measure_system(
    system: str,
    workloads: tuple[Workload, ...],
    span: Span,
    home: pathlib.Path,
    profiles: pathlib.Path | None = None,
    *,
    tls: bool = False,
) -> Iterator[Observed]:
    """Start a system's nodes in `home`, yield a measurement for each workload, and stop the nodes.

    Workloads that the system's client does not support are skipped. If `profiles` is set, every process is profiled.

    Raises:
        ChildFailed: a process failed to start, misbehaved or died, or the system supports none of the workloads.
    """
    home.mkdir(parents=True)
    workloads = tuple(workload for workload in workloads if isinstance(workload, SYSTEMS[system].loads))
    if not workloads:
        raise ChildFailed("its client supports none of these workloads")
    nodes = SYSTEMS[system].start(home, profiles)
    if tls:
        nodes.tls = issue_certificates(home)
    with nodes:
        yield from measure_workloads(system, nodes, workloads, span, home, profiles)
        nodes.stop()


def measure_workloads(
    system: str,
    nodes: ProcessGroup,
    workloads: tuple[Workload, ...],
    span: Span,
    home: pathlib.Path,
    profiles: pathlib.Path | None = None,
    *,
    source: pathlib.Path | None = None,
) -> Iterator[Observed]:
    """Run the workloads on nodes that are running, with the load generator of the checkout `source` if that is set.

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
        tls=tuple(map(str, nodes.tls.paths)) if nodes.tls else (),
    )
    with Child("the load generator", SYSTEMS[system].load(plan), home / "load.stderr", source) as load:
        processes = {SYSTEMS[system].load_role: load.pid, **nodes.processes}
        timeout = 60.0 + span.warm + span.seconds
        for _ in workloads:
            yield observe(load, processes, timeout)
        load.wait()
