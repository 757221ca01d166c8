"""`raftlog member`: shows and changes the members of a running cluster."""

from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import click
from rich.progress import TextColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text

from raftlog.admin import Operator
from raftlog.admin.members import Members, MembersView, commands
from raftlog.admin.members.changes import OnFollowing
from raftlog.admin.members.commands import OnCatchUp
from raftlog.admin.reports.group_view import merge_messages
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.parameters import ADDRESS, TIMEOUT
from raftlog.cli.placement_progress import MoveProgress
from raftlog.cli.terminal import progress
from raftlog.core.ids import Index
from raftlog.core.membership import Member
from raftlog.server import Address, BadOptions, check_name
from raftlog.util.text import natural_key, printable

_COLUMNS = ("node", "id", "role", "address", "entries", "behind", "note")


@click.group("member")
def command() -> None:
    """List and change the members of a running cluster. Identify a member by name, id or address.

    Every command is idempotent: it succeeds if there is nothing left to change. It returns once every state machine
    has applied the change. Do not stop a departing node before then. After exit code 3 the change may still
    complete: check with `raftlog member list`, or repeat the command to wait. The first digits of an id are enough.

    Name the nodes with --node, --dir or RAFTLOG_NODES. One reachable node is enough.

    To add or replace a node by hand, start it with an empty data directory, the cluster's first state machine in
    --machine, and `raftlog serve --join ADDR`, with --replace MEMBER or --learner if you need them. The node must
    be able to import the other state machines. Wait until its /readyz returns 200 before you stop another node.

    --force cannot replace a lost majority. After a forced change, nothing is committed until a majority of both the
    old and the new voters responds. In Python, use `raftlog.admin.members.Members`.
    """


_catch_up_option = click.option(
    "--patience",
    "catch_up",
    type=TIMEOUT,
    default=600.0,
    show_default=True,
    help="Seconds to wait for a new voter to catch up. After a timeout it is still promoted later.",
)
_force_option = click.option(
    "--force",
    is_flag=True,
    help="Proceed even if too few nodes respond or have caught up, and wait until enough do.",
)


@command.command("list")
@click.pass_obj
def list_(invocation: Invocation) -> None:
    """List the members as the leader sees them, any change that is not applied everywhere, and who may stop."""

    async def listed(operator: Operator, addresses: list[str]) -> None:
        members = Members(operator, addresses)
        view = await members.view()
        lagging = await members.lagging(view) if view.further else {}
        # A member that is silent towards the leader does not count anyway, and may take long to time out.
        heard = [member.client_address for member in view.membership.members if member.id not in view.silent]
        _report(invocation, view, lagging, Redundancy(await operator.statuses([view.address, *heard])))

    invocation.run(listed)


@command.command("add")
@click.argument("address", metavar="ADDR", type=ADDRESS)
@click.option("--learner", is_flag=True, help="Add the node as a learner, which never votes.")
@click.option("--replace", "replaces", metavar="MEMBER", default="", help="Replace this member.")
@_catch_up_option
@click.pass_obj
def add(invocation: Invocation, address: Address, learner: bool, replaces: str, catch_up: float) -> None:
    """Add the node at ADDR, which must be running with a fresh data directory.

    The node is a learner until it has caught up, and then becomes a voter. `raftlog serve --join` does the same
    from the new node. Ctrl-C stops the progress display, but not the change.
    """
    _add(invocation, address, learner=learner, replaces=replaces, catch_up=catch_up)


@command.command("replace")
@click.argument("member")
@click.argument("address", metavar="ADDR", type=ADDRESS)
@_catch_up_option
@click.pass_obj
def replace(invocation: Invocation, member: str, address: Address, catch_up: float) -> None:
    """Replace MEMBER with the node at ADDR, which must be running with a fresh data directory.

    Once the new node has caught up, the two are swapped in one step. The old member may be dead, wiped or healthy.
    """
    _add(invocation, address, learner=False, replaces=member, catch_up=catch_up)


def _add(invocation: Invocation, address: Address, *, learner: bool, replaces: str, catch_up: float) -> None:
    _run(
        invocation,
        lambda members, show: commands.add(
            members,
            str(address),
            learner=learner,
            replaces=replaces,
            timeout=invocation.timeout,
            catch_up=catch_up,
            on_catch_up=show,
        ),
    )


@command.command("remove")
@click.argument("names", metavar="MEMBER...", nargs=-1, required=True)
@_force_option
@click.option(
    "--patience",
    type=TIMEOUT,
    default=600.0,
    show_default=True,
    help="Seconds to wait for placed replicas to move.",
)
@click.pass_obj
def remove(invocation: Invocation, names: tuple[str, ...], force: bool, patience: float) -> None:
    """Remove members, dead or alive, in one step.

    A removed node rejects clients, and stops with exit code 7 after ten election timeouts. A removed leader leads
    until the removal is committed. The last voter cannot be removed. Nodes that are not members are ignored. To reuse
    the host, wait until the node has stopped, empty its data directory, and join again.

    The replicas of placed state machines first move to other nodes, unless the member is down or you give --force.
    """
    with _progress_bar() as (_, on_following, on_placement):
        view, ignored = invocation.run(
            lambda operator, addresses: commands.remove(
                Members(operator, addresses, on_following),
                names,
                force=force,
                timeout=invocation.timeout,
                patience=patience,
                on_placement=on_placement,
            )
        )
    for problem in ignored:
        click.echo(f"nothing to remove: {problem}", err=True)
    _report(invocation, view, {})


@command.command("promote")
@click.argument("member")
@_force_option
@_catch_up_option
@click.pass_obj
def promote(invocation: Invocation, member: str, force: bool, catch_up: float) -> None:
    """Promote a learner to a voter as soon as it has caught up."""
    timeout = invocation.timeout
    _run(
        invocation,
        lambda members, show: commands.promote(
            members, member, force=force, timeout=timeout, catch_up=catch_up, on_catch_up=show
        ),
    )


@command.command("demote")
@click.argument("names", metavar="MEMBER...", nargs=-1, required=True)
@_force_option
@click.pass_obj
def demote(invocation: Invocation, names: tuple[str, ...], force: bool) -> None:
    """Demote voters to learners, which still receive the log but do not vote."""
    _run(
        invocation,
        lambda members, _: commands.demote(members, names, force=force, timeout=invocation.timeout),
    )


@command.command("update")
@click.argument("member")
@click.option("--name", help="The member's new name.")
@click.option("--address", type=ADDRESS, help="The member's new address, for clients and other nodes.")
@click.option(
    "--priority", type=int, help="The healthy voter with the highest priority leads.  [initially: 0]"
)
@_force_option
@click.pass_obj
def update(
    invocation: Invocation,
    member: str,
    name: str | None,
    address: Address | None,
    priority: int | None,
    force: bool,
) -> None:
    """Change a member's name, address or priority.

    After changing the address, start the node at the new address with the same data directory. To undo the
    change, set the old address again. The address is rejected if another node responds there. Without --force, it
    is also rejected if the cluster could commit nothing until the member has moved.

    A leader hands over to a voter with a higher priority once that voter has been healthy for ten election
    timeouts. A node with priority -1 leads only while no other voter can. For topics, a voter that can serve Kafka's
    clients comes first, whatever its priority.
    """
    if name is None and address is None and priority is None:
        raise click.UsageError("specify what to change: --name, --address or --priority")
    if name is not None:
        try:
            check_name(name)
        except BadOptions as error:
            raise click.UsageError(str(error)) from error

    async def updated(members: Members, _: OnCatchUp) -> MembersView:
        view, next_step = await commands.update(
            members,
            member,
            name=name,
            address=None if address is None else str(address),
            priority=priority,
            force=force,
            timeout=invocation.timeout,
        )
        if next_step:
            click.echo(next_step, err=True)
        return view

    _run(invocation, updated)


add_connection_flags(command)


def _run(
    invocation: Invocation, work: Callable[[Members, OnCatchUp], Coroutine[Any, Any, MembersView]]
) -> None:
    """Run a membership change with a progress bar, then print the resulting members."""
    with _progress_bar() as (on_catch_up, on_following, _):
        view = invocation.run(
            lambda operator, addresses: work(Members(operator, addresses, on_following), on_catch_up)
        )
    _report(invocation, view, {})


def _report(
    invocation: Invocation,
    view: MembersView,
    lagging: Mapping[str, str],
    redundancy: Redundancy | None = None,
) -> None:
    value = _members_json(view)
    if view.further:
        value |= {"settled": view.settled and not lagging, "lagging": lagging}
    reasons = merge_messages({name: [why] for name, why in lagging.items()}, 1 + len(view.further))
    lines = [f"not applied everywhere yet: {why}" for why in reasons]
    if redundancy is not None:
        value["may_stop"] = redundancy.verdicts_by_name()
        lines.append(str(redundancy.may_stop()))
    invocation.report(value, _as_table(view), *(Text(printable(line)) for line in lines))


@contextmanager
def _progress_bar() -> Iterator[tuple[OnCatchUp, OnFollowing, MoveProgress]]:
    """Yield progress callbacks for entries caught up, state machines that applied the change, and moved replicas."""
    counted = TextColumn("{task.completed:.0f} of {task.total:.0f} {task.fields[unit]}")
    with progress(counted, TimeElapsedColumn()) as bar:
        task = bar.add_task("", total=1, visible=False, unit="")
        moves = MoveProgress(bar)

        def show(text: str, done: int, total: int, unit: str) -> None:
            bar.update(task, description=text, completed=done, total=total, unit=unit, visible=True)

        def on_catch_up(member: Member, view: MembersView) -> None:
            show(f"{member.name} catches up", _last_index(view, member), max(view.last, 1), "entries")

        def on_following(lagging: Mapping[str, str], machines: int) -> None:
            name, reason = next(iter(lagging.items()))
            show(f"waiting for {name}", machines - len(lagging), machines, "machines")
            moves.explain_wait(f"{reason} (state machine {name})")

        yield on_catch_up, on_following, moves


def _members_json(view: MembersView) -> dict[str, object]:
    """Return the `--json` form of the member list."""
    return {
        "cluster": f"{view.cluster:016x}",
        "index": view.index,
        "settled": view.settled,
        "members": [
            {
                "node": member.name,
                "id": f"{member.id:016x}",
                "part": _role(view, member),
                "leader": member.id == view.leader,
                "address": member.client_address,
                "entries": _last_index(view, member),
                "behind": view.last - _last_index(view, member),
                "silent": member.id in view.silent,
                "priority": member.priority,
                "promote_when_ready": member.promote_when_ready,
                "replaces": None if member.replaces is None else f"{member.replaces:016x}",
            }
            for member in _by_name(view)
        ],
    }


def _as_table(view: MembersView) -> Table:
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in _COLUMNS:
        table.add_column(column, justify="right" if column in ("entries", "behind") else "left", no_wrap=True)
    for member in _by_name(view):
        entries = _last_index(view, member)
        table.add_row(
            member.name,
            f"{member.id:016x}",
            _role(view, member),
            member.client_address,
            str(entries),
            str(view.last - entries),
            _note(view, member),
            style="bold" if member.id == view.leader else "",
        )
    return table


def _by_name(view: MembersView) -> list[Member]:
    return sorted(view.membership.members, key=lambda member: natural_key(member.name))


def _last_index(view: MembersView, member: Member) -> Index:
    if member.id == view.leader:
        return view.last
    return view.followers.get(member.id, 0)


def _role(view: MembersView, member: Member) -> str:
    membership = view.membership
    if member.id in membership.voters:
        return "voter" if not membership.joint or member.id in membership.outgoing else "incoming voter"
    return "outgoing voter" if member.id in membership.outgoing else "learner"


def _note(view: MembersView, member: Member) -> str:
    if member.id == view.leader:
        return "leads"
    if member.id in view.silent:
        return "does not respond to the leader"
    if not member.promote_when_ready:
        return ""
    old = None if member.replaces is None else view.membership.member(member.replaces)
    return "becomes a voter when it has caught up" + ("" if old is None else f", in place of {old.name}")
