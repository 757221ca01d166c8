"""`Succession`: decides whether a node with `--cluster` replaces the member that has its name."""

import asyncio
from collections.abc import Sequence

import msgspec

from raftlog.admin import Operator, StatusReply
from raftlog.admin.client import Refused, Unreachable
from raftlog.admin.members.changes import ChangeNotDone, ChangeUnknown, Members
from raftlog.admin.members.joining import NotYet
from raftlog.admin.members.view import MembersView, Unled
from raftlog.core.ids import NodeId
from raftlog.core.membership import Member
from raftlog.core.membership_change import AddLearner, Change, Remove

GONE_TIMEOUTS = 30
"""Election timeouts for which a member at another address must be silent before a node with its name replaces it."""
ALIVE_TIMEOUTS = 10
"""Election timeouts after which a member that still runs makes a node with its name a duplicate for good."""
_RETRY_SECONDS = 0.2


class Succession:
    """Decides whether a joining node takes the place of the members that have its name.

    A member is gone if the leader does not hear from it, and either this node has its address, or it has not
    responded for `GONE_TIMEOUTS`. The delay keeps a node with a duplicate name from replacing a member that is
    merely restarting.
    """

    def __init__(self, operator: Operator, node: Member, election_seconds: float) -> None:
        self._operator = operator
        self._node = node
        self._election_seconds = election_seconds
        self._began = asyncio.get_running_loop().time()
        self._silence: tuple[int, float] | None = None
        """The leader's term, and the time in that term since which the namesakes have been seen to be silent."""
        self._duplicate = ""
        """Why this node must never replace its namesake; empty until a namesake has proved to be alive."""
        self.uncertain: NodeId | None = None
        """The voter that this node replaces only because of its silence."""

    async def changes(self, view: MembersView) -> list[Change]:
        """Return the changes that add this node, in place of its namesakes if there are any. Raises NotYet."""
        node, membership = self._node, view.membership
        namesakes = [member for member in membership.members if member.name == node.name]
        for member in membership.members:
            if member.client_address == node.client_address and member not in namesakes:
                raise NotYet(
                    f"the member {member.name} has this node's address: if this node is to take its place, start it "
                    f"with --name {member.name}, or run `raftlog member replace {member.name} {node.client_address}`"
                )
        if not namesakes:
            return [AddLearner(msgspec.structs.replace(node, promote_when_ready=True))]
        if not view.settled:
            raise NotYet("another change of members is under way")
        moved = await self._require_gone(namesakes, view)
        # A namesake that is a learner may be an earlier replacement that was wiped before it had caught up.
        voter = next((member for member in namesakes if member.id in membership.voters), None)
        old = voter or namesakes[0]
        self.uncertain = voter.id if voter is not None and voter in moved else None
        new = msgspec.structs.replace(
            node,
            promote_when_ready=voter is not None or old.promote_when_ready,
            replaces=old.replaces if voter is None else voter.id,
            priority=old.priority,
        )
        return [*(Remove(member.id) for member in namesakes if member is not voter), AddLearner(new)]

    async def _require_gone(self, namesakes: Sequence[Member], view: MembersView) -> list[Member]:
        """Raise NotYet unless all namesakes are gone. Return those that are only known to be silent."""
        answers = await self._operator.statuses(member.client_address for member in namesakes)
        now, only_silent = asyncio.get_running_loop().time(), []
        for member in namesakes:
            answer = answers[member.client_address]
            responder = answer.node_id if isinstance(answer, StatusReply) else None
            if responder == member.id or member.id not in view.silent:
                self._silence = None
                message = (
                    f"the member {member.name} is alive at {member.client_address}: give this node another --name, "
                    f"or replace the member with `raftlog member replace {member.name} {self._node.client_address}`"
                )
                if responder == member.id and now - self._began >= ALIVE_TIMEOUTS * self._election_seconds:
                    self._duplicate = message
                raise NotYet(
                    message if responder != self._node.id else f"the former {member.name} has just stopped"
                )
            if responder != self._node.id:
                only_silent.append(member)
        if only_silent and self._duplicate:
            raise NotYet(self._duplicate.replace(" is alive ", " was alive "))
        if self._silence is None or self._silence[0] != view.term:
            self._silence = view.term, now
        if only_silent and now - self._silence[1] < (seconds := GONE_TIMEOUTS * self._election_seconds):
            member = only_silent[0]
            raise NotYet(
                f"the member {member.name} does not respond at {member.client_address}: this node replaces it "
                f"unless it returns within {seconds:g} s"
            )
        return only_silent

    async def withdraw_if_back(self, members: Members) -> bool:
        """Remove this node if the `uncertain` voter returns before the swap. Return whether the node was removed."""
        while self.uncertain is not None:
            try:
                view = await members.view()
                if self._node.id not in view.membership.learners:
                    break
                # A new leader counts every member as responsive at first, but knows of no entry on a silent one.
                if self.uncertain not in view.silent and (
                    view.followers.get(self.uncertain) or view.leader == self.uncertain
                ):
                    await members.change([Remove(self._node.id)], expected=view.index, all_groups=False)
                    return True
            except Unreachable, Refused, Unled, ChangeNotDone, ChangeUnknown:
                pass
            await asyncio.sleep(_RETRY_SECONDS)
        return False
