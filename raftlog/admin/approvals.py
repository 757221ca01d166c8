"""Sends an operator's approval to every node, for `raftlog accept` (a loss) and `raftlog dismiss` (a notice).

These are separate admin methods, not one method with a flag: a node that ignored the flag would discard its state.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple

from raftlog.admin import Absent, Forbidden, Operator, Refused, StatusReply, Unreachable
from raftlog.node.reporting.conditions import Notice

_DISMISSIBLE = (Notice.STATE_UNVERIFIED, Notice.VALUES_DROPPED)


class Approved(NamedTuple):
    """A difference that a node has accepted, or a notice that it no longer shows."""

    node: str
    machine: str
    text: str


class MemberStatuses(NamedTuple):
    """The members that respond, by address, and a sentence for each other member."""

    nodes: dict[str, StatusReply]
    missing: list[str]


async def find_members(operator: Operator, addresses: Sequence[str]) -> MemberStatuses:
    """Ask the nodes at `addresses` and every member that they know, which needs no leader.

    Raises:
        Unreachable, Refused: no node responds.
    """
    statuses = await operator.statuses(addresses)
    nodes = {
        status.node_id: (at, status) for at, status in statuses.items() if isinstance(status, StatusReply)
    }
    if not nodes:
        raise next(error for error in statuses.values() if isinstance(error, Exception))
    others = {
        member.client_address: member
        for _, status in nodes.values()
        for group in status.groups[:1]
        for member in group.members
        if member.id not in nodes
    }
    missing = []
    for address, status in (await operator.statuses(list(others))).items():
        if isinstance(status, StatusReply):
            nodes[status.node_id] = address, status
        else:
            missing.append(f"{others[address].name} was not asked: {status}")
    return MemberStatuses(dict(nodes.values()), missing)


def dismissible_notices(statuses: Iterable[StatusReply]) -> list[str]:
    """Return the notices about dropped values and unverified states, each with the name of its node."""
    return [
        f"{status.name}: {condition.sentence}"
        for status in statuses
        for condition in status.conditions
        if condition.name in _DISMISSIBLE
    ]


async def approve_on_all(
    members: MemberStatuses, approve: Callable[[str], Awaitable[list[tuple[str, str]]]]
) -> tuple[list[Approved], list[str]]:
    """Call `approve` with each member's address. Return what was approved, and a sentence for each member that failed.

    Raises:
        Absent, Forbidden: there is no such state machine, or the caller lacks the admin role.
    """
    approved, missing = list[Approved](), [*members.missing]
    for address, status in members.nodes.items():
        try:
            approved += [Approved(status.name, *each) for each in await approve(address)]
        except Absent, Forbidden:
            raise
        except (Unreachable, Refused) as error:
            missing.append(f"{status.name} has not confirmed: {error}")
    return approved, missing
