"""The report of `python -m bench.peers`, and its formatting as tables."""

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter

import msgspec
from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from bench.harness.command import table
from bench.harness.ranges import Range
from bench.peers.figures import SEQUENTIAL, SystemRow
from bench.peers.floor import Cost
from bench.peers.host import VOLATILE, HostInfo
from bench.peers.observed import ProcessorTime

LEGEND = (
    "sequential: one caller that awaits each write before the next. N callers: as many such tasks at once, in "
    "one client. bulk T x B: T tasks, each awaiting calls of B writes. A write is 128 bytes, durable on a majority "
    "of three nodes (one fdatasync per batch) and applied before it is answered. Nodes and load share this machine. "
    "Reads are linearizable. Figures are medians of the rounds. Share (least..most): the part of the yardstick's speed "
    "that is reached, paired by round; of p50 for the sequential rows, of commands/s elsewhere. Raftlog is: so many "
    "times as fast as the row's system, likewise. Others: the most that other processes took of the machine in one of "
    "the rounds. The yardstick is a bare pipeline "
    "without Raft; PySyncObj's callers run in the leader's process, without a connection."
)
_TIME = "Processor time per command in microseconds"
_WAKINGS = "Context switches per command"


class Report(msgspec.Struct, frozen=True):
    """The results of one run of the benchmarks."""

    machine: HostInfo
    rounds: int
    seconds: float
    """Duration of each measurement, excluding the warm-up."""
    floor: tuple[Cost, ...]
    rows: tuple[SystemRow, ...]
    missing: tuple[str, ...]
    """An explanation for each system that has no results."""


def tables(report: Report) -> list[RenderableType]:
    """Format the report as tables and text for a terminal."""
    parts: list[RenderableType] = [Text(host_line(report.machine))]
    if report.machine.filesystem in VOLATILE:
        parts.append(
            Text(f"{report.machine.filesystem} keeps nothing: name a directory on a disk with --dir", "red")
        )
    if report.floor:
        parts.append(floor_table(report.floor))
    if report.rows:
        parts += [
            speed_table(report.rows),
            process_table(report.rows, _TIME, attrgetter("whole_us", "loop_us")),
        ]
        if lone := [row for row in report.rows if row.workload.startswith(SEQUENTIAL)]:
            parts.append(process_table(lone, _WAKINGS, attrgetter("wakings", "loop_wakings")))
        parts.append(Text(LEGEND, "dim"))
    return parts + [Text(sentence, "yellow") for sentence in report.missing]


def host_line(machine: HostInfo) -> str:
    """Return a one-line description of the host."""
    packages = ", ".join(f"{name} {version}" for name, version in machine.packages.items())
    return (
        f"{machine.cores} cores ({machine.processor}), {machine.memory_gib:.0f} GiB, {machine.system}, "
        f"Python {machine.python}, {packages}; {machine.directory} on {machine.filesystem}, "
        f"fdatasync p50 {machine.fdatasync_p50_us / 1e3:.2f} ms"
    )


def floor_table(costs: Iterable[Cost]) -> Table:
    """Return a table of the costs of single disk, gRPC and codec operations."""
    shown = table("The floor", ["alone on the machine"], ["p50", "p99"])
    for cost in costs:
        shown.add_row(cost.what, _micros(cost.p50_us), _micros(cost.p99_us))
    return shown


def speed_table(rows: Sequence[SystemRow]) -> Table:
    """Return a table of throughput, latency and relative speed."""
    columns = ("commands/s", "least..most", "p50 ms", "p99 ms", "share", "raftlog is", "others")
    shown = table("Speed", ["load", "system"], columns)
    for row in rows:
        shown.add_row(
            row.workload,
            row.system,
            f"{row.rate.median:,.0f}",
            f"{row.rate.least:,.0f}..{row.rate.most:,.0f}",
            f"{row.p50_ms.median:.2f}",
            f"{row.p99_ms.median:.2f}",
            _share(row.ratio),
            f"{row.raftlog.median:.2f}" if row.raftlog else "",
            f"{row.others.most:.0%}",
            end_section=row is _last_of(rows, row.workload),
        )
    return shown


def process_table(
    rows: Sequence[SystemRow], title: str, figures: Callable[[ProcessorTime], tuple[float, float]]
) -> Table:
    """Return a table of each process's cost per command, which limits throughput when the processes share few cores."""
    columns = ["sum", "client", "leader", "follower", "follower"]
    shown = table(f"{title}: all threads (the event loop's alone, in Python)", ["load", "system"], columns)
    for row in rows:
        spent = [figures(times) for times in row.spent.values()]
        cells = [
            _short(whole) + ("" if row.system == "etcd" else f" ({_short(loop)})") for whole, loop in spent
        ]
        if "client" not in row.spent:
            cells.insert(0, "in the leader")
        shown.add_row(row.workload, row.system, _short(sum(whole for whole, _ in spent)), *cells)
    return shown


def _short(micros: float) -> str:
    return f"{micros:,.0f}" if micros >= 100 else f"{micros:.1f}"


def _share(ratio: Range | None) -> str:
    return f"{ratio.median:.2f} ({ratio.least:.2f}..{ratio.most:.2f})" if ratio else ""


def _micros(micros: float) -> str:
    return f"{micros / 1e3:.2f} ms" if micros >= 100 else f"{micros:.2f} us"


def _last_of(rows: Sequence[SystemRow], workload: str) -> SystemRow:
    return [row for row in rows if row.workload == workload][-1]
