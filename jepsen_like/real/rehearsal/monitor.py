"""Watches a deployment for exits, logged defects and counted internal errors, and samples its resources."""

import asyncio
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from time import monotonic

from jepsen_like.real.rehearsal.deployment import Deployment, Node
from jepsen_like.real.rehearsal.growth import Sample, Trend, take_sample, trends
from jepsen_like.real.rehearsal.report import Violation

_DEFECT = re.compile(
    r"Traceback \(most recent call last\)|Fatal Python error|Exception ignored|never (retrieved|awaited)"
    r"|internal error"
    r"|\[(alert|emerg)\]"  # nginx cannot start, or has lost a worker
)
_INTERNAL_ERRORS = re.compile(r"^raftlog_internal_errors_total(?:\{.*\})? (\S+)$", re.MULTILINE)
_SAMPLE_SECONDS = 1.0
_SCRAPE_SECONDS = 10.0
_QUOTED_CHARACTERS = 3_000


class Monitor:
    """Checks the programs once a second, and keeps each process's samples."""

    def __init__(self, deployment: Deployment, count_writes: Callable[[], int]) -> None:
        self._deployment = deployment
        self._count_writes = count_writes
        self._logs = {program.name: LogReader(program.log) for program in deployment.programs}
        self.samples: defaultdict[str, dict[int, list[Sample]]] = defaultdict(dict)
        """The samples by program name and process id."""

    async def watch_processes(self) -> None:
        """Check and sample the programs until cancelled. Raises Violation."""
        while True:
            self.check_programs()
            self._sample()
            await asyncio.sleep(_SAMPLE_SECONDS)

    async def watch_metrics(self) -> None:
        """Scrape the nodes until cancelled. Raises Violation."""
        while True:
            await asyncio.sleep(_SCRAPE_SECONDS)
            for node in self._deployment.all_nodes:
                if node.is_serving:
                    await check_metrics(self._deployment, node)

    def check_programs(self) -> None:
        """Raise Violation if a program has exited unasked, or has logged a defect since the last check."""
        for program in self._deployment.programs:
            program.check_alive()
        for name, log in self._logs.items():
            if (defect := log.next_defect()) is not None:
                raise Violation(f"{name} logged: {defect}")

    def trends(self) -> Iterator[Trend]:
        """Yield the trends of each program's longest-lived process, because a restart resets all resources."""
        for name, processes in self.samples.items():
            yield from trends(name, max(processes.values(), key=len))

    def _sample(self) -> None:
        now, writes = monotonic(), self._count_writes()
        nodes = (node.program for node in self._deployment.all_nodes if node.is_serving)
        for program in (*nodes, self._deployment.archiver):
            if program.runs:
                with suppress(ProcessLookupError):
                    sample = take_sample(program.pid, time=now, writes=writes)
                    self.samples[program.name].setdefault(program.pid, []).append(sample)


class LogReader:
    """Follows a growing log file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0
        """The start of the first line that has not been read completely."""

    def next_defect(self) -> str | None:
        """Read the new lines, and return the text from the first line that reports a defect, if there is any."""
        if not self._path.exists():
            return None
        with self._path.open("rb") as file:
            file.seek(self._position)
            data = file.read()
        self._position += data.rfind(b"\n") + 1
        text = data.decode(errors="replace")
        if (found := _DEFECT.search(text)) is None:
            return None
        return text[text.rfind("\n", 0, found.start()) + 1 :][:_QUOTED_CHARACTERS]


async def check_metrics(deployment: Deployment, node: Node) -> None:
    """Raise Violation if a node has counted an internal error."""
    _, metrics = await deployment.get(node, "/metrics")
    if counted := internal_errors(metrics):
        raise Violation(f"{node.name} counted internal errors: {', '.join(counted)}")


def internal_errors(metrics: str) -> list[str]:
    """Return the samples of `raftlog_internal_errors_total` that are not zero."""
    return [sample[0] for sample in _INTERNAL_ERRORS.finditer(metrics) if float(sample[1])]
