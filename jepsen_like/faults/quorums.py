"""Quorum and leader priority calculations for fault injection and liveness checks.

A group needs a majority of each voter set of every membership that may be in force. This module does not use the
core's own quorum code, so that it does not share the core's bugs.
"""

from collections.abc import Collection, Iterable, Sequence
from random import Random

from raftlog.core.ids import NodeId
from raftlog.core.membership import Membership

VoterSets = list[tuple[NodeId, ...]]


def voter_sets(memberships: Iterable[Membership]) -> VoterSets:
    """Return all voter sets of these memberships that need a majority.

    Learners that await automatic promotion also count as voters, since the promotion may happen at any time.
    """
    sets: set[tuple[NodeId, ...]] = set()
    for membership in memberships:
        sets |= {membership.voters, membership.outgoing}
        voters = set(membership.voters)
        for member in membership.members:
            if member.promote_when_ready and member.id in membership.learners:
                voters.add(member.id)
                sets.add(tuple(sorted(voters)))
                sets.add(tuple(sorted(voters - {member.replaces})))
    return sorted(half for half in sets if half)


def have_majorities(sets: VoterSets, nodes: Collection[NodeId]) -> bool:
    """Return whether `nodes` contains a majority of each voter set."""
    return all(2 * sum(voter in nodes for voter in half) > len(half) for half in sets)


def rank(
    membership: Membership, node: NodeId | None, slot: int | None = None, chosen: NodeId | None = None
) -> tuple[int, bool]:
    """Return a node's rank as a leader: its priority, and whether the node is preferred for `slot`.

    Slots are assigned round-robin to the voters with the highest priority, unless the placer has `chosen` one of them.
    """
    priorities = {member.id: member.priority for member in membership.members}
    voters = sorted(
        (member for member in membership.members if member.id in membership.voters),
        key=lambda member: member.name,
    )
    top_priority = max((voter.priority for voter in voters), default=0)
    top_voters = [voter.id for voter in voters if voter.priority == top_priority]
    priority = 0 if node is None else priorities.get(node, 0)
    is_preferred = slot is not None and top_voters[slot % len(top_voters)] == node
    return priority, node == chosen if chosen in top_voters else is_preferred


def raises_priority(
    membership: Membership, before: NodeId | None, after: NodeId | None, slot: int | None = None
) -> bool:
    """Return whether leader `after` outranks leader `before`, which alone justifies a leadership transfer."""
    return after is not None and rank(membership, after, slot) > rank(membership, before, slot)


def smallest_quorum(sets: VoterSets, nodes: Sequence[NodeId], random: Random) -> list[NodeId]:
    """Return a random minimal quorum among `nodes`, or all of `nodes` if they are not a quorum."""
    order = list(nodes)
    random.shuffle(order)
    chosen = list(order)
    for node in order:
        fewer = [voter for voter in chosen if voter != node]
        if have_majorities(sets, fewer):
            chosen = fewer
    return sorted(chosen)
