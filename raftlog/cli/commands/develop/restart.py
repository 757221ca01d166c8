"""`raftlog restart`: performs a rolling restart of a local `raftlog cluster`, for example to deploy a changed class."""

import asyncio
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import click

from raftlog.admin import Operator, StatusReply
from raftlog.admin.local_cluster import ACCEPT_FILE, restart_rank
from raftlog.admin.reports.deployments import (
    describe_codes,
    is_standby,
    known_codes,
    why_not_in_force,
    why_rejected,
)
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.redundancy import wait_for_verdict
from raftlog.admin.reports.status import NodeStatuses
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.local_nodes import LocalNodes, accept_code_option, directory_option, has_restarted
from raftlog.cli.terminal import print_note, spinner
from raftlog.util.waiting import WaitReporter

_WAIT_SECONDS = 120.0
"""How long to wait for lagging replicas before a node is stopped, and for the new code to take over."""
_RETURN_SECONDS = 30.0
"""How long to wait for a node that has rejected its code so far. Its supervisor retries every ten seconds."""
_POLL_SECONDS = 0.1


@click.command("restart")
@directory_option
@accept_code_option
@json_option
@click.pass_obj
def command(invocation: Invocation, directory: Path, accept_code: str) -> None:
    """Restart the nodes of `raftlog cluster` one at a time, leaders last, while the cluster keeps serving.

    Each node imports the state machine's class again, and is stopped only once `raftlog may-stop` allows that. The
    command returns when the new code is in force. Exit code 1: a node is down, does not catch up or rejected the
    changed class; the remaining nodes keep running unchanged.
    """
    names, answers = asyncio.run(_restart(directory, accept_code))
    views = group_views(answers.values())
    lines = describe_codes(known_codes(views), len(views))
    invocation.report({"restarted": names}, f"restarted {', '.join(names)}", *lines)


async def _restart(directory: Path, accept_code: str) -> tuple[list[str], NodeStatuses]:
    """Restart all nodes, and return their names in that order and their final statuses."""
    async with Operator(tls=False) as operator:
        nodes = LocalNodes(directory, operator)
        answers = await nodes.statuses()
        with _accepting(directory, accept_code):
            deadline = time.monotonic() + (_RETURN_SECONDS if accept_code else 0)
            waiting = WaitReporter(print_note)
            while len(running := _restartable(answers)) < len(answers):
                if time.monotonic() >= deadline:
                    raise CommandFailed(
                        f"not all nodes serve, so none was stopped: see `raftlog status --dir {directory}`"
                    )
                waiting.report("not all nodes serve")
                await asyncio.sleep(_POLL_SECONDS)
                answers = await nodes.statuses()
            for node in running:
                # A node that does not serve counts in no majority, and only a restart can give it other code.
                if node.serving:
                    await _until_may_stop(operator, answers, node, directory)
                nodes.send_signal(node, signal.SIGTERM)
                with spinner(f"restarting {node.name}"):
                    answers = await nodes.wait_until(node, partial(_is_back, node))
            return [node.name for node in running], await _until_in_force(nodes)


@contextmanager
def _accepting(directory: Path, accept_code: str) -> Iterator[None]:
    """Within the block, let the supervisor start nodes with this value of `--accept-code`."""
    file = directory / ACCEPT_FILE
    if accept_code:
        file.write_text(accept_code)
    try:
        yield
    finally:
        if accept_code:
            file.unlink(missing_ok=True)


def _restartable(answers: NodeStatuses) -> list[StatusReply]:
    """Return the nodes that serve or have other code, in the order of their restarts."""
    replies = (answer for answer in answers.values() if isinstance(answer, StatusReply))
    return sorted(
        (node for node in replies if node.serving or any(map(is_standby, node.groups))), key=restart_rank
    )


async def _until_may_stop(
    operator: Operator, answers: NodeStatuses, node: StatusReply, directory: Path
) -> None:
    with spinner(f"waiting until {node.name} may stop"):
        verdict, _ = await wait_for_verdict(
            operator, list(answers), [node.name], wait=_WAIT_SECONDS, on_wait=WaitReporter(print_note).report
        )
    # A state machine with one or two replicas cannot serve throughout, however long we wait.
    if not (verdict.may_stop or verdict.is_permanent):
        raise CommandFailed(f"{verdict}. The restart ends here: see `raftlog status --dir {directory}`")


def _is_back(ended: StatusReply, answers: NodeStatuses) -> bool:
    """Return whether a restarted node has done its part. Raises CommandFailed if its code cannot take over."""
    node = answers[ended.client_address]
    if not isinstance(node, StatusReply) or node.boot == ended.boot:
        return False
    if cause := why_rejected(node):
        raise CommandFailed(f"{node.name}: {cause}")
    # While no node runs the code in force, a standby cannot serve before the next node has the new code too.
    unserved = [
        view for view in group_views(answers.values()) if all(is_standby(each) for _, each in view.replicas)
    ]
    if not ended.serving and any(view.replicas and view.has_quorum for view in unserved):
        return all(group.deployment.stage != "preparing" for group in node.groups)
    return has_restarted(ended, answers)


async def _until_in_force(nodes: LocalNodes) -> NodeStatuses:
    deadline, waiting = time.monotonic() + _WAIT_SECONDS, WaitReporter(print_note)
    with spinner("waiting until the new code is in force"):
        while pending := why_not_in_force((answers := await nodes.statuses()).values()):
            for node in answers.values():
                if isinstance(node, StatusReply) and (cause := why_rejected(node)):
                    raise CommandFailed(f"{node.name}: {cause}")
            if time.monotonic() > deadline:
                raise CommandFailed(f"all nodes have restarted, but the new code is not in force: {pending}")
            waiting.report(pending)
            await asyncio.sleep(_POLL_SECONDS)
    return answers
