"""`raftlog transfer`: transfers leadership to a given node, or to the best one."""

from collections.abc import Sequence

import click

from raftlog.admin import Forbidden, Refused
from raftlog.admin.codec import read_member
from raftlog.admin.members import ChangeNotDone, ChangeUnknown, Members, Unled
from raftlog.admin.members.commands import transfer
from raftlog.admin.members.view import find_member
from raftlog.admin.reports.group_view import GroupView, merge_messages, select_groups
from raftlog.cli.exit_codes import CommandFailed, Exit, exit_code_of
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.terminal import print_note
from raftlog.core.membership import Membership


@click.command("transfer")
@click.argument("node", required=False)
@click.option("--machine", metavar="NAME", help="Only this state machine or shard.  [default: each in turn]")
@click.pass_obj
def command(invocation: Invocation, node: str | None, machine: str | None) -> None:
    """Transfer leadership of each state machine to NODE (a name, id or address), or to the best voter.

    You can send the request to any node. The command returns once the new leader has taken over; client calls wait
    meanwhile and then continue. Exit code 1: a leader did not step down, and the message says why.

    In a cluster with several state machines, a failed transfer does not stop the other transfers. Each leadership
    returns to its preferred node (`returns_to` with --json) after ten election timeouts. Placed state machines and
    shards are left out (`left_out` with --json) if NODE has no voting replica, or without NODE if they have only one.

    To keep a node free of leaders: raftlog member update NODE --priority -1
    """
    invocation.run(
        lambda operator, addresses: _transfer(invocation, Members(operator, addresses), node, machine),
        waiting="the leadership has not moved yet",
    )


add_connection_flags(command)


async def _transfer(invocation: Invocation, members: Members, node: str | None, machine: str | None) -> None:
    views = await members.groups()
    chosen = select_groups(views, machine)
    if len(views) == 1:
        new, name = await transfer(members, node)
        value = {"leader": f"{new.leader:016x}", "name": name, "term": new.term}
        return invocation.report(value, f"{name} leads, in term {new.term}")
    left_out = _without_target(chosen, views[0], node)
    names = ", ".join(left_out)
    reason = f"{node} has no voting replica of {names}" if node else f"only one node stores {names}"
    if not (chosen := [view for view in chosen if view.name not in left_out]):
        raise CommandFailed(f"{reason}: see `raftlog placement`; nothing was changed")
    if left_out and not invocation.json:
        print_note(f"left out: {reason}")
    done: list[dict[str, object]] = []
    errors: dict[str, Exception] = {}
    for view in chosen:
        try:
            done.append(await _transfer_one(members.answering(), node, view))
        except Forbidden:
            raise
        except (ChangeNotDone, ChangeUnknown, Refused, Unled) as error:
            errors[view.name] = error
    if any(row["returns_to"] for row in done) and not invocation.json:
        print_note(
            "Leaders return to their preferred nodes once these have been healthy for ten election timeouts. To keep "
            "a node free of leaders: raftlog member update NODE --priority -1"
        )
    first = {key: row[key] for row in done[:1] for key in ("leader", "name", "term")}
    if left_out:
        first["left_out"] = left_out
    return invocation.report(
        {**first, "machines": done}, *map(_line, done), failed=_failure(errors, len(views))
    )


def _without_target(views: Sequence[GroupView], first: GroupView, node: str | None) -> list[str]:
    """Return the names of the placed groups that `node` cannot lead, or that no other node can lead."""
    placed = [view for view in views if view.listed.replicas and view.leader is not None]
    if node is None or not placed:
        return [view.name for view in placed if len(view.newest.voters) == 1]
    target = find_member(Membership(members=tuple(map(read_member, first.newest.members))), node)
    return [view.name for view in placed if target.id not in view.newest.voters]


async def _transfer_one(members: Members, node: str | None, view: GroupView) -> dict[str, object]:
    new, name = await transfer(members, node, view.group)
    preferred = view.newest.preferred
    return {
        "machine": view.name,
        "group": view.group,
        "leader": f"{new.leader:016x}",
        "name": name,
        "term": new.term,
        "returns_to": None if preferred == new.leader else view.name_of(preferred),
    }


def _line(done: dict[str, object]) -> str:
    returns = f"; it will return to {done['returns_to']}" if done["returns_to"] else ""
    return f"{done['machine']}: {done['name']} leads, in term {done['term']}{returns}"


def _failure(errors: dict[str, Exception], machines: int) -> CommandFailed | None:
    if not errors:
        return None
    sentences = merge_messages({name: [str(error)] for name, error in errors.items()}, machines)
    is_unknown = Exit.UNKNOWN in map(exit_code_of, errors.values())
    return CommandFailed("; ".join(sentences), Exit.UNKNOWN if is_unknown else Exit.FAILED)
