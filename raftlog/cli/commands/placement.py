"""`raftlog placement`: shows and controls which nodes store the replicas of placed state machines."""

from collections.abc import Iterable, Sequence

import click
from msgspec.structs import replace
from rich.console import RenderableType
from rich.progress import TimeElapsedColumn
from rich.table import Table
from rich.text import Text

from raftlog.admin import Operator
from raftlog.admin.members import Members, placement
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.parameters import TIMEOUT, GroupWithDefault, Seconds
from raftlog.cli.placement_progress import MoveProgress
from raftlog.cli.terminal import progress
from raftlog.core.placement import PlacementChange
from raftlog.node.placement.status import PlacementStatus
from raftlog.util.text import printable
from raftlog.util.units import format_duration, format_size

_NODE_COLUMNS = ("node", "zone", "state", "replicas", "leaders", "data", "free")
_MOVE_COLUMNS = ("replica", "from", "to", "data", "state")
_MAX_REPAIR_SECONDS = 366 * 86_400

_dry_run_option = click.option("--dry-run", is_flag=True, help="Only show the moves that would follow.")
_members_argument = click.argument("names", metavar="MEMBER...", nargs=-1, required=True)


@click.group("placement", cls=GroupWithDefault, default="plan", no_args_is_help=False)
def command() -> None:
    """Show and control the moves of state machines that were added with --replicas or --shards.

    The cluster balances and repairs their replicas by itself. `raftlog status` lists the nodes of each shard. See
    `raftlog docs placement`.
    """


@command.command("plan")
@click.option(
    "--wait",
    type=TIMEOUT,
    help="Wait up to this long until no replica is missing, moving or planned to move.",
)
@click.pass_obj
def plan(invocation: Invocation, wait: float | None) -> None:
    """Show each node's share, the running moves, and the moves that will follow. This is the default command."""

    async def read(operator: Operator, addresses: list[str]) -> PlacementStatus:
        members = Members(operator, addresses)
        if wait is None:
            await members.wait_for_leader()  # fails at once if no node responds
            return await placement.wait_for_placement(
                members, lambda status: True, patience=invocation.timeout
            )
        with progress(TimeElapsedColumn()) as bar:
            return await placement.wait_for_placement(members, patience=wait, on_status=MoveProgress(bar))

    _report(invocation, invocation.run(read))


@command.command("pause")
@click.pass_obj
def pause(invocation: Invocation) -> None:
    """Start no more moves, not even repairs. Running moves finish."""
    _change(invocation, PlacementChange(paused=True))


@command.command("resume")
@click.pass_obj
def resume(invocation: Invocation) -> None:
    """Continue after a pause."""
    _change(invocation, PlacementChange(paused=False))


@command.command("drain")
@_members_argument
@_dry_run_option
@click.pass_obj
def drain(invocation: Invocation, names: tuple[str, ...], dry_run: bool) -> None:
    """Start moving all placed replicas off these members, and keep the members empty."""
    _change(invocation, PlacementChange(dry_run=dry_run), drained=names)


@command.command("undrain")
@_members_argument
@_dry_run_option
@click.pass_obj
def undrain(invocation: Invocation, names: tuple[str, ...], dry_run: bool) -> None:
    """Let drained members store their share again."""
    _change(invocation, PlacementChange(dry_run=dry_run), undrained=names)


@command.command("replicas")
@click.argument("name")
@click.argument("count", type=click.IntRange(1, 99))
@_dry_run_option
@click.pass_obj
def replicas(invocation: Invocation, name: str, count: int, dry_run: bool) -> None:
    """Change the number of replicas of a placed state machine."""
    _change(invocation, PlacementChange(machine=name.strip().lower(), replicas=count, dry_run=dry_run))


@command.command("repair-after")
@click.argument("duration", type=Seconds(1, _MAX_REPAIR_SECONDS))
@click.pass_obj
def repair_after(invocation: Invocation, duration: float) -> None:
    """Set how long a node must be silent before its replicas are rebuilt elsewhere.  [initially: 5min]"""
    _change(invocation, PlacementChange(repair_after=round(duration * 1e6)))


add_connection_flags(command)


def _change(
    invocation: Invocation,
    change: PlacementChange,
    drained: Sequence[str] = (),
    undrained: Sequence[str] = (),
) -> None:
    async def send(operator: Operator, addresses: list[str]) -> PlacementStatus:
        members = Members(operator, addresses)
        view = await members.wait_for_leader()
        request = replace(
            change,
            drain=tuple(view.member(name).id for name in drained),
            undrain=tuple(view.member(name).id for name in undrained),
        )
        return await placement.change_placement(members, request, timeout=invocation.timeout)

    _report(invocation, invocation.run(send), *(["dry run: nothing was changed"] if change.dry_run else []))


def _report(invocation: Invocation, status: PlacementStatus, *notes: str) -> None:
    nodes = [
        (
            node.name,
            node.zone,
            f"{node.health}, draining" if node.draining else node.health,
            node.replicas,
            node.leaders,
            format_size(node.size),
            "" if node.free_bytes is None else format_size(node.free_bytes),
        )
        for node in status.nodes
    ]
    moves = [
        (
            move.name,
            move.source,
            move.target,
            format_size(move.size),
            f"planned ({move.reason})" if is_planned else move.reason or f"moving, {move.percent} %",
        )
        for is_planned, moves in ((False, status.moving), (True, status.planned))
        for move in moves
    ]
    lines = (
        *status.problems(),
        f"a silent node's replicas are rebuilt after {format_duration(status.repair_after_seconds)}",
        *notes,
    )
    shown: RenderableType = _table(_MOVE_COLUMNS, moves) if moves else Text("no moves are running or planned")
    invocation.report(
        status.as_json(),
        _table(_NODE_COLUMNS, nodes),
        Text(),
        shown,
        *(Text(printable(line)) for line in lines),
    )


def _table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> Table:
    table = Table(*columns, box=None, pad_edge=False, header_style="bold")
    for row in rows:
        table.add_row(*(Text(printable(str(cell))) for cell in row))
    return table
