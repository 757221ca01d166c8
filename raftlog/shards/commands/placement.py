"""`raftlog placement`: shows and controls which nodes store the replicas of placed state machines."""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

import click
from msgspec import to_builtins
from msgspec.structs import replace
from rich.console import RenderableType
from rich.progress import TimeElapsedColumn
from rich.table import Table
from rich.text import Text

from raftlog.admin import Operator
from raftlog.admin.members import Members, placement
from raftlog.admin.placement_status import MoveStatus, PlacementStatus
from raftlog.admin.reports.group_view import GroupView, group_views, select_groups
from raftlog.admin.reports.redundancy import GroupRedundancy, Redundancy
from raftlog.admin.reports.status import NodeStatuses, cluster_problem, cluster_statuses, known_placement
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.parameters import TIMEOUT, GroupWithDefault, Seconds, SizeType
from raftlog.cli.placement_progress import MoveProgress
from raftlog.cli.terminal import progress
from raftlog.core.placement import PlacementChange
from raftlog.core.topology import Group, Topology, owner_of_key
from raftlog.machine.shard_key import shard_of_key
from raftlog.util.text import printable
from raftlog.util.units import format_duration, format_size

_NODE_COLUMNS = ("node", "zone", "state", "replicas", "leaders", "data", "free")
_MOVE_COLUMNS = ("replica", "from", "to", "data", "state", "waits because")
_REPLICA_COLUMNS = ("node", "address", "role", "problem")
_MAX_REPAIR_SECONDS = 366 * 86_400

_dry_run_option = click.option("--dry-run", is_flag=True, help="Only show the moves that would follow.")
_members_argument = click.argument("names", metavar="MEMBER...", nargs=-1, required=True)


@click.group("placement", cls=GroupWithDefault, default="plan", no_args_is_help=False)
def command() -> None:
    """Show and control the moves of state machines that were added with --replicas or --shards.

    The cluster balances and repairs their replicas by itself. `raftlog status` lists the nodes of each shard. See
    `raftlog docs sharding#placement`.

    A move copies a snapshot, the retained events and the later entries to the new node, makes that node a voter,
    and only then deletes the old replica. If the events cannot be copied, the new node logs a warning and the move
    continues. A node receives a replica only if its disk has room for twice the replica plus 256 MiB; if the disk
    fills up meanwhile, the move is cancelled.

    Leaders are spread over each group's voters with the highest priority. A new node gets its share after five
    election timeouts, and balancing waits for a node that restarts.
    """


@command.command("plan")
@click.option(
    "--wait",
    type=TIMEOUT,
    help="Wait up to this long until every replica is in place, runs and has caught up.",
)
@click.pass_obj
def plan(invocation: Invocation, wait: float | None) -> None:
    """Show each node's share, the running moves, and the moves that will follow. This is the default command.

    Each move is shown with the reason why it waits. Repairs go first: a node receives up to 16 at once, as long as
    they total at most 64 MiB. Other moves run one at a time for each receiving node.

    While nothing moves, sizes are refreshed every five election timeouts, and leaders and faults within about two.
    """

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


@command.command("explain")
@click.argument("name", metavar="SHARD")
@click.pass_obj
def explain(invocation: Invocation, name: str) -> None:
    """Show the replicas of a shard, or of all placed groups of a state machine, and why their moves wait.

    A move is shown as stalled after five election timeouts in which its new replica neither copies data nor gets
    closer to the leader. If its group needs a repair, the move is then given up. Otherwise it is given up after the
    repair delay, but within 10 to 60 election timeouts. These times grow by a second per 4 MiB of the replica.

    A balancing move that is given up is undone. A repair or drain goes to another node, or keeps trying if there is
    none. The failed target is avoided for the same time, which doubles with each further failure, up to 16 times. A
    node that has no connection to some node of the group is avoided too.
    """
    answers = invocation.run(cluster_statuses)
    name = _group_name(name)
    views = _placed_groups(answers, name, Topology.logs)
    _report_groups(invocation, answers, views, as_list=views[0].name != name)


@command.command("locate")
@click.argument("key")
@click.option("--machine", metavar="NAME", help="The sharded state machine, if the cluster has several.")
@click.pass_obj
def locate(invocation: Invocation, key: str, machine: str | None) -> None:
    """Show which shard has a key, and the nodes of that shard. The key need not exist.

    Write an integer in decimal, and a UUID in lower case with hyphens.
    """
    answers = invocation.run(cluster_statuses)
    views = [view for view in _placed_groups(answers, machine, Topology.serving) if view.place.serves]
    if machine is None:
        views = [view for view in views if view.listed.shards] or views
    if len(names := sorted({view.place.machine_name for view in views})) > 1:
        raise CommandFailed(f"name the state machine with --machine: one of {', '.join(names)}")
    if views[0].place.is_attached:
        raise CommandFailed(
            f"{names[0]} has attached groups, which keys do not select: see `raftlog placement explain {views[0].name}`"
        )
    owner = owner_of_key((view.place for view in views), partial(shard_of_key, os.fsencode(key)))
    if owner is None:
        raise CommandFailed(f"the key is not in {machine}: use --machine {names[0]}")
    _report_groups(invocation, answers, [view for view in views if view.group == owner.id], as_list=False)


@command.command("move")
@click.argument("name", metavar="SHARD")
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@_dry_run_option
@click.pass_obj
def move(invocation: Invocation, name: str, source: str, target: str, dry_run: bool) -> None:
    """Start moving one replica between members, also during a pause, and pin its shard to the new nodes.

    Balancing does not undo the move until you `unpin` the shard, but other shards may move to restore the balance.
    Repairs and drains still move a pinned shard.
    """
    _change(invocation, PlacementChange(move=_group_name(name), dry_run=dry_run), route=(source, target))


@command.command("cancel")
@click.argument("name", metavar="SHARD")
@_dry_run_option
@click.pass_obj
def cancel(invocation: Invocation, name: str, dry_run: bool) -> None:
    """Cancel the move of a shard, or all moves of a state machine, and pin those shards to their nodes.

    A running repair or drain goes to another node instead. A repair or drain that has not begun cannot be cancelled.
    Hold it back with `pause`, or choose its target with `move`. To stop a running repair or drain altogether, pause
    first.

    If any move of a state machine cannot be cancelled, none is.
    """
    _change(invocation, PlacementChange(cancel=_group_name(name), dry_run=dry_run))


@command.command("unpin")
@click.argument("name", metavar="SHARD")
@_dry_run_option
@click.pass_obj
def unpin(invocation: Invocation, name: str, dry_run: bool) -> None:
    """Let a pinned shard, or all shards of a state machine, be balanced again.

    A split pins the new shards of a pinned shard to the same nodes. With a state machine's name, this command and
    `placement replicas` also cover the former shards, and the shards that a running split has yet to start.
    """
    _change(invocation, PlacementChange(unpin=_group_name(name), dry_run=dry_run))


@command.command("limit")
@click.option(
    "--moves", type=click.IntRange(0, 1_000_000), metavar="N", help="Moves per minute; 0 is no limit."
)
@click.option(
    "--bytes", "size", type=SizeType(), help="Average bytes per second, such as 10MiB; 0 is no limit."
)
@click.pass_obj
def limit(invocation: Invocation, moves: int | None, size: int | None) -> None:
    """Limit the rate at which the cluster starts balancing and draining moves. Repairs are never limited.

    The limits space out the starts of moves in the whole cluster: at 20MiB per second, the move after a replica of
    200 MiB starts 10 s later. They do not slow down a running copy, which a node sends at up to 64 MiB per second.
    Manual moves are not limited either. `raftlog placement` shows the limits until you set them to 0.
    """
    if moves is None and size is None:
        raise click.UsageError("give --moves, --bytes or both; `raftlog placement` shows the current limits")
    _change(invocation, PlacementChange(moves_per_minute=moves, bytes_per_second=size))


@command.command("pause")
@click.pass_obj
def pause(invocation: Invocation) -> None:
    """Start no more moves, not even repairs. Running moves finish.

    Pause before you add nodes to see the plan first, and before a node is down for longer than the repair delay.
    """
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
    """Start moving all placed replicas off these members, and keep the members empty.

    Drain a node before its disk is full: without any free space, it can neither delete a replica nor hand over the
    only replica of a group. A drain also waits until every archive has the logs of the old replicas.
    """
    _change(invocation, PlacementChange(dry_run=dry_run), drained=names)


@command.command("undrain")
@_members_argument
@_dry_run_option
@click.pass_obj
def undrain(invocation: Invocation, names: tuple[str, ...], dry_run: bool) -> None:
    """Let drained members store their share again.

    This also cancels a `raftlog member remove` that is still draining the member.
    """
    _change(invocation, PlacementChange(dry_run=dry_run), undrained=names)


@command.command("replicas")
@click.argument("name")
@click.argument("count", type=click.IntRange(1, 99))
@_dry_run_option
@click.pass_obj
def replicas(invocation: Invocation, name: str, count: int, dry_run: bool) -> None:
    """Change the number of replicas of a state machine. A state machine on all nodes becomes placed.

    For spread topics, only the record groups change.

    A placed state machine cannot go back to being on all nodes. With one or two replicas, it is unavailable while
    one of its nodes is down.

    A placed group adopts a new class version once its own nodes have it, and a move to an older node then waits
    until you upgrade that node. A follower may learn of a commit up to a quarter of an election timeout late, which
    delays its local reads and its events.
    """
    _change(invocation, PlacementChange(machine=name.strip().lower(), replicas=count, dry_run=dry_run))


@command.command("repair-after")
@click.argument("duration", type=Seconds(1, _MAX_REPAIR_SECONDS))
@click.pass_obj
def repair_after(invocation: Invocation, duration: float) -> None:
    """Set how long a node may be silent, or a replica not run, before its repair.  [initially: 5min]

    A node whose disk hangs counts as silent. If a node returns after the repair, it deletes its old replicas and
    gets a new share. The delay starts again when the cluster's first state machine gets a new leader.

    A replica does not run if its node cannot load the class, has stopped applying entries, has halted its replay,
    is fenced or has a full disk, or if the replica is behind its leader and does not advance. It is rebuilt on
    another node and then deleted, unless no other node can take it or no replica of its group runs. To keep it for
    an investigation, pause placement.
    """
    _change(invocation, PlacementChange(repair_after=round(duration * 1e6)))


add_connection_flags(command)


def _change(
    invocation: Invocation,
    change: PlacementChange,
    drained: Sequence[str] = (),
    undrained: Sequence[str] = (),
    route: tuple[str, str] | None = None,
) -> None:
    async def send(operator: Operator, addresses: list[str]) -> PlacementStatus:
        members = Members(operator, addresses)
        view = await members.wait_for_leader()
        request = replace(
            change,
            drain=tuple(view.member(name).id for name in drained),
            undrain=tuple(view.member(name).id for name in undrained),
        )
        if route is not None:
            request = replace(request, source=view.member(route[0]).id, target=view.member(route[1]).id)
        return await placement.change_placement(members, request, timeout=invocation.timeout)

    status = invocation.run(send, waiting="the leader has not confirmed the change yet")
    _report(invocation, status, *(["dry run: nothing was changed"] if change.dry_run else []))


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
    limits = [
        *(
            [f"{status.moves_per_minute:,} move{'s' * (status.moves_per_minute > 1)} per minute"]
            if status.moves_per_minute
            else []
        ),
        *([f"{format_size(status.bytes_per_second)} per second"] if status.bytes_per_second else []),
    ]
    lines = (
        *status.problems(),
        *([f"balancing and drains are limited to {' and '.join(limits)}"] if limits else []),
        *([f"pinned until `raftlog placement unpin`: {', '.join(status.pinned)}"] if status.pinned else []),
        f"a silent node's replicas are rebuilt after {format_duration(status.repair_after_seconds)}",
        *notes,
    )
    invocation.report(
        status.as_json(),
        _table(_NODE_COLUMNS, nodes),
        Text(),
        _moves_table(status.moving, status.planned),
        *(Text(printable(line)) for line in lines),
    )


def _group_name(name: str) -> str:
    if not name.strip():
        raise click.UsageError("name a shard, such as carts.3, or a placed state machine")
    return name.strip().lower()


def _placed_groups(
    answers: NodeStatuses, machine: str | None, select: Callable[[Topology, str], list[Group]]
) -> list[GroupView]:
    """Return the groups of a placed state machine, or of all of them. Raises CommandFailed if there is none."""
    if not (views := group_views(answers.values())):
        raise CommandFailed(cluster_problem(answers) or "no node runs a state machine")
    placed = [view for view in views if view.listed.replicas]
    if chosen := [view for view in select_groups(views, machine, select) if view.listed.replicas]:
        return chosen
    names = ", ".join(dict.fromkeys(view.place.machine_name for view in placed))
    raise CommandFailed(
        f"the cluster has no placed state machine{'' if machine is None else f' {machine!r}'}; those that were added "
        f"with --replicas or --shards are: {names or 'none'}"
    )


def _report_groups(
    invocation: Invocation, answers: NodeStatuses, chosen: Sequence[GroupView], *, as_list: bool
) -> None:
    """Print the replicas and the moves of groups. Without a leader of group 0, the moves are unknown."""
    views, status = group_views(answers.values()), known_placement(answers)
    redundancy = Redundancy(answers, views)
    described = [_describe_group(view, views[0], redundancy.count(view), status) for view in chosen]
    invocation.report(
        {"groups": [value for value, _ in described]} if as_list else described[0][0],
        *[line for _, lines in described for line in (Text(), *lines)][1:],
        *(Text(printable(warning)) for warning in (status.warnings if status else ())),
    )


def _describe_group(
    view: GroupView, first: GroupView, counted: GroupRedundancy, status: PlacementStatus | None
) -> tuple[Mapping[str, object], Sequence[RenderableType]]:
    """Return a group's JSON value and its lines. `first` is the view of group 0, which knows all members."""
    leader = view.leader.node.node_id if view.leader is not None and counted.has_leader else 0
    addresses = {member.id: member.client_address for member in first.newest.members}
    replicas = [
        {
            "node": first.name_of(node),
            "address": addresses.get(node),
            "role": "leader" if node == leader else "voter" if node in counted.voters else "arriving",
            "problem": counted.missing.get(node),
        }
        for node in sorted({*counted.voters, *view.listed.wanted}, key=lambda node: first.name_of(node) or "")
    ]
    moving = [move for move in status.moving if move.name == view.name] if status else []
    planned = [move for move in status.planned if move.name == view.name] if status else []
    is_pinned = status is not None and view.name in status.pinned
    value = {
        "name": view.name,
        "shard": view.listed.shard if view.listed.shards else None,
        "leader": first.name_of(leader),
        "replicas": replicas,
        **(
            {"pinned": is_pinned, "moving": to_builtins(moving), "planned": to_builtins(planned)}
            if status
            else dict.fromkeys(("pinned", "moving", "planned"))
        ),
    }
    return value, (
        Text(printable(f"{view.name}{', pinned to its nodes' if is_pinned else ''}")),
        _table(_REPLICA_COLUMNS, ([cell or "" for cell in replica.values()] for replica in replicas)),
        Text(),
        _moves_table(moving, planned)
        if status
        else Text("the moves are unknown: no leader has polled the nodes"),
    )


def _moves_table(moving: Sequence[MoveStatus], planned: Sequence[MoveStatus]) -> RenderableType:
    states = [
        *(
            move.reason or f"{'stalled' if move.stalled_seconds else 'moving'}, {move.percent} %"
            for move in moving
        ),
        *(f"planned ({move.reason})" for move in planned),
    ]
    rows = [
        (move.name, move.source, move.target, format_size(move.size), state, move.waits)
        for move, state in zip((*moving, *planned), states, strict=True)
    ]
    return _table(_MOVE_COLUMNS, rows) if rows else Text("no moves are running or planned")


def _table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> Table:
    table = Table(*columns, box=None, pad_edge=False, header_style="bold")
    for row in rows:
        table.add_row(*(Text(printable(str(cell))) for cell in row))
    return table
