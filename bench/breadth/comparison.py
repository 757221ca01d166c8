"""Runs a section with one or two checkouts, whose workers measure in alternation and prepare concurrently.

A shared host's speed can change by half within minutes. Such noise slows adjacent measurements alike, so their ratio
is stable.
"""

import os
import pathlib
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from typing import Final

import msgspec

import bench
from bench.breadth.meter import Series, Size
from bench.breadth.results import SectionResult, figures_of
from bench.harness.command import ProgressBar
from bench.harness.processes import Child, ChildFailed, python

_SILENCE_SECONDS: Final = 1800.0


class _Worker:
    """The process that runs a section with one checkout. A failure ends only this worker, and its figures remain."""

    def __init__(self, section: str, checkout: pathlib.Path, size: Size, home: pathlib.Path) -> None:
        self.series: dict[str, Series] = {}
        self.label: str | None = None
        """The measurement that the worker waits to start, or None if the worker has ended."""
        self.failure: str | None = None
        # The first entry of the path has only this benchmark, so that raftlog comes from the checkout.
        (path := home / "path").mkdir(parents=True)
        (path / "bench").symlink_to(pathlib.Path(bench.__file__).parent)
        (files := home / "files").mkdir()
        self._child = Child(
            f"the worker of {checkout}",
            python("bench.breadth.worker", str(checkout), section, msgspec.json.encode(size).decode()),
            home / "worker.stderr",
            working_directory=files,
            # Without bytecode, each node and each command would compile raftlog first.
            environment={"PYTHONPATH": f"{path}{os.pathsep}{checkout}", "PYTHONDONTWRITEBYTECODE": ""},
        )

    def resume(self) -> None:
        with suppress(ChildFailed):  # `wait` reports the failure
            self._child.write_line("")

    def wait(self) -> None:
        """Collect figures until the worker waits or ends."""
        try:
            while (line := self._child.read_line(_SILENCE_SECONDS)).startswith("series "):
                series = msgspec.json.decode(line.removeprefix("series "), type=Series)
                assert series.name not in self.series, f"two figures are named '{series.name}'"
                self.series[series.name] = series
            self.label = None if line == "finished" else line.removeprefix("ready ")
        except ChildFailed as failure:
            self.label, self.failure = None, str(failure)

    def close(self) -> None:
        self._child.wait()  # the worker stops its nodes when its input ends


def run_section(
    section: str, checkouts: Sequence[pathlib.Path], size: Size, directory: pathlib.Path, bar: ProgressBar
) -> SectionResult:
    """Measure a section with each checkout. The second checkout may skip measurements of the first."""
    began, runs = time.monotonic(), Counter[str]()
    bar.begin(section)
    with ExitStack() as stack:
        workers = [
            stack.enter_context(closing(_Worker(section, checkout, size, directory / str(number))))
            for number, checkout in enumerate(checkouts)
        ]
        for worker in workers:
            worker.wait()
        while label := next((worker.label for worker in workers if worker.label), None):
            bar.advance(f"{section}: {label}")
            runs[label] += 1
            due = [worker for worker in workers if worker.label == label]
            for worker in due if runs[label] % 2 else due[::-1]:
                worker.resume()
                worker.wait()
            due = [worker for worker in due if worker.label]
            for worker in due:
                worker.resume()
            for worker in due:
                worker.wait()
    return SectionResult(
        section=section,
        seconds=round(time.monotonic() - began, 1),
        load_average=round(os.getloadavg()[0], 2),
        figures=figures_of(*(worker.series for worker in workers)),
        failures=[worker.failure for worker in workers if worker.failure],
    )
