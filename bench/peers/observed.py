"""Pairs a load generator's measurement with the CPU time that each process used during it."""

import msgspec

from bench.harness.processes import Child, Cpu, cpu_used, host_cpu_seconds
from bench.harness.workload import Measurement


class ProcessorTime(msgspec.Struct, frozen=True):
    """Processor time per command in one process, in microseconds."""

    whole_us: float
    """CPU time of all threads."""
    loop_us: float
    """CPU time of the main thread, which runs the event loop in a Python process. Other threads do gRPC and disk
    I/O.
    """
    wakings: float = 0.0
    """Context switches per command, over all threads."""
    loop_wakings: float = 0.0


class Observed(msgspec.Struct, frozen=True):
    """One measurement, with the CPU time of the client, the leader and the followers."""

    measure: Measurement
    spent: dict[str, ProcessorTime]
    others: float
    """Share of the host's CPU time that unrelated processes used. Above 0.1, the measurement is unreliable."""


def observe(load: Child, processes: dict[str, int], seconds: float) -> Observed:
    """Follow the load generator's output through one workload, sampling CPU times when the measurement opens and
    closes.

    Raises:
        ChildFailed: the load generator exited, printed an unexpected line, or was silent for `seconds`.
    """
    load.expect("opened", seconds)
    before, machine_before = _used(processes), host_cpu_seconds()
    load.expect("closed", seconds)
    after, machine_after = _used(processes), host_cpu_seconds()
    measure = msgspec.json.decode(load.expect("measured", seconds), type=Measurement)
    busy, whole = (late - early for late, early in zip(machine_after, machine_before, strict=True))
    ours = sum(after[name].whole - before[name].whole for name in processes)
    return Observed(
        measure=measure,
        spent={name: _spent(before[name], after[name], measure.commands) for name in processes},
        others=max(0.0, busy - ours) / whole if whole else 0.0,
    )


def _used(processes: dict[str, int]) -> dict[str, Cpu]:
    return {name: cpu_used(pid) for name, pid in processes.items()}


def _spent(before: Cpu, after: Cpu, commands: int) -> ProcessorTime:
    return ProcessorTime(
        whole_us=(after.whole - before.whole) / commands * 1e6,
        loop_us=(after.loop - before.loop) / commands * 1e6,
        wakings=max(0, after.wakings - before.wakings) / commands,
        loop_wakings=(after.loop_wakings - before.loop_wakings) / commands,
    )
