"""Runs the trials of `python -m jepsen_like real` concurrently, each in its own process and directory.

A matrix can be resumed: trials that already have a report are skipped, and interrupted trials are repeated.
"""

import asyncio
import sys
from asyncio.subprocess import PIPE
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from jepsen_like.real.trial import Report, Trial
from jepsen_like.report.pages.files import PAGE, NoRun, report_of, write_index, write_run

COMMAND = (sys.executable, "-m", "jepsen_like.real.runs.run_process")

Progress = Callable[[str, str], None]
"""A callback that receives the directory name of a run and a line of progress output."""


class RunMatrix:
    """Runs trials in subdirectories of one directory, and keeps an HTML index of the results up to date.

    Cancelling `run` ends all child processes.
    """

    def __init__(
        self, directory: Path, progress: Progress, *, at_once: int = 1, command: Sequence[str] = COMMAND
    ) -> None:
        """Prepare a matrix with at most `at_once` concurrent runs. `command` starts the process for a single run."""
        self._directory = directory
        self._progress = progress
        self._slots = asyncio.Semaphore(at_once)
        self._command = command

    async def run(self, trials: Sequence[Trial]) -> list[Report | None]:
        """Run the trials and return their reports in the same order, with None for each run that produced no report."""
        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(self._run(trial), name=folder_name(trial)) for trial in trials]
        return [task.result() for task in running]

    async def _run(self, trial: Trial) -> Report | None:
        folder = self._directory / folder_name(trial)
        async with self._slots:
            report = finished_run(folder, trial)
            if report is None:
                await self._start(folder, trial)
                report = finished_run(folder, trial)
        if report is not None:
            self._show(folder.name, report)
            write_index(self._directory)
        return report

    async def _start(self, folder: Path, trial: Trial) -> None:
        """Run a trial in a child process, and relay its output until the process exits."""
        self._progress(folder.name, "begins")
        process = await asyncio.create_subprocess_exec(
            *self._command,
            str(folder),
            msgspec.json.encode(trial).decode(),
            stdin=PIPE,
            stdout=PIPE,
            stderr=PIPE,
            process_group=0,  # Ctrl-C goes to this process alone; the run ends when its input does
        )
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        errors = asyncio.create_task(process.stderr.read())
        try:
            while line := await process.stdout.readline():
                self._progress(folder.name, line.decode().rstrip())
        finally:
            process.stdin.close()
            await asyncio.shield(process.wait())
        if process.returncode:
            self._progress(folder.name, (await errors).decode().strip() or f"ended with {process.returncode}")

    def _show(self, name: str, report: Report) -> None:
        self._progress(name, report.outcome)
        for line in (
            *report.problems,
            *(sentence for verdict in report.judged for sentence in verdict.sentences),
        ):
            self._progress(name, line)
        for line in report.late:
            self._progress(name, f"late: {line}")


def folder_name(trial: Trial) -> str:
    """Return the directory name for a trial, such as `register-kill-1`."""
    kind = "-containers" if trial.compose else f"-{trial.network}" if trial.network != "streams" else ""
    kind += "-direct" if trial.direct else ""
    kind += "-only" if trial.cut_direct_only else ""
    kind += "-mixed" if trial.old_release else ""
    return f"{trial.workload}-{trial.schedule}{kind}-{trial.seed}"


def finished_run(folder: Path, trial: Trial) -> Report | None:
    """Return the report of an earlier run of this trial, or None. Write the run's HTML page if the page is missing."""
    try:
        report = report_of(folder)
    except NoRun:
        return None
    if report.trial != trial:
        return None
    if not (folder / PAGE).exists():
        write_run(folder)
    return report
