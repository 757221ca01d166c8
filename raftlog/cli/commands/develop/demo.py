"""`raftlog demo`: kills the leader of three nodes under load, and checks that no write is lost."""

import asyncio
import shutil
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import click
import msgspec
from rich.progress import MofNCompleteColumn

from raftlog.cli.commands.develop import cluster
from raftlog.cli.demo import MIN_KEYS, DemoReport, run
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.parameters import DIRECTORY
from raftlog.cli.terminal import print_note, progress
from raftlog.client.cluster_file import ClusterFailed
from raftlog.util.files.stray_files import list_folder


@click.command("demo")
@click.option(
    "--keep", is_flag=True, help="Keep the cluster running until Ctrl-C, and print commands to try."
)
@click.option(
    "--dir",
    "directory",
    type=DIRECTORY,
    help="An empty or new directory for the nodes' data, kept afterwards.  [default: temporary]",
)
@click.option(
    "--keys",
    type=click.IntRange(MIN_KEYS, 100_000),
    default=6_000,
    show_default=True,
    help="Minimum number of keys to write.",
)
@click.option(
    "--callers",
    type=click.IntRange(1, 10_000),
    default=256,
    show_default=True,
    help="Number of concurrent calls.",
)
@json_option
@click.pass_context
def command(context: click.Context, keep: bool, directory: Path | None, keys: int, callers: int) -> None:
    """Run a failover demo: three nodes index Python's library, lose their leader to SIGKILL, and lose no write.

    Every key is read back through every node. Exit code 1: a guarantee was violated.
    """
    if directory is not None and list_folder(directory):
        raise click.UsageError(f"{directory} is not empty: the demonstration needs a directory of its own")
    home = directory or Path(tempfile.mkdtemp(prefix="raftlog-"))
    invocation = context.ensure_object(Invocation)
    keep_files = keep or directory is not None
    sigterm = ExitStack()
    try:
        sigterm.enter_context(invocation.clean_up_on_sigterm())
        report = asyncio.run(_run(home, keys, callers))
        # Keep the nodes' data and logs for diagnosis if anything went wrong.
        keep_files |= bool(report.failures)
        invocation.report(
            {**msgspec.to_builtins(report), "ok": not report.failures},
            *_lines(report),
            failed=CommandFailed("; ".join(report.failures)) if report.failures else None,
        )
        if keep:
            sigterm.close()  # the cluster handles the signal itself
            invocation.json = False  # the document was printed
            context.invoke(cluster.command, directory=home)
    except* (ClusterFailed, TimeoutError) as error:
        keep_files = True
        raise CommandFailed(f"{error.exceptions[0]}; see the nodes' logs in {home}") from error
    finally:
        with sigterm:  # a pending SIGTERM ends the process only after the cleanup
            if keep_files:
                print_note(f"the nodes' data and logs are in {home}")
            else:
                shutil.rmtree(home, ignore_errors=True)


async def _run(home: Path, keys: int, callers: int) -> DemoReport:
    began = time.monotonic()
    with progress(MofNCompleteColumn()) as bars:
        bar = bars.add_task("starting", total=None)
        return await run(
            home,
            keys=keys,
            callers=callers,
            say=lambda text: bars.console.print(f"{time.monotonic() - began:6.2f} s  {text}"),
            advance=lambda what, total, done: bars.update(bar, description=what, completed=done, total=total),
        )


def _lines(report: DemoReport) -> list[str]:
    written = f"{report.acknowledged:,} of {report.keys:,} writes acknowledged"
    failover = (
        f"{report.killed} was killed after {report.killed_after:,} writes, and {report.leader} took over"
    )
    same = "equal" if report.equal else "NOT EQUAL"
    return [
        f"{written}, {report.unknown} unknown, {report.lost} lost",
        f"{failover}: nothing was acknowledged for {report.silence:.2f} s",
        f"{report.writes_per_second:,.0f} writes/s, the fail-over included",
        f"read back through {', '.join(report.read_through)}; the replicas are {same}",
    ]
