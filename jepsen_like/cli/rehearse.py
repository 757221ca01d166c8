"""The command `python -m jepsen_like rehearse`: the deployment guide's cluster under load and untidy traffic."""

import asyncio
import os
import signal
import sys
import tempfile
from pathlib import Path

import click
from rich.table import Table

from jepsen_like.cli.sim_options import json_option
from jepsen_like.real.rehearsal import run
from jepsen_like.real.rehearsal.deployment import CannotRehearse
from jepsen_like.real.rehearsal.disturbances import DISTURBANCES
from jepsen_like.real.rehearsal.report import Options, Report
from jepsen_like.util.console import print_json, stderr_console, stdout_console
from jepsen_like.util.exit_codes import Exit
from raftlog.cli.parameters import WholeDuration
from raftlog.util.files.stray_files import list_folder

EXIT_CODES = {"passed": Exit.CLEAN, "failed": Exit.FAILED, "invalid": Exit.INVALID}

directory_option = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="An empty directory for the data, logs and report.  [default: a new directory in runs/]",
)


@click.command()
@click.option(
    "--duration",
    type=WholeDuration("seconds", 5),
    default=60,
    show_default=True,
    help="Duration of the load, such as 90 or 2h.",
)
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True)
@click.option(
    "--only",
    type=click.Choice(list(DISTURBANCES)),
    multiple=True,
    metavar="NAME",
    help=f"Run only this disturbance; may be repeated. One of: {', '.join(DISTURBANCES)}.",
)
@click.option(
    "--without",
    type=click.Choice(list(DISTURBANCES)),
    multiple=True,
    metavar="NAME",
    help="Leave out this disturbance; may be repeated.",
)
@click.option(
    "--python",
    type=click.Path(exists=True, dir_okay=False, executable=True),
    default=sys.executable,
    help="The interpreter of the nodes and the archiver, to rehearse another release.  [default: this one]",
)
@directory_option
@json_option
def rehearse(
    duration: int,
    seed: int,
    only: tuple[str, ...],
    without: tuple[str, ...],
    python: str,
    directory: Path | None,
    as_json: bool,
) -> int:
    """Run the deployment guide's cluster behind nginx, under checked load and untidy traffic.

    The run fails if a process exits unasked, logs a traceback or keeps growing, if a history is invalid, or if
    writes stall. The run is invalid if a disturbance was never exercised. See `raftlog docs rehearsal`.
    """
    names = tuple(name for name in DISTURBANCES if name in (only or DISTURBANCES) and name not in without)
    # Resolving a symbolic link would leave the interpreter's virtual environment.
    options = Options(seconds=duration, seed=seed, disturbances=names, python=os.path.abspath(python))
    directory = prepare_directory(directory)
    try:
        report = asyncio.run(_run(options, directory))
    except CannotRehearse as error:
        raise click.ClickException(str(error)) from None
    except asyncio.CancelledError:
        return Exit.INTERRUPTED
    if as_json:
        print_json(report)
    else:
        _print_report(report, directory)
    return EXIT_CODES[report.outcome]


def prepare_directory(directory: Path | None) -> Path:
    """Create the directory of the run."""
    try:
        if directory is None:
            Path("runs").mkdir(exist_ok=True)
            return Path(tempfile.mkdtemp(prefix="rehearsal-", dir="runs"))
        directory.mkdir(parents=True, exist_ok=True)
        if list_folder(directory):
            raise click.ClickException(f"{directory} is not empty: choose another --dir")
    except OSError as error:
        raise click.ClickException(f"{error.filename} cannot be used: {error.strerror}") from None
    return directory


async def _run(options: Options, directory: Path) -> Report:
    task, console = asyncio.current_task(), stderr_console()
    assert task is not None, "a coroutine runs in a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await run.rehearse(
        options, directory, lambda line: console.print(line, style="dim", soft_wrap=True)
    )


def _print_report(report: Report, directory: Path) -> None:
    console = stdout_console()
    loads = Table("load", "entrance", "ok", "failed", "unknown", "checkers", box=None)
    for name, load in report.loads.items():
        verdicts = ", ".join(f"{result.checker} {result.verdict.value}" for result in load.verdicts)
        for entrance, counts in load.operations.items():
            loads.add_row(name, entrance, *(f"{counts[end]:,}" for end in ("ok", "fail", "info")), verdicts)
    disturbances = Table("disturbance", "exercised", box=None)
    for name, count in report.exercised.items():
        disturbances.add_row(name, f"{count:,}")
    console.print(loads, "", disturbances, "")

    lines = [str(trend) for trend in report.trends if not trend.is_leak]
    if not any(trend.resource == "memory" for trend in report.trends):
        lines.append("the run was too short to check the growth of memory")
    lines += report.failures or report.omissions
    lines.append(f"{report.outcome}: seed {report.options.seed}; the report and the logs are in {directory}")
    if report.outcome != "passed":
        lines.append(f"to repeat the run: {_command(report.options)}")
    for line in lines:
        console.print(line, markup=False, soft_wrap=True)


def _command(options: Options) -> str:
    words = ["python -m jepsen_like rehearse", f"--duration {options.seconds} --seed {options.seed}"]
    left_out = [name for name in DISTURBANCES if name not in options.disturbances]
    if 0 < len(options.disturbances) < len(left_out):
        words += [f"--only {name}" for name in options.disturbances]
    else:
        words += [f"--without {name}" for name in left_out]
    if options.python != sys.executable:
        words.append(f"--python {options.python}")
    return " ".join(words)
