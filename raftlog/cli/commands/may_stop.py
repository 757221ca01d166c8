"""`raftlog may-stop`: says whether nodes may be stopped without costing any state machine its majority."""

import asyncio
from collections.abc import Sequence
from typing import Any

import click
from rich.text import Text

from raftlog.admin import Forbidden, Operator, StatusReply
from raftlog.admin.reports.redundancy import Redundancy, StopVerdict, wait_for_verdict
from raftlog.admin.reports.status import NodeStatuses
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.parameters import Seconds
from raftlog.cli.terminal import print_note
from raftlog.util.text import printable

_DEFAULT_WAIT = 600.0
_QUIET_SECONDS = 2.0
"""How long `--wait` waits before it says why, and between two such notes."""


class _SecondsOrNode(Seconds):
    """The optional value of `--wait`. In `--wait n2`, click takes the node's name for that value."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if str(value)[:1].isalpha() else super().convert(value, param, ctx)


@click.command("may-stop")
@click.argument("names", metavar="[NODE]...", nargs=-1)
@click.option(
    "--wait",
    type=_SecondsOrNode(0, min_open=True),
    is_flag=False,
    flag_value=str(_DEFAULT_WAIT),
    default=None,
    metavar="[SECONDS]",
    help=f"Wait until the answer is yes, by default for up to {_DEFAULT_WAIT:g} s.",
)
@click.pass_obj
def command(invocation: Invocation, names: tuple[str, ...], wait: float | str | None) -> None:
    """Check that every state machine and shard keeps a majority if NODE stops now.

    Only replicas that run and have caught up count. Name a node by name, id or address. Several nodes are checked
    as if they stopped together. Without NODE, the answer is yes if any one node may stop.

    Exit code 0: yes; 1: no, and the message names what would lose its majority; 4: no node responds. The answer is
    not a lock, so let one operator or script stop nodes at a time.

    During a move or a replacement, the next voters must keep a majority too. During a deployment, some voter must
    still run the code in force. A state machine with one or two voters cannot lose any, and --wait says so at once.
    A link that silently drops packets is noticed after about ten seconds. Over HTTP, ask `/may-stop` or
    `/may-stop?node=n1,n2`, with the role read.

    \b
    Example:
        raftlog may-stop n2 --wait && ssh n2 systemctl restart raftlog
    """
    if isinstance(wait, str):
        names, wait = (*names, wait), _DEFAULT_WAIT
    seconds = wait or 0.0
    verdict, answers = invocation.run(lambda operator, addresses: _ask(operator, addresses, names, seconds))
    failed = None
    if not verdict.may_stop:
        is_silent = not any(isinstance(answer, StatusReply | Forbidden) for answer in answers.values())
        advice = ". Waiting does not help: add nodes or replicas, or accept the outage" * verdict.is_permanent
        failed = CommandFailed(f"{verdict}{advice}", Exit.UNREACHABLE if is_silent else Exit.FAILED)
    value = {**verdict.as_json(), "spare_voters": Redundancy(answers).spare}
    invocation.report(value, *([] if failed else [Text(printable(str(verdict)))]), failed=failed)


add_connection_flags(command)


async def _ask(
    operator: Operator, addresses: Sequence[str], names: Sequence[str], wait: float
) -> tuple[StopVerdict, NodeStatuses]:
    now = asyncio.get_running_loop().time
    noted_at, noted = now(), ""

    def explain(verdict: StopVerdict) -> None:
        nonlocal noted_at, noted
        if verdict.reason != noted and now() - noted_at >= _QUIET_SECONDS:
            noted_at, noted = now(), verdict.reason
            print_note(f"waiting: {verdict.reason}")

    return await wait_for_verdict(operator, addresses, names, wait=wait, on_wait=explain)
