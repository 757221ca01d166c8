"""The operations behind `raftlog member` and `raftlog transfer`, which identify members by name, id or address.

Every operation is idempotent. A membership change returns once all groups have followed it.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec

from raftlog.admin import Joining, NewLeader, Refused, StatusReply, Unreachable
from raftlog.admin.members.changes import ChangeNotDone, ChangeUnknown, Members, is_done
from raftlog.admin.members.placement import OnPlacement, drain
from raftlog.admin.members.view import MembersView, NoSuchMember
from raftlog.admin.reports.status import why_not_ready
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.core.membership import Member
from raftlog.core.membership_change import AddLearner, Change, Demote, Describe, Promote, Remove

_POLL_SECONDS = 0.1

OnCatchUp = Callable[[Member, MembersView], None]
"""A callback that receives a learner and the current membership at each poll while the learner catches up."""


async def demote(members: Members, names: Sequence[str], *, force: bool, timeout: float) -> MembersView:
    """Demote voters to learners. Raises NoSuchMember, and the errors of `Members.change`."""
    view = await members.wait_for_leader()
    changes = list(dict.fromkeys(Demote(view.member(name).id) for name in names))  # some may be named twice
    return await _change(members, changes, force=force, timeout=timeout)


async def update(
    members: Members,
    key: str,
    *,
    name: str | None = None,
    address: str | None = None,
    priority: int | None = None,
    force: bool = False,
    timeout: float,
) -> tuple[MembersView, str]:
    """Change a member's name, address or priority. An argument that is None keeps its current value.

    Returns the new membership, and a message that tells the operator what to do next, if anything.

    Raises:
        ChangeNotDone: another node responds at the address, or the group would lack a quorum until the member moves.
        ChangeUnknown: the timeout expired, and the change may still happen.
        NoSuchMember: `key` matches no member, or several.
    """
    member = (await members.wait_for_leader()).member(key)
    old_address, next_step = member.client_address, ""
    if address not in (None, old_address):
        at_new_address, at_old_address = (await members.operator.statuses([address, old_address])).values()
        if isinstance(at_new_address, StatusReply) and at_new_address.node_id == member.id:
            if (
                isinstance(at_old_address, StatusReply)
                and at_old_address.node_id == member.id
                and at_old_address.boot != at_new_address.boot
            ):
                raise ChangeNotDone(
                    f"{member.name} runs at {old_address} and at {address}: one of "
                    "them runs a copy of its data directory. "
                    "Stop that one first; nothing was changed"
                )
            force = True  # the member already runs at the new address
        elif isinstance(at_new_address, StatusReply) and not force:
            raise ChangeNotDone(
                f"{at_new_address.name} ({at_new_address.node_id:016x}) responds at {address}, not "
                f"{member.name}; nothing was changed"
            )
        else:
            next_step = (
                f"{member.name} does not respond at {address} yet: start it there with its data directory, "
                f"or undo the change with `raftlog member update {member.name} --address {old_address}`"
            )
        member = msgspec.structs.replace(member, peer_address=address, client_address=address)
    member = msgspec.structs.replace(
        member,
        name=member.name if name is None else name,
        priority=member.priority if priority is None else priority,
    )
    return await _change(members, [Describe(member)], force=force, timeout=timeout), next_step


async def remove(
    members: Members,
    key: Sequence[str],
    *,
    force: bool,
    timeout: float,
    patience: float = 600.0,
    on_placement: OnPlacement = lambda status: None,
) -> tuple[MembersView, list[str]]:
    """Remove members, whether or not they are running.

    Running members are drained first, unless `force` is set. The placed replicas of the others are rebuilt afterwards.
    Either step may take `patience` seconds.

    Returns the new membership, and a message for each unknown name.

    Raises:
        NoSuchMember: a name matches several members. Nothing was changed.
        ChangeNotDone, ChangeUnknown: the change was rejected, or timed out.
    """
    view = await members.wait_for_leader()
    changes: dict[Remove, None] = {}
    ignored: list[str] = []
    for name in dict.fromkeys(key):
        try:
            changes[Remove(view.member(name).id)] = None
        except NoSuchMember as problem:
            if problem.several:
                raise
            ignored.append(str(problem))
    if view.has_placed_groups and not force:
        if running := [change.node for change in changes if change.node not in view.silent]:
            await drain(members, running, timeout=timeout, patience=patience, on_status=on_placement)
        if not (view.placement and view.placement.paused):
            timeout = max(timeout, patience)
    if changes:
        return await _change(members, list(changes), force=force, timeout=timeout), ignored
    return await members.until_followed(view, patience=timeout), ignored


async def promote(
    members: Members,
    key: str,
    *,
    force: bool,
    timeout: float,
    catch_up: float,
    on_catch_up: OnCatchUp = lambda member, view: None,
) -> MembersView:
    """Promote a learner to a voter: at once with `force`, or else when it catches up within `catch_up` seconds.

    Raises NoSuchMember, and the errors of `Members.change`.
    """
    view = await members.wait_for_leader()
    member = view.member(key)
    if force:
        return await _change(members, [Promote(member.id)], force=True, timeout=timeout)
    if member.id not in view.membership.voters and not member.promote_when_ready:
        waiting = msgspec.structs.replace(member, promote_when_ready=True)
        await members.change([Describe(waiting)], patience=timeout, all_groups=False)
    return await _until_voter(members, member.id, catch_up, on_catch_up)


async def add(
    members: Members,
    address: str,
    *,
    learner: bool = False,
    replaces: str = "",
    timeout: float,
    catch_up: float,
    on_catch_up: OnCatchUp = lambda member, view: None,
) -> MembersView:
    """Ask the waiting node at an address to join, and wait until it is a ready voter or, with `learner`, a learner.

    Args:
        members: the cluster.
        address: the new node's address.
        learner: keep the node a learner.
        replaces: the name, id or address of the member to replace. Empty replaces none.
        timeout: seconds to wait until the node is a member.
        catch_up: seconds to wait until the node is a voter.
        on_catch_up: called at each poll while the node catches up.

    Raises:
        ChangeNotDone: the node belongs to another cluster, or cannot join. Nothing was changed.
        ChangeUnknown: a timeout expired. The node may still join or become a voter.
        NoSuchMember: `replaces` matches no member. Nothing was changed.
    """
    view = await members.wait_for_leader()
    new = await members.operator.status(address)
    node = NodeId(new.node_id)
    known = view.membership.member(node) is not None
    if replaces and not known:
        view.member(replaces)  # raises before anything was changed, if there is no such member
    if replaces and view.settled and node in view.membership.voters:
        _refuse_voter(view, node, replaces)
    if new.cluster_id not in (0, view.cluster):
        raise ChangeNotDone(
            f"{address} ({new.name}) belongs to cluster {new.cluster_id:016x}, not to {view.cluster:016x}: empty "
            "its data directory first; nothing was changed"
        )
    if not new.cluster_id:  # even if known: the node may have crashed before it could store that it was added
        joining = Joining(via=tuple(members.known), learner=learner, replaces=replaces)
        try:
            await members.operator.join(address, joining)
        except Refused:
            # An earlier attempt may have ended just now.
            if not known or (await members.operator.status(address)).cluster_id != view.cluster:
                raise
        if not known:
            await _until_member(members, address, node, timeout)
    elif not known:
        # The node has this cluster's data but is not a member, so it was removed earlier. Add it back.
        returning = Member(
            node, new.name, new.peer_address, new.client_address, promote_when_ready=not learner
        )
        await members.change([AddLearner(returning)], patience=timeout, all_groups=False)
    if learner:
        return await members.until_followed(await members.wait_for_leader(), patience=timeout)
    deadline = asyncio.get_running_loop().time() + catch_up
    view = await _until_voter(members, node, catch_up, on_catch_up)
    if not (view.placement and view.placement.paused):
        await _until_ready(members, address, deadline)
    return view


async def _until_ready(members: Members, address: str, deadline: float) -> None:
    """Wait until a new voter carries its share, so that the operator may go on to the next node."""
    while True:
        try:
            reason = why_not_ready(await members.operator.status(address))
        except Unreachable as error:
            reason = str(error)
        if not reason:
            return
        if asyncio.get_running_loop().time() >= deadline:
            raise ChangeUnknown(
                f"{address} is a voter, and is not ready yet: {reason}. Repeat the command to wait"
            )
        await asyncio.sleep(_POLL_SECONDS)


def _refuse_voter(view: MembersView, node: NodeId, replaces: str) -> None:
    """Reject replacing a member with an existing voter. If the old member is gone, an earlier call has replaced it."""
    with suppress(NoSuchMember):
        old, voter = view.member(replaces), view.member(f"{node:016x}")
        if old != voter:  # a wiped node comes back with its old name
            raise ChangeNotDone(
                f"{voter.name} is a voter already and cannot take the place of {old.name}: name the address of a new "
                f"node, or remove {old.name} with `raftlog member remove`"
            )


async def transfer(members: Members, key: str | None, group: GroupId = META_GROUP) -> tuple[NewLeader, str]:
    """Transfer a group's leadership to a member, or to the best voter. Return the new leader and its name.

    Raises:
        ChangeNotDone: another member was elected in the meantime.
        ChangeUnknown: the leader's response was lost.
        Refused: the leader did not step down. The message says why.
    """
    view = await members.wait_for_leader(group)
    target = None if key is None else view.member(key).id
    if target == view.leader:  # such as when the command is repeated
        return NewLeader(view.leader, view.term), view.member(f"{view.leader:016x}").name
    try:
        new = await members.operator.transfer(view.address, group, target)
    except Unreachable as error:
        raise ChangeUnknown(
            f"{error}. Leadership may have been transferred: `raftlog status` shows who leads"
        ) from error
    leader = view.membership.member(new.leader)
    name = f"{new.leader:016x}" if leader is None else leader.name
    if target not in (None, new.leader):
        raise ChangeNotDone(f"{name} was elected meanwhile, not {key}: try again")
    return new, name


async def _change(members: Members, changes: Sequence[Change], *, force: bool, timeout: float) -> MembersView:
    """Make membership changes and return the new view. A rejection counts as success if the changes are in force."""
    try:
        return await members.change(changes, force=force, patience=timeout)
    except ChangeNotDone:
        view = await members.wait_for_leader()
        if view.settled and is_done(view.membership, changes):
            return await members.until_followed(view, patience=timeout)
        raise


async def _until_member(members: Members, address: str, node: NodeId, timeout: float) -> None:
    """Wait until a joining node is a member. The node proposes the change itself, and its status reports failures."""
    deadline = asyncio.get_running_loop().time() + timeout
    reason = ""
    while (await members.wait_for_leader()).membership.member(node) is None:
        try:
            status = await members.operator.status(address)
            reason = next((impairment for impairment in status.impairments if "join" in impairment), reason)
        except Unreachable as silence:
            reason = str(silence)
        if reason.startswith("cannot join"):
            raise ChangeNotDone(f"{address} {reason}; nothing was changed")
        if asyncio.get_running_loop().time() > deadline:
            raise ChangeUnknown(f"{address} has not joined in time; {reason or 'try again'}")
        await asyncio.sleep(_POLL_SECONDS)


async def _until_voter(members: Members, node: NodeId, timeout: float, on_catch_up: OnCatchUp) -> MembersView:
    def show(view: MembersView) -> None:
        if (member := view.membership.member(node)) is not None:
            on_catch_up(member, view)

    return await members.until_voter(node, patience=timeout, on_view=show)
