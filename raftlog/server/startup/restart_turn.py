"""Decides when a node may restart with its cluster's hash seed, so that the nodes do not all restart at once."""

import asyncio
from collections.abc import Mapping
from typing import Final

from raftlog.admin import Operator, StatusReply
from raftlog.admin.bootstrap import awaits_restart
from raftlog.core.ids import META_GROUP, NodeId
from raftlog.node import Node
from raftlog.node.health.node_health import STOPPING

_PATIENCE_TIMEOUTS: Final = 10
"""Election timeouts for which a node waits for a voter that does not respond, or does not serve."""


async def wait_for_turn(node: Node, operator: Operator) -> None:
    """Wait until the voters with lower ids have restarted, and every other voter is back.

    The turn must hold in two polls in a row: a node with a higher id may have begun to stop before it saw this node.
    """
    now, settings = asyncio.get_running_loop().time, node.settings
    own = node.replica(META_GROUP).raft.state.node
    absent_since: dict[NodeId, float] = {}
    was_free = False
    while own in (voters := (membership := node.replica(META_GROUP).membership).quorum.voters):
        if len(voters) <= 2:
            return  # any restart interrupts such a cluster, and the sooner the better
        addresses = {each.id: each.client_address for each in membership.members if each.id in voters}
        answers = await operator.statuses(addresses.values(), timeout=settings.election_timeout / 1e6)
        statuses = {
            voter: answer
            for voter, address in addresses.items()
            if isinstance(answer := answers[address], StatusReply) and answer.node_id == voter
        }
        if len(statuses) == len(voters) and all(
            awaits_restart(each) and not each.serving for each in statuses.values()
        ):
            return  # no node could serve meanwhile
        absent_since = {voter: absent_since.get(voter, now()) for voter in _absent(voters, statuses) - {own}}
        patience = _PATIENCE_TIMEOUTS * settings.election_timeout / 1e6
        is_free = all(now() >= since + patience for since in absent_since.values()) and not any(
            _precedes(status, own) for voter, status in statuses.items() if voter != own
        )
        if is_free and was_free:
            return
        was_free = is_free
        await asyncio.sleep(settings.heartbeat / 2e6)


def _precedes(status: StatusReply, own: NodeId) -> bool:
    """Return whether another node restarts first, or is still stopping or reading its log."""
    return (
        (awaits_restart(status) and status.node_id < own)
        or status.why_not_ready == STOPPING
        or not status.groups
    )


def _absent(voters: tuple[NodeId, ...], statuses: Mapping[NodeId, StatusReply]) -> set[NodeId]:
    return set(voters) - {
        voter for voter, status in statuses.items() if status.serving or awaits_restart(status)
    }
