"""Reports which members are down and how many more may fail, for `raftlog status` and the console."""

from collections.abc import Sequence

from raftlog.admin import Unreachable
from raftlog.admin.reports.group_view import GroupView
from raftlog.admin.reports.status import NodeStatuses

_WITHOUT_QUORUM = (
    "Start those nodes again: no member can be replaced while there is no leader. If a majority is gone for good, see "
    "`raftlog docs lost-quorum`."
)
_CATCHING_UP = "No more nodes may fail: fewer than a majority of the replicas run and have caught up."


def unreachable_members(answers: NodeStatuses, views: Sequence[GroupView]) -> dict[str, Unreachable]:
    """Return the error of each member that does not answer, by the member's name."""
    return {
        name: answer
        for address, answer in answers.items()
        if isinstance(answer, Unreachable) and views and (name := name_at(address, views[0])) != address
    }


def name_at(address: str, view: GroupView) -> str:
    """Return the name of the member at an address, or the address if no node knows the name."""
    members = (member for replica in view.replicas for member in replica.status.members)
    names = (member.name for member in (*view.newest.members, *members) if member.client_address == address)
    return next(names, "") or address


def describe_tolerance(spare: int | None, views: Sequence[GroupView] = ()) -> str:
    """Put `Redundancy.spare` into words, for a cluster in which some member is down."""
    if any(view.listed.replicas for view in views) and views[0].has_quorum:
        if spare is None:
            return (
                "Some state machines or shards have stopped. Start their nodes, or see "
                "`raftlog docs sharding#a-lost-shard`."
            )
        return f"{spare or 'No'} more node{'s' * (spare != 1)} may fail without stopping some state machine or shard."
    if spare is None:
        return _CATCHING_UP if views and views[0].has_quorum else _WITHOUT_QUORUM
    if spare == 0:
        return "No more nodes may fail: the cluster stops serving if one more voter does."
    return f"{spare} more node{'s' * (spare > 1)} may fail before the cluster stops serving."
