"""Control of the nodes of a running `raftlog cluster` from another process, for `raftlog kill` and `restart`."""

import asyncio
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import click

from raftlog.admin import Operator, StatusReply
from raftlog.admin.local_cluster import describe_start
from raftlog.admin.node_process import NodeProcess
from raftlog.admin.reports.status import NodeStatuses, cluster_problem
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import default_cluster, resolve_addresses
from raftlog.cli.parameters import DIRECTORY
from raftlog.cli.terminal import print_note
from raftlog.client.cluster_file import NodeEntry
from raftlog.client.discovery import start_command
from raftlog.storage.local_disk import locking_process
from raftlog.util.waiting import WaitReporter

_POLL_SECONDS = 0.1
_MAX_UNREACHABLE_SECONDS = 60.0
"""Max time that a restarting node may be unreachable. A node responds even while it replays its log."""


def _or_default_directory(ctx: click.Context, parameter: click.Parameter, directory: Path | None) -> Path:
    if directory is not None:
        return directory
    if (found := default_cluster()) is None or not found.is_directory:
        raise click.MissingParameter(ctx=ctx, param=parameter)
    return Path(found.target)


directory_option = click.option(
    "--dir",
    "directory",
    type=DIRECTORY,
    callback=_or_default_directory,
    help="The directory of a local `raftlog cluster`.  [default: the project's]",
)
accept_code_option = click.option(
    "--accept-code",
    metavar="CODE",
    default="",
    help="Passed to the nodes: `results` approves code that changes what commands do. See `raftlog serve`.",
)


class LocalNodes:
    """The nodes in a `raftlog cluster` directory. The supervising process restarts any node that exits."""

    def __init__(self, directory: Path, operator: Operator) -> None:
        """Read the node addresses from `directory`.

        Raises:
            click.UsageError: the directory contains no cluster.
        """
        self._directory = directory
        self._operator = operator
        self._addresses = resolve_addresses((), directory, None)

    async def statuses(self) -> NodeStatuses:
        """Return the status of every node.

        Raises:
            CommandFailed: no node responds.
        """
        answers = await self._operator.statuses(self._addresses)
        if not any(isinstance(answer, StatusReply) for answer in answers.values()):
            start = f"`{start_command(self._directory)}` starts it"
            raise CommandFailed(f"the cluster does not run: {start}", Exit.UNREACHABLE)
        return answers

    def send_signal(self, node: StatusReply, number: signal.Signals) -> None:
        """Send a signal to a node's process.

        Raises:
            CommandFailed: the process does not hold the lock on the node's data directory, or cannot be signalled.
        """
        if locking_process(self._directory / node.name) != node.pid:
            raise CommandFailed(
                f"the node at {node.client_address} does not run in {self._directory}: nothing was done"
            )
        try:
            os.kill(node.pid, number)
        except OSError as error:
            raise CommandFailed(
                f"{node.name}, process {node.pid}, cannot be signalled: {error.strerror}"
            ) from error

    async def wait_until(self, ended: StatusReply, reached: Callable[[NodeStatuses], bool]) -> NodeStatuses:
        """Poll the nodes after the node `ended` was stopped, until their statuses satisfy `reached`.

        Raises:
            CommandFailed: the stopped node does not start again.
        """
        process = NodeProcess(self._directory, NodeEntry(ended.name, ended.client_address))
        process.skip_earlier_output()
        seen_at, waiting = time.monotonic(), WaitReporter(print_note)
        while not reached(answers := await self._operator.statuses(self._addresses)):
            status = answer if isinstance(answer := answers[ended.client_address], StatusReply) else None
            is_back = status is not None and status.serving
            waiting.report((is_back and cluster_problem(answers)) or describe_start(ended.name, status))
            if status is not None:
                seen_at = time.monotonic()
            elif error := process.final_error():
                raise CommandFailed(f"{ended.name} does not start: {error}")
            elif time.monotonic() - seen_at > _MAX_UNREACHABLE_SECONDS:
                raise CommandFailed(
                    f"{ended.name} was not restarted: is `raftlog cluster` running? See {process.log}"
                )
            await asyncio.sleep(_POLL_SECONDS)
        return answers


def has_restarted(ended: StatusReply, answers: NodeStatuses) -> bool:
    """Return whether a stopped node has restarted and caught up, and the cluster is healthy."""
    status = answers[ended.client_address]
    return (
        isinstance(status, StatusReply)
        and status.boot != ended.boot
        and status.serving
        and cluster_problem(answers) is None
    )
