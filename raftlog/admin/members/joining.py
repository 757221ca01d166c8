"""The steps with which a new node joins a running cluster.

The node may crash between any two steps, and then starts over with the same command:

1. Find the leader, and check that the node fits: the same state machines, a recent enough release, and a unique
   name and addresses.
2. Have the cluster add the node as a learner, unless it is already a member.
3. Write the cluster id and a membership without this node to the empty disk, as `raftlog init` did on the others.

From then on the leader replicates to the node as usual. A node that dies after step 2 is a silent learner, which
delays no other node. A node whose disk is wiped after step 2 has a new id, and must replace its former self.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

import msgspec

from raftlog.admin import Invitation, Operator, Refused, Unreachable
from raftlog.admin.members.changes import ChangeNotDone, ChangeUnknown, Members
from raftlog.admin.members.view import MembersView, NoSuchMember, Unled
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import NodeId
from raftlog.core.membership import Member, Membership, MembershipAt
from raftlog.core.membership_change import AddLearner, Change, Describe, Remove
from raftlog.core.ready import ChangeRefusal
from raftlog.core.versions import OLDEST_LEVEL, Versions
from raftlog.machine.state_machine import StateMachine

_RETRY_SECONDS = 0.5
CHANGE_SECONDS = 10.0
"""The timeout of each attempt to change the membership."""
_TRANSIENT = frozenset(
    {ChangeRefusal.TOO_EARLY, ChangeRefusal.UNDER_WAY, ChangeRefusal.OVERTAKEN, ChangeRefusal.UNSAFE}
)
"""The rejections that may go away, by themselves or after an operator's repair."""

LoadClass = Callable[[ListedGroup], Awaitable[type[StateMachine]]]
"""A function that loads the class of a listed group. It raises ValueError if the class is missing or different."""


class CannotJoin(Exception):
    """The cluster rejects this node. The message says why and what to do."""


class NotYet(Exception):
    """The node cannot join now, and tries again. The message says what the node waits for."""


async def join(
    members: Members,
    node: Member,
    *,
    machine: str,
    can: Versions,
    runtime: Mapping[str, str],
    learner: bool = False,
    replaces: str = "",
    on_wait: Callable[[str], None] = lambda why: None,
    load_class: LoadClass | None = None,
    choose_changes: Callable[[MembersView], Awaitable[list[Change]]] | None = None,
) -> Invitation:
    """Have the cluster add this node, retrying indefinitely while no member responds or there is no leader.

    Returns the invitation that the node must record on disk. Its membership does not include the node.

    Args:
        members: the cluster.
        node: the new member.
        machine: the name of the node's first state machine.
        can: the versions that the node supports.
        runtime: the node's releases of what state machines may depend on, by name.
        learner: stay a learner, instead of becoming a voter after catching up.
        replaces: the name, id or address of the member to replace. Empty replaces none.
        on_wait: called whenever the reason for waiting changes.
        load_class: loads the cluster's additional state machines. None skips checking them.
        choose_changes: returns the changes that add the node, in place of `learner` and `replaces`. May raise NotYet.

    Raises:
        CannotJoin: the cluster rejects the node permanently.
        Unreachable, Unled: no leader responds, and `choose_changes` is given.
    """
    last_reason = ""
    while True:
        try:
            view = await members.view()
            _check_compatible(view, machine, can, runtime)
            if load_class is not None:
                await _check_further_machines(view, load_class)
            if choose_changes is not None and view.membership.member(node.id) is None:
                changes, expected = await choose_changes(view), view.index
            else:
                changes, expected = _needed_changes(view, node, learner=learner, replaces=replaces), None
            if changes:
                view = await members.change(
                    changes, expected=expected, patience=CHANGE_SECONDS, all_groups=False
                )
            return await _earliest_invitation(members.operator, view, node.id)
        except ChangeNotDone as refused:
            if refused.reason not in (None, *_TRANSIENT):
                raise CannotJoin(f"the cluster did not accept this node: {_with_advice(refused)}") from None
            why = str(refused)
        except NoSuchMember as unknown:
            raise CannotJoin(f"it is unclear which member this node replaces: {unknown}") from None
        except (Refused, ChangeUnknown, NotYet) as problem:
            why = str(problem)
        except (Unreachable, Unled) as problem:
            if choose_changes is not None:  # the caller finds out whether a leader can ever return
                raise
            why = str(problem)
        if why != last_reason:
            on_wait(last_reason := why)
        await asyncio.sleep(_RETRY_SECONDS)


def _check_compatible(
    view: MembersView, machine: str, supported: Versions, runtime: Mapping[str, str]
) -> None:
    if view.machine != machine:
        raise CannotJoin(
            f"cluster {view.cluster:016x} runs the state machine {view.machine!r}, and this node was "
            f"started with {machine!r}: start it with the same --machine"
        )
    for name, release in view.releases.items():
        if runtime.get(name) != release:
            raise CannotJoin(
                f"cluster {view.cluster:016x} runs with {name} {release}, and this node has {runtime.get(name)}: "
                f"{'one of its state machines' if view.further else machine} needs the same on all nodes"
            )
    if unsupported := supported.why_unsupported(view.membership.versions):
        raise CannotJoin(f"this node was not added to cluster {view.cluster:016x}: {unsupported}")
    if (level := view.membership.versions.level) < OLDEST_LEVEL <= supported.level:
        raise NotYet(
            f"cluster {view.cluster:016x} is at feature level {level}, and this release works only with level "
            f"{OLDEST_LEVEL} or higher: upgrade the cluster's members first (`raftlog docs upgrading`)"
        )


async def _check_further_machines(view: MembersView, load_class: LoadClass) -> None:
    # Of the shards or the attached groups of a state machine, check the one with the highest version.
    by_name = {
        (machine.name, machine.is_attached): machine
        for machine in sorted(view.further, key=lambda machine: machine.version)
        if not machine.is_first
    }
    for machine in by_name.values():
        context = f"cluster {view.cluster:016x} has the state machine {machine.name} ({machine.spec})"
        listed = ListedGroup(
            id=machine.group,
            name=machine.name,
            spec=machine.spec,
            machine=machine.machine,
            membership=view.membership,
            slot=0,
            shard=1 if machine.is_attached else 0,
        )
        try:
            machine_class = await load_class(listed)
        except ValueError as error:
            raise CannotJoin(f"{context}, which this node cannot run: {error}") from None
        if machine_class.version < machine.version:
            raise CannotJoin(
                f"{context} at version {machine.version}, and this node has version "
                f"{machine_class.version}: give it the class that "
                "the others run, and start it again"
            )


def _needed_changes(view: MembersView, node: Member, *, learner: bool, replaces: str) -> list[Change]:
    """Return the membership changes that this node still needs. A retry usually needs none."""
    known = view.membership.member(node.id)
    if known is not None:
        moved = msgspec.structs.replace(
            node,
            promote_when_ready=known.promote_when_ready,
            replaces=known.replaces,
            priority=known.priority,
        )
        return [] if moved == known else [Describe(moved)]
    if not replaces:
        return [AddLearner(msgspec.structs.replace(node, promote_when_ready=not learner))]
    old = view.member(replaces)
    if learner or old.id not in view.membership.voters:
        return [Remove(old.id), AddLearner(node)]
    return [AddLearner(msgspec.structs.replace(node, promote_when_ready=True, replaces=old.id))]


def _with_advice(refused: ChangeNotDone) -> str:
    """Return a rejection's message with advice, such as for a wiped node that has a new id but its old name."""
    message = str(refused)
    if "would both have" in message:
        return f"{message}. If this node is to take the other's place, say so with --replace and its name"
    if "would both wait" in message:
        return f"{message}. Remove the member that will never join: raftlog member remove ID"
    return message


async def _earliest_invitation(operator: Operator, view: MembersView, node: NodeId) -> Invitation:
    """Return an invitation with the earliest membership that any member still has.

    That is the cluster's initial membership, as long as one member has not compacted its log.
    """

    async def ask(address: str) -> Invitation | None:
        try:
            return await operator.invite(address)
        except Unreachable, Refused:
            return None  # the node is down, or has not joined yet

    others = [member.client_address for member in view.membership.members if member.id != node]
    async with asyncio.TaskGroup() as tasks:
        requests = [tasks.create_task(ask(address)) for address in others]
    invitations = [invitation for task in requests if (invitation := task.result()) is not None]
    if not invitations:
        raise Unled("no responding member could provide the cluster's earliest membership")
    earliest = min(invitations, key=lambda invitation: invitation.first.index)
    first = MembershipAt(earliest.first.index, _remove_node(earliest.first.membership, node))
    return Invitation(view.cluster, view.machine, first)


def _remove_node(membership: Membership, node: NodeId) -> Membership:
    """Return a membership without the joining node, which must learn from its log whether it is a member."""

    def others(nodes: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        return tuple(id for id in nodes if id != node)

    return Membership(
        voters=others(membership.voters),
        outgoing=others(membership.outgoing),
        learners=others(membership.learners),
        members=tuple(member for member in membership.members if member.id != node),
        demoted=others(membership.demoted),
        versions=membership.versions,
        calls=membership.calls,
        restored_at=membership.restored_at,
    )
