"""The command `python -m jepsen_like releases`: an application is released again and again, under checked load."""

import asyncio
import signal
from importlib.util import find_spec
from pathlib import Path

import click

from jepsen_like.cli.rehearse import EXIT_CODES, directory_option, prepare_directory
from jepsen_like.cli.sim_options import json_option
from jepsen_like.real.releases.run import Options, Report, rehearse
from jepsen_like.util.console import print_json
from jepsen_like.util.exit_codes import Exit


@click.command()
@click.option("--count", type=click.IntRange(1), default=8, show_default=True, help="The number of releases.")
@click.option("--kill", is_flag=True, help="Also send SIGKILL to random nodes at random moments.")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True)
@click.option(
    "--nodes",
    type=click.Choice(["1", "3"]),
    help="Use only a cluster of this size.  [default: half of the releases on each]",
)
@directory_option
@json_option
def releases(
    count: int, kill: bool, seed: int, nodes: str | None, directory: Path | None, as_json: bool
) -> int:
    """Release a Django application on real nodes, each time in a new environment, under checked load.

    A release changes code, a library, a data file, a setting, a stored field, a name or the client. The run fails if
    an acknowledged result changes, or if a release with clean stops needs a manual step. See `raftlog docs rehearsal`.
    """
    if find_spec("django") is None:
        raise click.ClickException("the application needs Django: run `pip install django`")
    options = Options(count=count, seed=seed, kill=kill, sizes=(int(nodes),) if nodes else (3, 1)[:count])
    directory = prepare_directory(directory).resolve()
    try:
        report = asyncio.run(_run(options, directory))
    except asyncio.CancelledError:
        return Exit.INTERRUPTED
    if as_json:
        print_json(report)
        return EXIT_CODES[report.outcome]
    click.echo(report.failure or "\n".join(f"{times:8,} {name}" for name, times in report.tally.items()))
    click.echo(f"{report.outcome} after {report.seconds:.0f} s: seed {seed}")
    if report.failure:
        flags = f"--count {count} --seed {seed}{' --kill' * kill}{f' --nodes {nodes}' if nodes else ''}"
        click.echo(f"the data and the logs are in {directory}")
        click.echo(f"to repeat the run: python -m jepsen_like releases {flags}")
    return EXIT_CODES[report.outcome]


async def _run(options: Options, directory: Path) -> Report:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await rehearse(options, directory, lambda line: click.echo(line, err=True))
