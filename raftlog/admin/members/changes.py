"""`Members`: finds a cluster's leader, proposes a membership change, and waits until the change is complete.

`raftlog member`, joining nodes and users' programs use this class.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from raftlog.admin import Forbidden, LeaderAt, Operator, Refused, StatusReply, Unreachable
from raftlog.admin.members.view import MembersView, Unled
from raftlog.admin.reports.group_view import GroupView, description_of, group_views, merge_messages
from raftlog.admin.reports.status import why_no_cluster
from raftlog.admin.values import MembershipResponse
from raftlog.core.ids import META_GROUP, GroupId, Index, NodeId
from raftlog.core.membership import Membership
from raftlog.core.membership_change import AddLearner, Change, Demote, Describe, Promote, Remove, Replace
from raftlog.core.ready import ChangeRefusal, ChangeRefused
from raftlog.util.picklable_error import Portable

T = TypeVar("T")

_POLL_SECONDS = 0.05
_ELECTION_SECONDS = 5.0
"""Seconds to wait for a leader: there is none for a moment after `raftlog init`, a failure or a transfer."""
_FOLLOW_POLL_SECONDS = 0.2
"""The poll interval while other groups follow a change. Each poll asks every node about all its groups."""
_TRANSIENT = frozenset({ChangeRefusal.TOO_EARLY, ChangeRefusal.UNDER_WAY})
"""The rejections that go away without intervention."""
_SLOW_SECONDS = 3.0
"""How long a change that is rejected as unsafe is retried, because a silent member may only be slow."""

OnView = Callable[[MembersView], None]
OnFollowing = Callable[[Mapping[str, str], int], None]
"""A callback that receives the result of `Members.lagging` and the total number of state machines."""


class ChangeNotDone(Portable, Exception):
    """A change was not made. The message gives the cluster's reason."""

    def __init__(self, says: str, reason: ChangeRefusal | None = None) -> None:
        super().__init__(says)
        self.reason = reason


class ChangeUnknown(Exception):
    """The outcome of a change is unknown: it may still happen. The message says how to find out."""


class _NoCluster(Unled):
    """No responding node is initialised, so no election is running."""


class Members:
    """A client that reads and changes the membership of one cluster, given the address of any member.

    The outcome of a change is read from the committed membership, not from responses, so lost responses and leader
    changes do no harm.

    The cluster's members are the members of group 0. The other groups follow automatically, and a change is
    complete once all of them have.

    Invariant: every member that is seen is added to `known`, so the cluster is still found after all the original
    addresses are gone.

    Example:
        async with Operator() as operator:
            members = Members(operator, ["127.0.0.1:7001"])
            view = await members.view()
            print([member.name for member in view.membership.members])
    """

    def __init__(
        self,
        operator: Operator,
        addresses: Iterable[str],
        on_following: OnFollowing = lambda lagging, of: None,
    ) -> None:
        """Store the addresses.

        `on_following` is called at each poll while a change waits for the other groups to adopt group 0's
        membership.
        """
        self.operator = operator
        self.known: list[str] = list(dict.fromkeys(addresses))
        self._on_following = on_following
        self._answering: list[str] = []

    async def view(self, group: GroupId = META_GROUP) -> MembersView:
        """Return a group's membership as its leader sees it.

        Raises:
            Unreachable: no member responds.
            Forbidden: the caller lacks the role `read`.
            Unled: no responding member is the leader.
        """
        requested: set[str] = set()
        answers: dict[str, StatusReply | Unreachable | Refused] = {}
        # Follow the member lists in the responses until a leader responds or no new address turns up.
        while new := [address for address in self.known if address not in requested]:
            requested.update(new)
            answers |= await self.operator.statuses(new)
            views = [
                view
                for address, answer in answers.items()
                if isinstance(answer, StatusReply)
                and (view := MembersView.of(address, answer, group)) is not None
            ]
            if views:
                newest = max(views, key=lambda view: view.term)
                self._add_known(member.client_address for member in newest.membership.members)
                return newest
            self._add_known(_members_in(answers.values()))
        raise _no_leader_error(answers)

    async def wait_for_leader(self, group: GroupId = META_GROUP) -> MembersView:
        """Return a group's `view`, waiting a few seconds for an election if there is no leader."""
        deadline = asyncio.get_running_loop().time() + _ELECTION_SECONDS
        while True:
            try:
                return await self.view(group)
            except Unled as error:
                if isinstance(error, _NoCluster) or asyncio.get_running_loop().time() >= deadline:
                    raise
            await asyncio.sleep(_POLL_SECONDS)

    async def groups(self) -> list[GroupView]:
        """Return a view of each group. If there are several groups, all members are asked.

        Raises the errors of `view` if no node runs a group.
        """
        answers = await self.operator.statuses(self.known)
        if len(group_views(answers.values())) > 1:
            self._add_known(_members_in(answers.values()))
            answers |= await self.operator.statuses(
                [address for address in self.known if address not in answers]
            )
        if not (views := group_views(answers.values())):
            raise _no_leader_error(answers)
        self._answering = [address for address, answer in answers.items() if isinstance(answer, StatusReply)]
        return views

    def answering(self) -> Members:
        """Return a copy that starts with the nodes that `groups` last reached, since a hung node delays every poll."""
        return Members(self.operator, self._answering or self.known, self._on_following)

    async def lagging(self, view: MembersView) -> dict[str, str]:
        """Return the state machines whose membership is behind `view`, each with the reason. Raises like `groups`."""
        first, *further = await self.groups()
        if first.newest.membership_index < view.index:  # the groups might match an outdated membership
            raise Unled("no node that responds knows the newest members")
        return {group.name: why for group in further if (why := _why_lagging(group, first))}

    async def until_followed(self, view: MembersView, *, patience: float) -> MembersView:
        """Wait until every group has the cluster's membership, and return that membership.

        Removed nodes can be stopped afterwards.

        `view` must be recent. It is returned immediately if the cluster has only one state machine.

        Raises:
            ChangeUnknown: `patience` seconds have passed. The groups keep following in the background.
        """
        deadline, machines = asyncio.get_running_loop().time() + patience, 1 + len(view.further)
        while view.further:
            try:
                if not (lagging := await self.lagging(view)):
                    return await self.view()
                self._on_following(lagging, machines)
                why = "; ".join(merge_messages({name: [why] for name, why in lagging.items()}, machines))
            except (Unreachable, Unled) as error:
                why = str(error)
            if asyncio.get_running_loop().time() >= deadline:
                raise ChangeUnknown(
                    "the cluster has these members, and not every state machine has applied the change "
                    f"yet: {why}. The change continues in the background: keep leaving nodes running, and "
                    "repeat the command to wait for it"
                )
            await asyncio.sleep(_FOLLOW_POLL_SECONDS)
        return view

    async def request_from_leader(
        self, request: Callable[[str], Awaitable[T]], timeout: float, *, check: str
    ) -> T:
        """Send an idempotent request to the leader, and retry until there is a response or the timeout expires.

        `check` is the command that shows the outcome after a timeout. Raises like `change`.
        """
        deadline = asyncio.get_running_loop().time() + timeout
        while True:
            try:
                return await request((await self.view()).address)
            except Forbidden:
                raise
            except Refused as refused:
                raise ChangeNotDone(str(refused)) from None
            except (Unreachable, Unled) as problem:
                if asyncio.get_running_loop().time() >= deadline:
                    raise ChangeUnknown(
                        f"{problem}. The change may still happen: check with `{check}`"
                    ) from None
            await asyncio.sleep(_POLL_SECONDS)

    def _add_known(self, addresses: Iterable[str]) -> None:
        self.known += [address for address in dict.fromkeys(addresses) if address not in self.known]

    async def change(
        self,
        changes: Sequence[Change],
        *,
        expected: Index | None = None,
        force: bool = False,
        patience: float = 30.0,
        on_view: OnView = lambda view: None,
        all_groups: bool = True,
    ) -> MembersView:
        """Make membership changes atomically, and wait until they are committed and joint consensus has ended.

        Args:
            changes: the changes. A change that is already in force is rejected.
            expected: the `MembersView.index` of the membership that the changes are meant for. None accepts any.
            force: proceed even if members are down or a learner has not caught up.
            patience: the timeout in seconds.
            on_view: called with the membership at each poll.
            all_groups: also wait until all other groups have followed.

        Raises:
            ChangeNotDone: the change was rejected or never proposed. Nothing was changed.
            ChangeUnknown: the timeout expired, and the change may still happen.
        """
        began = asyncio.get_running_loop().time()
        requested, reason = False, "no leader was found"
        while (now := asyncio.get_running_loop().time()) < began + patience:
            try:
                view = await self.view()
            except (Unreachable, Unled) as error:
                reason = str(error)
                await asyncio.sleep(_POLL_SECONDS)
                continue
            on_view(view)
            # Success is read from the committed membership, because the response to our request may have been lost.
            if requested and view.settled and is_done(view.membership, changes):
                return (
                    await self.until_followed(view, patience=began + patience - now) if all_groups else view
                )
            if not requested or view.settled:  # settled without our change: a failover has lost it
                answer = await self._request(view, changes, expected, force=force)
                if isinstance(answer, ChangeRefused):
                    reason = answer.explanation
                    is_transient = answer.reason in _TRANSIENT or (
                        answer.reason is ChangeRefusal.UNSAFE and now < began + _SLOW_SECONDS
                    )
                    # A retry is also rejected if our earlier request succeeded, and that is no failure.
                    if not is_transient and not (requested and await self._is_in_force(changes)):
                        raise ChangeNotDone(answer.explanation, answer.reason)
                requested = requested or not isinstance(answer, ChangeRefused | LeaderAt)
            await asyncio.sleep(_POLL_SECONDS)
        if requested:
            raise ChangeUnknown(
                "the change is not committed yet and may still be: check with `raftlog member list`"
            )
        raise ChangeNotDone(f"{reason}; nothing was changed")

    async def _request(
        self, view: MembersView, changes: Sequence[Change], expected: Index | None, *, force: bool
    ) -> MembershipResponse | None:
        """Propose the changes to the leader. Return its response, or None if the request or the response was lost."""
        try:
            return await self.operator.change_membership(
                view.address, META_GROUP, changes, expected=expected, force=force
            )
        except Unreachable:
            return None

    async def _is_in_force(self, changes: Sequence[Change]) -> bool:
        """Return whether the changes are already in force, for example because an earlier request succeeded."""
        try:
            return is_done((await self.view()).membership, changes)
        except Unreachable, Unled:
            return False

    async def until_voter(
        self, node: NodeId, *, patience: float, on_view: OnView = lambda view: None
    ) -> MembersView:
        """Wait until a joining node or a learner has become a voter in every group.

        Raises:
            ChangeNotDone: the node was removed in the meantime.
            ChangeUnknown: `patience` seconds have passed. The node still becomes a voter once it has caught up.
        """
        deadline, was_member = asyncio.get_running_loop().time() + patience, False
        while asyncio.get_running_loop().time() < deadline:
            try:
                view = await self.view()
            except Unreachable, Unled:
                await asyncio.sleep(_POLL_SECONDS)
                continue
            on_view(view)
            if view.settled and node in view.membership.voters:
                return await self.until_followed(view, patience=deadline - asyncio.get_running_loop().time())
            known = view.membership.member(node) is not None
            if was_member and not known and view.settled:
                raise ChangeNotDone(f"node {node:016x} is no longer a member: it was removed")
            was_member |= known
            await asyncio.sleep(_POLL_SECONDS)
        raise ChangeUnknown(
            f"node {node:016x} has not caught up in {patience:g} s; it becomes a voter by itself when it has"
        )


def _why_lagging(view: GroupView, first: GroupView) -> str:
    """Describe why a group has not followed group 0 yet, or return "" if it has.

    Only a leader's status counts, because a follower may not have heard of a later change.
    """
    if (leader := view.leader) is None:
        pending = view.pending_change(first.newest) if view.replicas else ""
        # A placed group without a quorum must not hold up changes of other nodes.
        if view.place.is_empty_parent or (view.listed.replicas and not pending):
            return ""
        return f"no member leads{f', and {pending}' if pending else ''}"
    if pending := view.pending_change(first.newest):
        return pending
    return "" if leader.node.node_id in leader.status.voters else f"{leader.node.name} still leads"


def is_done(membership: Membership, changes: Sequence[Change]) -> bool:
    """Return whether a membership reflects all these changes, no matter which request made them."""
    return all(_is_done(membership, change) for change in changes)


def _is_done(membership: Membership, change: Change) -> bool:
    match change:
        case AddLearner(member=member):
            return membership.member(member.id) is not None
        case Promote(node=node):
            return node in membership.voters
        case Demote(node=node):
            return node in membership.learners
        case Remove(node=node):
            return membership.member(node) is None
        case Replace(node=node, member=member):
            return membership.member(node) is None and membership.member(member.id) is not None
        case Describe(member=member):
            known = membership.member(member.id)
            return known is not None and description_of(known) == description_of(member)


def _members_in(answers: Iterable[object]) -> list[str]:
    """Return the client addresses of all members that the status replies list."""
    return [
        member.client_address
        for answer in answers
        if isinstance(answer, StatusReply)
        for group in answer.groups
        if group.group == META_GROUP
        for member in group.members
    ]


def _no_leader_error(answers: dict[str, StatusReply | Unreachable | Refused]) -> Exception:
    replies = {address: answer for address, answer in answers.items() if isinstance(answer, StatusReply)}
    if not replies:
        if denied := next((answer for answer in answers.values() if isinstance(answer, Forbidden)), None):
            return denied
        silence = next((answer for answer in answers.values() if isinstance(answer, Unreachable)), None)
        return silence or Unled("; ".join(map(str, answers.values())))
    if not any(reply.cluster_id for reply in replies.values()):
        if reason := why_no_cluster(list(replies.values())):
            return _NoCluster(reason)
        state = (
            "waits for `raftlog init` and belongs"
            if len(replies) == 1
            else "wait for `raftlog init` and belong"
        )
        return _NoCluster(f"{', '.join(replies)} {state} to no cluster")
    silent = [address for address in answers if address not in replies]
    suffix = f", and {', '.join(silent)} does not respond" if silent else ""
    return Unled(f"none of {', '.join(replies)} leads{suffix}")
