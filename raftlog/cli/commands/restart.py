"""`raftlog restart`: performs a rolling restart of a local `raftlog cluster`, for example to load a changed class."""

import asyncio
import signal
from functools import partial
from pathlib import Path

import click

from raftlog.admin import Operator, StatusReply
from raftlog.admin.redundancy import wait_for_verdict
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.local_nodes import LocalNodes, directory_option, has_restarted
from raftlog.cli.terminal import spinner

_WAIT_SECONDS = 120.0
"""How long to wait for lagging replicas before a node is stopped."""


@click.command("restart")
@directory_option
@json_option
@click.pass_obj
def command(invocation: Invocation, directory: Path) -> None:
    """Restart the nodes of `raftlog cluster` one at a time, leaders last, while the cluster keeps serving.

    Each node imports the state machine's class again, and is stopped only once `raftlog may-stop` allows that. Exit
    code 1: a node is down, does not catch up or rejected the changed class; the remaining nodes keep running unchanged.
    """
    names = asyncio.run(_restart(directory))
    invocation.report({"restarted": names}, f"restarted {', '.join(names)}")


async def _restart(directory: Path) -> list[str]:
    async with Operator() as operator:
        nodes = LocalNodes(directory, operator)
        answers = await nodes.statuses()
        running = [
            answer for answer in answers.values() if isinstance(answer, StatusReply) and answer.serving
        ]
        if len(running) < len(answers):
            raise CommandFailed(
                f"not all nodes serve, so none was stopped: see `raftlog status --dir {directory}`"
            )
        running.sort(key=lambda status: sum(group.role == "leader" for group in status.groups))
        for node in running:
            with spinner(f"waiting until {node.name} may stop"):
                verdict, _ = await wait_for_verdict(operator, list(answers), [node.name], wait=_WAIT_SECONDS)
            # A state machine with one or two replicas cannot serve throughout, however long we wait.
            if not (verdict.may_stop or verdict.is_permanent):
                raise CommandFailed(
                    f"{verdict}. The restart ends here: see `raftlog status --dir {directory}`"
                )
            nodes.send_signal(node, signal.SIGTERM)
            with spinner(f"restarting {node.name}"):
                await nodes.wait_until(node, partial(has_restarted, node))
    return [status.name for status in running]
